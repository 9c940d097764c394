//! A locked manager: its disk is under the unlock key, and nobody has given it yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coffer_audit::Called;
use coffer_core::keys::unlock::{KeyTextError, UnlockKey};
use coffer_core::limits::{LOCKED_CALLS_KEPT, UNLOCK_PAUSE};
use coffer_manager::{Manager, ManagerError};
use coffer_storage::diskkey::DiskKeyError;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::{CallError, Daemon};

/// Why a manager stays locked, or was not locked. Swarm's texts, where Swarm has one.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    #[error("This node is not part of a swarm")]
    NotInACluster,
    #[error("swarm is not locked")]
    NotLocked,
    #[error(transparent)]
    Text(#[from] KeyTextError),
    #[error("swarm could not be unlocked: invalid key provided")]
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

/// What is known of this node while it is locked.
pub(super) struct LockedNode {
    is_locked: AtomicBool,
    /// Users who tried a wrong key a moment ago. Held while a key is tried: one at a time.
    tried: AsyncMutex<BTreeMap<u32, Instant>>,
    /// Calls that came meanwhile, for the audit.
    calls: Mutex<VecDeque<Called>>,
}

impl LockedNode {
    pub(super) fn new(is_locked: bool) -> Self {
        let (tried, calls) = (AsyncMutex::default(), Mutex::new(VecDeque::new()));
        Self { is_locked: AtomicBool::new(is_locked), tried, calls }
    }

    pub(super) fn is_locked(&self) -> bool {
        self.is_locked.load(Ordering::Acquire)
    }

    pub(super) fn set(&self, is_locked: bool) {
        self.is_locked.store(is_locked, Ordering::Release);
    }

    /// How long this user has to wait after a wrong key.
    async fn pause_left(&self, user: Option<u32>) -> Duration {
        let tried = self.tried.lock().await;
        let wrong = user.and_then(|user| tried.get(&user));
        wrong.map_or(Duration::ZERO, |at| UNLOCK_PAUSE.saturating_sub(at.elapsed()))
    }

    fn take_calls(&self) -> VecDeque<Called> {
        std::mem::take(&mut *self.calls.lock())
    }
}

impl Daemon {
    /// Gives a call to the audit. A locked manager remembers the newest ones until it can; without a cluster there is no audit.
    pub(crate) fn record_call(&self, called: Called) {
        // Asked under the lock: whoever unlocks takes the calls after it has said so.
        let mut calls = self.locked.calls.lock();
        if self.locked.is_locked() {
            calls.push_back(called);
            if calls.len() > LOCKED_CALLS_KEPT {
                calls.pop_front();
            }
            return;
        }
        drop(calls);
        if let Ok(manager) = self.manager() {
            manager.audit().called(called);
        }
    }

    /// Whether this node is locked.
    pub fn is_locked(&self) -> bool {
        self.locked.is_locked()
    }

    /// Opens this manager's disk with the unlock key, and takes up what it belongs to. Done once the store
    /// is open: it never waits for other managers, and whoever leaves meanwhile waits for no longer. `user` is who gives
    /// it, and waits here for a moment after a wrong one; none for who runs this daemon.
    pub async fn unlock(
        &self,
        text: Zeroizing<String>,
        user: Option<u32>,
    ) -> Result<(), UnlockError> {
        // Nobody else is held up by that. Who gives several keys at once is refused below.
        sleep(self.locked.pause_left(user).await).await;
        let mut tried = self.locked.tried.lock().await;
        let _alone = self.founding.lock().await;
        match self.manager() {
            Ok(_) => return Err(UnlockError::NotLocked),
            Err(CallError::Locked) => {}
            Err(_) => return Err(UnlockError::NotInACluster),
        }
        tried.retain(|_, at| at.elapsed() < UNLOCK_PAUSE);
        if user.is_some_and(|user| tried.contains_key(&user)) {
            return Err(UnlockError::TooSoon);
        }
        let mut was_wrong = || {
            if let Some(user) = user {
                tried.insert(user, Instant::now());
            }
        };
        let key = UnlockKey::parse(&text).inspect_err(|_| was_wrong())?;
        drop(text);
        let port = self.bind_node_port().await.map_err(UnlockError::Port)?;
        let limits = self.config.limits.clone();
        let opened = Manager::open_with(&self.config.state_dir, Some(&key), limits).await;
        drop(key);
        let manager = match opened {
            Ok(manager) => manager.ok_or(UnlockError::NotInACluster)?,
            Err(ManagerError::DiskKey(DiskKeyError::WrongKey)) => {
                was_wrong();
                tracing::warn!("a wrong unlock key was tried");
                return Err(UnlockError::WrongKey);
            }
            Err(other) => return Err(other.into()),
        };
        self.start_found_manager(manager, port).await;
        self.locked.set(false);
        tracing::info!("unlocked");
        if let Ok(manager) = self.manager() {
            for called in self.locked.take_calls() {
                manager.audit().called(called);
            }
        }
        Ok(())
    }
}
