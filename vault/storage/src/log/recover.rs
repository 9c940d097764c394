//! Log recovery, which decrypts every batch, verifies the chain, and distinguishes a torn tail from
//! corruption.
//!
//! An invalid batch is a torn tail only if it is at the end of the newest segment and no valid
//! batch follows it. Such a batch was never acknowledged, and is discarded. Anything else is
//! corruption, and the log is rejected.

use std::collections::VecDeque;

use coffer_core::number::saturate;

use super::error::{LogError, io_error};
use super::format::{
    BATCH_ALIGN, Batch, FormatError, LogKey, NUMBER_AT, SEGMENT_HEAD, SPARE, SegmentKey,
    parse_segment, segment_name,
};
use super::index::Index;
use super::record::{OpeningRecord, Position, Record, Vote, decode};
use super::window::{SCAN_CHUNK_BYTES, Window};
use super::{EntryVisitor, LogLocation};
use crate::dir::Dir;

/// A partially written final batch, which was never acknowledged and has been discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    pub file: String,
    pub offset: usize,
}

/// The state recovered from a log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<Position>,
    pub purged: Option<Position>,
    /// The index of the first entry after `purged`, if there is one.
    pub first: Option<u64>,
    /// The newest entries, with no gaps, up to the size limit. Always includes the last entry.
    pub entries: VecDeque<(Position, Vec<u8>)>,
    /// Set if a torn tail was discarded.
    pub torn: Option<TornTail>,
}

/// The end position of the log, and its list of segments.
#[derive(Default)]
pub(super) struct Tail {
    pub last_number: u64,
    last_counter: u64,
    last_tag: [u8; 16],
    last: Option<u64>,
    /// The number and highest entry index of each segment, oldest first.
    pub segments: Vec<(u64, u64)>,
    /// Files that are no longer needed and can be reused as segments.
    pub free: Vec<String>,
    /// The newest segment's opening record, if nothing else was written to it.
    unused: Option<OpeningRecord>,
    /// The locations of the entries.
    pub index: Index,
}

impl Tail {
    /// Returns the opening record of the segment that continues the log.
    pub(super) fn next_opening(&self, recovered: &Recovered) -> OpeningRecord {
        OpeningRecord {
            previous: self.last_number,
            previous_counter: self.last_counter,
            previous_tag: self.last_tag,
            vote: recovered.vote,
            purged: recovered.purged,
            committed: recovered.committed,
            last: self.last,
        }
    }

    /// Makes the next segment replace the newest one if that is unused. Otherwise, a daemon in a
    /// crash loop would add a segment on every restart and cause useful data to be purged.
    fn replace_unused(&mut self) {
        let Some(opening) = self.unused.take() else { return };
        self.segments.pop();
        self.index.release(self.last_number);
        (self.last_number, self.last_counter, self.last_tag) =
            (opening.previous, opening.previous_counter, opening.previous_tag);
    }
}

/// A log that has been read and verified.
pub(super) struct VerifiedLog {
    pub recovered: Recovered,
    tail: Tail,
    last_batch: LastBatch,
}

/// Reads and verifies a whole log, keeping up to `keep_bytes` of the newest entries in memory.
/// `visit` sees every entry, even one that a later record truncates. `should_continue` is checked
/// before each segment, and cancels the read by returning `false`.
pub(super) fn read(
    dir: &dyn Dir,
    key: &LogKey,
    keep_bytes: usize,
    visit: EntryVisitor<'_>,
    should_continue: &dyn Fn() -> bool,
) -> Result<VerifiedLog, LogError> {
    let names = dir.names().map_err(|source| io_error("listing", "log", source))?;
    let mut numbers: Vec<u64> =
        names.iter().filter_map(|name| parse_segment_number(name)).collect();
    numbers.sort_unstable();

    // Ignore the segments before a gap in the numbering. After a power failure, any of the segments
    // that were deleted together may reappear. If entries are really missing, that is detected
    // below.
    let last_gap =
        numbers.array_windows().rposition(|&[number, next]| number.checked_add(1) != Some(next));
    let (released, live) = numbers.split_at(last_gap.map_or(0, |index| index + 1));

    let mut replay = Replay::new(keep_bytes, visit);
    for number in live {
        if !should_continue() {
            return Err(LogError::Cancelled);
        }
        let is_newest = Some(number) == live.last();
        replay.replay_segment(dir, key, *number, is_newest)?;
    }

    // The ignored segments can be reused, like the spare files.
    replay.tail.free = names.into_iter().filter(|name| name.starts_with(SPARE)).collect();
    replay.tail.free.extend(released.iter().copied().map(segment_name));

    let last_batch = std::mem::take(&mut replay.last_batch);
    let (mut recovered, tail) = replay.finish(released.last().copied())?;

    // Read the last entry from disk if a truncation removed all the entries that were kept in
    // memory.
    if recovered.entries.is_empty()
        && recovered.first.is_some()
        && let Some(last) = tail.last
    {
        recovered.entries = read_entry(dir, key, &tail.index, last)?.into_iter().collect();
    }
    Ok(VerifiedLog { recovered, tail, last_batch })
}

