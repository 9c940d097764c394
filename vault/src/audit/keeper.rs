//! What waits to be written, and the thread that writes it and drops what is too old. Whoever calls adds a record under a lock;
//! the thread is woken once for all that comes within the time that records may wait.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use vault_core::audit::{DAY_SECS, Log};

use super::aggregate::Aggregator;
use super::chain::Writer;
use super::{Called, Record, Settings};
use crate::os::clock;

/// Records of calls that changed nothing wait at most this long to be written: the bound of their loss.
const GATHER: Duration = Duration::from_secs(1);
/// Or until so many wait.
const GATHER_RECORDS: usize = 1_000;
/// Records that may wait for the writer; past it, callers wait too.
const QUEUE_MAX: usize = 65_536;
/// Of the records that wait, so many are looked at for one that a new call repeats.
const REPEATS_WITHIN: usize = 32;
/// How often an idle audit looks for records that are too old. They stay as much longer, for clocks that differ.
const EXPIRE_EVERY: Duration = Duration::from_hours(1);
/// Calls that changed nothing take this part of what changes may.
const CALLS_SHARE: u64 = 4;

/// Who waits for the disk, and whether for counts that are held back, too.
type Flush = (Sender<()>, bool);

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
    aggregator: Aggregator,
    flushes: Vec<Flush>,
    is_ending: bool,
    has_ended: bool,
}

impl Waiting {
    /// Leaves records to the thread.
    pub(super) fn push(&self, calls: impl IntoIterator<Item = Called>) -> Result<(), Ended> {
        let mut pending = self.pending.lock();
        self.room.wait_while(&mut pending, |p| p.records.len() >= QUEUE_MAX && !p.has_ended);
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

    /// Has the thread write what waits, and end.
    pub(super) fn end(&self) {
        self.pending.lock().is_ending = true;
        self.work.notify_one();
    }
}

impl Pending {
    fn take(&mut self, now_secs: u64, Called { record, key }: Called) {
        let record = record.cut();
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

/// What the writer's thread holds.
pub(super) struct Keeper {
    pub writers: [Writer; 3],
    pub waiting: Arc<Waiting>,
    pub settings: Settings,
}

impl Drop for Keeper {
    /// Also after a panic: nobody waits for a thread that is gone.
    fn drop(&mut self) {
        let mut pending = self.waiting.pending.lock();
        pending.has_ended = true;
        pending.flushes.clear();
        drop(pending);
        self.waiting.room.notify_all();
    }
}

impl Keeper {
    pub(super) fn run(&self) {
        loop {
            let (records, flushes, is_ending) = self.next_round();
            for log in Log::ALL {
                let own: Vec<_> = records.iter().filter(|record| record.log() == log).collect();
                log.of(&self.writers).append(&own);
                self.expire(log);
            }
            for (done, _) in flushes {
                // Whoever asked may be gone.
                done.send(()).ok();
            }
            if is_ending {
                return;
            }
        }
    }

    /// Waits for something to write, then for more of it, and takes it all.
    fn next_round(&self) -> (Vec<Record>, Vec<Flush>, bool) {
        let Waiting { pending, work, room } = &*self.waiting;
        let mut pending = pending.lock();
        work.wait_while_for(&mut pending, |p| p.is_idle(), EXPIRE_EVERY);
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

    fn expire(&self, log: Log) {
        let (Settings { keep_secs, max_bytes, .. }, writer) =
            (&self.settings, log.of(&self.writers));
        let oldest_secs = clock::now().secs().saturating_sub(keep_secs + EXPIRE_EVERY.as_secs());
        self.drop_records(log, writer.older_than(oldest_secs), || {
            format!("older than {} days", keep_secs / DAY_SECS)
        });
        let bytes = if log == Log::Calls { max_bytes / CALLS_SHARE } else { *max_bytes };
        self.drop_records(log, writer.beyond(bytes), || format!("more than {} MiB", bytes >> 20));
    }

    /// That changes or reads go is a record itself, and is on the disk first.
    fn drop_records(&self, log: Log, numbers: RangeInclusive<u64>, why: impl FnOnce() -> String) {
        let (first, last) = numbers.into_inner();
        if first > last {
            return;
        }
        if log != Log::Calls {
            let text = format!("dropped records {first} to {last} of {}: {}", log.name(), why());
            Log::Changes.of(&self.writers).append(&[&Record::notice(clock::now(), text)]);
        }
        log.of(&self.writers).drop_up_to(last);
    }
}
