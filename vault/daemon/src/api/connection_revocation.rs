//! Tracks open connections on the node port by authenticated identity. When a node is removed or
//! demoted, every manager closes its connections without waiting for their next call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::Caller;
use coffer_core::id::NodeId;
use coffer_core::limits::STRANGER_CONNECTION_TTL;
use coffer_core::node::KeyPin;
use coffer_core::node::addresses::Rank;
use coffer_core::state::State;
use coffer_core::state::command::{Action, NodeAction};
use coffer_manager::Manager;
use coffer_manager::own_certificate::current_claim;
use coffer_os::throttle::Throttle;
use coffer_pki::identity::Claim;
use coffer_tls::peer::ProvenIdentity;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::authorize_node::classify_peer;
use super::close_signal::CloseSignal;
use super::cluster::forged_certificates::Suspects;
use super::node_port_slots::NodePortSlots;

/// How often to check for expired certificates when nothing else changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The check interval while a revoked connection is waiting to be closed.
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node's new key must be in use before its previous keys are revoked. This gives
/// workers time to learn a manager's new key.
const KEY_PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// The grace period for in-flight responses, such as one to a manager that demotes itself. New
/// calls are rejected during this time.
const RESPONSE_GRACE: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct OpenConnections {
    connections: Mutex<Vec<OpenConnection>>,
    pub(super) suspects: Suspects,
}

struct OpenConnection {
    proven: ProvenIdentity,
    /// Whether the connection is served as unauthenticated.
    is_unauthenticated: bool,
    /// The highest privilege level that the peer has had. The connection is closed if the peer's
    /// level drops below it.
    privilege: PeerPrivilege,
    since: Instant,
    /// The time at which the privilege dropped.
    revoked_at: Option<Instant>,
    close_tx: oneshot::Sender<()>,
}

impl OpenConnection {
    /// Records the peer's current privilege, or the time at which it dropped.
    fn update_privilege(&mut self, privilege: PeerPrivilege) {
        // Limit the lifetime of connections that have a certificate but no node record, because
        // anyone with the root key can open any number of them.
        let is_expired =
            privilege == PeerPrivilege::Certified && self.since.elapsed() > STRANGER_CONNECTION_TTL;
        if privilege >= self.privilege && !is_expired {
            self.privilege = privilege;
            self.revoked_at = None;
        } else {
            self.revoked_at.get_or_insert_with(Instant::now);
        }
    }
}

impl OpenConnections {
    /// Registers a connection, and returns the signal that closes it. A connection from an unknown
    /// peer is left open, so that its calls fail with an error message.
    pub(super) fn add(&self, identity: ProvenIdentity, caller: Caller, rank: Rank) -> CloseSignal {
        let (close_tx, close_rx) = oneshot::channel();
        let privilege = privilege_of(caller);
        let is_unauthenticated = rank == Rank::Stranger;
        let since = Instant::now();
        self.connections.lock().push(OpenConnection {
            proven: identity,
            is_unauthenticated,
            privilege,
            since,
            revoked_at: None,
            close_tx,
        });
        CloseSignal::Awaited(close_rx)
    }

    /// Closes the connections that were revoked at least `RESPONSE_GRACE` ago. Returns the nodes
    /// that have started using their newest key, each with that key.
    fn close_revoked(&self, manager: &Manager, state: &State) -> BTreeSet<(NodeId, KeyPin)> {
        let now_secs = manager.wall_time().secs();
        let mut first_uses = BTreeSet::new();
        let mut connections = self.connections.lock();

        // Take all connections out, and put back those that stay open.
        for mut connection in std::mem::take(&mut *connections) {
            if connection.close_tx.is_closed() {
                continue;
            }

            let (caller, _) = classify_peer(&connection.proven, manager, state, now_secs);
            let privilege = privilege_of(caller);
            if connection.is_unauthenticated && privilege > PeerPrivilege::Stranger {
                // Make the node reconnect, so that it is served with its actual privileges.
                connection.close_tx.send(()).ok();
                continue;
            }

            let claim = connection.proven.node();
            if privilege > PeerPrivilege::Certified {
                first_uses.extend(claim.and_then(|claim| first_use(state, claim)));
            }

            connection.update_privilege(privilege);
            if connection.revoked_at.is_some_and(|time| time.elapsed() >= RESPONSE_GRACE) {
                let node = connection.proven.node().map(|claim| claim.node.as_str());
                tracing::info!(
                    node,
                    "connection closed: the node was removed or demoted, or its key was replaced"
                );
                connection.close_tx.send(()).ok();
                continue;
            }
            connections.push(connection);
        }
        first_uses
    }

