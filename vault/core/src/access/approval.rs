//! The rules for access requests. Approving a request creates a time-limited grant, so the approver
//! needs the same rights as for creating that grant directly. This module adds two checks: the
//! approver must not be the requester, and the grant must match the request.

use std::ops::Bound::{Excluded, Unbounded};

use super::identity::{Binding, Identity, Login};
use super::names::SubjectName;
use super::policy::Policy;
use super::policy_change::PolicyChange;
use super::refusal::{AccessRefusal, RefusalKind};
use super::request::{AccessRequest, Decision, RequestChange, RequestedGrant, Verdict};
use super::rights::{RequiredRight, Rights};
use super::role::{Kind, Verb};
use crate::audit::attribution::Note;
use crate::id::ObjectId;
use crate::limits::{
    ACCESS_REQUEST_NS, ACCESS_REQUESTS_MAX, IDENTITY_REQUESTS_MAX, REASON_BYTES_MAX,
    REQUESTED_DAYS_MAX,
};
use crate::time::Timestamp;

impl RequestedGrant {
    fn is_within(&self, rights: &Rights, now: Timestamp) -> bool {
        rights.binding_for(&RequiredRight::to_grant(&self.binding(now))).is_some()
    }
}

impl Policy {
    /// Returns all stored requests, including expired ones.
    pub fn requests(&self) -> impl Iterator<Item = &AccessRequest> {
        self.requests.values()
    }

    /// Adds a request, or replaces the one with the same ID.
    pub fn put_request(&mut self, request: AccessRequest) {
        self.requests.insert(request.id, request);
    }

    /// Returns the access requests from the last hour that a caller may see, ordered by ID. A
    /// caller can see its own requests, and requests for any names on which it may view bindings.
    pub fn requests_for<'a>(
        &'a self,
        rights: &'a Rights,
        after: Option<ObjectId>,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a AccessRequest> {
        let behind = self.requests.range((after.map_or(Unbounded, Excluded), Unbounded));
        behind.map(|(_, one)| one).filter(move |one| {
            let is_seen = rights.identity().is_some_and(|own| own.id == one.requester)
                || rights.may(Verb::See, Kind::Access, one.wanted.names.as_str());
            is_seen && self.requester(one, now).is_some()
        })
    }

    /// Returns up to `limit` identities that could approve a request now.
    pub fn approvers(
        &self,
        wanted: &RequestedGrant,
        now: Timestamp,
        limit: usize,
    ) -> Vec<SubjectName> {
        let need = RequiredRight::to_grant(&wanted.binding(now));
        let holders = self.holders(&need, now).map(|holder| holder.subject);
        holders.filter(|name| !name.is_built_in() && *name != wanted.subject).take(limit).collect()
    }

    /// Returns the policy that would result from approving a request now. If the requester already
    /// has the same binding with a later expiry, that binding is left unchanged.
    pub fn with_approved(
        &self,
        wanted: &RequestedGrant,
        now: Timestamp,
    ) -> Result<Self, AccessRefusal> {
        let mut next = self.clone();
        let binding = wanted.binding(now);
        if !self.outlasts(&binding) {
            next.grant(&binding, now)?;
        }
        Ok(next)
    }

    pub(super) fn needs_of_request(
        &self,
        step: &RequestChange,
        now: Timestamp,
    ) -> Vec<RequiredRight> {
        let RequestChange::Close(id, decision) = step else { return Vec::new() };
        let Some(request) = self.requests.get(id) else { return Vec::new() };
        let binding = request.wanted.binding(now);
        match decision.verdict {
            Verdict::Approved => self.needs(&PolicyChange::Grant(binding), now),
            Verdict::Denied => self.needs(&PolicyChange::Revoke(binding), now),
            Verdict::Withdrawn => Vec::new(),
        }
    }

