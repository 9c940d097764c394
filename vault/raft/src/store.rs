//! Implements openraft's log storage. All entries stay on disk until they are purged, and the
//! newest are also kept in a size-limited cache.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coffer_core::number::saturate;
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_core::time::Timestamp;
use coffer_os::simulation;
use coffer_storage::log::{self, LogReader, LogWriter, Record, Recovered, Submission};
use coffer_storage::watch::DiskActivity;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;

use super::codec::{CodecError, decode_payload, encode_payload};
use super::types::{Entry, LogId, Types, Vote, log_id, position, stamp};

/// The maximum size of the entries returned by one read. A single larger entry is still returned.
const READ_BYTES_MAX: usize = 2 << 20;
/// The size of the in-memory cache of recent entries, which replication and the state machine will
/// need soon.
const CACHE_BYTES: usize = 4 << 20;

/// How long to wait for the commit index to reach the disk.
const COMMITTED_FLUSH_WAIT: Duration = Duration::from_millis(400);

/// An error from decoding a log entry.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode log entry {index}")]
pub struct EntryError {
    index: u64,
    #[source]
    source: CodecError,
}

/// A handle to the Raft log. Clones share the same log.
#[derive(Clone)]
pub(super) struct LogStore(Arc<Shared>);

struct Shared {
    cache: Mutex<Cache>,
    writer: LogWriter,
    reader: LogReader,
    /// The total size of the entries appended by this process.
    appended: AtomicU64,
    /// The sequence number of the last flushed append.
    flushed: Arc<AtomicU64>,
}

#[derive(Default)]
struct Cache {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether the commit index still has to be written with the next entry.
    committed_unwritten: bool,
    purged: Option<LogId>,
    /// The index of the first entry and the ID of the last, whether on disk or cached.
    first: Option<u64>,
    last: Option<LogId>,
    /// The newest entries, with no gaps.
    entries: VecDeque<CachedEntry>,
    /// The encoded size of the cached entries, and its limit.
    bytes: usize,
    bytes_max: usize,
    /// The number of appends so far.
    appends: u64,
}

struct CachedEntry {
    entry: Entry,
    /// The encoded size of the entry.
    bytes: usize,
    /// The sequence number of the append that added the entry, or 0 if it was loaded at startup.
    append: u64,
}

impl LogStore {
    pub(super) fn new(recovered: Recovered, writer: LogWriter) -> Result<Self, EntryError> {
        Self::with_cache(recovered, writer, CACHE_BYTES)
    }

    /// Creates a store that caches up to `bytes_max` bytes of entries.
    pub(super) fn with_cache(
        recovered: Recovered,
        writer: LogWriter,
        bytes_max: usize,
    ) -> Result<Self, EntryError> {
        let mut cache = Cache {
            vote: recovered.vote.map(decode_vote),
            committed: recovered.committed.map(log_id),
            purged: recovered.purged.map(log_id),
            first: recovered.first,
            last: recovered.entries.back().map(|(position, _)| log_id(*position)),
            bytes_max,
            ..Cache::default()
        };
        #[cfg(feature = "planted")]
        if planted::on(Bug::VoteLostAtRestart) {
            cache.vote = None;
        }

        // Appends are numbered from 1, so 0 marks these entries as already flushed.
        for (position, bytes) in recovered.entries {
            let entry = decode_entry(position, &bytes)?;
            cache.push(CachedEntry { entry, bytes: bytes.len(), append: 0 });
        }

        let reader = writer.reader();
        let cache = Mutex::new(cache);
        let appended = AtomicU64::new(0);
        let flushed = Arc::new(AtomicU64::new(0));
        Ok(Self(Arc::new(Shared { cache, writer, reader, appended, flushed })))
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.0.cache.lock().vote
    }

    /// Sets a vote from the last applied entry if none is stored. This happens when a snapshot was
    /// written outside Raft, such as by a restore, and ensures that the next term is higher than
    /// the term of the snapshot's last entry.
    pub(super) fn set_vote_if_missing(&self, applied: &LogId) {
        let log::Position { term, node, .. } = position(applied);
        self.0.cache.lock().vote.get_or_insert_with(|| Vote::new(term, node));
    }

    /// Returns the last entry that is known to be committed. It may lag behind Raft's own record.
    pub(super) fn committed(&self) -> Option<LogId> {
        let cache = self.0.cache.lock();
        cache.committed.max(cache.purged)
    }

