//! Which managers a worker trusts after it was offline: what the managers that it knew say of each other. One that was removed
//! meanwhile still has its key, and says that nothing changed; the others say that it did.
//!
//! How they are asked, and how each proves who it is, is not known here.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::node::{KeyPin, Node, Role};

/// A manager, as others know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedManager {
    pub id: NodeId,
    pub raft_id: u64,
    /// Where it is reached: "IP:PORT".
    pub addr: String,
    /// The keys that prove it.
    pub keys: Vec<KeyPin>,
}

/// What one manager says of all of them, itself included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub from: NodeId,
    pub managers: Vec<ListedManager>,
}

impl ListedManager {
    /// Returns what a record says of a manager. A promoted node is not listed until it is admitted:
    /// before that it replaces its key, and workers could not follow the change.
    pub fn of(node: &Node) -> Option<Self> {
        let raft_id =
            node.raft_id.filter(|_| node.role == Role::Manager && node.seat.peer_key.is_some())?;
        Some(Self { id: node.id, raft_id, addr: node.addr.clone(), keys: node.pins.clone() })
    }
}

/// How many others say that a node is a manager, and how many that it is none.
fn votes(subject: NodeId, said: &[Statement]) -> (usize, usize) {
    let others = said.iter().filter(|one| one.from != subject);
    let lists = |one: &&Statement| one.managers.iter().any(|manager| manager.id == subject);
    let (yes, no): (Vec<_>, Vec<_>) = others.partition(lists);
    (yes.len(), no.len())
}

/// Whom to believe. A manager that is known stays one unless more deny it than confirm it; a new one needs more who
/// confirm it. Nobody's word about himself counts.
fn is_confirmed(subject: NodeId, known: &BTreeSet<NodeId>, said: &[Statement]) -> bool {
    let (yes, no) = votes(subject, said);
    yes > no || (yes == no && known.contains(&subject))
}

/// What is said of a manager: by itself, since it proved who it is, or else by the first who knows it and is a manager
/// himself. One that was removed could name keys of its own for the others.
fn entry<'a>(
    subject: NodeId,
    known: &BTreeSet<NodeId>,
    said: &'a [Statement],
) -> Option<&'a ListedManager> {
    let own = said.iter().filter(|one| one.from == subject);
    let others =
        said.iter().filter(|one| one.from != subject && is_confirmed(one.from, known, said));
    own.chain(others).find_map(|one| one.managers.iter().find(|manager| manager.id == subject))
}

/// The managers by what those who answered say. Only who is known was asked.
pub fn confirmed(known: &BTreeSet<NodeId>, said: &[Statement]) -> Vec<ListedManager> {
    let all = said.iter().flat_map(|one| &one.managers).map(|manager| manager.id);
    let all: BTreeSet<NodeId> = all.collect();
    let confirmed = all.into_iter().filter(|id| is_confirmed(*id, known, said));
    confirmed.filter_map(|id| entry(id, known, said).cloned()).collect()
}

/// What a worker remembers of the managers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    /// Those whom it obeys.
    pub managers: Vec<ListedManager>,
    /// Those whose word counts when it asks who the managers are. They change only when more than half of them agree,
    /// so that one alone cannot put others in their place.
    pub electors: Vec<ListedManager>,
}

impl Remembered {
    /// Who may be asked: electors first, since their word counts.
    pub fn known(&self) -> Vec<ListedManager> {
        let mut known: BTreeMap<NodeId, ListedManager> = BTreeMap::new();
        for one in self.electors.iter().chain(&self.managers) {
            known.entry(one.id).or_insert_with(|| one.clone());
        }
        known.into_values().collect()
    }

    /// Takes up what was said. If those who answer contradict each other, nobody is obeyed until they are asked again.
    #[must_use]
    pub fn after(self, said: &[Statement]) -> Self {
        if let ([], Some(first)) = (self.electors.as_slice(), said.first()) {
            // Nobody is known yet.
            return Self { managers: first.managers.clone(), electors: first.managers.clone() };
        }
        let electors: BTreeSet<NodeId> = self.electors.iter().map(|one| one.id).collect();
        let heard: Vec<_> = said.iter().filter(|one| electors.contains(&one.from)).collect();
        // Without any of them, those who followed them speak.
        let counted: Vec<Statement> = match heard.len() {
            0 => said.to_vec(),
            _ => heard.iter().copied().cloned().collect(),
        };
        let known = self.known().iter().map(|one| one.id).collect();
        let managers = confirmed(&known, &counted);
        if counted.is_empty() {
            return self;
        }
        if managers.is_empty() {
            return Self { managers, ..self };
        }
        let has_majority = heard.len().saturating_mul(2) > electors.len();
        let electors = if has_majority { managers.clone() } else { self.electors };
        Self { managers, electors }
    }
}

#[cfg(test)]
mod tests;