/// Reads a log and prepares it for further writing.
pub(super) fn recover(
    location: &LogLocation,
    key: &LogKey,
    keep_bytes: usize,
    visit: EntryVisitor<'_>,
) -> Result<(Recovered, Tail), LogError> {
    let dir = location.dir.as_ref();
    let VerifiedLog { recovered, mut tail, last_batch } =
        read(dir, key, keep_bytes, visit, &|| true)?;
    location.mark.check(key, tail.last_number)?;
    make_durable(dir, tail.last_number, &last_batch)?;
    tail.replace_unused();
    Ok((recovered, tail))
}

/// Makes the recovered data durable, since it may exist only in the page cache. The last batch is
/// rewritten because, after a failed flush, the kernel marks pages as clean even though they never
/// reached the disk. The directory is flushed too, so that a spare file is not reused while it
/// still has its old name on disk.
fn make_durable(dir: &dyn Dir, number: u64, last_batch: &LastBatch) -> Result<(), LogError> {
    if number != 0 {
        let name = segment_name(number);
        let file = dir.open(&name).map_err(|source| io_error("opening", &name, source))?;
        let written = file.write_at(last_batch.offset, &last_batch.bytes);
        written.map_err(|source| io_error("writing", &name, source))?;
        file.flush().map_err(|source| io_error("flushing", &name, source))?;
    }
    dir.flush().map_err(|source| io_error("flushing", "log", source))
}

/// The last batch of the newest segment, as it was read.
#[derive(Default)]
struct LastBatch {
    offset: u64,
    bytes: Vec<u8>,
}

fn parse_segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok().filter(|number| segment_name(*number) == name)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentEnd {
    /// The segment ends cleanly.
    Clean,
    /// The segment ends with an invalid batch, and no valid batch follows it.
    Torn,
    /// A batch is invalid or missing, but a valid batch follows it.
    Damaged,
}

/// A segment whose header and opening record have been read.
struct Segment<'a> {
    name: &'a str,
    salt: [u8; 32],
    /// The segment's disk key generation.
    generation: usize,
    key: SegmentKey,
    window: Window<'a>,
    opening: OpeningRecord,
}

enum NextBatch {
    Batch(Batch),
    /// There is no batch here, or it does not continue the chain.
    End {
        is_absent: bool,
    },
}

impl Segment<'_> {
    /// Reads the batch at `offset`, provided that it links to `previous`.
    fn read_next_batch(&mut self, offset: usize, previous: &Batch) -> Result<NextBatch, LogError> {
        let batch = self.window.read_batch(&self.key, offset);
        Ok(match batch.map_err(|source| io_error("reading", self.name, source))? {
            // Allow gaps in the counter, because a value is skipped when a batch overwrites a seal
            // record.
            Ok(batch) if batch.counter > previous.counter && batch.previous_tag == previous.tag => {
                NextBatch::Batch(batch)
            }
            Ok(_) | Err(FormatError::Damaged | FormatError::Version(_)) => {
                NextBatch::End { is_absent: false }
            }
            Err(FormatError::Absent) => NextBatch::End { is_absent: true },
        })
    }
}

