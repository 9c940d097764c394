//! Tasks, as the daemon's answers say them.

use coffer_core::service::task::{ContainerStatus, TaskState};

pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) service_name: String,
    /// 0 for a task of a global service.
    pub(crate) slot: u64,
    pub(crate) node_id: String,
    pub(crate) node_hostname: String,
    pub(crate) state: TaskState,
    pub(crate) desired: TaskState,
    pub(crate) status_at: i64,
    pub(crate) error: String,
    pub(crate) exit_code: Option<i32>,
    pub(crate) command: String,
    /// It runs by an earlier specification.
    pub(crate) is_outdated: bool,
    pub(crate) container: Option<ContainerStatus>,
}

impl Task {
    /// `1` of three replicas; of a global service the node.
    pub(crate) fn place(&self) -> String {
        if self.slot == 0 { self.node_id.clone() } else { self.slot.to_string() }
    }
}

/// One line that a task wrote, without its end.
#[derive(Clone)]
pub(crate) struct LogLine {
    pub(crate) task_id: String,
    pub(crate) slot: u64,
    pub(crate) hostname: String,
    pub(crate) is_stderr: bool,
    pub(crate) at: i64,
    pub(crate) line: Vec<u8>,
}
