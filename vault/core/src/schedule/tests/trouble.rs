//! Tests for which services trigger a warning.

use super::rolling::placed;
use super::*;
use crate::service::{RestartCondition, RestartPolicy};
use crate::state::command::NodeAction;

const FINE: &str = "fine";
const CRASHING: &str = "crashing";
const SHORT: &str = "short";

impl Bench {
    fn problem(&self, secs: u64) -> &'static str {
        let problems = service_problems(&self.state, Timestamp::from_nanos(secs * SECOND));
        match (problems.crashing.len(), problems.short.len()) {
            (0, 0) => FINE,
            (1, 0) => CRASHING,
            (0, 1) => SHORT,
            _ => panic!("{problems:?}"),
        }
    }

    /// Starts the next task at time `secs`, in seconds.
    fn start(&mut self, secs: u64) -> TaskId {
        self.settle(secs * SECOND);
        let task = self.live()[0];
        self.report(secs * SECOND, task, TaskState::Running);
        task
    }

    /// Runs `count` tasks in a row, each for `run_secs`. Returns the time at which the next task is
    /// due, in seconds.
    fn run_tasks(&mut self, count: usize, run_secs: u64, exit_state: TaskState) -> u64 {
        (0..count).fold(0, |secs, _| {
            let task = self.start(secs);
            self.report((secs + run_secs) * SECOND, task, exit_state);
            secs + run_secs + 5
        })
    }
}

fn with_another_command(spec: ServiceSpec) -> ServiceSpec {
    with(spec, |task| task.command = vec!["newer".to_owned()])
}

#[test]
fn three_consecutive_quick_failures_are_a_crash_loop() {
    for (count, run_secs, exit_state, expected) in [
        (2, 1, TaskState::Failed, FINE),
        (3, 1, TaskState::Failed, CRASHING),
        (9, 1, TaskState::Failed, CRASHING),
        (3, 600, TaskState::Failed, FINE),
        (3, 1, TaskState::Complete, FINE),
        (3, 1, TaskState::Shutdown, FINE),
    ] {
        let mut bench = Bench::with_replicas(1);
        let secs = bench.run_tasks(count, run_secs, exit_state);
        assert_eq!(bench.problem(secs), expected, "{count} runs of {run_secs} s, {exit_state:?}");
    }
}

#[test]
fn crash_loop_clears_after_stable_minute_or_update() {
    let mut bench = Bench::with_replicas(1);
    let secs = bench.run_tasks(3, 1, TaskState::Failed);
    bench.start(secs);
    assert_eq!([59, 60].map(|offset| bench.problem(secs + offset)), [CRASHING, FINE]);
    bench.update(secs * SECOND, with_another_command);
    assert_eq!(bench.problem(secs), FINE);
}

#[test]
fn unschedulable_tasks_are_reported_sooner_than_slow_starts() {
    let unschedulable =
        ServiceSpec { placement: placed(&["node.hostname==none"], &[]), ..spec("web") };
    for (service, expected) in [
        (unschedulable, [FINE, SHORT, SHORT]),
        (spec("web"), [FINE, FINE, SHORT]),
        (ServiceSpec { mode: Mode::Global, ..spec("web") }, [FINE, FINE, SHORT]),
        (ServiceSpec { replicas: 0, ..spec("web") }, [FINE, FINE, FINE]),
    ] {
        let mut bench = Bench::with(1, service.clone());
        bench.settle(0);
        assert_eq!([65, 66, 606].map(|secs| bench.problem(secs)), expected, "{service:?}");
    }
}

#[test]
fn expected_exit_is_not_reported_as_missing() {
    use RestartCondition::{Always, Never, OnFailure};
    let defaults = RestartPolicy::default();
    for (restart, exit_state, expected) in [
        (RestartPolicy { condition: Never, ..defaults }, TaskState::Complete, FINE),
        (RestartPolicy { condition: Never, ..defaults }, TaskState::Failed, FINE),
        (RestartPolicy { condition: OnFailure, ..defaults }, TaskState::Complete, FINE),
        (RestartPolicy { condition: OnFailure, ..defaults }, TaskState::Failed, SHORT),
        (
            RestartPolicy { condition: Always, delay_ns: 3_600 * SECOND, ..defaults },
            TaskState::Complete,
            FINE,
        ),
    ] {
        let mut bench = Bench::with(1, ServiceSpec { restart, ..spec("web") });
        bench.run_tasks(1, 1, exit_state);
        assert_eq!(bench.problem(3_600), expected, "{restart:?} {exit_state:?}");
    }
}

#[test]
fn slow_update_triggers_no_warning() {
    let mut bench = Bench::with_replicas(1);
    let old = bench.start(0);
    bench.update(1_000 * SECOND, with_another_command);
    bench.settle(2_000 * SECOND);
    assert_eq!((bench.live(), bench.problem(2_001)), (vec![], FINE), "the old task is stopping");
    bench.report(2_010 * SECOND, old, TaskState::Shutdown);
    assert_eq!(bench.problem(2_011), FINE, "the old task has stopped");
    bench.settle(2_011 * SECOND);
    assert_eq!(bench.problem(2_300), FINE, "the new task is starting");
    bench.start(2_300);
    assert_eq!(bench.problem(9_000), FINE, "the new task is running");
}

#[test]
fn task_on_lost_node_is_reported_after_a_minute() {
    let mut bench = Bench::with_replicas(1);
    bench.start(0);
    bench.apply(
        1_000 * SECOND,
        Action::Node(NodeAction::Report(vec![(node_id(0), NodeStatus::Down)])),
    );
    bench.settle(1_000 * SECOND);
    assert_eq!([1_065, 1_066].map(|secs| bench.problem(secs)), [FINE, SHORT]);
}
