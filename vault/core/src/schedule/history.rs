//! Decides how many tasks to keep in each slot's history. This is normally the cluster's history
//! limit, but more tasks are kept while scheduling decisions depend on them.

use std::sync::Arc;

use crate::limits::{TASK_HISTORY, TASK_STABLE_NS};
use crate::service::task::{Task, TaskState};
use crate::service::{Service, Update};
use crate::state::State;
use crate::time::Timestamp;

/// Returns how many tasks to keep now, and when that number drops. `tasks` is ordered from oldest
/// to newest.
///
/// The history is used to count failures for update outcomes, rejection backoff and crash loop
/// warnings. A low limit therefore applies only once the update has finished and the slot is
/// healthy.
pub(super) fn retention_limit(
    state: &State,
    service: &Service,
    tasks: &[&Arc<Task>],
    now: Timestamp,
) -> (usize, Option<Timestamp>) {
    let limit = state.cluster().map_or(TASK_HISTORY, |cluster| cluster.settings.tasks_kept());
    if limit >= TASK_HISTORY {
        return (limit, None);
    }
    if service.update.as_ref().is_some_and(Update::is_in_progress) {
        return (TASK_HISTORY, None);
    }
    let last_exit =
        tasks.iter().rev().map(|task| task.status.state).find(|state| state.has_ended());
    if !matches!(last_exit, Some(TaskState::Failed | TaskState::Rejected)) {
        return (limit, None);
    }
    let running = tasks.last().filter(|task| task.status.state == TaskState::Running);
    match running.map(|task| task.started.unwrap_or(task.status.at).plus(TASK_STABLE_NS)) {
        Some(stable_at) if stable_at <= now => (limit, None),
        stable_at => (TASK_HISTORY, stable_at),
    }
}
