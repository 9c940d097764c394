//! Tests for service updates and rollbacks.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::id::TaskId;
use crate::limits::FORMER_SPECS_MAX;
use crate::service::assignment::{self, ValueKey};
use crate::service::task::HeldVersion;
use crate::service::tests::with;
use crate::service::{Follow, Service};
use crate::state::command::{
    NewTask, SecretAction, ServiceAction, TaskChange, UpdateService, UpdateTransition,
};

fn service_id() -> ServiceId {
    ServiceId::from_entropy(entropy(20))
}

fn service(state: &State) -> &Service {
    state.services().get(service_id().object()).unwrap()
}

/// Returns a state with the service "web", whose only task is granted secret 5.
fn with_service(follow: Follow) -> State {
    let mut state = with_secret();
    let spec = spec_with_grants("web", vec![grant(id(5), "a", "x")]);
    let spec = Box::new(with(spec, |task| task.follow = follow));
    state.run(3, at(30, Action::Service(ServiceAction::Create(service_id(), spec))));
    let id = TaskId::from_entropy(entropy(30));
    let node = NodeId::from_entropy(entropy(2));
    let new = NewTask { id, service: service_id(), slot: 1, node, attempt: 0, beside: vec![] };
    state
        .run(4, at(30, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)]))));
    state
}

fn update(expected: Option<u64>, spec: ServiceSpec) -> Action {
    Action::Service(ServiceAction::Update(UpdateService {
        id: service_id(),
        expected,
        spec: Box::new(spec),
    }))
}

#[test]
fn invalid_update_is_rejected_and_changes_nothing() {
    let mut state = with_service(Follow::default());
    let spec = || service(&state).spec.clone();
    let other = grant(id(6), "b", "y");
    for (action, expected) in [
        (update(Some(2), spec()), Refusal::OutOfSequence),
        (update(None, super::spec("api")), Refusal::NoRename { name: "web".into() }),
        (
            update(Some(3), with(spec(), |task| task.grants.push(other.clone()))),
            Refusal::GrantedSecretsMissing { names: vec!["b".into()] },
        ),
        (
            update(
                None,
                with(spec(), |task| {
                    task.grants.push(Grant { class: Class::Config, ..other.clone() });
                }),
            ),
            Refusal::GrantedConfigsMissing { names: vec!["b".into()] },
        ),
    ] {
        let mut after = state.clone();
        assert_eq!(after.run(5, at(40, action)), Outcome::Refused(expected));
        assert_eq!(service(&after), service(&state));
    }
    assert_eq!(state.run(5, at(40, update(Some(3), spec()))), Outcome::Done);
    assert_eq!(service(&state).meta.version_index, 5);
}

#[test]
fn rollback_to_removed_secret_fails_without_blocking_updates() {
    let mut state = with_service(Follow::default());
    let bare = with(service(&state).spec.clone(), |task| task.grants.clear());
    state.run(5, at(40, update(None, bare.clone())));
    let held = HeldVersion::new(id(5), 1);
    let task = state.tasks().iter().next().unwrap();
    assert_eq!(state.task_spec(task).unwrap().grants.len(), 1, "the task keeps its original spec");
    assert_eq!(task.held, [held]);
    assert_eq!(
        state.run(6, at(40, Action::Secret(SecretAction::Remove(Class::Secret, id(5))))),
        Outcome::Done
    );
    let before = service(&state).clone();
    let refused =
        state.run(7, at(40, Action::Service(ServiceAction::Rollback(service_id(), None))));
    let names = vec!["a".to_owned()];
    assert_eq!(refused, Outcome::Refused(Refusal::GrantedSecretsMissing { names }));
    assert_eq!(service(&state), &before);
    let scaled = ServiceSpec { replicas: 2, ..bare };
    assert_eq!(state.run(8, at(40, update(None, scaled))), Outcome::Done);
}

#[test]
fn stopping_task_or_removed_grant_gets_no_updates() {
    let task = TaskId::from_entropy(entropy(30));
    let versions = |state: &State| {
        let node = state.tasks().get(task).unwrap().node;
        let assignment = state.assignments(node).remove(&task).unwrap();
        (assignment.versions, assignment.seen)
    };
    for (follow, followed) in [(Follow::default(), Some(2)), (Follow::Restart, None)] {
        for is_running in [false, true] {
            let mut state = with_service(follow);
            assert_eq!(versions(&state), (vec![Some(1)], 2));
            if is_running {
                state.run(4, at(40, report_running(task)));
            }
            state.run(5, at(40, rotate(vec![new_version(5, 2)])));
            let expected = if is_running { followed } else { Some(2) };
            assert_eq!(versions(&state), (vec![expected], 5), "{follow:?} {is_running}");
            // A running task keeps its version, and one that has not started gets the version it
            // was created with.
            let when_stopping = (vec![None], 5);
            let without_grant = (vec![(!is_running).then_some(1)], 5);
            let mut stopped = state.clone();
            let stop = TaskChange::Desire(task, TaskState::Shutdown);
            stopped.run(6, at(40, Action::Service(ServiceAction::ChangeTasks(vec![stop]))));
            assert_eq!(versions(&stopped), when_stopping, "it is being stopped");
            let bare = with(service(&state).spec.clone(), |task| task.grants.clear());
            state.run(6, at(40, update(None, bare)));
            assert_eq!(versions(&state), without_grant, "the grant was removed from the service");
        }
    }
}