    /// Returns the first and the last entry of each leader among the cached entries after `index`.
    pub(super) fn term_bounds_after(&self, index: u64) -> Vec<LogId> {
        let cache = self.0.cache.lock();
        let ids = cache.entries.iter().map(|cached| cached.entry.log_id);
        let ids: Vec<_> = ids.filter(|id| id.index() > index).collect();
        let terms = ids.chunk_by(|id, next| id.committed_leader_id() == next.committed_leader_id());
        terms.flat_map(|term| term.first().into_iter().chain(term.last())).copied().collect()
    }

    /// Returns the timestamp of the command with this ID, if it is cached.
    pub(super) fn command_timestamp(&self, id: LogId) -> Option<Timestamp> {
        let cache = self.0.cache.lock();
        let offset = id.index().checked_sub(cache.entries.front()?.entry.log_id.index())?;
        let cached = cache.entries.get(usize::try_from(offset).ok()?)?;
        stamp(&cached.entry).filter(|_| cached.entry.log_id == id)
    }

    /// Writes the commit index if no entry has carried it to disk. After a restart, a conflict with
    /// the leader is noticed only up to the stored index.
    pub(super) async fn write_committed(&self) {
        let (sender, flushed) = tokio::sync::oneshot::channel::<()>();
        {
            let mut cache = self.0.cache.lock();
            let Some(commit_record) = cache.take_commit_record() else { return };
            let records = vec![commit_record];
            let on_flush = Box::new(move |_| drop(sender));
            self.0.writer.submit(Submission { records, done: Some(on_flush) });
        }
        // Do not wait for a stalled disk.
        tokio::time::timeout(COMMITTED_FLUSH_WAIT, flushed).await.ok();
    }

    /// Returns the total size of the entries appended by this process.
    pub(super) fn appended_bytes(&self) -> u64 {
        self.0.appended.load(Ordering::Relaxed)
    }

    /// Returns the number of log segments on disk.
    pub(super) fn segments(&self) -> usize {
        self.0.writer.segments()
    }

    /// Returns the index of the entry just before the last `bytes` bytes of the log, or `None` if
    /// the log is shorter.
    pub(super) fn index_before_tail(&self, bytes: u64) -> Option<u64> {
        self.0.reader.index_before_tail(bytes)
    }

    /// Returns the handle that shows whether the log writer is waiting on the disk.
    pub(super) fn pulse(&self) -> DiskActivity {
        self.0.writer.pulse()
    }

    /// Reads a range of entries from the cache or the disk. Returns at most `bytes_max` bytes,
    /// unless a single entry is larger. `usize::MAX` means that there is no limit.
    async fn range(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (uncached_range, cached) = self.0.cache.lock().range(range, bytes_max);
        if uncached_range.is_empty() {
            return Ok(cached);
        }

        let reader = self.0.reader.clone();
        let disk_range = uncached_range.clone();
        let read = simulation::blocking(move || {
            let mut entries = Vec::new();
            for (position, bytes) in reader.read(disk_range, bytes_max)? {
                entries.push(decode_entry(position, &bytes).map_err(io::Error::other)?);
            }
            io::Result::Ok(entries)
        });
        let mut entries = read.await??;

        // The cached entries could exceed a limit, or leave a gap after an incomplete read. In both
        // cases, the caller requests them later.
        let requested_count = uncached_range.end - uncached_range.start;
        let is_complete = saturate::<u64>(entries.len()) == requested_count;
        if bytes_max == usize::MAX && is_complete {
            entries.extend(cached);
        }
        Ok(entries)
    }

