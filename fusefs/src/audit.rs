//! Audit records for attempts to open a file.
//!
//! The implementer of `OpenObserver` decides where records go and how many may be queued.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::name::SubtreeId;

/// The result of an attempt to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenOutcome {
    /// The caller is in the task's PID namespace or a nested one, and can now read this version.
    Admitted,
    /// The caller is outside the task's PID namespace.
    Outsider,
    /// No task has been granted access to the subtree yet.
    NotYetAdmitted,
}

/// An attempt to open an existing file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenRecord {
    /// The subtree that contains the file.
    pub subtree: SubtreeId,
    /// The file's name in the subtree.
    pub name: String,
    /// The ID of the secret that the file holds.
    pub object: String,
    /// The secret's version.
    pub version: u64,
    /// The file's [`crate::File::inputs_hash`].
    pub inputs_hash: u64,
    /// The calling thread's ID in the daemon's PID namespace, or 0 if it is not visible there.
    pub pid: u32,
    /// The caller's executable as reported by the kernel, or empty if unavailable.
    pub program: String,
    /// The caller's file system user ID.
    pub uid: u32,
    /// The caller's file system group ID.
    pub gid: u32,
    /// Whether the open was allowed.
    pub outcome: OpenOutcome,
}

/// Whether the observer managed to store a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordStatus {
    /// The record was stored.
    Kept,
    /// The record was lost. An open that would otherwise be allowed fails with an I/O error.
    Lost,
}

/// An observer that is notified of every attempt to open a file, before the kernel gets a reply. It
/// must not block, because the task that opens the file is waiting.
pub trait OpenObserver: Send + Sync {
    /// Records one attempt to open a file.
    fn opened(&self, record: OpenRecord) -> RecordStatus;

    /// Called each time a process starts polling `..events`, with the kernel's poll handles for all
    /// such processes. The observer should save them, so that the next daemon can put them in a
    /// [`crate::SavedFileSystem`]. Returns `false` if they were not saved and should be reported
    /// again.
    fn save_waiters(&self, waiters: &[u64]) -> bool {
        let _ = waiters;
        true
    }
}

/// Notifies the observer. If it panics, the record counts as lost and the serving thread continues.
pub(crate) fn notify(observer: &dyn OpenObserver, record: OpenRecord) -> RecordStatus {
    catch_unwind(AssertUnwindSafe(|| observer.opened(record))).unwrap_or(RecordStatus::Lost)
}
