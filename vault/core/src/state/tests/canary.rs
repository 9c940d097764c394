//! Tests for canaries, in which a few tasks read a new version first.

use super::held::{held, node, service, task, with_tasks};
use super::*;
use crate::secret::canary::{CanaryResult, Decision};
use crate::secret::canary_timers::{CanaryTimers, decide};
use crate::state::command::{RolledBack, SecretAction, ServiceAction};

fn moment(ns: u64) -> Timestamp {
    Timestamp::from_nanos(ns)
}

/// Returns a state in which each service's first task is a canary for version 2. The canary starts
/// at nanosecond 100.
pub(super) fn with_canary() -> State {
    let mut state = with_tasks();
    let version = NewVersion { activate: false, canary: 1, ..new_version(5, 2) };
    assert_eq!(
        state.run(5, at(100, Action::Secret(SecretAction::Rotate(Class::Secret, vec![version])))),
        Outcome::Rotated(vec![(id(5), 2)])
    );
    state
}

pub(super) fn report(state: &mut State, n: u8, task_state: TaskState, version: u32) {
    let status = TaskStatus {
        state: task_state,
        at: moment(101),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let held = Some(vec![held(5, version)]);
    let report = TaskReport { task: task(n), status, held, seen: state.index() };
    state.run(
        state.index() + 1,
        at(101, Action::Service(ServiceAction::ReportTasks(node(), vec![report]))),
    );
}

fn versions(state: &State) -> Vec<(u8, Option<u32>)> {
    let assignments = state.assignments(node());
    [30, 31, 32].map(|n| (n, assignments[&task(n)].versions.first().copied().flatten())).to_vec()
}

fn rollback(state: &mut State) -> Outcome {
    state.run(
        state.index() + 1,
        at(120, Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![]))),
    )
}

/// Ends the canary as the leader would, and returns the result.
pub(super) fn end(state: &mut State) -> CanaryResult {
    let decision = decide(state, moment(102), &mut CanaryTimers::default()).remove(0);
    state.run(
        state.index() + 1,
        at(110, Action::Secret(SecretAction::EndCanary(Box::new(decision)))),
    );
    state.canary_outcome(id(5)).unwrap().result.clone()
}

#[test]
fn healthy_canary_rolls_out_to_all_tasks() {
    let mut state = with_canary();
    assert_eq!(versions(&state), [(30, Some(2)), (31, Some(1)), (32, Some(2))]);
    let destroy = DestroyVersion { id: id(5), number: 2, is_forced: true };
    let refused =
        state.run(6, at(100, Action::Secret(SecretAction::DestroyVersion(Class::Secret, destroy))));
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionNeeded { .. })), "{refused:?}");
    let monitor = state.services().get(service(20).object()).unwrap().spec.update.monitor_ns;
    let mut timers = CanaryTimers::default();
    let start = moment(200);
    let end = start.plus(monitor);
    let mut decide = |state: &State, now| decide(state, now, &mut timers);
    report(&mut state, 30, TaskState::Running, 2);
    assert_eq!(decide(&state, start), [], "one canary task does not have the version yet");
    report(&mut state, 32, TaskState::Running, 2);
    assert_eq!(decide(&state, start), [], "the monitor period starts now");
    assert_eq!(decide(&state, moment(end.nanos() - 1)), []);
    spread::report_open(&mut state, 30, 2);
    let passed = Decision { class: Class::Secret, targets: vec![(id(5), 2)], failure: None };
    assert_eq!(decide(&state, end), std::slice::from_ref(&passed));
    state.run(20, at(110, Action::Secret(SecretAction::EndCanary(Box::new(passed)))));
    assert_eq!(state.canary_outcome(id(5)).unwrap().result, CanaryResult::Passed);
    assert_eq!(versions(&state), [(30, Some(2)), (31, Some(2)), (32, Some(2))]);
    assert_eq!(decide(&state, end), []);
    assert_eq!(state.canaries(Class::Secret).count(), 0);
}