#[test]
fn node_is_sent_only_its_own_tasks_and_values() {
    let mut state = with_service(Follow::default());
    let task = TaskId::from_entropy(entropy(30));
    let other = NodeId::from_entropy(entropy(9));
    let node = state.tasks().get(task).unwrap().node;
    assert_eq!(state.assignments(other), BTreeMap::new());
    let before = state.assignments(node);
    let expected = ValueKey { class: Class::Secret, object: id(5), version: 1, field: None };
    assert_eq!(assignment::values(&before), BTreeSet::from([expected]));
    state.run(4, at(40, report_running(task)));
    let after = state.assignments(node);
    assert!(
        after != before && after[&task].is_unchanged_from(&before[&task]),
        "only the node's own report changed"
    );
    let status =
        TaskStatus { state: TaskState::Complete, ..TaskStatus::clone(&task_status(&state, task)) };
    let report = TaskReport { task, status, held: None, seen: 0 };
    state.run(5, at(40, Action::Service(ServiceAction::ReportTasks(node, vec![report]))));
    let assignment = &state.assignments(node)[&task];
    assert_eq!(
        (&assignment.spec, assignment.values().count()),
        (&None, 0),
        "an exited task needs no values"
    );
    assert!(!assignment.is_unchanged_from(&before[&task]));
}

fn task_status(state: &State, task: TaskId) -> TaskStatus {
    state.tasks().get(task).unwrap().status.clone()
}

fn report_running(task: TaskId) -> Action {
    let state = TaskState::Running;
    let at = Timestamp::default();
    let status = TaskStatus { state, at, error: String::new(), exit_code: None, container: None };
    let node = NodeId::from_entropy(entropy(2));
    Action::Service(ServiceAction::ReportTasks(
        node,
        vec![TaskReport { task, status, held: None, seen: 0 }],
    ))
}

#[test]
fn update_that_predates_automatic_rollback_is_rejected() {
    let mut state = with_service(Follow::default());
    let broken = with(service(&state).spec.clone(), |task| task.command = vec!["false".into()]);
    state.run(5, at(40, update(None, broken.clone())));
    let rollback = TaskChange::UpdateTransition(
        service_id(),
        5,
        UpdateTransition::RollBack(TaskId::from_entropy(entropy(30))),
    );
    state.run(6, at(50, Action::Service(ServiceAction::ChangeTasks(vec![rollback]))));
    assert_eq!(service(&state).spec.task.command, ["true"]);
    assert_eq!(service(&state).previous, None, "an automatic rollback happens only once");
    let stale = state.run(7, at(60, update(Some(5), broken.clone())));
    assert_eq!(stale, Outcome::Refused(Refusal::OutOfSequence));
    assert_eq!(service(&state).meta.created_at, Timestamp::from_nanos(30));
    assert_eq!(state.run(8, at(60, update(Some(6), broken))), Outcome::Done);
}

#[test]
fn pinned_service_keeps_the_version_it_was_granted() {
    let mut state = with_service(Follow::Pinned);
    state.run(5, at(40, rotate(vec![new_version(5, 2)])));
    let pinned = |state: &State| service(state).spec.task.grants[0].version.clone();
    assert_eq!(pinned(&state), VersionRef::Number(1));
    let spec = service(&state).spec.clone();
    state.run(6, at(40, update(None, ServiceSpec { replicas: 2, ..spec.clone() })));
    assert_eq!(pinned(&state), VersionRef::Number(1), "an unrelated update keeps the pin");
    let spec_with_new_grant = with(spec, |task| task.grants = vec![grant(id(5), "a", "x")]);
    state.run(7, at(40, update(None, spec_with_new_grant)));
    assert_eq!(pinned(&state), VersionRef::Number(2));
}

#[test]
fn manual_rollback_bumps_the_version_index() {
    let mut state = with_service(Follow::default());
    let bare = with(service(&state).spec.clone(), |task| task.grants.clear());
    state.run(5, at(40, update(None, bare)));
    state.run(6, at(50, Action::Service(ServiceAction::Rollback(service_id(), Some(5)))));
    let created_at = Timestamp::from_nanos(30);
    let updated_at = Timestamp::from_nanos(50);
    assert_eq!(service(&state).meta, Meta { version_index: 6, created_at, updated_at });
}

fn with_command(spec: &ServiceSpec, command: impl ToString) -> ServiceSpec {
    with(spec.clone(), |task| task.command = vec![command.to_string()])
}

#[test]
fn old_specs_are_kept_for_running_tasks_and_rollback() {
    let mut state = with_service(Follow::default());
    let first = service(&state).spec.clone();
    for (index, spec, expected) in [
        (5, with_command(&first, "b"), &[0][..]),
        (6, with_command(&first, "c"), &[0, 5]),
        (7, with_command(&first, "d"), &[0, 6]),
        (8, first, &[7]),
    ] {
        assert_eq!(state.run(index, at(40, update(None, spec))), Outcome::Done);
        let old_specs: Vec<_> = service(&state).earlier_specs.keys().copied().collect();
        assert_eq!(old_specs, expected, "{index}");
    }
}

#[test]
fn only_the_newest_old_specs_are_kept() {
    let mut state = with_service(Follow::default());
    let spec = ServiceSpec { replicas: 100, ..service(&state).spec.clone() };
    for n in 1..=u8::try_from(FORMER_SPECS_MAX + 2).unwrap() {
        let index = 10 * u64::from(n);
        state.run(index, at(40, update(None, with_command(&spec, n))));
        let id = TaskId::from_entropy(entropy(n + 30));
        let slot = u64::from(n) + 1;
        let service = service_id();
        let node = NodeId::from_entropy(entropy(2));
        let new = NewTask { id, service, slot, node, attempt: 0, beside: vec![] };
        state.run(
            index + 1,
            at(40, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)]))),
        );
    }
    let old_specs = &service(&state).earlier_specs;
    assert_eq!((old_specs.len(), old_specs.first_key_value().unwrap().0), (FORMER_SPECS_MAX, &20));
}
