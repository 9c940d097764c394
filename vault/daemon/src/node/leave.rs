//! Leaves a cluster. A manager first leaves Raft, and then the node deletes all local cluster
//! state.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use coffer_agent::worker::WorkerControl;
use coffer_core::limits::{PEER_REPORT_TIMEOUT, PROBE_TIMEOUT};
use coffer_core::node::membership::{Blocker, has_majority};
use coffer_core::node::peer_set::ProbeReply;
use coffer_core::node::{NodeStatus, Role};
use coffer_core::state::command::{Action, NodeAction, NodeUpdate, Refusal};
use coffer_manager::{CLUSTER, DRAFT, Manager};
use coffer_storage::home;
use tokio::time::{sleep, timeout};

use super::roles::ROLE_CHANGE_TIMEOUT;
use super::{CallError, Daemon};

/// How long a manager waits for a leader before it leaves without notifying the others.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// An error from leaving a cluster. Docker's API turns some messages into Swarm's.
#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    #[error("This node is not part of a cluster")]
    NotInACluster,
    #[error(
        "You are attempting to leave the cluster on a node that is participating as a manager. Removing the last manager erases all current state of the cluster. Use `--force` to ignore this message."
    )]
    LastManager,
    #[error(
        "You are attempting to leave the cluster on a node that is participating as a manager. {consequence}The only way to restore a cluster that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message."
    )]
    Manager { consequence: String },
    #[error(
        "This manager is locked. Please unlock it first or use `--force` to ignore this message."
    )]
    Locked,
    #[error(
        "this manager has not left, because the others still need its vote: {0}. Its demotion continues in the background; leave again once it is a worker"
    )]
    StillNeeded(Blocker),
    #[error(
        "this manager has not left, because the others would lose their majority. Start or demote the managers that are down (see coffer status), then leave again"
    )]
    QuorumLoss,
    #[error("only root may take a manager out of its cluster. Retry as root")]
    RootOnly,
    #[error("cannot delete the cluster's files")]
    Io(#[from] io::Error),
}

impl Daemon {
    /// Leaves the cluster. A manager leaves only if this is forced by the daemon's owner. Returns
    /// `false` if the other managers still list this one, because it was locked or had no leader.
    pub async fn leave(&self, is_forced: bool, is_owner: bool) -> Result<bool, LeaveError> {
        let _guard = self.role_change.lock().await;
        // Check after taking the lock, because the node may have been promoted in the meantime.
        if !is_owner && matches!(self.manager(), Ok(_) | Err(CallError::Locked)) {
            return Err(LeaveError::RootOnly);
        }

        let manager = match self.manager() {
            Ok(manager) => manager,
            Err(CallError::Worker) => {
                self.stop_worker(WorkerControl::Leave).await;
                return self.forget_cluster().map(|()| true);
            }
            Err(CallError::Locked) if is_forced => return self.forget_cluster().map(|()| false),
            Err(CallError::Locked) => return Err(LeaveError::Locked),
            Err(_) => return Err(LeaveError::NotInACluster),
        };
        if !is_forced {
            return Err(explain_leave_refusal(&manager).await);
        }

        let is_removed = Box::pin(step_down(&manager)).await?;
        if !is_removed {
            tracing::warn!(
                "the other managers could not remove this node: on one of them, run coffer node \
                 demote, then coffer node rm"
            );
        }

        // The manager closes its files only once its last reference is gone.
        drop(manager);
        self.stop_manager_and_tasks().await;
        self.forget_cluster().map(|()| is_removed)
    }

    /// Deletes this node's cluster state, and empties its volumes.
    fn forget_cluster(&self) -> Result<(), LeaveError> {
        if let Some(volumes) = &self.config.volumes {
            volumes.clear();
        }

        // A single rename removes the cluster atomically. A crash leaves only a draft directory.
        let root = home::at(&self.config.state_dir).root()?;
        root.rename(CLUSTER, DRAFT)?;

        // The node has now left, even if deleting the files fails below.
        self.locked.set(false);
        // Stop inherited tasks that were never adopted.
        for task in self.take_inherited() {
            task.end(&self.config.inheritance.supervisor);
        }

        root.flush()?;
        coffer_manager::remove_draft(&self.config.state_dir)?;

        // The next init or join specifies its own listen address.
        if let Err(error) = self.forget_listen_addr() {
            tracing::warn!(%error, "cannot delete listen-addr in the state directory");
        }

        // Records of opened secrets are kept on purpose. Otherwise, a user who read secrets could
        // erase the evidence by leaving.
        tracing::info!("left the cluster and deleted its files; the records in opens/ were kept");
        Ok(())
    }
}

