//! The gate: middleware that authorizes and audits every call.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use axum::body::to_bytes;
use coffer_audit::{Record, RecordedCall};
use coffer_core::access::{
    Call, CallRule, Caller, Kind, Permissions, RequiredPermission, Verb, may_call,
};
use coffer_core::audit::attribution::Attribution;
use coffer_core::id::ObjectId;
use coffer_core::kv;
use coffer_core::limits::{
    ATTACH_FRAME_BYTES_MAX, AUDIT_CALL_KIB, CALL_KIB, PAGE_BYTES_MAX, READ_VALUES_MAX,
    REQUEST_BYTES_MAX,
};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::secret::Class;
use coffer_core::state::command::Actor;
use coffer_proto::v1::{KvPath, ReadValuesRequest};
use coffer_raft::{Freshness, with_call_deadline};
use prost::Message;
use tokio::runtime::Handle;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};
use tower::util::MapRequest;
use tower::{Layer, Service};

use super::admission::{Admission, admit};
use super::blocking::{self, WaitContext, Waiters, can_block};
use super::convert::{Admitted, DryRun, TouchedObjects};
use super::dispatch::Dispatch;
use super::listener::{Peer, Proof};
use super::operator::logs;
use super::quota::{self, CallLimits, Quotas, Reservation};
use super::read_groups::ReadGroups;
use super::{attach, errors, read_consistency};
use crate::node::Daemon;

/// The maximum size of a login request, which is the size of the longest JWT plus overhead. SSH
/// signatures are shorter than that, even with the largest key.
const LOGIN_BYTES_MAX: usize = coffer_pki::jwt::JWT_BYTES_MAX + (1 << 10);
/// The maximum size of an ACME request together with its URL.
const ACME_BYTES_MAX: usize = coffer_pki::acme::REQUEST_BYTES_MAX + (1 << 10);

/// The maximum number of characters of a denial message kept in the audit log.
const DETAIL_CHARS_MAX: usize = 255;

/// Returns the memory and time limits for an operator's call. Calls that have their own queues or
/// buffer their response reserve more memory.
fn limits_for(call: Call) -> CallLimits {
    if can_block(call) {
        return blocking::LIMITS;
    }

    let min_kib = match call {
        Call::ServicesLogs => logs::WAITING_KIB,
        Call::ServicesAttach => attach::QUEUES_KIB,
        Call::AuditQuery => AUDIT_CALL_KIB,
        Call::MountsList
        | Call::ConfigsList
        | Call::PolicyExposure
        | Call::SecretsRead
        | Call::PolicyExport => PAGE_BYTES_MAX >> 10,
        _ => CALL_KIB,
    };

    let max_bytes = match call {
        Call::AcmeSubmit => ACME_BYTES_MAX,
        Call::ServicesAttach => ATTACH_FRAME_BYTES_MAX,
        _ if call.rule() == CallRule::Login => LOGIN_BYTES_MAX,
        _ => REQUEST_BYTES_MAX,
    };

    // The first message must arrive promptly: its timeout starts with the call.
    CallLimits { max_bytes, min_kib, is_prompt: true }
}

/// A tower layer that wraps services in the gate. All APIs share one, and with it the quotas.
#[derive(Clone)]
pub(super) struct GateLayer {
    daemon: Arc<Daemon>,
    /// Each caller's memory for running calls and unread responses.
    pub quotas: Quotas,
    /// Each caller's memory for HTTP requests that wait for their turn. If it were part of
    /// `quotas`, they would leave no room for the calls that they go on to make.
    pub queues: Quotas,
    waiters: Arc<Waiters>,
    read_groups: ReadGroups,
    /// The main runtime, which runs Raft. It is the current runtime when the gate is created.
    main: Handle,
}

impl GateLayer {
    pub(super) fn new(daemon: Arc<Daemon>) -> Self {
        let waiters = Waiters::new(Arc::clone(&daemon));
        Self {
            daemon,
            waiters,
            read_groups: ReadGroups::default(),
            quotas: Quotas::default(),
            queues: Quotas::default(),
            main: Handle::current(),
        }
    }

