//! Read-only accessors for the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{SecretTable, State, Tasks};
use crate::cluster::Cluster;
use crate::cluster::pending_actions::PendingActions;
use crate::feature::Level;
use crate::id::{NodeId, ObjectId};
use crate::keys::seal::{Epoch, KeyDigest, SealContext, Sealed, SealedAt};
use crate::node::Node;
use crate::number::saturate;
use crate::secret::{Class, Secret};
use crate::service::Service;
use crate::state::command::ObjectKind;
use crate::state::command::outcome_cache::OutcomeCache;
use crate::state::table::Table;
use crate::time::Timestamp;
use crate::workload::Workload;

impl State {
    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the latest timestamp of any applied entry.
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    /// Returns the index of the last entry that changed a node, service or task.
    pub fn workload_index(&self) -> u64 {
        self.workload_index
    }

    /// Returns the cluster's record, or `None` before the cluster is created.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// Returns the feature level, which determines the commands that every member supports.
    pub fn level(&self) -> Level {
        self.cluster.as_ref().map_or(Level::FIRST, |cluster| cluster.level)
    }

    /// Returns the unlock key's current version. Each manager must update its disk to use this
    /// version.
    pub fn lock_version(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.lock_version)
    }

    /// Returns all nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the requested data key epoch. New values will be sealed under this epoch once its
    /// key has been generated.
    pub fn requested_epoch(&self) -> Epoch {
        self.requested_epoch
    }

    /// Returns the oldest epoch whose data key may still be needed to decrypt a stored value.
    pub fn oldest_epoch(&self) -> Epoch {
        self.oldest_epoch
    }

    /// Returns the epoch that new values are sealed under, and its key's digest if one was
    /// recorded.
    pub fn key_in_use(&self) -> (Epoch, Option<KeyDigest>) {
        (self.epoch, self.key_digest)
    }

    /// Returns the epochs whose data keys must be kept, given the epochs for which keys exist
    /// (`available`). Epochs newer than the current one are left out, except for the target epoch
    /// of a key rotation that is in progress.
    pub fn epochs_to_keep(&self, available: impl Iterator<Item = Epoch>) -> BTreeSet<Epoch> {
        let is_rotating = self.requested_epoch != self.oldest_epoch;
        let next = is_rotating.then_some(self.requested_epoch);
        available.filter(|epoch| *epoch <= self.epoch).chain(next).collect()
    }

    /// Returns the actions that the leader still has to perform.
    pub fn pending_actions(&self) -> PendingActions {
        self.pending_actions
    }

    /// Returns whether a node was removed but could still present a certificate.
    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removed.contains_key(&id)
    }

    /// Returns the removed nodes, each with the expiry of its last certificate.
    pub fn removed_nodes(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.removed.iter().map(|(id, expiry_secs)| (*id, *expiry_secs))
    }

    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id)
    }

    /// Returns the index of the last entry that changed a secret or config that is in use.
    pub fn delivery_index(&self) -> u64 {
        self.delivery_index
    }

    /// Returns the epoch that new values are sealed under.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn secrets(&self) -> &Table<Secret> {
        self.secrets.table()
    }

    pub fn configs(&self) -> &Table<Secret> {
        self.configs.table()
    }

    /// Returns all secrets or all configs, depending on `class`.
    pub fn of_class(&self, class: Class) -> &Table<Secret> {
        self.values(class).table()
    }

    /// Returns the objects that have a canary in progress.
    pub fn canaries(&self, class: Class) -> impl Iterator<Item = &Arc<Secret>> {
        self.values(class).canaries()
    }

    /// Estimates the memory used by secrets, including deleted ones, and configs.
    pub fn memory_bytes(&self) -> u64 {
        let live = self.secrets.memory_bytes().saturating_add(self.configs.memory_bytes());
        live.saturating_add(self.trash.memory_bytes())
    }

    /// Like `memory_bytes`, but includes services and node labels. Iterates over all services.
    pub fn total_memory_bytes(&self) -> u64 {
        let services = self.services().iter().map(|service| service.memory_bytes());
        services.chain([self.nodes.label_bytes()]).fold(self.memory_bytes(), u64::saturating_add)
    }

    /// Returns the kind and the name of a secret, config, service, volume or node.
    pub fn describe_object(&self, id: ObjectId) -> Option<(ObjectKind, String)> {
        if let Some(secret) = self.secrets().get(id) {
            return Some((ObjectKind::Secret, secret.name.to_string()));
        }
        if let Some(config) = self.configs().get(id) {
            return Some((ObjectKind::Config, config.name.to_string()));
        }
        if let Some(service) = self.services().get(id) {
            let spec = &service.spec;
            let kind = if spec.is_volume() { ObjectKind::Volume } else { ObjectKind::Service };
            return Some((kind, spec.name.to_string()));
        }
        Some((ObjectKind::Node, self.node(NodeId::from(id))?.hostname.clone()))
    }

    /// Returns all sealed values other than secrets and configs, with their locations and contexts.
    pub fn internal_sealed(&self) -> impl Iterator<Item = (SealedAt, SealContext, &Sealed)> {
        self.cluster.iter().flat_map(|cluster| {
            cluster.sealed_values().chain(self.workload.keys.iter().map(|(id, key)| {
                (SealedAt::Workload(*id), Workload::seal_context(cluster.id, *id), &key.sealed)
            }))
        })
    }

    /// Counts the values sealed under older epochs, which a rotation still has to re-encrypt.
    pub fn count_sealed_before(&self, epoch: Epoch) -> u64 {
        let internal = self.internal_sealed().filter(|(_, _, sealed)| sealed.epoch < epoch).count();
        let internal = saturate::<u64>(internal);
        let values = self
            .secrets
            .count_sealed_before(epoch)
            .saturating_add(self.configs.count_sealed_before(epoch));
        internal.saturating_add(values).saturating_add(self.trash.sealed_before(epoch))
    }

    pub(super) fn values(&self, class: Class) -> &SecretTable {
        match class {
            Class::Secret => &self.secrets,
            Class::Config => &self.configs,
        }
    }

    pub fn services(&self) -> &Table<Service> {
        &self.services
    }

    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Returns the cached outcomes of recent requests.
    pub fn requests(&self) -> &OutcomeCache {
        &self.requests
    }
}
