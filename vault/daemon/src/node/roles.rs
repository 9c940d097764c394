//! Waits until a promotion or demotion has taken effect in Raft.
//!
//! The leader completes the role change whether or not a caller waits for it.

use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::JOIN_COPY_TIMEOUT;
use coffer_core::node::membership::Blocker;
use coffer_core::node::{Node, NodeStatus, Role};
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_manager::Manager;
use coffer_pki::leaf;
use tokio::time::{Instant, sleep};

use super::{CallError, Daemon};

/// How long a caller waits for a role change that makes no progress.
pub(super) const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How much longer a caller waits for a demoted node to get its worker certificate.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(8);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A role change that has not taken effect.
#[derive(Debug, thiserror::Error)]
pub enum RoleError {
    #[error(
        "the promotion of {name} has not finished: {blocker}. It continues in the background; to cancel it, run: coffer node demote {id}"
    )]
    Promotion { id: NodeId, name: String, blocker: Blocker },
    #[error(
        "the demotion of {name} has not finished: {blocker}. It continues in the background; keep the node running until \"coffer status\" no longer lists it"
    )]
    Demotion { name: String, blocker: Blocker },
    #[error("the role of {0} was changed again by another command: see coffer node ls")]
    Overtaken(String),
}

/// A role change that was committed to a node's record.
pub(super) struct RoleChange {
    id: NodeId,
    name: String,
    /// The log index of the change.
    index: u64,
    /// The node's Raft ID before the change.
    raft_id: Option<u64>,
    role: Role,
}

impl RoleChange {
    /// Describes a change to `node`, which is its record from before the change.
    pub(super) fn new(node: &Node, role: Role, index: u64) -> Self {
        Self { id: node.id, name: node.name().to_owned(), index, raft_id: node.raft_id, role }
    }
}

impl Daemon {
    /// Waits until a node is a voter, or until it has left Raft and become a worker.
    pub(super) async fn await_role(&self, change: RoleChange) -> Result<(), CallError> {
        #[cfg(feature = "planted")]
        if planted::on(Bug::DesiredRoleTreatedAsActual) {
            return Ok(());
        }

        let mut deadline = Instant::now() + ROLE_CHANGE_TIMEOUT;
        let hard_deadline = deadline + JOIN_COPY_TIMEOUT;

        // Do not hold a reference to the manager while sleeping, because this may be the manager
        // that is being demoted.
        while !self.has_role(&change)? {
            let is_overdue = Instant::now() >= deadline;
            if is_overdue {
                // Allow more time while a new manager is still receiving the cluster's data.
                let remaining = self.time_left_to_copy(change.id).await;
                deadline = hard_deadline.min(Instant::now() + remaining);
            }

            // Give up if the deadline could not be extended. Asking about the copy takes time, so
            // check the role once more first.
            if is_overdue && Instant::now() >= deadline && !self.has_role(&change)? {
                return Err(self.role_timeout_error(change).await.into());
            }
            sleep(CHECK_EVERY).await;
        }

        if change.role == Role::Worker {
            // Wait for the node's worker certificate. The documentation recommends a root rotation
            // after a demotion, which would lock the node out if it still had a manager
            // certificate.
            let deadline = Instant::now() + CERTIFICATE_TIMEOUT;
            while self.awaits_worker_certificate(change.id) && Instant::now() < deadline {
                sleep(CHECK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Returns how much longer to wait for a new manager because data is still arriving there.
    async fn time_left_to_copy(&self, id: NodeId) -> Duration {
        let Ok(manager) = self.manager() else { return Duration::ZERO };
        let idle = manager.copy_idle_time(id).await;
        idle.map_or(Duration::ZERO, |idle| ROLE_CHANGE_TIMEOUT.saturating_sub(idle))
    }

    /// Returns whether a change has taken effect. Fails if another command has reversed it.
    fn has_role(&self, change: &RoleChange) -> Result<bool, RoleError> {
        let RoleChange { id, raft_id, role, .. } = *change;
        let Ok(manager) = self.manager() else {
            let is_demoted = self.worker().is_some_and(|worker| worker.node_id() == id);
            return Ok(is_demoted && role == Role::Worker);
        };

        let view = manager.consensus().view();
        let is_removed = raft_id.is_some_and(|raft_id| view.state.has_removed(id, raft_id));
        let is_demoted = role == Role::Worker && is_removed;
        // Until this manager has applied the change, the node's record still has the old role.
        if is_demoted || view.state.index() < change.index {
            return Ok(is_demoted);
        }

        let node = view.state.node(id).filter(|node| node.desired_role() == role);
        let node = node.ok_or_else(|| RoleError::Overtaken(change.name.clone()))?;
        Ok(match node.raft_id {
            Some(raft_id) => role == Role::Manager && view.is_settled_voter(raft_id),
            None => true,
        })
    }

    async fn role_timeout_error(&self, change: RoleChange) -> RoleError {
        let RoleChange { id, name, role, .. } = change;
        let blocker = match self.manager() {
            Ok(manager) => manager.role_blocker(id).await,
            Err(_) => None,
        };
        let blocker = blocker.unwrap_or(Blocker::Committing);
        match role {
            Role::Manager => RoleError::Promotion { id, name, blocker },
            Role::Worker => RoleError::Demotion { name, blocker },
        }
    }

    fn awaits_worker_certificate(&self, id: NodeId) -> bool {
        if let Some(worker) = self.worker().filter(|worker| worker.node_id() == id) {
            return worker.claim().is_ok_and(|claim| claim.role != leaf::Role::Worker);
        }
        self.manager().is_ok_and(|manager| is_renewing(&manager, id))
    }
}

/// Returns whether a running worker has a pending certificate renewal.
fn is_renewing(manager: &Manager, id: NodeId) -> bool {
    manager.consensus().with_state(|state| {
        state.node(id).is_some_and(|node| {
            let is_running = node.role == Role::Worker && node.status == NodeStatus::Ready;
            is_running && node.trust.renewal_requested_secs.is_some()
        })
    })
}
