//! The rules for access requests. Approving a request creates a time-limited grant, so the approver
//! needs the same permissions as for creating that grant directly. This module adds two checks: the
//! approver must not be the requester, and the grant must match the request.

use std::ops::Bound::{Excluded, Unbounded};

use super::identity::{Binding, Identity, Login};
use super::names::IdentityName;
use super::permissions::{Permissions, RequiredPermission};
use super::policy::Policy;
use super::policy_change::PolicyChange;
use super::refusal::{AccessRefusal, RefusalKind, denied, invalid};
use super::request::{AccessRequest, Decision, RequestChange, RequestedGrant, Verdict};
use super::role::{Kind, Verb};
use crate::audit::attribution::Note;
use crate::id::ObjectId;
use crate::limits::{
    ACCESS_REQUEST_NS, ACCESS_REQUESTS_MAX, IDENTITY_REQUESTS_MAX, REASON_BYTES_MAX,
    REQUESTED_DAYS_MAX,
};
use crate::time::Timestamp;

impl RequestedGrant {
    fn is_within(&self, permissions: &Permissions, now: Timestamp) -> bool {
        permissions.binding_for(&RequiredPermission::to_grant(&self.binding(now))).is_some()
    }

    /// Checks that the caller is asking for itself, and could not simply grant the role.
    fn require_requester(
        &self,
        permissions: &Permissions,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        if permissions.identity().is_none_or(|caller| caller.name != self.identity) {
            return Err(denied("only an identity can request a role, and only for itself"));
        }
        if self.is_within(permissions, now) {
            let grant = self.as_grant();
            return Err(denied(format!(
                "you do not need approval for this. Run: coffer access grant {grant}"
            )));
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), AccessRefusal> {
        if !(1..=REQUESTED_DAYS_MAX * 86_400).contains(&self.duration_secs) {
            return Err(invalid(format!(
                "the requested duration must be from 1 s to {REQUESTED_DAYS_MAX} days. For longer access, ask an admin for a grant"
            )));
        }

        let reason = self.reason.as_str();
        if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
            return Err(invalid(format!(
                "a request needs a reason of at most {REASON_BYTES_MAX} ASCII characters; other characters are escaped and count as several"
            )));
        }
        Ok(())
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
        permissions: &'a Permissions,
        after: Option<ObjectId>,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a AccessRequest> {
        let remaining = self.requests.range((after.map_or(Unbounded, Excluded), Unbounded));
        remaining.map(|(_, request)| request).filter(move |request| {
            let is_visible =
                permissions.identity().is_some_and(|caller| caller.id == request.requester)
                    || permissions.may(Verb::See, Kind::Access, request.grant.names.as_str());
            is_visible && self.requester(request, now).is_some()
        })
    }

    /// Returns up to `limit` identities that could approve a request now.
    pub fn approvers(
        &self,
        requested: &RequestedGrant,
        now: Timestamp,
        limit: usize,
    ) -> Vec<IdentityName> {
        let required = RequiredPermission::to_grant(&requested.binding(now));
        let holders = self.holders(&required, now).map(|holder| holder.identity);
        holders
            .filter(|name| !name.is_built_in() && *name != requested.identity)
            .take(limit)
            .collect()
    }

    /// Returns the policy that would result from approving a request now. If the requester already
    /// has the same binding with a later expiry, that binding is left unchanged.
    pub fn with_approved(
        &self,
        requested: &RequestedGrant,
        now: Timestamp,
    ) -> Result<Self, AccessRefusal> {
        let mut next = self.clone();
        let binding = requested.binding(now);
        if !self.has_binding_at_least_as_long(&binding) {
            next.grant(&binding, now)?;
        }
        Ok(next)
    }

    pub(super) fn permissions_for_request(
        &self,
        change: &RequestChange,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        let RequestChange::Close(id, decision) = change else { return Vec::new() };
        let Some(request) = self.requests.get(id) else { return Vec::new() };
        let binding = request.grant.binding(now);
        match decision.verdict {
            Verdict::Approved => self.required_permissions(&PolicyChange::Grant(binding), now),
            Verdict::Denied => self.required_permissions(&PolicyChange::Revoke(binding), now),
            Verdict::Withdrawn => Vec::new(),
        }
    }

    /// Checks that this caller is the right person to open or close a request. For example, callers
    /// cannot approve their own requests. These checks do not depend on permissions, so they also
    /// apply to root.
    pub(crate) fn require_permitted_caller(
        &self,
        change: &RequestChange,
        permissions: &Permissions,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        permissions.require_login()?;
        match change {
            RequestChange::Open(_, requested) => requested.require_requester(permissions, now),
            RequestChange::Close(id, decision) => {
                self.require_decider(*id, decision, permissions, now)
            }
        }
    }

    /// Checks that the caller may give this verdict on a request. A request that the caller
    /// cannot see is reported as not found.
    fn require_decider(
        &self,
        id: ObjectId,
        decision: &Decision,
        permissions: &Permissions,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let request = self.requests_for(permissions, None, now).find(|request| request.id == id);
        let requested = &request.ok_or_else(|| request_not_found(id))?.grant;
        let requester = &requested.identity;

        let caller = permissions.identity().map(|identity| &identity.name);
        if decision.decided_by.as_ref() != caller {
            return Err(denied("you cannot decide on behalf of another identity"));
        }

        match decision.verdict {
            // Reject approvers without an identity. The requester may also be root on a manager or
            // a member of a built-in group, so a self-approval could not be detected.
            Verdict::Approved if caller.is_none() => Err(denied(format!(
                "root and the built-in groups cannot approve requests, because {requester} could \
                 be acting through them. Log in as an admin, or grant the role directly: \
                 coffer access grant {}",
                requested.as_grant()
            ))),
            Verdict::Approved if caller == Some(requester) => {
                Err(denied("you cannot approve your own request: ask another admin"))
            }
            Verdict::Withdrawn if caller != Some(requester) => Err(denied(format!(
                "only {requester} can withdraw this request. To deny it, run: \
                 coffer access deny {id}"
            ))),
            Verdict::Approved | Verdict::Denied | Verdict::Withdrawn => Ok(()),
        }
    }

    pub(super) fn change_request(
        &mut self,
        change: &RequestChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        match change {
            RequestChange::Open(id, requested) => self.open_request(*id, requested, now),
            RequestChange::Close(id, decision) => self.close_request(*id, decision, now),
        }
    }

    fn open_request(
        &mut self,
        id: ObjectId,
        requested: &RequestedGrant,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let RequestedGrant { identity: name, role, names, .. } = requested;
        let identity = self.identity(name.as_str());
        let requester = identity.ok_or_else(|| AccessRefusal::unknown_name(name))?.id;

        requested.validate()?;
        if self.has_binding_at_least_as_long(&requested.binding(now)) {
            return Err(invalid(format!(
                "{name} already has the {role} role over '{names}' for at least that long"
            )));
        }

        self.make_room_for_request(requester, now)?;
        if self.requests.contains_key(&id) {
            return Err(invalid(format!("request {id} already exists and cannot be changed")));
        }

        let grant = requested.clone();
        let until = now.plus(ACCESS_REQUEST_NS);
        self.put_request(AccessRequest { id, requester, grant, until, decision: None });
        Ok(())
    }

    /// Drops expired requests, and fails if there is still no room for another from `requester`.
    fn make_room_for_request(
        &mut self,
        requester: ObjectId,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        // No requester can be at its limit while all requests together are below it.
        let cutoff = self.expiry_cutoff(now, self.requests.len(), IDENTITY_REQUESTS_MAX);
        let expired = self.requests().filter(|request| request.until <= cutoff);
        for id in expired.map(|request| request.id).collect::<Vec<_>>() {
            self.requests.remove(&id);
        }

        // Closed requests also count toward the limit. Otherwise a caller could fill the audit log
        // by repeatedly opening and withdrawing requests.
        let count = self.requests().filter(|request| request.requester == requester).count();
        if count >= IDENTITY_REQUESTS_MAX || self.requests.len() >= ACCESS_REQUESTS_MAX {
            return Err(RefusalKind::Full.with_message(format!(
                "too many requests: the limit is {IDENTITY_REQUESTS_MAX} requests an hour per identity and {ACCESS_REQUESTS_MAX} in total. Wait, or ask an admin for a grant"
            )));
        }
        Ok(())
    }

    /// Records the decision on an open request. An approval also grants the requested role.
    fn close_request(
        &mut self,
        id: ObjectId,
        decision: &Decision,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let request = self.requests.get(&id).cloned().ok_or_else(|| request_not_found(id))?;
        let requester = self.requester(&request, now).ok_or_else(|| request_not_found(id))?;
        if let Some(earlier) = &request.decision {
            return Err(invalid(format!("request {id} was already {}", earlier.verdict.as_str())));
        }

        if decision.verdict == Verdict::Approved {
            if !requester.is_active(now) {
                return Err(invalid(requester.inactive_error()));
            }
            if self.could_grant(requester, &request.grant, now) {
                return Err(invalid(format!(
                    "cannot approve this request: {} can already grant this role without approval, and could log in as the approver",
                    requester.name
                )));
            }
            *self = self.with_approved(&request.grant, now)?;
        }

        self.put_request(AccessRequest { decision: Some(decision.clone()), ..request });
        Ok(())
    }

    /// Returns whether the identity could grant the requested role itself, using any of its logins.
    /// If it could not, it also cannot approve its own request by adding a login to another
    /// identity, because adding a login requires all of that identity's permissions.
    fn could_grant(&self, identity: &Identity, requested: &RequestedGrant, now: Timestamp) -> bool {
        let users = identity.logins.iter().filter(|login| matches!(login, Login::User(..)));
        let socket_permissions =
            users.map(|user| self.permissions_of_user(Some(user.clone()), now));
        // A session also has the groups that its identity provider reported.
        let session_permissions =
            identity.sessions.iter().map(|session| self.permissions_of_key(&session.key, now));
        let mut all_permissions = socket_permissions
            .chain(session_permissions)
            .chain([self.permissions_of_name(&identity.name, now)]);
        all_permissions.any(|permissions| requested.is_within(&permissions, now))
    }

    /// Returns the requesting identity, or `None` if the request has expired or the identity was
    /// removed.
    fn requester(&self, request: &AccessRequest, now: Timestamp) -> Option<&Identity> {
        let identity = self.identity(request.grant.identity.as_str())?;
        (identity.id == request.requester && now < request.until).then_some(identity)
    }

    fn has_binding_at_least_as_long(&self, binding: &Binding) -> bool {
        let bindings = self.bindings_of(binding.identity.as_str());
        bindings
            .iter()
            .any(|existing| existing.eq_ignoring_expiry(binding) && existing.until >= binding.until)
    }

    /// Returns the audit details for a change to a request: the full requested grant, and the
    /// reason.
    pub(crate) fn describe_request(&self, change: &RequestChange) -> (String, Note) {
        let requested = match change {
            RequestChange::Open(_, requested) => Some(requested),
            RequestChange::Close(id, _) => self.requests.get(id).map(|request| &request.grant),
        };
        requested.map_or_else(
            || (change.to_string(), Note::NONE),
            |requested| (format!("{change}: {}", requested.as_grant()), requested.reason.clone()),
        )
    }
}

fn request_not_found(id: ObjectId) -> AccessRefusal {
    RefusalKind::NotFound.with_message(format!(
        "request {id} not found, or not visible to you. Requests expire after an hour. See: coffer access requests"
    ))
}
