//! The log of secret opens, which records every attempt to open a secret of this node's tasks,
//! including denied ones.
//!
//! Recording never blocks the process that opens the file. Records are written once a second as
//! JSON lines that other programs can read. Each contains a digest of all earlier lines, but no
//! secret names or values.
//!
//! Identical opens by one process within a second become one line with a count. Opens are
//! aggregated further if a task has many processes or a service produces many lines. Every open is
//! still counted, but a task cannot exhaust memory or evict other tasks' records.

mod files;
mod pages;
mod service_lines;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::service::task::HeldVersion;
use coffer_core::time::Timestamp;
use coffer_core::token_bucket::{Rate, TokenBucket};
use coffer_fusefs::{OpenObserver, OpenOutcome, OpenRecord, RecordStatus, SubtreeId};
use coffer_os::clock;
use parking_lot::{Condvar, Mutex};

use files::Files;
pub use pages::page;
use service_lines::ServiceRateLimiter;

/// The log's subdirectory in the state directory. It is kept when the node leaves its cluster.
pub const DIRECTORY: &str = "opens";
/// The maximum time for which a record is buffered. This bounds how much a crash can lose.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Once a task has this many distinct records in one second, opens from different processes are
/// merged. At twice this number, opens from different programs are merged too.
const TASK_LINES: usize = 32;
/// The rate limit, per file system, on warnings about denied opens in the daemon's log. Every
/// denied open is still audited.
const WARNINGS: Rate = Rate { burst: 20, every_secs: 10 };
/// The maximum length of a program's path, in bytes.
const PROGRAM_BYTES_MAX: usize = 256;
/// The placeholder UID in a record that covers several users.
const SEVERAL_USERS: u32 = u32::MAX;

/// One line in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenLogEntry {
    /// The sequence number, which starts at 1 and has no gaps.
    pub number: u64,
    pub at: Timestamp,
    pub details: OpenDetails,
    pub times: u64,
}

/// The details of an open. Opens with equal details are counted together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenDetails {
    /// The task's ID, or `ObjectId::MIN` if the record covers several tasks of a service.
    pub task: TaskId,
    /// The service's ID, or `None` if the task's assignment did not include it.
    pub service: Option<ServiceId>,
    /// The secret's or config's ID.
    pub object: String,
    /// The version, or 0 if the record covers several versions.
    pub version: u64,
    /// The process ID, or 0 if the record covers several processes.
    pub pid: u32,
    /// The user ID, or `u32::MAX` if the record covers several users.
    pub uid: u32,
    /// The path of the executable, or an empty string if the record covers several programs.
    pub program: String,
    pub is_refused: bool,
    /// The reader, if it is not the task itself, such as `container web-1` or `unit shop.service`.
    /// Usually empty.
    pub reader: String,
    /// If not empty, this record marks a gap rather than an open, and explains why opens may be
    /// missing.
    pub gap: String,
}

/// A handle to the log of opens. Clones share the same log.
#[derive(Clone, Default)]
pub struct OpenLog(Arc<Shared>);

#[derive(Default)]
struct Shared {
    waiting: Mutex<OpenBuffer>,
    changed: Condvar,
    /// The task and service that each subtree belongs to.
    readers: Mutex<BTreeMap<SubtreeId, (TaskId, Option<ServiceId>)>>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The time of the first occurrence and the count, for each distinct open.
type OpenCounts = BTreeMap<OpenDetails, (Timestamp, u64)>;

#[derive(Default)]
struct OpenBuffer {
    counted: OpenCounts,
    /// The number of entries in `counted` for each task.
    lines: BTreeMap<TaskId, usize>,
    /// Rate limiter state, keyed by service ID, or by task ID if the task's service is unknown.
    services: BTreeMap<ObjectId, ServiceRateLimiter>,
    is_ending: bool,
}

impl OpenDetails {
    /// Creates the details of a permitted open of a secret version in a task's files. The process
    /// is left unidentified.
    pub fn new(task: TaskId, service: ServiceId, version: HeldVersion) -> Self {
        let object = version.object.to_string();
        let version = version.version.into();
        let (program, reader, gap) = Default::default();
        let service = Some(service);
        let pid = 0;
        let uid = SEVERAL_USERS;
        Self { task, service, object, version, pid, uid, program, is_refused: false, reader, gap }
    }

