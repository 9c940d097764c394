//! Tests for the versions that tasks hold: how their holders are listed, how they are protected
//! from destruction, and when they are released.

use super::*;
use crate::node::Engine;
use crate::secret::expiry::ExpiryChange;
use crate::service::task::HeldVersion;
use crate::state::command::{HolderName, NewTask, SecretAction, ServiceAction};

pub(super) fn service(n: u8) -> ServiceId {
    ServiceId::from_entropy(entropy(n))
}

pub(super) fn task(n: u8) -> TaskId {
    TaskId::from_entropy(entropy(n))
}

pub(super) fn node() -> NodeId {
    NodeId::from_entropy(entropy(2))
}

pub(super) fn held(n: u8, version: u32) -> HeldVersion {
    HeldVersion::new(id(n), version)
}

/// Builds a report from a node that has seen no value changes.
fn report(n: u8, state: TaskState, held: Option<Vec<HeldVersion>>) -> Action {
    report_at(0, n, state, held)
}

/// Builds a report from a node that has seen all changes up to index `seen`.
fn report_at(seen: u64, n: u8, state: TaskState, held: Option<Vec<HeldVersion>>) -> Action {
    let at = Timestamp::default();
    let status = TaskStatus { state, at, error: String::new(), exit_code: None, container: None };
    Action::Service(ServiceAction::ReportTasks(
        node(),
        vec![TaskReport { task: task(n), status, held, seen }],
    ))
}

/// Returns a state with secret 5 at version 1, service "web" with tasks 30 and 31, and service
/// "api" with task 32.
pub(super) fn with_tasks() -> State {
    let mut state = with_secret();
    for (n, name, slots) in [(20, "web", &[30_u8, 31][..]), (21, "api", &[32])] {
        let grants = vec![grant(id(5), "a", "x")];
        let spec = ServiceSpec { replicas: 2, ..spec_with_grants(name, grants) };
        state.run(3, at(30, Action::Service(ServiceAction::Create(service(n), Box::new(spec)))));
        let create = |(slot, id): (u64, &u8)| {
            let id = task(*id);
            let service = service(n);
            let node = node();
            TaskChange::Create(NewTask { id, service, slot, node, attempt: 0, beside: vec![] })
        };
        let changes = (1..).zip(slots).map(create).collect();
        state.run(4, at(30, Action::Service(ServiceAction::ChangeTasks(changes))));
    }
    state
}

/// Returns each holder's version, service name and task count.
fn holders(state: &State) -> Vec<(u32, String, u64)> {
    let holders = state.held_counts(id(5));
    let mut holders: Vec<_> = holders
        .map(|holder| (holder.version, state.holder_name(holder.service), holder.tasks))
        .collect();
    holders.sort();
    holders
}

fn held_by(version: u32, service: &str, tasks: u64) -> (u32, String, u64) {
    (version, service.to_owned(), tasks)
}

#[test]
fn task_holds_assigned_version_until_its_node_reports() {
    let mut state = with_tasks();
    assert_eq!(holders(&state), [held_by(1, "api", 1), held_by(1, "web", 2)]);
    state.run(5, at(30, rotate(vec![new_version(5, 2)])));
    assert_eq!(holders(&state), [held_by(1, "api", 1), held_by(1, "web", 2)]);
    state.run(6, at(30, report(30, TaskState::Running, Some(vec![held(5, 2)]))));
    state.run(7, at(30, report(32, TaskState::Running, None)));
    let expected = [held_by(1, "api", 1), held_by(1, "web", 1), held_by(2, "web", 1)];
    assert_eq!(holders(&state), expected, "a report without held versions leaves them unchanged");
    let before = state.workload_index();
    state.run(8, at(30, report(32, TaskState::Running, Some(vec![held(5, 2)]))));
    assert_eq!(state.workload_index(), before, "the scheduler is not woken");
    state.run(9, at(30, report(32, TaskState::Assigned, Some(vec![held(5, 1)]))));
    assert_eq!(
        holders(&state)[1..],
        [held_by(2, "api", 1), held_by(2, "web", 1)],
        "a stale report is ignored"
    );
    state.run(10, at(30, report(31, TaskState::Rejected, Some(vec![held(5, 1)]))));
    assert_eq!(
        holders(&state),
        [held_by(2, "api", 1), held_by(2, "web", 1)],
        "an exited task holds nothing"
    );
    state.run(
        11,
        at(30, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Forget(task(31))]))),
    );
    assert_eq!(holders(&state).len(), 2);
}

