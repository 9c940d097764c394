//! Rebuilds a state from the records in a snapshot.

use std::sync::Arc;

use coffer_pki::issued::Record;

use super::{Revoked, State};
use crate::access::{Approver, Policy};
use crate::acme::Acme;
use crate::catalog::registration::Registration;
use crate::cluster::Cluster;
use crate::cluster::hold::TimeHistory;
use crate::cluster::join_token::Token;
use crate::cluster::pending_actions::PendingActions;
use crate::cluster::restore::Restore;
use crate::exposure::Exposure;
use crate::id::{NodeId, ObjectId};
use crate::keys::seal::{Epoch, KeyDigest};
use crate::kv::{Mount, MountName};
use crate::node::Node;
use crate::secret::canary::CanaryOutcome;
use crate::secret::trash::DeletedSecret;
use crate::secret::{Class, Secret};
use crate::service::Service;
use crate::service::task::Task;
use crate::service::volume::VolumeReport;
use crate::state::command::Outcome;
use crate::state::command::outcome_cache::RequestId;
use crate::time::Timestamp;
use crate::workload::Workload;

/// A builder that receives a snapshot's records one at a time.
pub struct StateBuilder(State);

/// Starts with an empty policy instead of the default one, because a snapshot contains all
/// bindings.
impl Default for StateBuilder {
    fn default() -> Self {
        let mut builder = Self(State::default());
        *builder.policy() = Policy::empty();
        builder
    }
}

impl StateBuilder {
    /// Restores the log index, clock and epoch.
    pub fn clock(&mut self, index: u64, clock: Timestamp, epoch: Epoch) {
        self.0.index = index;
        // Advance these indexes so that their watchers examine the restored state once.
        self.0.change_index = index;
        self.0.workload_index = index;
        self.0.delivery_index = index;
        self.0.clock = clock;
        self.0.epoch = epoch;
        // Assume that no rotation is in progress unless a later record says so.
        self.0.requested_epoch = epoch;
    }

    /// Returns the record of jumps in the cluster's time for the caller to fill in.
    pub fn time_history(&mut self) -> &mut TimeHistory {
        &mut self.0.time
    }

    /// Restores the index of the catalog's last change.
    pub fn catalog_index(&mut self, index: u64) {
        self.0.catalog_index = index;
    }

    /// Restores the cluster's record.
    pub fn cluster(&mut self, cluster: Cluster) {
        self.0.cluster = Some(Arc::new(cluster));
    }

    /// Restores the requested and oldest data key epochs, which differ during a key rotation.
    pub fn epochs(&mut self, requested: Epoch, oldest: Epoch) {
        self.0.requested_epoch = requested.max(self.0.epoch);
        self.0.oldest_epoch = oldest;
    }

    /// Restores the current data key's digest, if known, and the actions that the leader still has
    /// to perform.
    pub fn pending_actions(
        &mut self,
        key_digest: Option<KeyDigest>,
        pending_actions: PendingActions,
    ) {
        self.0.key_digest = key_digest;
        self.0.pending_actions = pending_actions;
    }

    /// Restores the record of a removed node.
    pub fn removed_node(&mut self, id: NodeId, expiry_secs: u64) {
        self.0.removed.insert(id, expiry_secs);
    }

    /// Restores the outcome of an object's last canary.
    pub fn canary_outcome(&mut self, id: ObjectId, outcome: CanaryOutcome) {
        self.0.canary_outcomes.insert(id, Arc::new(outcome));
    }

    /// Restores the author of an object's running canary.
    pub fn canary_author(&mut self, id: ObjectId, author: Approver) {
        self.0.canary_authors.insert(id, author);
    }

    /// Restores a node's report of the containers and systemd units that use its volumes.
    pub fn volume_report(&mut self, node: NodeId, report: VolumeReport) {
        self.0.volume_reports.set(node, report);
    }

    /// Restores the index of the last deletion of a Consul key.
    pub fn key_deletion_index(&mut self, index: u64) {
        self.0.key_deletion_index = index;
    }

    /// Restores a mount's settings.
    pub fn mount(&mut self, name: MountName, mount: Mount) {
        self.0.mounts.insert(name, mount);
    }

    /// Restores a registered service instance.
    pub fn registration(&mut self, instance: Registration) {
        self.0.registrations.insert(instance);
    }

    /// Restores a node.
    pub fn node(&mut self, node: Node) {
        self.0.nodes.insert(node);
    }

    /// Restores a join token other than the default ones.
    pub fn token(&mut self, token: Token) {
        self.0.tokens.insert(token);
    }

    /// Restores the record of an issued certificate. Records must be added oldest first.
    pub fn add_issued_certificate(&mut self, record: Record) {
        self.0.issued.insert(record);
    }

    /// Restores a certificate revocation.
    pub fn add_revocation(&mut self, serial: Vec<u8>, revoked: Revoked) {
        self.0.issued.insert_revoked(serial, revoked);
    }

    /// Restores a secret or config.
    pub fn add_object(&mut self, class: Class, object: Secret) {
        if class.is_secret() {
            object.versions.iter().for_each(|version| self.0.exposure.sightings.count(version));
        }
        self.0.values_mut(class).insert(object);
    }

    /// Restores a secret to the trash.
    pub fn add_deleted_secret(&mut self, deleted: DeletedSecret) {
        deleted.secret.versions.iter().for_each(|version| self.0.exposure.sightings.count(version));
        self.0.trash.insert(deleted);
    }

    /// Restores a service.
    pub fn service(&mut self, service: Service) {
        self.0.index_grants(&service);
        self.0.services.insert(service.id.object(), Arc::new(service));
    }

    /// Returns the record of the last restore for the caller to fill in.
    pub fn last_restore(&mut self) -> &mut Restore {
        &mut self.0.restore
    }

    /// Returns the policy for the caller to fill in.
    pub fn policy(&mut self) -> &mut Policy {
        Arc::make_mut(&mut self.0.policy)
    }

    /// Returns the state of workload certificates for the caller to fill in.
    pub fn workload(&mut self) -> &mut Workload {
        self.0.workload_mut()
    }

    /// Returns ACME's state for the caller to fill in.
    pub fn acme(&mut self) -> &mut Acme {
        Arc::make_mut(&mut self.0.acme)
    }

    /// Returns the history of access and the cases for the caller to fill in.
    pub fn exposure(&mut self) -> &mut Exposure {
        &mut self.0.exposure
    }

    /// Restores a task.
    pub fn task(&mut self, task: Task) {
        self.0.tasks.insert(task);
    }

    /// Restores a cached outcome. Outcomes must be added oldest first.
    pub fn request(&mut self, id: RequestId, outcome: Outcome) {
        // Pass no size limit, because the snapshot contains only outcomes that already fit in the
        // cache.
        self.0.requests.insert(id, outcome, usize::MAX);
    }

    /// Returns the restored state.
    pub fn finish(mut self) -> State {
        self.0.nodes.take_catalog_change();
        self.0.share_hold();
        self.0
    }
}
