//! Checks a caller's permissions when a call arrives and for as long as its stream stays open. The
//! decisions are made by `Permissions`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{
    AccessRefusal, Call, CallRule, Caller, Kind, Permissions, RefusalKind, RequiredPermission, Verb,
};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::service::Service;
use coffer_core::state::State;
use coffer_core::state::command::Actor;
use coffer_manager::Manager;
use coffer_pki::public::KeyDigest;
use coffer_raft::{Freshness, View};
use futures_util::{Stream, StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};

use super::blocking::can_block;
use super::convert::request_context;
use super::errors::OrStatus as _;
use super::read_consistency;
use super::read_groups::ReadGroups;
use crate::node::Daemon;

/// How long to wait for the latest permissions during a call that does not need a majority. After
/// this time, the manager's local copy is used.
const FRESH_PERMISSIONS_TIMEOUT: Duration = Duration::from_secs(1);
/// How often permissions are rechecked on an idle stream.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a remote caller's stream checks that this manager has a majority, and how long each
/// check may take. Their sum is below the documented limit of 30 s.
const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const MAJORITY_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of checking a caller's permissions.
#[derive(Default)]
pub(super) struct Admission {
    pub permissions: Permissions,
    /// The log index of the latest state, if the check caught up to it. The handler then does not
    /// have to catch up again.
    pub newest: Option<u64>,
    pub refused: Option<Status>,
}

impl Admission {
    fn from_local_state(manager: &Manager, actor: &Actor, rule: CallRule) -> Self {
        let permissions = manager.permissions_now(Some(actor));
        Self { refused: require(&permissions, rule).or_status().err(), permissions, newest: None }
    }
}

/// Returns the permissions of a session's key or a token, according to this manager's own state.
pub(super) fn permissions_of_key(manager: &Manager, key: &KeyDigest) -> Permissions {
    let now = manager.now();
    manager.consensus().with_state(|state| state.policy().permissions_of_key(key, now))
}

/// Checks that a caller other than the daemon's own user has the minimum permission for a call. It
/// uses the latest state, so a revocation applies to the next call on every manager.
///
/// A missing permission is reported in [`Admission::refused`], so that the caller can still be
/// audited. An error means that the permissions could not be read.
pub(super) async fn admit(
    daemon: &Daemon,
    read_groups: &ReadGroups,
    actor: &Actor,
    call: Call,
    freshness: Freshness,
) -> Result<Admission, Status> {
    let rule = call.rule();
    let is_remote = actor.caller == Some(Caller::Remote);
    let manager = match (daemon.manager(), rule) {
        // These calls need no permission.
        (_, CallRule::Socket | CallRule::Login) => return Ok(Admission::default()),
        (Ok(manager), _) => manager,
        // This node cannot read role bindings. These calls only report on the local machine, and
        // any object details are filtered as for a caller without permissions.
        (Err(_), _) if !is_remote && is_node_local(call) => return Ok(Admission::default()),
        (Err(error), _) => return Err(error.into()),
    };

    // A refusal based on local state is not final, because a new grant may not have arrived yet.
    if is_authorized_when_applied(call) {
        let admission = Admission::from_local_state(&manager, actor, rule);
        if admission.refused.is_none() {
            return Ok(admission);
        }
    }

    let newest = if allows_stale(call, freshness, is_remote) {
        // Try to catch up, but fall back to local state. This rare path is boxed, so that it does
        // not enlarge every call's future.
        let caught_up =
            Box::pin(timeout(FRESH_PERMISSIONS_TIMEOUT, manager.consensus().catch_up())).await;
        caught_up.ok().and_then(Result::ok)
    } else if call == Call::KvGet {
        // Applications make this call in bursts, so its readers share one confirmation.
        let manager = Arc::clone(&manager);
        Some(read_groups.join(async move || Ok(manager.catch_up().await?)).await?)
    } else {
        // Yield first, so that calls that arrived together can share one request to Raft, which
        // runs on another thread.
        tokio::task::yield_now().await;
        Some(manager.catch_up().await?)
    };

    Ok(Admission { newest, ..Admission::from_local_state(&manager, actor, rule) })
}

/// Returns whether a call can be allowed based on local state, because it reads nothing and is
/// authorized again when it is applied.
fn is_authorized_when_applied(call: Call) -> bool {
    matches!(
        call,
        Call::KvPut
            | Call::ConsulKvPut
            | Call::ConsulKvDelete
            | Call::SecretsCreate
            | Call::ConfigsCreate
            | Call::CertsSign
    )
}

/// Returns whether a call may use this manager's own permissions if there is no majority.
fn allows_stale(call: Call, freshness: Freshness, is_remote: bool) -> bool {
    match call {
        Call::ClusterStatus
        | Call::MonitorHeartbeats
        | Call::MonitorOverview
        | Call::ConsulStatusDescribe => true,
        _ if is_remote => can_block(call) && freshness == Freshness::Own,
        _ => freshness != Freshness::Newest || is_node_local(call),
    }
}

/// Returns whether workers and locked managers also serve this call.
fn is_node_local(call: Call) -> bool {
    matches!(call, Call::ClusterStatus | Call::AuditQuery | Call::AuditVerify)
}

