//! A log that cannot be used.

use std::io;

/// A log that cannot be used. Says which file, and where in it.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log: {call} {file} failed")]
    Io {
        call: &'static str,
        file: String,
        #[source]
        source: io::Error,
    },
    #[error("log/{file}: offset {offset}: damaged, or of another node")]
    Damaged { file: String, offset: usize },
    #[error("log/{file}: offset 8: written in version {found}, this program reads version 1")]
    Version { file: String, found: u16 },
    #[error("log: segment {number} is missing")]
    SegmentMissing { number: u64 },
    #[error("log: entries before index {first} are missing")]
    EntriesMissing { first: u64 },
    #[error("log/{file} is missing, or the log is an older copy: this segment was the newest")]
    NewestMissing { file: String },
    #[error("{file}: offset {offset}: damaged, or of another node")]
    Mark { file: String, offset: usize },
    #[error("log: reading was cancelled")]
    Cancelled,
}

pub(super) fn io_error(call: &'static str, file: &str, source: io::Error) -> LogError {
    LogError::Io { call, file: file.to_owned(), source }
}
