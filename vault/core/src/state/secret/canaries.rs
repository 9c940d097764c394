//! Ends canaries, records their outcomes, and plans rollbacks of secrets and configs.

use std::sync::Arc;

use crate::access::{Approver, Verb};
use crate::id::ObjectId;
use crate::secret::canary::{CanaryOutcome, CanaryResult, Decision, Failure};
use crate::secret::canary_timers::has_canary_services;
use crate::secret::rotation::RoundStep;
use crate::secret::{Class, Secret, VersionLabel};
use crate::service::Grant;
use crate::service::holder::{Cause, HolderState};
use crate::state::command::{Action, Outcome, Refusal, RolledBack, SecretAction};
use crate::state::event::Change;
use crate::state::{Stamp, State, invalid, version_needed};
use crate::time::Timestamp;
use crate::words::quoted;

/// Returns the objects for which an action starts a canary.
pub(in crate::state) fn canaries_started(action: &Action) -> Vec<ObjectId> {
    if let Action::Secret(SecretAction::Rotate(_, versions)) = action {
        let canaries = versions.iter().filter(|version| version.canary > 0 && !version.activate);
        canaries.map(|version| version.id).collect()
    } else if let Action::Secret(SecretAction::Activate(_, _, 1..)) = action {
        action.objects()
    } else {
        Vec::new()
    }
}

/// Rejects a canary of a version that is not pending, or that a canary is already testing.
pub(in crate::state) fn require_untried(
    class: Class,
    object: &Secret,
    number: u32,
) -> Result<(), Refusal> {
    let reason = if object.pending().is_none_or(|pending| pending.number != number) {
        "not pending, so a canary cannot test it: activate it without --canary"
    } else if object.canary > 0 {
        "already being tested by a canary: wait for it, or roll back to abort it"
    } else {
        return Ok(());
    };
    Err(version_needed(class, object, number, reason))
}

impl State {
    /// Rejects a canary that would pass at once, and so give services an untested version.
    pub(in crate::state) fn require_canary_service(
        &self,
        objects: &[Secret],
    ) -> Result<(), Refusal> {
        let mut canaries = objects.iter().filter(|object| object.canary > 0);
        if canaries.clone().any(|object| has_canary_services(self, object.id)) {
            return Ok(());
        }
        let granted = canaries.find(|object| self.grants_of(object.id).any(Grant::follows_current));
        let Some(Secret { name, .. }) = granted else { return Ok(()) };
        Err(invalid(format!(
            "no service can take part in a canary of '{name}'. Continue without a canary, or grant its current version as a file to a service with --secret-update live"
        )))
    }

    /// Returns the outcome of an object's last canary.
    pub fn canary_outcome(&self, id: ObjectId) -> Option<&CanaryOutcome> {
        self.canary_outcomes.get(&id).map(AsRef::as_ref)
    }

    /// Returns the outcome of the last canary for each object that has had one.
    pub fn canary_outcomes(&self) -> impl Iterator<Item = (ObjectId, &CanaryOutcome)> {
        self.canary_outcomes.iter().map(|(id, outcome)| (*id, outcome.as_ref()))
    }

    /// Returns the identity or group that started an object's running canary, or `None` if root
    /// started it.
    pub fn canary_author(&self, id: ObjectId) -> Option<&Approver> {
        self.canary_authors.get(&id)
    }

    /// Returns the authors of all running canaries that were not started by root.
    pub fn canary_authors(&self) -> impl Iterator<Item = (ObjectId, &Approver)> {
        self.canary_authors.iter().map(|(id, author)| (*id, author))
    }

    /// Returns the identity that started an object's canary, if that identity has since lost write
    /// access to the object.
    pub(crate) fn revoked_canary_author(
        &self,
        class: Class,
        object: &Secret,
        now: Timestamp,
    ) -> Option<&Approver> {
        let author = self.canary_authors.get(&object.id);
        let permissions = self.policy.permissions_of_approver(author, now);
        author.filter(|_| !permissions.may(Verb::Write, class, object.name.as_str()))
    }

    /// Returns the outcome of the object's last canary, but only if that canary tested the newest
    /// version and the version was rolled back.
    pub(in crate::state) fn reverted_canary(&self, object: &Secret) -> Option<&CanaryOutcome> {
        self.canary_outcome(object.id).filter(|outcome| {
            outcome.result != CanaryResult::Passed
                && object.canary == 0
                && outcome.version.saturating_add(1) == object.next
                && object.current() < outcome.version
        })
    }

    /// Ends the canaries listed in the leader's decision and records their result. Does nothing if
    /// an operator has already ended one of them.
    pub(in crate::state) fn end_canary(
        &mut self,
        stamp: &mut Stamp,
        decision: Decision,
    ) -> Outcome {
        let failure = self.canary_failure(&decision);
        let Decision { class, targets, .. } = decision;
        let is_tested = targets.iter().any(|(id, version)| {
            self.any_value(*id).is_some_and(|object| self.is_opened(object, *version))
        });

        let mut changed = Vec::new();
        for (id, version) in targets {
            let mut object = match self.of_class(class).get(id) {
                Some(object) if object.canary_version() == Some(version) => Secret::clone(object),
                // Nothing has been stored yet, so the whole decision is dropped.
                Some(_) | None => return Outcome::Done,
            };

            // A schedule activates its version even if no program has opened it.
            let step = object.rotation().map(|rotation| rotation.step);
            let is_round = step == Some(RoundStep::Canary { version });
            let activates = failure.is_none() && (is_tested || is_round);
            let number = if activates { version } else { object.current() };
            self.make_current(&mut object, number);
            changed.push(object);
        }

        let result = match failure {
            Some(failure) => CanaryResult::Failed(failure),
            None if is_tested => CanaryResult::Passed,
            None => CanaryResult::Untested,
        };
        self.store_with_canary_result(stamp, class, changed, &result);
        Outcome::Done
    }

