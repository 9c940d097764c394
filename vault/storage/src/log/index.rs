//! An index of where entries are on disk, so that entries no longer in memory can be read back.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::LogKey;
use super::format::{BATCH_ALIGN, segment_name};
use super::record::{Position, Record, decode};
use super::window::{BATCH_CHUNK_BYTES, Window};
use crate::dir::Dir;

/// The index of the first entry in every batch, grouped by segment, oldest first.
#[derive(Clone, Default)]
pub(super) struct Index(Arc<Mutex<VecDeque<IndexedSegment>>>);

struct IndexedSegment {
    number: u64,
    salt: [u8; 32],
    /// The segment's disk key generation.
    generation: usize,
    /// The segment's disk usage.
    bytes: u64,
    /// The first entry index and the block offset of each batch that has entries, in ascending
    /// order.
    batches: Vec<(u64, u32)>,
}

/// The location of the batch that holds an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
struct BatchLocation {
    number: u64,
    salt: [u8; 32],
    generation: usize,
    block: u32,
    /// The index of the first entry in the next batch, or `u64::MAX` if there is none.
    next: u64,
}

impl Index {
    /// Starts a new segment, which receives all subsequent entries.
    pub(super) fn start_segment(&self, number: u64, salt: [u8; 32], generation: usize, bytes: u64) {
        let segment = IndexedSegment { number, salt, generation, bytes, batches: Vec::new() };
        self.0.lock().push_back(segment);
    }

    /// Records the final size of the newest segment.
    pub(super) fn set_final_size(&self, bytes: u64) {
        if let Some(newest) = self.0.lock().back_mut() {
            newest.bytes = bytes;
        }
    }

    /// Returns each segment's number and disk usage, oldest first.
    pub(super) fn sizes(&self) -> Vec<(u64, u64)> {
        self.0.lock().iter().map(|segment| (segment.number, segment.bytes)).collect()
    }

    /// Returns a segment's disk key generation and disk usage.
    pub(super) fn generation_and_size(&self, number: u64) -> Option<(usize, u64)> {
        let segments = self.0.lock();
        let segment = segments.iter().find(|segment| segment.number == number);
        segment.map(|segment| (segment.generation, segment.bytes))
    }

    /// Returns the oldest disk key generation that any segment uses.
    fn oldest_generation(&self) -> Option<usize> {
        self.0.lock().iter().map(|segment| segment.generation).min()
    }

    /// Records that an entry is in the newest segment, in the batch at `offset`.
    pub(super) fn record_entry(&self, index: u64, offset: usize) {
        let block = u32::try_from(offset / BATCH_ALIGN).expect("a segment is at most 1 GiB long");
        let mut segments = self.0.lock();
        let Some(newest) = segments.back_mut() else { return };
        if newest.batches.last().is_none_or(|(_, last)| *last != block) {
            newest.batches.push((index, block));
        }
    }

    /// Forgets the entries after the given index.
    pub(super) fn truncate(&self, after: Option<u64>) {
        for segment in self.0.lock().iter_mut().rev() {
            let new_len = segment.batches.partition_point(|(first, _)| Some(*first) <= after);
            segment.batches.truncate(new_len);
        }
    }

    /// Removes a segment from the index.
    pub(super) fn release(&self, number: u64) {
        self.0.lock().retain(|segment| segment.number != number);
    }

    /// Returns the first entry in the last `bytes` bytes of the log, or `None` if the log is
    /// shorter.
    fn first_in_tail(&self, bytes: u64) -> Option<u64> {
        let block_bytes = u64::try_from(BATCH_ALIGN).expect("sizes fit in 64 bits");
        let segments = self.0.lock();
        let batches = segments.iter().rev().flat_map(|segment| {
            segment.batches.iter().rev().map(|(first, start)| (segment.number, *first, *start))
        });
        let mut total = 0_u64;
        let mut later_batch = None::<(u64, u32)>;
        for (number, first, start) in batches {
            // A segment's last batch counts as one block, because the index does not record its
            // end.
            let end = later_batch.filter(|(other, _)| *other == number);
            let blocks = end.map_or(1, |(_, end)| end.saturating_sub(start));
            total = total.saturating_add(u64::from(blocks).saturating_mul(block_bytes));
            if total >= bytes {
                return Some(first);
            }
            later_batch = Some((number, start));
        }
        None
    }

    /// Returns the index up to which entries must be purged for the remaining segments to fit in
    /// `bytes`.
    fn purge_index_for_size(&self, bytes: u64) -> Option<u64> {
        let mut total = 0_u64;
        let mut next = None::<u64>;
        for segment in self.0.lock().iter().rev() {
            total = total.saturating_add(segment.bytes);
            if total > bytes {
                return next?.checked_sub(1);
            }
            next = segment.batches.first().map(|(first, _)| *first).or(next);
        }
        None
    }

