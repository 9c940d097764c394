//! Applies the changes from a policy file as a single Raft entry. Each change requires the same
//! permissions as it would on its own, and all are checked against the permissions the caller had
//! before the batch. A caller therefore cannot be locked out halfway through, or use an earlier
//! change in the batch to gain more permissions.

use std::fmt;

use super::identity::FOREVER;
use super::permissions::RequiredPermission;
use super::policy::Policy;
use super::policy_change::{Batch, IdentityChange, PolicyChange};
use super::refusal::{AccessRefusal, invalid};
use super::request::{RequestChange, Verdict};
use super::role::{Kind, Verb};
use crate::limits::GROUPS_MAX;
use crate::time::Timestamp;

impl Policy {
    /// Returns the index of the Raft entry that last changed permissions or logins, or 0 if there
    /// is none. Changes to sessions and to open access requests do not advance this index.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Records the index of the entry that last changed permissions or logins.
    pub fn set_index(&mut self, index: u64) {
        self.index = index;
    }

    /// Rejects a plan that was computed against a different version of the policy.
    pub fn require_index(&self, index: u64) -> Result<(), AccessRefusal> {
        if index == self.index {
            return Ok(());
        }
        Err(invalid(format!(
            "access has changed since the plan was made (index {index}, now {}), so nothing was applied. Run 'coffer access plan' again",
            self.index
        )))
    }

    /// Returns the permissions that a batch requires. Each change is evaluated against the policy
    /// that the earlier changes produce. For example, adding a group member requires the
    /// permissions that the group has at that point in the batch.
    pub(super) fn permissions_for_batch(
        &self,
        batch: &Batch,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        let mut policy = self.clone();
        let mut required = Vec::new();
        for step in &batch.steps {
            required.extend(policy.permissions_for_batch_step(step, now));
            // Stop at the first error, because it will cause the whole batch to be rejected.
            if policy.apply_in_batch(step, now).is_err() {
                break;
            }
        }
        required
    }

    pub(crate) fn permissions_for_batch_step(
        &self,
        step: &PolicyChange,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        if step.is_allowed_in_file() {
            self.required_permissions(step, now)
        } else {
            vec![RequiredPermission::on_all(Verb::Write, Kind::Access)]
        }
    }

    pub(super) fn apply_batch(
        &mut self,
        batch: &Batch,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        self.require_index(batch.index)?;
        batch.steps.iter().try_for_each(|step| self.apply_in_batch(step, now))
    }

    /// Applies one change in a batch. Unlike individual commands, a file can create an identity
    /// with no logins or a group with no members.
    pub(crate) fn apply_in_batch(
        &mut self,
        step: &PolicyChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        if !step.is_allowed_in_file() {
            return Err(invalid("this change is not allowed in a policy file"));
        }

        if let PolicyChange::Identity(change) = step
            && self.is_free_name(&change.name)
        {
            self.put_identity(self.new_identity(change.id, &change.name)?);
        }
        if let PolicyChange::Group { name, .. } = step
            && self.is_free_name(name)
        {
            AccessRefusal::require_capacity(self.groups().len(), GROUPS_MAX, "groups")?;
            self.put_group(name.clone());
        }

        *self = self.with_change(step, now)?;
        Ok(())
    }
}

impl PolicyChange {
    /// Returns whether this change invalidates previously computed policy file plans. Accepting an
    /// invitation is one such change, because it adds a login.
    pub(crate) fn invalidates_plans(&self) -> bool {
        match self {
            Self::Grant(_)
            | Self::Revoke(_)
            | Self::Identity(_)
            | Self::Group { .. }
            | Self::Remove(_)
            | Self::Apply(_)
            | Self::SetIssuer(_)
            | Self::RemoveIssuer { .. } => true,
            Self::Request(RequestChange::Close(_, decision)) => {
                decision.verdict == Verdict::Approved
            }
            Self::Login { code, .. } => code.is_some(),
            Self::JwtLogin(entry) => entry.code.is_some(),
            Self::Request(RequestChange::Open(..))
            | Self::Logout(_)
            | Self::Session(_)
            | Self::TokenLogin { .. } => false,
        }
    }

    fn is_allowed_in_file(&self) -> bool {
        matches!(
            self,
            Self::Grant(_)
                | Self::Revoke(_)
                | Self::Identity(_)
                | Self::Group { .. }
                | Self::Remove(_)
                | Self::SetIssuer(_)
                | Self::RemoveIssuer { force: false, .. }
        )
    }
}

/// Formats the batch for the audit log.
impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("apply")?;
        self.steps.iter().try_for_each(|step| {
            if let PolicyChange::Identity(change) = step
                && let IdentityChange { name, until: Some(FOREVER), .. } = change.as_ref()
            {
                return write!(f, "; identity {name}");
            }
            write!(f, "; {step}")
        })
    }
}
