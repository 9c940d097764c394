//! The access request types that are stored in the Raft log and the state. The `approval` module
//! defines who may open and close requests.

use super::identity::Binding;
use super::names::{IdentityName, Names};
use super::role::Role;
use crate::audit::attribution::Note;
use crate::id::ObjectId;
use crate::time::{Timestamp, format_duration};

const SECOND_NS: u64 = 1_000_000_000;

/// A grant that an identity requests for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedGrant {
    pub identity: IdentityName,
    pub role: Role,
    pub names: Names,
    /// The grant's duration, starting when it is approved.
    pub duration_secs: u64,
    pub reason: Note,
}

/// A stored access request. It is kept for an hour, even if it is closed sooner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRequest {
    pub id: ObjectId,
    /// The requester's ID, so that a later identity with the same name does not inherit the
    /// request.
    pub requester: ObjectId,
    pub grant: RequestedGrant,
    pub until: Timestamp,
    pub decision: Option<Decision>,
}

/// The decision that closed a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub verdict: Verdict,
    /// The identity that closed the request, or `None` if the caller had no identity, such as root.
    pub decided_by: Option<IdentityName>,
}

/// The ways to close a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Approved,
    Denied,
    Withdrawn,
}

/// A change to a request. Requests can be opened and closed, but never edited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestChange {
    Open(ObjectId, RequestedGrant),
    Close(ObjectId, Decision),
}

impl RequestedGrant {
    /// Returns the binding that approving the request now would create.
    pub fn binding(&self, now: Timestamp) -> Binding {
        let until = now.plus(self.duration_secs.saturating_mul(SECOND_NS));
        Binding {
            identity: self.identity.clone(),
            role: self.role,
            names: self.names.clone(),
            until,
        }
    }

    /// Formats the request as the arguments of `coffer access grant`.
    pub(super) fn as_grant(&self) -> String {
        let Self { identity, role, names, duration_secs, .. } = self;
        format!("{identity} {role} '{names}' --for {}", format_duration(*duration_secs))
    }
}

impl Verdict {
    /// Returns the verdict's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Approved => "approved",
            Self::Denied => "denied",
            Self::Withdrawn => "withdrawn",
        }
    }
}

impl std::fmt::Display for RequestChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Open(id, _) => write!(f, "request {id}"),
            Self::Close(id, decision) => write!(f, "request {id} {}", decision.verdict.as_str()),
        }
    }
}
