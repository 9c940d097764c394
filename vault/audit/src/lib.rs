//! The audit log, which records the caller, objects and outcome of every call.
//!
//! A call that goes through the Raft log is recorded when its entry is applied, so its record is as
//! durable as the entry. Other calls are written in batches, at most a second later. Secret values
//! are never recorded.
//!
//! Records are split across three hash chains (`chain`), so a flood of one kind cannot evict
//! another kind. Repeated calls from one caller are merged (`aggregate`), and a full log preserves
//! a share of each caller's records (`rescue`). All readers, including sinks and clients that
//! follow the log, read pages from disk.

mod aggregate;
mod chain;
mod files;
mod filter;
mod pacing;
mod queue;
mod record;
mod refusal;
mod repeats;
mod rescue;
pub mod secret_access;
mod sink;
mod summary;
mod writer_thread;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use coffer_core::access::{Caller, Permissions};
use coffer_core::audit::attribution::{Attribution, Note};
use coffer_core::audit::{DAY_SECS, Log, SinkFacts};
use coffer_core::id::ObjectId;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::State;
use coffer_core::state::command::{Actor, Outcome};
use coffer_core::time::Timestamp;
use coffer_os::{accounting_uid, fail_stop, simulation};
use coffer_pki::issued::Record as Issued;
use coffer_storage::log::{self, Fault, LogError, LogKey};
use coffer_storage::watch::DiskActivity;
use parking_lot::Mutex;

pub use chain::Chain;
use files::{AuditDirectory, Files, FilesCell};
pub use filter::{Filter, OPEN_CALL, Page, Span};
use queue::RecordQueue;
pub use record::{Record, RemovedObject};
pub use refusal::code_of;
pub use repeats::{ReadAllowance, ReadKey, ReadKind};
pub use sink::Sink;
use writer_thread::{WriterGuard, WriterThread};

/// The default retention period.
pub const KEEP_DAYS_DEFAULT: u64 = 365;
/// The default size limit for each of the changes and reads logs. That is enough for about five
/// million records, or 250,000 if each is written in its own batch.
pub const MAX_BYTES_DEFAULT: u64 = 1 << 30;

/// Retention limits and sinks.
#[derive(Clone, Debug)]
pub struct Settings {
    pub keep_secs: u64,
    pub max_bytes: u64,
    pub sinks: Vec<Sink>,
    /// Whether sinks get the names of objects. By default, they do unless autolock is on.
    pub sinks_get_names: Option<bool>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            keep_secs: KEEP_DAYS_DEFAULT * DAY_SECS,
            max_bytes: MAX_BYTES_DEFAULT,
            sinks: Vec::new(),
            sinks_get_names: Some(false),
        }
    }
}

/// A call that did not go through the Raft log.
pub struct RecordedCall {
    pub record: Record,
    /// The caller's rate limit key. Calls over the limit are aggregated.
    pub key: Option<LimitKey>,
}

/// Details that a handler collects for its call's audit record.
#[derive(Debug, Default)]
pub struct AuditContext {
    /// Set once the call will be recorded through the Raft log, or was counted as a repeated read.
    pub is_logged: AtomicBool,
    pub note: Mutex<Note>,
    /// The objects that the call named, to be recorded if it is rejected.
    pub objects: Mutex<Vec<ObjectId>>,
}

/// A handle to the audit log. Clones share the same log.
#[derive(Clone)]
pub struct Audit(Option<Arc<Shared>>);

struct Shared {
    queue: Arc<RecordQueue>,
    thread: Option<JoinHandle<()>>,
    files: Arc<FilesCell>,
    /// The liveness monitors of the three log writers. Monitoring starts before the writers exist.
    pulses: [DiskActivity; 3],
    keep_secs: u64,
}

/// Which thread loads the logs at startup.
enum LoadMode {
    /// The calling thread, which gets any error.
    Foreground,
    /// The writer thread, which exits the process on an error. Tests use `before_load` to delay it.
    Background { before_load: Box<dyn FnOnce() + Send> },
}

impl Drop for Shared {
    /// Writes the queued records before closing the files.
    fn drop(&mut self) {
        self.queue.request_shutdown();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the panic has already been reported.
            thread.join().ok();
        }
    }
}

impl Audit {
    /// Returns a handle that records nothing, for testing other components.
    pub fn none() -> Self {
        Self(None)
    }

