//! Keeps this manager's disk in sync with the cluster's active unlock key. A pending key is never
//! used here.
//!
//! Turning autolock on generates a new disk key, and atomically encrypts both the new and the old
//! disk key with the unlock key. From then on, the manager needs the unlock key to start. The
//! remaining steps are safe to repeat after a crash: the key and identity files are rewritten, the
//! Raft and audit logs start new segments, the node gets a new TLS key, the Raft log is purged up
//! to a new snapshot, and the old disk key is deleted once nothing needs it.
//!
//! Rotating the unlock key re-encrypts the existing disk keys. Turning autolock off stores the disk
//! keys unencrypted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coffer_core::limits::{DISK_LOCK_TIMEOUT, KEY_AFTER_LOCK_DELAY};
use coffer_core::node::manager_list::ListedManager;
use coffer_core::state::command::{Action, NodeAction};
use coffer_memory::GuardError;
use coffer_os::error_chain::chain;
use coffer_os::{entropy, simulation};
use coffer_pki::Credentials;
use coffer_raft::ProposeError;
use coffer_storage::dir::{Dir, replace, replace_and_wipe};
use coffer_storage::disk_key::{self, DiskKey, DiskKeyChange, try_each_key};
use coffer_storage::keys::KeyChangeError;
use coffer_storage::node::{self, Membership};
use coffer_storage::seal::FileError;
use coffer_storage::{identity, managers, rollovers};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zeroize::Zeroizing;

use super::enrollment::Enrollment;
use super::own_certificate::{self, RenewError};
use super::peer_key::PeerKeyError;
use super::unlock_command::UnlockCommand;
use super::{CallError, Manager, OpenedUnlockKey, ValueError};
use crate::controllers::consensus_stopped;

/// The delay before retrying after a failure.
const RETRY: Duration = Duration::from_millis(200);
/// How long to wait for the log to be purged before trying again.
const PURGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change of the unlock key waits for the unlock command. It is shorter than
/// `DISK_LOCK_TIMEOUT`, so that a command that hangs does not fail the operator's request.
const ENROLLMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long locking an unlocked disk waits for the unlock command. The disk must be locked before
/// the new data key arrives, so this is only a fraction of that delay.
const FIRST_ENROLLMENT_TIMEOUT: Duration = KEY_AFTER_LOCK_DELAY.checked_div(4).unwrap();

