//! Which files each volume has on this node, in this daemon's memory and in the kernel's.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::time::Duration;

use coffer_audit::secret_access::OpenLog;
use coffer_core::id::ServiceId;
use coffer_core::service::assignment::VolumeAssignment;
use coffer_core::service::task::{HeldVersion, TaskMetadata};
use coffer_fusefs::ram::RamFiles;
use coffer_os::clock;
use tokio::time::{Instant, timeout_at};

use super::ledger::Ledger;
use super::manifest::Manifest;
use super::source::Volume;
use super::{Inner, Source, Volumes, engines, mount_points, restored};
use crate::opens::Switch;

/// How long to wait for files if this node has not been assigned the volume. A new one
/// may still be on its way.
pub(super) const UNASSIGNED_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Files {
    /// The files of each volume.
    pub sources: BTreeMap<String, Source>,
    /// The volumes that a container or a unit has used.
    pub volumes: BTreeMap<String, Volume>,
    /// The sources from the previous daemon that the cluster may be about to replace.
    pub inherited: BTreeSet<String>,
    /// The size of each volume's file system.
    pub bytes_max: Option<u64>,
}

/// A predicate that checks whether the named volume's files are available.
type AvailabilityCheck = fn(&Inner, &str) -> bool;

impl Inner {
    /// Returns whether a volume has the files that a starting unit should get.
    pub(super) fn has_source(&self, name: &str) -> bool {
        self.files.sources.contains_key(name)
            && (!self.files.inherited.contains(name) || self.is_absent(name))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.has_source(name) || self.files.volumes.get(name).is_some_and(|volume| !volume.is_empty)
    }

    /// Returns whether a container or a unit has used a volume on this node.
    pub(super) fn was_used(&self, name: &str) -> bool {
        self.files.volumes.contains_key(name) || self.ledger.unit_volumes.contains(name)
    }

    pub(super) fn source(&self, name: &str) -> Option<&Source> {
        self.files.sources.get(name)
    }

    /// Returns the versions that a container or systemd unit would get if it started now.
    pub(super) fn visible_versions(&self, name: &str) -> Vec<HeldVersion> {
        let mounted = self.ledger.shown.get(name).filter(|_| self.files.volumes.contains_key(name));
        let mounted = mounted.map(|versions| versions.now.clone());
        mounted.or_else(|| self.source(name).map(Source::held)).unwrap_or_default()
    }

    /// Records which files the kernel has of a volume, and observes them if containers can.
    pub(super) fn record_files(&mut self, name: &str, opens: &OpenLog) {
        let unwatched = self
            .files
            .volumes
            .get(name)
            .filter(|volume| volume.is_shared && volume.queue.is_none());
        let queue = unwatched.and_then(|volume| self.watch_opens(name, volume.files.root()));

        let Some((source, volume)) =
            self.files.sources.get(name).zip(self.files.volumes.get_mut(name))
        else {
            return;
        };
        self.ledger.manifests.insert(name.to_owned(), Manifest::of(source));
        if volume.is_shared {
            volume.queue = volume.queue.take().or(queue);
            volume.observe(source, opens);
            let versions = self.ledger.shown.entry(name.to_owned()).or_default();
            versions.change(source.held(), clock::now().secs());
        }
    }

    /// Returns the volumes that have files on this node.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let names = self.files.volumes.keys().chain(self.files.sources.keys());
        names.filter(|name| self.has(name)).cloned().collect()
    }
}

impl Volumes {
    /// Returns the files that this node has of a volume.
    pub(crate) fn source(&self, facts: &TaskMetadata) -> Option<Source> {
        let inner = self.inner.lock();
        inner.source(&facts.service_name).filter(|source| source.service == facts.service).cloned()
    }

    /// Returns the files of a volume that the cluster lost in a restore, for the new volume that has
    /// its name.
    pub(crate) fn adopt(&self, facts: &TaskMetadata, volume: &VolumeAssignment) -> Option<Source> {
        let source = self.inner.lock().source(&facts.service_name)?.clone();
        source.restore.precedes(volume).then_some(Source { service: facts.service, ..source })
    }

    /// Atomically replaces a volume's files, unless it has been taken from this node meanwhile.
    pub(crate) fn publish(&self, name: &str, source: Source) -> io::Result<()> {
        let inner = &mut *self.inner.lock();
        if let Some(placed) = &inner.placement.assigned
            && placed.get(name) != Some(&source.task)
        {
            return Ok(());
        }
        inner.placement.displaced.remove(name);
        self.replace_files(inner, name, source)
    }

