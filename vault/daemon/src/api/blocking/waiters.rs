//! Wakes blocking queries. While any are waiting, one task follows the log and the callers'
//! permissions, so that a query runs only when something that concerns it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{Binding, Permissions};
use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use coffer_core::state::State;
use coffer_core::state::command::ObjectKind;
use coffer_manager::Manager;
use coffer_os::throttle::Throttle;
use coffer_pki::public::KeyDigest;
use coffer_raft::events::EventCursor;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::{Topic, WaitContext};
use crate::api::admission::{MAJORITY_TIMEOUT, Reader};
use crate::api::connection_slots::{ConnectionSlot, ConnectionSlots};
use crate::node::Daemon;

/// The limit on waiting queries. Beyond it, the caller with the most loses its oldest.
const WAITERS: ConnectionLimits = ConnectionLimits { total: 8_192, per_key: 2_048 };
/// How often permissions are checked, once for each login. They can expire without a log entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum pause between checks of the log, which batches the entries of a busy cluster.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The number of events in one batch beyond which all queries are woken.
const EVENTS_MAX: usize = 8_192;

/// The waiting queries of one server.
pub(in crate::api) struct Waiters {
    daemon: Arc<Daemon>,
    slots: Arc<ConnectionSlots>,
    /// Present while the task runs. Dropping it ends all queries.
    channels: Mutex<Option<Channels>>,
}

#[derive(Default)]
struct Channels {
    topics: BTreeMap<Topic, watch::Sender<()>>,
    logins: BTreeMap<(LimitKey, Option<KeyDigest>), Login>,
    is_leaderless: watch::Sender<bool>,
}

/// A caller with waiting queries.
struct Login {
    reader: Reader,
    /// The bindings in effect, or `None` if the login has ended.
    bindings: watch::Sender<Option<Vec<Binding>>>,
}

/// One waiting query.
pub(super) struct Waiter {
    context: WaitContext,
    /// Taken at the first wait, so that a query that returns at once evicts no other.
    slot: Option<ConnectionSlot>,
    topic: watch::Receiver<()>,
    bindings: watch::Receiver<Option<Vec<Binding>>>,
    is_leaderless: watch::Receiver<bool>,
}

impl Waiters {
    pub(in crate::api) fn new(daemon: Arc<Daemon>) -> Arc<Self> {
        Arc::new(Self { daemon, slots: ConnectionSlots::new(WAITERS), channels: Mutex::default() })
    }

    pub(super) fn add(context: WaitContext, reader: &Reader, topic: Topic) -> Waiter {
        let waiters = Arc::clone(&context.waiters);
        let permissions = reader.permissions();
        let mut channels = waiters.channels.lock();
        let channels = channels.get_or_insert_with(|| {
            let manager = Arc::clone(&reader.manager);
            let cursor = EventCursor::after(*manager.consensus().events().applied().borrow());
            waiters.daemon.callers.spawn(Arc::clone(&waiters).follow(manager, cursor));
            Channels::default()
        });
        let new_login = || Login { reader: reader.clone(), bindings: watch::Sender::default() };
        let login = channels.logins.entry((context.payer, reader.key())).or_insert_with(new_login);
        login.publish(&permissions);
        Waiter {
            slot: None,
            topic: channels.topics.entry(topic).or_default().subscribe(),
            bindings: login.bindings.subscribe(),
            is_leaderless: channels.is_leaderless.subscribe(),
            context,
        }
    }

    /// Wakes the queries that each new log entry concerns, and checks their permissions at
    /// intervals. Runs until no query is left, or this node stops being a manager.
    async fn follow(self: Arc<Self>, manager: Arc<Manager>, mut cursor: EventCursor) {
        let mut applied = manager.consensus().events().applied();
        let mut next_check_at = Instant::now();
        let mut had_leader_at = Instant::now();
        let mut seen_catalog_index = 0;

        loop {
            let throttle = Throttle::begin();
            // Read the index before the events, so that the cursor never skips an entry.
            let applied_index = *applied.borrow_and_update();
            let changed_names = changed_configs(&manager, cursor);
            let catalog_index = manager.consensus().with_state(State::catalog_index);
            self.wake(changed_names.as_ref(), catalog_index != seen_catalog_index);
            cursor = EventCursor::after(applied_index);
            seen_catalog_index = catalog_index;

            let now = Instant::now();
            if next_check_at <= now {
                match self.check(&manager, &mut had_leader_at) {
                    ControlFlow::Continue(()) => next_check_at = now + CHECK_INTERVAL,
                    ControlFlow::Break(()) => return,
                }
            }

            // Pause, so that the entries of a busy cluster are handled in batches. Then wait for a
            // new entry or the next check.
            tokio::join!(throttle.end().wait(), sleep(PAUSE_MIN));
            timeout_at(next_check_at, applied.changed()).await.ok();
        }
    }

