//! Connections that are open at the node port, by what their other sides proved: those of a node that was removed or
//! demoted end with that, on every manager, and not with their next call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::Caller;
use coffer_core::id::NodeId;
use coffer_core::limits::STRANGER_STAYS_MAX;
use coffer_core::node::KeyPin;
use coffer_core::node::addresses::Rank;
use coffer_core::state::State;
use coffer_core::state::command::{Action, NodeAction};
use coffer_manager::Manager;
use coffer_manager::own_certificate::in_use;
use coffer_os::clock;
use coffer_os::throttle::Throttle;
use coffer_pki::identity::Claim;
use coffer_tls::peer::Proven;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::arrivals::Arrivals;
use super::authorize_node::caller;
use super::cluster::forged_certificates::Suspects;
use super::connection_end::End;

/// How often is looked for certificates that ended, even if nothing changes.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The same while a connection is over and not closed yet.
const LOOK_SOON: Duration = Duration::from_millis(50);
/// How long a key is in use before the ones before it end: workers hear of a manager's new key meanwhile.
const KEY_SPREADS: Duration = Duration::from_secs(2);
/// How long an answer may be on its way still: of a manager that demotes itself, say. New calls are refused meanwhile.
const ANSWERS_GO_FOR: Duration = Duration::from_millis(300);

/// All that are open.
#[derive(Default)]
pub(super) struct Open {
    all: Mutex<Vec<One>>,
    pub(super) suspects: Suspects,
}

struct One {
    proven: Proven,
    /// Whether it is served as a stranger's.
    is_strangers: bool,
    /// The most that it was: it stays open only as that.
    was: Standing,
    since: Instant,
    /// Since when it is less.
    over: Option<Instant>,
    end: oneshot::Sender<()>,
}

impl Open {
    /// A connection is open from now on. One that is nobody's stays: its calls are refused in words.
    pub(super) fn add(&self, proven: Proven, caller: Caller, rank: Rank) -> End {
        let (end, over) = oneshot::channel();
        let was = standing(caller);
        let (is_strangers, since) = (rank == Rank::Stranger, Instant::now());
        self.all.lock().push(One { proven, is_strangers, was, since, over: None, end });
        End::awaited(over)
    }

    /// Ends those that are over. Gives when to look again, and who has used his newest key for the first time.
    fn look(
        &self,
        manager: &Manager,
        state: &State,
        now_secs: u64,
    ) -> (Duration, Vec<(NodeId, KeyPin)>) {
        let mut first_uses = Vec::new();
        let mut all = self.all.lock();
        let looked = std::mem::take(&mut *all).into_iter().filter_map(|mut one| {
            if one.end.is_closed() {
                return None;
            }
            let now = standing(caller(&one.proven, manager, state, now_secs).0);
            if one.is_strangers && now > Standing::Stranger {
                // Its node connects again, and is served as what it is.
                one.end.send(()).ok();
                return None;
            }
            if now > Standing::Certified {
                first_uses.extend(one.proven.node().and_then(|claim| first_use(state, claim)));
            }
            // Whoever has the root's key can open any number of these.
            let is_late = now == Standing::Certified && one.since.elapsed() > STRANGER_STAYS_MAX;
            if now >= one.was && !is_late {
                (one.was, one.over) = (now, None);
            } else if one.over.get_or_insert_with(Instant::now).elapsed() >= ANSWERS_GO_FOR {
                let node = one.proven.node().map(|claim| claim.node.as_str());
                tracing::info!(
                    node,
                    "connection closed: the node was removed or demoted, or its key was replaced"
                );
                one.end.send(()).ok();
                return None;
            }
            Some(one)
        });
        *all = looked.collect();
        let is_over = all.iter().any(|one| one.over.is_some());
        (if is_over { LOOK_SOON } else { LOOK_EVERY }, first_uses)
    }

    /// Looks whenever something about nodes changes, until consensus ends.
    pub(super) async fn keep(&self, manager: Arc<Manager>, arrivals: &Arrivals) {
        let mut views = manager.consensus().views();
        let (mut ending, mut used) = (tokio::spawn(async {}), BTreeMap::new());
        loop {
            let view = views.borrow_and_update().clone();
            let look = Throttle::begin();
            arrivals.record(&view.state);
            let (pause, mut first_uses) = self.look(&manager, &view.state, clock::now().secs());
            // Managers call each other with their peer keys, so only this one sees its node key in use.
            first_uses.extend(in_use(&manager).ok().and_then(|own| first_use(&view.state, &own)));
            let rest = look.end();
            used.retain(|key, _| first_uses.contains(key));
            for key in first_uses {
                used.entry(key).or_insert_with(Instant::now);
            }
            let are_known = used.iter().filter(|(_, since)| since.elapsed() > KEY_SPREADS);
            let known: Vec<_> = are_known.map(|(key, _)| *key).collect();
            if !known.is_empty() && ending.is_finished() {
                ending = tokio::spawn(end_former_keys(Arc::clone(&manager), known));
            }
            let found = if self.suspects.are_due() {
                // As new as what the leader knows, or a slow disk here would accuse the others.
                let newest = manager.read().await;
                newest.map_or_else(|_| Vec::new(), |newest| self.suspects.found(&newest.state))
            } else {
                Vec::new()
            };
            for node in found {
                tracing::error!(
                    node,
                    "the root's key has leaked: a certificate was shown that no manager issued. Run: coffer swarm ca --rotate --compromised"
                );
                manager.meters().forged.count(node);
            }
            let seen = view.state.workload_index();
            drop(view);
            rest.take().await;
            let changed = views.wait_for(|view| view.state.workload_index() != seen);
            tokio::select! {
                changed = changed => if changed.is_err() { return },
                () = sleep(pause) => {}
            }
        }
    }
}

/// Whoever has a copy of a node's old key can do nothing with it from then on. What fails is found again at the next look.
async fn end_former_keys(manager: Arc<Manager>, first_uses: Vec<(NodeId, KeyPin)>) {
    for (id, pin) in first_uses {
        if let Err(error) = manager.act(Action::Node(NodeAction::EndFormerKeys(id, pin))).await {
            tracing::debug!(%id, %error, "the former keys of a node stay for now");
        }
    }
}

/// What a connection's other side may do, least first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Stranger,
    Certified,
    Worker,
    Manager,
}

/// Returns the node and key of a claim, if that is the node's newest key and older ones remain.
fn first_use(state: &State, claim: &Claim) -> Option<(NodeId, KeyPin)> {
    let (id, pin) = (NodeId::parse(&claim.node).ok()?, KeyPin(*claim.key.bytes()));
    state.has_former_keys(id, pin).then_some((id, pin))
}

fn standing(caller: Caller) -> Standing {
    match caller {
        Caller::Manager => Standing::Manager,
        Caller::Worker => Standing::Worker,
        Caller::Certified => Standing::Certified,
        Caller::Stranger | Caller::Root | Caller::Owner | Caller::Operator | Caller::Remote => {
            Standing::Stranger
        }
    }
}
