//! The queue of records waiting to be written. Callers add records under a lock, and the writer
//! thread is woken once per batch.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use coffer_core::audit::attribution::Attribution;
use coffer_core::state::State as ClusterState;
use coffer_core::state::command::Actor;
use coffer_os::clock;
use parking_lot::{Condvar, Mutex};

use super::aggregate::Aggregator;
use super::repeats::{ReadAllowance, ReadKey, ReadKind, RepeatCounter};
use super::{Record, RecordedCall};

/// The maximum time for which the record of a read-only call is buffered. This bounds how much a
/// crash can lose.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A batch is written early once it has this many records.
const BATCH_RECORDS: usize = 1_000;
/// The queue's capacity. Callers block when it is full.
const QUEUE_MAX: usize = 65_536;
/// How many recently queued records are searched for a duplicate of a new call.
const REPEATS_WITHIN: usize = 32;

/// A request to be notified once everything recorded so far is on disk.
pub(super) struct Flush {
    pub done: Sender<()>,
    /// Whether to also write the records held back by the rate limit.
    with_counts: bool,
}

/// The writer thread's next work.
pub(super) struct Round {
    pub records: Vec<Record>,
    pub flushes: Vec<Flush>,
    pub is_ending: bool,
}

/// The error returned once the writer thread has exited.
pub(super) struct QueueClosed;

/// The queue shared by callers and the writer thread.
#[derive(Default)]
pub(super) struct RecordQueue {
    /// The Unix time against which the writer measures the age of records.
    pub trusted_secs: AtomicU64,
    /// The source of the names in sinks, once the manager has started.
    pub(super) latest_state: OnceLock<Box<dyn Fn() -> ClusterState + Send + Sync>>,
    pending: Mutex<QueueState>,
    /// Wakes the writer thread when there is work.
    work: Condvar,
    /// Wakes callers when the queue has room or is closed.
    has_space: Condvar,
}

#[derive(Default)]
struct QueueState {
    /// Records that the writer has not picked up yet.
    records: Vec<Record>,
    /// For each log, the last Raft index that was on disk at startup.
    exported: Option<[u64; 3]>,
    /// Calls that arrived while the logs were still loading, before `exported` was set.
    early: Vec<RecordedCall>,
    aggregator: Aggregator,
    repeats: RepeatCounter,
    flushes: Vec<Flush>,
    is_ending: bool,
    has_ended: bool,
}

impl RecordQueue {
    /// Queues records for the writer thread.
    pub(super) fn push(
        &self,
        calls: impl IntoIterator<Item = RecordedCall>,
    ) -> Result<(), QueueClosed> {
        let mut pending = self.pending.lock();
        self.has_space.wait_while(&mut pending, |state| {
            state.records.len() + state.early.len() >= QUEUE_MAX && !state.has_ended
        });
        if pending.has_ended {
            return Err(QueueClosed);
        }
        let was_idle = pending.is_idle();
        let now_secs = clock::now().secs();
        calls.into_iter().for_each(|call| pending.enqueue(now_secs, call));
        if was_idle && !pending.is_idle() || pending.is_urgent() {
            self.work.notify_one();
        }
        Ok(())
    }

    pub(super) fn allow_repeats(
        &self,
        key: ReadKey,
        actor: &Actor,
        allowance: Option<ReadAllowance>,
    ) {
        let mut pending = self.pending.lock();
        if pending.is_idle() {
            self.work.notify_one();
        }
        let replaced = pending.repeats.open(key, actor, allowance, clock::now().secs());
        pending.records.extend(replaced);
    }

    pub(super) fn count_repeat(
        &self,
        key: &ReadKey,
        actor: &Actor,
        attribute: impl FnOnce() -> Option<Attribution>,
    ) -> ReadKind {
        let mut pending = self.pending.lock();
        if pending.has_ended {
            return ReadKind::First;
        }
        pending.repeats.count(key, clock::now(), actor, attribute)
    }

