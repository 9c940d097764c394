//! Uses a single manager's data to recover a cluster that has lost its quorum. Everything on that
//! manager's disk, including entries that may never have been committed, becomes a snapshot in
//! which that manager is the only voter.

use std::io;
use std::sync::Arc;

use coffer_audit::Audit;
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::node::KeyPin;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::raft_peer::RaftPeerChange;
use coffer_core::state::command::{Action, ClusterAction, Command, NodeAction, Outcome};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_storage::dir::Dir;
use coffer_storage::keys::Keys;
use coffer_storage::log::{self, LogKey, WriterHooks};
use coffer_storage::watch::DiskActivity;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::machine::{ApplyEffects, Machine, SnapshotContext, View, write_view};
use super::start::StartError;
use super::store::LogStore;
use super::types::{LeaderId, LogId, StoredMembership, Vote, sole_voter};

/// The location and keys of a manager's store.
pub struct Store {
    pub cluster: ClusterId,
    pub keys: Arc<Keys>,
    pub log_key: LogKey,
    pub log_location: log::LogLocation,
    pub log_options: log::Options,
    pub snapshot_dir: Arc<dyn Dir>,
    pub audit: Audit,
}

/// The state on one manager's disk, which may differ from that of the other managers.
pub struct SalvagedState {
    pub term: u64,
    pub last_index: u64,
    /// The timestamp of the last entry.
    pub at: Timestamp,
    /// The managers' node IDs.
    pub members: Vec<String>,
    view: View,
    vote_term: u64,
}

impl Store {
    /// Rebuilds the state from the newest snapshot and all the log entries after it, and adds those
    /// entries to the audit log.
    pub async fn salvage(self) -> Result<SalvagedState, StartError> {
        let Self { cluster, keys, log_key, log_location, log_options, snapshot_dir, audit } = self;
        let context = SnapshotContext { folder: snapshot_dir, keys, audit: audit.clone(), cluster };
        let machine = Machine::restore(context)?;

        let mut log = open_log(log_location, log_key, log_options)?;

        // Apply every entry, committed or not: this log may be the only copy that is left.
        let mut next_index = machine.applied_index().map_or(0, |index| index.saturating_add(1));
        let mut effects = ApplyEffects::default();
        loop {
            let entries = log.limited_get_log_entries(next_index, u64::MAX).await;
            let entries = entries.map_err(StartError::Salvage)?;
            let Some(last) = entries.last() else { break };
            next_index = last.log_id.index().saturating_add(1);
            for entry in entries {
                machine.apply_one(entry, &mut effects);
            }
        }
        audit.record_applied(effects.into_audit_records());

        let vote = log.read_vote().await.map_err(StartError::Salvage)?;
        let view = machine.views().borrow().clone();
        let last_term = view.applied.map_or(0, |id| id.committed_leader_id().term);
        let members = view.membership.membership().nodes();
        Ok(SalvagedState {
            term: last_term,
            last_index: view.applied_index(),
            at: view.state.clock(),
            members: members.map(|(_, member)| member.node_id.clone()).collect(),
            vote_term: vote.map_or(0, |vote| vote.leader_id.term).max(last_term),
            view,
        })
    }
}

impl SalvagedState {
    /// Demotes the other managers to workers, and gives this manager a new peer key. These changes
    /// are part of the snapshot, so that a crash cannot leave the old cluster's manager records in
    /// the new cluster.
    fn fence_others(&mut self, id: NodeId, raft_id: u64, key: KeyPin) -> Option<ListedManager> {
        let admit =
            NodeAction::ChangeRaftPeer(id, raft_id, RaftPeerChange::Admit { replaces: None, key });
        for action in [Action::Cluster(ClusterAction::ForceNewCluster(id)), Action::Node(admit)] {
            let era = self.view.state.time_history().era;
            let command = Command { at: self.at, era, request: None, actor: None, action };
            if self.view.state.apply(self.last_index, command).outcome != Outcome::Done {
                return None;
            }
        }
        let addr = self.view.state.node(id)?.addr.clone();
        Some(ListedManager { id, raft_id, addr, keys: vec![key] })
    }

    /// Writes the state to another store, as a cluster whose only manager has the given peer key.
    pub async fn write(
        mut self,
        target: Store,
        id: NodeId,
        raft_id: u64,
        key: KeyPin,
    ) -> Result<(), StartError> {
        let Some(manager) = self.fence_others(id, raft_id, key) else {
            let error = io::Error::other("this manager's log does not list it as a manager");
            return Err(StartError::Salvage(error));
        };

        // Reusing the last log ID for the new membership is safe, because the other managers will
        // never be contacted again and so will never see it.
        let first_id = LogId::new(LeaderId { term: 0, node_id: raft_id }, 0);
        let last_id = *self.view.applied.get_or_insert(first_id);
        self.view.membership = StoredMembership::new(Some(last_id), sole_voter(manager));

        let Store { cluster, keys, log_key, log_location, log_options, snapshot_dir, audit } =
            target;
        let context = SnapshotContext { folder: snapshot_dir, keys, audit, cluster };
        let view = self.view;
        let written = tokio::task::spawn_blocking(move || write_view(&view, &context)).await;
        written.map_err(io::Error::other).flatten().map_err(StartError::Salvage)?;

        let mut log = open_log(log_location, log_key, log_options)?;

        // Ensure that the next term is higher than any this manager has taken part in.
        let vote = Vote::new(self.vote_term, raft_id);
        log.save_vote(&vote).await.map_err(StartError::Salvage)
    }
}

fn open_log(
    location: log::LogLocation,
    key: LogKey,
    options: log::Options,
) -> Result<LogStore, StartError> {
    let hooks = WriterHooks {
        entropy: Box::new(entropy::random::<32>),
        fault: Box::new(|fault| coffer_os::fail_stop::after_disk_fault(&fault)),
        pulse: DiskActivity::default(),
    };
    let (recovered, writer) = log::open_with(location, key, options, hooks, &mut |_, _| {})?;
    Ok(LogStore::new(recovered, writer)?)
}
