//! Connects Vault's HTTP API to the gate. This module determines who sent each request and limits
//! the memory that it uses, and the `coffer-compat-vault` crate translates it into calls.
//! Consul's API has the same tokens and limits, so it uses this server with another `Adapter`.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _, to_bytes};
use axum::http::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use coffer_audit::{Record, RecordedCall};
use coffer_core::access::{Kind, Permissions, Verb, bearer_key};
use coffer_core::audit::attribution::Attribution;
use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::number::saturate;
use coffer_core::state::command::Actor;
use coffer_pki::public::KeyDigest;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::admission::permissions_of_key;
use super::authorize::GateLayer;
use super::listener::{Peer, Proof, REMOTE_UID};
use super::public;
use crate::metrics::page::render_page;
use crate::node::Daemon;

/// The start of every path. Docker's paths start with `/v1.NN/`.
pub(super) const PREFIX: &str = "/v1/";
/// A response larger than this counts against its caller's quota, and is sent in parts of this
/// size.
const CHUNK_BYTES: usize = 16 << 10;
/// The limits on discarding the body of a refused request.
const DISCARD_BYTES_MAX: usize = 8 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The translation of an HTTP API into calls.
pub(super) struct Adapter {
    pub name: &'static str,
    /// Returns whether a path needs no token.
    pub is_public: fn(&str) -> bool,
    pub respond: fn(coffer_compat_vault::Channel, Request<Body>) -> BoxFuture<'static, Response>,
    pub error: fn(&Status) -> Response,
}

const VAULT: Adapter = Adapter {
    name: "Vault",
    is_public: coffer_compat_vault::is_public,
    respond: |channel, request| Box::pin(coffer_compat_vault::respond(channel, request)),
    error: coffer_compat_vault::error,
};

/// The server for Vault's API, shared by the socket and the API port.
pub(super) struct CompatServer {
    daemon: Arc<Daemon>,
    adapter: Adapter,
    pub gate: GateLayer,
}

impl CompatServer {
    pub(super) fn new(daemon: &Arc<Daemon>, gate: GateLayer) -> Arc<Self> {
        Arc::new(Self { daemon: Arc::clone(daemon), adapter: VAULT, gate })
    }

    pub(super) fn with_adapter(&self, adapter: Adapter) -> Arc<Self> {
        Arc::new(Self { daemon: Arc::clone(&self.daemon), adapter, gate: self.gate.clone() })
    }

    /// Returns the sender of a request, and removes its token. A token replaces the credentials of
    /// the connection, even if it is invalid or has fewer permissions.
    pub(super) async fn identify(&self, head: &mut Parts, peer: &Peer) -> Result<Peer, Status> {
        let token = coffer_compat_vault::take_token(&mut head.headers);
        // For a token's address restrictions, the socket counts as localhost.
        let source = peer.source.unwrap_or_else(|| IpAddr::V4(Ipv4Addr::LOCALHOST).into());
        let address = source.address;

        // A public path is served anonymously, whatever credentials the request has.
        if (self.adapter.is_public)(head.uri.path()) {
            return Ok(Peer::remote(Proof::Anonymous, peer.counted_as, source));
        }
        // Without a token, the credentials of the connection apply, if it has any.
        if token.is_none() && peer.proof != Some(Proof::Anonymous) {
            return Ok(peer.clone());
        }

        let manager = self.daemon.manager()?;
        let key = token.as_ref().and_then(|token| bearer_key(token));
        let (Some(token), Some(key)) = (token, key) else {
            return Err(self.refuse(&Permissions::default(), source, "missing or malformed token"));
        };

        // The local state is enough to accept a token, because the gate checks every call again.
        let mut permissions = permissions_of_key(&manager, &key);
        if permissions.require_login_from(address).is_err() {
            // Another manager may have just issued or renewed the token.
            Box::pin(manager.catch_up()).await?;
            permissions = permissions_of_key(&manager, &key);
        }

        let Some(identity) = permissions.identity() else {
            return Err(self.refuse(&permissions, source, "unknown or revoked token"));
        };
        if let Err(refusal) = permissions.require_login_from(address) {
            return Err(self.refuse(&permissions, source, &refusal.text));
        }

        coffer_compat_vault::attach_token(&mut head.extensions, token);
        Ok(with_token(peer, key, LimitKey::Identity(identity.id), source))
    }