    fn find(&self, index: u64) -> Option<BatchLocation> {
        let segments = self.0.lock();
        let mut next = u64::MAX;
        for segment in segments.iter().rev() {
            let split = segment.batches.partition_point(|(first, _)| *first <= index);
            next = segment.batches.get(split).map_or(next, |(first, _)| *first);
            let IndexedSegment { number, salt, generation, .. } = *segment;
            if let Some((_, block)) =
                split.checked_sub(1).and_then(|slot| segment.batches.get(slot))
            {
                return Some(BatchLocation { number, salt, generation, block: *block, next });
            }
        }
        None
    }
}

impl Index {
    /// Reads the flushed entries in `range`, in order. Returns at most `bytes_max` bytes, unless a
    /// single entry is larger. Entries that were purged concurrently are omitted.
    pub(super) fn read(
        &self,
        dir: &dyn Dir,
        key: &LogKey,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(Position, Vec<u8>)>> {
        let mut collected = BoundedEntries { entries: Vec::new(), bytes: 0, bytes_max };
        let mut next = range.start;
        while next < range.end {
            let Some(location) = self.find(next) else { break };
            let batch = match read_batch_entries(dir, key, &location) {
                Ok(batch) => batch,
                // The segment was released, and its file may have been reused.
                Err(_) if self.find(next) != Some(location) => break,
                Err(error) => return Err(error),
            };
            let batch_range = next..range.end.min(location.next);
            let batch =
                batch.into_iter().filter(|(position, _)| batch_range.contains(&position.index));
            match collected.add_batch(batch) {
                Some(last) => next = last + 1,
                None => break,
            }
        }
        Ok(collected.entries)
    }
}

/// A size-limited collection of entries.
struct BoundedEntries {
    entries: Vec<(Position, Vec<u8>)>,
    bytes: usize,
    bytes_max: usize,
}

impl BoundedEntries {
    /// Adds as many entries as fit. Returns the last index, or `None` if the batch was empty or did
    /// not fit completely.
    fn add_batch(&mut self, batch: impl Iterator<Item = (Position, Vec<u8>)>) -> Option<u64> {
        let mut last = None;
        for (position, payload) in batch {
            let bytes = self.bytes.saturating_add(payload.len());
            if self.bytes > 0 && bytes > self.bytes_max {
                return None;
            }
            self.bytes = bytes.max(1);
            last = Some(position.index);
            self.entries.push((position, payload));
        }
        last
    }
}

/// Reads a batch's entries, applying any truncations within the batch.
fn read_batch_entries(
    dir: &dyn Dir,
    key: &LogKey,
    location: &BatchLocation,
) -> io::Result<Vec<(Position, Vec<u8>)>> {
    let name = segment_name(location.number);
    let segment_key = key.derive_segment_key(location.number, &location.salt, location.generation);
    let offset = usize::try_from(location.block).map_err(io::Error::other)? * BATCH_ALIGN;
    let damaged = || io::Error::other(format!("log/{name}: offset {offset}: damaged"));

    let mut window = Window::open(dir, &name, BATCH_CHUNK_BYTES)?;
    let batch = window.read_batch(&segment_key, offset)?.map_err(|_| damaged())?;

    let mut entries: Vec<(Position, Vec<u8>)> = Vec::new();
    for record in decode(&batch.body).ok_or_else(damaged)? {
        match record {
            Record::Entry(position, payload) => entries.push((position, payload)),
            Record::Truncate(None) => entries.clear(),
            Record::Truncate(Some(last)) => entries.retain(|(position, _)| position.index <= last),
            Record::Vote(_)
            | Record::Purge(_)
            | Record::Committed(_)
            | Record::Open(_)
            | Record::Seal => {}
        }
    }
    Ok(entries)
}

/// A reader for entries on disk, which can be used while the log is being written.
#[derive(Clone)]
pub struct LogReader {
    dir: Arc<dyn Dir>,
    key: LogKey,
    index: Index,
}

impl LogReader {
    pub(super) fn new(dir: Arc<dyn Dir>, key: LogKey, index: Index) -> Self {
        Self { dir, key, index }
    }

    /// Reads the flushed entries in `range`, in order. Returns at most `bytes_max` bytes, unless a
    /// single entry is larger. Entries that were purged concurrently are omitted.
    pub fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(Position, Vec<u8>)>> {
        self.index.read(self.dir.as_ref(), &self.key, range, bytes_max)
    }

    /// Returns the oldest disk key generation that the log still uses.
    pub fn oldest_generation(&self) -> Option<usize> {
        self.index.oldest_generation()
    }

    /// Returns the index up to which entries must be purged for the log to fit in `bytes`, or
    /// `None` if no purge is needed.
    pub fn purge_index_for_size(&self, bytes: u64) -> Option<u64> {
        self.index.purge_index_for_size(bytes)
    }

    /// Returns the entry just before the last `bytes` bytes of the log, or `None` if the log is
    /// shorter.
    pub fn index_before_tail(&self, bytes: u64) -> Option<u64> {
        self.index.first_in_tail(bytes)?.checked_sub(1)
    }
}