    /// Waits until everything recorded so far is on disk.
    pub(super) fn flush(&self, with_counts: bool) -> io::Result<()> {
        let (sender, flushed) = mpsc::channel();
        let mut pending = self.pending.lock();
        if pending.has_ended {
            drop(sender);
        } else {
            pending.flushes.push(Flush { done: sender, with_counts });
            self.work.notify_one();
        }
        drop(pending);
        flushed.recv().map_err(|_| io::Error::other("the audit log has shut down"))
    }

    /// Sets the last Raft index that each log has on disk, and processes the calls that arrived
    /// earlier.
    pub(super) fn begin(&self, exported: [u64; 3]) {
        let mut pending = self.pending.lock();
        pending.exported = Some(exported);
        let now_secs = clock::now().secs();
        for call in std::mem::take(&mut pending.early) {
            pending.enqueue(now_secs, call);
        }
        self.has_space.notify_all();
    }

    /// Waits for work, gives a batch time to accumulate, and returns it. If no work arrives within
    /// `idle_max`, the round may be empty, which lets an idle writer drop expired records.
    pub(super) fn next_round(&self, idle_max: Duration) -> Round {
        let mut pending = self.pending.lock();
        self.work.wait_while_for(&mut pending, |state| state.is_idle(), idle_max);
        self.work.wait_while_for(&mut pending, |state| !state.is_urgent(), FLUSH_INTERVAL);

        // Preallocate for a batch of similar size, because a growing vector is copied and wiped on
        // each reallocation.
        let buffer = Vec::with_capacity(pending.records.len().min(2 * BATCH_RECORDS));
        let mut records = std::mem::replace(&mut pending.records, buffer);
        let flushes = std::mem::take(&mut pending.flushes);
        let is_ending = pending.is_ending;

        // A shutdown, or a flush that asks for them, releases the records that the rate limit is
        // holding back.
        let release_all = is_ending || flushes.iter().any(|flush| flush.with_counts);
        let now_secs = clock::now().secs();
        records.extend(pending.aggregator.take_ready(now_secs, release_all));

        records.extend(pending.repeats.take_closed(now_secs, is_ending));
        // A reader is waiting, so also write the counts of windows that are still open.
        if !flushes.is_empty() {
            records.extend(pending.repeats.take_early(now_secs));
        }

        drop(pending);
        self.has_space.notify_all();
        Round { records, flushes, is_ending }
    }

    /// Wakes all waiters after the writer thread has exited.
    pub(super) fn close(&self) {
        let mut pending = self.pending.lock();
        pending.has_ended = true;
        pending.flushes.clear();
        self.has_space.notify_all();
    }

    /// Asks the writer thread to drain the queue and exit.
    pub(super) fn request_shutdown(&self) {
        self.pending.lock().is_ending = true;
        self.work.notify_one();
    }
}

impl QueueState {
    fn enqueue(&mut self, now_secs: u64, RecordedCall { record, key }: RecordedCall) {
        let record = record.truncate();
        let Some(exported) = &self.exported else {
            return self.early.push(RecordedCall { record, key });
        };
        // Skip entries that are replayed after a restart.
        if (1..=*record.log().select(exported)).contains(&record.index) {
            return;
        }
        let recent =
            self.records.iter_mut().rev().take(if record.index == 0 { REPEATS_WITHIN } else { 0 });
        match { recent }.find(|earlier| record.repeats(earlier)) {
            Some(earlier) => earlier.times = earlier.times.saturating_add(record.times),
            None => self.records.extend(self.aggregator.admit(now_secs, key, record)),
        }
    }

    fn is_urgent(&self) -> bool {
        self.is_ending || !self.flushes.is_empty() || self.records.len() >= BATCH_RECORDS
    }

    fn is_idle(&self) -> bool {
        self.records.is_empty()
            && !self.is_urgent()
            && self.aggregator.is_empty()
            && self.repeats.is_empty()
    }
}
