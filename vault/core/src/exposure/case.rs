//! Cases, their items, and who may see them.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;

use super::Fingerprint;
use crate::access::{IdentityName, Kind, Permissions, RequiredPermission, Verb, WordError, words};
use crate::id::{NodeId, ObjectId};
use crate::time::Timestamp;

/// Ends the key of a secret's item for duplicates, which fewer callers may see.
pub(crate) const DUPLICATE_SUFFIX: &str = "=";
/// Ends the key of its item for the versions that count only until a restore's gap is accepted.
pub(crate) const GAP_SUFFIX: &str = "?";

/// The subject of a report or a case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A person, a program or a group.
    Identity(IdentityName),
    /// An access token's ID, and its identity.
    Token(Arc<str>, IdentityName),
    Node(NodeId),
    /// One leaked version of a secret.
    Version(ObjectId, u32),
}

/// The work that follows a leak. The leader keeps its items up to date until all are closed.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    pub number: u64,
    pub subject: Subject,
    /// The subject as commands accept it, such as `node:web-1`.
    pub title: String,
    /// Access that ended before this time does not count.
    pub since: Timestamp,
    pub opened: Arc<Signature>,
    /// The index of the log entry that cut the subject's access.
    pub index: u64,
    /// Whether a caller with limited permissions opened it for a version.
    pub is_by_team: bool,
    pub closed_at: Option<Timestamp>,
    pub items: Items,
}

/// A case's items, by their keys.
pub type Items = OrdMap<Arc<str>, Arc<Item>>;

/// The author, time and reason of a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// An identity or `root`. Empty if Coffer did it.
    pub by: String,
    pub at: Timestamp,
    pub note: String,
}

/// Something that the subject had or left behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Identifies the item within its case. A secret's key starts with its ID.
    pub key: Arc<str>,
    pub kind: ItemKind,
    /// The name or pattern over which a caller needs permissions. For a secret, this is its name.
    pub scope: Arc<str>,
    pub reason: Arc<Reason>,
    /// The exposed versions and their exposed parts, both sorted.
    pub versions: Vec<u32>,
    pub fingerprints: Vec<Fingerprint>,
    pub state: ItemState,
    /// Set if `state` is closed.
    pub closed: Option<Arc<Signature>>,
    /// The number of rounds that the case may still start, once someone has asked for them.
    pub rounds_left: Option<u32>,
    /// Whether those rounds go on without holders that are late.
    pub is_forced: bool,
    /// The log index of its last change, or 0 if it is not stored.
    pub index: u64,
}

words!(
    /// A `duplicate` is a secret that merely has the same value as an exposed one. A `creation`
    /// is a credential, permission or workload from the subject, and a `key` belongs to the
    /// cluster.
    ItemKind, "kind": Access "access", Gap "gap", Creation "creation", Key "key", Config "config",
    Certificates "certificates", Secret "secret", Duplicate "duplicate"
);

words!(
    /// An item's progress. A secret is `exposed` while an exposed version is current, `held` while
    /// one is granted or held, and then `replaced`. The states from `disabled` onward are closed.
    ItemState, "state": Exposed "exposed", Active "active", Frozen "frozen", Held "held",
    Replaced "replaced", Disabled "disabled", Removed "removed", Confirmed "confirmed",
    Accepted "accepted", Adopted "adopted"
);

words!(
    /// The parts of the cluster that a manager or an admin has, in the order in which to replace or
    /// review them.
    ClusterKey, "key": RootCa "root-ca", ManagerToken "manager-token", WorkerToken "worker-token",
    Nodes "nodes", DataKey "data-key", UnlockKey "unlock-key", ApiRoot "api-root",
    WorkloadCa "workload-ca", Webhook "webhook", Settings "settings"
);

/// Why an item is listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    pub text: String,
    /// The objects that the text reveals.
    pub mentions: Vec<(Kind, String)>,
    /// Whether the item is listed only because of a restore.
    pub is_gap: bool,
    /// Whether the text admits that the value may not have been exposed.
    pub is_unsure: bool,
}

/// A change to a case, which is identified by its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaseAction {
    /// Cuts the subject's access, and freezes what it created.
    Open {
        subject: Subject,
        since: Timestamp,
        note: String,
    },
    /// Stores items that a manager has computed, except those that have changed since.
    Record(u64, Vec<Item>),
    /// Closes items as confirmed or accepted.
    Settle {
        case: u64,
        keys: Vec<String>,
        is_accepted: bool,
        note: String,
    },
    /// Takes back a confirmation or an acceptance, even if the case has closed.
    Reopen(u64, String),
    /// Makes the caller the author of something that the subject created.
    Adopt(u64, String),
    /// Asks for the rounds that disable an item's versions.
    Rotate {
        case: u64,
        key: String,
        is_forced: bool,
    },
    /// Starts or forces one of those rounds.
    StartRound(u64, String),
    /// Closes the case, if all of its items are closed.
    Close(u64),
    Remove(u64),
    AcceptGap(String),
}