#[test]
fn destroying_a_held_version_requires_force() {
    let mut state = with_tasks();
    state.run(5, at(30, rotate(vec![new_version(5, 2)])));
    let holder = |service: &str, tasks| HolderName { service: service.to_owned(), tasks };
    let held_by = |holders| {
        let kind = ObjectKind::Secret;
        let name = SecretName::parse("a").unwrap();
        Outcome::Refused(Refusal::VersionHeld { kind, name, number: 1, holders, others: 0 })
    };
    let held_by_both = held_by(vec![holder("api", 1), holder("web", 2)]);
    assert_eq!(state.run(6, at(30, destroy(1))), held_by_both);
    state.run(7, at(30, Action::Service(ServiceAction::Remove(service(21)))));
    let nameless = held_by(vec![holder(&service(21).to_string(), 1), holder("web", 2)]);
    assert_eq!(state.run(8, at(30, destroy(1))), nameless, "its task still runs");
    let mut forced = state.clone();
    let target = DestroyVersion { id: id(5), number: 1, is_forced: true };
    let force = Action::Secret(SecretAction::DestroyVersion(Class::Secret, target));
    assert_eq!(forced.run(9, at(30, force)), Outcome::Done);
    assert_eq!(numbers(&forced, 5), [2]);
    for n in [30, 31, 32] {
        state.run(9, at(30, report(n, TaskState::Shutdown, None)));
    }
    assert_eq!(state.run(10, at(30, destroy(1))), Outcome::Done, "the version is no longer held");
}

#[test]
fn orphaned_task_holds_nothing() {
    let mut state = with_tasks();
    state.run(
        5,
        at(30, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Orphan(task(32))]))),
    );
    assert_eq!(holders(&state), [held_by(1, "web", 2)]);
}

#[test]
fn current_version_cannot_be_destroyed_even_by_force() {
    let mut state = with_tasks();
    let target = DestroyVersion { id: id(5), number: 1, is_forced: true };
    let refused =
        state.run(5, at(30, Action::Secret(SecretAction::DestroyVersion(Class::Secret, target))));
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionNeeded { .. })), "{refused:?}");
}

#[test]
fn pruning_keeps_held_versions() {
    let mut state = with_tasks();
    for number in 2..=9 {
        state.run(u64::from(number) + 5, at(30, rotate(vec![new_version(5, number)])));
    }
    assert_eq!(numbers(&state, 5), [1, 2, 3, 4, 5, 6, 7, 8, 9], "no node has reported yet");
    for n in [30, 31, 32] {
        state.run(15, at(30, report_at(14, n, TaskState::Running, Some(vec![held(5, 9)]))));
    }
    state.run(16, at(30, rotate(vec![new_version(5, 10)])));
    assert_eq!(
        numbers(&state, 5),
        [6, 7, 8, 9, 10],
        "released versions are dropped by the next rotation"
    );
}

