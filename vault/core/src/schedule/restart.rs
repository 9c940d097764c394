//! Applies the restart policy: whether and when an exited task is replaced, and with which attempt
//! number.

use crate::limits::{REJECTED_DELAY_NS_MAX, REJECTED_DELAY_NS_MIN};
use crate::number::saturate;
use crate::service::task::{Task, TaskState};
use crate::service::{RestartCondition, RestartPolicy};
use crate::time::Timestamp;

/// A scheduled restart.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NextAttempt {
    pub(super) due: Timestamp,
    /// The attempt number. It stays 0 unless the restart policy limits the number of attempts.
    pub(super) attempt: u32,
}

/// Returns the restart delay after `rejected` consecutive rejections.
fn delay_ns(policy: &RestartPolicy, rejected: usize) -> u64 {
    let doublings = saturate::<u32>(rejected).saturating_sub(1);
    if doublings == 0 {
        return policy.delay_ns;
    }
    let delay_ns = policy.delay_ns.max(REJECTED_DELAY_NS_MIN);
    let delay_ns = delay_ns.saturating_mul(2_u64.saturating_pow(doublings));
    delay_ns.min(REJECTED_DELAY_NS_MAX).max(policy.delay_ns)
}

/// Returns the next attempt for an exited task, or `None` if it should not be restarted. `rejected`
/// is the number of consecutive rejections, including this task.
pub(super) fn next_attempt(
    task: &Task,
    policy: &RestartPolicy,
    rejected: usize,
) -> Option<NextAttempt> {
    let ended_at = task.status.at;
    let should_restart = match (task.status.state, policy.condition) {
        // The task was stopped along with its node or daemon rather than exiting on its own, so the
        // restart policy does not apply.
        (TaskState::Shutdown | TaskState::Orphaned, _) => {
            return Some(NextAttempt { due: ended_at, attempt: task.attempt });
        }
        (_, RestartCondition::Always) => true,
        (state, RestartCondition::OnFailure) => state != TaskState::Complete,
        (_, RestartCondition::Never) => false,
    };

    // A task that outlasted the window starts the count again. A window of 0 means that none does.
    let ran_ns = task.started.map_or(0, |started| ended_at.since(started));
    let is_new_window = policy.window_ns > 0 && ran_ns >= policy.window_ns;
    let attempt = match policy.attempts_max {
        // Without a limit, attempts are not counted.
        0 => 0,
        _ if is_new_window => 1,
        _ => task.attempt.saturating_add(1),
    };

    let due = ended_at.plus(delay_ns(policy, rejected));
    (should_restart && attempt <= policy.attempts_max).then_some(NextAttempt { due, attempt })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, ServiceId, TaskId};
    use crate::service::task::TaskStatus;

    const SECOND: u64 = 1_000_000_000;

    /// Returns a task that started at 10 s and exited at 20 s.
    fn ended(state: TaskState, attempt: u32) -> Task {
        let at = Timestamp::from_nanos(20 * SECOND);
        Task {
            opened: Vec::new(),
            id: TaskId::from_entropy([1; 17]),
            service: ServiceId::from_entropy([2; 17]),
            created_index: 1,
            created_at: Timestamp::default(),
            slot: 1,
            node: NodeId::from_entropy([3; 17]),
            status: TaskStatus {
                state,
                at,
                error: String::new(),
                exit_code: None,
                container: None,
            },
            spec_index: 0,
            started: Some(Timestamp::from_nanos(10 * SECOND)),
            attempt,
            desired: TaskState::Running,
            stopping_since: None,
            is_draining: false,
            claim: None,
            held: Vec::new(),
            seen: 1,
        }
    }

    #[test]
    fn restarts_follow_the_restart_policy() {
        use RestartCondition::{Always, Never, OnFailure};
        use TaskState::{Complete, Failed, Rejected, Shutdown};
        let next = |secs, attempt| {
            Some(NextAttempt { due: Timestamp::from_nanos(secs * SECOND), attempt })
        };
        for (condition, attempts_max, window, state, attempt, expected) in [
            (Always, 0, 0, Complete, 0, next(22, 0)),
            (Always, 0, 0, Failed, 0, next(22, 0)),
            (OnFailure, 0, 0, Complete, 0, None),
            (OnFailure, 0, 0, Failed, 0, next(22, 0)),
            (OnFailure, 0, 0, Rejected, 0, next(22, 0)),
            (Never, 0, 0, Failed, 0, None),
            (Never, 0, 0, Shutdown, 0, next(20, 0)),
            (Always, 2, 0, Failed, 0, next(22, 1)),
            (Always, 2, 0, Failed, 1, next(22, 2)),
            (Always, 2, 0, Failed, 2, None),
            (Always, 2, 0, Shutdown, 2, next(20, 2)),
            (Always, 2, 11, Failed, 2, None),
            (Always, 2, 10, Failed, 2, next(22, 1)),
        ] {
            let window_ns = window * SECOND;
            let policy = RestartPolicy { condition, delay_ns: 2 * SECOND, attempts_max, window_ns };
            let actual = next_attempt(&ended(state, attempt), &policy, 0);
            assert_eq!(
                actual, expected,
                "{condition:?} {attempts_max} {window} {state:?} {attempt}"
            );
        }
    }

    #[test]
    fn consecutive_rejections_back_off_exponentially() {
        for (delay_secs, rejected, expected_secs) in [
            (5, 0, 5),
            (5, 1, 5),
            (5, 2, 10),
            (5, 5, 80),
            (5, usize::MAX, 300),
            (0, 1, 0),
            (0, 2, 2),
            (400, 5, 400),
        ] {
            let policy =
                RestartPolicy { delay_ns: delay_secs * SECOND, ..RestartPolicy::default() };
            let actual = delay_ns(&policy, rejected);
            assert_eq!(actual, expected_secs * SECOND, "{delay_secs} s, {rejected} in a row");
        }
    }
}
