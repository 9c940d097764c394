//! Who opened which secret: a record of each time that a process of this node's tasks did, or was refused.
//!
//! The one who opens waits for nothing here. Records go to the disk together, once a second, as lines of JSON that other
//! programs can read; each holds a digest of all before it. There are no names and no values in them. Equal opens of one process
//! within a second are one line with their number. Where many processes of one task open, or those of one service write many
//! lines, they are counted together: so nobody can fill memory, or push what others did out of the files, and none is missing.

mod files;
mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::limits::GRANTS_MAX;
use coffer_core::service::task::Held;
use coffer_core::time::Timestamp;
use coffer_core::token_bucket::{Rate, TokenBucket};
use coffer_fusefs::{OpenOutcome, OpenRecord, Opens, Recorded, SubtreeId};
use coffer_os::clock;
use parking_lot::{Condvar, Mutex};

use files::Files;
pub use pages::page;

/// The folder of the files inside the state directory. It outlives the cluster that this node is in.
pub const DIRECTORY: &str = "opens";
/// Records wait at most this long to be written: the bound of their loss.
const GATHER: Duration = Duration::from_secs(1);
/// Different records of one task within a second, before those that differ in the process alone are counted together; and
/// before those are that differ in the program.
const TASK_LINES: usize = 32;
/// Lines of one service, however often its tasks start anew: the files hold some 200,000. Past it, its opens of each object are
/// counted together until there is a line for them.
const SERVICE_LINES: Rate = Rate { burst: 1_000, every_secs: 10 };
/// Different opens of one service that get a line at once, even past that rate. So a program cannot
/// delay the record of a read by opening its other secrets often.
const FIRST_OPENS_MAX: usize = 4 * GRANTS_MAX;
/// Refused opens that one file system reports in the daemon's log. The audit has all of them.
const WARNINGS: Rate = Rate { burst: 20, every_secs: 10 };
/// Bytes of a program's path.
const PROGRAM_BYTES_MAX: usize = 256;
/// In place of several users.
const SEVERAL_USERS: u32 = u32::MAX;

/// One line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Counted from 1, without holes.
    pub number: u64,
    pub at: Timestamp,
    pub what: What,
    pub times: u64,
}

/// What equal opens have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct What {
    /// `ObjectId::LEAST` for several of a service.
    pub task: TaskId,
    /// `None` if the manager's message lacked it.
    pub service: Option<ServiceId>,
    /// The secret's or config's ID.
    pub object: String,
    pub version: u64,
    /// 0 for several.
    pub pid: u32,
    /// The highest number for several.
    pub uid: u32,
    /// Empty for several.
    pub program: String,
    pub is_refused: bool,
    /// A reader outside the task, as in `container web-1` or `unit shop.service`. Usually empty.
    pub reader: String,
    /// Set if this is no open, but the reason why opens may be missing.
    pub gap: String,
}

/// The way to the records. Copies lead to the same ones.
#[derive(Clone, Default)]
pub struct OpenLog(Arc<Shared>);

#[derive(Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
    /// Whose files a subtree has.
    readers: Mutex<BTreeMap<SubtreeId, (TaskId, Option<ServiceId>)>>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// What opened, when first, and how often.
type Counted = BTreeMap<What, (Timestamp, u64)>;

#[derive(Default)]
struct Waiting {
    counted: Counted,
    /// How many of them each task has.
    lines: BTreeMap<TaskId, usize>,
    /// Of services, or of tasks of which none is known.
    services: BTreeMap<ObjectId, ServiceLines>,
    is_ending: bool,
}

struct ServiceLines {
    bucket: TokenBucket,
    /// Opens that wait for a line.
    held: Counted,
    /// The opens that have had a line since the bucket was last full, without their processes.
    written: BTreeSet<What>,
}

