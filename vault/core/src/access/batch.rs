//! The steps that applying a policy file takes, as one entry of the log. Each needs what it needs alone, and all are judged by the
//! rights that their author had before the first: nobody is locked out half way, and nobody climbs on an earlier step.

use std::fmt;

use super::identity::{FOREVER, Identity};
use super::names::SubjectName;
use super::policy::Policy;
use super::refusal::{AccessRefusal, RefusalKind};
use super::request::{RequestStep, Verdict};
use super::rights::Need;
use super::role::{Kind, Verb};
use super::step::{Batch, IdentityChange, Step};
use crate::limits::{GROUPS_MAX, IDENTITIES_MAX};
use crate::time::Timestamp;

impl Policy {
    /// The entry of the log that last changed rights or logins; 0 if none did. Sessions and open
    /// requests do not count.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Says which entry last changed rights or logins.
    pub fn set_index(&mut self, index: u64) {
        self.index = index;
    }

    /// Refuses a plan that was made for another policy.
    pub fn require_index(&self, index: u64) -> Result<(), AccessRefusal> {
        if index == self.index {
            return Ok(());
        }
        Err(RefusalKind::Invalid.because(format!(
            "access has changed since the plan (index {index}, now {}), and nothing was applied. Run 'coffer access plan' again",
            self.index
        )))
    }

    /// What a step needs depends on those before it: a new member gets what the group has by then.
    pub(super) fn needs_of_batch(&self, batch: &Batch, now: Timestamp) -> Vec<Need> {
        let (mut policy, mut needs) = (self.clone(), Vec::new());
        for step in &batch.steps {
            needs.extend(policy.needs_in_batch(step, now));
            // The whole batch will be refused for it.
            if policy.take_in_batch(step, now).is_err() {
                break;
            }
        }
        needs
    }

    pub(crate) fn needs_in_batch(&self, step: &Step, now: Timestamp) -> Vec<Need> {
        if step.is_of_files() {
            self.needs(step, now)
        } else {
            vec![Need::of_all(Verb::Write, Kind::Access)]
        }
    }

    pub(super) fn take_batch(
        &mut self,
        batch: &Batch,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        self.require_index(batch.index)?;
        batch.steps.iter().try_for_each(|step| self.take_in_batch(step, now))
    }

    /// A file may have an identity without a login and a group without a member, which no single command creates.
    pub(crate) fn take_in_batch(
        &mut self,
        step: &Step,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        if !step.is_of_files() {
            return Err(RefusalKind::Invalid.because("a policy file cannot say this"));
        }
        let is_new = |policy: &Self, name: &SubjectName| {
            !policy.has_subject(name) && name.issuer().is_none()
        };
        if let Step::Identity(change) = step
            && is_new(self, &change.name)
        {
            AccessRefusal::require_room(self.identities().len(), IDENTITIES_MAX, "identities")?;
            self.put_identity(Identity::new(change.id, change.name.clone()));
        }
        if let Step::Group { name, .. } = step
            && is_new(self, name)
        {
            AccessRefusal::require_room(self.groups().len(), GROUPS_MAX, "groups")?;
            self.put_group(name.clone());
        }
        *self = self.after(step, now)?;
        Ok(())
    }
}

impl Step {
    /// Whether a plan that was made before it may be wrong after it. An invitation that is taken adds a login.
    pub(crate) fn outdates_plans(&self) -> bool {
        match self {
            Self::Grant(_)
            | Self::Revoke(_)
            | Self::Identity(_)
            | Self::Group { .. }
            | Self::Remove(_)
            | Self::Apply(_)
            | Self::SetIssuer(_)
            | Self::RemoveIssuer { .. } => true,
            Self::Request(RequestStep::Close(_, decision)) => decision.verdict == Verdict::Approved,
            Self::Login { code, .. } => code.is_some(),
            Self::JwtLogin(entry) => entry.code.is_some(),
            Self::Request(RequestStep::Open(..)) | Self::Logout(_) | Self::TokenLogin { .. } => {
                false
            }
        }
    }

    fn is_of_files(&self) -> bool {
        matches!(
            self,
            Self::Grant(_)
                | Self::Revoke(_)
                | Self::Identity(_)
                | Self::Group { .. }
                | Self::Remove(_)
        )
    }
}

/// As the audit keeps it.
impl fmt::Display for Batch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("apply")?;
        self.steps.iter().try_for_each(|step| {
            if let Step::Identity(change) = step
                && let IdentityChange { name, until: Some(FOREVER), .. } = change.as_ref()
            {
                return write!(out, "; identity {name}");
            }
            write!(out, "; {step}")
        })
    }
}
