//! Decides which managers a worker trusts after being offline, based on what the previously known
//! managers report about each other. A manager that was removed in the meantime still has its key
//! and may claim that nothing changed, but the others will contradict it.
//!
//! Querying and authenticating the managers happens elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::node::{KeyPin, Node, Role};

/// An entry in a list of managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedManager {
    pub id: NodeId,
    pub raft_id: u64,
    /// The manager's address, as "IP:PORT".
    pub addr: String,
    /// The keys that authenticate the manager.
    pub keys: Vec<KeyPin>,
}

/// One manager's list of all managers, including itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub from: NodeId,
    pub managers: Vec<ListedManager>,
}

impl ListedManager {
    /// Builds an entry from a manager's record. A promoted node is not listed until it is admitted,
    /// because it replaces its key before that and workers could not follow the change.
    pub fn of(node: &Node) -> Option<Self> {
        let raft_id = node
            .raft_id
            .filter(|_| node.role == Role::Manager && node.raft_peer.peer_key.is_some())?;
        Some(Self { id: node.id, raft_id, addr: node.addr.clone(), keys: node.pins.clone() })
    }
}

/// Returns how many other managers list a node as a manager, and how many do not.
fn count_votes(subject: NodeId, statements: &[Statement]) -> (usize, usize) {
    let others = statements.iter().filter(|statement| statement.from != subject);
    let lists_subject =
        |statement: &&Statement| statement.managers.iter().any(|manager| manager.id == subject);
    let (confirmations, denials): (Vec<_>, Vec<_>) = others.partition(lists_subject);
    (confirmations.len(), denials.len())
}

/// Returns whether to trust a manager. A known manager stays trusted unless denials outnumber
/// confirmations, while a new one needs more confirmations than denials. A manager cannot vote for
/// itself.
fn is_confirmed(subject: NodeId, known_ids: &BTreeSet<NodeId>, statements: &[Statement]) -> bool {
    let (confirmations, denials) = count_votes(subject, statements);
    confirmations > denials || (confirmations == denials && known_ids.contains(&subject))
}

/// Returns a manager's entry, taken from its own authenticated statement if possible, and otherwise
/// from the first confirmed manager that lists it. A removed manager's statement is ignored,
/// because it could substitute its own keys for those of other managers.
fn find_entry<'a>(
    subject: NodeId,
    known_ids: &BTreeSet<NodeId>,
    statements: &'a [Statement],
) -> Option<&'a ListedManager> {
    let from_subject = statements.iter().filter(|statement| statement.from == subject);
    let others = statements.iter().filter(|statement| {
        statement.from != subject && is_confirmed(statement.from, known_ids, statements)
    });
    from_subject
        .chain(others)
        .find_map(|statement| statement.managers.iter().find(|manager| manager.id == subject))
}

/// Returns the managers that the responses confirm. The responses must all come from known
/// managers.
pub fn confirmed_managers(
    known_ids: &BTreeSet<NodeId>,
    statements: &[Statement],
) -> Vec<ListedManager> {
    let ids = statements.iter().flat_map(|statement| &statement.managers).map(|manager| manager.id);
    let ids: BTreeSet<NodeId> = ids.collect();
    let confirmed = ids.into_iter().filter(|id| is_confirmed(*id, known_ids, statements));
    confirmed.filter_map(|id| find_entry(id, known_ids, statements).cloned()).collect()
}

/// The lists of managers that a worker stores on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedManagers {
    /// The managers that the worker accepts instructions from.
    pub managers: Vec<ListedManager>,
    /// The managers whose votes count when the worker refreshes its list. This set changes only
    /// when a majority of it agrees, so a single manager cannot replace the others.
    pub electors: Vec<ListedManager>,
}

impl TrustedManagers {
    /// Returns all managers that may be queried. If a manager is in both lists, its entry in
    /// `electors` is used, because that list is harder to tamper with.
    pub fn candidates(&self) -> Vec<ListedManager> {
        let mut by_id: BTreeMap<NodeId, ListedManager> = BTreeMap::new();
        for manager in self.electors.iter().chain(&self.managers) {
            by_id.entry(manager.id).or_insert_with(|| manager.clone());
        }
        by_id.into_values().collect()
    }

    /// Updates the lists from the managers' responses. If they contradict each other, no manager is
    /// trusted until the next refresh.
    #[must_use]
    pub fn updated_from(self, statements: &[Statement]) -> Self {
        let Some(first) = statements.first() else { return self };
        if self.electors.is_empty() {
            // No managers are known yet, so accept the first list.
            return Self { managers: first.managers.clone(), electors: first.managers.clone() };
        }

        let electors: BTreeSet<NodeId> = self.electors.iter().map(|manager| manager.id).collect();
        let mut from_electors = statements.to_vec();
        from_electors.retain(|statement| electors.contains(&statement.from));

        // If none of the electors responded, fall back to the responses of managers that were added
        // after the electors were last updated.
        let counted = if from_electors.is_empty() { statements } else { &from_electors };

        let known_ids = self.candidates().iter().map(|manager| manager.id).collect();
        let managers = confirmed_managers(&known_ids, counted);

        // Never end up without electors, or the next list would be accepted unchecked.
        let has_majority = from_electors.len().saturating_mul(2) > electors.len();
        if has_majority && !managers.is_empty() {
            return Self { electors: managers.clone(), managers };
        }
        Self { managers, ..self }
    }
}

#[cfg(test)]
mod tests;