impl What {
    /// Creates an admitted open by an unknown process, of a version that a task has.
    pub fn new((task, service): (TaskId, ServiceId), held: Held) -> Self {
        let (object, version) = (held.object.to_string(), held.version.into());
        let (program, reader, gap) = Default::default();
        let (service, pid, uid) = (Some(service), 0, SEVERAL_USERS);
        Self { task, service, object, version, pid, uid, program, is_refused: false, reader, gap }
    }

    /// What it has in common with other opens of the task.
    fn of_several(self) -> Self {
        Self { pid: 0, uid: SEVERAL_USERS, program: String::new(), ..self }
    }
}

impl Waiting {
    fn count(&mut self, at: Timestamp, mut what: What, opens: u64) {
        let lines = self.lines.entry(what.task).or_default();
        if !self.counted.contains_key(&what) && *lines >= TASK_LINES {
            what.pid = 0;
            if !self.counted.contains_key(&what) && *lines >= 2 * TASK_LINES {
                what = what.of_several();
            }
        }
        let mut counted = &mut self.counted;
        if !counted.contains_key(&what) {
            let service = what.service.map_or_else(|| what.task.object(), ServiceId::object);
            let now_secs = at.secs();
            let service = self.services.entry(service).or_insert_with(|| ServiceLines {
                bucket: TokenBucket::new(SERVICE_LINES, now_secs),
                held: Counted::new(),
                written: BTreeSet::new(),
            });
            let task = what.service.map_or(what.task, |_| ObjectId::LEAST.into());
            let general = What { task, ..what.clone().of_several() };
            let is_first =
                service.written.len() < FIRST_OPENS_MAX && service.written.insert(general.clone());
            // Otherwise what waits comes first.
            if is_first || service.held.is_empty() && service.bucket.has_tokens(now_secs) {
                service.bucket.take(1);
                *lines += 1;
            } else {
                (what, counted) = (general, &mut service.held);
            }
        }
        let (_, times) = counted.entry(what).or_insert((at, 0));
        *times += opens;
    }

    /// What is to be written now, oldest first.
    fn take(&mut self, now_secs: u64) -> Vec<(What, (Timestamp, u64))> {
        self.lines.clear();
        let mut taken: Vec<_> = std::mem::take(&mut self.counted).into_iter().collect();
        self.services.retain(|_, service| {
            if self.is_ending || service.bucket.has_tokens(now_secs) {
                service.bucket.take(service.held.len());
                taken.extend(std::mem::take(&mut service.held));
            }
            !service.held.is_empty() || !service.bucket.is_full(now_secs)
        });
        taken.sort_by_key(|(_, (at, _))| *at);
        taken
    }

    /// Whether there is nothing to be written, now or later.
    fn is_idle(&self) -> bool {
        let holds_none = |service: &ServiceLines| service.held.is_empty();
        self.counted.is_empty() && self.services.values().all(holds_none) && !self.is_ending
    }
}

/// Returns the program that a process runs, or nothing if the process is gone.
pub fn program_of(pid: u32) -> String {
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    shortened(&program.to_string_lossy())
}

/// A program's path without what would make a line long.
pub fn shortened(program: &str) -> String {
    let mut short = String::new();
    for letter in program.chars().map(|one| if one.is_control() { '?' } else { one }) {
        if short.len() + letter.len_utf8() > PROGRAM_BYTES_MAX {
            break;
        }
        short.push(letter);
    }
    short
}

impl OpenLog {
    /// From now on the files of a subtree are those of a task.
    pub fn reads(&self, tree: SubtreeId, task: TaskId, service: Option<ServiceId>) {
        self.0.readers.lock().insert(tree, (task, service));
    }

    pub fn forget(&self, tree: SubtreeId) {
        self.0.readers.lock().remove(&tree);
    }

    /// Begins to write what was recorded so far, and all that comes, into files of a directory.
    pub fn write_to(&self, directory: &Path) -> std::io::Result<()> {
        let mut files = Files::open(directory)?;
        let shared = Arc::clone(&self.0);
        let run = move || while shared.write(&mut files) {};
        let writer = std::thread::Builder::new().name("opens".to_owned()).spawn(run)?;
        *self.0.writer.lock() = Some(writer);
        Ok(())
    }

