//! The actions that a command can carry, grouped by the part of the state that they change.

use std::collections::BTreeMap;
use std::iter::repeat;

use super::{
    CreateCluster, DestroyVersion, Issued, ManagerDescription, NewObject, NewVersion, NodeUpdate,
    RaiseLevel, Resealed, TaskChange, TaskReport, UpdateObject, UpdateService, UseEpoch,
};
use crate::acme::AcmeAction;
use crate::catalog::registration::RegistrationAction;
use crate::cluster::hold::TimeChange;
use crate::cluster::join_token::NewToken;
use crate::cluster::restore::RestoreChange;
use crate::cluster::settings::SettingsChange;
use crate::cluster::{ApiRoot, VersionedUnlockKey, backups, root};
use crate::consul_kv::KeyAction;
use crate::exposure::CaseAction;
use crate::id::{NodeId, ObjectId, ServiceId, TokenId};
use crate::keys::seal::{Epoch, Sealed};
use crate::kv::KvAction;
use crate::name::SecretName;
use crate::node::raft_peer::RaftPeerChange;
use crate::node::{ConfirmedAttributes, KeyPin, Node, NodeStatus, Role, WorkerDescription};
use crate::secret::canary::Decision;
use crate::secret::rotation::RotationAction;
use crate::secret::trash::TrashChange;
use crate::secret::{Class, VersionRef};
use crate::service::ServiceSpec;
use crate::service::holder::HolderReport;
use crate::service::task::TaskState;
use crate::webhook::WebhookChange;
use crate::workload::CertAction;
use crate::{access, audit};

/// A change to the state. Values are sealed and IDs are chosen before an action is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Secret(SecretAction),
    Service(ServiceAction),
    Node(NodeAction),
    Keys(KeysAction),
    Cluster(ClusterAction),
    Cert(CertAction),
    Acme(AcmeAction),
    Case(CaseAction),
    /// Publishes the head of a manager's audit hash chain, or sets the key that signs these heads.
    Audit(audit::AuditChange),
    /// A change to identities or their permissions.
    Access(access::PolicyChange),
}

/// A change to secrets or configs, or a read that is recorded in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretAction {
    /// Creates the objects atomically.
    Create(Class, Vec<NewObject>),
    /// Destroys a config, or moves a secret to the trash.
    Remove(Class, ObjectId),
    /// Destroys a secret without moving it to the trash.
    Purge(ObjectId),
    Trash(TrashChange),
    Rename(ObjectId, SecretName),
    /// Creates a secret whose value is that of the given secret and version.
    Copy((ObjectId, u32), Box<NewObject>),
    /// Adds new versions to several objects atomically, so tasks see either all of the new versions
    /// or none of them.
    Rotate(Class, Vec<NewVersion>),
    /// Activates the versions atomically or, unless the number is 0, starts a canary with that many
    /// tasks per service.
    Activate(Class, Vec<(ObjectId, VersionRef)>, u8),
    /// Atomically aborts each object's canary or, if there is none, makes its `previous` version
    /// current.
    /// The numbers are the versions that the caller named, in the same order, if it named any.
    Rollback(Class, Vec<ObjectId>, Vec<u32>),
    /// Ends a canary and records whether the leader found that it passed or failed.
    EndCanary(Box<Decision>),
    Rotation(Box<RotationAction>),
    DestroyVersion(Class, DestroyVersion),
    Update(Class, UpdateObject),
    Kv(KvAction),
    Consul(KeyAction),
    /// Records a read of these secret versions in the log. The caller receives the values once the
    /// entry is applied.
    Read(Vec<(ObjectId, u32)>),
    Batch(Box<Batch>),
}

/// Changes to several secrets, which are applied together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The version indexes that secrets must still have.
    pub expected: BTreeMap<ObjectId, u64>,
    /// No two steps may refer to the same secret, because all are authorized before the first.
    pub steps: Vec<Action>,
}

/// A change to services, tasks or volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceAction {
    Create(ServiceId, Box<ServiceSpec>),
    Update(UpdateService),
    /// Restores a service's previous spec, provided that the service has not changed since the
    /// caller last read it.
    Rollback(ServiceId, Option<u64>),
    Remove(ServiceId),
    /// Applies the scheduler's decisions.
    ChangeTasks(Vec<TaskChange>),
    /// Records a node's reports on its tasks.
    ReportTasks(NodeId, Vec<TaskReport>),
    /// Records what the programs on these nodes hold.
    ReportHolders(Vec<(NodeId, HolderReport)>),
    /// Lets a volume's restarts go on without the holders that are failing.
    SkipFailing(ServiceId),
    /// Ends the attempts to start a volume's stopped holders with this name.
    LeaveStopped(ServiceId, String),
    /// Removes a volume's files from a node that has retained them.
    Evict(ServiceId, NodeId),
    Registration(RegistrationAction),
}