#[test]
fn reports_of_ungranted_objects_or_foreign_tasks_are_ignored() {
    let mut state = with_tasks();
    state.run(5, at(30, create_secret(6, "b")));
    let claim = vec![held(6, 1), held(5, 1), held(5, 7), held(5, 8)];
    state.run(6, at(30, report(30, TaskState::Running, Some(claim))));
    assert_eq!(state.held_counts(id(6)).count(), 0);
    assert_eq!(
        state.tasks().get(task(30)).unwrap().held,
        [held(5, HeldVersion::LOST)],
        "at most one version per grant, and versions 7 and 8 do not exist"
    );
    let status = TaskStatus {
        state: TaskState::Running,
        at: Timestamp::default(),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let other = TaskReport { task: task(31), status, held: Some(vec![]), seen: 9 };
    let other_node = NodeId::from_entropy(entropy(77));
    state.run(7, at(30, Action::Service(ServiceAction::ReportTasks(other_node, vec![other]))));
    assert_eq!(state.tasks().get(task(31)).unwrap().held, [held(5, 1)]);
}

// Covers case 50 in docs/attacks.md.
#[test]
fn report_that_changes_nothing_is_filtered_out() {
    let mut state = with_tasks();
    state.run(5, at(30, report(30, TaskState::Running, Some(vec![held(5, 1)]))));
    let filter_report = |state: &State, seen, task_state, held| {
        let Action::Service(ServiceAction::ReportTasks(_, mut reports)) =
            report_at(seen, 30, task_state, held)
        else {
            unreachable!()
        };
        let stored_task = state.tasks().get(task(30)).unwrap();
        state.filter_report(stored_task, reports.remove(0)).map(|report| report.held)
    };
    let granted = held(5, 1);
    let foreign = held(6, 1);
    let lost = held(5, HeldVersion::LOST);
    for (seen, task_state, reported, expected) in [
        (0, TaskState::Running, None, None),
        (0, TaskState::Running, Some(vec![granted]), None),
        (u64::MAX, TaskState::Running, Some(vec![granted]), None),
        (0, TaskState::Running, Some(vec![granted, foreign]), None),
        (0, TaskState::Assigned, Some(vec![]), None),
        (0, TaskState::Running, Some(vec![foreign]), Some(Some(vec![]))),
        (0, TaskState::Running, Some(vec![held(5, 2), foreign]), Some(Some(vec![lost]))),
        (0, TaskState::Shutdown, None, Some(None)),
    ] {
        let actual = filter_report(&state, seen, task_state, reported.clone());
        assert_eq!(actual, expected, "{seen} {task_state:?} {reported:?}");
    }
    let mut on_engine = state.clone();
    let node = Node::clone(state.node(node()).unwrap());
    on_engine.nodes.insert(Node { engine: Some(Engine::default()), ..node });
    let reported = Some(vec![held(5, 2)]);
    assert_eq!(
        filter_report(&on_engine, 0, TaskState::Running, reported),
        None,
        "held versions reported by an engine are ignored"
    );
    state.run(6, at(30, rotate(vec![new_version(5, 2)])));
    let is_forwarded =
        |state: &State| filter_report(state, 6, TaskState::Running, Some(vec![granted])).is_some();
    assert!(is_forwarded(&state), "the node has seen the change but still holds the old version");
    state.run(7, at(30, report_at(6, 30, TaskState::Running, Some(vec![granted]))));
    assert!(!is_forwarded(&state));
    state.run(8, at(30, Action::Service(ServiceAction::Remove(service(20)))));
    assert_eq!(
        filter_report(&state, 9, TaskState::Running, Some(vec![held(5, 9)])),
        None,
        "the service was removed"
    );
}

/// Returns the possible holders of version 2, as listed in the error from trying to destroy it.
fn holders_of_2(state: &State) -> Vec<(String, u64)> {
    match state.clone().run(90, at(90, destroy(2))) {
        Outcome::Refused(Refusal::VersionHeld { holders, number: 2, .. }) => {
            holders.into_iter().map(|holder| (holder.service, holder.tasks)).collect()
        }
        Outcome::Done => Vec::new(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn in_transit_version_is_held_until_nodes_catch_up() {
    let mut state = with_tasks();
    state.run(5, at(30, rotate(vec![new_version(5, 2)])));
    state.run(6, at(30, rotate(vec![new_version(5, 3)])));
    // Only version 1 is recorded, but any task may have received version 2 by now.
    assert_eq!(holders(&state), [held_by(1, "api", 1), held_by(1, "web", 2)]);
    let api = |tasks| ("api".to_owned(), tasks);
    let web = |tasks| ("web".to_owned(), tasks);
    assert_eq!(holders_of_2(&state), [api(1), web(2)]);
    // A report that predates the rotations does not show whether the task received version 2.
    state.run(7, at(30, report_at(4, 30, TaskState::Running, Some(vec![held(5, 1)]))));
    state.run(8, at(30, report_at(5, 31, TaskState::Running, Some(vec![held(5, 2)]))));
    assert_eq!(holders_of_2(&state), [api(1), web(2)]);
    state.run(9, at(30, report_at(6, 30, TaskState::Running, Some(vec![held(5, 3)]))));
    assert_eq!(holders_of_2(&state), [api(1), web(1)]);
    // A delayed report does not undo a newer one.
    state.run(10, at(30, report_at(5, 30, TaskState::Running, Some(vec![held(5, 3)]))));
    assert_eq!(holders_of_2(&state), [api(1), web(1)]);
    // The node has seen the change, but this task keeps its old files.
    state.run(11, at(30, report_at(6, 31, TaskState::Running, Some(vec![held(5, 1)]))));
    assert_eq!(holders_of_2(&state), [api(1)]);
    state.run(12, at(30, report(32, TaskState::Shutdown, None)));
    assert_eq!(holders_of_2(&state), [], "the last holder has exited");
}

#[test]
fn rolled_back_version_is_held_until_nodes_catch_up() {
    let mut state = with_tasks();
    state.run(5, at(30, rotate(vec![new_version(5, 2)])));
    state
        .run(6, at(30, Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![]))));
    assert_eq!(holders_of_2(&state).len(), 2);
    for n in [30, 31, 32] {
        state.run(7, at(30, report_at(6, n, TaskState::Running, Some(vec![held(5, 1)]))));
    }
    assert_eq!(holders_of_2(&state), []);
}

#[test]
fn pruning_keeps_versions_that_may_be_in_transit() {
    let mut state = with_tasks();
    let limit = Some(VersionLimit::parse(1).unwrap());
    let update = UpdateObject {
        id: id(5),
        expected: None,
        labels: None,
        limit,
        expiry: ExpiryChange::default(),
    };
    state.run(5, at(30, Action::Secret(SecretAction::Update(Class::Secret, update))));
    for number in 2..=4 {
        state.run(u64::from(number) + 4, at(30, rotate(vec![new_version(5, number)])));
    }
    assert_eq!(numbers(&state, 5), [1, 2, 3, 4]);
    for n in [30, 31, 32] {
        state.run(9, at(30, report_at(7, n, TaskState::Running, Some(vec![held(5, 3)]))));
    }
    state.run(10, at(30, rotate(vec![new_version(5, 5)])));
    assert_eq!(numbers(&state, 5), [3, 4, 5], "released versions are dropped");
}

#[test]
fn pruning_a_version_drops_its_label_history() {
    let mut state = with_secret();
    for number in [2, 3] {
        state.run(number.into(), at(30, rotate(vec![new_version(5, number)])));
    }
    let moved_versions = |state: &State| {
        let moves = state.secrets().get(id(5)).unwrap().versions.moves().clone();
        moves.iter().map(|label_move| label_move.number).collect::<Vec<_>>()
    };
    assert_eq!(moved_versions(&state), [1, 2, 1, 1], "current twice, then previous and standby");
    assert_eq!(state.run(4, at(30, destroy(1))), Outcome::Done);
    assert_eq!(moved_versions(&state), [2]);
}

#[test]
fn versions_kept_for_an_unresponsive_node_are_capped() {
    let mut state = with_tasks();
    for number in 2..=150 {
        state.run(u64::from(number) + 4, at(30, rotate(vec![new_version(5, number)])));
    }
    let remaining = numbers(&state, 5);
    assert_eq!(
        (remaining.len(), remaining[0], remaining[1]),
        (100, 1, 52),
        "the reported version is kept"
    );
}

#[test]
fn only_labels_that_tasks_follow_protect_a_version() {
    let mut state = with_secret();
    let blue = VersionLabel::parse("blue").unwrap();
    let label = |number| NewVersion { label: Some(blue.clone()), ..new_version(5, number) };
    state.run(3, at(30, rotate(vec![label(2)])));
    let grant_of = |version| Grant { version, ..grant(id(5), "a", "x") };
    let grants =
        [(20, grant_of(VersionRef::Label(blue.clone()))), (21, grant_of(VersionRef::Number(1)))];
    for (n, grant) in grants {
        let name = ["blue", "pinned"][usize::from(n - 20)];
        let spec = spec_with_grants(name, vec![grant]);
        state.run(4, at(30, Action::Service(ServiceAction::Create(service(n), Box::new(spec)))));
        let id = task(n);
        let service = service(n);
        let node = node();
        let create =
            TaskChange::Create(NewTask { id, service, slot: 1, node, attempt: 0, beside: vec![] });
        state.run(5, at(30, Action::Service(ServiceAction::ChangeTasks(vec![create]))));
    }
    // Version 3 becomes current but never gets the label `blue`, which moves from version 2 to
    // version 4.
    state.run(6, at(30, rotate(vec![new_version(5, 3)])));
    state.run(7, at(30, rotate(vec![label(4)])));
    state.run(8, at(30, rotate(vec![new_version(5, 5)])));
    assert_eq!(
        state.clone().run(9, at(30, destroy(3))),
        Outcome::Done,
        "no followed label pointed to version 3"
    );
    assert_eq!(holders_of_2(&state), [("blue".to_owned(), 1)]);
    // Once a service is removed, the labels that its tasks follow are unknown.
    state.run(9, at(30, Action::Service(ServiceAction::Remove(service(20)))));
    let refused = state.clone().run(10, at(30, destroy(3)));
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionHeld { .. })), "{refused:?}");
    state.run(11, at(30, report_at(11, 20, TaskState::Running, Some(vec![held(5, 5)]))));
    assert_eq!(holders_of_2(&state).len(), 1, "reports for a removed service are not trusted");
    state.run(12, at(30, report(20, TaskState::Shutdown, None)));
    assert_eq!(state.run(13, at(30, destroy(3))), Outcome::Done);
}
