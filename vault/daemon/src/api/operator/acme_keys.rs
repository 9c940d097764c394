//! The `AcmeKeys` service, which manages ACME's external account keys.

use coffer_core::access::{Kind, Verb};
use coffer_core::acme::{AcmeAction, KeySpec};
use coffer_core::id::ObjectId;
use coffer_core::state::command::Action;
use coffer_proto::v1;
use coffer_proto::v1::acme_keys_server::AcmeKeys;
use tonic::{Request, Response, Status};

use super::login::resolve_login_addr;
use crate::api::Reply;
use crate::api::convert::{non_empty, request_context};
use crate::api::enums::ToWire as _;
use crate::api::errors::{OrStatus as _, invalid};
use crate::node::Daemon;

const PAGE_KEYS_MAX: usize = 100;

impl AcmeKeys for Daemon {
    async fn create(
        &self,
        request: Request<v1::CreateAcmeKeyRequest>,
    ) -> Reply<v1::CreateAcmeKeyResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        let v1::CreateAcmeKeyRequest { profile, service, dns, ip, uses, ttl_secs } =
            request.into_inner();
        let spec = KeySpec::parse(&profile, &service, &dns, &ip, uses).or_status()?;
        let (id, secret) = manager.create_acme_key(&context, &spec, ttl_secs).await?;
        let addr = resolve_login_addr(&manager, &manager.consensus().view().state, "");
        Ok(Response::new(v1::CreateAcmeKeyResponse {
            id: id.to_string(),
            hmac_key: secret.to_string(),
            directory: addr.map_or_default(|addr| format!("https://{addr}/acme/directory")),
        }))
    }

    async fn list(
        &self,
        request: Request<v1::ListAcmeKeysRequest>,
    ) -> Reply<v1::ListAcmeKeysResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let after = non_empty(&request.get_ref().after).map(ObjectId::parse).transpose();
        let keys = view.state.acme().keys_after(after.map_err(invalid)?);
        let visible = keys.filter(|key| permissions.may(Verb::See, Kind::Cert, key.spec.scope()));
        let may_see_credentials = permissions.may(Verb::See, Kind::Access, "*");
        let now = self.manager()?.wall_time();

        let messages = visible.take(PAGE_KEYS_MAX).map(|key| v1::AcmeKey {
            id: key.id.to_string(),
            profile: key.spec.profile.clone(),
            service: key.spec.service.clone().unwrap_or_default(),
            names: key.spec.names(),
            uses: key.uses,
            uses_max: key.spec.uses_max,
            expires_at: key.expiry_secs,
            creator: key.creator.as_ref().map_or("root", |user| user.name.as_str()).to_owned(),
            credential: match &key.origin.credential {
                Some(credential) if may_see_credentials => credential.to_string(),
                _ => String::new(),
            },
            from: key.origin.from.iter().map(ToString::to_string).collect(),
            status: view.state.acme_key_status(key, now).to_wire(),
        });

        Ok(Response::new(v1::ListAcmeKeysResponse { keys: messages.collect() }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveAcmeKeyRequest>,
    ) -> Reply<v1::ChangeResponse> {
        self.change_acme_key(&request, &request.get_ref().id, AcmeAction::RemoveKey).await
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeAcmeKeyRequest>,
    ) -> Reply<v1::ChangeResponse> {
        self.change_acme_key(&request, &request.get_ref().id, AcmeAction::ResumeKey).await
    }
}

impl Daemon {
    async fn change_acme_key<T>(
        &self,
        request: &Request<T>,
        id: &str,
        action: fn(ObjectId) -> AcmeAction,
    ) -> Reply<v1::ChangeResponse> {
        let context = request_context(request);
        let (manager, view, permissions) = self.view_for(request).await?;
        let key = ObjectId::parse(id).ok().and_then(|id| view.state.acme().key(id));
        let key = key
            .filter(|key| permissions.may(Verb::See, Kind::Cert, key.spec.scope()))
            .ok_or_else(|| {
                Status::not_found("ACME key not found: pass a full ID from 'coffer cert acme ls'")
            })?;
        let changed = manager.act_for(context, Action::Acme(action(key.id))).await?;
        Ok(Response::new(v1::ChangeResponse { index: changed.index }))
    }
}
