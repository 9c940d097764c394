//! Node records, indexed by ID, by pinned key and by role.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::catalog::CatalogNode;
use crate::id::NodeId;
use crate::node::{KeyPin, Node, Role};

/// All node records. Invariant: each public key maps to the one node whose record lists it.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct NodeTable {
    records: OrdMap<NodeId, Arc<Node>>,
    keys: OrdMap<KeyPin, NodeId>,
    /// The nodes with the manager role. Every session and every controller asks for these few.
    managers: OrdSet<NodeId>,
    /// The memory used by operator-set node labels.
    label_bytes: u64,
    has_catalog_change: bool,
}

impl NodeTable {
    pub(in crate::state) fn get(&self, id: &NodeId) -> Option<&Arc<Node>> {
        self.records.get(id)
    }

    /// Returns the node whose record lists this public key.
    pub(in crate::state) fn with_key(&self, pin: KeyPin) -> Option<&Arc<Node>> {
        self.keys.get(&pin).and_then(|id| self.records.get(id))
    }

    pub(in crate::state) fn contains(&self, id: &NodeId) -> bool {
        self.records.contains_key(id)
    }

    /// Returns all nodes, ordered by ID.
    pub(in crate::state) fn values(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.records.values()
    }

    /// Returns the nodes with the manager role, ordered by ID.
    pub(in crate::state) fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.managers.iter().filter_map(|id| self.records.get(id))
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.records.len()
    }

    /// Estimates the memory used by operator-set node labels.
    pub(in crate::state) fn label_bytes(&self) -> u64 {
        self.label_bytes
    }

    /// Returns whether a change since the last call affects the catalog. Snapshots do not store
    /// this, so it must be taken before the next command.
    pub(in crate::state) fn take_catalog_change(&mut self) -> bool {
        std::mem::take(&mut self.has_catalog_change)
    }

    /// Inserts a record, replacing any existing one for the same node.
    pub(in crate::state) fn insert(&mut self, node: Node) {
        let catalog_view = |node: &Node| (CatalogNode::of(node), node.has_confirmed_hostname());
        if self.get(&node.id).is_none_or(|before| catalog_view(before) != catalog_view(&node)) {
            self.has_catalog_change = true;
        }

        self.unindex_keys(node.id);
        for pin in &node.pins {
            self.keys.insert(*pin, node.id);
        }

        match node.role {
            Role::Manager => self.managers.insert(node.id),
            Role::Worker => self.managers.remove(&node.id),
        };

        self.label_bytes = self.label_bytes.saturating_add(node.labels.memory_bytes());
        let before = self.records.insert(node.id, Arc::new(node));
        self.unindex_labels(before);
    }

    pub(in crate::state) fn remove(&mut self, id: &NodeId) {
        self.has_catalog_change = true;
        self.unindex_keys(*id);
        self.managers.remove(id);
        let before = self.records.remove(id);
        self.unindex_labels(before);
    }

    fn unindex_labels(&mut self, before: Option<Arc<Node>>) {
        let bytes = before.map_or(0, |node| node.labels.memory_bytes());
        self.label_bytes = self.label_bytes.saturating_sub(bytes);
    }

    fn unindex_keys(&mut self, id: NodeId) {
        let pins = self.records.get(&id).map_or_default(|node| node.pins.clone());
        for pin in pins {
            if self.keys.get(&pin) == Some(&id) {
                self.keys.remove(&pin);
            }
        }
    }
}
