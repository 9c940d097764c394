//! The audit: one record for every call. Who, which call, which objects, with what outcome.
//!
//! A call that went through the log is recorded when its entry is applied: its record is as safe as the
//! entry itself. Others (reads, and what was refused before) are written together, at most `GATHER` or
//! `GATHER_RECORDS` later. Values never come here; names only in bindings, and in rights that were missing.
//!
//! What one caller reads, or asks for and is refused, takes few records, however often: see `aggregate`.
//!
//! The files are a log of their own, in the form of `disk::log`: sealed, chained, rotated by size.

mod aggregate;
mod keeper;
mod record;
mod refusal;
pub mod secret_access;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use pki::issued::Record as Issued;
use tokio::sync::watch;
use vault_core::access::Caller;
use vault_core::attribution::{Attribution, Note};
use vault_core::command::{Actor, Outcome};
use vault_core::id::ObjectId;
use vault_core::places::LimitKey;
use vault_core::request::RequestId;
use vault_core::time::Timestamp;

use crate::os::counted_as;
use crate::os::entropy;
use crate::os::simulation;
use crate::storage::folder::Folder;
use crate::storage::log::{self, Chance, Fault, LogError, LogKey, LogReader, Position, Renewal};
use crate::storage::watch::Pulse;

use keeper::{Keeper, Tail, Waiting};
pub use record::Record;
pub(crate) use refusal::code_of;

/// Bytes of one file.
const FILE_BYTES: u64 = 8 << 20;

/// A command that was applied for somebody.
pub struct Written {
    pub index: u64,
    pub at: Timestamp,
    pub request: Option<RequestId>,
    pub actor: Actor,
    pub attribution: Option<Attribution>,
    pub touched: Vec<ObjectId>,
    /// The certificates that it gave out.
    pub issued: Vec<Arc<Issued>>,
}

/// A call that did not go through the log.
pub struct Called {
    pub at: Timestamp,
    pub actor: Actor,
    pub attribution: Option<Attribution>,
    /// Whom it is counted for. Past a number within a moment their calls are recorded together.
    pub key: Option<LimitKey>,
    pub touched: Vec<ObjectId>,
    pub outcome: u32,
}

/// What a call leaves for its record while it is answered.
#[derive(Debug, Default)]
pub struct Audited {
    /// Set once the record is the log's to keep.
    pub is_logged: AtomicBool,
    pub note: Mutex<Note>,
}

/// The way to the audit. Copies lead to the same one.
#[derive(Clone)]
pub struct Audit(Option<Arc<Shared>>);

struct Shared {
    waiting: Arc<Waiting>,
    thread: Option<JoinHandle<()>>,
    /// Log entries up to this index are recorded already.
    exported: u64,
    pulse: Pulse,
    renewal: Renewal,
    reader: LogReader,
    folder: Arc<dyn Folder>,
    key: LogKey,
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

    /// Opens the files in a folder and starts the writer.
    pub fn open(
        place: log::Place,
        key: LogKey,
        fault: Box<dyn FnOnce(Fault) + Send>,
    ) -> Result<Self, LogError> {
        if simulation::simulation().is_some() {
            // Its writer is a thread, and what it keeps is not what a simulation is about.
            return Ok(Self::none());
        }
        let options =
            log::Options { segment_bytes: FILE_BYTES, batch_bytes: 1 << 20, keep_bytes: 0 };
        let chance = Chance { entropy: Box::new(entropy::random::<32>), fault };
        let mut tail = Tail::default();
        let mut exported = 0;
        // One at a time: a full audit is larger than all else that is read at a start.
        let mut visit = |position, bytes: &[u8]| {
            // A record of a newer version is kept and counted, and not shown.
            let Some(record) = Record::decode(number_at(position), bytes) else { return };
            exported = exported.max(record.index);
            tail.push(record);
        };
        let folder = Arc::clone(&place.folder);
        let opened = log::open_with(place, key.clone(), options, chance, &mut visit);
        let (recovered, writer) = opened?;
        let last = recovered.entries.back().map(|(position, _)| *position);
        let last = last.or(recovered.purged).map_or(0, number_at);
        let (pulse, renewal, reader) = (writer.pulse(), writer.renewal(), writer.reader());
        let waiting = Arc::new(Waiting::new(last, tail));
        let keeper = Keeper { writer, waiting: Arc::clone(&waiting) };
        let run = move || keeper.run();
        let spawned = std::thread::Builder::new().name("audit".into()).spawn(run);
        let thread = spawned.map_err(|source| LogError::Io {
            call: "starting the writer of",
            file: "audit".into(),
            source,
        })?;
        let thread = Some(thread);
        let shared = Shared { waiting, thread, exported, pulse, renewal, reader, folder, key };
        Ok(Self(Some(Arc::new(shared))))
    }

    /// Whether its writer is at the disk.
    pub fn pulse(&self) -> Option<Pulse> {
        self.0.as_ref().map(|shared| shared.pulse.clone())
    }

    /// What comes next stands under the newest disk key.
    pub fn renew(&self) {
        if let Some(shared) = &self.0 {
            shared.renewal.order();
        }
    }

    /// The oldest disk key that any of its files is under.
    pub fn oldest_disk_key(&self) -> Option<usize> {
        self.0.as_ref()?.reader.oldest_generation()
    }