    /// Has everything written, and ends.
    pub fn end(&self) {
        self.0.waiting.lock().is_ending = true;
        self.0.changed.notify_all();
        let writer = self.0.writer.lock().take();
        // A panic there was reported where it happened.
        writer.and_then(|writer| writer.join().ok());
    }

    /// Records that opens of these versions may be missing, and why.
    pub fn gaps(&self, of: (TaskId, ServiceId), versions: &[Held], reason: &str) {
        for held in versions {
            self.record(What { gap: reason.to_owned(), ..What::new(of, *held) });
        }
    }

    pub fn record(&self, what: What) {
        self.record_earlier(clock::now(), what, 1);
    }

    /// Records equal opens, of which the first was at an earlier time.
    pub fn record_earlier(&self, at: Timestamp, what: What, opens: u64) {
        let mut waiting = self.0.waiting.lock();
        let is_first = waiting.is_idle();
        waiting.count(at, what, opens);
        drop(waiting);
        if is_first {
            self.0.changed.notify_one();
        }
    }

    /// Returns the hook of a file system. `save_waiters` stores who waits for its changes, so that
    /// they outlive the daemon, and returns whether that worked.
    pub fn teller(&self, save_waiters: SaveWaiters) -> Arc<dyn Opens> {
        let warnings = Mutex::new(TokenBucket::new(WARNINGS, clock::now().secs()));
        Arc::new(Teller { log: self.clone(), save_waiters, warnings })
    }
}

/// Reads all files and checks their chain. Gives the numbers of the first and the last record. Stops once nobody wants it.
pub fn verify(directory: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(u64, u64), String> {
    // Files that change their names while they are read look broken.
    files::verify(directory, is_wanted).or_else(|_| files::verify(directory, is_wanted))
}

impl Shared {
    /// Writes what has gathered. False at the end.
    fn write(&self, files: &mut Files) -> bool {
        let mut waiting = self.waiting.lock();
        self.changed.wait_while(&mut waiting, |one| one.is_idle());
        self.changed.wait_while_for(&mut waiting, |one| !one.is_ending, GATHER);
        let (records, is_ending) = (waiting.take(clock::now().secs()), waiting.is_ending);
        drop(waiting);
        if records.is_empty() {
            return !is_ending;
        }
        let records = records.into_iter().map(|(what, (at, times))| (at, what, times));
        files.write(records);
        !is_ending
    }
}

type SaveWaiters = Box<dyn Fn(&[u64]) -> bool + Send + Sync>;

/// One file system's hook.
struct Teller {
    log: OpenLog,
    save_waiters: SaveWaiters,
    warnings: Mutex<TokenBucket>,
}

impl Teller {
    fn may_warn(&self) -> bool {
        let mut warnings = self.warnings.lock();
        let has_tokens = warnings.has_tokens(clock::now().secs());
        warnings.take(has_tokens.into());
        has_tokens
    }
}

impl Opens for Teller {
    fn opened(&self, record: OpenRecord) -> Recorded {
        let OpenRecord { subtree, object, version, pid, program, uid, outcome, .. } = record;
        let is_refused = outcome != OpenOutcome::Admitted;
        if is_refused && self.may_warn() {
            tracing::warn!(object, version, pid, uid, "open refused: not a process of the task");
        }
        let reader = self.log.0.readers.lock().get(&subtree).copied();
        // The last of a task that is just over.
        let Some((task, service)) = reader else { return Recorded::Kept };
        let program = shortened(&program);
        let (reader, gap) = Default::default();
        self.log.record(What {
            task,
            service,
            object,
            version,
            pid,
            uid,
            program,
            is_refused,
            reader,
            gap,
        });
        Recorded::Kept
    }

    fn waiting(&self, waiters: &[u64]) -> bool {
        (self.save_waiters)(waiters)
    }
}

#[cfg(test)]
mod tests;
