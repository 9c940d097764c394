//! New versions that some tasks read first.

use super::held::{held, node, service, task, with_tasks};
use super::*;
use crate::canary::{Decision, Verdict, Watched, decide};

fn moment(ns: u64) -> Timestamp {
    Timestamp::from_nanos(ns)
}

/// The first task of each service tries version 2, from nanosecond 100 on.
fn trying() -> State {
    let mut state = with_tasks();
    let version = NewVersion { activate: false, canary: 1, ..new_version(5, 2) };
    assert_eq!(
        state.run(5, at(100, Action::Rotate(Class::Secret, vec![version]))),
        Outcome::Rotated(vec![(id(5), 2)])
    );
    state
}

fn report(state: &mut State, n: u8, how: TaskState, version: u32) {
    let status = TaskStatus {
        state: how,
        at: moment(101),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let held = Some(vec![held(5, version)]);
    let report = TaskReport { task: task(n), status, held, seen: state.index() };
    state.run(state.index() + 1, at(101, Action::ReportTasks(node(), vec![report])));
}

fn versions(state: &State) -> Vec<(u8, Option<u32>)> {
    let assignments = state.assignments(node());
    [30, 31, 32].map(|n| (n, assignments[&task(n)].versions.first().copied().flatten())).to_vec()
}

fn decided(verdict: Verdict, label: VersionLabel) -> Vec<Decision> {
    let targets = vec![(id(5), VersionRef::Label(label))];
    vec![Decision { class: Class::Secret, verdict, targets }]
}

#[test]
fn the_first_tasks_try_a_version_and_all_get_it_once_they_have_done_well() {
    let mut state = trying();
    assert_eq!(versions(&state), [(30, Some(2)), (31, Some(1)), (32, Some(2))]);
    let destroy = DestroyVersion { id: id(5), number: 2, is_forced: true };
    let refused = state.run(6, at(100, Action::DestroyVersion(Class::Secret, destroy)));
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionNeeded { .. })), "{refused:?}");
    let monitor = state.services().get(service(20).object()).unwrap().spec.update.monitor_ns;
    let (mut watched, start) = (Watched::default(), moment(200));
    let end = start.plus(monitor);
    let mut decide = |state: &State, now| decide(state, now, &mut watched);
    report(&mut state, 30, TaskState::Running, 2);
    assert_eq!(decide(&state, start), [], "one of them does not have it yet");
    report(&mut state, 32, TaskState::Running, 2);
    assert_eq!(decide(&state, start), [], "from now on they are watched");
    assert_eq!(decide(&state, moment(end.nanos() - 1)), []);
    assert_eq!(decide(&state, end), decided(Verdict::Well, VersionLabel::pending()));
    let Decision { class, targets, .. } = decided(Verdict::Well, VersionLabel::pending()).remove(0);
    state.run(20, at(110, Action::Activate(class, targets)));
    assert_eq!(versions(&state), [(30, Some(2)), (31, Some(2)), (32, Some(2))]);
    assert_eq!(decide(&state, end), []);
    assert_eq!(state.canaries(Class::Secret).count(), 0);
}

#[test]
fn if_one_of_them_fails_all_go_back_and_the_version_stays_until_nobody_can_have_it() {
    let mut state = trying();
    report(&mut state, 30, TaskState::Running, 2);
    report(&mut state, 32, TaskState::Failed, 2);
    assert_eq!(
        decide(&state, moment(102), &mut Watched::default()),
        decided(Verdict::Failed, VersionLabel::current())
    );
    let Decision { class, targets, .. } =
        decide(&state, moment(102), &mut Watched::default()).remove(0);
    state.run(20, at(110, Action::Activate(class, targets)));
    assert_eq!(versions(&state)[..2], [(30, Some(1)), (31, Some(1))]);
    let secret = state.secrets().get(id(5)).unwrap();
    assert_eq!((secret.current(), secret.pending().unwrap().number, secret.canary), (1, 2, 0));
    let destroy = || {
        let one = DestroyVersion { id: id(5), number: 2, is_forced: false };
        at(110, Action::DestroyVersion(Class::Secret, one))
    };
    let refused = state.run(21, destroy());
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionHeld { .. })), "{refused:?}");
    report(&mut state, 30, TaskState::Running, 1);
    report(&mut state, 31, TaskState::Running, 1);
    assert_eq!(state.run(30, destroy()), Outcome::Done);
}
