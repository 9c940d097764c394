//! The on-disk log, which is split into segment files. Each segment contains encrypted batches, and
//! each batch is linked to the previous one by its authentication tag. A single writer flushes all
//! pending records together.
//!
//! `docs/reference/formats.md` specifies the format, and how a torn tail is distinguished from
//! corruption. Entries are opaque to this module.

mod error;
mod format;
mod index;
mod mark;
mod record;
mod recover;
mod window;
mod writer;

pub use error::LogError;
pub use format::{BATCH_ALIGN, LogKey};
pub use index::LogReader;
pub use mark::MarkFile;
pub use record::{OpeningRecord, Position, Record, Vote};
pub use recover::{Recovered, TornTail};
pub use writer::{Fault, KeySwitchHandle, LogWriter, Submission};

use std::sync::Arc;

use super::dir::Dir;
use super::watch::DiskActivity;

/// The log's size settings.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the field names end with their unit")]
pub struct Options {
    /// The size of a segment. A batch never spans two segments.
    pub segment_bytes: u64,
    /// The maximum size of the records written in one flush. A single record may be larger.
    pub batch_bytes: usize,
    /// How many bytes of the newest entries to return when the log is opened.
    pub keep_bytes: usize,
}

/// A log's storage location.
#[derive(Clone)]
pub struct LogLocation {
    /// The directory with the segments.
    pub dir: Arc<dyn Dir>,
    /// The file that records the newest segment's number. It is stored outside the segment
    /// directory, so that replacing that directory with an older copy can be detected.
    pub mark: MarkFile,
}

impl<F: Dir + 'static> From<Arc<F>> for LogLocation {
    /// Stores the mark file next to the segments, for logs that have only one directory.
    fn from(dir: Arc<F>) -> Self {
        let dir: Arc<dyn Dir> = dir;
        Self { mark: MarkFile { dir: Arc::clone(&dir), name: "mark".to_owned() }, dir }
    }
}

/// A callback for each entry that is read, including entries that were later purged or truncated.
pub type EntryVisitor<'a> = &'a mut dyn FnMut(Position, &[u8]);

impl Default for Options {
    fn default() -> Self {
        // At the highest measured write rate, a segment fills in 200 ms, and zeroing the next one
        // takes about 20 ms. A 1 MiB batch keeps flush latency near its minimum.
        Self { segment_bytes: 32 << 20, batch_bytes: 1 << 20, keep_bytes: 1 << 20 }
    }
}

/// Opens a log by reading the existing segments and then starting a new one.
///
/// `entropy` provides 32 random bytes for each segment. If the disk fails, `fault` is called once
/// on the writer's thread, and nothing is acknowledged after that.
pub fn open(
    location: impl Into<LogLocation>,
    key: LogKey,
    options: Options,
    entropy: Box<dyn FnMut() -> [u8; 32] + Send>,
    fault: Box<dyn FnOnce(Fault) + Send>,
) -> Result<(Recovered, LogWriter), LogError> {
    let pulse = DiskActivity::default();
    open_with(location.into(), key, options, WriterHooks { entropy, fault, pulse }, &mut |_, _| {})
}

/// The writer's external dependencies, other than its directory.
pub struct WriterHooks {
    pub entropy: Box<dyn FnMut() -> [u8; 32] + Send>,
    pub fault: Box<dyn FnOnce(Fault) + Send>,
    /// Shows when the writer is waiting for the disk.
    pub pulse: DiskActivity,
}

/// Like `open`, but passes each entry to `visit` as it is read, so that the entries do not all have
/// to be in memory at once.
pub fn open_with(
    location: LogLocation,
    key: LogKey,
    options: Options,
    hooks: WriterHooks,
    visit: EntryVisitor<'_>,
) -> Result<(Recovered, LogWriter), LogError> {
    let WriterHooks { mut entropy, fault, pulse } = hooks;
    let (recovered, tail) = recover::recover(&location, &key, options.keep_bytes, visit)?;
    let mark = location.mark.renew(&key, tail.last_number, entropy());
    let mark = mark.map_err(|source| error::io_error("updating", &location.mark.name, source))?;
    let dir = location.dir;
    let state = tail.next_opening(&recovered);
    let setup = writer::WriterSetup { dir, key, options, entropy, fault, tail, state, mark, pulse };
    Ok((recovered, LogWriter::start(setup)?))
}

/// Verifies a whole log without starting a segment, so it is safe while the log is being written.
/// Returns only the last entry. Checks `should_continue` at each segment, to allow cancellation.
pub fn verify(
    dir: &dyn Dir,
    key: &LogKey,
    should_continue: &dyn Fn() -> bool,
) -> Result<Recovered, LogError> {
    read_all(dir, key, &mut |_, _| {}, should_continue)
}

/// Like `verify`, but also passes every entry to `visit`.
pub fn read_all(
    dir: &dyn Dir,
    key: &LogKey,
    visit: EntryVisitor<'_>,
    should_continue: &dyn Fn() -> bool,
) -> Result<Recovered, LogError> {
    recover::read(dir, key, 0, visit, should_continue).map(|contents| contents.recovered)
}

#[cfg(test)]
mod tests;