    /// Returns all of the API's services, behind the gate.
    pub(super) fn calls(&self) -> Gate<Dispatch> {
        self.layer(Dispatch(Arc::clone(&self.daemon)))
    }

    /// Like `calls`, for an adapter that makes calls on behalf of `peer`.
    pub(super) fn calls_as(
        &self,
        peer: Peer,
    ) -> MapRequest<Gate<Dispatch>, impl Fn(Request<Body>) -> Request<Body> + Clone + use<>> {
        MapRequest::new(self.calls(), move |mut request: Request<Body>| {
            request.extensions_mut().insert(peer.clone());
            request
        })
    }
}

impl<S> Layer<S> for GateLayer {
    type Service = Gate<S>;

    fn layer(&self, inner: S) -> Gate<S> {
        Gate { inner, gate: self.clone() }
    }
}

/// A service that authorizes and audits calls to the inner service.
#[derive(Clone)]
pub(super) struct Gate<S> {
    inner: S,
    gate: GateLayer,
}

type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

impl<S> Service<Request<Body>> for Gate<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        // Move the service that was polled ready into the call, and keep the clone.
        let clone = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, clone);

        let audit = CallAudit::from_request(&self.gate.daemon, &request);
        let payer = audit.key;
        let rule = audit.call.map(Call::rule);
        let future: ResponseFuture = Box::pin(self.gate.clone().serve(inner, audit, request));

        // Everyone but the daemon's own user is charged for the CPU time that their calls take.
        let Some(payer) = payer else { return future };
        let cpu_shares = &self.gate.daemon.cpu_shares;
        let call_share = cpu_shares.for_caller(payer);

        // Unlocking and leaving start and stop Raft, so they must run on its runtime.
        if let Some(CallRule::Socket | CallRule::Root(_)) = rule {
            let runtime = self.gate.main.clone();
            return Box::pin(async move {
                let joined = runtime.spawn(call_share.run(future)).await;
                joined.unwrap_or_else(|_| Ok(Status::internal("the call was canceled").into_http()))
            });
        }

        // A response may be a stream, whose work continues after the call has returned.
        let body_share = cpu_shares.for_caller(payer);
        Box::pin(async move {
            let response = call_share.run(future).await?;
            Ok(quota::charge_response(response, body_share))
        })
    }
}

impl GateLayer {
    /// Authorizes a call, passes it to `inner`, and audits the result.
    async fn serve<S>(
        self,
        mut inner: S,
        mut audit: CallAudit,
        request: Request<Body>,
    ) -> Result<Response<Body>, Infallible>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
        S::Future: Send,
    {
        let has_deadline = is_one_change(request.uri().path());
        let (request, reservation) = match self.authorize(&mut audit, request).await {
            Ok(admitted) => admitted,
            Err(status) => {
                let response = status.into_http();
                audit.record(&self.daemon, &response);
                return Ok(response);
            }
        };

        let must_complete = audit.call.is_some_and(|call| !is_cancellable(call));
        let daemon = Arc::clone(&self.daemon);
        // The deadline, audit and quota are part of this future, so that they still apply when it
        // runs to completion after the client has disconnected.
        let handling = async move {
            let response = with_deadline(inner.call(request), has_deadline).await?;
            audit.record(&daemon, &response);
            Ok(match reservation {
                Some(reservation) => quota::meter_response(response, reservation).await,
                None => response,
            })
        };
        if must_complete { self.daemon.completions.protect(handling).await } else { handling.await }
    }

