//! Monitors the log writers. A write or flush that hangs is reported, and eventually makes the
//! process exit. The monitor uses a monotonic clock and its own thread, so it keeps running when
//! everything else is stuck.
//!
//! In a cluster with several managers, a leader whose disk hangs transfers leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use coffer_core::limits::{DISK_HANGS_AFTER, DISK_LOST_AFTER};
use coffer_os::counters::Histogram;
use coffer_os::simulation;
use tokio::sync::watch;
use tokio::time::sleep;

/// The number of checks per hang timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// A record of whether a writer has a disk operation in progress, and since when. Clones share
/// state.
#[derive(Clone)]
pub struct DiskActivity(Arc<DiskActivityState>);

struct DiskActivityState {
    origin: Instant,
    /// The start of the current operation in nanoseconds since `origin`, plus one. Zero when idle.
    since: AtomicU64,
    flushes: Histogram,
}

impl Default for DiskActivity {
    fn default() -> Self {
        let origin = Instant::now();
        let since = AtomicU64::new(0);
        Self(Arc::new(DiskActivityState { origin, since, flushes: Histogram::default() }))
    }
}

/// A guard that marks a disk operation as in progress.
pub struct BusyGuard<'a>(&'a DiskActivity);

impl DiskActivity {
    /// Marks the start of a disk operation.
    pub fn begin(&self) -> BusyGuard<'_> {
        let since = u64::try_from(self.0.origin.elapsed().as_nanos()).unwrap_or(u64::MAX - 1);
        self.0.since.store(since + 1, Ordering::Relaxed);
        BusyGuard(self)
    }

    /// Returns the histogram of flush durations.
    pub fn flushes(&self) -> &Histogram {
        &self.0.flushes
    }

    /// Returns the start time of the operation in progress, if any.
    fn busy_since(&self) -> Option<Instant> {
        let since = self.0.since.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.0.origin + Duration::from_nanos(since))
    }
}

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.0.since.store(0, Ordering::Relaxed);
    }
}

/// The disk's responsiveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    Responsive,
    /// An operation started at `since` has not returned. New writes are rejected.
    Hangs {
        since: Instant,
    },
}

/// The timeouts for disk operations.
#[derive(Clone, Copy, Debug)]
pub struct DiskTimeouts {
    /// The time after which the disk is considered hung.
    pub hangs_after: Duration,
    /// The time after which the disk is considered lost.
    pub lost_after: Duration,
}

impl Default for DiskTimeouts {
    fn default() -> Self {
        Self { hangs_after: DISK_HANGS_AFTER, lost_after: DISK_LOST_AFTER }
    }
}

/// A handle to the monitor thread. Dropping it stops the thread.
pub struct DiskWatch {
    state: watch::Receiver<DiskState>,
    writers: Vec<(&'static str, DiskActivity)>,
    hangs_after: Duration,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl DiskWatch {
    /// Starts monitoring the writers, each labeled with the name of its log. `on_lost` is called at
    /// most once, when an operation exceeds the `lost_after` timeout.
    pub fn start(
        writers: Vec<(&'static str, DiskActivity)>,
        timeouts: DiskTimeouts,
        on_lost: Box<dyn FnOnce(&'static str, Duration) + Send>,
    ) -> std::io::Result<Self> {
        let (state_sender, state) = watch::channel(DiskState::Responsive);
        // Nothing is sent on this channel. The monitor stops when the sender is dropped.
        let (stop, stopped) = mpsc::channel();
        let mut monitor = Monitor {
            writers: writers.clone(),
            timeouts,
            state_sender,
            on_lost: Some(on_lost),
            checked_at: Instant::now(),
            observed_hang: Duration::ZERO,
        };

        let hangs_after = timeouts.hangs_after;
        let interval = hangs_after / CHECKS_PER_TIMEOUT;

        // A simulation is single-threaded, so it runs the monitor as a task.
        if simulation::simulation().is_some() {
            tokio::spawn(watch_simulated(monitor, interval, stopped));
            return Ok(Self { state, writers, hangs_after, stop: Some(stop), thread: None });
        }

        let run = move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                monitor.check(Instant::now());
            }
        };
        let thread = std::thread::Builder::new().name("disk-watch".into()).spawn(run)?;
        Ok(Self { state, writers, hangs_after, stop: Some(stop), thread: Some(thread) })
    }

    /// Returns the current state. This can be newer than `states`, which is only updated
    /// periodically.
    pub fn state(&self) -> DiskState {
        let since = self.writers.iter().filter_map(|(_, pulse)| pulse.busy_since()).min();
        match since.filter(|since| since.elapsed() >= self.hangs_after) {
            Some(since) => DiskState::Hangs { since },
            None => DiskState::Responsive,
        }
    }

    /// Returns the monitored writers and their labels.
    pub fn writers(&self) -> &[(&'static str, DiskActivity)] {
        &self.writers
    }

    /// Returns a receiver that is notified when the disk's state changes. A leader uses it to step
    /// down when its disk hangs.
    pub fn states(&self) -> watch::Receiver<DiskState> {
        self.state.clone()
    }
}

impl Drop for DiskWatch {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic in that thread has already been reported.
            thread.join().ok();
        }
    }
}

/// Runs the monitor as an async task, for the single-threaded simulation.
async fn watch_simulated(mut monitor: Monitor, interval: Duration, stopped: Receiver<()>) {
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        sleep(interval).await;
        monitor.check(Instant::now());
    }
}