#[test]
fn failed_canary_rolls_back_and_keeps_held_version() {
    let mut state = with_canary();
    report(&mut state, 30, TaskState::Running, 2);
    report(&mut state, 32, TaskState::Failed, 2);
    let CanaryResult::Failed(failure) = end(&mut state) else { panic!("the canary did not fail") };
    assert!(failure.reason.starts_with("task api.1 on "), "{failure:?}");
    assert_eq!(state.delivery_problems(moment(110)).failed_canaries.len(), 1);
    assert_eq!(versions(&state)[..2], [(30, Some(1)), (31, Some(1))]);
    let secret = state.secrets().get(id(5)).unwrap();
    assert_eq!((secret.current(), secret.pending().unwrap().number, secret.canary), (1, 2, 0));
    let destroy = || {
        let target = DestroyVersion { id: id(5), number: 2, is_forced: false };
        at(110, Action::Secret(SecretAction::DestroyVersion(Class::Secret, target)))
    };
    let refused = state.run(21, destroy());
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionHeld { .. })), "{refused:?}");
    report(&mut state, 30, TaskState::Running, 1);
    report(&mut state, 31, TaskState::Running, 1);
    assert_eq!(state.run(30, destroy()), Outcome::Done);
    assert_eq!(state.delivery_problems(moment(110)).failed_canaries, []);
}

/// Returns a state in which version 2 is current, version 1 is previous, and a canary is testing
/// version 3.
fn with_third_version_canary() -> State {
    let mut state = with_tasks();
    state.run(5, at(90, rotate(vec![new_version(5, 2)])));
    let version = NewVersion { activate: false, canary: 1, ..new_version(5, 3) };
    state.run(6, at(100, rotate(vec![version])));
    state
}

#[test]
fn a_rollback_during_a_canary_aborts_it() {
    let mut state = with_third_version_canary();
    let aborted = RolledBack { id: id(5), from: 3, to: 2, was_canary: true };
    assert_eq!(rollback(&mut state), Outcome::RolledBack(vec![aborted]));
    assert_eq!(versions(&state), [(30, Some(2)), (31, Some(2)), (32, Some(2))]);
    assert_eq!(state.canary_outcome(id(5)).unwrap().result, CanaryResult::Aborted);
    let late_decision = Decision { class: Class::Secret, targets: vec![(id(5), 3)], failure: None };
    state.run(20, at(130, Action::Secret(SecretAction::EndCanary(Box::new(late_decision)))));
    assert_eq!(state.secrets().get(id(5)).unwrap().current(), 2, "a late verdict is ignored");
}

#[test]
fn a_rollback_after_a_failed_canary_is_refused() {
    let mut state = with_third_version_canary();
    report(&mut state, 32, TaskState::Failed, 3);
    end(&mut state);
    let Outcome::Refused(refusal) = rollback(&mut state) else {
        panic!("unexpectedly rolled back to version 1")
    };
    assert!(refusal.to_string().contains("version 3 was already rolled back"), "{refusal}");
}

#[test]
fn a_second_rollback_does_not_roll_forward() {
    let mut state = with_tasks();
    state.run(5, at(90, rotate(vec![new_version(5, 2)])));
    let rolled_back = RolledBack { id: id(5), from: 2, to: 1, was_canary: false };
    assert_eq!(rollback(&mut state), Outcome::RolledBack(vec![rolled_back]));
    let Outcome::Refused(refusal) = rollback(&mut state) else {
        panic!("unexpectedly rolled forward")
    };
    assert!(refusal.to_string().ends_with("no earlier version to go back to"), "{refusal}");
}

#[test]
fn canary_that_nothing_opened_is_not_promoted() {
    let mut state = with_canary();
    report(&mut state, 30, TaskState::Running, 2);
    let healthy = Decision { class: Class::Secret, targets: vec![(id(5), 2)], failure: None };
    state.run(20, at(110, Action::Secret(SecretAction::EndCanary(Box::new(healthy)))));
    assert_eq!(state.canary_outcome(id(5)).unwrap().result, CanaryResult::Untested);
    assert_eq!(state.secrets().get(id(5)).unwrap().current(), 1);
}

#[test]
fn rollbacks_go_further_back_and_skip_rejected_versions() {
    let state = &mut with_third_version_canary();
    let to =
        |number| Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![number]));
    rollback(state);
    for number in [4, 5] {
        standby::run(state, rotate(vec![new_version(5, number)]));
    }
    rollback(state);
    for target in [2, 1] {
        let Outcome::Refused(refusal) = rollback(state) else { panic!("went back unasked") };
        assert!(refusal.to_string().ends_with(&format!("rollback --to {target} a")), "{refusal}");
        for _attempt in 0..2 {
            standby::run(state, to(target));
            assert_eq!(state.secrets().get(id(5)).unwrap().current(), target);
        }
    }
    assert!(matches!(state.run(state.index() + 1, at(130, to(4))), Outcome::Refused(_)));
}
