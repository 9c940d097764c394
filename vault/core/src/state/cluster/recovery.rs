//! Builds the state for a cluster that is restored on a single node, and lets the workers return.

use std::sync::Arc;

use ring::digest::{SHA256, digest};

use crate::acme::KeyBlock;
use crate::cluster::restore::{ClaimError, Restore, RestoreChange, RestoredNode};
use crate::id::{NodeId, TaskId};
use crate::node::raft_peer::RaftPeer;
use crate::node::{KeyPin, Node, Role};
use crate::secret::{Meta, Secret, VersionRef};
use crate::service::Grant;
use crate::service::task::{Task, TaskState};
use crate::service::volume::VolumeReport;
use crate::state::command::{Action, ClusterAction, Outcome, Refusal};
use crate::state::{NodeTable, Stamp, State, VolumeReports, assigned_task, invalid};

impl From<RestoreChange> for Action {
    fn from(change: RestoreChange) -> Self {
        Self::Cluster(ClusterAction::Restore(change))
    }
}

impl State {
    pub fn last_restore(&self) -> &Restore {
        &self.restore
    }

    /// Returns the state of a restored cluster, in which the backup's nodes are dormant. `node`
    /// takes over the labels and volumes of the manager that `replaces` names or, if that is empty,
    /// of the backup's only node. `epoch` is the recovery epoch, by which nodes recognize a restore
    /// that they have not seen.
    pub fn into_restored(
        mut self,
        mut node: Node,
        epoch: u32,
        replaces: &str,
    ) -> Result<Self, Refusal> {
        let replaced = match replaces {
            "" if self.nodes.len() == 1 => self.nodes().next().cloned(),
            "" => None,
            reference => Some(Arc::clone(self.find_node(reference)?)),
        };

        // Keep the backup's nodes as dormant records, which their machines can claim when they
        // return. A Docker Engine cannot claim one. Workers that have not returned since an earlier
        // restore stay dormant.
        let claimable = self.nodes().map(AsRef::as_ref).filter(|node| node.engine.is_none());
        let dormant = claimable.chain(self.restore.dormant_workers());
        let nodes = dormant.map(|node| (node.id, RestoredNode::dormant(node))).collect();
        self.restore =
            Restore { epoch, index: self.index, at: self.clock, nodes, ..Restore::default() };

        let id = node.id;
        let mut report = VolumeReport::default();
        if let Some(replaced) = replaced {
            if replaced.role != Role::Manager {
                let text = format!("{replaces} was a worker: --replace takes a former manager");
                return Err(invalid(text));
            }
            node.labels = replaced.labels.clone();
            report.serves_docker =
                self.volume_report(replaced.id).is_some_and(|report| report.serves_docker);
            self.restore.nodes.remove(&replaced.id);
            self.move_volumes(replaced.id, id);
        }

        // Pause the backup schedule and the ACME keys until an operator resumes them.
        if let Some(cluster) = &mut self.cluster {
            Arc::make_mut(cluster).backups.restore_on(id);
        }
        self.block_acme_keys(KeyBlock::Restored, |_| true);

        // This drops all volume reports, so the new node's is set afterward.
        let mut state = self.into_single_node(node);
        state.volume_reports.set(id, report);
        Ok(state)
    }

    fn move_volumes(&mut self, from: NodeId, to: NodeId) {
        for mut volume in self.volumes().cloned().collect::<Vec<_>>() {
            if volume.spec.placement.nodes.remove(&from) {
                volume.spec.placement.nodes.insert(to);
                self.services.insert(volume.id.object(), Arc::new(volume));
            }
        }
    }

    /// Decides on a worker's claim to a record. `has_key` says whether it has proved that it holds
    /// one of the given keys, or a successor. Returns `None` if it joined after the backup, and so
    /// becomes a new node.
    pub fn check_claim(
        &self,
        id: NodeId,
        has_key: impl Fn(&[KeyPin]) -> bool,
    ) -> Result<Option<NodeId>, ClaimError> {
        // A former manager's disk may be what was stolen, so its keys prove nothing.
        let is_proven = |node: &Node| node.role == Role::Worker && has_key(&node.pins);
        match self.restore.nodes.get(&id) {
            Some(record) if !is_proven(&record.node) => Err(ClaimError::NoProof(id)),
            Some(record) if record.claims > 0 => Err(ClaimError::Claimed(id)),
            Some(_) if !self.restore.is_confirmed => Err(ClaimError::Unconfirmed),
            Some(_) => Ok(Some(id)),
            None if self.was_removed(id) => Err(ClaimError::Removed(id)),
            None if self.nodes.contains(&id) => Err(ClaimError::NoProof(id)),
            None => Ok(None),
        }
    }

    /// Finds a node like `find_node`, or a dormant record. A former manager gives way to the node
    /// that has its host name now.
    pub fn find_node_or_dormant(&self, reference: &str) -> Result<NodeId, Refusal> {
        let active = self.find_node(reference);
        let dormant = self.restore.dormant_nodes().filter(|node| {
            node.id.as_str() == reference
                || node.hostname == reference && (node.role == Role::Worker || active.is_err())
        });
        let mut matches: Vec<_> = dormant.take(2).collect();
        match active {
            Err(Refusal::NotFound { .. }) if !matches.is_empty() => {}
            active => matches.push(active?),
        }
        if let [node] = matches[..] {
            return Ok(node.id);
        }
        let nodes = matches.iter().map(|node| format!("{} ({})", node.id, node.hostname)).collect();
        Err(Refusal::AmbiguousNode { reference: reference.to_owned(), nodes })
    }

