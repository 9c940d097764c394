//! Tasks and their states. A task is one instance of a service on one node.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::id::{NodeId, ObjectId, ServiceId, TaskId};
use crate::labels::Labels;
use crate::service::{Port, Reserved};
use crate::time::Timestamp;

/// The first words of a startup error, which lists of tasks leave out: the state says the same.
pub const START_FAILED: &str = "starting the task failed";
/// A Docker container ID is 256 bits, written in hexadecimal.
const CONTAINER_ID_BYTES: usize = 64;

/// Metadata about a task and its service. The node uses it to render templates and to describe the
/// task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskMetadata {
    pub service: ServiceId,
    /// The service's name, or its ID if the service has been removed.
    pub service_name: String,
    pub labels: Labels,
    /// The task's slot number, starting at 1. Tasks of a global service use 0.
    pub slot: u64,
    /// The name prefix of the team that owns the service. The task counts against this team's share
    /// of the node's resources. Empty if no binding covers the service.
    pub team: String,
}

/// A task's lifecycle state, using Swarm's states and numbers. A task only moves forward through
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    New,
    Pending,
    Assigned,
    Accepted,
    Preparing,
    Ready,
    Starting,
    Running,
    Complete,
    Shutdown,
    Failed,
    Rejected,
    Remove,
    Orphaned,
}

impl TaskState {
    /// The desired state for a task that must be killed without a grace period. Swarm has no such
    /// state, and never uses `Orphaned` as a desired state.
    pub const KILL: Self = Self::Orphaned;

    /// All states in order, with their Swarm numbers.
    pub const ALL: [(Self, i32); 14] = [
        (Self::New, 0),
        (Self::Pending, 64),
        (Self::Assigned, 192),
        (Self::Accepted, 256),
        (Self::Preparing, 320),
        (Self::Ready, 384),
        (Self::Starting, 448),
        (Self::Running, 512),
        (Self::Complete, 576),
        (Self::Shutdown, 640),
        (Self::Failed, 704),
        (Self::Rejected, 768),
        (Self::Remove, 800),
        (Self::Orphaned, 832),
    ];

    /// Returns Swarm's number for this state.
    pub fn number(self) -> i32 {
        let pair = Self::ALL.into_iter().find(|(state, _)| *state == self);
        pair.map_or(0, |(_, number)| number)
    }

    /// Returns the state with this Swarm number.
    pub fn from_number(number: i32) -> Option<Self> {
        let pair = Self::ALL.into_iter().find(|(_, n)| *n == number);
        pair.map(|(state, _)| state)
    }

    /// Returns the state's display name.
    pub fn display_name(self) -> &'static str {
        match self {
            Self::New => "New",
            Self::Pending => "Pending",
            Self::Assigned => "Assigned",
            Self::Accepted => "Accepted",
            Self::Preparing => "Preparing",
            Self::Ready => "Ready",
            Self::Starting => "Starting",
            Self::Running => "Running",
            Self::Complete => "Complete",
            Self::Shutdown => "Shutdown",
            Self::Failed => "Failed",
            Self::Rejected => "Rejected",
            Self::Remove => "Remove",
            Self::Orphaned => "Orphaned",
        }
    }

    /// Returns whether the task has stopped running for good.
    pub fn has_ended(self) -> bool {
        self > Self::Running
    }
}

/// The status that a node last reported for a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    pub state: TaskState,
    pub at: Timestamp,
    /// The failure reason, or empty if the task has not failed.
    pub error: String,
    /// The command's exit code, if it has exited.
    pub exit_code: Option<i32>,
    /// The task's container, once it exists. If a later report omits it, the stored value is kept.
    pub container: Option<Arc<ContainerStatus>>,
}

/// A task's container, as reported by its node's engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerStatus {
    pub id: String,
    /// The published ports, including the numbers that the engine chose.
    pub ports: Vec<Port>,
}

impl ContainerStatus {
    /// Validates a node's report, because it will be stored and printed to terminals. Drops ports
    /// that were not requested, and returns `None` if the container ID is malformed.
    pub(crate) fn sanitized(&self, requested: &[Port]) -> Option<Self> {
        let is_id = self.id.len() == CONTAINER_ID_BYTES
            && self.id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_requested = |port: &&Port| {
            requested
                .iter()
                .any(|other| (other.protocol, other.target) == (port.protocol, port.target))
        };
        let mut ports: Vec<_> = self.ports.iter().filter(is_requested).copied().collect();
        // Engines list each port twice, for IPv4 and IPv6.
        ports.sort_by_key(|port| (port.published, port.protocol));
        ports.dedup();
        ports.truncate(requested.len());
        is_id.then(|| Self { id: self.id.clone(), ports })
    }
}

/// The ports and resources that a container reserves. They are kept with the task, which can
/// outlive its service by days.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub reserved: Reserved,
    /// The static host ports that the task reserves on its node.
    pub ports: Vec<Port>,
}

