//! The audit: a record of every call. Who, which call, which objects, with what outcome.
//!
//! A call that went through the log is recorded when its entry is applied: its record is as safe as the entry itself. Others are
//! written together, a second later at most. Values never come here.
//!
//! Records go into three chains (`chain`), so that a flood of one kind pushes out none of another. What one caller asks for again
//! and again takes few records (`aggregate`), and a full log keeps a share for each caller (`rescue`). All reading is by pages from the disk, also that of followers and of sinks.

mod aggregate;
mod chain;
mod files;
mod filter;
mod keeper;
mod record;
mod refusal;
mod rescue;
pub mod secret_access;
mod sink;
mod summary;
mod waiting;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::JoinHandle;

use coffer_core::access::Caller;
use coffer_core::audit::attribution::Note;
use coffer_core::audit::{DAY_SECS, Log, SinkFacts};
use coffer_core::id::ObjectId;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::command::Outcome;
use coffer_os::{counted_as, fail_stop, simulation};
use coffer_pki::issued::Record as Issued;
use coffer_storage::log::{self, Fault, LogError, LogKey};
use coffer_storage::watch::Pulse;
use parking_lot::Mutex;

pub use chain::Chain;
use files::{Files, Home, Opened};
pub use filter::{Filter, OPEN_CALL, Page, Span};
use keeper::{Keeper, Running};
pub use record::{Record, Removed};
pub use refusal::code_of;
pub use sink::Sink;
use waiting::Waiting;

/// How long records are kept, unless the daemon is told otherwise.
pub const KEEP_DAYS_DEFAULT: u64 = 365;
/// Bytes that changes may take, and reads as many: some five million records each, or 250,000 that come one by one.
pub const MAX_BYTES_DEFAULT: u64 = 1 << 30;

/// What is kept, and where copies go.
#[derive(Clone, Debug)]
pub struct Settings {
    pub keep_secs: u64,
    pub max_bytes: u64,
    pub sinks: Vec<Sink>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            keep_secs: KEEP_DAYS_DEFAULT * DAY_SECS,
            max_bytes: MAX_BYTES_DEFAULT,
            sinks: Vec::new(),
        }
    }
}

/// A call that did not go through the log.
pub struct Called {
    pub record: Record,
    /// Whom it is counted for. Past a number within a moment their calls are recorded together.
    pub key: Option<LimitKey>,
}

/// What a call leaves for its record while it is answered.
#[derive(Debug, Default)]
pub struct Audited {
    /// Set once the record is the log's to keep.
    pub is_logged: AtomicBool,
    pub note: Mutex<Note>,
    /// The objects that the call asked for, in case it is refused.
    pub objects: Mutex<Vec<ObjectId>>,
}

/// The way to the audit. Copies lead to the same one.
#[derive(Clone)]
pub struct Audit(Option<Arc<Shared>>);

struct Shared {
    waiting: Arc<Waiting>,
    thread: Option<JoinHandle<()>>,
    opened: Arc<Opened>,
    /// The writers of the three logs. They are watched before they exist.
    pulses: [Pulse; 3],
    keep_secs: u64,
}

impl Drop for Shared {
    /// What waits is written before the files are let go.
    fn drop(&mut self) {
        self.waiting.end();
        if let Some(thread) = self.thread.take() {
            // A panic there was reported where it happened.
            thread.join().ok();
        }
    }
}

impl Audit {
    /// No audit: for tests of other parts.
    pub fn none() -> Self {
        Self(None)
    }

    /// Reads the files in a folder, and starts the writer and the sinks. A large audit is read in
    /// the background: meanwhile records wait in memory, and readers and snapshots wait for them.
    pub fn open(
        place: log::Place,
        key: &LogKey,
        settings: Settings,
        fault: fn(&Fault),
    ) -> Result<Self, LogError> {
        if simulation::simulation().is_some() {
            // Its writer is a thread, and what it keeps is not what a simulation is about.
            return Ok(Self::none());
        }
        let home = Home { place, key: key.clone(), fault, pulses: Default::default() };
        let is_large = home.is_large()?;
        Self::start(home, settings, is_large.then_some(|| ()))
    }

    /// With `in_background`, the files are read by the writer's thread, after it has called that.
    fn start(
        home: Home,
        settings: Settings,
        in_background: Option<impl FnOnce() + Send + 'static>,
    ) -> Result<Self, LogError> {
        let (waiting, opened) = (Arc::<Waiting>::default(), Arc::<Opened>::default());
        let (pulses, keep_secs) = (home.pulses.clone(), settings.keep_secs);
        let running = Running { waiting: Arc::clone(&waiting), opened: Arc::clone(&opened) };
        let builder = std::thread::Builder::new().name("audit".into());
        let spawned = if let Some(first) = in_background {
            builder.spawn(move || {
                first();
                match Keeper::open(home, settings, running) {
                    Ok(keeper) => keeper.run(),
                    Err(error) => fail_stop::after_audit_unreadable(&error),
                }
            })
        } else {
            let keeper = Keeper::open(home, settings, running)?;
            builder.spawn(move || keeper.run())
        };
        let thread = Some(spawned.map_err(files::failed("starting the writer of"))?);
        Ok(Self(Some(Arc::new(Shared { waiting, thread, opened, pulses, keep_secs }))))
    }

