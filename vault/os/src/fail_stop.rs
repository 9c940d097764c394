//! Handlers for fatal errors. Each one exits the process immediately, because continuing would be
//! unsafe.

use std::time::Duration;

use super::simulation;

/// Exits after a disk failure, since recent writes cannot be trusted and nothing more may be
/// acknowledged. A failed flush is never retried. The next process reads back what is really on
/// disk.
pub fn after_disk_fault(fault: &dyn std::error::Error) {
    let source = fault.source().map(ToString::to_string);
    tracing::error!(
        error = %fault,
        source,
        "the disk failed: exiting, so that nothing unsaved is acknowledged"
    );
    simulation::exit_node(74);
}

/// Exits because a write or flush is hanging. A restart will show whether the disk has recovered.
pub fn after_disk_lost(files: &'static str, elapsed: Duration) {
    tracing::error!(
        files,
        "the disk has not responded for {} s: exiting, so that a new process can retry",
        elapsed.as_secs()
    );
    simulation::exit_node(75);
}

/// Exits because the audit writer died from a bug. Nothing may proceed without an audit record.
pub fn after_audit_writer_died() {
    tracing::error!("a call could not be audited: exiting, so that a new process can take over");
    simulation::exit_node(70);
}

/// Exits because a large audit log, which is read after startup, turned out to be damaged.
pub fn after_audit_unreadable(error: &dyn std::error::Error) {
    let error = crate::error_chain::chain(error);
    tracing::error!(
        error,
        "the audit log cannot be read: exiting, so that nothing goes unrecorded"
    );
    simulation::exit_node(74);
}

/// Exits because a disk error interrupted the change from manager to worker halfway.
pub fn after_role_change_failed(error: &dyn std::error::Error) {
    let error = crate::error_chain::chain(error);
    tracing::error!(
        error,
        "this manager cannot become a worker: exiting, so that a new process can take over"
    );
    simulation::exit_node(74);
}

/// Exits because the secrets file system was unmounted, so tasks can no longer read their secrets.
/// The tasks stop along with this process, and the next daemon restarts them.
pub fn after_secrets_unmounted() {
    tracing::error!("the secrets file system was unmounted: exiting, so that all tasks restart");
    simulation::exit_node(70);
}

/// Exits because Raft stopped on its own and cannot be restarted in this process.
pub fn after_raft_died(reason: &str) {
    tracing::error!(
        reason,
        "Raft stopped unexpectedly: exiting, so that a new process can take over"
    );
    simulation::exit_node(70);
}
