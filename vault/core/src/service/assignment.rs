//! What a node is to do: its tasks, and the versions of what these were granted. A node is told of nothing else, and
//! so nothing else can be had from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::id::{ObjectId, TaskId};
use crate::secret::Class;
pub use crate::service::task::Facts;
use crate::service::task::TaskState;
use crate::service::{Grant, TaskSpec};

/// One version of a secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueKey {
    pub class: Class,
    pub object: ObjectId,
    pub version: u32,
}

/// One task, as its node is told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// What the task is. `None` once it has ended, or if nobody knows any more.
    pub spec: Option<Arc<TaskSpec>>,
    /// `None` if the manager's message lacked it.
    pub facts: Option<Arc<Facts>>,
    pub desired: TaskState,
    /// How far it came, as far as its node said.
    pub reached: TaskState,
    /// For each grant the version that the task is to have. `None` where there is none, or where the task keeps
    /// what it has.
    pub versions: Vec<Option<u32>>,
    /// The last change of what was granted that is accounted for.
    pub seen: u64,
}

/// All tasks of one node.
pub type Assignments = BTreeMap<TaskId, Assignment>;

impl Assignment {
    /// The versions that the task needs.
    pub fn values(&self) -> impl Iterator<Item = ValueKey> {
        self.granted().map(|(_, key)| key)
    }

    /// Those that it reads.
    pub fn files(&self) -> impl Iterator<Item = ValueKey> {
        self.granted().filter(|(grant, _)| grant.is_file()).map(|(_, key)| key)
    }

    /// With what its image is fetched, if its service says so.
    pub fn registry(&self) -> Option<ValueKey> {
        self.granted().find(|(grant, _)| !grant.is_file()).map(|(_, key)| key)
    }

    fn granted(&self) -> impl Iterator<Item = (&Grant, ValueKey)> {
        let grants = self.spec.iter().flat_map(|spec| &spec.grants);
        grants.zip(&self.versions).filter_map(|(grant, version)| {
            let (class, object) = (grant.class, grant.object);
            Some((grant, ValueKey { class, object, version: (*version)? }))
        })
    }

    /// Whether its node was told all of this before. How far the task came is the node's own word.
    pub fn is_told_by(&self, before: &Self) -> bool {
        (&self.spec, &self.facts, self.desired, &self.versions, self.seen)
            == (&before.spec, &before.facts, before.desired, &before.versions, before.seen)
    }
}

/// What all of these tasks need, each version once.
pub fn values(assignments: &Assignments) -> BTreeSet<ValueKey> {
    assignments.values().flat_map(Assignment::values).collect()
}
