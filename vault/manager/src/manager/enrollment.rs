//! Keeps a copy of the unlock key that the unlock command can decrypt, and tests it regularly.
//!
//! When the key changes, the new copy is written, then `disk.key` is replaced, and then the old
//! copy is removed. A crash at any point therefore leaves the copy that `disk.key` needs. This runs
//! beside `super::disk_lock`, so it needs no leader, and a broken command cannot stop a rotation.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use coffer_os::error_chain::chain;
use coffer_os::simulation;
use coffer_storage::dir::Dir;
use coffer_storage::disk_key::{DiskKey, OpenedUnlockKey};
use coffer_storage::unlock_copies;
use tokio::sync::watch;
use tokio::time::sleep;

use super::unlock_command::{UnlockCommand, UnlockCommandError};

/// The state of a manager's encrypted copies of the unlock key.
pub struct Enrollment {
    command: Option<Arc<UnlockCommand>>,
    dir: Arc<dyn Dir>,
    disk_key: Arc<DiskKey>,
    /// The key that the disk is about to be locked under.
    upcoming: watch::Sender<Option<Arc<OpenedUnlockKey>>>,
}

impl Enrollment {
    pub(super) fn new(
        command: Option<Arc<UnlockCommand>>,
        dir: Arc<dyn Dir>,
        disk_key: Arc<DiskKey>,
    ) -> Self {
        if let Some(command) = &command {
            // An earlier outcome may be about another cluster's key with the same version.
            command.latest.send_replace(None);
        }
        Self { command, dir, disk_key, upcoming: watch::Sender::new(None) }
    }

    pub fn has_command(&self) -> bool {
        self.command.is_some()
    }

    /// Returns why the command would not unlock the disk. Returns `None` if it would, if there is
    /// no command, or if autolock is off.
    pub fn problem(&self) -> Option<String> {
        let command = self.command.as_ref()?;
        let version = self.disk_key.unlock_version()?;
        match &*command.latest.borrow() {
            Some(latest) if latest.version >= version => latest.failure.clone(),
            Some(_) | None => Some("its unlock command has not finished yet".to_owned()),
        }
    }

    /// Requests a copy of the key that the disk is about to be locked under.
    pub(super) fn prepare(&self, key: &Arc<OpenedUnlockKey>) {
        self.upcoming.send_replace(Some(Arc::clone(key)));
    }

    /// Reports that `disk.key` has been replaced, so that the old copy can be removed.
    pub(super) fn disk_changed(&self) {
        self.upcoming.send_replace(None);
    }

    /// Waits until the command has succeeded or failed with this version.
    pub(super) async fn wait_for_attempt(&self, version: u32) {
        let Some(command) = &self.command else { return };
        let mut latest = command.latest.subscribe();
        latest
            .wait_for(|attempt| attempt.as_ref().is_some_and(|attempt| attempt.version == version))
            .await
            .ok();
    }

    /// Maintains the copies. Never returns.
    pub(super) async fn maintain(&self) {
        let mut changes = self.upcoming.subscribe();
        let mut enrolling = Box::pin(self.keep_enrolled());
        let mut enrolling_version = None;
        loop {
            // Read this before the disk's version, so that a concurrent change cannot hide the new
            // version from both.
            let upcoming = changes.borrow_and_update().as_ref().map(|key| key.version);
            let version = upcoming.or_else(|| self.disk_key.unlock_version());
            // A slow command keeps running when the disk switches to the key that it is enrolling.
            if version != enrolling_version {
                (enrolling, enrolling_version) = (Box::pin(self.keep_enrolled()), version);
            }
            self.remove_unneeded(upcoming).await;
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = &mut enrolling => {}
            }
        }
    }

    /// Returns the upcoming key, or else the disk's key.
    fn desired_key(&self) -> Option<Arc<OpenedUnlockKey>> {
        let upcoming = self.upcoming.borrow().clone();
        upcoming.or_else(|| self.disk_key.unlock_key().map(Arc::new))
    }

    /// Removes obsolete copies. Without a command that means all of them, because the operator then
    /// expects that only the typed key opens this disk.
    async fn remove_unneeded(&self, upcoming: Option<u32>) {
        let needed = self.disk_key.unlock_version().into_iter().chain(upcoming);
        let versions: Vec<u32> = needed.filter(|_| self.has_command()).collect();
        let dir = Arc::clone(&self.dir);
        let remove = move || unlock_copies::retain(dir.as_ref(), &versions);
        if let Err(error) = simulation::blocking_or_never(remove).await {
            tracing::warn!(%error, "cannot remove an obsolete cluster/unlock-key file");
        }
    }

    /// Enrolls the wanted key, and then keeps testing it. Never returns.
    async fn keep_enrolled(&self) {
        let mut retry_delay = Duration::ZERO;
        while let Some(command) = &self.command
            && let Some(key) = self.desired_key()
        {
            let failure = self.enroll(command, &key).await.err().map(|error| chain(&error));
            retry_delay = if failure.is_some() {
                UnlockCommand::backoff(retry_delay)
            } else {
                Duration::ZERO
            };
            command.record(key.version, failure);
            // Between tests, the key is only in guarded memory.
            drop(key);
            let interval = command.test_interval;
            sleep(if retry_delay.is_zero() { interval } else { retry_delay.min(interval) }).await;
        }
        pending::<()>().await;
    }

    /// Tests the stored copy, and replaces it if it is missing or does not work. The old copy stays
    /// until a new one is verified, because the failure may be a temporary outage.
    async fn enroll(
        &self,
        command: &UnlockCommand,
        locked @ OpenedUnlockKey { key, version }: &OpenedUnlockKey,
    ) -> Result<(), UnlockCommandError> {
        match command.decrypt_stored(Arc::clone(&self.dir), *version).await {
            Ok(stored) if stored.equals(key.expose()) => return Ok(()),
            Err(UnlockCommandError::NoCopy) => {}
            // Keep the message stable while the command continues to fail.
            _ if command.failure().is_some() => {}
            Ok(_) => command.record(*version, Some(chain(&command.wrong_key()))),
            Err(error) => command.record(*version, Some(chain(&error))),
        }
        command.store(Arc::clone(&self.dir), locked).await
    }
}
