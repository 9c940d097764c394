//! The commands stored in the log, and their outcomes.

mod action;
pub(super) mod cost;
mod forwarding;
pub mod growth;
mod outcome;
pub mod outcome_cache;
pub mod refusal_label;

use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::client::ClientName;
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
use crate::secret::expiry::ExpiryChange;
use crate::secret::fields::Form;
use crate::secret::{VersionLabel, VersionLimit};
use crate::service::ServiceSpec;
use crate::service::task::{HeldVersion, TaskState, TaskStatus};
pub use crate::state::object_kind::ObjectKind;
use crate::time::Timestamp;
pub use action::{
    Action, Batch, ClusterAction, KeysAction, NodeAction, SecretAction, ServiceAction,
};
pub use outcome::{Applied, HolderName, Outcome, Refusal, RolledBack};

/// A log entry: an action, the time at which the leader accepted it, and the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The cluster's time on the leader. `State::apply` keeps it from going backward.
    pub at: Timestamp,
    /// The era of `at`. It is outdated if the time was set back while the command was on its way.
    pub era: u32,
    /// Set if the client asked for retries to be deduplicated.
    pub request: Option<RequestId>,
    /// The caller, or `None` for the daemon's own commands.
    pub actor: Option<Actor>,
    pub action: Action,
}

/// The caller of a command, as identified by the kernel on the manager that received the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    pub uid: u32,
    /// The caller's process ID, or 0 if the kernel did not report one.
    pub pid: u32,
    /// The number of the API call, as defined by `access::Call`.
    pub call: u16,
    /// The manager that received the call. It is trusted to have filled in the other fields
    /// correctly.
    pub node: Option<NodeId>,
    /// The holder of the client certificate, for a remote call.
    pub client: Option<Arc<ClientName>>,
    /// The kind of caller, as determined by the manager that received the call. `None` is never
    /// treated as root.
    pub caller: Option<Caller>,
    /// The key that a remote caller authenticated with. The state maps it to a session, if there is
    /// one.
    pub key: Option<public::KeyDigest>,
    /// The address that a remote caller connected from.
    pub address: Option<IpAddr>,
    /// The load balancer that reported `address`, if there was one.
    pub balancer: Option<IpAddr>,
    /// Extra details for the call's audit record.
    pub note: Note,
    /// The name of the user who logged in to the host, if a local caller used `sudo` or is a member
    /// of the `coffer` group.
    pub login_user: Option<Arc<str>>,
}

impl Actor {
    /// The actor that represents the cluster itself.
    pub const CLUSTER: Self = Self {
        uid: 0,
        pid: 0,
        call: 0,
        node: None,
        client: None,
        caller: None,
        key: None,
        address: None,
        balancer: None,
        note: Note::NONE,
        login_user: None,
    };
}

/// The initial records of a new cluster and its first manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateCluster {
    pub cluster: Cluster,
    pub node: Node,
}

/// An increase in the feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaiseLevel {
    pub level: Level,
    /// The version of `cofferd` that proposed the increase. Nodes that do not support the new level
    /// are told to upgrade to this version.
    pub version: String,
}

/// A new secret or config with its first version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewObject {
    pub id: ObjectId,
    pub name: SecretName,
    pub labels: Labels,
    pub limit: VersionLimit,
    /// Whether the values are templates that are rendered for each task.
    pub is_template: bool,
    pub expiry: ExpiryChange,
    pub sealed: Sealed,
    pub form: Form,
}

/// A command to start sealing new values with the data key of a newer epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UseEpoch {
    pub epoch: Epoch,
    /// The data key's digest. The epoch alone does not identify a key, because two leaders may each
    /// have generated a key for the same epoch.
    pub digest: Option<KeyDigest>,
    /// The log indexes of the pending actions that this key was generated for.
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
    /// The version number that was used when the value was sealed. The command is rejected if
    /// another version already has this number.
    pub number: u32,
    pub sealed: Sealed,
    pub form: Form,
    /// Whether the version becomes current immediately. Otherwise it is labeled `pending`.
    pub activate: bool,
    /// The number of canary tasks per service, which receive the new version while it is still
    /// pending.
    pub canary: u8,
    /// An optional user-defined label for the new version.
    pub label: Option<VersionLabel>,
    /// The expiry date of the new version.
    pub expires: Option<Timestamp>,
    /// The version index that the caller last saw, for a conditional update.
    pub expected: Option<u64>,
}

