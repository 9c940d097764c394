//! The actions that a command can carry, by domain.

use super::{
    CreateCluster, DestroyVersion, Issued, ManagerPlace, NewObject, NewVersion, NodeUpdate,
    RaiseLevel, Resealed, TaskChange, TaskReport, UpdateObject, UpdateService, UseEpoch,
};
use crate::cluster::join_token::NewToken;
use crate::cluster::settings::SettingsChange;
use crate::cluster::{ApiRoot, VersionedUnlockKey, backups, root};
use crate::id::{NodeId, ObjectId, ServiceId, TokenId};
use crate::keys::seal::{Epoch, Sealed};
use crate::node::seat::SeatChange;
use crate::node::{Confirmed, Described, KeyPin, Node, NodeStatus, Role};
use crate::secret::canary::Decision;
use crate::secret::{Class, VersionRef};
use crate::service::ServiceSpec;
use crate::service::task::TaskState;
use crate::service::volume::VolumeReport;
use crate::{access, audit};

/// Everything that changes the state. Values are sealed and IDs chosen before it is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Secret(SecretAction),
    Service(ServiceAction),
    Node(NodeAction),
    Keys(KeysAction),
    Cluster(ClusterAction),
    /// The heads of a manager's audit, or the key that signs them.
    Audit(audit::Step),
    /// A change of who there is, or of what they may do.
    Access(access::Step),
}

/// A change of secrets or configs, or a read that the log records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretAction {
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
    /// These versions of secrets are given to the caller, once this is applied.
    Read(Vec<(ObjectId, u32)>),
}

/// A change of services, their tasks, or volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    Create(ServiceId, Box<ServiceSpec>),
    Update(UpdateService),
    /// Back to the previous specification, if the service is as the caller has seen it.
    Rollback(ServiceId, Option<u64>),
    Remove(ServiceId),
    /// Decisions of the scheduler.
    ChangeTasks(Vec<TaskChange>),
    /// What a node says of its tasks.
    ReportTasks(NodeId, Vec<TaskReport>),
    /// Replaces a node's report of its containers and units.
    ReportVolumes(NodeId, Box<VolumeReport>),
}

/// A change of a node's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// A node joined. Times, the version index and its number in Raft are set when it is applied.
    Admit(Box<Node>),
    /// A node was given a certificate again, having proved itself with this key.
    Renew(NodeId, Issued, Option<KeyPin>),
    /// What a manager says of itself when it comes to take part.
    PlaceManager(NodeId, ManagerPlace),
    /// What a worker says of itself when it comes. It is heard of from then on.
    Describe(NodeId, Box<Described>),
    /// A node proved its newest key, which is this one: those before it end.
    EndFormerKeys(NodeId, KeyPin),
    /// A node may come back until then, however long its certificate has ended: seconds since 1970.
    Reenroll(NodeId, u64),
    /// Asks a node to rotate its key and certificate, now or when it returns.
    RequestRenewal(NodeId),
    /// Changes the seat of the manager with this Raft ID.
    ChangeSeat(NodeId, u64, SeatChange),
    Update(NodeUpdate),
    /// An operator knows that the node is what it says.
    Confirm(NodeId, Confirmed),
    /// Refused for a node that is heard of, unless forced.
    Remove(NodeId, bool),
    /// Which nodes the leader hears of, and which not.
    Report(Vec<(NodeId, NodeStatus)>),
}

/// A change of the data key or the unlock key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysAction {
    /// A newer data key is wanted than this epoch's: the leader makes it.
    WantEpochAfter(Epoch),
    /// From now on values are sealed under this epoch.
    UseEpoch(UseEpoch),
    /// Nothing is sealed under an older epoch any more: every manager destroys the older keys.
    DropEpochsBefore(Epoch),
    /// The same values under a newer data key. Those that changed meanwhile are passed over.
    Reseal(Vec<Resealed>),
    /// Sets a pending unlock key unless autolock is already on; `None` turns autolock off.
    SetAutolock(Option<Sealed>),
    /// Sets a pending unlock key. Refused if there is neither an active nor a pending one.
    RotateUnlockKey(Sealed),
    /// Activates the pending unlock key. Refused if that key has another version.
    ActivateUnlockKey(VersionedUnlockKey),
}

