//! Restart policies, which decide whether a task that exited on its own is replaced.

use crate::limits::RESTART_DELAY_NS;
use crate::service::task::TaskState;

/// The condition under which an exited task is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartCondition {
    Never,
    /// Restart the task only if it exited unsuccessfully.
    OnFailure,
    #[default]
    Always,
}

impl RestartCondition {
    /// Returns whether a task that exited on its own in this state is left without a replacement.
    pub fn is_final_state(self, state: TaskState) -> bool {
        use TaskState::{Complete, Failed, Rejected};
        match self {
            Self::Never => [Complete, Failed, Rejected].contains(&state),
            Self::OnFailure => state == Complete,
            Self::Always => false,
        }
    }
}

/// A restart policy, as in Swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// The delay between a task's exit and its replacement.
    pub delay_ns: u64,
    /// The maximum number of consecutive restarts, or 0 for no limit.
    pub attempts_max: u32,
    /// A task that runs for this long resets the restart count. If 0, the count is never reset.
    pub window_ns: u64,
}

impl RestartPolicy {
    /// Returns whether a failed task is replaced, however often it fails.
    pub(crate) fn retries_forever(&self) -> bool {
        self.condition != RestartCondition::Never && self.attempts_max == 0
    }
}

impl Default for RestartPolicy {
    fn default() -> Self {
        let condition = RestartCondition::default();
        Self { condition, delay_ns: RESTART_DELAY_NS, attempts_max: 0, window_ns: 0 }
    }
}