/// Opens and authenticates a segment. Also returns its first batch, which is the opening record.
fn open_segment<'a>(
    dir: &'a dyn Dir,
    key: &LogKey,
    number: u64,
    name: &'a str,
) -> Result<(Segment<'a>, Batch), LogError> {
    let read_error = |source| io_error("reading", name, source);
    let mut window = Window::open(dir, name, SCAN_CHUNK_BYTES).map_err(read_error)?;

    let damaged = |offset| LogError::Damaged { file: name.to_owned(), offset };
    let block = window.read_at(0, SEGMENT_HEAD).map_err(read_error)?;
    let (head, key, generation) = parse_segment(key, block).map_err(|error| match error {
        FormatError::Absent | FormatError::Damaged => damaged(0),
        FormatError::Version(found) => LogError::Version { file: name.to_owned(), found },
    })?;

    if head.number != number {
        return Err(damaged(NUMBER_AT));
    }
    // A segment is renamed into place only after it is fully flushed, so a short one was truncated.
    if saturate::<u64>(window.length()) < head.size {
        return Err(damaged(window.length()));
    }

    // A segment is renamed into place only after its opening record is flushed, so an invalid first
    // batch is corruption rather than a torn tail.
    let first = match window.read_batch(&key, SEGMENT_HEAD).map_err(read_error)? {
        Ok(batch) if batch.counter == 1 => batch,
        _ => return Err(damaged(SEGMENT_HEAD)),
    };
    let opening = match decode(&first.body).as_deref() {
        Some([Record::Open(opening)]) if opening.previous_tag == first.previous_tag => *opening,
        _ => return Err(damaged(SEGMENT_HEAD)),
    };

    Ok((Segment { name, salt: head.salt, generation, key, window, opening }, first))
}

fn is_seal(batch: &Batch) -> bool {
    decode(&batch.body).as_deref() == Some(&[Record::Seal])
}

/// Determines why the chain of batches stops at `end`.
fn classify_end(
    segment: &mut Segment<'_>,
    end: usize,
    last_counter: u64,
    is_clean_end: bool,
) -> Result<SegmentEnd, LogError> {
    #[cfg(feature = "planted")]
    if coffer_core::planted::on(coffer_core::planted::Bug::CorruptionTreatedAsTornTail) {
        return Ok(if is_clean_end { SegmentEnd::Clean } else { SegmentEnd::Torn });
    }
    let mut offset = end;
    while offset < segment.window.length() {
        let batch = segment.window.read_batch(&segment.key, offset);
        let batch = batch.map_err(|source| io_error("reading", segment.name, source))?;
        if batch.is_ok_and(|batch| batch.counter > last_counter) {
            return Ok(SegmentEnd::Damaged);
        }
        offset += BATCH_ALIGN;
    }
    Ok(if is_clean_end { SegmentEnd::Clean } else { SegmentEnd::Torn })
}

/// Reads a single entry by index.
fn read_entry(
    dir: &dyn Dir,
    key: &LogKey,
    index: &Index,
    entry_index: u64,
) -> Result<Option<(Position, Vec<u8>)>, LogError> {
    let entries = index.read(dir, key, entry_index..entry_index.saturating_add(1), 0);
    let mut entries = entries.map_err(|source| io_error("reading", "log", source))?;
    Ok(entries.pop())
}

struct Replay<'a> {
    visit: EntryVisitor<'a>,
    /// The limit on the size of the entries kept in memory, and their current size.
    keep_bytes: usize,
    kept_bytes: usize,
    recovered: Recovered,
    tail: Tail,
    last_batch: LastBatch,
    /// The end offset of the most recently read segment.
    end: usize,
    /// How the newest segment ends, once it has been read.
    newest_end: Option<SegmentEnd>,
    /// The index of the last entry in the segments that no longer exist. All entries up to that
    /// index must have been purged.
    last_removed: Option<u64>,
    last: Option<u64>,
    /// The index of the last entry that has not been purged or truncated, if there is one.
    last_entry: Option<u64>,
}