impl CaseAction {
    /// Returns the secrets and nodes that the audit record names.
    pub(crate) fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Open { subject: Subject::Node(id), .. } => vec![id.object()],
            Self::Open { subject: Subject::Version(id, _), .. } => vec![*id],
            Self::Settle { keys, .. } => keys.iter().filter_map(|key| secret_in(key)).collect(),
            Self::Reopen(_, key) | Self::Rotate { key, .. } | Self::StartRound(_, key) => {
                Vec::from_iter(secret_in(key))
            }
            Self::Open { .. }
            | Self::Record(..)
            | Self::Adopt(..)
            | Self::Close(_)
            | Self::Remove(_)
            | Self::AcceptGap(_) => Vec::new(),
        }
    }
}

impl Subject {
    pub fn identity(&self) -> Option<&IdentityName> {
        if let Self::Identity(name) | Self::Token(_, name) = self { Some(name) } else { None }
    }

    /// Returns the kind of object whose permissions guard the items. A person's items reveal
    /// bindings.
    pub fn guard(&self) -> Kind {
        if self.identity().is_some() { Kind::Access } else { Kind::Secret }
    }

    /// Returns the permissions that are needed to see (`See`) or close (`Write`) an item.
    pub(crate) fn permissions_over(
        &self,
        verb: Verb,
        item: &Item,
    ) -> impl Iterator<Item = RequiredPermission> {
        let is_cluster_wide = verb == Verb::Write && &*item.scope == "*";
        let kind = if is_cluster_wide { Kind::Access } else { self.guard() };
        let comparison = (item.kind == ItemKind::Duplicate)
            .then(|| RequiredPermission::on_all(Verb::Read, Kind::Secret));
        [RequiredPermission::new(verb, kind, Arc::clone(&item.scope))].into_iter().chain(comparison)
    }
}

impl Signature {
    pub(crate) fn of_coffer(at: Timestamp, note: &str) -> Arc<Self> {
        Arc::new(Self { by: String::new(), at, note: note.to_owned() })
    }
}

impl ItemState {
    /// Returns whether a person has confirmed or accepted the item.
    pub fn is_settled(self) -> bool {
        matches!(self, Self::Confirmed | Self::Accepted)
    }

    pub fn is_closed(self) -> bool {
        self >= Self::Disabled
    }
}

impl Item {
    pub(crate) fn new(key: &str, kind: ItemKind, scope: Arc<str>, reason: Arc<Reason>) -> Self {
        Self {
            key: key.into(),
            kind,
            scope,
            reason,
            versions: Vec::new(),
            fingerprints: Vec::new(),
            state: ItemState::Exposed,
            closed: None,
            rounds_left: None,
            is_forced: false,
            index: 0,
        }
    }

    /// Returns the keys that a secret's items can have.
    pub(crate) fn keys_of(id: ObjectId) -> [String; 3] {
        ["", DUPLICATE_SUFFIX, GAP_SUFFIX].map(|suffix| [id.as_str(), suffix].concat())
    }

    /// Returns whether a part of a new version brings an exposed value back. A short field, such as
    /// a log level, often returns by chance.
    pub(crate) fn returns_with(&self, part: Fingerprint) -> bool {
        (part.is_whole() || part.is_portable()) && self.fingerprints.binary_search(&part).is_ok()
    }

    pub fn is_secret(&self) -> bool {
        self.kind >= ItemKind::Secret
    }

    pub fn secret(&self) -> Option<ObjectId> {
        secret_in(&self.key)
    }

    /// Returns the name by which people refer to the item.
    pub fn name(&self) -> &str {
        if self.is_secret() { &self.scope } else { &self.key }
    }
}

impl Reason {
    pub(crate) fn plain(text: impl Into<String>) -> Arc<Self> {
        Arc::new(Self { text: text.into(), ..Self::default() })
    }
}

impl Permissions {
    pub fn may_see_item(&self, subject: &Subject, item: &Item) -> bool {
        self.is_root()
            || subject
                .permissions_over(Verb::See, item)
                .all(|need| self.binding_for(&need).is_some())
    }

    /// Returns whether the caller may know that a case exists.
    pub fn may_see_case(&self, case: &Case) -> bool {
        self.may(Verb::See, case.subject.guard(), "*")
            || case.items.values().any(|item| self.may_see_item(&case.subject, item))
    }

    /// Returns a case's title. A leaked version may have a copy in a team that cannot see its name.
    pub fn case_title<'a>(&self, case: &'a Case) -> &'a str {
        let secret =
            case.title.rsplit_once('@').filter(|_| matches!(case.subject, Subject::Version(..)));
        if secret.is_none_or(|(name, _)| self.may(Verb::See, Kind::Secret, name)) {
            &case.title
        } else {
            "another team's secret"
        }
    }

    pub fn reason_text<'a>(&self, reason: &'a Reason) -> &'a str {
        if reason.mentions.iter().all(|(kind, name)| self.may(Verb::See, *kind, name)) {
            &reason.text
        } else {
            "through a binding, workload or secret that is hidden from you"
        }
    }
}

/// Returns whether a pattern is an item's name, one of its folders, or a prefix followed by `*`.
pub fn matches_item(pattern: &str, name: &str) -> bool {
    name == pattern
        || pattern.ends_with(['*', '/']) && name.starts_with(pattern.trim_end_matches('*'))
}

fn secret_in(key: &str) -> Option<ObjectId> {
    ObjectId::parse(key.trim_end_matches(DUPLICATE_SUFFIX).trim_end_matches(GAP_SUFFIX)).ok()
}
