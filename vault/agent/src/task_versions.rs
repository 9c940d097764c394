//! Tracks the versions assigned to a task and the versions it actually has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::service::Grant;
use coffer_core::service::assignment::{Assignment, ValueKey};
use coffer_core::service::task::HeldVersion;
use coffer_core::time::Timestamp;

use super::certificates::HeldCertificate;
use super::opens::tasks::TaskOpens;
use super::task_start::RunError;
use super::work::{Value, Values};

/// Replaces the number of a version that the cluster has lost, once another value has that number.
/// It differs from `HeldVersion::LOST`, which a saved task would read as no version.
const LOST_VERSION: u32 = u32::MAX;

/// The versions of a task's secrets and configs, and the latest change that they reflect.
#[derive(Clone, Default)]
pub(super) struct TaskVersions {
    pub seen: u64,
    /// The latest time of a change in any assignment so far.
    pub changed_at: Timestamp,
    /// The index of the last assignment, if it was ignored as outdated.
    pub ignored_index: Option<u64>,
    /// One entry per grant, in the order of the task's grants. Managers list versions in the same
    /// order.
    pub files: Vec<FileVersions>,
    /// Whether the task passes its health check, if it has one.
    pub is_healthy: bool,
    /// The reason for stopping the task, if it has become unhealthy.
    pub unhealthy: Option<String>,
    /// The decrypted current and previous values of the task's files. They may no longer be
    /// available anywhere else.
    pub values: BTreeMap<ValueKey, Value>,
    /// The certificates in the task's files, in the order of its spec.
    pub certificates: Vec<HeldCertificate>,
    /// The versions that the program has opened. Clones share them.
    pub opens: Arc<TaskOpens>,
}

/// The versions of one granted secret or config. A field is `None` if there is no such version. The
/// registry credential also has an entry, although it is not a file.
#[derive(Clone)]
pub(super) struct FileVersions {
    pub grant: Grant,
    /// The version that the agent last tried to deliver.
    pub desired: Option<u32>,
    /// The version currently in the file.
    pub current: Option<u32>,
    /// The previous version, which a process may still have open. Equals `current` if the file
    /// never changed.
    pub previous: Option<u32>,
}

impl FileVersions {
    /// Returns the value key for the given version, or `None` if the grant is not a file.
    pub(super) fn key(&self, version: Option<u32>) -> Option<ValueKey> {
        version.filter(|_| self.grant.is_file()).map(|version| self.grant.key(version))
    }

    fn renumber_lost(&mut self, key: ValueKey) {
        let versions = [&mut self.desired, &mut self.current, &mut self.previous];
        for version in versions.into_iter().flatten() {
            if self.grant.key(*version) == key {
                *version = LOST_VERSION;
            }
        }
    }
}

impl TaskVersions {
    /// Creates the initial state, with nothing delivered yet.
    pub(super) fn new(grants: &[Grant]) -> Self {
        let file = |grant: &Grant| FileVersions {
            grant: grant.clone(),
            desired: None,
            current: None,
            previous: None,
        };
        Self { files: grants.iter().map(file).collect(), ..Self::default() }
    }

    /// Returns whether an assignment calls for new files or for a report.
    pub(super) fn is_changed_by(&self, assignment: &Assignment) -> bool {
        if self.is_ahead_of(assignment) {
            // A cluster that has lost a change has also lost the report of its delivery.
            return self.ignored_index != Some(assignment.seen);
        }
        let mut assigned = assignment.versions.iter().zip(&self.files);
        assignment.seen > self.seen
            || assignment.changed_at > self.changed_at
            || assigned.any(|(assigned, file)| assigned.is_some() && *assigned != file.desired)
    }

    /// Returns whether an assignment is outdated, because its manager has just started or the
    /// cluster has lost writes. The task then keeps its files, which may be the only copy.
    pub(super) fn is_ahead_of(&self, assignment: &Assignment) -> bool {
        assignment.seen < self.seen && assignment.changed_at <= self.changed_at
    }