impl<'a> Replay<'a> {
    fn new(keep_bytes: usize, visit: EntryVisitor<'a>) -> Self {
        Self {
            visit,
            keep_bytes,
            kept_bytes: 0,
            recovered: Recovered::default(),
            tail: Tail::default(),
            last_batch: LastBatch::default(),
            end: 0,
            newest_end: None,
            last_removed: None,
            last: None,
            last_entry: None,
        }
    }

    /// Replays a segment's batches for as long as each links to the one before it.
    fn replay_segment(
        &mut self,
        dir: &dyn Dir,
        key: &LogKey,
        number: u64,
        is_newest: bool,
    ) -> Result<(), LogError> {
        let name = segment_name(number);
        let (mut segment, mut batch) = open_segment(dir, key, number, &name)?;
        self.replay_opening(&segment.opening)?;
        // The size of 0 is replaced below, once the end of the segment is known.
        self.tail.index.start_segment(number, segment.salt, segment.generation, 0);

        let mut highest_index = 0;
        let mut end = SEGMENT_HEAD;
        // The byte range of the last batch that is not a seal. The opening batch sets it first.
        let mut last_span = 0..0;
        let is_next_absent = loop {
            // Do not treat a seal record as the last batch. Seals are optional, so no batch links
            // to them.
            if !is_seal(&batch) {
                self.tail.last_counter = batch.counter;
                self.tail.last_tag = batch.tag;
                last_span = end..end + batch.length;
            }

            self.replay_records(&batch, end, &mut highest_index)
                .ok_or_else(|| LogError::Damaged { file: name.clone(), offset: end })?;
            end += batch.length;

            match segment.read_next_batch(end, &batch)? {
                NextBatch::Batch(next) => batch = next,
                NextBatch::End { is_absent } => break is_absent,
            }
        };

        // The end of an older segment is checked against the next one's opening record instead.
        if is_newest {
            // Any data after a seal record is left over from before the file was reused.
            let is_clean_end = is_next_absent || is_seal(&batch);
            self.newest_end = Some(classify_end(&mut segment, end, batch.counter, is_clean_end)?);

            // Keep the last batch, so that `make_durable` can write it again.
            let bytes = segment.window.read_at(last_span.start, last_span.len());
            let bytes = bytes.map_err(|source| io_error("reading", &name, source))?.to_vec();
            self.last_batch = LastBatch { offset: saturate(last_span.start), bytes };

            // The segment is unused if its last batch is the opening record.
            self.tail.unused = (last_span.start == SEGMENT_HEAD).then_some(segment.opening);
        }

        self.tail.index.set_final_size(saturate(end));
        self.tail.last_number = number;
        self.tail.segments.push((number, highest_index));
        self.end = end;
        Ok(())
    }

    /// Reads the initial state from the first segment's opening record. For later segments, checks
    /// that the opening record matches the end of the previous segment.
    fn replay_opening(&mut self, opening: &OpeningRecord) -> Result<(), LogError> {
        if self.tail.last_number == 0 {
            self.recovered.vote = opening.vote;
            self.recovered.purged = opening.purged;
            self.recovered.committed = opening.committed;
            self.last_removed = opening.last;
            self.last = opening.last;
            return Ok(());
        }
        let actual = (self.tail.last_number, self.tail.last_counter, self.tail.last_tag);
        let recorded = (opening.previous, opening.previous_counter, opening.previous_tag);
        if actual != recorded {
            let file = segment_name(self.tail.last_number);
            return Err(LogError::Damaged { file, offset: self.end });
        }
        Ok(())
    }

    /// Replays a batch's records. Returns `None` if they are malformed or out of sequence.
    fn replay_records(&mut self, batch: &Batch, offset: usize, highest: &mut u64) -> Option<()> {
        for record in decode(&batch.body)? {
            self.replay_record(record, offset, highest)?;
        }
        Some(())
    }

