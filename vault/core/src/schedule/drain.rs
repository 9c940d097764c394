//! Times the drains of tasks that are about to stop.
//!
//! A drain counts from when the leader sees it in the state, not from the timestamp of its log
//! entry. Proxies learn of it only after the commit, which a slow disk or an election can delay.

use std::collections::BTreeMap;

use super::Plan;
use crate::id::TaskId;
use crate::limits::TASK_CHANGES_MAX;
use crate::state::State;
use crate::state::command::TaskChange;
use crate::time::Timestamp;

/// The time at which this leader first saw each draining task.
#[derive(Clone, Default)]
pub struct DrainTimers(BTreeMap<TaskId, Timestamp>);

impl DrainTimers {
    /// Adds the ends of drains to a plan. They go first, so that a full plan cannot delay them.
    pub fn extend_plan(&mut self, state: &State, now: Timestamp, plan: &mut Plan) {
        let previous = std::mem::take(&mut self.0);
        let mut ends = Vec::new();
        for task in state.tasks().iter().filter(|task| task.is_draining) {
            // The cluster's time may have been set back.
            let since = previous.get(&task.id).map_or(now, |since| now.min(*since));
            self.0.insert(task.id, since);
            let deadline = since.plus(state.drain_ns(task));
            if deadline <= now {
                ends.push(TaskChange::EndDrain(task.id));
            } else {
                plan.wake_at = Some(plan.wake_at.map_or(deadline, |at| at.min(deadline)));
            }
        }
        plan.changes.splice(..0, ends);
        plan.changes.truncate(TASK_CHANGES_MAX);
    }
}
