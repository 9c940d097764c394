//! Monitors free disk space. While it is low, writes are rejected and reads continue.
//!
//! Rejected writes never reach the Raft log, so an append never fails partway for lack of space.
//! The reserve leaves room for snapshots and for entries that are already in flight.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

/// The disk space that must stay free. It is the size of two log segments and one audit segment,
/// doubled to leave room for a small snapshot.
pub const RESERVE_BYTES: u64 = 160 << 20;
/// The interval between free space checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A monitor for the free space on the state disk. Clones share the same reading.
#[derive(Clone)]
pub struct Space {
    path: Arc<PathBuf>,
    /// The number of free bytes at the last check.
    free: Arc<AtomicU64>,
}

impl Space {
    /// Checks the disk now, and then periodically until the runtime stops.
    pub fn watch(path: PathBuf) -> io::Result<Self> {
        let space = Self { path: Arc::new(path), free: Arc::default() };
        space.refresh()?;
        let monitor = space.clone();
        tokio::spawn(async move { monitor.refresh_forever().await });
        Ok(space)
    }

    async fn refresh_forever(&self) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if let Err(error) = self.refresh() {
                tracing::warn!(%error, "cannot determine the free disk space");
            }
        }
    }

    fn refresh(&self) -> io::Result<()> {
        let disk = rustix::fs::statvfs(self.path.as_path())?;
        self.free.store(disk.f_bavail.saturating_mul(disk.f_frsize), Ordering::Relaxed);
        Ok(())
    }

    /// Returns the number of free bytes at the last check.
    pub fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Returns the number of free bytes if it is below the reserve.
    pub fn free_if_low(&self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed)).filter(|free| *free < RESERVE_BYTES)
    }
}
