//! Sinks copy audit records as JSON lines to a file or the journal. Each sink reads the log with
//! its own cursor on its own thread, so it never delays a call. A slow or unavailable sink catches
//! up later, and reports any records dropped in the meantime. It may repeat records after a crash.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use coffer_core::audit::ClusterAction;
use coffer_core::audit::{DAY_SECS, Log, SinkFacts};
use coffer_core::id::ObjectId;
use coffer_core::state::State as ClusterState;
use coffer_os::clock;
use coffer_os::sandbox;
use coffer_storage::dir::{self, Dir};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tonic::Code;

use super::queue::RecordQueue;
use super::{Chain, Filter, Record, RecordedCall, Span};

/// How often to poll for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A write that takes longer than this triggers a warning.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);
/// How long the warning about missed records stays active.
const MISSED_WARNING_DURATION: Duration = Duration::from_secs(DAY_SECS);
/// The maximum number of records from each log in one write.
const RECORDS_MAX: usize = 1_000;
/// How long after a restart records wait for the state to catch up, so that they get their names.
const NAMES_WAIT: Duration = Duration::from_secs(30);
const NAMES: [&str; 2] = ["file", "journal"];

/// A destination for copies of audit records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sink {
    /// A file. It is reopened for each write, so that it can be rotated.
    File(PathBuf),
    /// The socket of systemd's journal.
    Journal(PathBuf),
}

impl Sink {
    fn name(&self) -> &'static str {
        NAMES[usize::from(matches!(self, Self::Journal(_)))]
    }

    fn write(&self, lines: &[Value]) -> io::Result<()> {
        match self {
            Self::File(path) => append_to_file(path, lines),
            Self::Journal(path) => send_to_journal(path, lines),
        }
    }
}

fn append_to_file(path: &Path, lines: &[Value]) -> io::Result<()> {
    let flags = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    let opened =
        File::options().create(true).append(true).mode(0o600).custom_flags(flags).open(path);
    let mut file =
        opened.map_err(|error| sandbox::explain(path.parent().unwrap_or(path), error))?;

    let before = file.metadata()?;
    let lines: Vec<_> = lines.iter().map(|line| format!("{line}\n")).collect();
    let written = file.write_all(lines.concat().as_bytes());
    // A pipe or a device can be neither truncated nor flushed.
    if !before.is_file() {
        return written;
    }

    // Undo a partial write, which would corrupt the next line.
    written.inspect_err(|_| drop(file.set_len(before.len())))?;
    file.sync_data()
}

fn send_to_journal(path: &Path, lines: &[Value]) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    for line in lines {
        let entry = format!("SYSLOG_IDENTIFIER=coffer-audit\nPRIORITY=6\nMESSAGE={line}\n");
        socket.send_to(entry.as_bytes(), path)?;
    }
    Ok(())
}

impl fmt::Display for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::File(path) | Self::Journal(path)) = self;
        write!(f, "{} {}", self.name(), path.display())
    }
}

/// The running sinks. Dropping this stops their threads.
pub(super) struct Sinks {
    pub progress: Vec<Arc<Progress>>,
    _source: Arc<Source>,
}

/// The progress of one sink.
pub(super) struct Progress {
    sink: Sink,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of the last record copied from each log, or `None` before the first write.
    cursor: Option<[u64; 3]>,
    checkpoint: Option<String>,
    writes_since: Option<Instant>,
    error: Option<String>,
    missed: u64,
    missed_at: Option<Instant>,
}

/// The parts of the audit log that a sink thread uses. Holding them does not keep the writer alive.
pub(super) struct Source {
    pub chains: [Arc<Chain>; 3],
    pub queue: Arc<RecordQueue>,
    pub dir: Arc<dyn Dir>,
    pub has_names: Option<bool>,
    pub started_at: Instant,
}

impl Source {
    /// Reads and formats the records after `cursor`. Returns `None` if the sink should try again
    /// later, because the names of their objects are not known yet.
    fn read(&self, cursor: Option<[u64; 3]>) -> io::Result<Option<Batch>> {
        let mut batch = read(&self.chains, cursor)?;

        // Names come from the cluster state, which may lag behind the records after a start.
        let latest_state = self.queue.latest_state.get().map(|latest| latest());
        let state = latest_state.filter(|state| state.cluster().is_some());
        let newest = batch.records.iter().map(|(_, record)| record.index).max().unwrap_or(0);
        let is_state_behind = state.as_ref().is_none_or(|state| state.index() < newest);
        let may_have_names = self.has_names != Some(false);
        if may_have_names && is_state_behind && self.started_at.elapsed() < NAMES_WAIT {
            return Ok(None);
        }

        // By default, autolock keeps names out of the sinks.
        let name_source = state.filter(|state| {
            let has_autolock = state.cluster().is_some_and(|cluster| cluster.wants_autolock());
            self.has_names.unwrap_or(!has_autolock)
        });

        let records = std::mem::take(&mut batch.records);
        let removed = records.iter().flat_map(|(_, record)| &record.removed);
        let last_names = removed.map(|object| (object.id, object.name.as_str())).collect();
        for (log, record) in &records {
            let mut line = record_to_json(*log, record);
            if let Some(state) = &name_source {
                add_names(&mut line, record, state, &last_names);
            }
            batch.lines.push(line);
        }
        Ok(Some(batch))
    }