    /// Authorizes a request and prepares it for the handler. Requests and responses count against a
    /// quota, except for the daemon's own user.
    async fn authorize(
        &self,
        audit: &mut CallAudit,
        request: Request<Body>,
    ) -> Result<(Request<Body>, Option<Arc<Reservation>>), Status> {
        let call = audit.call.ok_or_else(errors::no_such_call)?;
        let actor = &audit.admitted.actor;
        require_caller_kind(call, actor.caller, audit.key)?;

        let (mut head, mut body) = request.into_parts();
        let mut freshness = read_consistency::read(call, &head.headers)?;
        let mut reservation = None;
        if let Some(key) = audit.key {
            let (metered, new_reservation) = self.quotas.meter(key, limits_for(call), body)?;
            body = metered;
            reservation = Some(new_reservation);

            let Admission { permissions, newest, refused } =
                admit(&self.daemon, &self.read_groups, actor, call, freshness).await?;
            audit.permissions = permissions;
            if let Some(status) = refused {
                // This rare path is boxed, so that it does not enlarge every call's future.
                Box::pin(audit.record_requested_secrets(&self.daemon, &status, body)).await;
                return Err(status);
            }

            // The admission has just caught up, so the handler does not have to do that again.
            if freshness == Freshness::Newest
                && let Some(index) = newest
            {
                freshness = Freshness::AtLeast(index);
            }
        }

        if can_block(call) {
            head.extensions.insert(WaitContext {
                waiters: Arc::clone(&self.waiters),
                // The daemon's own user has no quota, but its waiting queries are limited too.
                payer: audit.key.unwrap_or(LimitKey::User(actor.uid)),
                reserved: reservation.clone(),
                allows_stale: freshness == Freshness::Own,
            });
        }
        head.extensions.insert(freshness);
        head.extensions.insert(audit.admitted.clone());
        Ok((Request::from_parts(head, body), reservation))
    }
}

/// Rejects a call that this kind of caller may not make, whatever its permissions.
fn require_caller_kind(
    call: Call,
    caller: Option<Caller>,
    key: Option<LimitKey>,
) -> Result<(), Status> {
    // Calls for nodes are only served on the node port.
    if caller.is_none_or(|caller| !may_call(caller, call)) {
        return Err(wrong_caller_status(call, caller));
    }

    // A connection that was opened without a session may only log in, even after the login
    // succeeds. It still has the quota of an unauthenticated caller and is audited as one.
    if matches!(key, Some(LimitKey::Address(_))) && call.rule() != CallRule::Login {
        return Err(Status::unauthenticated(
            "you are not logged in, or your login has expired: run coffer login",
        ));
    }
    Ok(())
}

/// Explains why this kind of caller may never make a call.
fn wrong_caller_status(call: Call, caller: Option<Caller>) -> Status {
    Status::permission_denied(match (call.rule(), caller) {
        (CallRule::Root(reason), Some(Caller::Operator)) => {
            format!("only root may do this: {reason}. Retry as root")
        }
        (CallRule::Root(_) | CallRule::Socket, Some(Caller::Remote)) => {
            "this cannot be done from another machine: run it on the node itself".to_owned()
        }
        _ => "this caller may not make this call".to_owned(),
    })
}

/// The key-value calls that read or change a secret. Each request starts like a `KvPath`.
const CALLS_BY_PATH: [Call; 5] =
    [Call::KvGet, Call::KvPut, Call::KvMark, Call::KvConfigure, Call::KvRemove];

/// Returns the secrets that a denied call asked for, so that the audit finds it by their names.
async fn requested_secrets(daemon: &Daemon, call: Call, body: Body) -> Option<Vec<ObjectId>> {
    let frame = to_bytes(axum::body::Body::new(body), REQUEST_BYTES_MAX).await.ok()?;
    let message = frame.get(quota::HEAD_BYTES..)?;
    let state = daemon.manager().ok()?.consensus().view().state;
    if CALLS_BY_PATH.contains(&call) {
        let name = kv::parse_path(&KvPath::decode(message).ok()?.path).ok()?;
        return Some(vec![state.secrets().by_name(&name.folded())?.id]);
    }
    let values = ReadValuesRequest::decode(message).ok()?.values;
    let secrets = values.iter().take(READ_VALUES_MAX).filter_map(|value| {
        Permissions::root().find_secret(&state, Class::Secret, &value.reference).ok()
    });
    Some(secrets.map(|secret| secret.id).collect())
}

/// The details of one call that the gate collects for the audit.
struct CallAudit {
    call: Option<Call>,
    admitted: Admitted,
    /// The key that the call's usage is charged to. `None` for root and for the user of a rootless
    /// daemon, who control the daemon anyway.
    key: Option<LimitKey>,
    permissions: Permissions,
}