/// A change to a node's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// Adds a node. Its timestamps, version index and Raft ID are set when the action is applied.
    Admit(Box<Node>),
    /// Records a renewed certificate and the key that the node authenticated with.
    Renew(NodeId, Issued, Option<KeyPin>),
    /// Records the description that a manager sends when it joins the cluster or restarts.
    DescribeManager(NodeId, ManagerDescription),
    /// Records the description that a worker sends when it connects, and marks it as reachable.
    Describe(NodeId, Box<WorkerDescription>),
    /// Removes a node's older keys from its record after the node has authenticated with the given
    /// key. The given key must be the node's newest.
    RetireOldKeys(NodeId, KeyPin),
    /// Allows a node to reconnect until the given Unix time, no matter how long ago its certificate
    /// expired.
    Reenroll(NodeId, u64),
    /// Asks a node to rotate its key and certificate, either now or when it next connects.
    RequestRenewal(NodeId),
    /// Changes the Raft membership state (the `RaftPeer`) of the manager with this Raft ID.
    ChangeRaftPeer(NodeId, u64, RaftPeerChange),
    Update(NodeUpdate),
    /// Records an operator's confirmation of a node's self-reported attributes.
    Confirm(NodeId, ConfirmedAttributes),
    /// Removes a node. The flag forces the removal, which is required if the node is still
    /// reachable.
    Remove(NodeId, bool),
    /// Records which nodes the leader can and cannot reach.
    Report(Vec<(NodeId, NodeStatus)>),
}

/// A change to the data key or the unlock key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysAction {
    /// Asks the leader to generate a new data key with an epoch later than the given one.
    WantEpochAfter(Epoch),
    /// Starts sealing new values with the data key of the given epoch.
    UseEpoch(UseEpoch),
    /// Records that no value is sealed under an epoch older than the given one, so every manager
    /// can destroy the older data keys.
    DropEpochsBefore(Epoch),
    /// Stores values re-encrypted under a newer data key. Values that have since changed are
    /// skipped.
    Reseal(Vec<Resealed>),
    /// Starts enabling autolock by storing a pending unlock key, unless autolock is already on.
    /// `None` turns autolock off.
    SetAutolock(Option<Sealed>),
    /// Starts an unlock key rotation by storing a pending key. Rejected if there is no active or
    /// pending key to replace.
    RotateUnlockKey(Sealed),
    /// Activates the pending unlock key. Rejected if the given version is not the pending key's
    /// version.
    ActivateUnlockKey(VersionedUnlockKey),
}

/// A change to the cluster's record or its join tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterAction {
    /// Creates the cluster. Timestamps and version indexes are set when the action is applied.
    Create(Box<CreateCluster>),
    /// Raises the feature level once every member supports it, which allows newer commands to be
    /// proposed.
    RaiseLevel(RaiseLevel),
    /// Makes the given node the only manager after the other managers are permanently lost, and
    /// invalidates their credentials.
    ForceNewCluster(NodeId),
    /// Rotates a default join token.
    RotateToken(Role, Sealed),
    /// Creates a join token in addition to the default ones.
    CreateToken(NewToken),
    /// Revokes a join token so that it admits no more nodes.
    RevokeToken(TokenId),
    /// Changes cluster settings.
    Configure(SettingsChange),
    /// Configures, requests or records a scheduled backup.
    Backup(backups::BackupChange),
    /// Advances a root CA rotation.
    Root(root::RotationStep),
    /// Sets the remote API's root CA if there is none yet, or replaces the current one if the flag
    /// is set.
    SetApiRoot(ApiRoot, bool),
    Webhook(WebhookChange),
    Time(TimeChange),
    Restore(RestoreChange),
}

impl Action {
    /// Returns whether the action only logs a read or the heads of an audit log.
    pub(in crate::state) fn is_only_a_record(&self) -> bool {
        matches!(self, Self::Secret(SecretAction::Read(_)) | Self::Audit(_))
    }

    /// Returns the spec with which the action creates or updates a service or volume.
    pub fn new_spec(&self) -> Option<&ServiceSpec> {
        let Self::Service(
            ServiceAction::Create(_, spec) | ServiceAction::Update(UpdateService { spec, .. }),
        ) = self
        else {
            return None;
        };
        Some(spec)
    }

    /// Returns the version number that the action specifies for each of its
    /// [objects](Self::objects). The list is empty if the action does not specify version numbers.
    pub fn versions(&self) -> Vec<u32> {
        if let Self::Secret(action) = self { action.versions() } else { Vec::new() }
    }