    fn wake(&self, names: Option<&BTreeSet<Arc<str>>>, has_catalog_changed: bool) {
        if names.is_some_and(BTreeSet::is_empty) && !has_catalog_changed {
            return;
        }
        for (topic, sender) in self.channels.lock().iter().flat_map(|channels| &channels.topics) {
            if names.is_none_or(|names| is_affected(topic, names, has_catalog_changed)) {
                sender.send_replace(());
            }
        }
    }

    /// Wakes the queries whose permissions have changed, and tells them if there has been no leader
    /// for too long. Breaks if the task is no longer needed.
    fn check(&self, manager: &Arc<Manager>, had_leader_at: &mut Instant) -> ControlFlow<()> {
        if manager.consensus().raft_status().leader.is_some() {
            *had_leader_at = Instant::now();
        }
        let is_leaderless = had_leader_at.elapsed() > MAJORITY_TIMEOUT;

        let is_serving = self.daemon.manager().is_ok_and(|current| Arc::ptr_eq(&current, manager));
        let view = manager.consensus().view();
        let mut channels = self.channels.lock();
        channels.take_if(|channels| !is_serving || channels.is_leaderless.is_closed());
        let Some(channels) = channels.as_mut() else { return ControlFlow::Break(()) };

        channels.topics.retain(|_, sender| !sender.is_closed());
        channels.logins.retain(|_, login| !login.bindings.is_closed());
        for login in channels.logins.values() {
            login.publish(&login.reader.permissions_in(&view.state));
        }
        send_if_different(&channels.is_leaderless, is_leaderless);
        ControlFlow::Continue(())
    }
}

impl Login {
    fn publish(&self, permissions: &Permissions) {
        let bindings =
            permissions.require_login().ok().map(|()| permissions.bindings().cloned().collect());
        send_if_different(&self.bindings, bindings);
    }
}

impl Waiter {
    /// Waits until the result or the caller's permissions may have changed. Fails if the query is
    /// evicted, if this manager stops, or if it has no leader and stale results are not allowed.
    pub(super) async fn wait_for_change(&mut self) -> Result<(), Status> {
        let Self { context, slot, topic, bindings, is_leaderless } = self;
        // A waiting query holds a slot instead of memory.
        if let Some(reservation) = &context.reserved {
            reservation.release();
        }
        let slot = slot.get_or_insert_with(|| context.waiters.slots.acquire(context.payer));

        // Each branch yields whether this manager can still serve the query. The channels close
        // when this node stops being a manager.
        let wakeup = slot.run_while_held(async {
            tokio::select! {
                changed = topic.changed() => changed.is_ok(),
                changed = bindings.changed() => changed.is_ok(),
                Ok(()) = is_leaderless.changed(), if !context.allows_stale => {
                    !*is_leaderless.borrow()
                }
            }
        });
        match wakeup.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Status::unavailable(
                "this manager has stopped or cannot reach a majority: use another manager",
            )),
            Err(_) => Err(Status::resource_exhausted(
                "too many blocking queries: watch a prefix instead of many keys",
            )),
        }
    }
}

fn send_if_different<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

/// Returns the names of the configs that changed after `cursor`, or `None` if they are not known.
fn changed_configs(manager: &Manager, cursor: EventCursor) -> Option<BTreeSet<Arc<str>>> {
    let (events, _) = manager.consensus().events().since(cursor, EVENTS_MAX).ok()?;
    let is_complete = events.len() < EVENTS_MAX;
    let configs = events.into_iter().filter(|event| event.kind == ObjectKind::Config);
    is_complete.then(|| configs.map(|event| event.name).collect())
}

fn is_affected(topic: &Topic, names: &BTreeSet<Arc<str>>, has_catalog_changed: bool) -> bool {
    match topic {
        Topic::Catalog => has_catalog_changed,
        Topic::Key(name) => names.contains(name.as_str()),
        Topic::Prefix(prefix) => {
            let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
            names.range::<str, _>(from).next().is_some_and(|name| name.starts_with(prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrelated_changes_wake_no_query() {
        let names = ["a/b", "c"].map(Arc::from).into();
        let wakes = |topic| is_affected(&topic, &names, false);
        assert!(wakes(Topic::Key("c".into())) && wakes(Topic::Prefix("a".into())));
        assert!(!wakes(Topic::Key("a".into())) && !wakes(Topic::Prefix("b".into())));
        assert!(!wakes(Topic::Catalog));
    }
}