impl CallAudit {
    /// Identifies a request's call and its caller, and chooses the key that it is charged to.
    fn from_request(daemon: &Daemon, request: &Request<Body>) -> Self {
        let call = Call::from_path(request.uri().path());
        // Without a peer, the actor matches no user and has no kind, so every call is refused.
        let mut actor = Actor {
            uid: u32::MAX,
            call: call.map_or(0, Call::number),
            node: daemon.manager().ok().map(|manager| manager.node_id()),
            ..Actor::CLUSTER
        };
        let mut key = None;

        if let Some(peer) = request.extensions().get::<Peer>() {
            let caller = classify_caller(peer, daemon.is_rootless());
            actor.caller = Some(caller);
            actor.uid = peer.uid;
            actor.pid = peer.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
            actor.login_user.clone_from(&peer.login_user);
            actor.address = peer.source.map(|source| source.address);
            actor.balancer = peer.source.and_then(|source| source.balancer);
            match &peer.proof {
                Some(Proof::Certificate(holder)) => actor.client = Some(Arc::clone(holder)),
                Some(Proof::Key(digest)) => actor.key = Some(*digest),
                Some(Proof::Anonymous) | None => {}
            }
            key = (!caller.owns_daemon()).then_some(peer.counted_as);
        }

        let admitted = Admitted { actor, audited: Arc::default(), key };
        Self { call, admitted, key, permissions: Permissions::default() }
    }

    /// If a call for secrets was denied, records which ones it asked for.
    async fn record_requested_secrets(&self, daemon: &Daemon, refusal: &Status, body: Body) {
        if let Some(call) = self.call
            && (call == Call::SecretsRead || CALLS_BY_PATH.contains(&call))
            && refusal.code() == Code::PermissionDenied
        {
            let secrets = requested_secrets(daemon, call, body).await;
            *self.admitted.audited.objects.lock() = secrets.unwrap_or_default();
        }
    }

    /// Counts the call in the metrics, and audits it unless it was already audited through the Raft
    /// log.
    fn record(self, daemon: &Daemon, response: &Response<Body>) {
        let code = code_of(response);
        daemon.metrics().calls.increment(code.into());

        // These calls return public information, and clients poll them, so only denials are
        // audited.
        let is_public = matches!(
            self.call,
            Some(Call::AcmeNonce | Call::AcmeRenewal | Call::PublicHealth | Call::PublicDownload)
        );
        let is_in_raft_log = self.admitted.audited.is_logged.load(Ordering::Relaxed);
        if is_in_raft_log || (is_public && code != Code::PermissionDenied) {
            return;
        }

        let attribution = self.attribution(daemon, response);
        let key = self.key.map(|key| audit_key(key, self.call, code));
        let touched = match response.extensions().get::<TouchedObjects>() {
            Some(touched) => touched.objects.clone(),
            None => self.admitted.audited.objects.lock().clone(),
        };
        let outcome = u32::try_from(i32::from(code)).unwrap_or(u32::MAX);
        let note = self.admitted.audited.note.lock().clone();

        let actor = Actor { note, ..self.admitted.actor };
        let record = Record::new(daemon.wall_time(), actor, attribution);
        daemon.record_call(RecordedCall { record: Record { touched, outcome, ..record }, key });
    }

    /// Returns who made the call, and which binding allowed it.
    fn attribution(&self, daemon: &Daemon, response: &Response<Body>) -> Option<Attribution> {
        let detail = audit_detail(response);
        match self.key {
            // The daemon's own user needs no binding.
            None => return Attribution::of(&self.permissions, None, detail),
            // A connection without a session stays anonymous, even if this call has logged in.
            Some(LimitKey::Address(_)) => {
                return Attribution::of(&Permissions::default(), None, detail);
            }
            Some(_) => {}
        }

        // Identify the caller even if the call was rejected before permissions were loaded.
        let is_unidentified = self.permissions.names().next().is_none();
        let permissions = if is_unidentified && let Ok(manager) = daemon.manager() {
            &manager.permissions_now(Some(&self.admitted.actor))
        } else {
            &self.permissions
        };

        // Only a successful call was allowed by a binding.
        let mut binding = None;
        if code_of(response) == Code::Ok
            && let Some((verb, kind)) = self.call.and_then(|call| call.rule().permission())
        {
            let touched = response.extensions().get::<TouchedObjects>();
            binding = match touched.and_then(|touched| touched.name.as_deref()) {
                Some(name) => permissions.binding_for(&RequiredPermission::new(verb, kind, name)),
                None => permissions.binding_for_some(verb, kind),
            };
        }
        Attribution::of(permissions, binding, detail)
    }
}

