//! Rolling updates: which slots may be updated now, and when the update is finished.

use std::collections::BTreeSet;

use super::Slot;
use crate::id::TaskId;
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::{
    Cause, FailureAction, PERMILLE, Progress, RestartCondition, Service, Update, UpdateRules,
};
use crate::state::command::UpdateTransition;
use crate::time::Timestamp;

/// Reasons to replace tasks other than a spec change.
pub(super) struct ReplacementReasons {
    /// The versions that tasks should hold and when those last changed. Set only if new versions
    /// require replacing tasks.
    pub(super) held: Option<(Vec<HeldVersion>, Timestamp)>,
    /// Tasks that get new values without being replaced.
    pub(super) live: BTreeSet<TaskId>,
    /// Tasks on nodes that no longer meet the service's requirements.
    pub(super) misfits: BTreeSet<TaskId>,
}

/// The state of a rolling update, and what it may do next.
pub(super) struct Rollout<'a> {
    service: &'a Service,
    grounds: ReplacementReasons,
    pub(super) rules: UpdateRules,
    /// How many more slots may start updating.
    pub(super) room: u64,
    /// The state transition to record, if any.
    pub(super) turn: Option<UpdateTransition>,
    /// When to evaluate the update again.
    pub(super) wake_at: Option<Timestamp>,
}

/// A summary of all the service's slots.
#[derive(Default)]
struct SlotSummary {
    /// The number of slots that still run an outdated task.
    old: u64,
    /// The number of slots being updated.
    changing: u64,
    slots: u64,
    failures: u64,
    last_failure: Option<TaskId>,
    /// When the newest task's monitoring period ends.
    watched_until: Timestamp,
}

impl<'a> Rollout<'a> {
    pub(super) fn of(
        service: &'a Service,
        grounds: ReplacementReasons,
        slots: &[Slot<'_>],
        now: Timestamp,
    ) -> Self {
        let update = service.update.as_ref();
        let is_back = update.is_some_and(|update| update.cause == Cause::Rollback);
        let rules = if is_back { service.spec.rollback } else { service.spec.update };
        let mut rollout = Self { service, grounds, rules, room: 0, turn: None, wake_at: None };
        let found = rollout.summarize(slots, update.map_or(0, |update| update.since), now);
        match update {
            Some(update) if update.is_in_progress() => rollout.advance(update, &found, now),
            Some(update)
                if update.progress == Progress::Paused && !rollout.has_new_values(update) => {}
            _ => rollout.turn = (found.old > 0).then_some(UpdateTransition::Begin),
        }
        rollout
    }

    /// Returns whether a task needs to be replaced.
    pub(super) fn is_old(&self, task: &Task) -> bool {
        task.spec_index != self.service.spec_index
            || self.grounds.misfits.contains(&task.id)
            || !self.grounds.live.contains(&task.id)
                && self.grounds.held.as_ref().is_some_and(|(held, _)| task.held != *held)
    }

    /// Returns whether the tasks' values have changed since the update was paused. The new values
    /// may fix the failure.
    fn has_new_values(&self, update: &Update) -> bool {
        let paused_at = update.ended_at.unwrap_or_default();
        self.grounds.held.as_ref().is_some_and(|(_, changed_at)| *changed_at > paused_at)
    }

    fn advance(&mut self, update: &Update, found: &SlotSummary, now: Timestamp) {
        let permille = found.failures.saturating_mul(PERMILLE.into());
        let allowed = found.slots.saturating_mul(self.rules.failures_permille.into());
        let failed = found.last_failure.filter(|_| permille > allowed);
        if let Some(task) = failed.filter(|_| self.rules.on_failure != FailureAction::Continue) {
            // Do not roll back automatically if this update is itself a rollback, or if it was
            // caused by a new secret version, which other services may also be using.
            let goes_back = self.rules.on_failure == FailureAction::Rollback
                && update.cause == Cause::Spec
                && self.service.previous.is_some();
            self.turn = Some(if goes_back {
                UpdateTransition::RollBack(task)
            } else {
                UpdateTransition::Pause(task)
            });
            return;
        }
        if found.old == 0 && found.changing == 0 {
            let watched = update.started_at.plus(self.rules.monitor_ns).max(found.watched_until);
            if watched <= now {
                self.turn = Some(UpdateTransition::Finish);
            } else {
                self.wake(watched);
            }
        }
        self.room = match self.rules.parallelism {
            0 => u64::MAX,
            most => most.saturating_sub(found.changing),
        };
    }

    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |before| before.min(at)));
    }

    fn summarize(&mut self, slots: &[Slot<'_>], since: u64, now: Timestamp) -> SlotSummary {
        let mut found = SlotSummary::default();
        for slot in slots {
            found.slots = found.slots.saturating_add(1);
            let own = slot.tasks.iter().filter(|task| task.created_index > since);
            for task in own.filter(|task| self.has_failed(task)) {
                found.failures = found.failures.saturating_add(1);
                found.last_failure = Some(task.id);
            }
            // Judge the slot by its newest task that should keep running. Use an exited or stopping
            // task only if there is no such task.
            let newest = slot.staying().last().or_else(|| slot.tasks.last().copied());
            let Some(newest) = newest else { continue };
            if slot.staying().any(|task| self.is_old(task)) {
                found.old = found.old.saturating_add(1);
            }
            if self.is_changing(newest, since, now) {
                found.changing = found.changing.saturating_add(1);
            }
            let started = newest.started.filter(|_| newest.created_index > since);
            let watched = started.map(|started| started.plus(self.rules.monitor_ns));
            found.watched_until = found.watched_until.max(watched.unwrap_or_default());
        }
        found
    }

    /// Returns whether a slot is still being updated, including the delay before the next slot may
    /// start.
    fn is_changing(&mut self, newest: &Task, since: u64, now: Timestamp) -> bool {
        let state = newest.status.state;
        if self.is_old(newest) {
            // The task was told to stop, and its replacement does not exist yet.
            return newest.desired > TaskState::Running
                && (!state.has_ended() || state == TaskState::Shutdown);
        }
        if newest.created_index <= since {
            return false;
        }
        if state < TaskState::Running {
            return true;
        }
        let next = newest.status.at.plus(self.rules.delay_ns);
        if next > now {
            self.wake(next);
        }
        next > now
    }

    /// Returns whether a new task exited on its own within the monitoring period.
    fn has_failed(&self, task: &Task) -> bool {
        let state = task.status.state;
        let is_over = self.service.spec.restart.condition != RestartCondition::Always;
        let is_failure = matches!(state, TaskState::Failed | TaskState::Rejected)
            || (state == TaskState::Complete && !is_over);
        let ended = task.status.at;
        let is_soon =
            task.started.is_none_or(|started| ended <= started.plus(self.rules.monitor_ns));
        is_failure && is_soon && task.spec_index == self.service.spec_index
    }
}