    /// Loads the logs from a directory, and starts the writer and the sinks. Large logs are loaded
    /// in the background. Until that finishes, new records are queued in memory, and readers and
    /// snapshots block.
    pub fn open(
        location: log::LogLocation,
        key: &LogKey,
        settings: Settings,
        fault: fn(&Fault),
    ) -> Result<Self, LogError> {
        if simulation::simulation().is_some() {
            // The writer needs a real thread, and the simulation does not test auditing.
            return Ok(Self::none());
        }
        let directory =
            AuditDirectory { location, key: key.clone(), fault, pulses: Default::default() };
        let mode = if directory.is_large()? {
            LoadMode::Background { before_load: Box::new(|| ()) }
        } else {
            LoadMode::Foreground
        };
        Self::start(directory, settings, mode)
    }

    /// Loads the logs as `mode` says, and starts the writer thread.
    fn start(dir: AuditDirectory, settings: Settings, mode: LoadMode) -> Result<Self, LogError> {
        let queue = Arc::<RecordQueue>::default();
        let files = Arc::<FilesCell>::default();
        let pulses = dir.pulses.clone();
        let keep_secs = settings.keep_secs;
        let guard = WriterGuard { queue: Arc::clone(&queue), files: Arc::clone(&files) };

        let builder = std::thread::Builder::new().name("audit".into());
        let spawned = match mode {
            LoadMode::Foreground => {
                let writer = WriterThread::open(dir, settings, guard)?;
                builder.spawn(move || writer.run())
            }
            LoadMode::Background { before_load } => builder.spawn(move || {
                before_load();
                match WriterThread::open(dir, settings, guard) {
                    Ok(writer) => writer.run(),
                    Err(error) => fail_stop::after_audit_unreadable(&error),
                }
            }),
        };

        let thread = Some(spawned.map_err(files::io_error("starting the writer of"))?);
        Ok(Self(Some(Arc::new(Shared { queue, thread, files, pulses, keep_secs }))))
    }

    /// Sets the time against which the age of records is measured. The local clock is never used
    /// for this, so no record expires before the first call.
    pub fn set_trusted_time(&self, now: Timestamp) {
        if let Some(shared) = &self.0 {
            shared.queue.trusted_secs.store(now.secs(), Ordering::Relaxed);
        }
    }

    /// Provides the latest state, in which the sinks look up the names of objects.
    pub fn look_up_names_in(&self, state: impl Fn() -> State + Send + Sync + 'static) {
        if let Some(shared) = &self.0 {
            shared.queue.latest_state.get_or_init(|| Box::new(state));
        }
    }

    /// Returns the logs if they have been loaded.
    fn files(&self) -> Option<&Files> {
        self.0.as_ref()?.files.get()
    }

    /// Returns the status of each sink.
    pub fn sinks(&self) -> Vec<SinkFacts> {
        let Some(files) = self.files() else { return Vec::new() };
        files.sinks.progress.iter().map(|sink| sink.facts(&files.chains)).collect()
    }

    pub fn has_working_sink(&self) -> bool {
        self.sinks().iter().any(|sink| sink.problem.is_none())
    }

    /// Sends a checkpoint to every sink. A lagging sink writes only the newest one.
    pub fn send_checkpoint(&self, checkpoint: &str) {
        let Some(files) = self.files() else { return };
        files.sinks.progress.iter().for_each(|sink| sink.set_checkpoint(checkpoint));
    }

    /// Returns the retention period in seconds.
    pub fn retention_secs(&self) -> u64 {
        self.0.as_ref().map_or(0, |shared| shared.keep_secs)
    }

    /// Returns one of the logs for reading. Blocks until the files have been loaded.
    pub fn chain(&self, log: Log) -> Option<&Chain> {
        Some(log.select(&self.0.as_ref()?.files.wait()?.chains).as_ref())
    }

    /// Returns the records that were copied out of a full log before it dropped them, or `None` if
    /// the log has never been full. Blocks until the files have been loaded.
    pub fn rescued(&self, log: Log) -> Option<&Chain> {
        log.select(&self.0.as_ref()?.files.wait()?.rescued).get().map(AsRef::as_ref)
    }

    /// Returns the monitors that show whether each writer is waiting on the disk.
    pub fn pulses(&self) -> Vec<(&'static str, DiskActivity)> {
        let pulses = self.0.iter().flat_map(|shared| shared.pulses.clone());
        ["audit", "audit/reads", "audit/calls"].into_iter().zip(pulses).collect()
    }

    /// Switches to the newest disk key for all future records.
    pub fn switch_disk_key(&self) {
        self.0.iter().for_each(|shared| shared.files.switch_disk_key());
    }

    /// Returns the oldest disk key that any audit file is encrypted with. Until the files are
    /// loaded, this conservatively returns the first key.
    pub fn oldest_disk_key(&self) -> Option<usize> {
        let Some(files) = self.0.as_ref()?.files.get() else { return Some(0) };
        files.all_chains().filter_map(|chain| chain.oldest_disk_key()).min()
    }

