//! The results of commands.

use crate::access::AccessRefusal;
use crate::audit::ClusterAction;
use crate::audit::attribution::Attribution;
use crate::cluster::join_token::JoinTokenStatus;
use crate::cluster::root::RootRefusal;
use crate::id::{NodeId, ObjectId, TokenId};
use crate::name::SecretName;
use crate::secret::VersionRef;
use crate::service::volume::VOLUME_PREFIX;
use crate::state::event::Event;
use crate::state::object_kind::ObjectKind;
use crate::state::table::LookupError;
use crate::words::quoted;

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub outcome: Outcome,
    pub events: Vec<Event>,
    /// Details about the caller for the audit log, taken from the state before the command was
    /// applied.
    pub attribution: Option<Attribution>,
    /// The kind of the audit record, in case the command has no caller.
    pub audit_kind: Option<ClusterAction>,
}

/// The outcome of a command, which is identical on all managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Created(Vec<ObjectId>),
    /// The rotated objects and their new version numbers, in command order.
    Rotated(Vec<(ObjectId, u32)>),
    RolledBack(Vec<RolledBack>),
    Refused(Refusal),
}

/// The effect of a rollback on one secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolledBack {
    pub id: ObjectId,
    pub from: u32,
    pub to: u32,
    /// Whether the rollback aborted a canary. If so, only the canary tasks had version `from`, and
    /// the current version (`to`) did not change.
    pub was_canary: bool,
}

/// The reason that a command was rejected. Messages match Swarm's where Swarm has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "This node is already part of a cluster. Use \"coffer cluster leave\" to leave this cluster and join another one."
    )]
    ClusterExists,
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("{kind} {name} already exists")]
    NameTaken { kind: ObjectKind, name: String },
    #[error("{kind} {reference} not found")]
    NotFound { kind: ObjectKind, reference: String },
    #[error("{kind} {reference} is ambiguous ({matches} matches found)")]
    Ambiguous { kind: ObjectKind, reference: String, matches: usize },
    /// Hostnames are self-reported, so a node whose hostname resembles another node's name or ID
    /// must not be mistaken for that node.
    #[error("node {reference} is ambiguous: it matches {}. Use the node's ID instead", .nodes.join(" and "))]
    AmbiguousNode { reference: String, nodes: Vec<String> },
    #[error("only root may {what}")]
    RootOnly { what: String },
    #[error("{kind} '{name}' is in use by {}", list_users(.services))]
    InUse { kind: ObjectKind, name: SecretName, services: Vec<String> },
    #[error(
        "cannot change {kind} '{name}': {reason}, which would break {}. Change or remove the grants first",
        list_users(.services)
    )]
    BreaksGrants { kind: ObjectKind, name: SecretName, reason: String, services: Vec<String> },
    #[error("{}: {}", if .names.len() == 1 { "secret not found" } else { "secrets not found" }, .names.join(", "))]
    GrantedSecretsMissing { names: Vec<String> },
    #[error("{}: {}", if .names.len() == 1 { "config not found" } else { "configs not found" }, .names.join(", "))]
    GrantedConfigsMissing { names: Vec<String> },
    #[error("renaming services is not supported: the name must remain '{name}'")]
    NoRename { name: String },
    #[error("service {name} does not have a previous spec")]
    NoPreviousSpec { name: String },
    #[error("update out of sequence")]
    OutOfSequence,
    /// The value was sealed before the data key was rotated. The manager seals it again and
    /// retries, so callers do not see this error.
    #[error("the data key was rotated during the request")]
    OldKey,
    /// A concurrent rotation already used the version number that this value was sealed with. Many
    /// other commands also use this to mean "retry", when the state changed after they were built.
    /// The manager retries as for `OldKey`, unless the caller asked for conflicts to be reported.
    #[error("too many concurrent rotations: try again later")]
    NumberTaken,
    #[error("{kind} '{name}' has no version {version}; see: coffer {kind} versions {}", quoted(.name))]
    NoVersion { kind: ObjectKind, name: SecretName, version: VersionRef },
    #[error("{kind} '{name}' has no previous version to roll back to")]
    NoPrevious { kind: ObjectKind, name: SecretName },
    #[error("version {number} of {kind} '{name}' is {reason}")]
    VersionNeeded { kind: ObjectKind, name: SecretName, number: u32, reason: String },
    #[error(
        "version {number} of {kind} '{name}' is held by {}. Wait until the tasks switch to another version, or destroy it with --force (they keep their copy)",
        format_holders(.holders, *.others)
    )]
    VersionHeld {
        kind: ObjectKind,
        name: SecretName,
        number: u32,
        holders: Vec<HolderName>,
        /// The number of additional services that are not listed.
        others: u64,
    },
    #[error("{kind} '{name}' already has the maximum number of version labels")]
    TooManyLabels { kind: ObjectKind, name: SecretName },
    #[error("{kind} '{name}' appears more than once in the request")]
    NamedTwice { kind: ObjectKind, name: SecretName },
    #[error("attempting to demote the last manager of the cluster")]
    LastManager,
    #[error("can't remove member from the raft: this would result in a loss of quorum")]
    QuorumLoss,
    #[error(
        "node {id} is still being demoted: promote it once that has finished (see: coffer status)"
    )]
    DemotionInProgress { id: NodeId },
    #[error("key {key} doesn't exist in node's labels")]
    NoLabel { key: String },
    #[error(
        "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
    )]
    NodeIsManager { id: NodeId },
    #[error("node {id} is not down and can't be removed")]
    NodeIsNotDown { id: NodeId },
    #[error(
        "node {id} is a Docker Engine and can only be a worker: a manager must run cofferd and join with the token from 'coffer cluster join-token manager'"
    )]
    NodeIsEngine { id: NodeId },
    #[error(
        "too many nodes: the limit for this role is {max}. Remove unused nodes with 'coffer node rm'. If you do not recognize them, rotate the token first: coffer cluster join-token --rotate worker"
    )]
    TooManyNodes { max: usize },
    /// The node's role changed while its certificate was being issued. The node retries.
    #[error("the role of node {id} changed during the request")]
    RoleChanged { id: NodeId },
    /// A renewal with a newer key was applied first. The node retries with its current key.
    #[error(
        "node {id} authenticated with a key that is no longer in its record. If its files were restored from an older copy, run 'coffer cluster leave --force' on it and join again (coffer node reenroll {id})"
    )]
    KeyRetired { id: NodeId },
    #[error("the key in the certificate request belongs to another node")]
    KeyTaken,
    /// The join token has expired, is used up or was revoked. A caller that presents it gets the
    /// same response as for an unknown token.
    #[error("join token {id} is {status}")]
    TokenInvalid { id: TokenId, status: JoinTokenStatus },
    #[error("the cluster already has the maximum of {max} join tokens: revoke some first")]
    TooManyTokens { max: usize },
    #[error(
        "the manager join token is being rotated because a manager left: run \"coffer cluster join-token manager\" to get the new one"
    )]
    TokenChanges,
    #[error(transparent)]
    Root(#[from] RootRefusal),
    #[error(transparent)]
    Access(#[from] AccessRefusal),
}

/// A service whose tasks hold a version, with the number of such tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderName {
    /// The service's name, or its ID if it has been removed.
    pub service: String,
    pub tasks: u64,
}