/// An error from applying the unlock key to the disk.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error("cannot write this manager's files")]
    Io(#[from] io::Error),
    #[error("cannot allocate memory for keys")]
    Memory(#[from] GuardError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Keys(#[from] KeyChangeError),
    #[error(transparent)]
    PeerKey(#[from] PeerKeyError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the node's key cannot be renewed")]
    Renew(#[from] RenewError),
    #[error("the log still has entries encrypted with the old disk key")]
    LogNotPurged,
    #[error("this manager is stopping")]
    Stopped,
}

/// The keys and progress for locking this manager's disk.
pub struct DiskLock {
    pub dir: Arc<dyn Dir>,
    pub disk_key: Arc<DiskKey>,
    pub enrollment: Enrollment,
    /// The version of the autolock setting that has been applied to the disk.
    followed: watch::Sender<u32>,
    /// Whether the node's key was renewed since the disk was locked.
    has_renewed: AtomicBool,
    /// Serializes changes to the node's certificate and key. Holds any new credentials that are
    /// already in the node's record but have not been written to disk yet.
    pub renewing: Mutex<Option<Arc<Credentials>>>,
}

impl DiskLock {
    pub fn new(
        dir: &Arc<dyn Dir>,
        disk_key: &Arc<DiskKey>,
        command: Option<Arc<UnlockCommand>>,
    ) -> Self {
        Self {
            dir: Arc::clone(dir),
            disk_key: Arc::clone(disk_key),
            enrollment: Enrollment::new(command, Arc::clone(dir), Arc::clone(disk_key)),
            followed: watch::Sender::new(0),
            has_renewed: AtomicBool::new(false),
            renewing: Mutex::new(None),
        }
    }

    /// Returns the latest version of the autolock setting that was applied to the disk, or 0 before
    /// the first check.
    pub fn applied_version(&self) -> u32 {
        *self.followed.borrow()
    }

    /// Waits until this version of the autolock setting, or a later one, has been applied to the
    /// disk. Returns `false` on a timeout.
    pub(crate) async fn wait_for_version(&self, version: u32) -> bool {
        let mut followed = self.followed.subscribe();
        let followed = followed.wait_for(|followed| *followed >= version);
        timeout(DISK_LOCK_TIMEOUT, followed).await.is_ok_and(|followed| followed.is_ok())
    }

    /// Returns whether any data is still encrypted under a disk key that was once stored
    /// unencrypted.
    pub fn has_older_keys(&self) -> bool {
        self.disk_key.oldest_stored() < self.disk_key.newest()
    }

    /// Writes the disk key file and then switches to the new keys.
    fn change(&self, change: DiskKeyChange) -> io::Result<()> {
        replace_and_wipe(self.dir.as_ref(), disk_key::NAME, &change.file)?;
        self.disk_key.apply(change);
        self.enrollment.disk_changed();
        Ok(())
    }

    /// Writes the node's certificate and key. The caller must hold `renewing`.
    pub(crate) fn write_identity(&self, credentials: &Credentials) -> io::Result<()> {
        let file = identity::to_file(credentials, self.disk_key.expose(), entropy::random());
        replace_and_wipe(self.dir.as_ref(), identity::NAME, &file)
    }

    /// Signs the node's next key with its current key and stores the signature, so that nodes that
    /// are offline now can verify the change later. Call this before the new key is used.
    pub(crate) fn roll_over(
        &self,
        membership: Membership,
        next: &Credentials,
    ) -> Result<(), RenewError> {
        let in_use = self.read_identity()?;
        Ok(rollovers::append(self.dir.as_ref(), membership, &in_use.key, &next.key)?)
    }

    /// Reads the list of managers that this one received when it joined.
    pub fn read_managers(&self, context: &[u8]) -> Vec<ListedManager> {
        let parse = |file: Vec<u8>| {
            try_each_key(&self.disk_key, |key| managers::parse(key, context, &file)).ok()
        };
        let trusted = self.dir.read(managers::NAME).ok().and_then(parse);
        trusted.map_or_else(Vec::new, |trusted| trusted.managers)
    }

    /// Reads the node's certificate and key. The caller must hold `renewing`.
    pub fn read_identity(&self) -> Result<Credentials, RenewError> {
        let file = Zeroizing::new(self.dir.read(identity::NAME)?);
        Ok(try_each_key(&self.disk_key, |key| identity::parse(key, &file))?)
    }

    /// Reads a file that is encrypted under any of the disk keys.
    fn read<T>(
        &self,
        name: &str,
        parse: impl Fn(&[u8; 32], &[u8]) -> Result<T, FileError>,
    ) -> Result<T, FollowError> {
        let file = Zeroizing::new(self.dir.read(name)?);
        Ok(try_each_key(&self.disk_key, |key| parse(key, &file))?)
    }
}

/// Keeps the disk in sync with the unlock key until consensus stops.
pub async fn sync_disk_lock(manager: Arc<Manager>) {
    let enrollment = &manager.disk_lock().enrollment;
    tokio::select! {
        biased;
        () = run_sync_loop(&manager) => {}
        () = enrollment.maintain() => {}
    }
}

async fn run_sync_loop(manager: &Arc<Manager>) {
    let mut views = manager.consensus().views();
    loop {
        let version = match Box::pin(apply_autolock(manager)).await {
            Ok(version) => version,
            Err(
                FollowError::Stopped | FollowError::Call(CallError::Propose(ProposeError::Stopped)),
            ) => return,
            Err(error) => {
                tracing::debug!(error = %chain(&error), "cannot apply the autolock setting yet; retrying");
                sleep(RETRY).await;
                continue;
            }
        };
        manager.disk_lock().followed.send_replace(version);
        if views.wait_for(|view| view.state.lock_version() != version).await.is_err() {
            return;
        }
    }
}

/// Applies the current autolock setting to the disk, and returns the setting's version. This needs
/// an up-to-date view, because the state passes through every past setting while the log is
/// replayed.
async fn apply_autolock(manager: &Arc<Manager>) -> Result<u32, FollowError> {
    let view = manager.read().await?;
    let version = view.state.lock_version();
    let Some(cluster) = view.state.cluster() else { return Ok(version) };

    let DiskLock { disk_key, enrollment, .. } = manager.disk_lock();
    let deadline = Instant::now() + ENROLLMENT_TIMEOUT;
    match manager.open_active_unlock_key(cluster)?.map(Arc::new) {
        Some(active) if !disk_key.is_locked() => {
            enrollment.prepare(&active);
            let early_deadline = Instant::now() + FIRST_ENROLLMENT_TIMEOUT;
            wait_for_enrollment(manager, version, early_deadline).await?;

            // Unlike the other changes, locking replaces the disk key and rewrites the identity
            // file, so a certificate renewal must not run at the same time.
            let _guard = manager.disk_lock().renewing.lock().await;
            in_background(manager, move |manager| lock(manager, &active)).await?;
            tracing::info!("autolock is on: this manager's disk is locked");
        }
        Some(active) if !disk_key.is_locked_under(&active.key) => {
            enrollment.prepare(&active);
            wait_for_enrollment(manager, version, deadline).await?;
            in_background(manager, move |manager| relock(manager, &active)).await?;
            tracing::warn!(
                "the unlock key was rotated: this manager's disk now requires the new key"
            );
        }
        None if disk_key.is_locked() => {
            in_background(manager, unlock).await?;
            tracing::info!("autolock is off: this manager's disk key is stored unencrypted");
        }
        Some(_) | None => {}
    }

    retire_old_keys(manager).await?;

    if disk_key.is_locked() {
        // Give the unlock command time to store its copy of the key, so that a restart is safe by
        // the time the operator's request returns. Stop waiting if the setting changes again.
        let mut views = manager.consensus().views();
        tokio::select! {
            biased;
            waited = wait_for_enrollment(manager, version, deadline) => waited?,
            _ = views.wait_for(|view| view.state.lock_version() != version) => {}
        }
    }
    Ok(version)
}

/// Waits until the unlock command has been tried with this version, or until the deadline. Fails if
/// the manager stops first, so that the disk keeps the key that it has a copy of.
async fn wait_for_enrollment(
    manager: &Manager,
    version: u32,
    deadline: Instant,
) -> Result<(), FollowError> {
    let mut leadership = manager.consensus().watch_is_leader();
    tokio::select! {
        biased;
        () = manager.disk_lock().enrollment.wait_for_attempt(version) => Ok(()),
        () = consensus_stopped(&mut leadership) => Err(FollowError::Stopped),
        () = sleep_until(deadline) => Ok(()),
    }
}

/// Runs file I/O on a blocking thread.
async fn in_background(
    manager: &Arc<Manager>,
    work: impl FnOnce(&Manager) -> Result<(), FollowError> + Send + 'static,
) -> Result<(), FollowError> {
    let manager = Arc::clone(manager);
    let result = simulation::blocking(move || work(&manager)).await;
    result.map_err(|_| FollowError::Stopped)?
}

fn lock(manager: &Manager, active: &OpenedUnlockKey) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    let unlock_key = Some((&active.key, active.version));
    let fill = |bytes: &mut [u8]| entropy::fill(bytes);
    let change =
        locking.disk_key.prepare_change(unlock_key, Some(&fill), &mut entropy::random::<24>)?;
    locking.change(change)?;
    locking.has_renewed.store(false, Ordering::Relaxed);
    manager.consensus().log_renewal().request();
    manager.audit().switch_disk_key();
    write_small_files(manager)
}

/// Rewrites the keyring, peer key, node and identity files under the newest disk key.
fn write_small_files(manager: &Manager) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    manager.keys().rewrite()?;
    manager.reseal_peer_keys()?;
    let key = locking.disk_key.expose();
    let membership = locking.read(node::NAME, Membership::parse)?;
    let file = membership.to_file(key, entropy::random());
    replace(locking.dir.as_ref(), node::NAME, &file)?;
    let credentials = locking.read(identity::NAME, identity::parse)?;
    Ok(locking.write_identity(&credentials)?)
}

fn relock(manager: &Manager, active: &OpenedUnlockKey) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    let unlock_key = Some((&active.key, active.version));
    let change = locking.disk_key.prepare_change(unlock_key, None, &mut entropy::random::<24>)?;
    Ok(locking.change(change)?)
}

