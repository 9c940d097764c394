//! Detects services that are not recovering: their tasks are in a crash loop or have been missing
//! for a long time. Startups, updates and expected exits do not count. The result is only used for
//! warnings.

use std::collections::BTreeMap;

use super::placement::{NodeEligibility, eligibility};
use super::placement_blocker;
use crate::id::NodeId;
use crate::limits::{
    CRASH_WITHIN_NS, CRASHES_IN_A_ROW, TASK_MISSING_NS, TASK_STABLE_NS, TASK_STARTING_NS,
};
use crate::node::{Node, NodeStatus};
use crate::service::Service;
use crate::service::task::{Task, TaskState};
use crate::state::State;
use crate::time::Timestamp;

/// The sorted names of unhealthy services. No service is in both lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceProblems {
    /// Services whose tasks fail repeatedly.
    pub crashing: Vec<String>,
    /// Services that have had too few running tasks for a long time.
    pub short: Vec<String>,
}

/// Finds unhealthy services by checking every slot of every service.
pub fn service_problems(state: &State, now: Timestamp) -> ServiceProblems {
    let mut problems = ServiceProblems::default();
    for service in state.services().iter().filter(|service| !service.spec.is_volume()) {
        let slots = slots(state, service, now);
        if slots.iter().any(|slot| slot.is_crashing(now)) {
            problems.crashing.push(service.spec.name.to_string());
        } else if slots.iter().any(|slot| slot.has_been_empty_too_long(state, now))
            && !is_job_with_queued_slots(state, service)
        {
            problems.short.push(service.spec.name.to_string());
        }
    }
    problems.crashing.sort_unstable();
    problems.short.sort_unstable();
    problems
}

/// Returns whether the service is a job that could start another task. If so, its empty slots are
/// just waiting their turn.
fn is_job_with_queued_slots(state: &State, service: &Service) -> bool {
    service.spec.is_job() && placement_blocker(state, service).is_none()
}

/// A slot in which a task should be running.
struct DesiredSlot<'a> {
    service: &'a Service,
    /// The earliest time at which the slot is known to have needed a task.
    since: Timestamp,
    /// The slot's tasks, oldest first.
    tasks: Vec<&'a Task>,
}

fn slots<'a>(state: &'a State, service: &'a Service, now: Timestamp) -> Vec<DesiredSlot<'a>> {
    let spec = &service.spec;
    let last_change = service.meta.updated_at;
    let slot = |since| DesiredSlot { service, since, tasks: Vec::new() };
    let mut slots: BTreeMap<(u64, Option<NodeId>), DesiredSlot<'a>> = if spec.is_global() {
        let nodes = state.nodes();
        let nodes = nodes
            .filter(|node| eligibility(Some(node), Some(spec), now) == NodeEligibility::Accepts);
        nodes.map(|node| ((0, Some(node.id)), slot(last_change.max(changed_at(node))))).collect()
    } else {
        (1..=spec.replicas).map(|number| ((number, None), slot(last_change))).collect()
    };
    let mut tasks: Vec<_> = state.tasks().of_service(service.id).collect();
    tasks.sort_by_key(|task| (task.created_index, task.id));
    for task in tasks {
        if let Some(slot) = slots.get_mut(&(task.slot, spec.is_global().then_some(task.node))) {
            slot.tasks.push(task);
        }
    }
    slots.into_values().collect()
}

/// Returns when a node last came up, went down or was updated.
fn changed_at(node: &Node) -> Timestamp {
    Timestamp::from_secs(node.trust.last_seen_secs).max(node.meta.updated_at)
}

impl DesiredSlot<'_> {
    /// Returns whether the slot's last task has exited and is not supposed to be replaced.
    fn is_finished(&self) -> bool {
        let condition = self.service.spec.restart_rules().condition;
        self.tasks.last().is_some_and(|last| condition.is_final_state(last.status.state))
    }

    fn is_crashing(&self, now: Timestamp) -> bool {
        let is_stable = |task: &&Task| {
            let started = task.started.unwrap_or(task.status.at);
            task.status.state == TaskState::Running && started.plus(TASK_STABLE_NS) <= now
        };
        let has_crashed = |task: &&&Task| {
            [TaskState::Failed, TaskState::Rejected].contains(&task.status.state)
                && task.spec_index == self.service.spec_index
                && task.started.is_none_or(|started| task.status.at < started.plus(CRASH_WITHIN_NS))
        };
        let ended = self.tasks.iter().rev().filter(|task| task.status.state.has_ended());
        ended.take_while(has_crashed).count() >= CRASHES_IN_A_ROW
            && !self.tasks.iter().any(is_stable)
            && !self.is_finished()
    }

    /// Returns whether the slot has lacked a running task for longer than a restart should take.
    fn has_been_empty_too_long(&self, state: &State, now: Timestamp) -> bool {
        // The wait counts from the latest change to the slot or to any of its tasks.
        let mut empty_since = self.since;
        let mut timeout_ns = TASK_MISSING_NS;

        for task in &self.tasks {
            let node = state.node(task.node);
            let is_reachable = node.is_some_and(|node| node.status == NodeStatus::Ready);
            let last_change = if task.status.state.has_ended() {
                task.status.at
            } else if !is_reachable {
                // The task's last report may be stale, so treat the task as lost along with its
                // node.
                node.map_or(task.status.at, |node| changed_at(node))
            } else if task.status.state == TaskState::Running {
                return false;
            } else {
                // The task is still starting, which may take longer.
                timeout_ns = self.start_ns();
                task.created_at
            };
            empty_since = empty_since.max(last_change);
        }

        let deadline = empty_since.plus(self.service.spec.restart.delay_ns).plus(timeout_ns);
        !self.is_finished() && deadline < now
    }

    /// Returns how long a task may take to start. A task with a health check counts as started when
    /// the check first passes.
    fn start_ns(&self) -> u64 {
        let health = self.service.spec.task.health.iter();
        let periods = health.flat_map(|health| [health.start_period_ns, health.interval_ns]);
        periods.fold(TASK_STARTING_NS, u64::saturating_add)
    }
}
