//! The history of client requests and responses, recorded for the checkers.

use std::fmt::Write;

/// One client call. Times are in microseconds since the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub client: usize,
    /// The manager that received the first attempt.
    pub manager: usize,
    pub key: usize,
    pub start: u64,
    /// The time at which the call completed, or `u64::MAX` if its outcome is unknown.
    pub end: u64,
    pub kind: CallKind,
}

/// A read or a write. Each value is written only once, so it identifies its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The written value, and the version number and log index from the response.
    Write { value: u64, result: Option<CallResult> },
    /// The value that was read. Reads without a response are not recorded.
    Read { value: u64, result: CallResult },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallResult {
    pub version: u32,
    pub index: u64,
}

impl Call {
    pub fn value(&self) -> u64 {
        match self.kind {
            CallKind::Write { value, .. } | CallKind::Read { value, .. } => value,
        }
    }

    pub fn result(&self) -> Option<CallResult> {
        match self.kind {
            CallKind::Write { result, .. } => result,
            CallKind::Read { result, .. } => Some(result),
        }
    }

    pub fn is_write(&self) -> bool {
        matches!(self.kind, CallKind::Write { .. })
    }
}

/// Formats a history with one call per line, ordered by start time.
pub fn format_history(calls: &[Call]) -> String {
    let mut sorted: Vec<&Call> = calls.iter().collect();
    sorted.sort_by_key(|call| call.start);
    let mut text = String::new();
    for call in sorted {
        writeln!(text, "{call:?}").expect("writing to a String cannot fail");
    }
    text
}
