//! Forcing a new cluster out of what this manager holds. First the other managers are asked: whoever went on without this one
//! has a cluster with this ID already, and must not get a second one beside it.

use vault_core::limits::FORCE_PATIENCE;
use vault_core::time::Timestamp;

use super::{CallError, Daemon};
use crate::manager::reports::{Heard, ask_all};
use crate::manager::{Manager, ManagerError};
use crate::raft::View;
use crate::recovery;

/// Why no new cluster was forced.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    #[error("this node holds no cluster: there is nothing to make a new one of")]
    NotInACluster,
    #[error("{}", CallError::Locked)]
    Locked,
    #[error(
        "a new cluster was made of this one already, without this manager: {host} at {addr} belongs to it. Another one would have the same ID. \
         Here: coffer swarm leave --force, then join it. If what this manager holds is to be kept instead, end cofferd on {host} first"
    )]
    LeftBehind { host: String, addr: String },
    #[error("cannot listen on the node port again")]
    Port(#[source] std::io::Error),
    #[error(transparent)]
    Alone(#[from] recovery::force_new_cluster::ForceNewClusterError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
}

/// What a new cluster would be made of.
pub struct Prospect {
    pub term: u64,
    pub last_index: u64,
    /// When anything was changed last, as far as this manager knows.
    pub at: Timestamp,
    pub others: Vec<Asked>,
}

/// Another manager, and what it answered.
pub struct Asked {
    pub node_id: String,
    pub hostname: String,
    pub addr: String,
    pub answers: bool,
    /// Whether it follows a leader, or leads.
    pub has_leader: bool,
    /// Whether it answers, and says nothing to this manager.
    pub is_stranger: bool,
}

impl Daemon {
    /// Says what a new cluster would be made of, and who else is there. Refused if others made one.
    pub async fn prospect(&self) -> Result<Prospect, ForceError> {
        let manager = self.remaining()?;
        let heard = ask_all(&manager, FORCE_PATIENCE).await;
        let (view, standing) = (manager.consensus().view(), manager.consensus().standing());
        let own = manager.node_id().to_string();
        let mut others = Vec::new();
        for member in standing.members.into_iter().filter(|member| member.node_id != own) {
            let hostname = hostname(&view, &member.node_id);
            let heard = heard.get(&member.node_id).unwrap_or(&Heard::Silence);
            let has_leader = match heard {
                Heard::LeftBehind => {
                    return Err(ForceError::LeftBehind { host: hostname, addr: member.addr });
                }
                Heard::Report(report) => !report.leader_id.is_empty(),
                Heard::Refusal | Heard::Silence => false,
            };
            others.push(Asked {
                node_id: member.node_id,
                hostname,
                addr: member.addr,
                answers: *heard != Heard::Silence,
                has_leader,
                is_stranger: *heard == Heard::Refusal,
            });
        }
        let (term, last_index) = (standing.term, standing.last_index);
        Ok(Prospect { term, last_index, at: view.state.clock(), others })
    }

    /// Makes a cluster of what this manager holds. Without it the old one goes on as it was.
    pub async fn force_new_cluster(
        &self,
    ) -> Result<recovery::force_new_cluster::RecoveredState, ForceError> {
        let _alone = self.founding.lock().await;
        self.prospect().await?;
        let unlock = self.remaining()?.locking().disk_key.unlock_key();
        self.wind_down().await;
        let limits = || self.config.limits.clone();
        let forced = recovery::force_new_cluster::force_new_cluster(
            &self.config.state_dir,
            unlock.as_ref(),
            limits(),
        )
        .await;
        let (manager, found) = match forced {
            Ok((manager, found)) => (manager, Ok(found)),
            Err(error) => {
                let again =
                    Manager::open_with(&self.config.state_dir, unlock.as_ref(), limits()).await?;
                (again.ok_or(ForceError::NotInACluster)?, Err(error.into()))
            }
        };
        let port = self.bind_node_port().await.map_err(ForceError::Port)?;
        self.start_manager(manager.into(), port).await;
        found
    }

    /// The manager whose cluster may be lost.
    fn remaining(&self) -> Result<std::sync::Arc<Manager>, ForceError> {
        self.manager().map_err(|error| match error {
            // Unlocking waits for nobody, so it can come first.
            CallError::Locked => ForceError::Locked,
            _ => ForceError::NotInACluster,
        })
    }
}

fn hostname(view: &View, node_id: &str) -> String {
    let known = view.state.nodes().find(|node| node.id.as_str() == node_id);
    known.map_or_else(|| node_id.to_owned(), |node| node.hostname.clone())
}
