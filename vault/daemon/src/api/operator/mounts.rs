//! The `Mounts` service.

use coffer_core::kv::{DESCRIPTION_BYTES_MAX, KvAction, MountChange, MountName};
use coffer_core::state::State;
use coffer_core::state::command::{Action, SecretAction};
use coffer_proto::v1;
use tonic::{Request, Response, Status};

use super::kv::{rules_change, settings};
use crate::api::Reply;
use crate::api::convert::request_context;
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

impl v1::mounts_server::Mounts for Daemon {
    async fn list(&self, request: Request<v1::ListMountsRequest>) -> Reply<v1::ListMountsResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let names = view.state.visible_mounts(&permissions).or_status()?;
        let mounts = names.iter().map(|name| mount(&view.state, name)).collect();
        Ok(Response::new(v1::ListMountsResponse { mounts }))
    }

    async fn inspect(&self, request: Request<v1::MountRequest>) -> Reply<v1::KvMount> {
        let name = MountName::parse(&request.get_ref().name).or_status()?;
        let (_, view, permissions) = self.view_for(&request).await?;
        permissions.require_within(&name.folder()).or_status()?;
        Ok(Response::new(mount(&view.state, &name)))
    }

    async fn configure(
        &self,
        request: Request<v1::ConfigureMountRequest>,
    ) -> Reply<v1::ChangeResponse> {
        let context = request_context(&request);
        let v1::ConfigureMountRequest { name, create, description, settings, refresh_secs } =
            request.into_inner();
        if description.as_ref().is_some_and(|text| text.len() > DESCRIPTION_BYTES_MAX) {
            let text =
                format!("a mount's description can have at most {DESCRIPTION_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(text));
        }
        let name = MountName::parse(&name).or_status()?;
        let rules = rules_change(settings)?;
        let change = MountChange { name, is_new: create, description, rules, refresh_secs };
        let action = Action::Secret(SecretAction::Kv(KvAction::ConfigureMount(change)));
        let index = self.manager()?.act_for(context, action).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }

    async fn remove(&self, request: Request<v1::MountRequest>) -> Reply<v1::ChangeResponse> {
        let context = request_context(&request);
        let name = MountName::parse(&request.get_ref().name).or_status()?;
        let index = self.manager()?.unmount(context, &name).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }
}

fn mount(state: &State, name: &MountName) -> v1::KvMount {
    let record = state.mounts().get(name).cloned().unwrap_or_default();
    v1::KvMount {
        name: name.as_str().to_owned(),
        exists: state.mount_exists(name),
        description: record.description.to_string(),
        settings: Some(settings(record.limit, record.rules)),
        refresh_secs: record.refresh_secs,
    }
}
