//! The operations that the volume driver offers an engine. `plugin` has its protocol.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use coffer_core::name::ServiceName;
use coffer_fusefs::ram::RamFiles;
use coffer_runner::EngineKind;

use super::engines::{is_registered, registry_dir};
use super::{Inner, VolumeError, Volumes, mount_points};

/// How long a mount request waits for files that are about to arrive. The engine itself times out
/// after 30 seconds.
pub(super) const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

impl Volumes {
    /// Mounts a volume in the engine's mount namespace, and returns the directory to give to the
    /// container.
    pub(super) async fn mount(
        &self,
        engine: EngineKind,
        name: &str,
        engine_pid: i32,
    ) -> Result<PathBuf, VolumeError> {
        self.path(engine, name)?;

        let is_available = self.wait_for_files(name, Inner::has, MOUNT_TIMEOUT).await;
        self.expect_containers();

        if !is_available {
            let is_absent = self.inner.lock().is_absent(name);
            let error = if is_absent { VolumeError::NotPlaced } else { VolumeError::NotYet };
            return Err(error(name.to_owned()));
        }

        let has_placeholders =
            self.inner.lock().source(name).is_some_and(|source| source.tag.is_some());
        if has_placeholders && engine == EngineKind::Podman {
            return Err(VolumeError::Placeholders(name.to_owned()));
        }

        self.check_caller(engine, engine_pid, name).await?;

        let tree = self.open_tree(name)?;
        self.save_ledger();
        let _guard = self.mount_lock.lock();
        Ok(mount_points::mount_for_engine(&self.mount_dir, name, &tree, engine_pid)?)
    }

    pub(super) fn open_tree(&self, name: &str) -> Result<OwnedFd, VolumeError> {
        let inner = &mut *self.inner.lock();
        self.copy_to_kernel(inner, name)?;
        let is_hidden = inner.source(name).is_some_and(|source| source.tag.is_some());

        // A container must never start with an empty directory by accident.
        let volume = inner.files.volumes.get_mut(name).filter(|volume| !volume.is_empty);
        let volume = volume.ok_or_else(|| VolumeError::NotYet(name.to_owned()))?;
        if is_hidden && volume.blank.is_none() {
            volume.blank = Some(RamFiles::publish(&[])?);
        }
        let tree = volume.blank.as_ref().filter(|_| is_hidden).unwrap_or(&volume.files).tree()?;

        if !std::mem::replace(&mut volume.is_shared, true) {
            inner.record_files(name, &self.opens);
        }
        Ok(tree)
    }

    /// Handles an engine's request to create a volume.
    pub(super) fn create(&self, engine: EngineKind, name: &str) -> Result<(), VolumeError> {
        let volume = ServiceName::parse(name).map_err(|_| VolumeError::Name(name.to_owned()))?;

        let dir = registry_dir(&self.state_dir, engine);
        fs::create_dir_all(&dir)?;
        fs::File::create(dir.join(volume.as_str()))?.sync_all()?;
        Ok(fs::File::open(&dir)?.sync_all()?)
    }

    /// Returns the path at which an engine finds the mounted volume.
    pub(super) fn path(&self, engine: EngineKind, name: &str) -> Result<PathBuf, VolumeError> {
        // Docker asks every driver about volumes whose driver it does not know yet.
        let dir = registry_dir(&self.state_dir, engine);
        let volume = ServiceName::parse(name).ok().filter(|name| dir.join(name.as_str()).exists());
        let volume = volume.ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
        Ok(mount_points::engine_path(&self.mount_dir, volume.as_str()))
    }

    /// Notes that a container may have started, so that the next survey inspects all of them.
    pub(super) fn expect_containers(&self) {
        self.mounts.fetch_add(1, Relaxed);
        self.changed.notify_one();
    }

    /// Handles an engine's request to remove a volume.
    pub(super) fn remove(&self, engine: EngineKind, name: &str) -> Result<(), VolumeError> {
        // This validates the name before it becomes part of a path.
        self.path(engine, name)?;
        fs::remove_file(registry_dir(&self.state_dir, engine).join(name))?;
        self.changed.notify_one();

        // Keep the files if the other engine still has the volume.
        if is_registered(&self.state_dir, name) {
            return Ok(());
        }

        // Hold the lock throughout. Removing the last volume also removes the parent mount, which
        // another volume may be about to use.
        let mut inner = self.inner.lock();
        inner.ledger.shown.remove(name);
        inner.ledger.manifests.remove(name);
        if let Some(volume) = inner.files.volumes.remove(name) {
            volume.files.truncate_all();
            mount_points::unmount_volume(&self.mount_dir, name);
        }
        drop(inner);

        // If units use the volume too, it needs a new copy in the kernel.
        self.keep_for_units();
        self.save_ledger();
        Ok(())
    }
}
