//! The messages with which nodes fetch their tasks' certificates and report on them.

use std::net::IpAddr;

use coffer_pki::workload::Serial;

use crate::id::{ObjectId, TaskId};

/// A node's request for the current certificate of one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskCertificateRequest {
    pub task: TaskId,
    /// The certificate's position in the task's spec.
    pub position: u8,
    /// With `per=task`, the request for a new key, which is signed only if a renewal is due.
    pub csr: Vec<u8>,
    pub held: Option<Serial>,
    /// The address that a worker connected from. `None` for a manager's own tasks.
    pub address: Option<IpAddr>,
}

/// A node's report on one certificate of one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskCertificateReport {
    pub task: TaskId,
    pub position: u8,
    /// The certificate in the task's files.
    pub serial: Option<Serial>,
    /// The revision of the last response that the files reflect.
    pub revision: u64,
    /// The revision of the files that the program started with, or was last notified of.
    pub loaded_revision: u64,
    /// Why the last renewal or notification failed.
    pub error: String,
}

/// A stored report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    pub report: TaskCertificateReport,
    pub at_secs: u64,
    /// The last certificate that the program started with or was notified of.
    pub loaded: Option<Serial>,
}

/// A certificate that all tasks of a service receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedCertificate {
    pub serial: Serial,
    /// The ID of the sealed key.
    pub key: ObjectId,
    /// The certificate without its chain, as PEM.
    pub leaf: String,
}
