//! When a task that ended by itself gets a successor.

use crate::limits::RESTART_DELAY_NS;
use crate::service::task::TaskState;

/// After which end a task is followed by another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartCondition {
    Never,
    /// After any end but a good one.
    OnFailure,
    #[default]
    Always,
}

impl RestartCondition {
    /// Whether a task that ended so by itself has no successor.
    pub fn ends_with(self, state: TaskState) -> bool {
        use TaskState::{Complete, Failed, Rejected};
        match self {
            Self::Never => [Complete, Failed, Rejected].contains(&state),
            Self::OnFailure => state == Complete,
            Self::Always => false,
        }
    }
}

/// Swarm's rules for restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// From the end of a task to its successor.
    pub delay_ns: u64,
    /// Successors in a row; 0 for any number.
    pub attempts_max: u32,
    /// A task that ran for so long begins a new row; 0: the row never ends.
    pub window_ns: u64,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        let condition = RestartCondition::default();
        Self { condition, delay_ns: RESTART_DELAY_NS, attempts_max: 0, window_ns: 0 }
    }
}
