//! The rights of a caller at the door, and for as long as a stream lasts. Nothing is decided here: `Rights` does that.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{
    AccessRefusal, Call, Caller, Kind, Need, RefusalKind, Rights, Verb, Who,
};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::State;
use coffer_core::state::command::Actor;
use coffer_manager::Manager;
use coffer_raft::{Freshness, View};
use futures_util::{Stream, StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};

use super::convert::request_context;
use super::errors::OrStatus as _;
use super::read_consistency;
use crate::node::Daemon;

/// What answers without a majority waits so long for the newest rights, and then takes this manager's own.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(1);
/// A stream that is silent is judged again so often.
const JUDGE_EVERY: Duration = Duration::from_millis(250);

/// How often a stream to another machine checks that this manager has a majority, and how long it
/// waits for one. Together they stay below the promised 30 s.
const MAJORITY_EVERY: Duration = Duration::from_secs(5);
const MAJORITY_AWAITED: Duration = Duration::from_secs(15);

/// What the door found of a caller.
#[derive(Default)]
pub(super) struct Admission {
    pub rights: Rights,
    /// The index of the newest state, if it was asked for: the call need not ask again.
    pub newest: Option<u64>,
    pub refused: Option<Status>,
}

/// Judges a call of anybody but the daemon's own user by the least that it needs, as of the newest state: a right that was taken
/// away is gone from the next call on, on every manager.
pub(super) async fn admit(
    daemon: &Daemon,
    actor: &Actor,
    call: Call,
    freshness: Freshness,
) -> Result<Admission, Status> {
    let (who, is_remote) = (call.who(), actor.caller == Some(Caller::Remote));
    let manager = match (daemon.manager(), who) {
        (_, Who::Socket | Who::Login) => return Ok(Admission::default()),
        (Ok(manager), _) => manager,
        // No binding can be read here. These tell of this machine alone, and what they tell of objects is filtered by no rights.
        (Err(_), _) if !is_remote && is_of_this_node(call) => return Ok(Admission::default()),
        (Err(error), _) => return Err(error.into()),
    };
    let judged = |newest| {
        let rights = manager.rights_now(Some(actor));
        Admission { refused: require(&rights, who).or_status().err(), rights, newest }
    };
    // These read nothing, and are judged where they are applied.
    if matches!(call, Call::SecretsCreate | Call::ConfigsCreate) {
        let quick = judged(None);
        if quick.refused.is_none() {
            return Ok(quick);
        }
    }
    let answers_alone = call == Call::SwarmStatus
        || !is_remote && (freshness != Freshness::Newest || is_of_this_node(call));
    let newest = if answers_alone {
        // Boxed, as it is rare: the future of every call would have room for it.
        let waited = Box::pin(timeout(MAJORITY_PATIENCE, manager.consensus().catch_up())).await;
        waited.ok().and_then(Result::ok)
    } else {
        // Lets calls that arrived together share one request to Raft, which is on another thread.
        tokio::task::yield_now().await;
        Some(manager.catch_up().await?)
    };
    Ok(judged(newest))
}

/// What a worker and a locked manager answer, too.
fn is_of_this_node(call: Call) -> bool {
    matches!(call, Call::SwarmStatus | Call::AuditQuery | Call::AuditVerify)
}

fn require(rights: &Rights, who: Who) -> Result<(), AccessRefusal> {
    match who {
        Who::Right(verb, kind) => rights.require_some(verb, kind),
        Who::Admin(why) => rights.require_login().and_then(|()| {
            rights.require(&Need::of_all(Verb::Write, Kind::Cluster)).map_err(|_| {
                let who =
                    if rights.identity().is_some() { "root and admins over '*'" } else { "root" };
                RefusalKind::Denied
                    .because(format!("only {who} may do this: {why}. Repeat it as root"))
            })
        }),
        Who::Known => rights.require_login(),
        Who::Root(_)
        | Who::Socket
        | Who::Login
        | Who::Managers
        | Who::Nodes
        | Who::Certified
        | Who::Anybody => Err(RefusalKind::Denied.because("this caller may not make this call")),
    }
}