/// A secret or config version that has been delivered to a task, or is about to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldVersion {
    pub object: ObjectId,
    pub version: u32,
    /// Whether the version is held through a grant of `standby`. An activation swaps `current` and
    /// `standby`, so the numbers alone do not show whether a holder of both has caught up.
    pub is_standby: bool,
}

/// A node's own files store each version as `[ID, number, is_standby]`.
impl Serialize for HeldVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.object.as_str(), self.version, self.is_standby).serialize(serializer)
    }
}

impl<'a> Deserialize<'a> for HeldVersion {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        let (id, version, is_standby): (String, _, _) = Deserialize::deserialize(deserializer)?;
        Ok(Self { object: ObjectId::parse(&id).map_err(de::Error::custom)?, version, is_standby })
    }
}

impl HeldVersion {
    /// Stands for a version that the cluster has lost. Its own number will go to another value.
    pub const LOST: u32 = 0;

    /// Describes a version that is not held as `standby`.
    pub fn new(object: ObjectId, version: u32) -> Self {
        Self { object, version, is_standby: false }
    }

    /// Groups a sorted list by version. A version appears twice if it is also held as `standby`.
    pub fn grouped(versions: &[Self]) -> impl Iterator<Item = &[Self]> {
        versions.chunk_by(|a, b| (a.object, a.version) == (b.object, b.version))
    }

    /// Returns each version in a sorted list once.
    pub fn distinct(versions: &[Self]) -> impl Iterator<Item = &Self> {
        Self::grouped(versions).filter_map(<[Self]>::first)
    }
}

/// A task as stored in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub id: TaskId,
    pub service: ServiceId,
    /// The log index at which the task was created. Newer tasks in a slot have higher indexes.
    pub created_index: u64,
    pub created_at: Timestamp,
    /// The task's slot number, starting at 1. Tasks of a global service use 0.
    pub slot: u64,
    pub node: NodeId,
    /// Identifies the spec that the task runs: the value of `Service::spec_index` when it was
    /// created.
    pub spec_index: u64,
    pub status: TaskStatus,
    /// When the node first reported the task as running, if it has done so.
    pub started: Option<Timestamp>,
    /// The number of consecutive restarts so far, if the policy counts them.
    pub attempt: u32,
    /// One of `Running`, `Shutdown` (stop and keep as history), `Remove` (stop and delete) or
    /// [`TaskState::KILL`].
    pub desired: TaskState,
    /// When the task was first asked to stop.
    pub stopping_since: Option<Timestamp>,
    /// Whether the request to stop is still withheld from the node, so that clients of the catalog
    /// can stop using the task first.
    pub is_draining: bool,
    pub claim: Option<Arc<Claim>>,
    /// The secret and config versions that the task holds, as last reported by its node. Until the
    /// first report, these are the assigned versions. Sorted and unique, and empty once the task
    /// has exited.
    pub held: Vec<HeldVersion>,
    /// The log index of the latest secret or config change that the node had seen when it reported
    /// `held`. Later changes may be in transit or already delivered.
    pub seen: u64,
    /// The versions that the task's program last opened, sorted. Empty once the task has exited.
    pub opened: Vec<HeldVersion>,
}

impl Task {
    /// Returns the display name: `web.1`, or `web` for a task of a global service.
    pub(crate) fn name(&self, service: &str) -> String {
        if self.slot == 0 { service.to_owned() } else { format!("{service}.{}", self.slot) }
    }

    /// Returns whether the managers may send new values for the task, if its node is a member. This
    /// mirrors `version_for`, so a node that lies about the task's state only cuts itself off.
    pub(crate) fn is_receiving(&self) -> bool {
        let state = self.status.state;
        !state.has_ended() && (self.desired == TaskState::Running || state < TaskState::Running)
    }

    /// Returns the versions that the task's program uses.
    pub(crate) fn in_use(&self) -> Vec<HeldVersion> {
        HeldVersion::in_use(&self.held, &self.opened)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Protocol;

    #[test]
    fn reported_container_status_is_sanitized() {
        let port =
            |target, published| Port { protocol: Protocol::Tcp, target, published, is_mesh: false };
        let requested = [port(80, 0)];
        let status =
            |id: &str, ports: &[Port]| ContainerStatus { id: id.repeat(64), ports: ports.to_vec() };
        let reported = status("a", &[port(81, 1), port(80, 2), port(80, 2), port(80, 3)]);
        assert_eq!(reported.sanitized(&requested), Some(status("a", &[port(80, 2)])));
        for id in ["", "aa", "\x1b"] {
            assert_eq!(status(id, &[]).sanitized(&requested), None, "{id:?}");
        }
    }

    #[test]
    fn states_are_ordered_by_their_numbers() {
        for pair in TaskState::ALL.windows(2) {
            assert!(pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1, "{pair:?}");
        }
        for (state, number) in TaskState::ALL {
            assert_eq!(state.number(), number);
            assert_eq!(TaskState::from_number(number), Some(state));
            assert_eq!(state.has_ended(), number > 512, "{state:?}");
        }
        assert_eq!(TaskState::from_number(1), None);
    }
}