impl NewVersion {
    /// Creates a version that becomes current immediately, whatever the caller last saw.
    pub(super) fn activated(id: ObjectId, number: u32, sealed: Sealed, form: Form) -> Self {
        Self {
            id,
            number,
            sealed,
            form,
            activate: true,
            canary: 0,
            label: None,
            expires: None,
            expected: None,
        }
    }
}

/// A request to destroy one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestroyVersion {
    pub id: ObjectId,
    pub number: u32,
    /// Destroys the version even if tasks hold it. Those tasks keep their copy.
    pub is_forced: bool,
}

/// An update to an object's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateObject {
    pub id: ObjectId,
    /// The version index that the caller last saw.
    pub expected: Option<u64>,
    /// If set, replaces all labels.
    pub labels: Option<Labels>,
    pub limit: Option<VersionLimit>,
    pub expiry: ExpiryChange,
}

/// A value re-encrypted under a newer data key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resealed {
    pub location: SealedAt,
    pub sealed: Sealed,
}

/// A newly issued node certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    pub pin: KeyPin,
    /// The PEM-encoded certificate.
    pub certificate: String,
    pub expiry_secs: u64,
    /// The role in the certificate. The command is rejected if the node's role has since changed.
    pub role: Role,
    /// The certificate signing request if the node is a Docker Engine. Empty for a Coffer node.
    pub request: Vec<u8>,
    /// The root CA that signed the certificate. The command is rejected if the signing root has
    /// since changed.
    pub issuer: Generation,
}

/// A manager's address, hostname and software version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerDescription {
    pub addr: String,
    pub hostname: String,
    pub engine_version: String,
    /// The highest feature level that the manager supports.
    pub level: Level,
    /// Details of the manager's machine, or `None` while the manager is still joining.
    pub machine: Option<Machine>,
}

impl ManagerDescription {
    /// Returns whether a node's record already matches this description.
    pub fn is_recorded_in(&self, node: &Node) -> bool {
        (&node.addr, &node.hostname, &node.engine_version, node.level)
            == (&self.addr, &self.hostname, &self.engine_version, self.level)
            && self.machine.as_ref().is_none_or(|machine| *machine == node.machine)
    }
}

/// An update to the operator-controlled fields of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeUpdate {
    pub id: NodeId,
    /// The version index that the caller last saw.
    pub expected: Option<u64>,
    pub role: Option<Role>,
    pub availability: Option<Availability>,
    /// If set, replaces all labels.
    pub labels: Option<Labels>,
}

/// A scheduler decision about a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskChange {
    Create(NewTask),
    /// Sets the task's desired state.
    Desire(TaskId, TaskState),
    /// Lets a draining task's node stop it.
    EndDrain(TaskId),
    /// Deletes a task that has exited and is no longer needed as history.
    Forget(TaskId),
    /// Marks a task as orphaned because its node is permanently gone and will never report that the
    /// task exited.
    Orphan(TaskId),
    /// Advances a service's rolling update. The number is the log index at which the update
    /// started, or 0 if the service has no update.
    UpdateTransition(ServiceId, u64, UpdateTransition),
}

/// A state transition of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateTransition {
    /// Starts a rolling update because a secret or config that the tasks use has a new version.
    Begin,
    Finish,
    /// Pauses the update because too many tasks failed. The ID is that of the last task that
    /// failed.
    Pause(TaskId),
    /// Like `Pause`, but rolls the service back to its previous spec.
    RollBack(TaskId),
}

/// A new spec for an existing service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateService {
    pub id: ServiceId,
    /// The version index that the caller last saw.
    pub expected: Option<u64>,
    pub spec: Box<ServiceSpec>,
}

/// A task to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTask {
    pub id: TaskId,
    pub service: ServiceId,
    pub slot: u64,
    pub node: NodeId,
    /// The number of consecutive restarts so far, if the service's restart policy counts them.
    pub attempt: u32,
    /// The tasks in the same slot that are allowed to run alongside the new one. If the slot has
    /// any other running task, the new task is not created.
    pub beside: Vec<TaskId>,
}

/// A node's report on one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: TaskStatus,
    /// All secret and config versions that the task holds. This is set only if those versions, or
    /// one of the objects granted to the task, have changed.
    pub held: Option<Vec<HeldVersion>>,
    /// The log index of the latest secret or config change that the node had seen when it sent the
    /// report.
    pub seen: u64,
}

#[cfg(test)]
mod tests;
