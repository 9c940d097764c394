//! The records that wait to be written. Whoever calls adds one under a lock; the writing thread is
//! woken once for all that come within the time that records may wait.

use std::io;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use coffer_os::clock;
use parking_lot::{Condvar, Mutex};

use super::aggregate::Aggregator;
use super::{Called, Record};

/// Records of calls that changed nothing wait at most this long to be written: the bound of their loss.
const GATHER: Duration = Duration::from_secs(1);
/// Or until so many wait.
const GATHER_RECORDS: usize = 1_000;
/// Records that may wait for the writer; past it, callers wait too.
const QUEUE_MAX: usize = 65_536;
/// Of the records that wait, so many are looked at for one that a new call repeats.
const REPEATS_WITHIN: usize = 32;

/// Who waits for the disk, and whether for counts that are held back, too.
pub(super) type Flush = (Sender<()>, bool);

/// The audit's thread has ended.
pub(super) struct Ended;

/// What callers and the writing thread share.
#[derive(Default)]
pub(super) struct Waiting {
    pending: Mutex<Pending>,
    /// Tells the thread that there is something to do.
    work: Condvar,
    /// Tells callers that there is room again, or never will be.
    room: Condvar,
}

#[derive(Default)]
struct Pending {
    /// What is not on its way to the disk yet.
    records: Vec<Record>,
    /// For each log, the last entry of Raft that its files had at the start.
    exported: Option<[u64; 3]>,
    /// What came before that was known.
    early: Vec<Called>,
    aggregator: Aggregator,
    flushes: Vec<Flush>,
    is_ending: bool,
    has_ended: bool,
}

impl Waiting {
    /// Leaves records to the thread.
    pub(super) fn push(&self, calls: impl IntoIterator<Item = Called>) -> Result<(), Ended> {
        let mut pending = self.pending.lock();
        self.room.wait_while(&mut pending, |p| {
            p.records.len() + p.early.len() >= QUEUE_MAX && !p.has_ended
        });
        if pending.has_ended {
            return Err(Ended);
        }
        let (was_idle, now_secs) = (pending.is_idle(), clock::now().secs());
        calls.into_iter().for_each(|called| pending.take(now_secs, called));
        if was_idle && !pending.is_idle() || pending.is_urgent() {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Returns once everything recorded so far is on the disk.
    pub(super) fn flush(&self, with_counts: bool) -> io::Result<()> {
        let (sender, flushed) = mpsc::channel();
        let mut pending = self.pending.lock();
        if pending.has_ended {
            drop(sender);
        } else {
            pending.flushes.push((sender, with_counts));
            self.work.notify_one();
        }
        drop(pending);
        flushed.recv().map_err(|_| io::Error::other("the audit has ended"))
    }

    /// Takes the last entry of Raft that each log has on the disk, and with it the records that waited for that.
    pub(super) fn begin(&self, exported: [u64; 3]) {
        let mut pending = self.pending.lock();
        pending.exported = Some(exported);
        let now_secs = clock::now().secs();
        for called in std::mem::take(&mut pending.early) {
            pending.take(now_secs, called);
        }
        self.room.notify_all();
    }

    /// Waits for something to write, then for more of it, and takes it all.
    pub(super) fn next_round(&self, idle_max: Duration) -> (Vec<Record>, Vec<Flush>, bool) {
        let Self { pending, work, room } = self;
        let mut pending = pending.lock();
        work.wait_while_for(&mut pending, |p| p.is_idle(), idle_max);
        work.wait_while_for(&mut pending, |p| !p.is_urgent(), GATHER);
        let all = pending.is_ending || pending.flushes.iter().any(|(_, with_counts)| *with_counts);
        // As many again are likely, and a list that grows is copied and wiped each time.
        let next = Vec::with_capacity(pending.records.len().min(2 * GATHER_RECORDS));
        let mut records = std::mem::replace(&mut pending.records, next);
        records.extend(pending.aggregator.take(clock::now().secs(), all));
        let (flushes, is_ending) = (std::mem::take(&mut pending.flushes), pending.is_ending);
        drop(pending);
        room.notify_all();
        (records, flushes, is_ending)
    }

    /// Wakes all who wait, because the thread is gone.
    pub(super) fn close(&self) {
        let mut pending = self.pending.lock();
        pending.has_ended = true;
        pending.flushes.clear();
        self.room.notify_all();
    }

    /// Has the thread write what waits, and end.
    pub(super) fn end(&self) {
        self.pending.lock().is_ending = true;
        self.work.notify_one();
    }
}

impl Pending {
    fn take(&mut self, now_secs: u64, Called { record, key }: Called) {
        let record = record.cut();
        let Some(exported) = &self.exported else { return self.early.push(Called { record, key }) };
        // Entries are applied again after a restart.
        if (1..=*record.log().of(exported)).contains(&record.index) {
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
        self.is_ending || !self.flushes.is_empty() || self.records.len() >= GATHER_RECORDS
    }

    fn is_idle(&self) -> bool {
        self.records.is_empty() && !self.is_urgent() && self.aggregator.is_empty()
    }
}