    /// Removes the process details, so that the open can be merged with the task's other opens.
    fn without_process(self) -> Self {
        Self { pid: 0, uid: SEVERAL_USERS, program: String::new(), ..self }
    }
}

impl OpenBuffer {
    /// Adds `opens` to the line with these details. To limit the number of lines, it may drop some
    /// of the details, or leave the opens with the service's rate limiter.
    fn count(&mut self, timestamp: Timestamp, mut details: OpenDetails, opens: u64) {
        let lines = self.lines.entry(details.task).or_default();
        // The more lines a task has, the fewer details a new one keeps.
        if *lines >= TASK_LINES && !self.counted.contains_key(&details) {
            details.pid = 0;
        }
        if *lines >= 2 * TASK_LINES && !self.counted.contains_key(&details) {
            details = details.without_process();
        }

        // A new line is subject to its service's rate limit, which merges the service's tasks.
        if !self.counted.contains_key(&details) {
            let owner = details.service.map_or_else(|| details.task.object(), ServiceId::object);
            let entry = self.services.entry(owner);
            let limiter = entry.or_insert_with(|| ServiceRateLimiter::new(timestamp.secs()));
            // In a merged line, the lowest ID stands for any of the tasks.
            let task = if details.service.is_some() { ObjectId::MIN.into() } else { details.task };
            if !limiter.admit_or_hold(timestamp, OpenDetails { task, ..details.clone() }, opens) {
                return;
            }
            *lines += 1;
        }

        let (_, times) = self.counted.entry(details).or_insert((timestamp, 0));
        *times += opens;
    }

    /// Returns the records that are ready to be written, oldest first.
    fn take_ready(&mut self, now_secs: u64) -> Vec<(OpenDetails, (Timestamp, u64))> {
        self.lines.clear();
        let mut records: Vec<_> = std::mem::take(&mut self.counted).into_iter().collect();
        self.services.retain(|_, service| {
            if self.is_ending || service.may_release(now_secs) {
                records.extend(service.release());
            }
            !service.can_be_forgotten(now_secs)
        });
        records.sort_by_key(|(_, (timestamp, _))| *timestamp);
        records
    }

    /// Returns whether nothing is queued or held back.
    fn is_idle(&self) -> bool {
        let holds_nothing = self.services.values().all(ServiceRateLimiter::has_no_held_records);
        self.counted.is_empty() && holds_nothing && !self.is_ending
    }
}

/// Returns the path of a process's executable, or an empty string if the process has exited.
pub fn program_of(pid: u32) -> String {
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    sanitize_program_path(&program.to_string_lossy())
}

/// Truncates a program's path and replaces control characters, to keep lines short.
pub fn sanitize_program_path(program: &str) -> String {
    let mut short = String::new();
    for c in program.chars().map(|c| if c.is_control() { '?' } else { c }) {
        if short.len() + c.len_utf8() > PROGRAM_BYTES_MAX {
            break;
        }
        short.push(c);
    }
    short
}

impl OpenLog {
    /// Associates a subtree's files with a task.
    pub fn register(&self, tree: SubtreeId, task: TaskId, service: Option<ServiceId>) {
        self.0.readers.lock().insert(tree, (task, service));
    }

    pub fn forget(&self, tree: SubtreeId) {
        self.0.readers.lock().remove(&tree);
    }

    /// Starts writing buffered and future records to files in `directory`.
    pub fn write_to(&self, directory: &Path) -> std::io::Result<()> {
        let mut files = Files::open(directory)?;
        let shared = Arc::clone(&self.0);
        let run = move || while shared.write(&mut files) {};
        let writer = std::thread::Builder::new().name("opens".to_owned()).spawn(run)?;
        *self.0.writer.lock() = Some(writer);
        Ok(())
    }

    /// Writes all remaining records and stops the writer.
    pub fn end(&self) {
        self.0.waiting.lock().is_ending = true;
        self.0.changed.notify_all();
        let writer = self.0.writer.lock().take();
        // If the thread panicked, the panic has already been reported.
        writer.and_then(|writer| writer.join().ok());
    }

