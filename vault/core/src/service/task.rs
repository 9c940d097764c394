//! A task: one instance of a service on one node, and how far it got.

use std::sync::Arc;

use crate::id::{NodeId, ObjectId, ServiceId, TaskId};
use crate::labels::Labels;
use crate::service::{Port, Reserved};
use crate::time::Timestamp;

/// Docker's IDs are 256 bits in hexadecimal digits.
const CONTAINER_ID_BYTES: usize = 64;

/// What a task may know of itself, and its node says of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    pub service: ServiceId,
    /// Its ID if it is gone.
    pub service_name: String,
    pub labels: Labels,
    /// Counted from 1; 0 for a task of a global service.
    pub slot: u64,
    /// The prefix whose share of the node it takes. Empty if no binding covers its service.
    pub team: String,
}

/// How far a task got. Swarm's states and numbers; a task's state only ever grows.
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
    /// The desired state of a task that gets no time to stop. Swarm has none for that, and no
    /// other use for this one as a desired state.
    pub const KILL: Self = Self::Orphaned;

    /// All states in their order, with Swarm's numbers.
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

    /// Swarm's number of this state.
    pub fn number(self) -> i32 {
        let found = Self::ALL.into_iter().find(|(state, _)| *state == self);
        found.map_or(0, |(_, number)| number)
    }

    /// The state with this number.
    pub fn from_number(number: i32) -> Option<Self> {
        let found = Self::ALL.into_iter().find(|(_, n)| *n == number);
        found.map(|(state, _)| state)
    }

    /// The word that is shown.
    pub fn word(self) -> &'static str {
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

    /// True once nothing of the task runs any more.
    pub fn has_ended(self) -> bool {
        self > Self::Running
    }
}

/// What a node said last about a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    pub state: TaskState,
    pub at: Timestamp,
    /// Why it failed; empty when it did not.
    pub error: String,
    /// How its command ended, if it did.
    pub exit_code: Option<i32>,
    /// Once there is one. A later report that does not name it leaves it as it is.
    pub container: Option<Arc<ContainerStatus>>,
}

/// A task's container, as its node's engine knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerStatus {
    pub id: String,
    /// With the numbers that the engine picked.
    pub ports: Vec<Port>,
}

impl ContainerStatus {
    /// As much of a node's word as can be true of a container with these ports: it is kept, and shown on terminals.
    pub(crate) fn within(&self, asked: &[Port]) -> Option<Self> {
        let is_id = self.id.len() == CONTAINER_ID_BYTES
            && self.id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_asked = |port: &&Port| {
            asked.iter().any(|one| (one.protocol, one.target) == (port.protocol, port.target))
        };
        let mut ports: Vec<_> = self.ports.iter().filter(is_asked).copied().collect();
        // Engines name each once for IPv4 and once for IPv6.
        ports.sort_by_key(|port| (port.published, port.protocol));
        ports.dedup();
        ports.truncate(asked.len());
        is_id.then(|| Self { id: self.id.clone(), ports })
    }
}

/// The ports and resources that a container reserves. They are kept with the task, which can outlive
/// its service by days.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub reserved: Reserved,
    /// Those with a fixed number on the node.
    pub ports: Vec<Port>,
}

/// One version that a task has: in its files, or on its way there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Held {
    pub object: ObjectId,
    pub version: u32,
}

/// A task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub id: TaskId,
    pub service: ServiceId,
    /// The log index at which it was made: newer tasks of a slot have greater ones.
    pub created_index: u64,
    pub created_at: Timestamp,
    /// Counted from 1.
    pub slot: u64,
    pub node: NodeId,
    /// Which specification of its service it runs by: `Service::spec_index` when it was made.
    pub spec_index: u64,
    pub status: TaskStatus,
    /// When its node said first that it runs; not told of tasks from before that was kept.
    pub started: Option<Timestamp>,
    /// Which successor in a row it is, where that is counted.
    pub attempt: u32,
    /// Running, Shutdown (to be stopped, kept as history), Remove (to be stopped and forgotten), or
    /// [`TaskState::KILL`].
    pub desired: TaskState,
    /// When it was first told to stop.
    pub stopping_since: Option<Timestamp>,
    pub claim: Option<Arc<Claim>>,
    /// Ordered, each once; empty once it has ended. As its node said last; until then what it was to get.
    pub held: Vec<Held>,
    /// The last change of values that its node had seen when it said so: what came later may be on its way
    /// there, or there already.
    pub seen: u64,
}

impl Task {
    /// Returns the name that people know: `web.1`, or `web` for a task of a global service.
    pub(crate) fn name(&self, service: &str) -> String {
        if self.slot == 0 { service.to_owned() } else { format!("{service}.{}", self.slot) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Protocol;

    #[test]
    fn of_a_container_no_more_is_kept_than_its_task_can_have() {
        let port =
            |target, published| Port { protocol: Protocol::Tcp, target, published, is_mesh: false };
        let asked = [port(80, 0)];
        let said =
            |id: &str, ports: &[Port]| ContainerStatus { id: id.repeat(64), ports: ports.to_vec() };
        let many = said("a", &[port(81, 1), port(80, 2), port(80, 2), port(80, 3)]);
        assert_eq!(many.within(&asked), Some(said("a", &[port(80, 2)])));
        for id in ["", "aa", "\x1b"] {
            assert_eq!(said(id, &[]).within(&asked), None, "{id:?}");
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
