//! Decides when to write a snapshot and purge the log that it covers. openraft's own policy is
//! disabled because it counts entries rather than bytes. The same loop tracks the followers'
//! progress, and replaces a damaged snapshot.

use std::time::Duration;

use coffer_core::number::saturate;
use coffer_os::error_chain::chain;
use coffer_os::simulation;
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::machine::{Machine, SnapshotFile, read_view};
use super::members;
use super::network::Peers;
use super::store::LogStore;
use super::types::Types;

/// A snapshot is due after this many bytes have been appended since the last one. This roughly
/// bounds how much log a restart has to read.
const SNAPSHOT_EVERY_BYTES: u64 = 32 << 20;
/// The upper limit on the snapshot interval. A snapshot rewrites the whole state, so for a large
/// state the interval grows to match the state's size.
const SNAPSHOT_EVERY_BYTES_MAX: u64 = 256 << 20;
/// How much of the log to keep on disk after a snapshot covers it, so that a manager that was
/// briefly offline can catch up without a snapshot.
const KEEP_BYTES: u64 = 32 << 20;
/// The number of entries to keep when the log has too many segments.
const KEEP_ENTRIES_MIN: u64 = 1;
/// The number of segments above which the log is purged regardless of its size. This is needed
/// because every restart opens a new segment. The limit grows with the snapshot interval.
const SEGMENTS_MAX: u64 = 4;
/// How often the log's size is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The minimum time between two checks of a snapshot that a follower rejected.
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// Decides from the growth of the log when a snapshot is due.
pub(super) struct SnapshotSchedule {
    segment_bytes: u64,
    /// How many bytes had been appended to the log when the last snapshot was triggered.
    bytes_at_snapshot: u64,
    /// Whether the log had too many segments at the last check.
    is_long: bool,
    is_due: bool,
}

impl SnapshotSchedule {
    /// `unapplied_bytes` is the size of the entries that followed the newest snapshot at startup.
    pub(super) fn new(segment_bytes: u64, unapplied_bytes: u64) -> Self {
        let is_due = unapplied_bytes > SNAPSHOT_EVERY_BYTES;
        Self { segment_bytes, bytes_at_snapshot: 0, is_long: false, is_due }
    }

    /// Takes note of the current sizes of the log and the state.
    fn observe(&mut self, appended_bytes: u64, state_bytes: u64, segments: u64) {
        let interval_bytes = snapshot_interval_bytes(state_bytes);
        let since_snapshot = appended_bytes.saturating_sub(self.bytes_at_snapshot);
        self.is_due |= since_snapshot > interval_bytes;

        // A larger state has a longer interval, which fills more segments.
        let extra_segments = (interval_bytes - SNAPSHOT_EVERY_BYTES) / self.segment_bytes;
        let was_long = self.is_long;
        self.is_long = segments > SEGMENTS_MAX.saturating_add(extra_segments);

        // Take a snapshot when the log first has too many segments, so that it can be purged. Take
        // another after each further `SEGMENTS_MAX` segments of data, because writers can refill
        // the log between two checks.
        let is_refilled = since_snapshot > self.segment_bytes.saturating_mul(SEGMENTS_MAX);
        self.is_due |= self.is_long && (!was_long || is_refilled);
    }
}

/// Returns the snapshot interval, in log bytes, for a state of this size.
fn snapshot_interval_bytes(state_bytes: u64) -> u64 {
    state_bytes.clamp(SNAPSHOT_EVERY_BYTES, SNAPSHOT_EVERY_BYTES_MAX)
}

/// Reads a snapshot that a follower rejected, logs the result, and returns whether to write a new
/// one.
async fn is_damaged(snapshot: SnapshotFile, reason: &str, peers: &Peers) -> bool {
    let ring = peers.keys.ring();
    let cluster = peers.envelope.cluster;
    let verify =
        move || read_view(&snapshot.name, snapshot.folder.as_ref(), &ring, cluster).map(drop);
    let Err(error) = simulation::blocking_or_never(verify).await else {
        tracing::warn!(reason, "another manager rejected a snapshot that is intact here");
        return false;
    };
    tracing::warn!(error = chain(&error), "cannot send this manager's snapshot; writing a new one");
    true
}

/// Exits the process if Raft has failed. A clean stop was requested by this process and needs no
/// action.
fn exit_if_failed(fatal: &Fatal<Types>) {
    if !matches!(fatal, Fatal::Stopped) {
        coffer_os::fail_stop::after_raft_died(&fatal.to_string());
    }
}

/// Triggers snapshots and purges, and tracks the followers' progress, until Raft stops.
pub(super) async fn run_housekeeping(
    raft: Raft<Types, Machine>,
    peers: Peers,
    mut schedule: SnapshotSchedule,
) {
    let log = &peers.log;
    let mut next_verification = Instant::now();
    let mut last_purge_index = 0;
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        // Keep the stored commit index current even when no new entry carries it to disk.
        log.write_committed().await;

        let appended_bytes = log.appended_bytes();
        let state_bytes = peers.views.borrow().state.memory_bytes();
        schedule.observe(appended_bytes, state_bytes, saturate(log.segments()));
        peers.followers.observe(&members::raft_status(&raft));

        // A follower may have rejected the snapshot because the local copy is damaged.
        if Instant::now() >= next_verification
            && let Some((snapshot, reason)) = peers.followers.take_rejection()
        {
            schedule.is_due |= is_damaged(snapshot, &reason, &peers).await;
            next_verification = Instant::now() + VERIFY_INTERVAL;
        }

        if schedule.is_due {
            if let Err(fatal) = raft.trigger().snapshot().await {
                return exit_if_failed(&fatal);
            }
            schedule.bytes_at_snapshot = appended_bytes;
            schedule.is_due = false;
        }

        if let Err(fatal) = purge_log(&raft, log, schedule.is_long, &mut last_purge_index).await {
            return exit_if_failed(&fatal);
        }
    }
}

/// Purges the entries that the newest snapshot covers. Unless the log has too many segments, it
/// keeps the last `KEEP_BYTES`.
async fn purge_log(
    raft: &Raft<Types, Machine>,
    log: &LogStore,
    is_long: bool,
    requested_index: &mut u64,
) -> Result<(), Fatal<Types>> {
    let (snapshot, purged) = {
        // Keep the borrow short, because it blocks Raft's core.
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.clone()?;
        (metrics.snapshot, metrics.purged)
    };

    let mut index = snapshot.map_or(0, |id| id.index().saturating_sub(KEEP_ENTRIES_MIN));
    if !is_long {
        index = index.min(log.index_before_tail(KEEP_BYTES).unwrap_or(0));
    }

    // Only ever raise the purge index. Raft may defer a purge while a manager is lagging, and must
    // not be given a lower index in the meantime.
    if index > *requested_index && index > purged.map_or(0, |id| id.index()) {
        *requested_index = index;
        raft.trigger().purge_log(index).await?;
    }
    Ok(())
}