/// The author of a call, whose rights can be looked up at any time.
#[derive(Clone)]
pub(super) struct Reader {
    pub manager: Arc<Manager>,
    actor: Actor,
    /// When the manager was last known to have a majority.
    confirmed_at: Instant,
}

/// The answers of a call that streams.
pub(super) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Reader {
    pub(super) fn of<T>(daemon: &Daemon, request: &Request<T>) -> Result<Self, Status> {
        let actor = request_context(request, &[])?.actor.unwrap_or(Actor::NOBODY);
        Ok(Self { manager: daemon.manager()?, actor, confirmed_at: Instant::now() })
    }

    /// As of a state. The daemon's own user could read all of it from memory.
    pub(super) fn rights_in(&self, state: &State) -> Rights {
        if self.actor.caller.is_some_and(Caller::owns_daemon) {
            return Rights::root();
        }
        state.rights(Some(&self.actor), self.manager.now())
    }

    /// As this manager knows them now.
    pub(super) fn rights(&self) -> Rights {
        self.rights_in(&self.manager.consensus().view().state)
    }

    /// Ends a stream with the refusal once its reader has lost the right to it.
    pub(super) fn while_allowed<T: Send + 'static>(
        self,
        source: impl Stream<Item = Result<T, Status>> + Send + 'static,
        require: impl Fn(&Rights) -> Result<(), AccessRefusal> + Send + Sync + 'static,
    ) -> Answers<T> {
        let source: Answers<T> = Box::pin(source);
        if self.actor.caller.is_some_and(Caller::owns_daemon) {
            return source;
        }
        Box::pin(stream::unfold(Some((source, self, require)), async |open| {
            let (mut source, mut reader, require) = open?;
            let next = reader.next_allowed(&mut source, &require).await?;
            let rest = next.is_ok().then_some((source, reader, require));
            Some((next, rest))
        }))
    }

    async fn next_allowed<T>(
        &mut self,
        source: &mut Answers<T>,
        require: &(impl Fn(&Rights) -> Result<(), AccessRefusal> + Sync),
    ) -> Option<Result<T, Status>> {
        loop {
            let next = timeout(JUDGE_EVERY, source.next()).await;
            let confirmed = self.require_majority().await;
            match (confirmed.and_then(|()| require(&self.rights()).or_status()), next) {
                (Err(refused), _) => return Some(Err(refused)),
                (Ok(()), Ok(next)) => return next,
                (Ok(()), Err(_)) => {}
            }
        }
    }

    /// A manager that is cut off hears of no revocation.
    async fn require_majority(&mut self) -> Result<(), Status> {
        let is_remote = self.actor.caller == Some(Caller::Remote) || self.actor.client.is_some();
        if !is_remote || self.confirmed_at.elapsed() < MAJORITY_EVERY {
            return Ok(());
        }
        let confirmed = async {
            while self.manager.consensus().catch_up().await.is_err() {
                sleep(JUDGE_EVERY).await;
            }
        };
        Box::pin(timeout(MAJORITY_AWAITED, confirmed)).await.map_err(|_| {
            Status::unavailable(
                "this manager cannot reach a majority: try again, or ask another one",
            )
        })?;
        self.confirmed_at = Instant::now();
        Ok(())
    }
}

impl Daemon {
    /// Starts work for a caller, such as the source of a stream. Unless it is root's, it runs off
    /// Raft's threads and at that caller's pace.
    pub(super) fn spawn_for(
        &self,
        payer: Option<LimitKey>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        match payer {
            Some(key) => self.callers.spawn(self.paces.of(key).run(work)),
            None => tokio::spawn(work),
        };
    }

    /// A view as new as a call needs it, and what its caller may do there.
    pub(super) fn view_for<T>(
        &self,
        request: &Request<T>,
    ) -> impl Future<Output = Result<(Arc<Manager>, View, Rights), Status>> + use<T> {
        let (reader, freshness) = (Reader::of(self, request), read_consistency::of(request));
        async move {
            let reader = reader?;
            let view = reader.manager.read_as(freshness).await?;
            let rights = reader.rights_in(&view.state);
            Ok((reader.manager, view, rights))
        }
    }
}
