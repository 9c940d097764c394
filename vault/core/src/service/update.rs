//! Rolling updates: the rules for replacing a service's tasks, and an update's progress.

use crate::limits::MONITOR_NS;
use crate::time::Timestamp;

/// The denominator for ratios, which are stored in thousandths to avoid floating point.
pub const PERMILLE: u32 = 1_000;

/// The action to take when too many new tasks fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailureAction {
    #[default]
    Pause,
    Continue,
    Rollback,
}

/// The order in which the old task stops and the new task starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    #[default]
    StopFirst,
    StartFirst,
}

/// Swarm's rules for replacing tasks. Rollbacks have a separate set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdateRules {
    /// The number of slots to update at once, or 0 for all.
    pub parallelism: u64,
    /// The delay between starting a new task and updating the next slot.
    pub delay_ns: u64,
    /// A task that exits within this time of starting counts as failed.
    pub monitor_ns: u64,
    /// The fraction of slots that may fail, in thousandths.
    pub failures_permille: u32,
    pub on_failure: FailureAction,
    pub order: Order,
}

impl Default for UpdateRules {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay_ns: 0,
            monitor_ns: MONITOR_NS,
            failures_permille: 0,
            on_failure: FailureAction::default(),
            order: Order::default(),
        }
    }
}

/// The reason for replacing tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The task spec changed.
    Spec,
    /// The task spec was rolled back.
    Rollback,
    /// A secret or config that the tasks read has a new version.
    Values,
}

/// The progress of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Running,
    /// Paused until the service is updated again.
    Paused,
    Done,
}

/// A service's most recent rolling update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The log index at which the update started. Tasks created after it belong to this update.
    pub since: u64,
    pub cause: Cause,
    pub progress: Progress,
    pub started_at: Timestamp,
    /// When the update paused or finished.
    pub ended_at: Option<Timestamp>,
    /// A status message in Swarm's wording.
    pub message: String,
}

impl Update {
    /// Creates an update that has just started.
    pub fn started(since: u64, now: Timestamp, cause: Cause, message: String) -> Self {
        let progress = Progress::Running;
        Self { since, cause, progress, started_at: now, ended_at: None, message }
    }

    /// Returns whether tasks are still being replaced.
    pub fn is_in_progress(&self) -> bool {
        self.progress == Progress::Running
    }

    /// Returns Swarm's name for the update's state.
    pub fn state_name(&self) -> &'static str {
        match (self.cause, self.progress) {
            (Cause::Rollback, Progress::Running) => "rollback_started",
            (Cause::Rollback, Progress::Paused) => "rollback_paused",
            (Cause::Rollback, Progress::Done) => "rollback_completed",
            (Cause::Spec | Cause::Values, Progress::Running) => "updating",
            (Cause::Spec | Cause::Values, Progress::Paused) => "paused",
            (Cause::Spec | Cause::Values, Progress::Done) => "completed",
        }
    }

    /// Returns `update` or `rollback`, for use in messages.
    pub fn kind_name(&self) -> &'static str {
        match self.cause {
            Cause::Spec | Cause::Values => "update",
            Cause::Rollback => "rollback",
        }
    }
}