    /// Switches a volume to new files, and updates the records of what its holders have.
    pub(super) fn replace_files(
        &self,
        inner: &mut Inner,
        name: &str,
        source: Source,
    ) -> io::Result<()> {
        // A volume with a tag must show no files, but containers may still have the mount of an
        // earlier volume with this name. Abandon that mount, rather than filling it.
        let had_tag = inner.source(name).is_some_and(|previous| previous.tag.is_some());
        if let Some(volume) = inner.files.volumes.get_mut(name)
            && source.tag.is_some()
            && !had_tag
        {
            volume.is_shared = false;
            self.remove_files(inner, name);
        }

        let previous = inner.files.sources.get(name);
        if let Some(volume) = inner.files.volumes.get_mut(name) {
            if previous.is_none_or(|previous| !previous.has_same_files(&source)) {
                volume.replace(previous.map_or(&[], |previous| &previous.files), &source.files)?;
            }
            volume.is_empty = false;
        }

        follow_opens(&mut inner.ledger, name, previous, &source);
        if let Some(previous) = previous {
            renumber_held(&mut inner.ledger, name, previous, &source);
        }

        // A survey is needed only if the volume may have holders, or if the report must begin or
        // cease to list files that the cluster lost in a restore.
        let has_lost_files = source.newer_paths().next().is_some()
            || previous.is_some_and(|previous| previous.newer_paths().next().is_some());
        inner.files.sources.insert(name.to_owned(), source);
        inner.files.inherited.remove(name);
        inner.record_files(name, &self.opens);
        if has_lost_files || inner.was_used(name) || engines::is_registered(&self.state_dir, name) {
            self.changed.notify_one();
        }

        self.published.notify_waiters();
        Ok(())
    }

    /// Removes the files of a volume that was removed from the cluster.
    pub(crate) fn revoke(&self, volume: ServiceId) {
        let inner = &mut *self.inner.lock();
        let source = inner.files.sources.iter().find(|(_, source)| source.service == volume);
        if let Some(name) = source.map(|(name, _)| name.clone()) {
            self.remove_files(inner, &name);
        }
    }

    /// Removes a volume's files, even from processes that have them open.
    pub(super) fn remove_files(&self, inner: &mut Inner, name: &str) {
        inner.files.sources.remove(name);
        inner.placement.displaced.remove(name);
        inner.files.inherited.remove(name);
        inner.ledger.shown.remove(name);
        inner.ledger.manifests.remove(name);
        inner.ledger.unit_volumes.remove(name);
        self.released.notify_one();

        let Some(volume) = inner.files.volumes.get_mut(name) else { return };
        self.changed.notify_one();

        // Removing a file does not take its contents from a process that has it open.
        volume.files.truncate_all();
        volume.is_empty = true;
        match volume.files.replace(&[]) {
            Ok(()) => tracing::info!(name, "removed a volume's files from this node"),
            Err(error) => {
                tracing::warn!(name, %error, "emptied a volume's files but cannot remove them");
            }
        }

        // Keep a mount that an engine has, so that its containers see the files if they return.
        if !volume.is_shared {
            inner.files.volumes.remove(name);
            mount_points::unmount_volume(&self.mount_dir, name);
        }
    }

    /// Puts a volume's files where they outlive this daemon, unless they are already there.
    pub(super) fn copy_to_kernel(&self, inner: &mut Inner, name: &str) -> io::Result<()> {
        let Some(source) = inner.source(name).filter(|_| !inner.files.volumes.contains_key(name))
        else {
            return Ok(());
        };
        let files = RamFiles::publish_within(&source.files, inner.files.bytes_max)?;
        mount_points::mount_for_daemon(&self.mount_dir, name, files.root())?;
        inner.files.volumes.insert(name.to_owned(), Volume::new(files)?);
        inner.record_files(name, &self.opens);
        Ok(())
    }

    /// Waits for a volume's files, and returns whether they became available. Waits only briefly
    /// if the volume is not assigned to this node.
    pub(super) async fn wait_for_files(
        &self,
        name: &str,
        is_available: AvailabilityCheck,
        max_wait: Duration,
    ) -> bool {
        let start = Instant::now();
        let mut filled = pin!(self.wait_until(name, is_available));
        if timeout_at(start + UNASSIGNED_TIMEOUT, &mut filled).await.is_ok() {
            return true;
        }
        let is_absent = self.inner.lock().is_absent(name);
        !is_absent && timeout_at(start + max_wait, filled).await.is_ok()
    }

    pub(super) async fn wait_until(&self, name: &str, is_available: AvailabilityCheck) {
        loop {
            let published = self.published.notified();
            if is_available(&self.inner.lock(), name) {
                return;
            }
            published.await;
        }
    }
}

/// Tells the records of what a volume's containers have opened about its new files.
fn follow_opens(ledger: &mut Ledger, name: &str, previous: Option<&Source>, next: &Source) {
    if !ledger.shown.contains_key(name) {
        return;
    }

    let mut before = previous.map_or_default(|previous| previous.file_set().track_all());
    for file in &mut before {
        file.is_recovered = previous.is_some_and(|previous| previous.is_recovered);
    }

    let switch = Switch::new(&before, &next.file_set().track_all());
    for ((_, volume), record) in ledger.containers.iter_mut().chain(&mut ledger.launches) {
        if volume == name {
            record.opened.follow(&switch);
        }
    }
}

/// Renumbers the versions that a volume's holders have, where the cluster has lost them.
fn renumber_held(ledger: &mut Ledger, name: &str, previous: &Source, next: &Source) {
    for version in previous.reused_numbers(next) {
        ledger.mark_lost(name, version, HeldVersion::LOST);
    }

    // The holders of a version that was only renumbered are still up to date.
    if previous.has_same_files(next) {
        let held = next.held();
        for version in previous.held().into_iter().filter(|version| !held.contains(version)) {
            ledger.mark_lost(name, version, version.version | restored::LOST);
        }
    }
}