    /// Returns a dormant record as that of a worker.
    pub(in crate::state) fn dormant_record(&self, id: NodeId) -> Option<Node> {
        let node =
            Node::clone(&self.restore.nodes.get(&id).filter(|record| record.claims == 0)?.node);
        Some(Node { role: Role::Worker, raft_id: None, raft_peer: RaftPeer::default(), ..node })
    }

    /// Tells a returning node to remove the volumes that were removed while it was dormant.
    pub(in crate::state) fn assign_missed_removals(&mut self, stamp: &Stamp, node: NodeId) {
        let volumes = self.restore.removed_paths.keys();
        for volume in volumes.filter(|id| self.services.get(id.object()).is_none()) {
            // Every manager must choose the same ID.
            let hash = digest(&SHA256, format!("{volume} {node} {}", stamp.index).as_bytes());
            let id =
                TaskId::from_entropy(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
            self.tasks.insert(Task {
                desired: TaskState::Remove,
                stopping_since: Some(stamp.at),
                ..assigned_task(stamp, id, *volume, node)
            });
        }
    }

    pub(in crate::state) fn change_restore(
        &mut self,
        stamp: &mut Stamp,
        change: RestoreChange,
    ) -> Outcome {
        match change {
            RestoreChange::ConfirmNodes => {
                stamp.audit(format!(
                    "confirmed {} dormant workers",
                    self.restore.dormant_workers().count()
                ));
                self.restore.is_confirmed = true;
            }
            RestoreChange::AcceptVersions => {
                stamp.audit("accepted the backup's versions".to_owned());
                self.restore.is_accepted = true;
                self.workload_index = stamp.index;
            }
            RestoreChange::ReportSecondClaim(id) => {
                stamp.audit(format!("refused a second claim to node {id}"));
                if let Some(record) = self.restore.nodes.get_mut(&id) {
                    record.claims = 2;
                }
            }
        }
        Outcome::Done
    }

    /// Returns whether a grant delivers a version only because the backup did.
    pub(in crate::state) fn is_from_backup(&self, grant: &Grant, version: Option<u32>) -> bool {
        let Some(object) = self.any_value(grant.object) else { return false };
        let mut moves = object.versions.moves().iter();
        let has_moved = moves.any(|label_move| {
            label_move.index > self.restore.index
                && grant.version == VersionRef::Label(label_move.label.clone())
        });
        let version = version.and_then(|number| object.version(number));
        !has_moved && version.is_some_and(|version| version.created_at <= self.restore.at)
    }

    /// Lists the files that nodes have but the cluster has lost, each with its volume's name.
    pub fn newer_files(&self) -> impl Iterator<Item = (String, String)> {
        let entries = self
            .volume_reports()
            .flat_map(|(node, report)| report.newer_files.iter().map(move |entry| (node, entry)));

        entries.filter_map(|(node, entry)| {
            let (volume, path) = entry.split_once('/').unwrap_or_default();

            // Accepting the backup also accepts its placement of the volumes that it has.
            let is_settled = !self.restore.keeps_newer() && self.service_named(volume).is_some();
            (path != "*" || !is_settled)
                .then(|| (volume.to_owned(), format!("{entry} on {}", self.node_name(node))))
        })
    }

    /// Returns the state with `node` as its only node, and the others marked as removed. Services
    /// are kept but their tasks are dropped, except for the finished tasks of jobs.
    #[must_use]
    pub(crate) fn into_single_node(mut self, node: Node) -> Self {
        self.replace_nodes(node);
        self.workload_mut().holdings.clear();
        self.reset_webhook();

        // Without its finished tasks, a job would run again.
        let old_tasks = std::mem::take(&mut self.tasks);
        let jobs = self.services.iter().filter(|service| service.spec.is_job());
        let job_tasks = jobs.flat_map(|job| old_tasks.of_service(job.id));
        for task in job_tasks.filter(|task| task.status.state.has_ended()) {
            self.tasks.insert(Task::clone(task));
        }

        // Pause scheduled rotations, because a restore drill must not change the passwords on live
        // servers.
        let scheduled: Vec<_> =
            self.scheduled_secrets().map(|secret| Secret::clone(secret)).collect();
        for mut secret in scheduled {
            secret.pause_rotation(self.index);
            self.secrets.insert(secret);
        }

        // Anyone who has the backup file knows all of its keys and tokens, so schedule key
        // rotations and revoke the join tokens.
        self.handle_manager_loss(self.index);
        self.tokens.revoke_all(self.clock, None);

        // Log everyone out. Otherwise sessions and invitations that were revoked since the backup
        // would become valid again.
        Arc::make_mut(&mut self.policy).revoke_all_sessions();

        self.track_restore();
        self.sweep_links();
        self.wake_watchers();
        self
    }

    /// Makes `node` the only node, and revokes the certificates of all others.
    fn replace_nodes(&mut self, node: Node) {
        for other in self.nodes.clone().values() {
            if other.id != node.id {
                self.revoke_certificates(self.clock, other.id, None);
                self.track_removal(other, false);
            }
            self.removed.insert(other.id, other.certificate_expiry_secs);
        }
        self.removed.remove(&node.id);
        self.record_issued(self.clock, &node.certificate);

        let meta =
            Meta { version_index: self.index, created_at: self.clock, updated_at: self.clock };
        self.nodes = NodeTable::default();
        self.nodes.insert(Node { meta, ..node });
        // Clear the flag, or the next entry would count as a change to the catalog.
        self.nodes.take_catalog_change();
        self.volume_reports = VolumeReports::default();
    }
}