    /// Checks that this caller is the right person to open or close a request. For example, callers
    /// cannot approve their own requests. These checks do not depend on rights, so they also apply
    /// to root.
    pub(crate) fn require_author(
        &self,
        step: &RequestChange,
        rights: &Rights,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        rights.require_login()?;
        let own = rights.identity().map(|one| &one.name);
        let (id, decision) = match step {
            RequestChange::Open(_, wanted) if own != Some(&wanted.subject) => {
                return denied("only an identity can request a role, and only for itself");
            }
            RequestChange::Open(_, wanted) if wanted.is_within(rights, now) => {
                let grant = wanted.as_grant();
                return denied(&format!(
                    "you do not need approval for this. Run: coffer access grant {grant}"
                ));
            }
            RequestChange::Open(..) => return Ok(()),
            RequestChange::Close(id, decision) => (id, decision),
        };
        let mut seen = self.requests_for(rights, None, now);
        let wanted = &seen.find(|one| one.id == *id).ok_or_else(|| no_request(*id))?.wanted;
        let subject = &wanted.subject;
        let is_requester = own == Some(&wanted.subject);
        match decision.verdict {
            _ if decision.by.as_ref() != own => {
                denied("you cannot decide on behalf of another identity")
            }
            // Reject approvers without an identity. The requester may also be root on a manager or
            // a member of a built-in group, so a self-approval could not be detected.
            Verdict::Approved if own.is_none() => denied(&format!(
                "root and the built-in groups cannot approve requests, because {subject} could be acting through them. Log in as an admin, or grant the role directly: coffer access grant {}",
                wanted.as_grant()
            )),
            Verdict::Approved if is_requester => {
                denied("you cannot approve your own request: ask another admin")
            }
            Verdict::Withdrawn if !is_requester => denied(&format!(
                "only {subject} can withdraw this request. To deny it, run: coffer access deny {id}"
            )),
            Verdict::Approved | Verdict::Denied | Verdict::Withdrawn => Ok(()),
        }
    }

    pub(super) fn change_request(
        &mut self,
        step: &RequestChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        match step {
            RequestChange::Open(id, wanted) => self.open_request(*id, wanted, now),
            RequestChange::Close(id, decision) => self.close_request(*id, decision, now),
        }
    }

    fn open_request(
        &mut self,
        id: ObjectId,
        wanted: &RequestedGrant,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let RequestedGrant { subject, role, names, duration_secs, reason } = wanted;
        let identity = self.identity(subject.as_str());
        let requester = identity.ok_or_else(|| AccessRefusal::no_subject(subject))?.id;
        if !(1..=REQUESTED_DAYS_MAX * 86_400).contains(duration_secs) {
            return invalid(format!(
                "the requested duration must be from 1 s to {REQUESTED_DAYS_MAX} days. For longer access, ask an admin for a grant"
            ));
        }
        if reason.as_str().trim().is_empty() || reason.as_str().len() > REASON_BYTES_MAX {
            return invalid(format!(
                "a request needs a reason of at most {REASON_BYTES_MAX} ASCII characters; other characters are escaped and count as several"
            ));
        }
        if self.outlasts(&wanted.binding(now)) {
            return invalid(format!(
                "{subject} already has the {role} role over '{names}' for at least that long"
            ));
        }
        // No requester can be at its limit while all requests together are below it.
        let dropped_by = self.dropped_by(now, self.requests.len(), IDENTITY_REQUESTS_MAX);
        let ended = self.requests().filter(|one| one.until <= dropped_by).map(|one| one.id);
        for id in ended.collect::<Vec<_>>() {
            self.requests.remove(&id);
        }
        // Closed requests also count toward the limit. Otherwise a caller could fill the audit log
        // by repeatedly opening and withdrawing requests.
        let own = self.requests().filter(|one| one.requester == requester).count();
        if own >= IDENTITY_REQUESTS_MAX || self.requests.len() >= ACCESS_REQUESTS_MAX {
            return Err(RefusalKind::Full.because(format!(
                "too many requests: the limit is {IDENTITY_REQUESTS_MAX} requests an hour per identity and {ACCESS_REQUESTS_MAX} in total. Wait, or ask an admin for a grant"
            )));
        }
        if self.requests.contains_key(&id) {
            return invalid(format!("request {id} already exists and cannot be changed"));
        }
        let wanted = wanted.clone();
        let until = now.plus(ACCESS_REQUEST_NS);
        self.put_request(AccessRequest { id, requester, wanted, until, decision: None });
        Ok(())
    }

