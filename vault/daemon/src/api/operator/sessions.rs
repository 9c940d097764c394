//! The `Sessions` service: logins, child sessions and renewals for clients with bearer tokens.

use coffer_core::access::{
    JwtRequest, LeaseTerms, Permissions, Session, SessionChange, SessionOrigin, bearer_key,
};
use coffer_core::id::ObjectId;
use coffer_core::state::command::Action;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, RateLimitKind};
use coffer_os::entropy;
use coffer_pki::access_token::AccessToken;
use coffer_pki::jwt::quoted;
use coffer_pki::public::KeyDigest;
use coffer_proto::v1;
use coffer_proto::v1::session_login_request::Credential;
use coffer_proto::v1::sessions_server::Sessions;
use coffer_raft::Freshness;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::identities::name_from;
use super::login::caller_address;
use super::trust::generate_token;
use crate::api::Reply;
use crate::api::convert::{nanos, non_empty, request_context};
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

const NS_PER_SEC: u64 = 1_000_000_000;

type SessionResponse = Reply<v1::BearerSession>;

impl Sessions for Daemon {
    async fn login(&self, request: Request<v1::SessionLoginRequest>) -> SessionResponse {
        let context = request_context(&request);
        let manager = self.manager()?;
        let v1::SessionLoginRequest { identity, credential } = request.into_inner();

        let (token, key) = new_session_token();
        let index = match credential {
            Some(Credential::Jwt(jwt)) => {
                let jwt = Zeroizing::new(jwt);
                let identity_name = non_empty(&identity).map(name_from).transpose()?;
                let id = ObjectId::from_entropy(entropy::random());
                let jwt_request =
                    JwtRequest { session: key, identity: identity_name.as_ref(), code: None, id };
                let limit = RateLimitKind::JwtLogins;
                Box::pin(manager.log_in_by_jwt(context, jwt.trim(), &jwt_request, limit)).await?
            }
            Some(Credential::AccessToken(secret)) => {
                let secret = Zeroizing::new(secret);
                let from = caller_address(&context)?;
                Box::pin(manager.log_in_by_role(context, key, from, &identity, secret.trim()))
                    .await?
            }
            None => return Err(Status::invalid_argument("expected a JWT or an access token")),
        };

        respond(&manager, index, key, token.expose()).await
    }

    async fn lookup(&self, request: Request<v1::OwnSessionRequest>) -> SessionResponse {
        let (manager, _, permissions) = self.view_for(&request).await?;
        describe(&permissions, manager.now()).map(Response::new)
    }

    async fn create(&self, request: Request<v1::CreateSessionRequest>) -> SessionResponse {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let request = request.into_inner();
        let parent = caller_session(&permissions)?.key;
        permissions.require_same_policies(&request.policies).or_status()?;
        if !request.display_name.is_empty() {
            context.add_audit_note(&format!("name={}", quoted(&request.display_name)));
        }
        let terms = LeaseTerms {
            ttl_ns: request.ttl_secs.saturating_mul(NS_PER_SEC),
            max_ttl_ns: request.max_ttl_secs.saturating_mul(NS_PER_SEC),
            is_renewable: request.is_renewable,
        };
        let (token, key) = new_session_token();
        let change = SessionChange::CreateChild { key, parent, terms };
        let index = manager.change_session(context, &view.state, change).await?;
        respond(&manager, index, key, token.expose()).await
    }

    async fn renew(&self, request: Request<v1::RenewSessionRequest>) -> SessionResponse {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let session = caller_session(&permissions)?;
        if session.is_access_token() {
            return describe(&permissions, manager.now()).map(Response::new);
        }
        let ttl_ns = request.get_ref().ttl_secs.saturating_mul(NS_PER_SEC);
        let change = SessionChange::Renew { key: session.key, ttl_ns };
        let index = manager.change_session(context, &view.state, change).await?;
        respond(&manager, index, session.key, "").await
    }

    async fn revoke(&self, request: Request<v1::RevokeSessionRequest>) -> Reply<v1::AccessChanged> {
        let context = request_context(&request);
        let (manager, view, mut permissions) = self.view_for(&request).await?;
        let session = if let Some(token) = request.into_inner().token.map(Zeroizing::new) {
            let key = bearer_key(token.trim())
                .ok_or_else(|| Status::invalid_argument("expected the whole token, not its ID"))?;
            permissions = view.state.policy().permissions_of_key(&key, manager.now());
            permissions.session().filter(|session| manager.now() < session.until)
        } else {
            Some(caller_session(&permissions)?)
        };
        let Some(session) = session else {
            return Ok(Response::new(v1::AccessChanged { index: view.state.index() }));
        };
        let action = Action::Access(session.revocation());
        Ok(Response::new(v1::AccessChanged {
            index: manager.act_for(context, action).await?.index,
        }))
    }
}

/// Generates a bearer token, and the key under which its session is stored.
fn new_session_token() -> (AccessToken, KeyDigest) {
    let token = generate_token();
    let key = KeyDigest::from_bytes(token.digest());
    (token, key)
}

fn caller_session(permissions: &Permissions) -> Result<&Session, Status> {
    permissions.require_login().or_status()?;
    permissions.session().ok_or_else(|| {
        Status::invalid_argument(
            "this request needs a token. To get one, run: coffer access token create NAME",
        )
    })
}

/// Describes a session after the log entry that created or renewed it has been applied.
async fn respond(manager: &Manager, index: u64, key: KeyDigest, token: &str) -> SessionResponse {
    let view = manager.read_as(Freshness::AtLeast(index)).await?;
    let now = manager.now();
    let session = describe(&view.state.policy().permissions_of_key(&key, now), now)?;
    Ok(Response::new(v1::BearerSession { token: token.to_owned(), ..session }))
}

/// Describes the caller and its session. A local caller without a token has no session.
fn describe(permissions: &Permissions, now: Timestamp) -> Result<v1::BearerSession, Status> {
    let mut policies = permissions.policies();
    policies.sort();
    let caller = v1::BearerSession {
        identity: permissions.names().next().unwrap_or("root").to_owned(),
        identity_id: permissions.identity().map_or_default(|identity| identity.id.to_string()),
        policies,
        ..v1::BearerSession::default()
    };
    let Some(session) = permissions.session() else {
        permissions.require_login().or_status()?;
        return Ok(caller);
    };

    let lease = session.lease;
    let has_parent = lease.is_some_and(|lease| lease.parent.is_some());
    // Access tokens and child sessions are reported as such, whatever their origin.
    let kind = match session.origin {
        _ if session.is_access_token() => v1::SessionKind::AccessToken,
        _ if has_parent => v1::SessionKind::Child,
        SessionOrigin::Jwt(_) => v1::SessionKind::JwtLogin,
        SessionOrigin::Token(_) => v1::SessionKind::TokenLogin,
        SessionOrigin::SshKey(_) => v1::SessionKind::Other,
    };

    Ok(v1::BearerSession {
        id: session.id(),
        kind: kind.into(),
        until: nanos(session.until),
        ttl_secs: session.secs_left(now),
        issued_at: lease.map_or(0, |lease| nanos(lease.issued_at)),
        initial_ttl_secs: lease.map_or(0, |lease| lease.terms.ttl_ns / NS_PER_SEC),
        max_ttl_secs: lease.map_or(0, |lease| lease.terms.max_ttl_ns / NS_PER_SEC),
        is_renewable: lease.is_some_and(|lease| lease.terms.is_renewable),
        ..caller
    })
}
