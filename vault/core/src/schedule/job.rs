//! Job scheduling. Each slot runs until a task completes or no retries are left. Finished tasks are
//! the only record of a slot's outcome, so a slot's last task is kept for as long as the job
//! exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::placement::{Load, NodeEligibility, desired_tasks, eligibility};
use super::{Planner, Slot, restart};
use crate::id::NodeId;
use crate::number::saturate;
use crate::service::task::{Task, TaskState};
use crate::service::{Service, ServiceSpec};
use crate::state::State;

/// A slot's progress in the current run of its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No task has been created for the slot yet.
    Open,
    /// The slot's task is running or waiting to be retried.
    Active,
    Completed,
    /// The slot's task failed, and the restart policy allows no more attempts.
    Failed,
}

/// Returns a slot's stage, given its tasks from oldest to newest.
fn stage(job: &Service, tasks: &[&Arc<Task>]) -> Stage {
    let current = || tasks.iter().filter(|task| task.spec_index == job.spec_index);
    let is_last = |task: &Task| restart::next_attempt(task, &job.spec.restart_rules(), 0).is_none();
    // Check every task, because a node that was considered lost may later report that its task
    // completed.
    if current().any(|task| task.status.state == TaskState::Complete) {
        return Stage::Completed;
    }
    match current().next_back() {
        None => Stage::Open,
        Some(task) if task.status.state.has_ended() && is_last(task) => Stage::Failed,
        Some(_) => Stage::Active,
    }
}

/// The progress of a job's current run, counted in slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobProgress {
    pub desired: u64,
    pub completed: u64,
    /// Slots that failed and will not be retried.
    pub failed: u64,
}

impl JobProgress {
    /// Counts the outcomes of a job's slots.
    pub fn of(state: &State, job: &Service) -> Self {
        // The key is a slot's number and, in a global job, its node.
        let mut slots: BTreeMap<(u64, Option<NodeId>), Vec<&Arc<Task>>> = BTreeMap::new();
        for task in state.tasks().of_service(job.id) {
            let node = job.spec.is_global().then_some(task.node);
            slots.entry((task.slot, node)).or_default().push(task);
        }

        let mut progress = Self { desired: desired_tasks(state, job), ..Self::default() };
        for ((number, global_node), mut tasks) in slots {
            tasks.sort_by_key(|task| (task.created_index, task.id));
            let stage = stage(job, &tasks);
            match stage {
                Stage::Completed => progress.completed = progress.completed.saturating_add(1),
                Stage::Failed => progress.failed = progress.failed.saturating_add(1),
                Stage::Open | Stage::Active => {}
            }

            // In a global job, a node that accepts no new tasks still counts toward the total if it
            // has a running or finished task.
            let Some(node_id) = global_node else { continue };
            let node = state.node(node_id).map(Arc::as_ref);
            let accepts_tasks =
                eligibility(node, Some(&job.spec), state.clock()) == NodeEligibility::Accepts;
            let is_finished = matches!(stage, Stage::Completed | Stage::Failed);
            let slot = Slot { number, node: global_node, tasks };
            let is_running = slot.retained_tasks().next().is_some();
            if !accepts_tasks && (is_running || is_finished) {
                progress.desired = progress.desired.saturating_add(1);
            }
        }

        progress
    }

    /// Returns how many tasks should be running now.
    pub(super) fn desired_running(self, spec: &ServiceSpec) -> u64 {
        let remaining = self.desired.saturating_sub(self.completed).saturating_sub(self.failed);
        if spec.is_global() { remaining } else { remaining.min(spec.concurrency()) }
    }
}

impl<'a> Planner<'a> {
    /// Plans a job, starting its slots in order. Tasks from an earlier run are stopped, and count
    /// as running until they exit.
    pub(super) fn plan_job(&mut self, job: &Service, slots: &[Slot<'a>], service_load: &mut Load) {
        // A global job runs on all of its nodes at once.
        let concurrency = if job.spec.is_global() { u64::MAX } else { job.spec.concurrency() };
        let busy_slots = slots.iter().filter(|slot| self.is_busy(job, slot));
        let mut busy_count = saturate::<u64>(busy_slots.count());

        let is_paused = self.state.is_run_paused(job);
        for slot in slots {
            self.trim_history(job, &slot.tasks);
            let live = self.evict_tasks(job, slot);
            for task in &live.staying {
                self.stop_if_old(job, task);
            }
            if is_paused || live.has_stopping || !live.staying.is_empty() {
                continue;
            }

            match stage(job, &slot.tasks) {
                // A slot that awaits a retry already counts as busy.
                Stage::Active => _ = self.fill_slot(job, slot, service_load),
                Stage::Open if busy_count < concurrency => {
                    let has_started = self.fill_slot(job, slot, service_load);
                    busy_count = busy_count.saturating_add(u64::from(has_started));
                }
                Stage::Open | Stage::Completed | Stage::Failed => {}
            }
        }
    }

    /// Returns whether a slot counts against the job's concurrency.
    fn is_busy(&self, job: &Service, slot: &Slot<'_>) -> bool {
        let mut nodes = slot.live().map(|task| self.eligibility_for(job, task.node));
        stage(job, &slot.tasks) == Stage::Active
            || nodes.any(|node| !matches!(node, NodeEligibility::Lost | NodeEligibility::Gone))
    }

    fn stop_if_old(&mut self, job: &Service, task: &Task) {
        if task.spec_index != job.spec_index
            || self.eligibility_for(job, task.node) == NodeEligibility::Unsuitable
        {
            self.set_desired_state(task, TaskState::Shutdown);
        }
    }
}

/// Returns whether this task must be kept to record that a job's slot has completed.
pub(super) fn is_completion_record(service: &Service, task: &Task) -> bool {
    service.spec.is_job()
        && task.spec_index == service.spec_index
        && task.status.state == TaskState::Complete
}
