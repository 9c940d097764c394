//! The results of commands.

use crate::access::AccessRefusal;
use crate::audit::attribution::Attribution;
use crate::cluster::join_token::Standing;
use crate::cluster::root::RootRefusal;
use crate::id::{NodeId, ObjectId, TokenId};
use crate::name::SecretName;
use crate::secret::VersionRef;
use crate::state::event::Event;
use crate::state::object_kind::ObjectKind;
use crate::state::table::LookupError;

/// What applying a command gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    pub outcome: Outcome,
    pub events: Vec<Event>,
    /// What the audit keeps of its author, as things stood before it.
    pub attribution: Option<Attribution>,
}

/// What came of a command. Equal on all managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Created(Vec<ObjectId>),
    /// What got a version, and its number, in the order of the command.
    Rotated(Vec<(ObjectId, u32)>),
    RolledBack(Vec<RolledBack>),
    Refused(Refusal),
}

/// The effect of a rollback on one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolledBack {
    pub id: ObjectId,
    pub from: u32,
    pub to: u32,
    /// Set if only a canary had `from`, and `to` was current all along.
    pub was_canary: bool,
}

/// A lawful no. The texts are Swarm's where Swarm has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "This node is already part of a swarm. Use \"coffer swarm leave\" to leave this swarm and join another one."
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
    /// A host name is a node's own word: one that is like another node's name or ID must not be taken for it.
    #[error("node {reference} is ambiguous: it fits {}. Use the ID of the one that is meant", .nodes.join(" and "))]
    NodesAlike { reference: String, nodes: Vec<String> },
    #[error("only root may {what}")]
    RootOnly { what: String },
    #[error("{kind} '{name}' is in use by the following {}: {}", services_word(.services), .services.join(", "))]
    InUse { kind: ObjectKind, name: SecretName, services: Vec<String> },
    #[error("{}: {}", if .names.len() == 1 { "secret not found" } else { "secrets not found" }, .names.join(", "))]
    GrantedSecretsMissing { names: Vec<String> },
    #[error("{}: {}", if .names.len() == 1 { "config not found" } else { "configs not found" }, .names.join(", "))]
    GrantedConfigsMissing { names: Vec<String> },
    #[error("renaming services is not supported: '{name}' stays '{name}'")]
    NoRename { name: String },
    #[error("service {name} does not have a previous spec")]
    NoPreviousSpec { name: String },
    #[error("update out of sequence")]
    OutOfSequence,
    /// Sealed before the data key was rotated. The manager seals again; nobody else sees this.
    #[error("the data key was rotated meanwhile")]
    OldKey,
    /// Another rotation took the number that a version was sealed for. As above, unless the caller wanted
    /// to be told.
    #[error("another version came first, again and again: try it later")]
    NumberTaken,
    #[error("{kind} '{name}' has no version {version}; see: coffer {kind} versions {name}")]
    NoVersion { kind: ObjectKind, name: SecretName, version: VersionRef },
    #[error("{kind} '{name}' has no previous version to go back to")]
    NoPrevious { kind: ObjectKind, name: SecretName },
    #[error("version {number} of {kind} '{name}' is {why}")]
    VersionNeeded { kind: ObjectKind, name: SecretName, number: u32, why: String },
    #[error(
        "version {number} of {kind} '{name}' is held by {}. Wait until they have switched, or destroy it with --force: they keep what they have",
        holders_words(.holders, *.others)
    )]
    VersionHeld {
        kind: ObjectKind,
        name: SecretName,
        number: u32,
        holders: Vec<HolderName>,
        /// Services that are not named here.
        others: u64,
    },
    #[error("{kind} '{name}' has as many version labels as are kept")]
    LabelsTooMany { kind: ObjectKind, name: SecretName },
    #[error("{kind} '{name}' is named twice in one request")]
    NamedTwice { kind: ObjectKind, name: SecretName },
    #[error("attempting to demote the last manager of the swarm")]
    LastManager,
    #[error("can't remove member from the raft: this would result in a loss of quorum")]
    QuorumLoss,
    #[error(
        "node {id} is still being demoted: promote it once that has finished (see: coffer status)"
    )]
    DemotionUnderWay { id: NodeId },
    #[error("key {key} doesn't exist in node's labels")]
    NoLabel { key: String },
    #[error(
        "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
    )]
    NodeIsManager { id: NodeId },
    #[error("node {id} is not down and can't be removed")]
    NodeIsNotDown { id: NodeId },
    #[error(
        "node {id} is a Docker Engine, which is a worker here and nothing else: a manager runs cofferd, and joins with the token that 'coffer swarm join-token manager' shows"
    )]
    NodeIsEngine { id: NodeId },
    #[error(
        "no place for another node: at most {max} are admitted for this role. Remove nodes that are gone: coffer node rm. If you do not know them, rotate the token first: coffer swarm join-token --rotate worker"
    )]
    NodesTooMany { max: usize },
    /// The node's role was changed while its certificate was made: it asks again.
    #[error("the role of node {id} changed meanwhile")]
    RoleChanged { id: NodeId },
    /// A renewal with a newer key came first: the node asks again with the key that it has now.
    #[error(
        "the key that node {id} proved itself with is not in its record any more. If its files are an older copy: coffer swarm leave --force there, then join again (coffer node reenroll {id})"
    )]
    KeyEnded { id: NodeId },
    #[error("the key of the certificate request is another node's")]
    KeyTaken,
    /// Whoever shows it is told no more than of a token that never was.
    #[error("join token {id} is {standing}")]
    TokenWorthless { id: TokenId, standing: Standing },
    #[error("the swarm has as many join tokens as it may have: {max}; revoke some")]
    TokensTooMany { max: usize },
    #[error(
        "the managers' join token is being changed, because a manager went: see \"coffer swarm join-token manager\" for the new one"
    )]
    TokenChanges,
    #[error(transparent)]
    Root(#[from] RootRefusal),
    #[error(transparent)]
    Access(#[from] AccessRefusal),
}

/// A service of which tasks hold a version, and how many do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderName {
    /// Its ID once it has no name any more.
    pub service: String,
    pub tasks: u64,
}

fn services_word(services: &[String]) -> &'static str {
    if services.len() == 1 { "service" } else { "services" }
}

/// `3 tasks: api (1), web (2)`.
fn holders_words(holders: &[HolderName], others: u64) -> String {
    let tasks = holders.iter().map(|holder| holder.tasks).fold(0, u64::saturating_add);
    let named = holders.iter().map(|HolderName { service, tasks }| format!("{service} ({tasks})"));
    let named = named.collect::<Vec<_>>().join(", ");
    match (tasks, others) {
        (1, 0) => format!("1 task: {named}"),
        (_, 0) => format!("{tasks} tasks: {named}"),
        (_, others) => format!("{tasks} tasks of {named}, and by {others} services more"),
    }
}

impl Refusal {
    /// Whether the same request is sealed and sent again: it has no answer yet.
    pub fn is_sealed_too_late(&self) -> bool {
        matches!(self, Self::OldKey | Self::NumberTaken)
    }

    /// A reference that names no single object.
    pub fn lookup(kind: impl Into<ObjectKind>, reference: &str, failed: LookupError) -> Self {
        let (kind, reference) = (kind.into(), reference.to_owned());
        match failed {
            LookupError::NotFound => Self::NotFound { kind, reference },
            LookupError::Ambiguous(matches) => Self::Ambiguous { kind, reference, matches },
        }
    }
}