    fn submit(&self, records: Vec<Record>) {
        self.0.writer.submit(Submission { records, done: None });
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.range(start..end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.cache.lock().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.range(start..end, READ_BYTES_MAX).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let cache = self.0.cache.lock();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last.or(cache.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (sender, flushed) = tokio::sync::oneshot::channel();
        let on_flush = move |result| {
            // The receiver is gone only if the process is exiting.
            sender.send(result).ok();
        };
        let records = vec![Record::Vote(encode_vote(vote))];
        self.0.writer.submit(Submission { records, done: Some(Box::new(on_flush)) });
        #[cfg(feature = "planted")]
        if planted::on(Bug::VoteSentBeforePersisted) {
            self.0.cache.lock().vote = Some(*vote);
            return Ok(());
        }
        flushed.await.map_err(io::Error::other)??;
        self.0.cache.lock().vote = Some(*vote);
        Ok(())
    }

    /// Keeps the commit index in memory and writes it with the next entry, or in
    /// `write_committed`. It is not worth a flush of its own for every commit.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut cache = self.0.cache.lock();
        cache.committed = committed;
        cache.committed_unwritten = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.0.cache.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut cache = self.0.cache.lock();
        if let Some(commit_record) = cache.take_commit_record() {
            records.push(commit_record);
        }

        // Number this append, so that its entries stay cached until they can be read from disk.
        cache.appends += 1;
        let append_number = cache.appends;
        for entry in entries {
            let payload = encode_payload(&entry.payload);
            let bytes = payload.len();
            self.0.appended.fetch_add(saturate(bytes), Ordering::Relaxed);
            records.push(Record::Entry(position(&entry.log_id), payload));
            cache.append(CachedEntry { entry, bytes, append: append_number });
        }
        cache.trim(self.0.flushed.load(Ordering::Relaxed));
        drop(cache);

        let flushed = Arc::clone(&self.0.flushed);
        let on_flush = Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                flushed.fetch_max(append_number, Ordering::Relaxed);
            }
            callback.io_completed(result);
        });
        self.0.writer.submit(Submission { records, done: Some(on_flush) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let after = last.map(|id| id.index());
        let mut cache = self.0.cache.lock();
        cache.retain(|index| Some(index) <= after);
        if cache.last.map(|id| id.index()) > after {
            cache.last = last.filter(|_| cache.first <= after);
        }
        cache.first = cache.first.filter(|_| cache.last.is_some());
        drop(cache);
        self.submit(vec![Record::Truncate(after)]);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let mut cache = self.0.cache.lock();
        cache.purged = Some(upto);
        cache.retain(|index| index > upto.index());
        cache.last = cache.last.filter(|last| last.index() > upto.index());
        let first = cache.first.filter(|_| cache.last.is_some());
        cache.first = first.map(|first| first.max(upto.index() + 1));
        drop(cache);
        self.submit(vec![Record::Purge(position(&upto))]);
        Ok(())
    }
}

impl Cache {
    /// Returns the record of the commit index if it is unwritten. The caller must write it.
    fn take_commit_record(&mut self) -> Option<Record> {
        let committed = self.committed?;
        std::mem::take(&mut self.committed_unwritten)
            .then(|| Record::Committed(position(&committed)))
    }

    /// Appends the next log entry.
    fn append(&mut self, cached: CachedEntry) {
        let id = cached.entry.log_id;
        self.first = self.first.or_else(|| Some(id.index()));
        self.last = Some(id);
        self.push(cached);
    }

    fn push(&mut self, cached: CachedEntry) {
        self.bytes += cached.bytes;
        self.entries.push_back(cached);
    }

    /// Evicts the oldest flushed entries until the cache is within its limit.
    fn trim(&mut self, flushed: u64) {
        while self.bytes > self.bytes_max
            && self.entries.front().is_some_and(|oldest| oldest.append <= flushed)
        {
            self.bytes -= self.entries.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.entries.retain(|cached| is_kept(cached.entry.log_id.index()));
        self.bytes = self.entries.iter().map(|cached| cached.bytes).sum();
    }

    /// Splits a range into the part to read from disk and the cached entries that follow. The
    /// entries are limited to `bytes_max`, but the limit never excludes the first one.
    fn range(&self, range: Range<u64>, bytes_max: usize) -> (Range<u64>, Vec<Entry>) {
        let (Some(first), Some(last)) = (self.first, self.last) else { return (0..0, Vec::new()) };
        let range = range.start.max(first)..range.end.min(last.index().saturating_add(1));
        if range.is_empty() {
            return (0..0, Vec::new());
        }
        let first_cached =
            self.entries.front().map_or(u64::MAX, |oldest| oldest.entry.log_id.index());
        let from_disk = range.start..range.end.min(first_cached);
        let skip = saturate::<usize>(range.start.saturating_sub(first_cached));
        let mut bytes = 0_usize;
        let in_range = self.entries.iter().skip(skip).take_while(|cached| {
            let is_within_limit = bytes == 0 || bytes.saturating_add(cached.bytes) <= bytes_max;
            bytes = bytes.saturating_add(cached.bytes).max(1);
            is_within_limit && range.contains(&cached.entry.log_id.index())
        });
        (from_disk, in_range.map(|cached| cached.entry.clone()).collect())
    }
}

/// Decodes an entry read from disk.
pub(super) fn decode_entry(position: log::Position, bytes: &[u8]) -> Result<Entry, EntryError> {
    let payload =
        decode_payload(bytes).map_err(|source| EntryError { index: position.index, source })?;
    Ok(Entry::new(log_id(position), payload))
}

fn encode_vote(vote: &Vote) -> log::Vote {
    log::Vote { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
}

fn decode_vote(vote: log::Vote) -> Vote {
    let log::Vote { term, node, committed } = vote;
    if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) }
}
