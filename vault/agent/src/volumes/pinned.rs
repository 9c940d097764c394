//! Limits the old files that a volume's holders keep open.
//!
//! They use kernel memory that cannot be swapped, and that no container is charged for. At the
//! limit, a volume takes only removals, rollbacks and certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use coffer_core::id::ObjectId;
use coffer_fusefs::File;

use super::containers::parse_container_id;
use super::{Source, Volumes};
use crate::opens::file_key;

/// How many of a process's descriptors are inspected, and how many containers are named.
const DESCRIPTORS_MAX: usize = 4_096;
const NAMES_SHOWN: usize = 3;

impl Volumes {
    /// Sets the size of each volume's file system, as a last line of defense.
    pub fn limit_size(&self, bytes: u64) {
        self.inner.lock().files.bytes_max = Some(bytes);
    }

    /// Returns the memory that a volume's old files still use.
    pub(crate) fn pinned_bytes(&self, name: &str) -> usize {
        let inner = self.inner.lock();
        inner.files.volumes.get(name).map_or(0, |volume| volume.files.pinned_bytes())
    }

    /// Returns the error for a volume that gets no new versions because `bytes` of its old files
    /// are still open. The error names the containers to restart.
    pub(crate) async fn describe_pinned(&self, name: &str, bytes: usize) -> String {
        let containers = self.inner.lock().ledger.containers.clone();
        let mut suspects: BTreeMap<_, _> = containers
            .into_iter()
            .filter(|((_, volume), _)| volume == name)
            .map(|((id, _), record)| (id, record.name))
            .collect();

        // Narrow them down to those with a descriptor for an old file. A file can also be held
        // without one, so if there are none, any of the containers may be the cause.
        let ids = suspects.keys().cloned().collect();
        let scan = tokio::task::spawn_blocking(move || with_old_files(&ids)).await;
        if let Ok(confirmed) = scan
            && !confirmed.is_empty()
        {
            suspects.retain(|id, _| confirmed.contains(id));
        }

        let names: Vec<_> = suspects.into_values().take(NAMES_SHOWN).collect();
        let holder = if names.is_empty() {
            "a process on this node".to_owned()
        } else {
            format!("container {}", names.join(" or "))
        };
        let mebibytes = bytes.div_ceil(1 << 20);
        format!(
            "{holder} keeps {mebibytes} MiB of old files open, so the volume gets no new versions: \
             restart it"
        )
    }
}

/// Returns the containers among `ids` that have a descriptor for a file of a removed revision.
fn with_old_files(ids: &BTreeSet<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let groups = fs::read_to_string(process.path().join("cgroup")).unwrap_or_default();
        let Some(id) = parse_container_id(&groups).filter(|id| ids.contains(*id)) else { continue };

        let descriptors = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let mut targets = descriptors.take(DESCRIPTORS_MAX).flat_map(|fd| fs::read_link(fd.path()));
        if targets.any(|target| is_old_file(&target.to_string_lossy())) {
            found.insert(id.to_owned());
        }
    }
    found
}

fn is_old_file(path: &str) -> bool {
    path.contains("/..") && path.ends_with(" (deleted)")
}

impl Source {
    /// Takes the files of `next` that are rollbacks. Returns whether it has other changes too,
    /// apart from removals and certificates.
    pub(crate) fn take_rollbacks(&mut self, next: &Self) -> bool {
        let mut has_other_changes = false;
        for file in next.files.iter().filter(|file| !next.is_certificate(file)) {
            let position = self.files.iter().position(|old| old.name == file.name);
            match position.and_then(|position| Some((position, self.files.get(position)?))) {
                Some((_, old)) if old.is_identical(file) => {}
                Some((position, old)) if is_rollback(&self.numbers(old), &next.numbers(file)) => {
                    let key = file_key(&file.object, file.name.as_str());
                    self.inputs.extend(next.inputs.get(&key).map(|inputs| (key, inputs.clone())));
                    self.files[position] = file.clone();
                }
                Some(_) | None => has_other_changes = true,
            }
        }
        has_other_changes
    }

    /// Returns whether a template in `next` has an older version of one input, and other changes
    /// too. The volume can then go back only as a whole. Unlike a plain rollback, that can be
    /// repeated without end, so it needs a limit of its own.
    pub(crate) fn has_mixed_rollback(&self, next: &Self) -> bool {
        for file in next.files.iter().filter(|file| !next.is_certificate(file)) {
            let Some(old) = self.files.iter().find(|old| old.name == file.name) else { continue };
            if is_mixed_rollback(&self.numbers(old), &next.numbers(file)) {
                return true;
            }
        }
        false
    }

    /// Returns the version of each secret or config that a file was built from.
    fn numbers(&self, file: &File) -> BTreeMap<ObjectId, u32> {
        let versions = self.file_set().track(file).into_iter().flat_map(|file| file.versions);
        versions.map(|held| (held.object, held.version)).collect()
    }
}

fn is_rollback(old: &BTreeMap<ObjectId, u32>, new: &BTreeMap<ObjectId, u32>) -> bool {
    old != new
        && old.keys().eq(new.keys())
        && old.values().zip(new.values()).all(|(old, new)| new <= old)
}

fn is_mixed_rollback(old: &BTreeMap<ObjectId, u32>, new: &BTreeMap<ObjectId, u32>) -> bool {
    let has_older = new.iter().any(|(object, new)| old.get(object).is_some_and(|old| new < old));
    has_older && !is_rollback(old, new)
}
