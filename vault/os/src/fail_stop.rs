//! The ways in which this process ends at once, because going on would be worse.

use std::time::Duration;

use super::simulation;

/// The disk failed: nothing more may be acknowledged, and nothing that was written last may be relied on.
/// A new process reads back what is really there: a failed flush is never retried and acknowledged.
pub fn after_disk_fault(fault: &dyn std::error::Error) {
    let source = fault.source().map(ToString::to_string);
    tracing::error!(
        error = %fault,
        source,
        "the disk failed: exiting, so that nothing unsaved is acknowledged"
    );
    simulation::end(74);
}

/// A write or flush does not return. Whoever starts this process again finds out whether the disk does.
pub fn after_disk_lost(files: &'static str, took: Duration) {
    tracing::error!(
        files,
        "the disk has not answered for {} s: exiting, so that a new process can try",
        took.as_secs()
    );
    simulation::end(75);
}

/// The audit's writer is gone, by a bug of its own: nothing goes on without its record.
pub fn after_audit_ended() {
    tracing::error!("a call could not be audited: exiting, so that a new process can take over");
    simulation::end(70);
}

/// A large audit log is read after the start, and turned out to be damaged.
pub fn after_audit_unreadable(error: &dyn std::error::Error) {
    let error = crate::error_chain::chain(error);
    tracing::error!(
        error,
        "the audit log cannot be read: exiting, so that nothing goes unrecorded"
    );
    simulation::end(74);
}

/// The disk does not take the step from a manager to a worker, whose other half is done.
pub fn between_roles(error: &dyn std::error::Error) {
    let error = crate::error_chain::chain(error);
    tracing::error!(
        error,
        "this manager cannot become a worker: exiting, so that a new process can take over"
    );
    simulation::end(74);
}

/// Somebody ended the file system of secrets: no task reads anything any more. They end with this process, and the next one
/// begins anew.
pub fn after_files_ended() {
    tracing::error!("the file system of secrets was unmounted: exiting, so that all tasks restart");
    simulation::end(70);
}

/// Consensus ended by itself: it takes part in nothing any more and does not start again in this process.
pub fn after_raft_died(reason: &str) {
    tracing::error!(
        reason,
        "Raft stopped unexpectedly: exiting, so that a new process can take over"
    );
    simulation::end(70);
}
