//! Forces a new cluster from this manager's state. The other managers are probed first, because if
//! they are still running the cluster, forcing would create a second cluster with the same ID.

use std::time::Duration;

use coffer_core::node::peer_set::{Exclusion, ProbeReply, exclusion};
use coffer_core::time::Timestamp;
use coffer_manager::recovery::force_new_cluster::{
    ForceNewClusterError, RecoveredState, force_new_cluster,
};
use coffer_manager::{Manager, ManagerError};
use coffer_raft::RaftStatus;
use tokio::time::{Instant, sleep};

use super::{CallError, Config, Daemon};

/// How long a peer may keep reporting a leader that has just been lost.
const STALE_LEADER_MAX: Duration = Duration::from_secs(5);
const PROBE_EVERY: Duration = Duration::from_millis(500);

/// An error from forcing a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    #[error("this node has no cluster state to create a new cluster from")]
    NotInACluster,
    #[error("{}", CallError::Locked)]
    Locked,
    #[error(
        "a new cluster has already been forced without this manager, and {host} at {addr} belongs to it. Forcing again would create a second cluster with the same ID. On this node, run coffer cluster leave --force, then join that cluster. To keep this manager's state instead, stop cofferd on {host} first"
    )]
    LeftBehind { host: String, addr: String },
    #[error(
        "this manager was removed from the cluster, according to {host} at {addr}. Forcing would create a second cluster with the same ID. On this node, run coffer cluster leave --force, then join again. To keep this manager's state instead, stop cofferd on the other managers first"
    )]
    Removed { host: String, addr: String },
    #[error(
        "the cluster is not lost: {host} at {addr} has a leader. Forcing would create a second cluster with the same ID. \
         To remove managers, use coffer node demote. If only this manager must be kept, stop cofferd on the others first"
    )]
    HasLeader { host: String, addr: String },
    #[error("cannot listen on the node port again")]
    Port(#[source] std::io::Error),
    #[error(transparent)]
    Alone(#[from] ForceNewClusterError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
}

/// A preview of the state that a forced cluster would start from.
pub struct ForcePreview {
    pub term: u64,
    pub last_index: u64,
    /// The time of the last change that this manager knows of.
    pub at: Timestamp,
    pub others: Vec<ProbedManager>,
}

/// The result of probing another manager.
pub struct ProbedManager {
    pub node_id: String,
    pub hostname: String,
    pub addr: String,
    pub is_reachable: bool,
    /// Whether a manager of this cluster responded at this address with an unknown key.
    pub has_unknown_key: bool,
}

impl Daemon {
    /// Previews a forced cluster, and reports which peers respond. Fails if a peer has a leader,
    /// belongs to a later recovery, or reports that this manager was removed.
    pub(crate) async fn preview_force(&self) -> Result<ForcePreview, ForceError> {
        let manager = self.manager_to_recover()?;
        let replies = require_lost_quorum(&manager).await?;
        let view = manager.consensus().view();
        let RaftStatus { term, last_index, .. } = manager.consensus().raft_status();
        if view.state.node(manager.node_id()).is_none() {
            return Err(ForceError::NotInACluster);
        }

        let mut others = Vec::new();
        for peer in manager.peers() {
            let addr = manager.dialer().address_of(peer.id.as_str()).unwrap_or(peer.addr);
            // A reply with an unknown key can be matched to a peer only by its address.
            let has_known_key = replies.iter().any(|reply| reply.peer == Some(peer.raft_id));
            let has_unknown_key = !has_known_key && replies.iter().any(|reply| reply.addr == addr);
            others.push(ProbedManager {
                node_id: peer.id.to_string(),
                hostname: view.state.node(peer.id).map_or_default(|node| node.hostname.clone()),
                addr,
                is_reachable: has_known_key || has_unknown_key,
                has_unknown_key,
            });
        }

        Ok(ForcePreview { term, last_index, at: view.state.clock(), others })
    }

    /// Creates a new cluster from this manager's state. On failure, the manager restarts unchanged.
    pub async fn force_new_cluster(&self) -> Result<RecoveredState, ForceError> {
        let _guard = self.role_change.lock().await;
        // Repeat the preview's checks, now that this node's role cannot change.
        self.preview_force().await?;

        // Keep the unlock key, because the disk has to be opened again.
        let unlock_key =
            self.manager_to_recover()?.disk_lock().disk_key.unlock_key().map(|locked| locked.key);
        self.stop_manager_and_tasks().await;

        let Config { state_dir, limits, .. } = &self.config;
        let forced = force_new_cluster(state_dir, unlock_key.as_ref(), limits.clone()).await;

        // A manager must run afterwards in either case, so reopen the old state after a failure.
        let (manager, outcome) = match forced {
            Ok((manager, recovered)) => (manager, Ok(recovered)),
            Err(error) => {
                let reopened =
                    Manager::open_with(state_dir, unlock_key.as_ref(), limits.clone()).await?;
                (reopened.ok_or(ForceError::NotInACluster)?, Err(error.into()))
            }
        };

        let port = self.bind_node_port().await.map_err(ForceError::Port)?;
        self.start_manager(manager.into(), port).await;
        outcome
    }

    /// Returns the manager whose state would be recovered.
    fn manager_to_recover(&self) -> Result<std::sync::Arc<Manager>, ForceError> {
        self.manager().map_err(|error| match error {
            // Ask the operator to unlock this manager first, which works without the other
            // managers.
            CallError::Locked => ForceError::Locked,
            _ => ForceError::NotInACluster,
        })
    }
}

/// Probes the other managers and returns their replies. Fails if a reply shows that the cluster
/// still has a leader, has been recovered without this manager, or has removed it.
async fn require_lost_quorum(manager: &Manager) -> Result<Vec<ProbeReply>, ForceError> {
    let deadline = Instant::now() + STALE_LEADER_MAX;
    loop {
        let replies = manager.probe_peers().await;
        match exclusion(&replies) {
            Some(Exclusion::Superseded(addr)) => {
                return Err(ForceError::LeftBehind { host: host_at(manager, &addr), addr });
            }
            Some(Exclusion::Removed(addr)) => {
                return Err(ForceError::Removed { host: host_at(manager, &addr), addr });
            }
            Some(Exclusion::OldDisk(_)) | None => {}
        }

        let Some(reply_with_leader) = replies.iter().find(|reply| reply.has_leader) else {
            return Ok(replies);
        };
        if has_leader_lost_majority(manager, &replies) {
            return Ok(replies);
        }

        // The peer may not have noticed yet that its leader is gone, so ask again for a while.
        if Instant::now() >= deadline {
            let addr = reply_with_leader.addr.clone();
            return Err(ForceError::HasLeader { host: host_at(manager, &addr), addr });
        }
        sleep(PROBE_EVERY).await;
    }
}

/// Returns whether the leader has lost its majority. Such a leader still sends heartbeats, so its
/// own report overrides those of its followers.
fn has_leader_lost_majority(manager: &Manager, replies: &[ProbeReply]) -> bool {
    let raft_status = manager.consensus().raft_status();
    if raft_status.is_leader {
        return raft_status.leader.is_none();
    }
    let is_leader = |reply: &ProbeReply| reply.peer.is_some() && reply.peer == raft_status.leader;
    replies.iter().any(|reply| is_leader(reply) && !reply.has_leader)
}

fn host_at(manager: &Manager, addr: &str) -> String {
    let state = manager.consensus().view().state;
    let node = state.managers().find(|node| node.addr == addr);
    node.map_or("the manager", |node| node.name()).to_owned()
}