    fn check_interval(&self) -> Duration {
        let has_revoked =
            self.connections.lock().iter().any(|connection| connection.revoked_at.is_some());
        if has_revoked { FAST_CHECK_INTERVAL } else { CHECK_INTERVAL }
    }

    /// Checks the connections periodically and whenever nodes change, until consensus stops.
    pub(super) async fn monitor(&self, manager: Arc<Manager>, slots: &NodePortSlots) {
        let mut views = manager.consensus().views();
        let mut new_keys = NewKeys::default();
        let mut seen_index = None;

        loop {
            let view = views.borrow_and_update().clone();
            let throttle = Throttle::begin();
            if seen_index != Some(view.state.workload_index()) {
                slots.update_addresses(&view.state);
            }
            let mut first_uses = self.close_revoked(&manager, &view.state);
            // Add this manager's own node key. Other managers never see it in use, because managers
            // authenticate to each other with their peer keys.
            if let Ok(claim) = current_claim(&manager) {
                first_uses.extend(first_use(&view.state, &claim));
            }
            let cooldown = throttle.end();

            new_keys.update(&manager, first_uses);
            if self.suspects.are_due() {
                self.report_forgeries(&manager).await;
            }

            seen_index = Some(view.state.workload_index());
            drop(view);
            cooldown.wait().await;

            let changed = views.wait_for(|view| Some(view.state.workload_index()) != seen_index);
            tokio::select! {
                result = changed => if result.is_err() { return },
                () = sleep(self.check_interval()) => {}
            }
        }
    }

    async fn report_forgeries(&self, manager: &Manager) {
        // Use a linearizable read. Otherwise, a manager with a slow disk could mistake a newly
        // issued certificate for a forged one.
        let Ok(view) = manager.read().await else { return };
        for node in self.suspects.take_forged(&view.state) {
            tracing::error!(
                node,
                "the root CA key has leaked: a peer presented a certificate that no manager issued. Run: coffer cluster ca --rotate --compromised"
            );
            manager.metrics().forged.count(node);
        }
    }
}

/// The nodes' newest keys that are in use, while their previous keys are still valid.
#[derive(Default)]
struct NewKeys {
    in_use_since: BTreeMap<(NodeId, KeyPin), Instant>,
    revocation: Option<JoinHandle<()>>,
}

impl NewKeys {
    /// Records which keys are in use, and revokes the predecessors of those that have propagated.
    fn update(&mut self, manager: &Arc<Manager>, in_use: BTreeSet<(NodeId, KeyPin)>) {
        self.in_use_since.retain(|key, _| in_use.contains(key));
        for key in in_use {
            self.in_use_since.entry(key).or_insert_with(Instant::now);
        }

        let propagated =
            self.in_use_since.iter().filter(|(_, since)| since.elapsed() > KEY_PROPAGATION_DELAY);
        let keys: Vec<_> = propagated.map(|(key, _)| *key).collect();
        if !keys.is_empty() && self.revocation.as_ref().is_none_or(JoinHandle::is_finished) {
            self.revocation = Some(tokio::spawn(revoke_previous_keys(Arc::clone(manager), keys)));
        }
    }
}

/// Revokes the previous keys of these nodes, so that stolen copies become useless. Failures are
/// retried at the next check.
async fn revoke_previous_keys(manager: Arc<Manager>, first_uses: Vec<(NodeId, KeyPin)>) {
    for (id, pin) in first_uses {
        if let Err(error) = manager.act(Action::Node(NodeAction::RetireOldKeys(id, pin))).await {
            tracing::debug!(%id, %error, "cannot revoke a node's previous keys yet");
        }
    }
}

/// A peer's privilege level, from lowest to highest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PeerPrivilege {
    Stranger,
    Certified,
    Worker,
    Manager,
}

/// Returns the node ID and key in a claim, if that key is the node's newest and its older keys have
/// not been revoked yet.
fn first_use(state: &State, claim: &Claim) -> Option<(NodeId, KeyPin)> {
    let id = NodeId::parse(&claim.node).ok()?;
    let pin = KeyPin(*claim.key.bytes());
    state.has_old_keys(id, pin).then_some((id, pin))
}

fn privilege_of(caller: Caller) -> PeerPrivilege {
    match caller {
        Caller::Manager => PeerPrivilege::Manager,
        Caller::Worker => PeerPrivilege::Worker,
        Caller::Certified => PeerPrivilege::Certified,
        Caller::Stranger | Caller::Root | Caller::Owner | Caller::Operator | Caller::Remote => {
            PeerPrivilege::Stranger
        }
    }
}