    /// Returns the files if they have been read.
    fn files(&self) -> Option<&Files> {
        self.0.as_ref()?.opened.get()
    }

    /// How each sink does.
    pub fn sinks(&self) -> Vec<SinkFacts> {
        let Some(files) = self.files() else { return Vec::new() };
        files.sinks.all.iter().map(|sink| sink.facts(&files.chains)).collect()
    }

    /// Has every sink write a checkpoint. One that is behind gets the newest alone.
    pub fn tell_sinks(&self, checkpoint: &str) {
        self.files().iter().flat_map(|files| &files.sinks.all).for_each(|one| one.tell(checkpoint));
    }

    /// How long records are kept.
    pub fn keep_secs(&self) -> u64 {
        self.0.as_ref().map_or(0, |shared| shared.keep_secs)
    }

    /// One of its chains, for reading. Blocks until the files have been read.
    pub fn chain(&self, log: Log) -> Option<&Chain> {
        Some(log.of(&self.0.as_ref()?.opened.wait()?.chains).as_ref())
    }

    /// Returns the records that were rescued when a log was full, if it ever was. Blocks likewise.
    pub fn rescued(&self, log: Log) -> Option<&Chain> {
        log.of(&self.0.as_ref()?.opened.wait()?.rescued).get().map(AsRef::as_ref)
    }

    /// Whether its writers are at the disk.
    pub fn pulses(&self) -> Vec<(&'static str, Pulse)> {
        let pulses = self.0.iter().flat_map(|shared| shared.pulses.clone());
        ["audit", "audit/reads", "audit/calls"].into_iter().zip(pulses).collect()
    }

    /// What comes next stands under the newest disk key.
    pub fn renew(&self) {
        self.0.iter().for_each(|shared| shared.opened.renew());
    }

    /// The oldest disk key that any of its files is under. Until they are read, that may be any.
    pub fn oldest_disk_key(&self) -> Option<usize> {
        let Some(files) = self.0.as_ref()?.opened.get() else { return Some(0) };
        files.all_chains().filter_map(|chain| chain.oldest_disk_key()).min()
    }

    /// Records applied commands, each once: entries that are applied again after a restart are known.
    pub fn written(&self, records: Vec<Record>) {
        let Some(shared) = &self.0 else { return };
        let key = |record: &Record| (record.outcome != 0).then(|| counted_for(record)).flatten();
        let records = records.into_iter().flat_map(Record::split);
        shared.push(records.map(|record| Called { key: key(&record), record }));
    }

    /// The code that the audit keeps of an outcome.
    pub fn code_of(outcome: &Outcome) -> u32 {
        match outcome {
            Outcome::Done | Outcome::Created(_) | Outcome::Rotated(_) | Outcome::RolledBack(_) => 0,
            Outcome::Refused(refusal) => {
                u32::try_from(i32::from(code_of(refusal))).unwrap_or(u32::MAX)
            }
        }
    }

    /// Records a call that did not go through the log.
    pub fn called(&self, called: Called) {
        if let Some(shared) = &self.0 {
            shared.push([called]);
        }
    }

    /// Returns once everything recorded so far is on the disk.
    pub fn flush(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |shared| shared.waiting.flush(true))
    }

    /// The same for a reader, but counts that are held back stay so: nobody gets more records by asking.
    pub fn sync(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |shared| shared.waiting.flush(false))
    }

    /// The certificates that calls gave out, by number, as far as its files go back. Stops soon once nobody wants it.
    pub fn issued(
        &self,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<BTreeMap<u64, Arc<Issued>>, LogError> {
        let mut issued = BTreeMap::new();
        let Some(chain) = self.chain(Log::Changes) else { return Ok(issued) };
        let mut visit = |number, bytes: &[u8]| {
            let given = Record::decode(number, bytes).into_iter().flat_map(|record| record.issued);
            issued.extend(given.map(|one| (one.number, one)));
        };
        chain.read_all(&mut visit, is_wanted)?;
        Ok(issued)
    }
}

impl Shared {
    /// What may wait is bounded: past it the caller waits, and nothing is lost.
    fn push(&self, calls: impl IntoIterator<Item = Called>) {
        if self.waiting.push(calls).is_err() {
            fail_stop::after_audit_ended();
        }
    }
}

/// Whom a change that was refused is counted for. Root and the cluster itself are not limited.
fn counted_for(Record { actor, attribution, .. }: &Record) -> Option<LimitKey> {
    // By the name: each login has another key. Keys that are nobody's count together.
    if actor.key.is_some() {
        let digest = ring::digest::digest(&ring::digest::SHA256, attribution.identity.as_bytes());
        return Some(LimitKey::Client(digest.as_ref().try_into().unwrap_or_default()));
    }
    actor.caller.filter(|caller| *caller == Caller::Operator)?;
    let Some(client) = &actor.client else { return Some(LimitKey::User(counted_as(actor.uid))) };
    let mut key = [0; 32];
    key.iter_mut().zip(client.serial()).for_each(|(to, from)| *to = *from);
    Some(LimitKey::Client(key))
}

#[cfg(test)]
pub mod tests;