/// A change of the cluster's own record, or of its join tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterAction {
    /// The first entry of a cluster. Times and version indexes in it are set when it is applied.
    Create(Box<CreateCluster>),
    /// Every member can follow: newer commands may be proposed from now on.
    RaiseLevel(RaiseLevel),
    /// The other managers are lost for good: this one is left. What they prove themselves with is worth
    /// nothing any more.
    ForceNewCluster(NodeId),
    /// A standing join token is another one from now on.
    RotateToken(Role, Sealed),
    /// A join token beside the standing ones.
    CreateToken(NewToken),
    /// It lets nobody in from now on.
    RevokeToken(TokenId),
    /// Changes settings of the cluster.
    Configure(SettingsChange),
    /// A step of scheduled backups.
    Backup(backups::Step),
    /// A step of a rotation of the root.
    Root(root::Step),
    /// The first API root; or, if it says so, another one in place of the present.
    SetApiRoot(ApiRoot, bool),
}

impl Action {
    /// Returns the version of each of its [objects](Self::objects), if it names them by number.
    pub fn versions(&self) -> Vec<u32> {
        if let Self::Secret(action) = self { action.versions() } else { Vec::new() }
    }

    /// Returns the objects that it names, including those that it creates.
    pub fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Secret(action) => action.objects(),
            Self::Service(action) => action.objects(),
            Self::Node(action) => Vec::from_iter(action.node().map(NodeId::object)),
            Self::Cluster(ClusterAction::Create(first)) => vec![first.cluster.id.object()],
            Self::Cluster(ClusterAction::ForceNewCluster(id)) => vec![id.object()],
            Self::Cluster(ClusterAction::CreateToken(new)) => vec![new.id.object()],
            Self::Cluster(ClusterAction::RevokeToken(id)) => vec![id.object()],
            Self::Cluster(_) | Self::Keys(_) | Self::Access(_) | Self::Audit(_) => Vec::new(),
        }
    }
}

impl SecretAction {
    fn versions(&self) -> Vec<u32> {
        let numbers = |all: &[(ObjectId, u32)]| all.iter().map(|(_, number)| *number).collect();
        match self {
            Self::Rotate(_, versions) => versions.iter().map(|version| version.number).collect(),
            Self::Read(versions) => numbers(versions),
            Self::EndCanary(decision) => numbers(&decision.targets),
            Self::DestroyVersion(_, one) => vec![one.number],
            Self::Create(..)
            | Self::Remove(..)
            | Self::Activate(..)
            | Self::Rollback(..)
            | Self::Update(..) => Vec::new(),
        }
    }

    fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Create(_, objects) => objects.iter().map(|object| object.id).collect(),
            Self::Rotate(_, versions) => versions.iter().map(|version| version.id).collect(),
            Self::Activate(_, targets) => targets.iter().map(|(id, _)| *id).collect(),
            Self::Rollback(_, ids) => ids.clone(),
            Self::Read(versions) => versions.iter().map(|(id, _)| *id).collect(),
            Self::EndCanary(decision) => decision.targets.iter().map(|(id, _)| *id).collect(),
            Self::Remove(_, id) => vec![*id],
            Self::DestroyVersion(_, one) => vec![one.id],
            Self::Update(_, update) => vec![update.id],
        }
    }
}

impl ServiceAction {
    fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Rollback(id, _) | Self::Remove(id) => vec![id.object()],
            // Tasks can read their grants in ways that leave no record of their own: through a
            // template, or as files in memory.
            Self::Create(id, spec) | Self::Update(UpdateService { id, spec, .. }) => {
                let granted = spec.task.grants.iter().map(|grant| grant.object);
                [id.object()].into_iter().chain(granted).collect()
            }
            // Only a kill has a caller.
            Self::ChangeTasks(changes) => changes.iter().filter_map(TaskChange::killed).collect(),
            Self::ReportTasks(..) | Self::ReportVolumes(..) => Vec::new(),
        }
    }
}

impl NodeAction {
    fn node(&self) -> Option<NodeId> {
        match self {
            Self::Admit(node) => Some(node.id),
            Self::Update(update) => Some(update.id),
            Self::Renew(id, ..)
            | Self::EndFormerKeys(id, _)
            | Self::Reenroll(id, _)
            | Self::RequestRenewal(id)
            | Self::ChangeSeat(id, ..)
            | Self::PlaceManager(id, _)
            | Self::Describe(id, _)
            | Self::Confirm(id, _)
            | Self::Remove(id, _) => Some(*id),
            Self::Report(_) => None,
        }
    }
}

impl TaskChange {
    fn killed(&self) -> Option<ObjectId> {
        if let Self::Desire(id, TaskState::KILL) = self { Some(id.object()) } else { None }
    }
}