fn unlock(manager: &Manager) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    let change = locking.disk_key.prepare_change(None, None, &mut entropy::random::<24>)?;
    Ok(locking.change(change)?)
}

/// Moves all data from the older disk keys to the newest one, and deletes the keys that are no
/// longer needed. It is safe to restart at any point.
async fn retire_old_keys(manager: &Arc<Manager>) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    if !locking.has_older_keys() {
        return Ok(());
    }

    // The identity file is among these, so a renewal must not write it at the same time.
    {
        let _guard = locking.renewing.lock().await;
        in_background(manager, write_small_files).await?;
    }

    if !is_old_log_purged(manager) {
        if !locking.has_renewed.load(Ordering::Relaxed) {
            // Replace the node's TLS key, because it was protected only by a disk key that was
            // stored unencrypted.
            own_certificate::renew(manager).await?;
            locking.has_renewed.store(true, Ordering::Relaxed);
        }
        purge_old_log(manager).await?;
    }

    in_background(manager, remove_unused_keys).await
}

/// Deletes the disk keys that neither the Raft log nor the audit log still needs.
fn remove_unused_keys(manager: &Manager) -> Result<(), FollowError> {
    let locking = manager.disk_lock();
    let newest = locking.disk_key.newest();
    let log_key = manager.consensus().oldest_disk_key().unwrap_or(newest);
    let audit_key = manager.audit().oldest_disk_key().unwrap_or(newest);
    let oldest = log_key.min(audit_key);
    if oldest > locking.disk_key.oldest_stored() {
        let removal =
            locking.disk_key.prepare_removal_before(oldest, &mut entropy::random::<24>)?;
        locking.change(removal)?;
    }
    Ok(())
}

fn is_old_log_purged(manager: &Manager) -> bool {
    let newest = manager.disk_lock().disk_key.newest();
    manager.consensus().oldest_disk_key().is_none_or(|oldest| oldest == newest)
}

/// Purges the log entries that are encrypted under an older disk key.
async fn purge_old_log(manager: &Manager) -> Result<(), FollowError> {
    let consensus = manager.consensus();
    // Write an empty entry to the new segment first. Purging always keeps the last entry that a
    // snapshot covers, so that entry must not be in an old segment.
    manager.act(Action::Node(NodeAction::Report(Vec::new()))).await?;
    manager.read().await?;
    consensus.snapshot_now().await.map_err(CallError::from)?;
    consensus.purge_behind_snapshot().await.map_err(CallError::from)?;
    let deadline = Instant::now() + PURGE_TIMEOUT;
    while !is_old_log_purged(manager) {
        if Instant::now() > deadline {
            return Err(FollowError::LogNotPurged);
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
