//! Keeps the files that are newer than the backup from which the cluster was restored.
//!
//! When a node first hears of a restore, it renumbers the versions that the cluster has lost. Their
//! numbers will go to other values, and the managers show a number that they never issued as lost.

use std::collections::BTreeSet;
use std::path::Path;

use coffer_core::environment::INDEX_FILE;
use coffer_core::service::assignment::{Assignment, VolumeAssignment};
use coffer_core::service::volume::ROOTS_FILE;
use coffer_core::service::{Grant, TaskSpec};
use coffer_fusefs::File;
use serde::{Deserialize, Serialize};

use super::Source;
use super::fields::is_from;

/// The bit that marks a version number as lost.
pub(super) const LOST: u32 = 1 << 31;

/// The relation of a volume's files to the last restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreState {
    epoch: u32,
    /// The paths whose grants the cluster has lost.
    pub(super) ungranted: BTreeSet<String>,
}

impl RestoreState {
    pub(crate) fn new(volume: &VolumeAssignment) -> Self {
        Self { epoch: volume.restore_epoch, ungranted: BTreeSet::new() }
    }

    /// Returns whether the files date from before the last restore.
    pub(super) fn precedes(&self, volume: &VolumeAssignment) -> bool {
        self.epoch != volume.restore_epoch
    }
}

fn was_removed(file: &File, volume: &VolumeAssignment) -> bool {
    volume.removed_paths.iter().any(|path| Path::new(file.name.as_str()).starts_with(path))
}

/// Returns whether a file is the list of variables, or a spec's certificate or roots.
pub(super) fn is_certified(file: &File, spec: &TaskSpec) -> bool {
    let directory = file.name.as_str().split_once('/').map(|(directory, _)| directory);
    file.name.as_str() == INDEX_FILE
        || spec.has_roots && file.name.as_str() == ROOTS_FILE
        || spec.certificates.iter().any(|grant| directory == Some(grant.target.as_str()))
}

impl Source {
    /// Returns whether this is the first assignment since the cluster was restored from a backup.
    /// If so, marks the files that this node has but the backup does not.
    pub(crate) fn notice_restore(&mut self, assignment: &Assignment) -> bool {
        let (Some(volume), Some(spec)) = (&assignment.volume, &assignment.spec) else {
            return false;
        };
        if !self.restore.precedes(volume) {
            return false;
        }

        // Forget the last change, because its index belongs to the log before the restore.
        self.restore.epoch = volume.restore_epoch;
        let (last_index, _) = std::mem::take(&mut self.last_change);
        if last_index <= volume.restore_index {
            // This node is not ahead of the backup.
            return true;
        }

        for file in self.files.iter_mut().filter(|file| !is_certified(file, spec)) {
            let mut grants = spec.grants.iter().zip(&assignment.versions);
            match grants.find(|(grant, _)| is_from(file, grant)) {
                // The backup has this very version.
                Some((_, version)) if version.map(u64::from) == Some(file.version) => {}
                // The backup has another version of the secret, or none.
                Some(_) => file.version |= u64::from(LOST),
                // Without a grant, the file was removed on purpose, or granted after the backup.
                None if was_removed(file, volume) => {}
                None => {
                    self.restore.ungranted.insert(file.name.as_str().to_owned());
                }
            }
        }

        true
    }

    fn has_lost_version(&self, file: &File) -> bool {
        file.version >= LOST.into() && !self.is_certificate(file)
    }

    /// Returns the file of a grant, if it has a version that the cluster has lost.
    pub(crate) fn lost_version(&self, grant: &Grant) -> Option<&File> {
        self.files.iter().find(|file| self.has_lost_version(file) && is_from(file, grant))
    }

    /// Takes over the files whose grants were lost, until someone grants their paths again.
    pub(crate) fn keep_ungranted(&mut self, previous: &Self, volume: &VolumeAssignment) {
        let kept = previous.files.iter().filter(|file| {
            volume.keeps_newer && previous.restore.ungranted.contains(file.name.as_str())
        });
        for file in kept {
            if volume.is_from_backup {
                self.files.retain(|granted| granted.name != file.name);
            }
            if self.files.iter().all(|granted| granted.name != file.name) {
                self.files.push(file.clone());
                self.restore.ungranted.insert(file.name.as_str().to_owned());
            }
        }
    }

    /// Returns the paths of the files that the cluster has lost.
    pub(super) fn newer_paths(&self) -> impl Iterator<Item = &str> {
        let is_newer = |file: &&File| {
            self.has_lost_version(file) || self.restore.ungranted.contains(file.name.as_str())
        };
        self.files.iter().filter(is_newer).map(|file| file.name.as_str())
    }
}
