//! A buffered reader that reads a segment file in large chunks instead of all at once.

use std::io;

use coffer_core::number::saturate;

use super::format::{BATCH_HEAD, Batch, FormatError, SegmentKey, batch_length, parse_batch};
use crate::dir::Dir;

/// The read size when scanning a whole segment.
pub(super) const SCAN_CHUNK_BYTES: usize = 1 << 20;
/// The read size when fetching a single batch.
pub(super) const BATCH_CHUNK_BYTES: usize = 16 << 10;

/// A buffer for reading a file sequentially.
pub(super) struct Window<'a> {
    dir: &'a dyn Dir,
    name: &'a str,
    length: usize,
    /// The size of each read, unless a single batch is larger.
    chunk: usize,
    /// The file offset of the buffered bytes.
    start: usize,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(super) fn open(dir: &'a dyn Dir, name: &'a str, chunk_bytes: usize) -> io::Result<Self> {
        let length = usize::try_from(dir.length(name)?).map_err(io::Error::other)?;
        Ok(Self { dir, name, length, chunk: chunk_bytes, start: 0, bytes: Vec::new() })
    }

    /// Returns the file's size.
    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// Returns `count` bytes at `offset`, or fewer at the end of the file.
    pub(super) fn read_at(&mut self, offset: usize, count: usize) -> io::Result<&[u8]> {
        let rest = self.length.saturating_sub(offset);
        let count = count.min(rest);
        let is_buffered =
            offset >= self.start && offset - self.start + count <= self.bytes.len() && count > 0;
        if !is_buffered && count > 0 {
            self.bytes = vec![0; count.max(self.chunk).min(rest)];
            let n = self.dir.read_at(self.name, saturate::<u64>(offset), &mut self.bytes)?;
            self.bytes.truncate(n);
            self.start = offset;
        }
        let from = offset.saturating_sub(self.start).min(self.bytes.len());
        Ok(&self.bytes[from..self.bytes.len().min(from + count)])
    }

    /// Reads the batch at `offset`, without checking the chain.
    pub(super) fn read_batch(
        &mut self,
        key: &SegmentKey,
        offset: usize,
    ) -> io::Result<Result<Batch, FormatError>> {
        let length = batch_length(self.read_at(offset, BATCH_HEAD)?);
        Ok(parse_batch(key, self.read_at(offset, length)?))
    }
}