    /// Records applied commands, each once: entries that are applied again after a restart are known.
    /// Those of one round come together.
    pub fn written(&self, written: Vec<(Written, u32)>) {
        let Some(shared) = &self.0 else { return };
        let fresh = written.into_iter().filter(|(written, _)| written.index > shared.exported);
        let record = |(written, outcome): (Written, u32)| {
            let Written { index, at, request, actor, attribution, touched, issued } = written;
            let request = request.map(|RequestId(id)| id);
            let (number, times, attribution) = (0, 1, attribution.map(Box::new));
            let key = if outcome == 0 { None } else { counted_for(&actor) };
            let record = Record {
                number,
                at,
                actor,
                attribution,
                touched,
                outcome,
                request,
                index,
                issued,
                times,
            };
            (key, record.cut())
        };
        Self::push(shared, fresh.map(record));
    }

    /// The code that the audit keeps of an outcome.
    pub fn code_of(outcome: &Outcome) -> u32 {
        match outcome {
            Outcome::Done | Outcome::Created(_) | Outcome::Rotated(_) => 0,
            Outcome::Refused(refusal) => {
                u32::try_from(i32::from(code_of(refusal))).unwrap_or(u32::MAX)
            }
        }
    }

    /// Records a call that did not go through the log.
    pub fn called(&self, called: Called) {
        let Some(shared) = &self.0 else { return };
        let Called { at, actor, attribution, key, touched, outcome } = called;
        let (request, index, issued) = (None, 0, Vec::new());
        let (number, times, attribution) = (0, 1, attribution.map(Box::new));
        let record = Record {
            number,
            at,
            actor,
            attribution,
            touched,
            outcome,
            request,
            index,
            issued,
            times,
        };
        Self::push(shared, [(key, record.cut())]);
    }

    /// Returns once everything recorded so far is on the disk.
    pub fn flush(&self) -> io::Result<()> {
        let Some(shared) = &self.0 else { return Ok(()) };
        shared.waiting.flush()
    }

    /// What may wait is bounded: past it the caller waits, and nothing is lost.
    fn push(shared: &Shared, records: impl IntoIterator<Item = (Option<LimitKey>, Record)>) {
        if shared.waiting.push(records).is_err() {
            crate::os::fail_stop::after_audit_ended();
        }
    }

    /// Reads all files and checks their chain. Returns the numbers of the first and the last record.
    /// Stops soon once nobody wants it.
    pub fn verify(&self, is_wanted: &dyn Fn() -> bool) -> Result<(u64, u64), LogError> {
        let Some(shared) = &self.0 else { return Ok((0, 0)) };
        let recovered = log::verify(shared.folder.as_ref(), &shared.key, is_wanted)?;
        let first = recovered.first.map_or(0, |index| index + 1);
        Ok((first, recovered.entries.back().map_or(0, |(position, _)| number_at(*position))))
    }

    /// The certificates that calls gave out, by number, as far as its files go back. Stops soon once nobody wants it.
    pub fn issued(
        &self,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<BTreeMap<u64, Arc<Issued>>, LogError> {
        let mut issued = BTreeMap::new();
        let Some(shared) = &self.0 else { return Ok(issued) };
        let mut visit = |position, bytes: &[u8]| {
            let record = Record::decode(number_at(position), bytes);
            let given = record.into_iter().flat_map(|record| record.issued);
            issued.extend(given.map(|one| (one.number, one)));
        };
        log::read_all(shared.folder.as_ref(), &shared.key, &mut visit, is_wanted)?;
        Ok(issued)
    }

    /// The last records, oldest first; of all calls, or of those that changed something.
    pub fn tail(&self, limit: usize, is_of_changes: bool) -> Vec<Arc<Record>> {
        self.since(0, usize::MAX, is_of_changes).map_or_else(Vec::new, |mut all| {
            let surplus = all.len().saturating_sub(limit);
            all.drain(..surplus);
            all
        })
    }

    /// Remembered records behind a number, oldest first.
    pub fn since(
        &self,
        number: u64,
        limit: usize,
        is_of_changes: bool,
    ) -> Option<Vec<Arc<Record>>> {
        Some(self.0.as_ref()?.waiting.since(number, limit, is_of_changes))
    }

    /// Told of the number of every new record.
    pub fn numbers(&self) -> Option<watch::Receiver<u64>> {
        self.0.as_ref().map(|shared| shared.waiting.numbers.subscribe())
    }
}

/// Whom a change that was refused is counted for. Root and the cluster itself are not limited.
fn counted_for(actor: &Actor) -> Option<LimitKey> {
    if let Some(key) = actor.key {
        return Some(LimitKey::Client(*key.bytes()));
    }
    actor.caller.filter(|caller| *caller == Caller::Operator)?;
    let Some(client) = &actor.client else { return Some(LimitKey::User(counted_as(actor.uid))) };
    let mut key = [0; 32];
    key.iter_mut().zip(client.serial()).for_each(|(to, from)| *to = *from);
    Some(LimitKey::Client(key))
}

/// Where a record stands: the log counts from 0, records are counted from 1.
fn position_of(number: u64) -> Position {
    Position { term: 0, node: 0, index: number.saturating_sub(1) }
}

fn number_at(position: Position) -> u64 {
    position.index + 1
}

#[cfg(test)]
mod tests;
