//! What the log holds, and what comes of it.

mod action;
mod forwarding;
mod outcome;

use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::client::Holder;
use coffer_pki::public;
use coffer_pki::rotation::Generation;

use crate::access::Caller;
use crate::audit::attribution::Note;
use crate::cluster::Cluster;
use crate::feature::Level;
use crate::id::{NodeId, ObjectId, RequestId, ServiceId, TaskId};
pub use crate::keys::seal::SealedAt;
use crate::keys::seal::{Epoch, KeyDigest, Sealed};
use crate::labels::Labels;
use crate::name::SecretName;
use crate::node::{Availability, KeyPin, Machine, Node, Role};
use crate::secret::driver::Driver;
use crate::secret::{VersionLabel, VersionLimit};
use crate::service::ServiceSpec;
use crate::service::task::{Held, TaskState, TaskStatus};
pub use crate::state::object_kind::ObjectKind;
use crate::time::Timestamp;
pub use action::{Action, ClusterAction, KeysAction, NodeAction, SecretAction, ServiceAction};
pub use outcome::{Applied, HolderName, Outcome, Refusal, RolledBack};

/// One entry of the log: what to do, when the leader took it, and for whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The leader's clock. Applying keeps time from running backwards.
    pub at: Timestamp,
    /// Set when the client asked for protection against acting twice.
    pub request: Option<RequestId>,
    /// Set when somebody asked for it; the daemon's own commands have none.
    pub actor: Option<Actor>,
    pub action: Action,
}

/// Who asked, by the kernel's word on the manager that took the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    pub uid: u32,
    /// 0 if the kernel did not say.
    pub pid: u32,
    /// The number of the call, `access::Call`.
    pub call: u16,
    /// The manager that took the call, and says the rest.
    pub node: Option<NodeId>,
    /// Whose certificate it was, if the call came from another machine.
    pub client: Option<Arc<Holder>>,
    /// What the caller is on that manager. An unknown caller is not root.
    pub caller: Option<Caller>,
    /// The key that it proved on another machine. The state says whose session that is, if anybody's.
    pub key: Option<public::KeyDigest>,
    /// Where a caller on another machine connected from.
    pub address: Option<IpAddr>,
    /// For the audit record of its call.
    pub note: Note,
    /// The user who logged in, if a local caller came through `sudo` or the group `coffer`.
    pub login_user: Option<Arc<str>>,
}

impl Actor {
    /// The cluster itself.
    pub const NOBODY: Self = Self {
        uid: 0,
        pid: 0,
        call: 0,
        node: None,
        client: None,
        caller: None,
        key: None,
        address: None,
        note: Note::NONE,
        login_user: None,
    };
}

/// A cluster and its first manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateCluster {
    pub cluster: Cluster,
    pub node: Node,
}

/// A step up of the feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaiseLevel {
    pub level: Level,
    /// The version of `cofferd` that proposed it: what a node that cannot follow is told to run.
    pub version: String,
}

/// A new secret or config with its first version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewObject {
    pub id: ObjectId,
    pub name: SecretName,
    pub labels: Labels,
    pub limit: VersionLimit,
    /// Whether its values are filled in for each task.
    pub is_template: bool,
    /// Where its values come from, if not from people.
    pub driver: Option<Driver>,
    pub sealed: Sealed,
}

/// A data key that comes into use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UseEpoch {
    pub epoch: Epoch,
    /// Of the key that is meant: two leaders may have made one of the same number.
    pub digest: Option<KeyDigest>,
    /// The pending actions for which the key was made, by their entries.
    pub fulfils: Vec<u64>,
}

impl From<Epoch> for UseEpoch {
    fn from(epoch: Epoch) -> Self {
        Self { epoch, digest: None, fulfils: Vec::new() }
    }
}

/// The next version of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVersion {
    pub id: ObjectId,
    /// The number that it was sealed for. Refused if another version came first.
    pub number: u32,
    pub sealed: Sealed,
    /// Whether tasks read it at once; otherwise it waits as `pending`.
    pub activate: bool,
    /// How many tasks of each service read it while it waits.
    pub canary: u8,
    /// A label of the user's own.
    pub label: Option<VersionLabel>,
    /// The version index that the caller has seen, if it matters.
    pub expected: Option<u64>,
}

/// One version whose value is to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestroyVersion {
    pub id: ObjectId,
    pub number: u32,
    /// Also if tasks hold it. They keep what they have.
    pub is_forced: bool,
}

/// Changes what is not a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateObject {
    pub id: ObjectId,
    /// The version index that the caller has seen.
    pub expected: Option<u64>,
    /// All labels from now on, if they change.
    pub labels: Option<Labels>,
    pub limit: Option<VersionLimit>,
}

/// One value under a newer data key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resealed {
    pub what: SealedAt,
    pub sealed: Sealed,
}

/// A certificate that was issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    pub pin: KeyPin,
    /// In PEM.
    pub certificate: String,
    pub end_secs: u64,
    /// What the certificate says it is. Refused if the record says otherwise by now.
    pub role: Role,
    /// What a stock engine asked for it with; empty for a node of ours.
    pub request: Vec<u8>,
    /// Who signed it. Refused if another root signs by now.
    pub issuer: Generation,
}

/// Where a manager is, and what it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerPlace {
    pub addr: String,
    pub hostname: String,
    pub engine_version: String,
    /// The feature level that it knows.
    pub level: Level,
    /// `None` while the manager joins.
    pub machine: Option<Machine>,
}

impl ManagerPlace {
    /// Whether a node's record says all of it.
    pub fn is_known_of(&self, node: &Node) -> bool {
        (&node.addr, &node.hostname, &node.engine_version, node.level)
            == (&self.addr, &self.hostname, &self.engine_version, self.level)
            && self.machine.as_ref().is_none_or(|machine| *machine == node.machine)
    }
}

/// Changes what an operator says of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeUpdate {
    pub id: NodeId,
    /// The version index that the caller has seen.
    pub expected: Option<u64>,
    pub role: Option<Role>,
    pub availability: Option<Availability>,
    /// All labels from now on, if they change.
    pub labels: Option<Labels>,
}

/// One decision about one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskChange {
    Create(NewTask),
    /// From now on the task should be in this state.
    Desire(TaskId, TaskState),
    /// Nothing of it runs any more, and nobody needs to see it.
    Forget(TaskId),
    /// Its node is gone for good: nobody will say how it ended.
    Orphan(TaskId),
    /// The replacement of a service's tasks that began with this entry, or 0 for none, takes a turn.
    Turn(ServiceId, u64, Turn),
}

/// How the replacement of a service's tasks goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Something that the tasks read has a new version.
    Begin,
    Finish,
    /// Too many failed, this one last.
    Pause(TaskId),
    /// The same, and the service goes back to what it was.
    GoBack(TaskId),
}

/// Another specification for a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateService {
    pub id: ServiceId,
    /// The version index that the caller has seen.
    pub expected: Option<u64>,
    pub spec: Box<ServiceSpec>,
}

/// A task to be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTask {
    pub id: TaskId,
    pub service: ServiceId,
    pub slot: u64,
    pub node: NodeId,
    /// Which successor in a row it is, where that is counted.
    pub attempt: u32,
    /// Tasks of the slot that may still run beside it. With any other it is not made.
    pub beside: Vec<TaskId>,
}

/// What a node says of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: TaskStatus,
    /// All that it holds, if that changed or something that was granted to it did.
    pub held: Option<Vec<Held>>,
    /// The last change of values that the node had seen then.
    pub seen: u64,
}

#[cfg(test)]
mod tests;
