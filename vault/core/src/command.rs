//! What the log holds, and what comes of it.

mod forwarding;
mod outcome;

use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::client::Holder;
use coffer_pki::public;
use coffer_pki::rotation::Generation;

use crate::access::{self, Caller};
use crate::attribution::Note;
use crate::canary::Decision;
use crate::cluster::{ApiRoot, Cluster, VersionedUnlockKey};
use crate::driver::Driver;
use crate::feature::Level;
use crate::id::{NodeId, ObjectId, RequestId, ServiceId, TaskId, TokenId};
use crate::labels::Labels;
use crate::name::SecretName;
use crate::node::{Availability, Confirmed, Described, KeyPin, Machine, Node, NodeStatus, Role};
pub use crate::object_kind::ObjectKind;
use crate::root;
pub use crate::seal::SealedAt;
use crate::seal::{Epoch, KeyDigest, Sealed};
use crate::seat::SeatChange;
use crate::service::ServiceSpec;
use crate::settings::SettingsChange;
use crate::task::{Held, TaskState, TaskStatus};
use crate::time::Timestamp;
use crate::token::NewToken;
use crate::versioned::{Class, VersionLabel, VersionLimit, VersionRef};
use crate::volume::VolumeReport;
use crate::{audit, backups};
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

/// Everything that changes the state. Values are sealed and IDs chosen before it is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The first entry of a cluster. Times and version indexes in it are set when it is applied.
    CreateCluster(Box<CreateCluster>),
    /// All or none.
    Create(Class, Vec<NewObject>),
    Remove(Class, ObjectId),
    /// All or none: tasks see all of the new versions, or all of the old ones.
    Rotate(Class, Vec<NewVersion>),
    /// All or none.
    Activate(Class, Vec<(ObjectId, VersionRef)>),
    /// Aborts each object's canary, or else makes its `previous` version current. All or none.
    Rollback(Class, Vec<ObjectId>),
    /// The leader's verdict on a canary.
    EndCanary(Box<Decision>),
    DestroyVersion(Class, DestroyVersion),
    Update(Class, UpdateObject),
    CreateService(ServiceId, Box<ServiceSpec>),
    UpdateService(UpdateService),
    /// Back to the previous specification, if the service is as the caller has seen it.
    RollbackService(ServiceId, Option<u64>),
    RemoveService(ServiceId),
    /// Decisions of the scheduler.
    ChangeTasks(Vec<TaskChange>),
    /// What a node says of its tasks.
    ReportTasks(NodeId, Vec<TaskReport>),
    /// Replaces a node's report of its containers and units.
    ReportVolumes(NodeId, Box<VolumeReport>),
    /// A newer data key is wanted than this epoch's: the leader makes it.
    WantEpochAfter(Epoch),
    /// From now on values are sealed under this epoch.
    UseEpoch(UseEpoch),
    /// Nothing is sealed under an older epoch any more: every manager destroys the older keys.
    DropEpochsBefore(Epoch),
    /// The same values under a newer data key. Those that changed meanwhile are passed over.
    Reseal(Vec<Resealed>),
    /// Every member can follow: newer commands may be proposed from now on.
    RaiseLevel(RaiseLevel),
    /// A node joined. Times, the version index and its number in Raft are set when it is applied.
    AdmitNode(Box<Node>),
    /// A node was given a certificate again, having proved itself with this key.
    RenewNode(NodeId, Issued, Option<KeyPin>),
    /// What a manager says of itself when it comes to take part.
    PlaceManager(NodeId, ManagerPlace),
    /// What a worker says of itself when it comes. It is heard of from then on.
    DescribeNode(NodeId, Box<Described>),
    /// A node proved its newest key, which is this one: those before it end.
    EndFormerKeys(NodeId, KeyPin),
    /// A node may come back until then, however long its certificate has ended: seconds since 1970.
    Reenroll(NodeId, u64),
    /// Asks a node to rotate its key and certificate, now or when it returns.
    RequestRenewal(NodeId),
    /// Changes the seat of the manager with this Raft ID.
    ChangeSeat(NodeId, u64, SeatChange),
    UpdateNode(NodeUpdate),
    /// An operator knows that the node is what it says.
    ConfirmNode(NodeId, Confirmed),
    /// Refused for a node that is heard of, unless forced.
    RemoveNode(NodeId, bool),
    /// The other managers are lost for good: this one is left. What they prove themselves with is worth
    /// nothing any more.
    ForceNewCluster(NodeId),
    /// Which nodes the leader hears of, and which not.
    ReportNodes(Vec<(NodeId, NodeStatus)>),
    /// A standing join token is another one from now on.
    RotateToken(Role, Sealed),
    /// A join token beside the standing ones.
    CreateToken(NewToken),
    /// It lets nobody in from now on.
    RevokeToken(TokenId),
    /// Sets a pending unlock key unless autolock is already on; `None` turns autolock off.
    SetAutolock(Option<Sealed>),
    /// Sets a pending unlock key. Refused if there is neither an active nor a pending one.
    RotateUnlockKey(Sealed),
    /// Activates the pending unlock key. Refused if that key has another version.
    ActivateUnlockKey(VersionedUnlockKey),
    /// Changes settings of the cluster.
    Configure(SettingsChange),
    /// The heads of a manager's audit, or the key that signs them.
    Audit(audit::Step),
    /// A step of scheduled backups.
    Backup(backups::Step),
    /// A step of a rotation of the root.
    Root(root::Step),
    /// A change of who there is, or of what they may do.
    Access(access::Step),
    /// The first API root; or, if it says so, another one in place of the present.
    SetApiRoot(ApiRoot, bool),
    /// These versions of secrets are given to the caller, once this is applied.
    Read(Vec<(ObjectId, u32)>),
}