/// Returns the key whose rate limit applies to the audit record of a call.
fn audit_key(key: LimitKey, call: Option<Call>, code: Code) -> LimitKey {
    match key {
        LimitKey::Address(_) if call == Some(Call::AcmeSubmit) => LimitKey::AcmeClients,
        LimitKey::Address(_) => LimitKey::Strangers,
        LimitKey::Identity(id) if code == Code::Ok && call.is_some_and(is_polled) => {
            LimitKey::Polls(id)
        }
        _ => key,
    }
}

/// Returns whether clients repeat a call constantly, so that it needs a separate audit allowance.
fn is_polled(call: Call) -> bool {
    can_block(call) || matches!(call, Call::RegistrationsUpdateCheck | Call::RegistrationsList)
}

/// Returns the audit detail. For a denial, this is the first sentence of the message, which names
/// the missing permission and contains only validated names and escaped claims.
fn audit_detail(response: &Response<Body>) -> String {
    if response.extensions().get::<DryRun>().is_some() {
        return "dry run".to_owned();
    }
    let is_refused = matches!(code_of(response), Code::PermissionDenied | Code::Unauthenticated);
    let status = is_refused.then(|| Status::from_header_map(response.headers())).flatten();
    let text = status.as_ref().and_then(|status| status.message().split(". ").next());
    text.unwrap_or_default().chars().take(DETAIL_CHARS_MAX).collect()
}

/// Returns whether a call may be canceled at any point when its client disconnects. This is safe if
/// the call only reads, or proposes a single command, which is applied atomically. All other calls
/// run to completion.
fn is_cancellable(call: Call) -> bool {
    call != Call::SecretsPurge
        && matches!(
            call.rule(),
            CallRule::Login
                | CallRule::Permission(Verb::See | Verb::Read, _)
                | CallRule::Permission(_, Kind::Secret | Kind::Config | Kind::Service)
        )
}

async fn with_deadline<E>(
    future: impl Future<Output = Result<Response<Body>, E>>,
    is_one_change: bool,
) -> Result<Response<Body>, E> {
    if is_one_change { with_call_deadline(future).await } else { future.await }
}

/// Returns whether a call only reads the state or proposes one change, and therefore has the
/// standard deadline. Other calls, such as creating, joining or restoring a cluster, may take
/// longer.
fn is_one_change(path: &str) -> bool {
    let service = path.strip_prefix("/coffer.v1.").and_then(|rest| rest.split_once('/'));
    matches!(
        service,
        Some((
            "Secrets" | "Kv" | "Mounts" | "Configs" | "Services" | "Volumes" | "Nodes" | "Sessions",
            _
        ))
    )
}

/// Determines the kind of caller. A local peer has already passed the socket's permission check.
/// The user who runs a rootless daemon appears as root in the daemon's user namespace. A dedicated
/// manager has two roots: the host's, and its own user, who can read all of its data anyway.
pub(super) fn classify_caller(peer: &Peer, is_rootless: bool) -> Caller {
    static DAEMON_UID: LazyLock<u32> = LazyLock::new(|| rustix::process::geteuid().as_raw());
    match &peer.proof {
        Some(Proof::Key(_) | Proof::Anonymous) => Caller::Remote,
        None if peer.uid == *DAEMON_UID && is_rootless => Caller::Owner,
        None if [0, *DAEMON_UID].contains(&peer.uid) => Caller::Root,
        Some(Proof::Certificate(_)) | None => Caller::Operator,
    }
}

/// Returns a response's status code. An immediate failure has it in the headers; anything else
/// counts as success.
fn code_of(response: &Response<Body>) -> Code {
    let header = response.headers().get("grpc-status");
    header.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()))
}

#[cfg(test)]
mod tests;
