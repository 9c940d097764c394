//! Builds the state for a cluster that is restored on a single node.

use std::sync::Arc;

use crate::node::Node;
use crate::secret::{Meta, Secret};
use crate::service::task::Task;
use crate::state::{NodeTable, State, VolumeReports};

impl State {
    /// Returns the state with `node` as its only node. The other nodes are marked as removed and
    /// must rejoin with new IDs. Services are kept but their tasks are dropped, except for the
    /// finished tasks of jobs.
    #[must_use]
    pub fn into_single_node(mut self, node: Node) -> Self {
        let others: Vec<_> = self.nodes.values().cloned().collect();
        for other in others {
            if other.id != node.id {
                self.revoke_certificates(self.clock, other.id, None);
            }
            self.removed.insert(other.id, other.certificate_expiry_secs);
        }
        self.record_issued(self.clock, &node.certificate);
        let meta =
            Meta { version_index: self.index, created_at: self.clock, updated_at: self.clock };
        self.removed.remove(&node.id);
        self.nodes = NodeTable::default();
        self.volume_reports = VolumeReports::default();
        self.workload_mut().holdings.clear();
        self.reset_webhook();
        self.nodes.insert(Node { meta, ..node });
        self.nodes.take_catalog_change();
        self.catalog_index = self.index;
        let before = std::mem::take(&mut self.tasks);
        let jobs = self.services.iter().filter(|service| service.spec.is_job());
        let tasks = jobs.flat_map(|job| before.of_service(job.id));
        for task in tasks.filter(|task| task.status.state.has_ended()) {
            self.tasks.insert(Task::clone(task));
        }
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
        self.workload_index = self.index;
        self.catalog_index = self.index;
        self.delivery_index = self.index;
        self
    }
}