    /// Records applied commands exactly once. Entries that are replayed after a restart are
    /// skipped.
    pub fn record_applied(&self, records: Vec<Record>) {
        let Some(shared) = &self.0 else { return };
        let key_for =
            |record: &Record| (record.outcome != 0).then(|| limit_key_for(record)).flatten();
        let records = records.into_iter().flat_map(Record::split);
        shared.push(records.map(|record| RecordedCall { key: key_for(&record), record }));
    }

    /// Returns the status code to record for an outcome.
    pub fn code_of(outcome: &Outcome) -> u32 {
        match outcome {
            Outcome::Done | Outcome::Created(_) | Outcome::Rotated(_) | Outcome::RolledBack(_) => 0,
            Outcome::Refused(refusal) => i32::from(code_of(refusal)).cast_unsigned(),
        }
    }

    /// Records a call that did not go through the Raft log.
    pub fn record_call(&self, call: RecordedCall) {
        if let Some(shared) = &self.0 {
            shared.push([call]);
        }
    }

    /// Starts counting the repeats of a read that has been committed to the Raft log.
    pub fn allow_repeats(&self, key: ReadKey, actor: &Actor, allowance: Option<ReadAllowance>) {
        if let Some(shared) = &self.0 {
            shared.queue.allow_repeats(key, actor, allowance);
        }
    }

    /// Counts a read if it repeats one whose window is open. Any other kind of read must go
    /// through the Raft log.
    pub fn count_repeat(
        &self,
        key: &ReadKey,
        actor: &Actor,
        attribute: impl FnOnce() -> Option<Attribution>,
    ) -> ReadKind {
        let Some(shared) = &self.0 else { return ReadKind::First };
        shared.queue.count_repeat(key, actor, attribute)
    }

    /// Returns how long a caller must wait before this call, because its changes fill the log.
    pub fn delay_for(&self, actor: &Actor, permissions: &Permissions) -> Option<Duration> {
        let pacer = self.files()?.pacer.lock();
        if !pacer.is_slowing() {
            return None;
        }
        let attribution = Attribution::of(permissions, None, String::new());
        let record =
            Record { index: 1, ..Record::new(Timestamp::default(), actor.clone(), attribution) };
        pacer.delay(&rescue::caller_of(&record)).filter(|_| record.is_paced())
    }

    pub fn slowed_callers(&self) -> Vec<String> {
        self.files().map_or_default(|files| files.pacer.lock().slowed_callers())
    }

    /// Waits until everything recorded so far is on disk, except some counts of repeated reads.
    pub fn flush(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |shared| shared.queue.flush(true))
    }

    /// Writes the queued records to disk, so that a reader can see them. Records held back by the
    /// rate limit are not written, so a caller cannot bypass the limit by reading the log.
    pub fn sync(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |shared| shared.queue.flush(false))
    }

    /// Returns the issued certificates found in the retained records, by number. Stops early if
    /// `should_continue` returns false.
    pub fn issued_certificates(
        &self,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<BTreeMap<u64, Arc<Issued>>, LogError> {
        let mut issued = BTreeMap::new();
        let Some(chain) = self.chain(Log::Changes) else { return Ok(issued) };
        let mut visit = |number, bytes: &[u8]| {
            let certificates =
                Record::decode(number, bytes).into_iter().flat_map(|record| record.issued);
            issued.extend(certificates.map(|certificate| (certificate.number, certificate)));
        };
        chain.read_all(&mut visit, should_continue)?;
        Ok(issued)
    }
}

impl Shared {
    /// Queues records. If the queue is full, this blocks rather than dropping any.
    fn push(&self, calls: impl IntoIterator<Item = RecordedCall>) {
        if self.queue.push(calls).is_err() {
            fail_stop::after_audit_writer_died();
        }
    }
}

/// Returns the rate limit key for a rejected change. Root and the cluster itself are not limited.
fn limit_key_for(Record { actor, attribution, .. }: &Record) -> Option<LimitKey> {
    // Use the identity's name, because each login has a different key. All unknown keys share one
    // limit.
    if actor.key.is_some() {
        let digest = ring::digest::digest(&ring::digest::SHA256, attribution.identity.as_bytes());
        return Some(LimitKey::Client(digest.as_ref().try_into().unwrap_or_default()));
    }
    actor.caller.filter(|caller| *caller == Caller::Operator)?;
    let Some(client) = &actor.client else {
        return Some(LimitKey::User(accounting_uid(actor.uid)));
    };
    let mut key = [0; 32];
    key.iter_mut().zip(client.serial()).for_each(|(to, from)| *to = *from);
    Some(LimitKey::Client(key))
}

#[cfg(test)]
pub mod tests;