/// Checks that a caller has the minimum permission that a call's rule demands.
fn require(permissions: &Permissions, rule: CallRule) -> Result<(), AccessRefusal> {
    match rule {
        CallRule::Permission(verb, kind) => permissions.require_some(verb, kind),
        CallRule::Admin(reason) => {
            permissions.require_login()?;
            let admin = RequiredPermission::on_all(Verb::Write, Kind::Cluster);
            if permissions.require(&admin).is_ok() {
                return Ok(());
            }

            let who =
                if permissions.identity().is_some() { "root and admins over '*'" } else { "root" };
            let text = format!("only {who} may do this: {reason}. Retry as root");
            Err(RefusalKind::Denied.with_message(text))
        }
        CallRule::Authenticated => permissions.require_login(),
        // These rules depend on the kind of caller, so no permission satisfies them.
        CallRule::Root(_)
        | CallRule::Socket
        | CallRule::Login
        | CallRule::Managers
        | CallRule::Nodes
        | CallRule::Certified
        | CallRule::AnyPeer => {
            Err(RefusalKind::Denied.with_message("this caller may not make this call"))
        }
    }
}

/// Returns the permission that is needed to see a service's output.
pub(super) fn permission_to_read(service: &Service) -> RequiredPermission {
    let required = RequiredPermission::new(Verb::Read, Kind::Service, service.spec.name.as_str());
    RequiredPermission { id: Some(service.id.object()), ..required }
}

/// A caller whose current permissions can be looked up at any time.
#[derive(Clone)]
pub(super) struct Reader {
    pub manager: Arc<Manager>,
    actor: Actor,
    /// When the manager was last known to have a majority.
    confirmed_at: Instant,
}

/// The responses of a streaming call.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Reader {
    pub(super) fn from_request<T>(daemon: &Daemon, request: &Request<T>) -> Result<Self, Status> {
        let actor = request_context(request).actor.unwrap_or(Actor::CLUSTER);
        Ok(Self { manager: daemon.manager()?, actor, confirmed_at: Instant::now() })
    }

    /// Returns the key or token that the caller authenticated with.
    pub(super) fn key(&self) -> Option<KeyDigest> {
        self.actor.key
    }

    /// Returns the caller's permissions in `state`. The daemon's own user has all of them, because
    /// it could read the daemon's memory anyway.
    pub(super) fn permissions_in(&self, state: &State) -> Permissions {
        if self.actor.caller.is_some_and(Caller::owns_daemon) {
            return Permissions::root();
        }
        state.permissions(Some(&self.actor), self.manager.now())
    }

    /// Returns the caller's permissions in this manager's current state.
    pub(super) fn permissions(&self) -> Permissions {
        self.permissions_in(&self.manager.consensus().view().state)
    }

    /// Wraps a stream so that it fails once the caller loses permission to read it.
    pub(super) fn while_allowed<T: Send + 'static>(
        self,
        source: impl Stream<Item = Result<T, Status>> + Send + 'static,
        require: impl Fn(&Permissions) -> Result<(), AccessRefusal> + Send + Sync + 'static,
    ) -> ResponseStream<T> {
        let source: ResponseStream<T> = Box::pin(source);
        if self.actor.caller.is_some_and(Caller::owns_daemon) {
            return source;
        }
        Box::pin(stream::unfold(Some((source, self, require)), async |state| {
            let (mut source, mut reader, require) = state?;
            let next = reader.next_allowed(&mut source, &require).await?;
            let rest = next.is_ok().then_some((source, reader, require));
            Some((next, rest))
        }))
    }

    async fn next_allowed<T>(
        &mut self,
        source: &mut ResponseStream<T>,
        require: &(impl Fn(&Permissions) -> Result<(), AccessRefusal> + Sync),
    ) -> Option<Result<T, Status>> {
        loop {
            let next = timeout(RECHECK_INTERVAL, source.next()).await;
            let confirmed = self.require_majority().await;
            if let Err(status) = confirmed.and_then(|()| require(&self.permissions()).or_status()) {
                return Some(Err(status));
            }
            if let Ok(next) = next {
                return next;
            }
        }
    }

    /// Fails a remote caller's stream if this manager has lost its majority, because it would then
    /// miss revocations.
    async fn require_majority(&mut self) -> Result<(), Status> {
        let is_remote = self.actor.caller == Some(Caller::Remote) || self.actor.client.is_some();
        if !is_remote || self.confirmed_at.elapsed() < MAJORITY_CHECK_INTERVAL {
            return Ok(());
        }
        let confirmed = async {
            while self.manager.consensus().catch_up().await.is_err() {
                sleep(RECHECK_INTERVAL).await;
            }
        };
        Box::pin(timeout(MAJORITY_TIMEOUT, confirmed)).await.map_err(|_| {
            Status::unavailable(
                "this manager cannot reach a majority: try again, or use another manager",
            )
        })?;
        self.confirmed_at = Instant::now();
        Ok(())
    }
}

impl Daemon {
    /// Spawns work on behalf of a caller, such as the source of a stream. Unless the caller is
    /// root, it runs outside Raft's threads and is charged to the caller's CPU budget.
    pub(super) fn spawn_for(
        &self,
        payer: Option<LimitKey>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        match payer {
            Some(key) => self.callers.spawn(self.cpu_shares.for_caller(key).run(work)),
            None => tokio::spawn(work),
        };
    }

    /// Returns a view with the freshness that the request needs, and the caller's permissions in
    /// it.
    pub(super) fn view_for<T>(
        &self,
        request: &Request<T>,
    ) -> impl Future<Output = Result<(Arc<Manager>, View, Permissions), Status>> + use<T> {
        let reader = Reader::from_request(self, request);
        let freshness = read_consistency::requested_freshness(request);
        async move {
            let reader = reader?;
            let view = reader.manager.read_as(freshness).await?;
            let permissions = reader.permissions_in(&view.state);
            Ok((reader.manager, view, permissions))
        }
    }
}