    fn record_notice(&self, text: String) {
        let record = Record::notice(clock::now(), ClusterAction::Other, text);
        // This fails only if the audit log has shut down.
        self.queue.push([RecordedCall { record, key: None }]).ok();
    }
}

/// The data for one write.
#[derive(Default)]
struct Batch {
    lines: Vec<Value>,
    /// The records that have not been turned into lines yet.
    records: Vec<(Log, Record)>,
    cursor: [u64; 3],
    /// The size and description of each gap before these records.
    gaps: Vec<(u64, String)>,
}

/// Starts a thread for each sink. Adding, removing or moving a sink is itself audited.
pub(super) fn start(source: Source, sinks: &[Sink], notice: &dyn Fn(String)) -> io::Result<Sinks> {
    let source = Arc::new(source);
    let mut started = Vec::new();
    for name in NAMES {
        let sink = sinks.iter().find(|sink| sink.name() == name);
        let cursor = restore_cursor(source.dir.as_ref(), name, sink, notice)?;
        let Some(sink) = sink else { continue };
        let state = Mutex::new(State { cursor, ..State::default() });
        let progress = Arc::new(Progress { sink: sink.clone(), state });
        let thread_progress = Arc::clone(&progress);
        let audit = Arc::downgrade(&source);
        // The thread is never joined, because it could block in a write forever.
        std::thread::Builder::new()
            .name("audit-sink".into())
            .spawn(move || thread_progress.run(&audit))?;
        started.push(progress);
    }
    Ok(Sinks { progress: started, _source: source })
}

/// Returns the stored cursor of the sink called `name`. If the sink has changed since it was
/// stored, this reports the change and resets the cursor.
fn restore_cursor(
    dir: &dyn Dir,
    name: &str,
    sink: Option<&Sink>,
    notice: &dyn Fn(String),
) -> io::Result<Option<[u64; 3]>> {
    // A missing or damaged file means that there was no sink.
    let bytes = dir.read(&cursor_file(name)).unwrap_or_default();
    let stored: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let previous = stored["Sink"].as_str().unwrap_or("none");
    let current = sink.map_or_else(|| "none".to_owned(), ToString::to_string);
    if previous == current {
        return Ok(serde_json::from_value(stored["Cursor"].clone()).ok());
    }

    notice(format!("sink changed from {previous} to {current}"));
    match sink {
        Some(sink) => save_cursor(dir, sink, None)?,
        None => dir.remove(&cursor_file(name))?,
    }
    Ok(None)
}

fn cursor_file(name: &str) -> String {
    format!("{name}.cursor")
}

fn save_cursor(dir: &dyn Dir, sink: &Sink, cursor: Option<[u64; 3]>) -> io::Result<()> {
    let text = json!({ "Sink": sink.to_string(), "Cursor": cursor }).to_string();
    dir::replace(dir, &cursor_file(sink.name()), text.as_bytes())
}

impl Progress {
    pub(super) fn set_checkpoint(&self, checkpoint: &str) {
        self.state.lock().checkpoint = Some(checkpoint.to_owned());
    }

    pub(super) fn facts(&self, chains: &[Arc<Chain>; 3]) -> SinkFacts {
        let state = self.state.lock();
        let cursors = chains.iter().zip(state.cursor.unwrap_or_default());
        let backlog =
            cursors.map(|(chain, last_copied)| chain.last().saturating_sub(last_copied)).sum();
        let stalled_since = state.writes_since.filter(|since| since.elapsed() > STALL_THRESHOLD);
        let recent_miss =
            state.missed_at.filter(|missed_at| missed_at.elapsed() < MISSED_WARNING_DURATION);
        let problem = (state.error.clone())
            .or_else(|| stalled_since.map(|_| "a write is stalled".to_owned()))
            .or_else(|| recent_miss.map(|_| format!("it missed {} records", state.missed)));
        SinkFacts { name: self.sink.name(), backlog, missed: state.missed, problem }
    }

