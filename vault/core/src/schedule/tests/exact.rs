//! Tests of concurrent changes and timing edge cases.

use super::rolling::{replicated, with_command};
use super::*;
use crate::service::{Progress, RestartCondition, RestartPolicy, UpdateRules};
use crate::state::command::ServiceAction;

#[test]
fn overlapping_updates_cause_no_gap_or_delay() {
    use TaskState::{Running, Shutdown};
    for (has_run, expected) in
        [(true, [Shutdown, Running, Running]), (false, [Running, Shutdown, Running])]
    {
        let update = UpdateRules { order: Order::StartFirst, ..UpdateRules::default() };
        let mut bench = Bench::with(1, ServiceSpec { update, ..replicated(1) });
        bench.converge(0);
        bench.update(1, |spec| with_command(spec, "second"));
        bench.settle(1);
        let second = bench.state.tasks().iter().find(|task| task.spec_index > 0).unwrap().id;
        if has_run {
            bench.report(2, second, Running);
        }
        bench.update(3, |spec| with_command(spec, "third"));
        bench.settle(3);
        let mut tasks: Vec<_> = bench.state.tasks().iter().collect();
        tasks.sort_by_key(|task| task.created_index);
        let desired: Vec<_> = tasks.iter().map(|task| task.desired).collect();
        assert_eq!(desired, expected, "the second one has run: {has_run}");
    }
}

#[test]
fn two_leaders_cannot_fill_a_slot_twice() {
    for (is_global, slot, second_node, expected) in
        [(false, 1, 1, 1), (true, 0, 1, 2), (true, 0, 0, 1)]
    {
        let mut bench = Bench::with(
            2,
            ServiceSpec { mode: Mode::from_flags(is_global, false), ..replicated(1) },
        );
        for (number, node) in [(1, 0), (2, second_node)] {
            let id = task_id(number);
            let service = Bench::service();
            let node = node_id(node);
            let new = NewTask { id, service, slot, node, attempt: 0, beside: Vec::new() };
            bench.apply(
                0,
                Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)])),
            );
        }
        assert_eq!(bench.state.tasks().len(), expected, "{is_global} {second_node}");
    }
}

#[test]
fn task_start_time_is_preserved() {
    use TaskState::{Failed, Preparing, Running};
    let mut bench = Bench::with(1, replicated(1));
    bench.settle(0);
    let task = bench.live()[0];
    for (ns, state) in (1..).zip([Preparing, Running, Running, Failed]) {
        bench.report(ns, task, state);
    }
    assert_eq!(bench.state.tasks().get(task).unwrap().started, Some(Timestamp::from_nanos(2)));
}

#[test]
fn placement_prefers_the_least_loaded_node() {
    let mut bench = Bench::with(2, replicated(1));
    bench.converge(0);
    let other = ServiceId::from_entropy([8; 17]);
    bench.apply(1, Action::Service(ServiceAction::Create(other, Box::new(spec("api")))));
    bench.converge(1);
    assert_eq!(bench.spread(2), [1, 1]);
}

#[test]
fn switching_to_global_drops_replicated_tasks() {
    use Availability::{Active, Pause};
    let mut bench = Bench::with(2, replicated(2));
    for (is_global, availability, expected) in
        [(false, Active, 2), (true, Pause, 1), (true, Active, 2)]
    {
        bench.set_availability(1, availability);
        bench.update(1, |spec| ServiceSpec { mode: Mode::from_flags(is_global, false), ..spec });
        bench.converge(1);
        let slots: Vec<_> = bench.state.tasks().iter().map(|task| task.slot).collect();
        assert_eq!(slots.len(), expected, "{slots:?}");
        assert!(slots.iter().all(|slot| (*slot == 0) == is_global), "{slots:?}");
        let service = bench.state.services().get(Bench::service().object()).unwrap();
        assert_eq!(desired_tasks(&bench.state, service), u64::try_from(expected).unwrap());
    }
}

#[test]
fn monitoring_period_starts_when_the_task_does() {
    let mut bench = Bench::with(1, replicated(1));
    bench.converge(0);
    bench.update(SECOND, |spec| with_command(spec, "other"));
    bench.settle(SECOND);
    bench.run_round(SECOND);
    let watching = bench.converge(4 * SECOND);
    assert_eq!(watching.wake_at, Some(Timestamp::from_nanos(9 * SECOND)));
    for (secs, progress) in [(8, Progress::Running), (9, Progress::Done)] {
        bench.converge(secs * SECOND);
        assert_eq!(bench.progress().0, progress, "{secs} s");
    }
}

#[test]
fn update_fails_if_long_running_task_exits_early() {
    use RestartCondition::{Always, Never, OnFailure};
    for (condition, progress) in
        [(Always, Progress::Paused), (OnFailure, Progress::Running), (Never, Progress::Running)]
    {
        let restart = RestartPolicy { condition, ..RestartPolicy::default() };
        let mut bench = Bench::with(1, ServiceSpec { restart, ..replicated(2) });
        bench.converge(0);
        bench.update(1, |spec| with_command(spec, "other"));
        bench.settle(1);
        bench.run_round(2);
        let new = bench.state.tasks().iter().find(|task| task.spec_index > 0).unwrap().id;
        bench.report(3, new, TaskState::Complete);
        bench.settle(3);
        assert_eq!(bench.progress().0, progress, "{condition:?}");
    }
}

/// If one command both creates a task and starts an update, the task was planned before the update
/// and is not part of it.
#[test]
fn task_created_at_update_start_is_not_monitored() {
    for (state, progress) in
        [(TaskState::Failed, Progress::Running), (TaskState::Running, Progress::Done)]
    {
        let mut bench = Bench::with(1, replicated(2));
        bench.converge(0);
        let failed = bench.live()[0];
        let slot = bench.state.tasks().get(failed).unwrap().slot;
        bench.report(1, failed, TaskState::Failed);
        let id = task_id(99);
        let service = Bench::service();
        let node = node_id(0);
        let new = NewTask { id, service, slot, node, attempt: 0, beside: Vec::new() };
        let begin = TaskChange::UpdateTransition(
            service,
            0,
            crate::state::command::UpdateTransition::Begin,
        );
        bench.apply(
            1,
            Action::Service(ServiceAction::ChangeTasks(vec![begin, TaskChange::Create(new)])),
        );
        bench.report(4 * SECOND, id, state);
        let settle_secs = if state == TaskState::Failed { 4 } else { 6 };
        bench.settle(settle_secs * SECOND);
        assert_eq!(bench.progress().0, progress, "{state:?}");
    }
}
