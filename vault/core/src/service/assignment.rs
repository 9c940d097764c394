//! A node's assignments: its tasks, and the secret and config versions granted to them. A node
//! receives nothing else, so a compromised node cannot reveal other secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::id::{ObjectId, TaskId};
use crate::secret::fields::FieldDigest;
use crate::secret::{Class, VersionLabel, VersionRef};
pub use crate::service::task::TaskMetadata;
use crate::service::task::{HeldVersion, TaskState};
use crate::service::{Grant, TaskSpec};
use crate::time::Timestamp;

/// One version of a secret or config, or one field of that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueKey {
    pub class: Class,
    pub object: ObjectId,
    pub version: u32,
    pub field: Option<FieldDigest>,
}

impl Grant {
    /// Returns the key of the value that this grant delivers at a version.
    pub fn key(&self, version: u32) -> ValueKey {
        ValueKey { class: self.class, object: self.object, version, field: self.field_digest() }
    }

    /// Returns whether the grant follows the `standby` label.
    pub fn is_standby(&self) -> bool {
        self.version == VersionRef::Label(VersionLabel::standby())
    }

    /// Describes a version that is held through this grant.
    pub fn held(&self, version: u32) -> HeldVersion {
        HeldVersion { object: self.object, version, is_standby: self.is_standby() }
    }

    /// Returns whether a held version may have come from this grant.
    pub(crate) fn delivers(&self, held: &HeldVersion) -> bool {
        self.held(held.version) == *held
    }

    pub fn field_digest(&self) -> Option<FieldDigest> {
        self.field.as_ref().map(|field| FieldDigest::of(self.object, field.as_str()))
    }
}

/// A task as it is sent to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The task's spec, or `None` if the task has exited or the spec is no longer known.
    pub spec: Option<Arc<TaskSpec>>,
    /// Metadata about the task and its service, or `None` if the manager did not send it.
    pub facts: Option<Arc<TaskMetadata>>,
    pub desired: TaskState,
    /// The last state that the node reported for the task.
    pub reached: TaskState,
    /// The version that the task should have for each grant. An entry is `None` if the version does
    /// not exist, or if the task keeps its existing version.
    pub versions: Vec<Option<u32>>,
    /// The log index of the latest secret or config change that is reflected in this assignment.
    pub seen: u64,
    /// The time of that change. Unlike the index, it still rises after the cluster has lost writes.
    pub changed_at: Timestamp,
    /// The log index of the last event after which the task must ask for its certificates again.
    pub certificates_revision: u64,
    /// Set for a volume's copy. It is `None` once the volume has been removed.
    pub volume: Option<VolumeAssignment>,
}

/// The part of an assignment that only a volume has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeAssignment {
    /// The workload roots in PEM, or empty if the volume does not hold them.
    pub roots: String,
    /// The recovery epoch and the log index of the last restore, or 0.
    pub restore_epoch: u32,
    pub restore_index: u64,
    /// Whether the node keeps the files that are newer than the backup.
    pub keeps_newer: bool,
    /// Whether the volume has not been updated since the restore.
    pub is_from_backup: bool,
    /// For each grant, whether it has not got another version since then. Empty unless `keeps_newer`.
    pub from_backup: Vec<bool>,
    /// The files and directories that were removed since then, and so are not newer than the backup.
    pub removed_paths: Vec<String>,
}

/// All tasks assigned to one node.
pub type Assignments = BTreeMap<TaskId, Assignment>;

impl Assignment {
    /// Returns the versions that the task needs.
    pub fn values(&self) -> impl Iterator<Item = ValueKey> {
        self.granted().map(|(_, key)| key)
    }

    /// Returns the versions that the task reads as files.
    pub fn files(&self) -> impl Iterator<Item = ValueKey> {
        self.granted().filter(|(grant, _)| grant.is_file()).map(|(_, key)| key)
    }

    /// Returns the registry credentials for pulling the image, if the service has any.
    pub fn registry(&self) -> Option<ValueKey> {
        self.granted().find(|(grant, _)| !grant.is_file()).map(|(_, key)| key)
    }

    fn granted(&self) -> impl Iterator<Item = (&Grant, ValueKey)> {
        let grants = self.spec.iter().flat_map(|spec| &spec.grants);
        grants
            .zip(&self.versions)
            .filter_map(|(grant, version)| Some((grant, grant.key((*version)?))))
    }

    /// Returns whether this assignment tells the node nothing new compared with `before`. Ignores
    /// `reached`, which the node itself reports.
    pub fn is_unchanged_from(&self, before: &Self) -> bool {
        (&self.spec, &self.facts, self.desired, &self.versions, self.seen)
            == (&before.spec, &before.facts, before.desired, &before.versions, before.seen)
            && self.certificates_revision == before.certificates_revision
            && self.volume == before.volume
    }
}

/// Returns the set of versions that these tasks need.
pub fn values(assignments: &Assignments) -> BTreeSet<ValueKey> {
    assignments.values().flat_map(Assignment::values).collect()
}
