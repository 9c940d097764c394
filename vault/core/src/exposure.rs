//! Which values a person, token or node could have obtained, and the cases that replace them.
//!
//! `links` remembers when a party had access to what, and `sightings` where each value has been. A
//! value is exposed if the two overlap. Neither depends on the audit log or on what a node reports.

mod case;
mod fingerprint;
mod links;
mod sightings;
mod span;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

pub use case::{
    Case, CaseAction, ClusterKey, Item, ItemKind, ItemState, Items, Reason, Signature, Subject,
    matches_item,
};
pub(crate) use case::{DUPLICATE_SUFFIX, GAP_SUFFIX};
pub use fingerprint::{Fingerprint, fingerprints};
pub use links::{Ledger, Link, Links, Party, Target, Workload};
pub use sightings::{Sighting, Sightings, Tenure};
pub use span::Span;

use crate::id::{NodeId, ObjectId, ServiceId, TokenId};
use crate::secret::VersionRef;
use crate::time::Timestamp;

/// The part of the replicated state that exposure reports and cases need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Exposure {
    pub links: Links,
    pub sightings: Sightings,
    pub removed_nodes: OrdMap<NodeId, RemovedNode>,
    /// The tokens that each present or removed node has joined with. `None` is a default token.
    pub join_tokens: OrdMap<NodeId, BTreeSet<Option<TokenId>>>,
    pub gap: Option<Arc<RestoreGap>>,
    /// When each of the cluster's keys was last replaced in a way that shuts out a thief.
    pub replaced_keys: OrdMap<ClusterKey, Timestamp>,
    pub cases: OrdMap<u64, Case>,
    /// The number of the newest case, even if it has been removed.
    pub last_case: u64,
    pub frozen: OrdMap<ServiceId, Arc<Freeze>>,
}

/// A former node, which an operator can still refer to by its host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedNode {
    pub hostname: String,
    pub at: Timestamp,
    /// Whether it was removed by force after it had received secrets, and has had no case since.
    pub is_suspect: bool,
}

/// The period between a backup and its restore, about which the cluster knows nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreGap {
    /// It ends with the restored cluster's first log entry.
    pub span: Span,
    pub acceptance: Option<Arc<Signature>>,
}

/// The versions that a service or volume keeps until someone adopts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freeze {
    pub cases: BTreeSet<u64>,
    pub versions: BTreeMap<(ObjectId, VersionRef), u32>,
}

impl Exposure {
    pub fn open_cases(&self) -> impl Iterator<Item = &Case> {
        self.cases.values().filter(|case| case.closed_at.is_none())
    }

    /// Returns a subject's newest case.
    pub fn case_of(&self, subject: &Subject) -> Option<&Case> {
        self.cases.values().rfind(|case| case.subject == *subject)
    }
}

impl RestoreGap {
    pub fn describe(&self) -> String {
        format!(
            "the cluster was restored from a backup, and does not know what happened {}",
            self.span
        )
    }
}
