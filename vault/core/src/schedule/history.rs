//! How many tasks of a slot are kept: as many as the cluster's setting says, and more while decisions rest on them.

use std::sync::Arc;

use crate::limits::{TASK_HISTORY, TASK_STABLE_NS};
use crate::service::task::{Task, TaskState};
use crate::service::{Service, Update};
use crate::state::State;
use crate::time::Timestamp;

/// How many are kept now, and from when on fewer. `tasks` go from the oldest to the newest.
///
/// Failures are counted in the history: for the end of an update, for the delay after rejections, and for the warning of a
/// crash loop. So a low limit holds only once the update is over and the slot is well.
pub(super) fn kept(
    state: &State,
    service: &Service,
    tasks: &[&Arc<Task>],
    now: Timestamp,
) -> (usize, Option<Timestamp>) {
    let limit = state.cluster().map_or(TASK_HISTORY, |cluster| cluster.settings.tasks_kept());
    if limit >= TASK_HISTORY {
        return (limit, None);
    }
    if service.update.as_ref().is_some_and(Update::goes_on) {
        return (TASK_HISTORY, None);
    }
    let ended = tasks.iter().rev().map(|task| task.status.state).find(|state| state.has_ended());
    if !matches!(ended, Some(TaskState::Failed | TaskState::Rejected)) {
        return (limit, None);
    }
    let running = tasks.last().filter(|task| task.status.state == TaskState::Running);
    match running.map(|task| task.started.unwrap_or(task.status.at).plus(TASK_STABLE_NS)) {
        Some(stable_at) if stable_at <= now => (limit, None),
        stable_at => (TASK_HISTORY, stable_at),
    }
}
