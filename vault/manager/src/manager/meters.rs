//! What is counted while the daemon runs, for the metrics: numbers only, no name and no value.

use coffer_core::state::growth::NoRoom;
use coffer_core::state::reason;
use coffer_os::counters::{Counter, CounterOf};
use coffer_raft::ProposeError;
use parking_lot::Mutex;

use super::CallError;
use super::client_certificates::Clients;
use super::clocks::Clocks;
use super::stored_certificates::StoredCertificates;

/// All that is counted.
#[derive(Default)]
pub struct Meters {
    /// Commands that were proposed here, whatever came of them.
    pub proposals: Counter,
    /// Why changes were refused, or had no answer.
    pub refusals: CounterOf<&'static str>,
    /// Reads that reflect everything acknowledged before.
    pub reads: Counter,
    pub reads_failed: Counter,
    /// Calls on the socket, by gRPC's code.
    pub calls: CounterOf<i32>,
    pub clocks: Clocks,
    /// Certificates that somebody forged.
    pub forged: Forged,
    pub clients: Clients,
    pub stored_certificates: StoredCertificates,
}

/// Certificates that the root signed and no manager issued.
#[derive(Default)]
pub struct Forged(Mutex<(u64, Option<String>)>);

impl Forged {
    /// One more, in the name of this node.
    pub fn count(&self, node: String) {
        let mut forged = self.0.lock();
        *forged = (forged.0.saturating_add(1), Some(node));
    }

    /// How many there were, and in whose name the last one was.
    pub fn seen(&self) -> (u64, Option<String>) {
        self.0.lock().clone()
    }
}

impl Meters {
    /// Takes note of a change that was asked for.
    pub fn acted<T>(&self, acted: &Result<T, CallError>) {
        self.proposals.count();
        if let Err(error) = acted {
            self.refusals.count(reason_of(error));
        }
    }

    /// Takes note of a read.
    pub fn read<T, E>(&self, read: &Result<T, E>) {
        self.reads.count();
        if read.is_err() {
            self.reads_failed.count();
        }
    }
}

/// The word for why a call has no answer.
fn reason_of(error: &CallError) -> &'static str {
    match error {
        CallError::Refused(refusal) => reason::of(refusal),
        CallError::Propose(ProposeError::NoLeader) => "no_leader",
        CallError::Propose(ProposeError::Busy) => "busy",
        CallError::Propose(ProposeError::Unknown) => "outcome_unknown",
        CallError::Propose(ProposeError::Stopped) => "stopping",
        CallError::Propose(ProposeError::DiskHangs { .. }) => "disk_hangs",
        CallError::Propose(ProposeError::Behind { .. }) => "behind",
        CallError::NoRoom(NoRoom::Memory { .. }) => "memory_budget",
        CallError::NoRoom(NoRoom::MemoryShare { .. } | NoRoom::TaskShare { .. }) => "prefix_share",
        CallError::NoRoom(NoRoom::Tasks { .. }) => "tasks_too_many",
        CallError::DiskFull { .. } => "disk_full",
        CallError::Level(_) => "feature_level",
        CallError::Keys(_) => "data_keys",
        CallError::Labels(_) => "labels",
        CallError::VolumeInUse(_) => "in_use",
        CallError::Template(_) => "template",
        CallError::Service(_) | CallError::Spec(_) => "service",
    }
}