    /// Audits a request without a valid token. Only the audit record includes the reason.
    fn refuse(&self, permissions: &Permissions, source: Source, reason: &str) -> Status {
        self.audit_refusal(permissions, source, Code::Unauthenticated, reason);
        Status::unauthenticated("permission denied")
    }

    fn audit_refusal(&self, permissions: &Permissions, source: Source, code: Code, reason: &str) {
        let Source { address, balancer } = source;
        let code = i32::from(code);
        self.daemon.metrics().calls.increment(code);
        let node = self.daemon.manager().ok().map(|manager| manager.node_id());
        let actor =
            Actor { uid: REMOTE_UID, address: Some(address), balancer, node, ..Actor::CLUSTER };
        let attribution =
            Attribution::of(permissions, None, format!("{} API: {reason}", self.adapter.name));
        let record = Record::new(self.daemon.wall_time(), actor, attribution);
        let record = Record { outcome: code.unsigned_abs(), ..record };
        // An aggregated record names one identity, so it must not count other callers' requests.
        let key = permissions
            .identity()
            .map_or(LimitKey::Strangers, |identity| LimitKey::Identity(identity.id));
        self.daemon.record_call(RecordedCall { record, key: Some(key) });
    }

    /// Returns the metrics, given the result of `identify`. The sender's permission is checked
    /// against this manager's own state, because metrics matter most when there is no leader.
    pub(super) async fn metrics(&self, sender: Result<Peer, Status>) -> Result<Response, Status> {
        let sender = sender?;
        let (Some(Proof::Key(key)), Some(source)) = (&sender.proof, sender.source) else {
            return Err(Status::unauthenticated("permission denied"));
        };
        let permissions = permissions_of_key(&*self.daemon.manager()?, key);
        if !permissions.may(Verb::See, Kind::Node, "") {
            let reason = "reading the metrics needs a role that may see nodes, such as viewer";
            self.audit_refusal(&permissions, source, Code::PermissionDenied, reason);
            return Err(Status::permission_denied(reason));
        }
        let page = render_page(Arc::clone(&self.daemon)).await;
        let response = ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page);
        self.meter(sender.counted_as, response.into_response()).await
    }

    /// Responds to a request, given the result of `identify`.
    pub(super) async fn respond(
        &self,
        sender: Result<Peer, Status>,
        head: Parts,
        body: Body,
    ) -> Response {
        let mut body = body.into_data_stream();
        let response = async { self.call(sender?, head, &mut body).await }.await;
        response.unwrap_or_else(|status| {
            if !body.is_end_stream() {
                tokio::spawn(timeout(DISCARD_TIMEOUT, discard(body)));
            }
            (self.adapter.error)(&status)
        })
    }

    async fn call(
        &self,
        sender: Peer,
        head: Parts,
        body: &mut BodyDataStream,
    ) -> Result<Response, Status> {
        let timeout_error = |_| Status::invalid_argument("the request body did not arrive in time");
        let (body, _permit) = timeout(public::READ_TIMEOUT, self.receive(&sender, body))
            .await
            .map_err(timeout_error)??;
        let key = response_quota(&sender);
        let channel = coffer_compat_vault::Channel::new(self.gate.calls_as(sender));
        let request = Request::from_parts(head, body);
        self.meter(key, (self.adapter.respond)(channel, request).await).await
    }

    /// Reads a body, once the sender's quota has room for it. Also returns the permit for that part
    /// of the quota, unless the request has no body.
    async fn receive(
        &self,
        sender: &Peer,
        body: &mut BodyDataStream,
    ) -> Result<(Body, Option<OwnedSemaphorePermit>), Status> {
        if body.is_end_stream() {
            return Ok((Body::empty(), None));
        }

        let is_anonymous = sender.proof == Some(Proof::Anonymous);
        let limit =
            if is_anonymous { public::BODY_BYTES_MAX } else { coffer_compat_vault::BODY_BYTES_MAX };
        let too_large = || {
            Status::out_of_range(format!(
                "http: request body too large: the limit is {limit} bytes"
            ))
        };

        // Reserve the most that a body of unknown length can take.
        let length = body.size_hint().exact().map_or(limit, saturate);
        if length > limit {
            return Err(too_large());
        }
        let permit =
            self.gate.queues.for_caller(sender.counted_as).acquire_many_owned(kib(length)).await;

        let mut bytes = Vec::new();
        while let Some(chunk) = body.next().await {
            let chunk =
                chunk.map_err(|_| Status::invalid_argument("the request body is incomplete"))?;
            if bytes.len() + chunk.len() > limit {
                return Err(too_large());
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok((bytes.into(), permit.ok()))
    }

    /// Charges a large response to its caller until the client has read nearly all of it.
    async fn meter(&self, key: LimitKey, response: Response) -> Result<Response, Status> {
        let length = saturate::<usize>(response.body().size_hint().lower());
        if length <= CHUNK_BYTES {
            return Ok(response);
        }
        let permit =
            self.gate.quotas.for_caller(key).try_acquire_many_owned(kib(length)).map_err(|_| {
                Status::resource_exhausted("too many unread responses: read or cancel some of them")
            })?;
        let (mut head, body) = response.into_parts();
        let bytes =
            to_bytes(body, length).await.map_err(|error| Status::from_error(error.into()))?;
        head.headers.insert(CONTENT_LENGTH, length.into());
        let chunks = stream::unfold((bytes, permit), async |(mut rest, permit)| {
            // Copy the chunk, because a slice would keep the whole response in memory.
            let chunk = Bytes::copy_from_slice(&rest.split_to(rest.len().min(CHUNK_BYTES)));
            (!chunk.is_empty()).then_some((Ok::<_, Infallible>(chunk), (rest, permit)))
        });
        Ok(Response::from_parts(head, Body::from_stream(chunks)))
    }

    /// Returns the handler for a connection that also serves Docker's API.
    pub(super) fn handler(self: Arc<Self>, peer: Peer) -> coffer_compat_docker::VaultApi {
        Arc::new(move |request| {
            let server = Arc::clone(&self);
            let peer = peer.clone();
            Box::pin(async move {
                let (mut head, body) = request.into_parts();
                let sender = server.identify(&mut head, &peer).await;
                server.respond(sender, head, Body::new(body)).await.map(tonic::body::Body::new)
            })
        })
    }
}

/// Returns whether the first bytes of a connection are a request to this API.
pub(super) fn is_request(bytes: &[u8]) -> bool {
    bytes.split(|byte| *byte == b' ').nth(1).is_some_and(|path| path.starts_with(PREFIX.as_bytes()))
}

/// Returns a peer that has only a token's permissions. A local peer keeps its user and process for
/// the audit log.
fn with_token(peer: &Peer, key: KeyDigest, counted_as: LimitKey, source: Source) -> Peer {
    Peer { proof: Some(Proof::Key(key)), counted_as, source: Some(source), ..peer.clone() }
}

/// Returns the quota for a sender's responses. Anonymous senders share one, because they can
/// connect from any number of addresses.
fn response_quota(sender: &Peer) -> LimitKey {
    if sender.proof == Some(Proof::Anonymous) { LimitKey::Strangers } else { sender.counted_as }
}

fn kib(bytes: usize) -> u32 {
    saturate(bytes.div_ceil(1 << 10))
}

/// Discards a body. Closing a connection with unread bytes resets it, so the client would report a
/// network error instead of the refusal.
async fn discard(mut body: BodyDataStream) {
    let mut discarded = 0;
    while discarded < DISCARD_BYTES_MAX
        && let Some(Ok(chunk)) = body.next().await
    {
        discarded += chunk.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::authorize::classify_caller;

    #[test]
    fn anonymous_senders_share_one_response_quota() {
        for address in [[10; 4], [11; 4]].map(IpAddr::from) {
            let sender = Peer::remote(Proof::Anonymous, address.into(), address.into());
            assert_eq!(response_quota(&sender), LimitKey::Strangers);
        }
    }

    #[test]
    fn token_on_the_socket_keeps_the_user_but_not_its_permissions() {
        let uid = rustix::process::geteuid().as_raw();
        let pid = Some(7);
        let counted_as = LimitKey::User(uid);
        let login_user = Some("alice".into());
        let local = Peer { uid, pid, counted_as, proof: None, source: None, login_user };
        let key = KeyDigest::from_bytes([1; 32]);
        let sender = with_token(&local, key, counted_as, IpAddr::V4(Ipv4Addr::LOCALHOST).into());
        assert_eq!((sender.uid, sender.pid, &sender.login_user), (uid, pid, &local.login_user));
        assert!(
            classify_caller(&local, false).owns_daemon()
                && !classify_caller(&sender, false).owns_daemon()
        );
    }
}
