//! A hash-chained log of audit records on disk. The files are sealed (`storage::log`), which
//! protects them from everyone except root. To expose tampering by root, each record contains the
//! digest of the previous one. Anyone who stores a later digest elsewhere can detect a modified
//! record.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, mpsc};

use coffer_core::audit::{self, Head, Report};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_storage::dir::Dir;
use coffer_storage::log::{
    self, Fault, KeySwitchHandle, LogError, LogKey, LogReader, LogWriter, Position,
    Record as Stored, Submission, WriterHooks,
};
use coffer_storage::watch::DiskActivity;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

use super::filter::Matcher;
use super::summary::{Probe, Summary};
use super::{Filter, Page, Record, Span};

/// The storage options for the log. Segments are small because three new ones are created at each
/// startup. Batches are small because a query must read a whole batch to get one record.
const OPTIONS: log::Options =
    log::Options { segment_bytes: 2 << 20, batch_bytes: 128 << 10, keep_bytes: 0 };
/// How many bytes of records are submitted to the writer at a time.
const SUBMISSION_BYTES: usize = 32 << 10;
/// The maximum number of runs (groups of records that share a summary) scanned for one page.
/// Scanning this many takes about 20 ms of CPU time.
const PAGE_RUNS_MAX: usize = 64;
/// The size limit of a page. The record that exceeds the limit is the last one included.
const PAGE_BYTES: usize = 64 << 10;

/// The read side of the log. It returns only records that are on disk.
pub struct Chain {
    index: Mutex<Index>,
    reader: LogReader,
    dir: Arc<dyn Dir>,
    key: LogKey,
    pub(super) renewal: KeySwitchHandle,
}

/// The write side of the log.
pub(super) struct Writer {
    pub chain: Arc<Chain>,
    log: LogWriter,
}

#[derive(Default)]
struct Index {
    /// Records up to and including this number have been dropped.
    dropped: u64,
    links: ChainVerifier,
    summaries: VecDeque<Summary>,
}

/// The state for verifying the hash chain, one record at a time.
#[derive(Clone, Copy, Default)]
struct ChainVerifier {
    head: Head,
    broken_at: u64,
}

impl ChainVerifier {
    fn follow(&mut self, number: u64, bytes: &[u8]) {
        // The oldest record cannot be checked, because its predecessor has been dropped.
        if self.head.number != 0
            && Record::previous(bytes).is_some_and(|digest| *digest != self.head.digest)
        {
            self.broken_at = number;
        }
        self.head = head_of(number, bytes);
    }
}

