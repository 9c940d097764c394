//! Opens the log when consensus starts.

use std::io;

use coffer_core::number::saturate;
use coffer_os::entropy;
use coffer_storage::log::{
    self, Fault, KeySwitchHandle, LogError, LogKey, LogReader, TornTail, WriterHooks,
};
use coffer_storage::watch::DiskActivity;

use super::machine::RestoreError;
use super::store::{EntryError, LogStore, decode_entry};

/// An error from starting consensus.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot read or write the state being recovered")]
    Salvage(#[source] io::Error),
    #[error("cannot read cluster/{}", crate::conflict::CONFLICT_FILE)]
    Conflict(#[source] io::Error),
    #[error("cannot start the disk monitor")]
    Watch(#[source] io::Error),
    #[error("cannot start raft: {0}")]
    Raft(String),
}

/// Handles for inspecting and rotating the disk keys that encrypt the log.
pub(super) struct LogKeys {
    pub reader: LogReader,
    pub renewal: KeySwitchHandle,
}

/// The result of opening the log.
pub(super) struct OpenedLog {
    pub log: LogStore,
    pub keys: LogKeys,
    /// The size in bytes of the entries after the snapshot.
    pub unapplied: u64,
    pub torn: Option<TornTail>,
    pub segment_bytes: u64,
}

/// Opens the log and checks that every entry after the snapshot can be decoded, so that a bad entry
/// is reported up front rather than partway through replay.
pub(super) fn open_log(
    location: log::LogLocation,
    key: LogKey,
    options: log::Options,
    on_fault: Box<dyn FnOnce(Fault) + Send>,
    applied: Option<u64>,
) -> Result<OpenedLog, StartError> {
    let mut unapplied_bytes = 0;
    let mut decode_error = None;
    let mut visit = |position: log::Position, bytes: &[u8]| {
        if applied.is_none_or(|applied| position.index > applied) {
            unapplied_bytes += saturate::<u64>(bytes.len());
            decode_error = decode_error.take().or_else(|| decode_entry(position, bytes).err());
        }
    };
    let entropy = Box::new(entropy::random::<32>);
    let hooks = WriterHooks { entropy, fault: on_fault, pulse: DiskActivity::default() };
    let (mut recovered, writer) = log::open_with(location, key, options, hooks, &mut visit)?;

    if let Some(decode_error) = decode_error {
        return Err(decode_error.into());
    }
    let torn = recovered.torn.take();
    let keys = LogKeys { reader: writer.reader(), renewal: writer.renewal() };
    let log = LogStore::new(recovered, writer)?;
    let segment_bytes = options.segment_bytes;
    Ok(OpenedLog { log, keys, unapplied: unapplied_bytes, torn, segment_bytes })
}
