//! The ways to notify a task's program that its certificates have changed.

use std::fmt::Display;
use std::fs;

/// A notification for a task's program. Its outcome is an exit code, which is 0 on success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    Signal(i32),
    /// A signal that is sent only if the program has a handler for it. Otherwise the outcome is
    /// [`Self::NO_HANDLER`].
    HandledSignal(i32),
    /// A shell command to run inside the task. Its output is discarded.
    Command(String),
}

impl Notification {
    pub const NO_HANDLER: i32 = 1;
    /// The outcome of a signal that could not be sent.
    pub(crate) const NOT_SENT: i32 = 125;
}

/// Returns the program and arguments that run a shell command.
pub(crate) fn shell(command: String) -> Vec<String> {
    vec!["/bin/sh".to_owned(), "-c".to_owned(), command]
}

/// Returns whether a process is known to have a handler for a signal.
pub(crate) fn has_handler(pid: impl Display, signal: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    (1..=64).contains(&signal) && (mask >> (signal - 1)) & 1 == 1
}