    /// Records that opens of these versions may be missing, and why.
    pub fn record_gaps(&self, owner: (TaskId, ServiceId), versions: &[HeldVersion], reason: &str) {
        let (task, service) = owner;
        for version in versions {
            self.record(OpenDetails {
                gap: reason.to_owned(),
                ..OpenDetails::new(task, service, *version)
            });
        }
    }

    pub fn record(&self, details: OpenDetails) {
        self.record_earlier(clock::now(), details, 1);
    }

    /// Records a number of identical opens, the first of which happened at `timestamp`.
    pub fn record_earlier(&self, timestamp: Timestamp, details: OpenDetails, opens: u64) {
        let mut buffer = self.0.waiting.lock();
        let is_first = buffer.is_idle();
        buffer.count(timestamp, details, opens);
        drop(buffer);
        if is_first {
            self.0.changed.notify_one();
        }
    }

    /// Returns an audit hook for a file system. `save_waiters` persists the readers that are
    /// waiting for changes, so that they survive a daemon restart, and returns whether it
    /// succeeded.
    pub fn hook(&self, save_waiters: SaveWaiters) -> Arc<dyn OpenObserver> {
        let warnings = Mutex::new(TokenBucket::new(WARNINGS, clock::now().secs()));
        Arc::new(AuditHook { log: self.clone(), save_waiters, warnings })
    }
}

/// Verifies the hash chain across all files, and returns the first and last record numbers. Stops
/// early if `should_continue` returns false.
pub fn verify(directory: &Path, should_continue: &dyn Fn() -> bool) -> Result<(u64, u64), String> {
    // Retry once, because files that are rotated during the read look corrupt.
    files::verify(directory, should_continue).or_else(|_| files::verify(directory, should_continue))
}

impl Shared {
    /// Writes the next batch of records. Returns false on shutdown.
    fn write(&self, files: &mut Files) -> bool {
        let mut buffer = self.waiting.lock();
        self.changed.wait_while(&mut buffer, |buffer| buffer.is_idle());
        self.changed.wait_while_for(&mut buffer, |buffer| !buffer.is_ending, FLUSH_INTERVAL);
        let records = buffer.take_ready(clock::now().secs());
        let is_ending = buffer.is_ending;
        drop(buffer);
        if records.is_empty() {
            return !is_ending;
        }
        let records =
            records.into_iter().map(|(details, (timestamp, times))| (timestamp, details, times));
        files.write(records);
        !is_ending
    }
}

type SaveWaiters = Box<dyn Fn(&[u64]) -> bool + Send + Sync>;

/// The audit hook of one file system.
struct AuditHook {
    log: OpenLog,
    save_waiters: SaveWaiters,
    warnings: Mutex<TokenBucket>,
}

impl AuditHook {
    fn may_warn(&self) -> bool {
        let mut warnings = self.warnings.lock();
        let has_tokens = warnings.has_tokens(clock::now().secs());
        warnings.take(has_tokens.into());
        has_tokens
    }
}

impl OpenObserver for AuditHook {
    fn opened(&self, record: OpenRecord) -> RecordStatus {
        let OpenRecord { subtree, object, version, pid, program, uid, outcome, .. } = record;
        let is_refused = outcome != OpenOutcome::Admitted;
        if is_refused && self.may_warn() {
            tracing::warn!(
                object,
                version,
                pid,
                uid,
                "open refused: the process does not belong to the task"
            );
        }

        let owner = self.log.0.readers.lock().get(&subtree).copied();
        // If the subtree is unknown, its task has just exited, and the open is not recorded.
        let Some((task, service)) = owner else { return RecordStatus::Kept };

        self.log.record(OpenDetails {
            task,
            service,
            object,
            version,
            pid,
            uid,
            program: sanitize_program_path(&program),
            is_refused,
            reader: String::new(),
            gap: String::new(),
        });
        RecordStatus::Kept
    }

    fn save_waiters(&self, waiters: &[u64]) -> bool {
        (self.save_waiters)(waiters)
    }
}

#[cfg(test)]
mod tests;