/// Lists volumes, and then services in Swarm's words.
fn list_users(names: &[String]) -> String {
    let (mut parts, services): (Vec<_>, Vec<_>) =
        names.iter().cloned().partition(|name| name.starts_with(VOLUME_PREFIX));
    if !services.is_empty() {
        let noun = if services.len() == 1 { "service" } else { "services" };
        parts.push(format!("the following {noun}: {}", services.join(", ")));
    }
    parts.join(", ")
}

/// Formats holders as, for example, `3 tasks: api (1), web (2)`.
fn format_holders(holders: &[HolderName], others: u64) -> String {
    let tasks = holders.iter().map(|holder| holder.tasks).fold(0, u64::saturating_add);
    let list = holders.iter().map(|HolderName { service, tasks }| format!("{service} ({tasks})"));
    let list = list.collect::<Vec<_>>().join(", ");
    match (tasks, others) {
        (1, 0) => format!("1 task: {list}"),
        (_, 0) => format!("{tasks} tasks: {list}"),
        (_, others) => format!("{tasks} tasks of {list}, and by {others} more services"),
    }
}

impl Refusal {
    /// Returns whether this rejection is temporary, so that the manager should seal the values
    /// again and propose the request again.
    pub fn needs_reseal(&self) -> bool {
        matches!(self, Self::OldKey | Self::NumberTaken)
    }

    /// Builds the error for a reference that matches no object or more than one.
    pub fn lookup(kind: impl Into<ObjectKind>, reference: &str, error: LookupError) -> Self {
        let kind = kind.into();
        let reference = reference.to_owned();
        match error {
            LookupError::NotFound => Self::NotFound { kind, reference },
            LookupError::Ambiguous(matches) => Self::Ambiguous { kind, reference, matches },
        }
    }
}