    /// Copies records until the audit log closes. It holds a strong reference to the log only while
    /// reading, so a blocked write cannot keep the log open.
    fn run(&self, audit: &Weak<Source>) {
        while audit.strong_count() > 0 {
            let copied = self.copy(audit);
            let mut state = self.state.lock();
            state.error = copied.as_ref().err().map(ToString::to_string);
            state.writes_since = None;
            drop(state);
            if !copied.unwrap_or(false) {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Copies one batch to the sink and saves the cursor. Returns false if nothing was ready to be
    /// copied, or if the audit log has closed.
    fn copy(&self, audit: &Weak<Source>) -> io::Result<bool> {
        let state = self.state.lock();
        let previous_cursor = state.cursor;
        let checkpoint = state.checkpoint.clone();
        drop(state);

        // Do not keep the source alive during the write, which may block on a slow sink.
        let batch = audit.upgrade().map_or(Ok(None), |source| source.read(previous_cursor))?;
        let Some(Batch { mut lines, cursor, gaps, .. }) = batch else { return Ok(false) };
        lines.extend(checkpoint.iter().map(|line| json!({ "Checkpoint": line })));
        // Even without lines, a new or changed cursor must be saved.
        if lines.is_empty() && previous_cursor == Some(cursor) {
            return Ok(false);
        }

        self.state.lock().writes_since = Some(Instant::now());
        self.sink.write(&lines)?;

        let mut state = self.state.lock();
        state.cursor = Some(cursor);
        // Keep a checkpoint that arrived during the write.
        state.checkpoint.take_if(|pending| Some(&*pending) == checkpoint.as_ref());
        for (count, _) in &gaps {
            state.missed += count;
            state.missed_at = Some(Instant::now());
        }
        drop(state);

        let Some(source) = audit.upgrade() else { return Ok(false) };
        for (_, text) in gaps {
            source.record_notice(format!("sink {} missed {text}", self.sink));
        }
        save_cursor(source.dir.as_ref(), &self.sink, Some(cursor)).map(|()| true)
    }
}

/// Reads the next batch. A new sink starts at the oldest retained record, and does not count
/// earlier ones as missed.
fn read(chains: &[Arc<Chain>; 3], before: Option<[u64; 3]>) -> io::Result<Batch> {
    let mut batch = Batch { cursor: before.unwrap_or_default(), ..Batch::default() };
    for (log, last_copied) in Log::ALL.into_iter().zip(&mut batch.cursor) {
        let span = Span { from: *last_copied + 1, is_backwards: false, limit: RECORDS_MAX };
        let page = log.select(chains).page(&Filter::default(), span)?;
        if before.is_some() && span.from < page.first {
            let text = format!("records {} to {} of {}", span.from, page.first - 1, log.name());
            batch.lines.push(json!({ "Missed": text }));
            batch.gaps.push((page.first - span.from, text));
        }
        *last_copied = page.next - 1;
        batch.records.extend(page.records.into_iter().map(|record| (log, record)));
    }
    Ok(batch)
}

/// Formats a record with the fields of `coffer audit --format json` that do not depend on the
/// cluster state.
fn record_to_json(log: Log, record: &Record) -> Value {
    let Record { actor, attribution, .. } = record;
    let if_has_caller = |number: u32| (!record.has_no_caller()).then_some(number);

    let outcome = match Code::from_i32(record.outcome.cast_signed()) {
        Code::Ok => "OK".to_owned(),
        code => format!("{code:?}"),
    };
    // Each object gets a version, which is null if it is 0 or missing.
    let version_at = |index: usize| record.versions.get(index).filter(|version| **version != 0);

    json!({
        "Log": log.name(),
        "Number": record.number,
        "Time": record.at.to_string(),
        "UID": if_has_caller(actor.uid),
        "PID": if_has_caller(actor.pid),
        "Call": record.call(),
        "Outcome": outcome,
        "Objects": record.touched.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "Versions": (0..record.touched.len()).map(version_at).collect::<Vec<_>>(),
        "Index": record.index,
        "Node": actor.node.map_or_else(String::new, |node| node.to_string()),
        "Client": actor.client.as_deref().map_or("", |client| client.name()),
        "Times": record.times,
        "Identity": attribution.identity,
        "Login": attribution.login,
        "Binding": attribution.binding,
        "Detail": attribution.detail,
        "Address": record.address(),
        "Balancer": actor.balancer.map_or_else(String::new, |address| address.to_string()),
        "Note": actor.note.as_str(),
    })
}

/// Adds each object's name. The record of a removal or a rename has the name before the change,
/// and a rename also has the new one, so no object leaves or enters a watched folder unnoticed.
/// `last_names` has the objects that are removed by records in the same batch.
fn add_names(
    line: &mut Value,
    record: &Record,
    state: &ClusterState,
    last_names: &BTreeMap<ObjectId, &str>,
) {
    let removed: BTreeMap<_, _> =
        record.removed.iter().map(|object| (object.id, object.name.as_str())).collect();
    let name_of = |id: &ObjectId| {
        let deleted = || Some(state.trash().get(*id)?.secret.name.to_string());
        (removed.get(id).map(ToString::to_string))
            .or_else(|| state.describe_object(*id).map(|(_, name)| name))
            .or_else(deleted)
            .or_else(|| last_names.get(id).map(ToString::to_string))
            .unwrap_or_default()
    };
    line["ObjectNames"] = record.touched.iter().map(name_of).collect();
    let new_names = removed.iter().filter_map(|(id, old_name)| {
        Some(state.describe_object(*id)?.1).filter(|name| name != old_name)
    });
    let new_names: Vec<_> = new_names.collect();
    if !new_names.is_empty() {
        line["NewNames"] = new_names.into();
    }
}
