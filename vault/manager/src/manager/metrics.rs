//! The counters behind the daemon's metrics. They hold only numbers, never names or values.

use coffer_core::state::command::growth::CapacityError;
use coffer_core::state::command::refusal_label;
use coffer_os::counters::{Counter, LabeledCounter};
use coffer_raft::ProposeError;
use parking_lot::Mutex;

use super::CallError;
use super::client_certificates::Clients;
use super::field_variables::FieldFindings;
use super::stored_certificates::StoredCertificates;

/// All of a manager's counters.
#[derive(Default)]
pub struct Metrics {
    /// Commands proposed by this manager, regardless of outcome.
    pub proposals: Counter,
    /// Rejected or failed changes, by reason.
    pub refusals: LabeledCounter<&'static str>,
    /// Linearizable reads.
    pub reads: Counter,
    pub reads_failed: Counter,
    /// Calls to the local API socket, by gRPC status code.
    pub calls: LabeledCounter<i32>,
    /// Connections that failed before their first request, by port.
    pub failed_handshakes: LabeledCounter<&'static str>,
    /// Connections to the node port that were refused because too many handshakes were under way.
    pub refused_handshakes: Counter,
    /// Completed handshakes with nodes that presented a certificate.
    pub worker_handshakes: Counter,
    /// Forged certificates that have been seen.
    pub forged: ForgedCertificates,
    pub clients: Clients,
    pub stored_certificates: StoredCertificates,
    pub(super) field_findings: FieldFindings,
}

/// A counter for certificates that were signed by the root CA but not issued by a manager.
#[derive(Default)]
pub struct ForgedCertificates(Mutex<(u64, Option<String>)>);

impl ForgedCertificates {
    /// Counts a forged certificate, and remembers the node that it claimed to belong to.
    pub fn count(&self, node: String) {
        let mut forged = self.0.lock();
        *forged = (forged.0.saturating_add(1), Some(node));
    }

    /// Returns the count, and the node named in the most recent forgery.
    pub fn seen(&self) -> (u64, Option<String>) {
        self.0.lock().clone()
    }
}

impl Metrics {
    /// Counts a proposed change.
    pub fn record_change<T>(&self, result: &Result<T, CallError>) {
        self.proposals.increment();
        if let Err(error) = result {
            self.refusals.increment(failure_label(error));
        }
    }

    /// Counts a read.
    pub fn record_read<T, E>(&self, result: &Result<T, E>) {
        self.reads.increment();
        if result.is_err() {
            self.reads_failed.increment();
        }
    }
}

/// Returns the metric label for a failed call.
fn failure_label(error: &CallError) -> &'static str {
    match error {
        CallError::Refused(refusal) => refusal_label::of(refusal),
        CallError::Propose(ProposeError::NoLeader) => "no_leader",
        CallError::Propose(ProposeError::Busy) => "busy",
        CallError::Propose(ProposeError::Unknown) => "outcome_unknown",
        CallError::Propose(ProposeError::Stopped) => "stopping",
        CallError::Propose(ProposeError::DiskHangs { .. }) => "disk_hangs",
        CallError::Propose(ProposeError::Conflict) => "log_conflict",
        CallError::Propose(ProposeError::Behind { .. }) => "behind",
        CallError::NoRoom(CapacityError::Memory { .. }) => "memory_budget",
        CallError::NoRoom(CapacityError::MemoryShare { .. } | CapacityError::TaskShare { .. }) => {
            "prefix_share"
        }
        CallError::NoRoom(CapacityError::Tasks { .. }) => "tasks_too_many",
        CallError::DiskFull { .. } => "disk_full",
        CallError::Level(_) => "feature_level",
        CallError::Keys(_) | CallError::Value(_) => "data_keys",
        CallError::Labels(_) | CallError::Fields(_) => "labels",
        CallError::VolumeInUse(_) => "in_use",
        CallError::Template(_) => "template",
        CallError::Service(_) | CallError::Spec(_) => "service",
    }
}
