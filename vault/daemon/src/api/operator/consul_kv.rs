//! The `ConsulKv` service, which presents configs as a key-value store.

use std::sync::Arc;

use coffer_core::access::{Kind, Permissions, RequiredPermission, Verb};
use coffer_core::consul_kv::{KeyAction, KeyPrefix, VALUE_BYTES_MAX, key_of, parse_key};
use coffer_core::keys::seal::Plaintext;
use coffer_core::name::{Folded, SEGMENT_BYTES_MAX};
use coffer_core::secret::Secret;
use coffer_core::state::State;
use coffer_core::state::command::Refusal;
use coffer_manager::{CallError, Manager};
use coffer_proto::v1;
use coffer_raft::{View, with_call_deadline};
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::blocking::Topic;
use crate::api::convert::{self, request_context};
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

impl v1::consul_kv_server::ConsulKv for Daemon {
    async fn get(&self, request: Request<v1::ConsulGetRequest>) -> Reply<v1::ConsulGetResponse> {
        let v1::ConsulGetRequest { key, is_prefix, blocking } = request.get_ref();
        if !is_prefix {
            return get_one(self, &request).await;
        }
        let path = KeyPrefix::parse(key).or_status()?.path();
        let (manager, view, permissions) =
            watch(self, &request, *blocking, Verb::Read, &path).await?;
        let configs = view.state.list_keys(&permissions, Verb::Read, &path, "").or_status()?;
        let entries =
            configs.iter().map(|(_, config)| entry(&manager, config)).collect::<Result<_, _>>()?;
        let index = view.state.prefix_index(&permissions, &path);
        Ok(Response::new(v1::ConsulGetResponse { entries, index }))
    }

    async fn list(&self, request: Request<v1::ConsulListRequest>) -> Reply<v1::ConsulListResponse> {
        let v1::ConsulListRequest { prefix, separator, blocking } = request.get_ref();
        if separator.len() > SEGMENT_BYTES_MAX {
            let text = format!("a separator can be at most {SEGMENT_BYTES_MAX} bytes long");
            return Err(Status::invalid_argument(text));
        }
        let path = KeyPrefix::parse(prefix).or_status()?.path();
        let (_, view, permissions) = watch(self, &request, *blocking, Verb::See, &path).await?;
        let configs =
            view.state.list_keys(&permissions, Verb::See, &path, separator).or_status()?;
        let keys = configs.into_iter().map(|(key, _)| key.to_owned()).collect();
        let index = view.state.prefix_index(&permissions, &path);
        Ok(Response::new(v1::ConsulListResponse { keys, index }))
    }

    async fn put(&self, request: Request<v1::ConsulPutRequest>) -> Reply<v1::ConsulChangeResponse> {
        let context = request_context(&request);
        let v1::ConsulPutRequest { key, value, flags, cas } = request.into_inner();
        if value.len() > VALUE_BYTES_MAX {
            return Err(Status::out_of_range(format!(
                "Value exceeds {VALUE_BYTES_MAX} byte limit"
            )));
        }
        let name = parse_key(&key).or_status()?;
        let value = Plaintext::new(value);
        let manager = self.manager()?;
        respond(
            with_call_deadline(manager.put_consul_key(context, &name, &value, flags, cas)).await,
        )
    }

    async fn delete(
        &self,
        request: Request<v1::ConsulDeleteRequest>,
    ) -> Reply<v1::ConsulChangeResponse> {
        let context = request_context(&request);
        let v1::ConsulDeleteRequest { key, is_prefix, cas } = request.into_inner();
        let action = match (is_prefix, cas) {
            (false, _) => KeyAction::Delete(parse_key(&key).or_status()?, cas),
            (true, None) => KeyAction::DeleteTree(KeyPrefix::parse(&key).or_status()?),
            (true, Some(_)) => {
                return Err(Status::invalid_argument(
                    "Conflicting flags: use either cas or recurse",
                ));
            }
        };
        let manager = self.manager()?;
        respond(with_call_deadline(manager.change_consul_keys(context, action)).await)
    }
}

/// Reads one key, after waiting for it to change if the request asks for that.
async fn get_one(
    daemon: &Daemon,
    request: &Request<v1::ConsulGetRequest>,
) -> Reply<v1::ConsulGetResponse> {
    let name = parse_key(&request.get_ref().key).or_status()?;
    let required = RequiredPermission::new(Verb::Read, Kind::Config, name.shared());
    let path = name.folded();
    let audited = request_context(request).audited;

    // Checks the permission and returns the key's index, both during the wait and after it.
    let index_in = |state: &State, permissions: &Permissions| -> Result<u64, Status> {
        let config = state.configs().by_name(&path);
        // Record the config first, so that searching the audit log for its name also finds denied
        // reads.
        if let Some(audited) = &audited {
            *audited.objects.lock() = Vec::from_iter(config.map(|config| config.id));
        }
        permissions.require(&required).or_status()?;
        Ok(match config {
            Some(config) => config.meta.version_index,
            // Never return 0, because a query with that index does not block.
            None => state.key_deletion_index().max(1),
        })
    };

    let blocking = request.get_ref().blocking;
    let topic = Topic::Key(name.to_string());
    let (manager, view, permissions) =
        daemon.blocking_view(request, blocking, topic, index_in).await?;

    let index = index_in(&view.state, &permissions)?;
    let Some(config) = view.state.configs().by_name(&path) else {
        return Ok(Response::new(v1::ConsulGetResponse { entries: Vec::new(), index }));
    };
    let response = v1::ConsulGetResponse { entries: vec![entry(&manager, config)?], index };
    Ok(convert::response_for_named_object(response, config.id, name.as_str()))
}

/// Returns a view for listing the keys under `path`, after waiting if the request asks for that.
async fn watch<T: Sync>(
    daemon: &Daemon,
    request: &Request<T>,
    blocking: Option<v1::Blocking>,
    verb: Verb,
    path: &Folded,
) -> Result<(Arc<Manager>, View, Permissions), Status> {
    let index_in = |state: &State, permissions: &Permissions| {
        permissions
            .require_some_key(verb, path)
            .or_status()
            .map(|()| state.prefix_index(permissions, path))
    };
    daemon.blocking_view(request, blocking, Topic::Prefix(path.to_string()), index_in).await
}

fn entry(manager: &Manager, config: &Secret) -> Result<v1::ConsulEntry, Status> {
    let attributes = config.lifecycle().key;
    Ok(v1::ConsulEntry {
        key: key_of(config).to_owned(),
        value: manager.open_config(config)?.expose().to_vec(),
        flags: attributes.flags,
        create_index: attributes.created_index,
        modify_index: config.meta.version_index,
    })
}

fn respond(result: Result<bool, CallError>) -> Reply<v1::ConsulChangeResponse> {
    if let Err(CallError::Refused(in_use @ Refusal::InUse { .. })) = &result {
        let text = format!("{in_use}. Nothing was deleted: remove the grants first");
        return Err(Status::failed_precondition(text));
    }
    Ok(Response::new(v1::ConsulChangeResponse { succeeded: result? }))
}