    fn close_request(
        &mut self,
        id: ObjectId,
        decision: &Decision,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let request = self.requests.get(&id).cloned().ok_or_else(|| no_request(id))?;
        let requester = self.requester(&request, now).ok_or_else(|| no_request(id))?;
        if let Some(earlier) = &request.decision {
            return invalid(format!("request {id} was already {}", earlier.verdict.as_str()));
        }
        if decision.verdict == Verdict::Approved {
            if !requester.is_active(now) {
                return Err(AccessRefusal { kind: RefusalKind::Invalid, ..requester.inactive() });
            }
            if self.could_grant(requester, &request.wanted, now) {
                return invalid(format!(
                    "cannot approve this request: {} can already grant this role without approval, and could log in as the approver",
                    requester.name
                ));
            }
            *self = self.with_approved(&request.wanted, now)?;
        }
        self.put_request(AccessRequest { decision: Some(decision.clone()), ..request });
        Ok(())
    }

    /// Returns whether the identity could grant the requested role itself, using any of its logins.
    /// If it could not, it also cannot approve its own request by adding a login to another
    /// identity, because adding a login requires all of that identity's rights.
    fn could_grant(&self, identity: &Identity, wanted: &RequestedGrant, now: Timestamp) -> bool {
        let users = identity.logins.iter().filter(|login| matches!(login, Login::User(..)));
        let on_socket = users.map(|user| self.rights_of_user(Some(user.clone()), now));
        // A session also has the groups that its identity provider reported.
        let in_session = identity.sessions.iter().map(|one| self.rights_of_key(&one.key, now));
        let mut all =
            on_socket.chain(in_session).chain([self.rights_of_subject(&identity.name, now)]);
        all.any(|rights| wanted.is_within(&rights, now))
    }

    /// Returns the requesting identity, or `None` if the request has expired or the identity was
    /// removed.
    fn requester(&self, request: &AccessRequest, now: Timestamp) -> Option<&Identity> {
        let identity = self.identity(request.wanted.subject.as_str())?;
        (identity.id == request.requester && now < request.until).then_some(identity)
    }

    fn outlasts(&self, binding: &Binding) -> bool {
        let own = self.bindings_of(binding.subject.as_str());
        own.iter().any(|one| one.is(binding) && one.until >= binding.until)
    }

    /// Returns the audit details for a change to a request: the full requested grant, and the
    /// reason.
    pub(crate) fn describe_request(&self, step: &RequestChange) -> (String, Note) {
        let wanted = match step {
            RequestChange::Open(_, wanted) => Some(wanted),
            RequestChange::Close(id, _) => self.requests.get(id).map(|one| &one.wanted),
        };
        wanted.map_or_else(
            || (step.to_string(), Note::NONE),
            |wanted| (format!("{step}: {}", wanted.as_grant()), wanted.reason.clone()),
        )
    }
}

fn no_request(id: ObjectId) -> AccessRefusal {
    RefusalKind::NotFound.because(format!(
        "request {id} not found, or not visible to you. Requests expire after an hour. See: coffer access requests"
    ))
}

fn denied(text: &str) -> Result<(), AccessRefusal> {
    Err(RefusalKind::Denied.because(text))
}

fn invalid(text: String) -> Result<(), AccessRefusal> {
    Err(RefusalKind::Invalid.because(text))
}