fn head_of(number: u64, bytes: &[u8]) -> Head {
    let mut context = Context::new(&SHA256);
    context.update(&number.to_le_bytes());
    context.update(bytes);
    Head { number, digest: context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes") }
}

impl Index {
    /// Adds a record to the index. A record written by a newer version is kept and counted, but not
    /// shown.
    fn add(&mut self, number: u64, record: Option<&Record>) {
        let timestamp = record.map(|record| record.at);
        let timestamp =
            timestamp.or_else(|| Some(self.summaries.back()?.latest)).unwrap_or_default();
        if !self.summaries.back().is_some_and(|summary| summary.has_room(timestamp)) {
            self.summaries.push_back(Summary::new(number, timestamp));
        }
        let summary =
            self.summaries.back_mut().expect("a summary was added above if there was none");
        summary.last = number;
        record.inspect(|record| summary.add(record));
    }

    fn drop_up_to(&mut self, number: u64) {
        self.dropped = number;
        self.summaries.drain(..self.summaries.partition_point(|summary| summary.last <= number));
        self.links.head.number = self.links.head.number.max(number);
    }

    /// Returns the next range of record numbers that may match, starting at `from`.
    fn run(&self, probe: &Probe<'_>, from: u64, is_backwards: bool) -> Option<RangeInclusive<u64>> {
        let may_match = |summary: &&Summary| probe.may_match(summary);
        if is_backwards {
            let end = self.summaries.partition_point(|summary| summary.first <= from);
            let summary = self.summaries.range(..end).rfind(may_match)?;
            return Some(summary.first..=summary.last.min(from));
        }
        let start = self.summaries.partition_point(|summary| summary.last < from);
        let summary = self.summaries.range(start..).find(may_match)?;
        Some(summary.first.max(from)..=summary.last)
    }
}

impl Chain {
    /// Opens the log, reading every file and passing each record to `on_record`.
    pub(super) fn open(
        location: log::LogLocation,
        key: LogKey,
        on_fault: fn(&Fault),
        pulse: DiskActivity,
        on_record: &mut dyn FnMut(&Record),
    ) -> Result<Writer, LogError> {
        let entropy = Box::new(entropy::random::<32>);
        let fault = Box::new(move |error| on_fault(&error));
        let mut index = Index::default();
        let dir = Arc::clone(&location.dir);

        // Process one record at a time, because a full audit log is larger than everything else
        // read at startup.
        let mut visit = |position, bytes: &[u8]| {
            let number = number_at(position);
            let record = Record::decode(number, bytes);
            index.links.follow(number, bytes);
            index.add(number, record.as_ref());
            if let Some(record) = &record {
                on_record(record);
            }
        };

        let hooks = WriterHooks { entropy, fault, pulse };
        let (recovered, log) = log::open_with(location, key.clone(), OPTIONS, hooks, &mut visit)?;

        index.drop_up_to(recovered.purged.map_or(0, number_at));
        let reader = log.reader();
        let renewal = log.renewal();
        let chain = Arc::new(Self { index: Mutex::new(index), reader, dir, key, renewal });
        Ok(Writer { chain, log })
    }

    pub(super) fn oldest_disk_key(&self) -> Option<usize> {
        self.reader.oldest_generation()
    }

    /// Returns the number of the last record.
    pub fn last(&self) -> u64 {
        self.index.lock().links.head.number
    }

    /// Returns the range of retained record numbers.
    pub(super) fn numbers(&self) -> RangeInclusive<u64> {
        let index = self.index.lock();
        index.dropped + 1..=index.links.head.number
    }

    pub(super) fn records(&self, numbers: RangeInclusive<u64>) -> io::Result<Vec<Record>> {
        let entries = self.read(numbers)?.into_iter();
        Ok(entries.filter_map(|(number, bytes)| Record::decode(number, &bytes)).collect())
    }

    /// Returns the next page of matching records. `PAGE_RUNS_MAX` and `PAGE_BYTES` limit the work,
    /// so a page can be short, or even empty, without being the last.
    pub fn page(&self, filter: &Filter, span: Span) -> io::Result<Page<Record>> {
        let matcher = Matcher::of(filter);
        let probe = Probe::of(&matcher);
        let index = self.index.lock();
        let first_at = index.summaries.front().map_or_default(|summary| summary.earliest);
        let mut page = Page::begin(span, index.dropped + 1, first_at, index.links.head.number);
        drop(index);

        let mut remaining_bytes = PAGE_BYTES;
        let final_number = if span.is_backwards { page.first } else { page.last };
        for _ in 0..PAGE_RUNS_MAX {
            if page.is_at_end() || page.records.len() >= span.limit || remaining_bytes == 0 {
                break;
            }

            let index = self.index.lock();
            let next_run = index.run(&probe, page.next, span.is_backwards);
            let dropped = index.dropped;
            drop(index);
            if dropped >= page.first {
                // Records were dropped in the meantime. Start over, so that the page reports the
                // gap.
                return self.page(filter, span);
            }

            // If no further run in the page's range can match, the scan is complete.
            let clamped =
                next_run.map(|run| page.first.max(*run.start())..=page.last.min(*run.end()));
            let Some(run) = clamped.filter(|run| !run.is_empty()) else {
                page.advance_past(span, final_number);
                break;
            };

            let entries = self.read(run)?;
            add_matches(&mut page, entries, span, &matcher, &mut remaining_bytes);
        }

        Ok(page)
    }

    /// Reads all records in the range. Returns an empty list if some were dropped in the meantime.
    fn read(&self, numbers: RangeInclusive<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let (first, last) = numbers.into_inner();
        let entries = self.reader.read(first - 1..last, usize::MAX)?;
        if entries.last().is_some_and(|(position, _)| number_at(*position) == last) {
            let numbered =
                entries.into_iter().map(|(position, bytes)| (number_at(position), bytes));
            return Ok(numbered.collect());
        }
        let is_dropped = self.index.lock().dropped >= first;
        is_dropped.ok_or_else(|| io::Error::other(format!("record {last} is missing")))?;
        Ok(Vec::new())
    }

    fn read_if_kept(
        &self,
        number: u64,
        kept: RangeInclusive<u64>,
    ) -> io::Result<Vec<(u64, Vec<u8>)>> {
        if kept.contains(&number) { self.read(number..=number) } else { Ok(Vec::new()) }
    }

    /// Returns the chain's current state, and the digest of the record whose number is `earlier`.
    /// That digest is all zeros if the log does not have the record.
    pub fn report(&self, earlier: u64) -> io::Result<Report> {
        loop {
            let index = self.index.lock();
            let first = index.dropped + 1;
            let ChainVerifier { head, broken_at } = index.links;
            drop(index);

            let oldest_entry = self.read_if_kept(first, first..=head.number)?;
            let earlier_entry = self.read_if_kept(earlier, first..=head.number)?;
            // Start over if records were dropped in the meantime.
            if self.index.lock().dropped >= first {
                continue;
            }

            let oldest =
                oldest_entry.first().and_then(|(number, bytes)| Record::decode(*number, bytes));
            // Without a readable record, the log counts as starting at the latest possible time.
            let first_at = oldest.map_or(Timestamp::from_nanos(u64::MAX), |record| record.at);
            let earlier_head = earlier_entry.first().map(|(number, bytes)| head_of(*number, bytes));
            // A broken link no longer counts once the record before it has been dropped.
            let broken_at = if broken_at > first { broken_at } else { 0 };
            return Ok(Report {
                chain: audit::Chain { first, first_at, head, broken_at },
                earlier: earlier_head.unwrap_or(Head { number: earlier, digest: [0; 32] }),
            });
        }
    }

    /// Rereads all files, so that the next report reflects what is on disk now. Stops early if
    /// `should_continue` returns false.
    pub fn verify(&self, should_continue: &dyn Fn() -> bool) -> Result<(), LogError> {
        let read_links = || {
            let mut links = ChainVerifier::default();
            let last = self.last();
            self.read_all(&mut |number, bytes| links.follow(number, bytes), should_continue)?;
            let is_complete = links.head.number >= last || self.index.lock().dropped >= last;
            is_complete
                .then_some(links)
                .ok_or_else(|| LogError::NewestMissing { file: format!("record {last}") })
        };
        // Retry once, because a file that is dropped during the read looks corrupt.
        let links = read_links().or_else(|_| read_links())?;
        let broken_at = &mut self.index.lock().links.broken_at;
        *broken_at = links.broken_at.max(*broken_at);
        Ok(())
    }

    pub(super) fn read_all(
        &self,
        visit: &mut dyn FnMut(u64, &[u8]),
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), LogError> {
        let mut visit = |position, bytes: &[u8]| visit(number_at(position), bytes);
        log::read_all(self.dir.as_ref(), &self.key, &mut visit, should_continue).map(drop)
    }
}

impl Writer {
    /// Appends records, and waits until they are on disk.
    pub(super) fn append(&self, records: &[&Record]) {
        if records.is_empty() {
            return;
        }

        let old_head = self.chain.index.lock().links.head;
        let mut head = old_head;
        let mut entries = Vec::new();
        let mut pending_bytes = 0;
        for record in records {
            // Split a large batch. Submissions are written in order, so only the last is awaited.
            if pending_bytes >= SUBMISSION_BYTES {
                self.log.submit(Submission { records: std::mem::take(&mut entries), done: None });
                pending_bytes = 0;
            }
            let encoded = record.encode(&head.digest);
            head = head_of(head.number + 1, &encoded);
            pending_bytes += encoded.len();
            entries.push(Stored::Entry(position_of(head.number), encoded));
        }

        // Readers must see only the records that are on disk.
        if self.store(entries) {
            let mut index = self.chain.index.lock();
            index.links.head = head;
            for (number, record) in (old_head.number + 1..).zip(records) {
                index.add(number, Some(record));
            }
        }
    }

    /// Returns the range of records older than `secs`. The newest of them is left out, because its
    /// timestamp proves that the dropped records had expired (see `Report::losses`).
    pub(super) fn older_than(&self, secs: u64) -> RangeInclusive<u64> {
        let index = self.chain.index.lock();
        let expired = index.summaries.iter().take_while(|summary| summary.latest.secs() < secs);
        index.dropped + 1..=expired.last().map_or(0, |summary| summary.last - 1)
    }

    /// Returns the range of old records that must be dropped for the log to fit in `bytes`.
    pub(super) fn excess_records(&self, bytes: u64) -> RangeInclusive<u64> {
        let last = self.chain.reader.purge_index_for_size(bytes).map_or(0, |index| index + 1);
        self.chain.index.lock().dropped + 1..=last
    }

    pub(super) fn drop_up_to(&self, number: u64) {
        self.chain.index.lock().drop_up_to(number);
        self.store(vec![Stored::Purge(position_of(number))]);
    }

    /// Writes entries and waits for the flush. On a disk failure, the log itself exits the process.
    fn store(&self, records: Vec<Stored>) -> bool {
        let (sender, flushed) = mpsc::channel();
        let done = move |result: io::Result<()>| {
            // This cannot fail, because the receiver is waiting below.
            sender.send(result.is_ok()).ok();
        };
        self.log.submit(Submission { records, done: Some(Box::new(done)) });
        flushed.recv().unwrap_or(false)
    }
}

/// Adds the matching entries to a page, until it has enough records or `remaining_bytes` is 0.
fn add_matches(
    page: &mut Page<Record>,
    mut entries: Vec<(u64, Vec<u8>)>,
    span: Span,
    matcher: &Matcher<'_>,
    remaining_bytes: &mut usize,
) {
    if span.is_backwards {
        entries.reverse();
    }

    for (number, bytes) in entries {
        if page.records.len() >= span.limit || *remaining_bytes == 0 {
            break;
        }
        page.advance_past(span, number);

        let Some(record) = Record::decode(number, &bytes) else { continue };
        if matcher.matches(record.at, record.terms()) {
            *remaining_bytes = remaining_bytes.saturating_sub(bytes.len());
            page.records.push(record);
        }
    }
}

/// Converts a record number, which starts at 1, to a log position, which starts at 0.
fn position_of(number: u64) -> Position {
    Position { term: 0, node: 0, index: number.saturating_sub(1) }
}

fn number_at(position: Position) -> u64 {
    position.index + 1
}
