//! What a task is given, and how it ended.

use std::os::fd::OwnedFd;

/// Detached mounts that become directories of a task, read-only.
#[derive(Debug)]
pub struct TaskMounts {
    /// `/run/secrets`.
    pub secrets: OwnedFd,
    /// `/run/configs`, if there are any.
    pub configs: Option<OwnedFd>,
}

impl From<OwnedFd> for TaskMounts {
    fn from(secrets: OwnedFd) -> Self {
        Self { secrets, configs: None }
    }
}

/// How a task ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskExit {
    Exited(i32),
    Signalled(i32),
    /// The kernel killed it at its own limit, or at that of all tasks.
    OutOfMemory {
        is_at_own_limit: bool,
    },
    /// Its helper died or failed first; the task died with it, and its own end is not known.
    Lost(String),
}
