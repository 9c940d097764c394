//! Putting a state back together from its parts, as a snapshot brings them.

use std::sync::Arc;

use coffer_pki::issued::Record;

use super::{Revoked, State};
use crate::access::{Policy, SubjectName};
use crate::cluster::Cluster;
use crate::cluster::join_token::Token;
use crate::cluster::pending_actions::PendingActions;
use crate::id::{NodeId, ObjectId};
use crate::keys::seal::{Epoch, KeyDigest};
use crate::node::Node;
use crate::secret::canary::CanaryOutcome;
use crate::secret::driver::Driver;
use crate::secret::{Class, Versioned};
use crate::service::Service;
use crate::service::task::Task;
use crate::service::volume::VolumeReport;
use crate::state::command::Outcome;
use crate::state::request::RequestId;
use crate::time::Timestamp;

/// The parts of a state, as a snapshot brings them back one by one.
pub struct Restoring(State);

/// Starts without any rights: a snapshot lists them all.
impl Default for Restoring {
    fn default() -> Self {
        let mut parts = Self(State::default());
        *parts.policy() = Policy::empty();
        parts
    }
}

impl Restoring {
    /// The state's bookkeeping.
    pub fn clock(&mut self, index: u64, clock: Timestamp, epoch: Epoch) {
        self.0.index = index;
        // Whoever waits for a change looks once at what came back.
        self.0.workload_index = index;
        self.0.delivery_index = index;
        self.0.clock = clock;
        self.0.epoch = epoch;
        // That of no rotation, unless more is said.
        self.0.wanted_epoch = epoch;
    }

    /// The cluster.
    pub fn cluster(&mut self, cluster: Cluster) {
        self.0.cluster = Some(Arc::new(cluster));
    }

    /// The epochs of a rotation that may be under way.
    pub fn epochs(&mut self, wanted: Epoch, oldest: Epoch) {
        self.0.wanted_epoch = wanted.max(self.0.epoch);
        self.0.oldest_epoch = oldest;
    }

    /// The key of the epoch in use, if it is known, and what is still to be done.
    pub fn pending_actions(
        &mut self,
        key_digest: Option<KeyDigest>,
        pending_actions: PendingActions,
    ) {
        self.0.key_digest = key_digest;
        self.0.pending_actions = pending_actions;
    }

    /// One node that was removed.
    pub fn removed_node(&mut self, id: NodeId, end_secs: u64) {
        self.0.removed.insert(id, end_secs);
    }

    /// Where a secret has its values from.
    pub fn driver(&mut self, id: ObjectId, driver: Driver) {
        self.0.drivers.insert(id, Arc::new(driver));
    }

    /// Restores the outcome of an object's last canary.
    pub fn canary_outcome(&mut self, id: ObjectId, outcome: CanaryOutcome) {
        self.0.canary_outcomes.insert(id, Arc::new(outcome));
    }

    /// Restores who started the canary that is running for an object.
    pub fn canary_author(&mut self, id: ObjectId, author: SubjectName) {
        self.0.canary_authors.insert(id, author);
    }

    /// Restores a node's report of its containers and units.
    pub fn volume_report(&mut self, node: NodeId, report: VolumeReport) {
        self.0.volume_reports.set(node, report);
    }

    /// One node.
    pub fn node(&mut self, node: Node) {
        self.0.nodes.insert(node);
    }

    /// One join token beside the standing ones.
    pub fn token(&mut self, token: Token) {
        self.0.tokens.insert(token);
    }

    /// One certificate that was issued, the oldest first.
    pub fn issued(&mut self, record: Record) {
        self.0.issued.insert(record);
    }

    /// One certificate that was taken back.
    pub fn revoked(&mut self, serial: Vec<u8>, revoked: Revoked) {
        self.0.issued.insert_revoked(serial, revoked);
    }

    /// One secret or config.
    pub fn versioned(&mut self, class: Class, object: Versioned) {
        self.0.values_mut(class).insert(object);
    }

    /// One service.
    pub fn service(&mut self, service: Service) {
        for grant in &service.spec.task.grants {
            self.0.granted.insert((grant.object, service.id));
        }
        self.0.services.insert(service.id.object(), Arc::new(service));
    }

    /// The policy, to be filled. Where a snapshot says nothing of it, it is that of a new cluster.
    pub fn policy(&mut self) -> &mut Policy {
        Arc::make_mut(&mut self.0.policy)
    }

    /// One task.
    pub fn task(&mut self, task: Task) {
        self.0.tasks.insert(task);
    }

    /// One remembered answer, the oldest first.
    pub fn request(&mut self, id: RequestId, outcome: Outcome) {
        // What was forgotten is not in the snapshot.
        self.0.requests.remember(id, outcome, usize::MAX);
    }

    /// The whole state.
    pub fn finish(self) -> State {
        self.0
    }
}