    /// Replays a record of the batch at `offset`, and raises `highest` to the index of an entry.
    /// Returns `None` if the record is out of sequence.
    fn replay_record(&mut self, record: Record, offset: usize, highest: &mut u64) -> Option<()> {
        match record {
            Record::Entry(position, payload) => {
                if !self.is_next_index(position.index) {
                    return None;
                }
                *highest = (*highest).max(position.index);
                self.tail.index.record_entry(position.index, offset);
                (self.visit)(position, &payload);
                self.cache_entry(position, payload);
            }
            Record::Vote(vote) => self.recovered.vote = Some(vote),
            Record::Truncate(after) => {
                self.tail.index.truncate(after);
                self.drop_cached(|index| after.is_none_or(|after| index > after));

                // `None` sorts before every index, so a truncation of all entries clears these.
                self.last_removed = self.last_removed.min(after);
                self.last = self.last.min(after);

                // If the first entry was truncated too, no entry is left.
                let keeps_first = self.recovered.first <= after;
                self.last_entry = if keeps_first { self.last_entry.min(after) } else { None };
            }
            Record::Purge(position) => {
                self.recovered.purged = Some(position);
                self.drop_cached(|index| index <= position.index);

                // A purge can reach past the last entry, as it does when a snapshot is installed.
                self.last = self.last.max(Some(position.index));
                self.last_entry = self.last_entry.filter(|last| *last > position.index);
                let after_purged = position.index.saturating_add(1);
                self.recovered.first = self.recovered.first.map(|first| first.max(after_purged));
            }
            Record::Committed(position) => self.recovered.committed = Some(position),
            Record::Open(_) | Record::Seal => {}
        }

        // A truncation or a purge may have removed every entry.
        if self.last_entry.is_none() {
            self.recovered.first = None;
        }
        Some(())
    }

    /// Returns whether an entry with this index may come next. A gap is allowed after a snapshot is
    /// installed, because the log then resumes right after the snapshot's last index.
    fn is_next_index(&self, index: u64) -> bool {
        let after_purged = self.recovered.purged.and_then(|purged| purged.index.checked_add(1));
        let follows_snapshot = self.last_entry.is_none() && after_purged == Some(index);
        follows_snapshot || index == self.last.map_or(0, |last| last.saturating_add(1))
    }

    /// Keeps an entry in memory, evicting older ones beyond the size limit.
    fn cache_entry(&mut self, position: Position, payload: Vec<u8>) {
        (self.last, self.last_entry) = (Some(position.index), Some(position.index));
        self.recovered.first = self.recovered.first.or(Some(position.index));
        self.kept_bytes += payload.len();
        self.recovered.entries.push_back((position, payload));
        while self.kept_bytes > self.keep_bytes && self.recovered.entries.len() > 1 {
            let oldest = self.recovered.entries.pop_front();
            self.kept_bytes -= oldest.map_or(0, |(_, payload)| payload.len());
        }
    }

    fn drop_cached(&mut self, is_dropped: impl Fn(u64) -> bool) {
        self.recovered.entries.retain(|(position, _)| !is_dropped(position.index));
        self.kept_bytes = self.recovered.entries.iter().map(|(_, payload)| payload.len()).sum();
    }

    /// Returns the recovered state and the log's tail, or fails if the log is damaged or
    /// incomplete. `released` is the last segment before a gap in the numbering, if there is one.
    fn finish(mut self, released: Option<u64>) -> Result<(Recovered, Tail), LogError> {
        let file = || segment_name(self.tail.last_number);
        match self.newest_end {
            Some(SegmentEnd::Damaged) => {
                return Err(LogError::Damaged { file: file(), offset: self.end });
            }
            Some(SegmentEnd::Torn) => {
                self.recovered.torn = Some(TornTail { file: file(), offset: self.end });
            }
            Some(SegmentEnd::Clean) | None => {}
        }

        // Entries are missing if the log does not resume right after the purged ones, or if a
        // removed segment held an entry that was not purged.
        let purged = self.recovered.purged.map(|position| position.index);
        let expected_first = purged.map_or(0, |purged| purged.saturating_add(1));
        let first_after_gap = self.recovered.first.filter(|first| *first > expected_first);
        let last_lost = self.last_removed.filter(|last| purged.is_none_or(|purged| purged < *last));
        if let Some(index) = first_after_gap.or(last_lost) {
            return Err(match released {
                Some(number) => LogError::SegmentMissing { number: number + 1 },
                None => LogError::EntriesMissing { first: index },
            });
        }

        self.tail.last = self.last;
        Ok((self.recovered, self.tail))
    }
}