    /// Renumbers the versions whose number now belongs to a later value, as happens after the
    /// cluster has lost writes. The later value is then delivered like any new version.
    pub(super) fn renumber_lost(&mut self, assignment: &Assignment, values: &Values) {
        if assignment.changed_at <= self.changed_at {
            return;
        }
        for key in assignment.files() {
            let is_lost = |value: &&Value| Some(value.created_at) < values.created_at(key);
            let Some(lost) = self.values.get(&key).filter(is_lost).cloned() else { continue };
            self.values.remove(&key);
            self.values.insert(ValueKey { version: LOST_VERSION, ..key }, lost);
            self.files.iter_mut().for_each(|file| file.renumber_lost(key));
        }
    }

    /// Switches to other grants. Those that remain keep their versions.
    pub(super) fn set_grants(&mut self, grants: &[Grant]) {
        if self.files.iter().map(|file| &file.grant).eq(grants) {
            return;
        }
        let previous = std::mem::replace(&mut self.files, Self::new(grants).files);
        for file in &mut self.files {
            if let Some(unchanged) = previous.iter().find(|old| old.grant == file.grant) {
                file.clone_from(unchanged);
            }
        }
    }

    /// Updates the wanted versions from an assignment, keeping the current version wherever the
    /// assignment has none. Returns whether any file changes. A change to the registry credential
    /// does not count.
    pub(super) fn set_desired(&mut self, assignment: &Assignment) -> bool {
        self.ignored_index = self.is_ahead_of(assignment).then_some(assignment.seen);
        if self.ignored_index.is_some() {
            return false;
        }
        self.seen = assignment.seen;
        self.changed_at = self.changed_at.max(assignment.changed_at);
        let mut changes_files = false;
        for (assigned, file) in assignment.versions.iter().zip(&mut self.files) {
            if assigned.is_some() && *assigned != file.desired {
                file.desired = *assigned;
                changes_files |= file.grant.is_file();
            }
        }
        changes_files
    }

    /// Returns the total size of the wanted values, counting each version once.
    pub(super) fn desired_bytes(&self, values: &Values) -> usize {
        values.length(self.files.iter().filter_map(|file| file.key(file.desired)).collect())
    }

    /// Decrypts the wanted values that have not been decrypted yet.
    pub(super) fn decrypt(&mut self, values: &Values) -> Result<(), RunError> {
        let desired = self.files.iter().filter_map(|file| Some((file.key(file.desired)?, file)));
        let missing: BTreeMap<_, _> =
            desired.filter(|(key, _)| !self.values.contains_key(key)).collect();
        let mut reader = values.reader();
        for (key, file) in missing {
            let value = reader.get(key).map_err(|source| {
                let class = key.class;
                let name = file.grant.name.to_string();
                RunError::Value { class, name, source }
            })?;
            self.values.extend(value.map(|value| (key, value)));
        }
        Ok(())
    }

    /// Marks the wanted versions as delivered.
    pub(super) fn mark_delivered(&mut self) {
        for file in self.files.iter_mut().filter(|file| file.current != file.desired) {
            file.previous = file.current.or(file.desired);
            file.current = file.desired;
        }
        self.drop_unused();
    }

    /// Drops values that are no longer needed or were never delivered.
    pub(super) fn drop_unused(&mut self) {
        let keys = |file: &FileVersions| [file.key(file.current), file.key(file.previous)];
        let needed: BTreeSet<_> = self.files.iter().flat_map(keys).flatten().collect();
        self.values.retain(|key, _| needed.contains(key));
    }

    /// Returns the distinct versions currently in the task's files.
    pub(super) fn held(&self) -> Vec<HeldVersion> {
        let files = self.files.iter().filter(|file| file.grant.is_file());
        let versions = files.filter_map(|file| Some(file.grant.held(file.current?)));
        versions.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;

    use super::*;

    #[test]
    fn each_file_tracks_its_previous_version_independently() {
        let object = ObjectId::from_entropy([1; 17]).to_string();
        let grant = Grant::for_registry(&object, "a").unwrap();
        let mut versions = TaskVersions::new(&[grant.clone(), grant]);
        for (desired, expected) in [
            ([1, 1], [1, 1]),
            ([2, 1], [1, 1]),
            ([2, 2], [1, 1]),
            ([3, 2], [2, 1]),
            ([3, 2], [2, 1]),
        ] {
            versions.files[0].desired = Some(desired[0]);
            versions.files[1].desired = Some(desired[1]);
            versions.mark_delivered();
            let actual: Vec<_> = versions.files.iter().map(|file| file.previous).collect();
            assert_eq!(actual, expected.map(Some), "{desired:?}");
        }
    }
}
