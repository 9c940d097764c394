//! Leaving a cluster: first out of the managers, then everything of it is deleted here.

use std::io;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vault_core::command::{Action, NodeUpdate};
use vault_core::node::{NodeStatus, Role};

use super::{CallError, Daemon};
use crate::agent::worker::Word;
use crate::manager::{self, CLUSTER, DRAFT, Manager};
use crate::raft::MemberStatus;
use crate::storage::home;

/// How long a manager tries to be taken out by the others before it just goes.
const PATIENCE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Why this node does not leave. The texts are Swarm's.
#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    #[error("This node is not part of a swarm")]
    NotInACluster,
    #[error(
        "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message."
    )]
    LastManager,
    #[error(
        "You are attempting to leave the swarm on a node that is participating as a manager. {consequence}The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. Use `--force` to suppress this message."
    )]
    Manager { consequence: String },
    #[error(
        "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
    )]
    Locked,
    #[error("only root may take a manager out of its cluster. Repeat this as root")]
    RootOnly,
    #[error("cannot delete the cluster's files")]
    Io(#[from] io::Error),
}

impl Daemon {
    /// Leaves the cluster. Whoever owns the daemon may have a manager do so, and others a worker.
    pub async fn leave(&self, is_forced: bool, is_owner: bool) -> Result<(), LeaveError> {
        let _alone = self.founding.lock().await;
        // Judged now: while this waited, the node may have become a manager.
        if !is_owner && matches!(self.manager(), Ok(_) | Err(CallError::Locked)) {
            return Err(LeaveError::RootOnly);
        }
        let manager = match self.manager() {
            Ok(manager) => manager,
            Err(CallError::Worker) => {
                self.stop_working(Word::Leave).await;
                return self.forget_cluster();
            }
            Err(CallError::Locked) if is_forced => return self.forget_cluster(),
            Err(CallError::Locked) => return Err(LeaveError::Locked),
            Err(_) => return Err(LeaveError::NotInACluster),
        };
        if !is_forced {
            return Err(refusal(&manager));
        }
        if !manager.consensus().is_alone() && timeout(PATIENCE, go(&manager)).await.is_err() {
            tracing::warn!(
                "the other managers could not remove this one: run coffer node demote there, then coffer node rm"
            );
        }
        drop(manager);
        self.wind_down().await;
        self.forget_cluster()
    }

    fn forget_cluster(&self) -> Result<(), LeaveError> {
        let home = &self.config.state_dir;
        // One rename, and nothing of it is found any more; what a crash leaves behind is a draft.
        let root = home::at(home).root()?;
        root.rename(CLUSTER, DRAFT)?;
        root.flush()?;
        if let Some(volumes) = &self.config.volumes {
            volumes.clear();
        }
        manager::remove_draft(home)?;
        self.locked.set(false);
        // Whoever brings it into the next cluster says anew where it listens.
        self.forget_listen_addr().ok();
        // What nobody took up ends with this.
        for task in self.held() {
            task.end(&self.config.inheritance.supervisor);
        }
        // Records of opened secrets outlive the cluster on purpose, or who read them could delete the traces by leaving.
        tracing::info!("left the cluster; its files are deleted, the records in opens/ stay");
        Ok(())
    }
}

fn refusal(manager: &Manager) -> LeaveError {
    let view = manager.consensus().view();
    let managers = view.state.managers().count();
    if managers < 2 {
        return LeaveError::LastManager;
    }
    let own = manager.node_id();
    let others = view.state.managers().filter(|node| node.id != own);
    let answering = others.filter(|node| node.status == NodeStatus::Ready).count();
    let consequence = if view.state.may_lose(own) {
        String::new()
    } else {
        format!(
            "Removing this node leaves {answering} managers out of {managers}. Without a Raft quorum your swarm will be inaccessible. "
        )
    };
    LeaveError::Manager { consequence }
}

/// Returns once this manager is none of the managers any more.
async fn go(manager: &Manager) {
    let own = manager.node_id();
    let consensus = manager.consensus();
    loop {
        if consensus.standing().is_leader && !consensus.hand_over().await {
            sleep(LOOK_EVERY).await;
            continue;
        }
        let update = NodeUpdate {
            id: own,
            expected: None,
            role: Some(Role::Worker),
            availability: None,
            labels: None,
        };
        match manager.act(Action::UpdateNode(update)).await {
            Ok(_) => break,
            Err(error) => {
                tracing::debug!(%error, "leaving waits");
                sleep(LOOK_EVERY).await;
            }
        }
    }
    // The end of the change is not told to those who are out of it. Once its start is on the disk here, the
    // others need nothing more from this manager.
    let stays = |one: &MemberStatus| one.is_voter && !one.is_going;
    while consensus.standing().of_node(own.as_str()).is_some_and(stays) {
        sleep(LOOK_EVERY).await;
    }
    // The leader hears of it by the answer that is on its way.
    sleep(LOOK_EVERY).await;
}
