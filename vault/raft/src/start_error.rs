//! Why consensus does not start.

use std::io;

use coffer_storage::log::LogError;

use super::machine::RestoreError;
use super::store::EntryError;

/// What went wrong.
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
