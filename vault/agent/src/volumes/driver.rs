//! The operations that the volume driver offers the engine. `plugin` has its protocol.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use coffer_core::name::ServiceName;
use coffer_core::restarts::docker::DRIVER;
use coffer_fusefs::ram::RamFiles;
use coffer_http::unix::LocalError;
use coffer_runner::ContainerHolder;

use super::{Inner, VolumeError, Volumes, mount_points};

/// How long a mount request waits for files that are about to arrive. The engine itself times out
/// after 30 seconds.
pub(super) const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

impl Volumes {
    /// Mounts a volume in the engine's mount namespace, and returns the directory to give to the
    /// container.
    pub(super) async fn mount(&self, name: &str, engine_pid: i32) -> Result<PathBuf, VolumeError> {
        self.path(name)?;
        let is_available = self.wait_for_files(name, Inner::has, MOUNT_TIMEOUT).await;
        self.mounts.fetch_add(1, Relaxed);
        self.changed.notify_one();

        if !is_available {
            let is_absent = self.inner.lock().is_absent(name);
            let error = if is_absent { VolumeError::NotPlaced } else { VolumeError::NotYet };
            return Err(error(name.to_owned()));
        }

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

    /// Handles the engine's request to create a volume.
    pub(super) fn create(&self, name: &str) -> Result<(), VolumeError> {
        let volume = ServiceName::parse(name).map_err(|_| VolumeError::Name(name.to_owned()))?;
        fs::create_dir_all(&self.registry_dir)?;
        fs::File::create(self.registry_dir.join(volume.as_str()))?.sync_all()?;
        Ok(fs::File::open(&self.registry_dir)?.sync_all()?)
    }

    /// Returns the path at which the engine finds the mounted volume.
    pub(super) fn path(&self, name: &str) -> Result<PathBuf, VolumeError> {
        // The engine asks every driver about volumes whose driver it does not know yet.
        let volume = ServiceName::parse(name).ok();
        let volume = volume.filter(|name| self.registry_dir.join(name.as_str()).exists());
        let volume = volume.ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
        Ok(mount_points::engine_path(&self.mount_dir, volume.as_str()))
    }

    pub(super) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.registry_dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Asks the engine for all containers, running or not, that use this driver's volumes.
    pub(super) async fn containers(&self) -> Result<Vec<ContainerHolder>, LocalError> {
        // An engine that started before this daemon may not list the volumes.
        let mut names = self.names();
        // The engine would wait for a driver that is off.
        if self.serves_docker() {
            names.extend(self.engine.list_volumes(DRIVER).await?);
        }
        self.engine.list_holders(DRIVER, &names).await
    }

    /// Handles the engine's request to remove a volume.
    pub(super) fn remove(&self, name: &str) -> Result<(), VolumeError> {
        self.path(name)?;
        fs::remove_file(self.registry_dir.join(name))?;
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
        self.keep_for_units();
        self.save_ledger();
        Ok(())
    }
}
