//! Requests for a binding, as the log and the state have them. `approval` has their rules.

use super::identity::Binding;
use super::names::{Names, SubjectName};
use super::role::Role;
use crate::audit::attribution::Note;
use crate::id::ObjectId;
use crate::time::{Timestamp, lifetime};

const SECOND_NS: u64 = 1_000_000_000;

/// What an identity asks for, for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub subject: SubjectName,
    pub role: Role,
    pub names: Names,
    /// Counted from the approval.
    pub lasts_secs: u64,
    pub reason: Note,
}

/// A request as the cluster keeps it: until its hour is over, also if it was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRequest {
    pub id: ObjectId,
    /// The identity's ID: a later one of the same name has asked for nothing.
    pub requester: ObjectId,
    pub wanted: Wanted,
    pub until: Timestamp,
    pub decision: Option<Decision>,
}

/// How a request was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub verdict: Verdict,
    /// Nothing for a caller without an identity, such as root.
    pub by: Option<SubjectName>,
}

/// The ways to close a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Approved,
    Denied,
    Withdrawn,
}

/// One change of a request. There is none that edits it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestStep {
    Open(ObjectId, Wanted),
    Close(ObjectId, Decision),
}

impl Wanted {
    /// The binding that an approval at this moment makes.
    pub fn binding(&self, now: Timestamp) -> Binding {
        let until = now.plus(self.lasts_secs.saturating_mul(SECOND_NS));
        Binding { subject: self.subject.clone(), role: self.role, names: self.names.clone(), until }
    }

    /// As it is typed behind `coffer access grant`.
    pub(super) fn as_grant(&self) -> String {
        let Self { subject, role, names, lasts_secs, .. } = self;
        format!("{subject} {role} '{names}' --for {}", lifetime(*lasts_secs))
    }
}

impl Verdict {
    /// The word.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Approved => "approved",
            Self::Denied => "denied",
            Self::Withdrawn => "withdrawn",
        }
    }
}

impl std::fmt::Display for RequestStep {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Open(id, _) => write!(out, "request {id}"),
            Self::Close(id, decision) => write!(out, "request {id} {}", decision.verdict.as_str()),
        }
    }
}
