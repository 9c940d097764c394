//! Rolling updates: which slots may be updated now, and when the update is finished.

use std::collections::BTreeSet;

use super::Slot;
use crate::id::TaskId;
use crate::number::saturate;
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::{
    Cause, FailureAction, Follow, PERMILLE, Progress, RestartCondition, Service, Update,
    UpdateRules,
};
use crate::state::command::UpdateTransition;
use crate::time::Timestamp;

/// Reasons to replace tasks other than a spec change.
#[derive(Default)]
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
    reasons: ReplacementReasons,
    pub(super) rules: UpdateRules,
    /// How many more slots may start updating.
    pub(super) capacity: u64,
    /// The state transition to record, if any.
    pub(super) transition: Option<UpdateTransition>,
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
        reasons: ReplacementReasons,
        slots: &[Slot<'_>],
        now: Timestamp,
    ) -> Self {
        let update = service.update.as_ref();
        let is_rollback = update.is_some_and(|update| update.cause == Cause::Rollback);
        let rules = if is_rollback { service.spec.rollback } else { service.spec.update };

        let mut rollout =
            Self { service, reasons, rules, capacity: 0, transition: None, wake_at: None };
        let summary = rollout.summarize(slots, update.map_or(0, |update| update.since), now);

        match update {
            Some(update) if update.is_in_progress() => {
                rollout.advance(update, &summary, now);
                rollout.wait_for_first_task(update, slots, now);
            }
            // A paused update stays paused until there are new values to try.
            Some(update)
                if update.progress == Progress::Paused && !rollout.has_new_values(update) => {}
            _ => rollout.transition = (summary.old > 0).then_some(UpdateTransition::Begin),
        }
        rollout
    }

    /// Returns whether a task needs to be replaced.
    pub(super) fn is_old(&self, task: &Task) -> bool {
        task.spec_index != self.service.spec_index
            || self.reasons.misfits.contains(&task.id)
            || !self.reasons.live.contains(&task.id)
                && self.reasons.held.as_ref().is_some_and(|(versions, _)| task.held != *versions)
    }

    /// Returns whether the tasks' values have changed since the update was paused. The new values
    /// may fix the failure.
    fn has_new_values(&self, update: &Update) -> bool {
        let paused_at = update.ended_at.unwrap_or_default();
        self.reasons.held.as_ref().is_some_and(|(_, changed_at)| *changed_at > paused_at)
    }

    /// Pauses, rolls back or finishes an update, and sets how many more slots it may change.
    fn advance(&mut self, update: &Update, summary: &SlotSummary, now: Timestamp) {
        // This is `failures / slots > failures_permille / PERMILLE`, multiplied out.
        let failed = summary.failures.saturating_mul(PERMILLE.into());
        let allowed = summary.slots.saturating_mul(self.rules.failures_permille.into());
        let must_stop = failed > allowed && self.rules.on_failure != FailureAction::Continue;
        if must_stop && let Some(task) = summary.last_failure {
            // Do not roll back automatically if this update is itself a rollback, or if it was
            // caused by a new secret version, which other services may also be using.
            let should_roll_back = self.rules.on_failure == FailureAction::Rollback
                && update.cause == Cause::Spec
                && self.service.previous.is_some();
            self.transition = Some(if should_roll_back {
                UpdateTransition::RollBack(task)
            } else {
                UpdateTransition::Pause(task)
            });
            return;
        }

        // Once every slot is updated, finish when the last monitoring period has ended.
        if summary.old == 0 && summary.changing == 0 {
            let monitor_end =
                update.started_at.plus(self.rules.monitor_ns).max(summary.watched_until);
            if monitor_end <= now {
                self.transition = Some(UpdateTransition::Finish);
            } else {
                self.schedule_wakeup(monitor_end);
            }
        }

        // As in Swarm, a parallelism of 0 updates all slots at once.
        self.capacity = match self.rules.parallelism {
            0 => u64::MAX,
            max => max.saturating_sub(summary.changing),
        };
    }

    /// Holds back an update for new values until one task has run with them for the monitoring
    /// period. If a slot's task has failed, that slot tries them first, since it restarts anyway.
    fn wait_for_first_task(&mut self, update: &Update, slots: &[Slot<'_>], now: Timestamp) {
        // Waiting is pointless if a failure would not stop the update.
        let spec = &self.service.spec;
        if update.cause != Cause::Values
            || spec.task.follow != Follow::Restart
            || self.rules.on_failure == FailureAction::Continue
        {
            return;
        }

        let newest = slots.iter().filter_map(|slot| slot.tasks.last());
        let has_failed_slot = newest.clone().any(|task| task.status.state == TaskState::Failed);
        let updated =
            newest.filter(|task| task.status.state == TaskState::Running && !self.is_old(task));

        if let Some(first_start) = updated.filter_map(|task| task.started).min() {
            let proven_at = first_start.plus(self.rules.monitor_ns);
            if now < proven_at {
                self.capacity = 0;
                self.schedule_wakeup(proven_at);
            }
        } else if has_failed_slot && spec.restart.retries_forever() {
            // The failed slot's restart will try the new values.
            self.capacity = 0;
        }
    }

    fn schedule_wakeup(&mut self, time: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(time, |before| before.min(time)));
    }

    /// Counts the slots by their progress. Tasks created after log index `since` are the update's.
    /// Also schedules a wakeup for the end of any slot's update delay.
    fn summarize(&mut self, slots: &[Slot<'_>], since: u64, now: Timestamp) -> SlotSummary {
        let mut summary = SlotSummary { slots: saturate(slots.len()), ..SlotSummary::default() };
        for slot in slots {
            let new_tasks = slot.tasks.iter().filter(|task| task.created_index > since);
            for task in new_tasks.filter(|task| self.has_failed(task)) {
                summary.failures = summary.failures.saturating_add(1);
                summary.last_failure = Some(task.id);
            }

            // Judge the slot by its newest task that should keep running. Use an exited or stopping
            // task only if there is no such task.
            let newest = slot.retained_tasks().last().or_else(|| slot.tasks.last().copied());
            let Some(newest) = newest else { continue };
            if slot.retained_tasks().any(|task| self.is_old(task)) {
                summary.old = summary.old.saturating_add(1);
            }
            if self.is_changing(newest, since, now) {
                summary.changing = summary.changing.saturating_add(1);
            }

            // The update lasts until its tasks have been monitored.
            if newest.created_index > since
                && let Some(started) = newest.started
            {
                let monitor_end = started.plus(self.rules.monitor_ns);
                summary.watched_until = summary.watched_until.max(monitor_end);
            }
        }

        summary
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
            self.schedule_wakeup(next);
        }
        next > now
    }

    /// Returns whether a new task exited on its own within the monitoring period.
    fn has_failed(&self, task: &Task) -> bool {
        let state = task.status.state;
        let may_complete = self.service.spec.restart.condition != RestartCondition::Always;
        let is_failure = matches!(state, TaskState::Failed | TaskState::Rejected)
            || (state == TaskState::Complete && !may_complete);
        let ended_at = task.status.at;
        let is_early =
            task.started.is_none_or(|started| ended_at <= started.plus(self.rules.monitor_ns));
        is_failure && is_early && task.spec_index == self.service.spec_index
    }
}