    /// Returns the failure to record for the leader's decision, if there is one.
    fn canary_failure(&self, Decision { class, targets, failure }: &Decision) -> Option<Failure> {
        let mut failure = match failure {
            Some(failure) => failure.clone(),
            None if targets.iter().any(|(id, number)| self.breaks_grants(*class, *id, *number)) => {
                let reason =
                    "activating it would break a service that follows the 'previous' label";
                Failure { service: String::new(), reason: reason.to_owned() }
            }
            None => return None,
        };

        // A failed canary keeps the current version, so say if that one was exposed.
        let mut secrets = targets.iter().filter_map(|(id, _)| self.secrets().get(*id));
        if let Some(case) = secrets.find_map(|kept| self.case_exposing(kept.id, kept.current())) {
            let note = format!("; the version that stays current was exposed (case {case})");
            failure.reason.push_str(&note);
        }
        Some(failure)
    }

    /// Returns whether activating a canary's version would break a grant. That version was checked
    /// when the canary started, but activating it also moves `previous`, which a grant may follow.
    fn breaks_grants(&self, class: Class, id: ObjectId, number: u32) -> bool {
        let Some(before) = self.of_class(class).get(id) else { return false };
        let mut after = Secret::clone(before);
        after.activate(number);
        self.protect_grants(class, before, &after).is_err()
    }

    /// Records the outcome of a canary if the change from `before` to `after` ends one, and returns
    /// that outcome as event attributes. The recorded result is `Passed` if an operator has
    /// activated the version. In any other case it is the `otherwise` argument.
    pub(in crate::state) fn note_canary_end(
        &mut self,
        stamp: &Stamp,
        before: &Secret,
        after: &Secret,
        otherwise: &CanaryResult,
    ) -> Option<Arc<[Change]>> {
        let version =
            before.canary_version().filter(|version| after.canary_version() != Some(*version))?;
        let is_promoted = after.current() == version && *otherwise == CanaryResult::Aborted;
        let result = if is_promoted { CanaryResult::Passed } else { otherwise.clone() };
        let started_at = before.canary_started_at(before.version(version)?);

        let old = format!("v{version} running");
        let new = format!("v{version} {}", result.display_name());
        let outcome = CanaryOutcome { version, started_at, ended_at: stamp.at, result };
        self.canary_authors.remove(&after.id);
        self.canary_outcomes.insert(after.id, Arc::new(outcome));
        Some([Change { attribute: Change::CANARY, old, new }].into())
    }

    /// Returns the versions that successive rollbacks would restore.
    pub fn rollback_targets(&self, object: &Secret) -> Vec<u32> {
        let previous = object.tags.get(&VersionLabel::previous());
        let mut targets = object.earlier_versions();
        // A rollback to a deleted previous version is refused, rather than going further back.
        targets.retain(|number| {
            Some(*number) == previous || self.refuse_deleted(object, *number, self.clock).is_ok()
        });
        targets
    }

    /// Decides whether a rollback aborts a canary or returns to an earlier version.
    ///
    /// Unless it simply undoes a rotation, the caller must name the version. Otherwise a retry
    /// could go back two steps.
    pub(in crate::state) fn plan_rollback(
        &self,
        class: Class,
        object: &Secret,
        requested: Option<u32>,
    ) -> Result<RolledBack, Refusal> {
        let id = object.id;
        let current = object.current();
        if let Some(from) = object.canary_version()
            && requested.is_none_or(|to| to == current)
        {
            return Ok(RolledBack { id, from, to: current, was_canary: true });
        }

        let targets = self.rollback_targets(object);
        let name = quoted(&object.name);
        if let Some(to) = requested {
            if to == current || targets.contains(&to) {
                return Ok(RolledBack { id, from: current, to, was_canary: false });
            }
            let reason = format!(
                "not a rollback target: it was rolled back, was never current, or is gone. See: coffer {class} versions {name}"
            );
            return Err(version_needed(class, object, to, &reason));
        }

        let Some(previous) = object.tags.get(&VersionLabel::previous()) else {
            return Err(Refusal::NoPrevious { kind: class.into(), name: object.name.clone() });
        };
        let target = targets.first().copied();
        let situation = match self.reverted_canary(object) {
            Some(CanaryOutcome { version, .. }) => {
                format!("active because the canary of version {version} was already rolled back")
            }
            None if target == Some(previous) && previous < current => {
                return Ok(RolledBack { id, from: current, to: previous, was_canary: false });
            }
            None => "the result of a rollback".to_owned(),
        };

        let reason = match target {
            Some(to) if to > current => format!(
                "{situation}. To undo that, and restore the newer version {to}: coffer {class} rollback --to {to} {name}"
            ),
            Some(to) => format!(
                "{situation}. To go further back, to version {to}: coffer {class} rollback --to {to} {name}"
            ),
            None => format!("{situation}, and there is no earlier version to go back to"),
        };
        Err(version_needed(class, object, current, &reason))
    }

    /// Returns whether a program has opened this version, or has it and needs only delivery.
    pub(crate) fn is_opened(&self, object: &Secret, version: u32) -> bool {
        let mut holders = self.holders(object).into_values().flat_map(|group| group.holders);
        holders.any(|holder| {
            let has_opened =
                holder.state == HolderState::Opened || holder.cause == Some(Cause::DeliveryOnly);
            // A grant of `standby` gets a pending version without putting it to use.
            has_opened
                && holder.expected == Some(version)
                && (holder.is_canary || object.current() == version)
        })
    }
}
