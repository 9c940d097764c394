//! A locked manager, whose disk is encrypted under an unlock key that has not been provided yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coffer_audit::RecordedCall;
use coffer_core::keys::unlock::{KeyTextError, UnlockKey};
use coffer_core::limits::{LOCKED_CALLS_KEPT, UNLOCK_PAUSE};
use coffer_manager::{Manager, ManagerError};
use coffer_storage::disk_key::DiskKeyError;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::port::NodePort;
use super::{CallError, Daemon};

/// An error from unlocking a manager. Docker's API turns some messages into Swarm's.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    #[error("This node is not part of a cluster")]
    NotInACluster,
    #[error("cluster is not locked")]
    NotLocked,
    #[error(transparent)]
    Text(#[from] KeyTextError),
    #[error("cluster could not be unlocked: invalid key provided")]
    WrongKey,
    #[error(
        "another unlock key was tried a moment ago: wait {} s and try again",
        UNLOCK_PAUSE.as_secs()
    )]
    TooSoon,
    #[error("cannot listen on the node port")]
    Port(#[source] std::io::Error),
    #[error(transparent)]
    Manager(#[from] ManagerError),
}

/// This node's state while it is locked.
#[derive(Default)]
pub(super) struct LockedNode {
    is_locked: AtomicBool,
    /// Users who recently tried a wrong key. The lock is held during an attempt, so attempts run
    /// one at a time.
    failed_attempts: AsyncMutex<BTreeMap<u32, Instant>>,
    /// Calls received while locked, buffered for the audit log.
    calls: Mutex<VecDeque<RecordedCall>>,
    /// Stops retrying the unlock command.
    pub(super) cancel_command: Notify,
}

impl LockedNode {
    pub(super) fn new(is_locked: bool) -> Self {
        Self { is_locked: AtomicBool::new(is_locked), ..Self::default() }
    }

    pub(super) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Acquire)
    }

    pub(super) fn set(&self, is_locked: bool) {
        self.is_locked.store(is_locked, Ordering::Release);
        if !is_locked {
            self.cancel_command.notify_one();
        }
    }

    /// Returns how much longer this user must wait after a wrong key.
    async fn remaining_delay(&self, user: Option<u32>) -> Duration {
        let failed_attempts = self.failed_attempts.lock().await;
        let failed_at = user.and_then(|user| failed_attempts.get(&user));
        failed_at
            .map_or(Duration::ZERO, |failed_at| UNLOCK_PAUSE.saturating_sub(failed_at.elapsed()))
    }

    fn take_calls(&self) -> VecDeque<RecordedCall> {
        std::mem::take(&mut *self.calls.lock())
    }
}

impl Daemon {
    /// Records a call in the audit log. A locked manager buffers the most recent calls, and a node
    /// outside a cluster has no audit log.
    pub(crate) fn record_call(&self, call: RecordedCall) {
        // Check while holding the mutex, because `unlock` clears the flag before it drains the
        // buffer.
        let mut calls = self.locked.calls.lock();
        if self.locked.is_locked() {
            calls.push_back(call);
            if calls.len() > LOCKED_CALLS_KEPT {
                calls.pop_front();
            }
            return;
        }
        drop(calls);
        if let Ok(manager) = self.manager() {
            manager.audit().record_call(call);
        }
    }

    /// Returns whether this node is locked.
    pub fn is_locked(&self) -> bool {
        self.locked.is_locked()
    }

    /// Unlocks this manager's disk and starts the manager. Returns as soon as the store is open,
    /// without waiting for other managers, so a concurrent leave is not blocked for long.
    ///
    /// `user` is the caller, who is delayed after a wrong key, or `None` for the daemon's owner.
    pub async fn unlock(
        &self,
        text: Zeroizing<String>,
        user: Option<u32>,
    ) -> Result<(), UnlockError> {
        // Sleep before locking, so that other users are not delayed. Parallel attempts by one user
        // are rejected below.
        sleep(self.locked.remaining_delay(user).await).await;
        let mut failed_attempts = self.locked.failed_attempts.lock().await;
        let _guard = self.role_change.lock().await;

        match self.manager() {
            Ok(_) => return Err(UnlockError::NotLocked),
            Err(CallError::Locked) => {}
            Err(_) => return Err(UnlockError::NotInACluster),
        }

        failed_attempts.retain(|_, failed_at| failed_at.elapsed() < UNLOCK_PAUSE);
        if user.is_some_and(|user| failed_attempts.contains_key(&user)) {
            return Err(UnlockError::TooSoon);
        }

        let result = self.open_locked(text).await;
        if let Some(user) = user
            && matches!(result, Err(UnlockError::Text(_) | UnlockError::WrongKey))
        {
            failed_attempts.insert(user, Instant::now());
        }
        let (manager, port) = result?;

        self.start_loaded_manager(manager, port).await;
        self.locked.set(false);
        tracing::info!("unlocked");

        // The audit log is open now, so write the calls that arrived while it was locked.
        if let Ok(manager) = self.manager() {
            for call in self.locked.take_calls() {
                manager.audit().record_call(call);
            }
        }
        Ok(())
    }

    /// Binds the node port, and opens the locked disk with a key. The key is wiped as early as
    /// possible.
    async fn open_locked(
        &self,
        text: Zeroizing<String>,
    ) -> Result<(Manager, NodePort), UnlockError> {
        let key = UnlockKey::parse(&text)?;
        drop(text);

        let port = self.bind_node_port().await.map_err(UnlockError::Port)?;
        let limits = self.config.limits.clone();
        let opened = Manager::open_with(&self.config.state_dir, Some(&key), limits).await;
        drop(key);

        match opened {
            Ok(manager) => Ok((manager.ok_or(UnlockError::NotInACluster)?, port)),
            Err(ManagerError::DiskKey(DiskKeyError::WrongKey)) => {
                tracing::warn!("a wrong unlock key was tried");
                Err(UnlockError::WrongKey)
            }
            Err(error) => Err(error.into()),
        }
    }
}
