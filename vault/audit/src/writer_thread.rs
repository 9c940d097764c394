//! The writer thread, which loads the logs at startup, writes queued records and drops expired
//! ones.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use coffer_core::audit::ClusterAction;
use coffer_core::audit::{DAY_SECS, Log};
use coffer_os::clock;
use coffer_storage::log::LogError;
use parking_lot::Mutex;

use super::chain::Writer;
use super::files::{AuditDirectory, Files, FilesCell, io_error};
use super::pacing::Pacer;
use super::queue::{RecordQueue, Round};
use super::rescue::RescueLog;
use super::sink::{self, Source};
use super::{Record, Settings};

/// How often an idle writer checks for expired records. Records are also kept this much longer, to
/// allow for clock skew.
const EXPIRE_EVERY: Duration = Duration::from_hours(1);
/// The calls log's size limit is the changes log's limit divided by this number.
const CALLS_SHARE: u64 = 4;

/// A guard that wakes all waiters when the writer thread exits, even on a panic.
pub(super) struct WriterGuard {
    pub queue: Arc<RecordQueue>,
    pub files: Arc<FilesCell>,
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.files.set(None);
        self.queue.close();
    }
}

/// The state of the writer thread.
pub(super) struct WriterThread {
    writers: [Writer; 3],
    /// The rescue log for each log that has ever been full.
    rescues: BTreeMap<Log, RescueLog>,
    audit_dir: AuditDirectory,
    settings: Settings,
    guard: WriterGuard,
    pacer: Arc<Mutex<Pacer>>,
}

impl WriterThread {
    /// Loads all logs, starts the sinks and unblocks readers.
    pub(super) fn open(
        audit_dir: AuditDirectory,
        settings: Settings,
        guard: WriterGuard,
    ) -> Result<Self, LogError> {
        // Only changes are paced. Go by the file that a record is in, because `Record::log` would
        // mistake a decoded logout for a change.
        let mut pacer = Pacer::new(&settings);
        let mut add_to_pacer = |log, record: &Record| {
            if log == Log::Changes {
                // A loaded record is not new, so it does not use up its caller's pace.
                pacer.add(record, false);
            }
        };

        // Find the last Raft index in each log, so that replayed entries are not recorded again.
        let last_indexes = <[Cell<u64>; 3]>::default();
        let mut open_log = |log: Log| {
            audit_dir.open(log, &mut |record| {
                add_to_pacer(log, record);
                log.select(&last_indexes).update(|last| last.max(record.index));
            })
        };
        let writers = [open_log(Log::Changes)?, open_log(Log::Reads)?, open_log(Log::Calls)?];

        // Only a log that has been full has a rescue log. The thread keeps its writer, and readers
        // share its chain.
        let mut rescues = BTreeMap::new();
        let rescued = <[OnceLock<_>; 3]>::default();
        for log in Log::ALL {
            if audit_dir.has_rescued(log)? {
                let max_bytes = size_limit(log, &settings);
                let mut visit = |record: &Record| add_to_pacer(log, record);
                let rescue = RescueLog::open(&audit_dir, log, max_bytes, &mut visit)?;
                log.select(&rescued).get_or_init(|| Arc::clone(&rescue.writer.chain));
                rescues.insert(log, rescue);
            }
        }

        let chains = writers.each_ref().map(|writer| Arc::clone(&writer.chain));
        let source = Source {
            chains: chains.clone(),
            queue: Arc::clone(&guard.queue),
            dir: Arc::clone(&audit_dir.location.dir),
            has_names: settings.sinks_get_names,
            started_at: Instant::now(),
        };
        let sinks = sink::start(source, &settings.sinks, &|text| {
            write_notice(&writers, ClusterAction::Other, text);
        });
        let sinks = sinks.map_err(io_error("starting the sinks of"))?;

        // Admit the calls that were queued during the load, and then unblock the readers.
        guard.queue.begin(last_indexes.map(Cell::into_inner));
        let pacer = Arc::new(Mutex::new(pacer));
        guard.files.set(Some(Files { chains, rescued, sinks, pacer: Arc::clone(&pacer) }));
        Ok(Self { writers, rescues, audit_dir, settings, guard, pacer })
    }

