//! Opening the log when consensus starts.

use std::io;

use coffer_storage::log::{self, Chance, LogError, LogKey, LogReader, Renewal, TornTail};

use super::machine::RestoreError;
use super::store::{EntryError, LogStore, entry_from};

/// Why consensus does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("what is left cannot be read or written")]
    Remains(#[source] io::Error),
    #[error("the disk cannot be watched")]
    Watch(#[source] io::Error),
    #[error("raft does not start: {0}")]
    Raft(String),
}

/// Which disk keys the log is under.
pub(super) struct LogKeys {
    pub reader: LogReader,
    pub renewal: Renewal,
}

/// The log as it was found.
pub(super) struct OpenedLog {
    pub log: LogStore,
    pub keys: LogKeys,
    /// Bytes of entries behind the snapshot.
    pub unapplied: u64,
    pub torn: Option<TornTail>,
    pub segment_bytes: u64,
}

/// Behind the snapshot every entry must read: it is refused here, by name, rather than half-way.
pub(super) fn open_log(
    place: log::Place,
    key: LogKey,
    (options, chance): (log::Options, Chance),
    applied: Option<u64>,
) -> Result<OpenedLog, StartError> {
    let (mut unapplied, mut unreadable) = (0, None);
    let mut visit = |at: log::Position, bytes: &[u8]| {
        if applied.is_none_or(|applied| at.index > applied) {
            unapplied += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            unreadable = unreadable.take().or_else(|| entry_from(at, bytes).err());
        }
    };
    let opened = log::open_with(place, key, options, chance, &mut visit);
    let (mut recovered, writer) = opened?;
    if let Some(unreadable) = unreadable {
        return Err(unreadable.into());
    }
    let torn = recovered.torn.take();
    let keys = LogKeys { reader: writer.reader(), renewal: writer.renewal() };
    let (log, segment_bytes) = (LogStore::new(recovered, writer)?, options.segment_bytes);
    Ok(OpenedLog { log, keys, unapplied, torn, segment_bytes })
}