struct Monitor {
    writers: Vec<(&'static str, DiskActivity)>,
    timeouts: DiskTimeouts,
    state_sender: watch::Sender<DiskState>,
    on_lost: Option<Box<dyn FnOnce(&'static str, Duration) + Send>>,
    checked_at: Instant,
    /// How long the current operation has hung while this process was running.
    observed_hang: Duration,
}

impl Monitor {
    /// Publishes the disk's state, based on the oldest operation in progress, and reports the disk
    /// as lost once that has hung for too long.
    fn check(&mut self, now: Instant) {
        // A long gap between checks means that the whole process or machine was paused. That is not
        // the disk's fault, so only a limited part of the gap counts.
        let gap = now.saturating_duration_since(self.checked_at);
        self.checked_at = now;
        self.observed_hang += gap.min(self.timeouts.hangs_after);

        // The start time comes first in each pair, so the minimum is the oldest operation.
        let busy = self.writers.iter().filter_map(|(name, disk)| Some((disk.busy_since()?, *name)));
        let Some((since, name)) = busy.min() else { return self.mark_responsive() };
        let elapsed = now.saturating_duration_since(since);
        if elapsed < self.timeouts.hangs_after {
            return self.mark_responsive();
        }

        let state = DiskState::Hangs { since };
        let is_new_hang = self.state_sender.send_replace(state) != state;
        if is_new_hang {
            // Discard the time that was counted before this hang.
            self.observed_hang = self.timeouts.hangs_after;
            tracing::warn!(
                files = name,
                "the disk has not responded for {} ms: new writes are rejected until it does",
                elapsed.as_millis()
            );
        }

        if self.observed_hang >= self.timeouts.lost_after
            && let Some(on_lost) = self.on_lost.take()
        {
            on_lost(name, elapsed);
        }
    }

    fn mark_responsive(&self) {
        if let DiskState::Hangs { since } = self.state_sender.send_replace(DiskState::Responsive) {
            let elapsed = since.elapsed();
            tracing::warn!(
                "the disk is responding again, after at most {} ms",
                elapsed.as_millis()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_during_a_write_does_not_count_against_the_disk() {
        let activity = DiskActivity::default();
        let _write = activity.begin();
        let mut monitor = Monitor {
            writers: vec![("log", activity.clone())],
            timeouts: DiskTimeouts::default(),
            state_sender: watch::channel(DiskState::Responsive).0,
            on_lost: Some(Box::new(|_, _| ())),
            checked_at: Instant::now(),
            observed_hang: Duration::ZERO,
        };
        let resumed_at = Instant::now() + 2 * DISK_LOST_AFTER;
        for seconds in 0..DISK_LOST_AFTER.as_secs() {
            assert!(monitor.on_lost.is_some(), "gave up {seconds} s after the pause");
            monitor.check(resumed_at + Duration::from_secs(seconds));
        }
        assert!(monitor.on_lost.is_none());
    }
}