impl Action {
    /// Returns the version of each of its [objects](Self::objects), if it names them by number.
    pub fn versions(&self) -> Vec<u32> {
        let numbers = |all: &[(ObjectId, u32)]| all.iter().map(|(_, number)| *number).collect();
        if let Self::Rotate(_, versions) = self {
            versions.iter().map(|version| version.number).collect()
        } else if let Self::Read(versions) = self {
            numbers(versions)
        } else if let Self::EndCanary(decision) = self {
            numbers(&decision.targets)
        } else if let Self::DestroyVersion(_, one) = self {
            vec![one.number]
        } else {
            Vec::new()
        }
    }

    /// The objects that it names: those to be made among them.
    pub fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::CreateCluster(first) => vec![first.cluster.id.object()],
            Self::Create(_, objects) => objects.iter().map(|object| object.id).collect(),
            Self::Rotate(_, versions) => versions.iter().map(|version| version.id).collect(),
            Self::Activate(_, targets) => targets.iter().map(|(id, _)| *id).collect(),
            Self::Rollback(_, ids) => ids.clone(),
            Self::Read(versions) => versions.iter().map(|(id, _)| *id).collect(),
            Self::EndCanary(decision) => decision.targets.iter().map(|(id, _)| *id).collect(),
            Self::Remove(_, id) => vec![*id],
            Self::DestroyVersion(_, one) => vec![one.id],
            Self::Update(_, update) => vec![update.id],
            Self::RollbackService(id, _) | Self::RemoveService(id) => vec![id.object()],
            // Its tasks can read these in ways that leave no record of their own: by a template, or as files in memory.
            Self::CreateService(id, spec) | Self::UpdateService(UpdateService { id, spec, .. }) => {
                let granted = spec.task.grants.iter().map(|grant| grant.object);
                [id.object()].into_iter().chain(granted).collect()
            }
            Self::AdmitNode(node) => vec![node.id.object()],
            Self::ForceNewCluster(id)
            | Self::RenewNode(id, ..)
            | Self::EndFormerKeys(id, _)
            | Self::Reenroll(id, _)
            | Self::RequestRenewal(id)
            | Self::ChangeSeat(id, ..)
            | Self::PlaceManager(id, _)
            | Self::DescribeNode(id, _)
            | Self::ConfirmNode(id, _)
            | Self::RemoveNode(id, _) => vec![id.object()],
            Self::UpdateNode(update) => vec![update.id.object()],
            Self::CreateToken(new) => vec![new.id.object()],
            Self::RevokeToken(id) => vec![id.object()],
            // Only a kill has a caller.
            Self::ChangeTasks(changes) => changes.iter().filter_map(TaskChange::killed).collect(),
            Self::ReportTasks(..)
            | Self::ReportVolumes(..)
            | Self::WantEpochAfter(_)
            | Self::UseEpoch(_)
            | Self::DropEpochsBefore(_)
            | Self::Reseal(_)
            | Self::ReportNodes(_)
            | Self::RaiseLevel(_)
            | Self::RotateToken(..)
            | Self::SetAutolock(_)
            | Self::RotateUnlockKey(_)
            | Self::ActivateUnlockKey(_)
            | Self::Configure(_)
            | Self::Audit(_)
            | Self::Backup(_)
            | Self::Access(_)
            | Self::SetApiRoot(..)
            | Self::Root(_) => Vec::new(),
        }
    }
}

impl TaskChange {
    fn killed(&self) -> Option<ObjectId> {
        if let Self::Desire(id, TaskState::KILL) = self { Some(id.object()) } else { None }
    }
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
