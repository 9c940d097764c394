//! Finds tasks that were asked to stop but are still running. This can go on for days if a service
//! has a long stop grace period.

use std::collections::BTreeSet;

use crate::limits::TASK_STOPPING_NS;
use crate::service::task::{Task, TaskState};
use crate::state::State;
use crate::time::Timestamp;

impl State {
    /// Returns a service's stopping tasks. A removed service can only be referenced by its full ID.
    pub fn stopping_tasks(&self, reference: &str) -> Vec<&Task> {
        let service =
            self.services.find(reference).ok().filter(|service| !service.spec.is_volume());
        let service_id = service.map(|service| service.id);
        let is_match = |task: &Task| match self.services.get(task.service.object()) {
            Some(service) => Some(service.id) == service_id && task.desired > TaskState::Running,
            None => task.service.as_str() == reference,
        };
        let tasks = self.tasks.iter().map(AsRef::as_ref);
        tasks.filter(|task| !task.status.state.has_ended() && is_match(task)).collect()
    }

    /// Returns the services with a task that has been stopping for a long time on a node that is
    /// up.
    pub(in crate::state) fn slow_to_stop(&self, now: Timestamp) -> Vec<String> {
        let slow = self.tasks.iter().filter(|task| {
            task.stopping_since.is_some_and(|since| since.plus(TASK_STOPPING_NS) < now)
                && !task.status.state.has_ended()
                && self.is_ready(task.node)
                && self.volume_of(task).is_none()
        });
        let names: BTreeSet<_> = slow.map(|task| self.holder_name(task.service)).collect();
        names.into_iter().collect()
    }
}
