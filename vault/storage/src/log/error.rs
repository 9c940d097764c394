//! Errors from opening or reading the log.

use std::io;

/// An error that makes the log unusable, with the file and offset where applicable.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log: {call} {file} failed")]
    Io {
        call: &'static str,
        file: String,
        #[source]
        source: io::Error,
    },
    #[error("log/{file}: offset {offset}: damaged, or belongs to another node")]
    Damaged { file: String, offset: usize },
    #[error(
        "log/{file}: offset 8: format version {found} is not supported; this program reads version 1"
    )]
    Version { file: String, found: u16 },
    #[error("log: segment {number} is missing")]
    SegmentMissing { number: u64 },
    #[error("log: entries before index {first} are missing")]
    EntriesMissing { first: u64 },
    #[error(
        "log/{file} is missing, or the log is an older copy: that file should be the newest segment"
    )]
    NewestMissing { file: String },
    #[error("{file}: offset {offset}: damaged, or belongs to another node")]
    Mark { file: String, offset: usize },
    #[error("log: reading was canceled")]
    Cancelled,
}

pub(super) fn io_error(call: &'static str, file: &str, source: io::Error) -> LogError {
    LogError::Io { call, file: file.to_owned(), source }
}