    pub(super) fn run(mut self) {
        loop {
            let Round { records, flushes, is_ending } = self.guard.queue.next_round(EXPIRE_EVERY);
            for record in &records {
                self.pacer.lock().add(record, true);
            }
            for log in Log::ALL {
                let batch: Vec<_> = records.iter().filter(|record| record.log() == log).collect();
                log.select(&self.writers).append(&batch);
                self.expire(log);
            }
            for flush in flushes {
                // Ignore errors, because the requester may have stopped waiting.
                flush.done.send(()).ok();
            }
            if is_ending {
                return;
            }
        }
    }

    fn expire(&mut self, log: Log) {
        let keep_secs = self.settings.keep_secs;
        let bytes = size_limit(log, &self.settings);
        let now_secs = self.guard.queue.trusted_secs.load(Ordering::Relaxed);
        let oldest_secs = now_secs.saturating_sub(keep_secs + EXPIRE_EVERY.as_secs());
        self.pacer.lock().expire(oldest_secs);
        self.drop_records(log, log.select(&self.writers).older_than(oldest_secs), || {
            format!("older than {} days", keep_secs / DAY_SECS)
        });
        let surplus = log.select(&self.writers).excess_records(bytes);
        if let Err(error) = self.rescue(log, surplus.clone(), oldest_secs) {
            // Continue anyway, because the log must stay within its size limit.
            tracing::error!(log = log.name(), %error, "cannot rescue audit records from a full log");
        }
        self.drop_records(log, surplus, || format!("more than {} MiB", bytes >> 20));
    }

    /// Copies each caller's share of the `surplus` records to the rescue log, which is created on
    /// first use, and expires the records that it already has.
    fn rescue(
        &mut self,
        log: Log,
        surplus: RangeInclusive<u64>,
        oldest_secs: u64,
    ) -> io::Result<()> {
        let rescue = match self.rescues.entry(log) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(_) if surplus.is_empty() => return Ok(()),
            Entry::Vacant(entry) => {
                let max_bytes = size_limit(log, &self.settings);
                let opened = RescueLog::open(&self.audit_dir, log, max_bytes, &mut |_| {});
                entry.insert(opened.map_err(io::Error::other)?)
            }
        };
        if let Some(files) = self.guard.files.get() {
            log.select(&files.rescued).get_or_init(|| Arc::clone(&rescue.writer.chain));
        }
        if !surplus.is_empty() {
            rescue.save(&log.select(&self.writers).chain, surplus)?;
        }
        rescue.expire(oldest_secs)
    }

    /// Drops a range of records. For the changes and reads logs, it first writes a notice of the
    /// drop to disk.
    fn drop_records(
        &self,
        log: Log,
        numbers: RangeInclusive<u64>,
        reason: impl FnOnce() -> String,
    ) {
        let (first, last) = numbers.into_inner();
        if first > last {
            return;
        }
        if log != Log::Calls {
            let text = format!("dropped records {first} to {last} of {}: {}", log.name(), reason());
            write_notice(&self.writers, ClusterAction::RecordsDropped, text);
        }
        log.select(&self.writers).drop_up_to(last);
    }
}

/// Writes a record about the audit log itself, and waits until it is on disk.
fn write_notice(writers: &[Writer; 3], kind: ClusterAction, text: String) {
    Log::Changes.select(writers).append(&[&Record::notice(clock::now(), kind, text)]);
}

fn size_limit(log: Log, settings: &Settings) -> u64 {
    if log == Log::Calls { settings.max_bytes / CALLS_SHARE } else { settings.max_bytes }
}