async fn explain_leave_refusal(manager: &Manager) -> LeaveError {
    let local_id = manager.node_id();
    let mut others = manager.voters();
    let managers = others.len();
    others.retain(|id| *id != local_id);
    if others.is_empty() && managers > 0 {
        return LeaveError::LastManager;
    }
    let is_enough = |count| has_majority(count, others.len());
    let reachable = manager.reachable_managers(&others, is_enough).await.len();
    let consequence = if is_enough(reachable) {
        String::new()
    } else {
        format!(
            "Removing this node leaves {reachable} managers out of {managers}. Without a Raft quorum your cluster will be inaccessible. "
        )
    };
    LeaveError::Manager { consequence }
}

/// Requests this manager's removal from Raft. Returns `true` once it is removed or is the only
/// voter, and `false` if there is no leader to ask. Fails if a working cluster would lose its
/// majority, or if the demotion does not finish in time.
async fn step_down(manager: &Manager) -> Result<bool, LeaveError> {
    let mut peers = manager.peer_addresses();

    // Ask for a demotion, unless it becomes unnecessary: the last voter has no cluster to leave
    // behind, and another command may remove this manager first.
    let is_requested = tokio::select! {
        biased;
        () = wait_until_sole_voter(manager) => {
            // Managers that are leaving at the same time can learn of their removal only from this
            // one. Keep running until they are gone or their own wait has timed out. That includes
            // any that were removed just before this call.
            peers.extend(manager.dialer().recently_removed());
            timeout(ROLE_CHANGE_TIMEOUT, wait_until_unreachable(manager, peers)).await.ok();
            return Ok(true);
        }
        result = timeout(LEADER_TIMEOUT, request_demotion(manager)) => match result {
            Ok(Ok(())) => true,
            Ok(Err(error)) => return Err(error),
            Err(_elapsed) => false,
        },
        () = wait_until_removed(manager) => return Ok(true),
    };

    // Without a leader, nobody can remove this manager, so it leaves unconfirmed.
    if !is_requested && manager.consensus().raft_status().leader.is_none() {
        return Ok(false);
    }

    // The leader carries out the demotion in the background. If it does not, explain why.
    if is_requested && timeout(ROLE_CHANGE_TIMEOUT, wait_until_removed(manager)).await.is_ok() {
        return Ok(true);
    }

    let blocker = manager.role_blocker(manager.node_id()).await;
    Err(LeaveError::StillNeeded(blocker.unwrap_or(Blocker::Committing)))
}

/// Waits until this manager is the only voter. The others may be leaving at the same time.
async fn wait_until_sole_voter(manager: &Manager) {
    while !manager.consensus().raft_status().is_only_voter(manager.membership().raft_id) {
        sleep(CHECK_EVERY).await;
    }
}

/// Waits until no manager responds at any of these addresses.
async fn wait_until_unreachable(manager: &Manager, addresses: BTreeSet<String>) {
    while !manager.probe_all(addresses.clone(), PROBE_TIMEOUT).await.is_empty() {
        sleep(CHECK_EVERY).await;
    }
}

/// Requests this manager's demotion, retrying while there is no leader.
async fn request_demotion(manager: &Manager) -> Result<(), LeaveError> {
    let id = manager.node_id();
    let role = Some(Role::Worker);
    while matches!(manager.require_quorum_without(id).await, Err(Refusal::QuorumLoss)) {
        // Refuse only if the cluster still has a majority to lose. Otherwise, keep trying until the
        // caller's timeout expires.
        if manager.can_read().await {
            return Err(LeaveError::QuorumLoss);
        }
    }
    let update = NodeUpdate { id, expected: None, role, availability: None, labels: None };
    while let Err(error) = manager.act(Action::Node(NodeAction::Update(update.clone()))).await {
        tracing::debug!(%error, "cannot request this manager's demotion yet");
        sleep(CHECK_EVERY).await;
    }
    // Mark this node as down. If the demotion completes first and this fails, the node is marked
    // down later, when it misses its heartbeats.
    let mark_down = manager.act(Action::Node(NodeAction::Report(vec![(id, NodeStatus::Down)])));
    timeout(PEER_REPORT_TIMEOUT, mark_down).await.ok();
    Ok(())
}

/// Waits until a peer reports that this manager is no longer in the cluster. It has to ask its
/// peers, because a manager does not receive the membership change that removes it.
async fn wait_until_removed(manager: &Manager) {
    let is_excluded = |reply: &ProbeReply| reply.reports_removal || reply.has_later_epoch;
    while !manager.filter_trusted_replies(manager.probe_peers().await).iter().any(is_excluded) {
        sleep(CHECK_EVERY).await;
    }
}