    /// Returns the objects that the action refers to, including those that it creates.
    pub fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Secret(action) => action.objects(),
            Self::Service(action) => action.objects(),
            Self::Case(action) => action.objects(),
            Self::Node(action) => Vec::from_iter(action.node().map(NodeId::object)),
            Self::Cluster(ClusterAction::Create(create_args)) => {
                vec![create_args.cluster.id.object()]
            }
            Self::Cluster(ClusterAction::ForceNewCluster(id)) => vec![id.object()],
            Self::Cluster(ClusterAction::CreateToken(new)) => vec![new.id.object()],
            Self::Cluster(ClusterAction::RevokeToken(id)) => vec![id.object()],
            Self::Cert(CertAction::Renew(id)) => vec![id.object()],
            Self::Cluster(_)
            | Self::Cert(_)
            | Self::Keys(_)
            | Self::Access(_)
            | Self::Acme(_)
            | Self::Audit(_) => Vec::new(),
        }
    }
}

impl SecretAction {
    /// Returns the version numbers that the action names, in the order of its objects. The list is
    /// empty if it names none.
    fn versions(&self) -> Vec<u32> {
        match self {
            Self::Rotate(_, versions) => versions.iter().map(|version| version.number).collect(),
            // Pad each step with 0, which is no version's number, to stay aligned with `objects`.
            Self::Batch(batch) => {
                let padded_versions = |step: &Action| {
                    step.versions().into_iter().chain(repeat(0)).take(step.objects().len())
                };
                batch.steps.iter().flat_map(padded_versions).collect()
            }
            // The copy starts at version 1.
            Self::Copy((_, number), _) => vec![*number, 1],
            Self::Read(versions) => versions.iter().map(|(_, number)| *number).collect(),
            Self::EndCanary(decision) => {
                decision.targets.iter().map(|(_, number)| *number).collect()
            }
            Self::DestroyVersion(_, version) => vec![version.number],
            Self::Kv(KvAction::Put(put)) => vec![put.number],
            Self::Kv(_)
            | Self::Consul(_)
            | Self::Rotation(_)
            | Self::Create(..)
            | Self::Remove(..)
            | Self::Purge(_)
            | Self::Trash(_)
            | Self::Rename(..)
            | Self::Activate(..)
            | Self::Rollback(..)
            | Self::Update(..) => Vec::new(),
        }
    }

    fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Create(_, objects) => objects.iter().map(|object| object.id).collect(),
            Self::Rotate(_, versions) => versions.iter().map(|version| version.id).collect(),
            Self::Activate(_, targets, _) => targets.iter().map(|(id, _)| *id).collect(),
            Self::Rollback(_, ids, _) => ids.clone(),
            Self::Rotation(action) => vec![action.secret()],
            Self::Consul(action) => action.objects(),
            Self::Kv(action) => action.objects(),
            Self::Read(versions) => versions.iter().map(|(id, _)| *id).collect(),
            Self::EndCanary(decision) => decision.targets.iter().map(|(id, _)| *id).collect(),
            Self::Remove(_, id) | Self::Purge(id) | Self::Rename(id, _) => vec![*id],
            Self::Batch(batch) => batch.steps.iter().flat_map(Action::objects).collect(),
            Self::Trash(change) => change.ids.clone(),
            Self::Copy((source, _), copy) => vec![*source, copy.id],
            Self::DestroyVersion(_, version) => vec![version.id],
            Self::Update(_, update) => vec![update.id],
        }
    }
}

impl ServiceAction {
    fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Rollback(id, _)
            | Self::Remove(id)
            | Self::SkipFailing(id)
            | Self::LeaveStopped(id, _) => vec![id.object()],
            Self::Evict(id, node) => vec![id.object(), node.object()],
            // Include the secrets and configs granted to the service, because its tasks can read
            // them without leaving an audit record, either through a template or as in-memory
            // files.
            Self::Create(id, spec) | Self::Update(UpdateService { id, spec, .. }) => {
                let granted = spec.task.grants.iter().map(|grant| grant.object);
                [id.object()].into_iter().chain(granted).collect()
            }
            // List only killed tasks. A kill is the only task change that a user can request.
            Self::ChangeTasks(changes) => {
                changes.iter().filter_map(TaskChange::killed_task).collect()
            }
            Self::ReportTasks(..) | Self::ReportHolders(_) | Self::Registration(_) => Vec::new(),
        }
    }
}

impl NodeAction {
    pub(in crate::state) fn node(&self) -> Option<NodeId> {
        match self {
            Self::Admit(node) => Some(node.id),
            Self::Update(update) => Some(update.id),
            Self::Renew(id, ..)
            | Self::RetireOldKeys(id, _)
            | Self::Reenroll(id, _)
            | Self::RequestRenewal(id)
            | Self::ChangeRaftPeer(id, ..)
            | Self::DescribeManager(id, _)
            | Self::Describe(id, _)
            | Self::Confirm(id, _)
            | Self::Remove(id, _) => Some(*id),
            Self::Report(_) => None,
        }
    }
}

impl TaskChange {
    fn killed_task(&self) -> Option<ObjectId> {
        if let Self::Desire(id, TaskState::KILL) = self { Some(id.object()) } else { None }
    }
}
