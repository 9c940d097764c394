//! Tests for the `standby` label, and for the holders that a scheduled rotation waits for.

use super::held::{held, node, service, task};
use super::volumes::report_volumes;
use super::*;
use crate::node::Engine;
use crate::schedule::plan;
use crate::secret::canary_timers::{CanaryTimers, decide};
use crate::secret::rotation::{RotationAction, RotationChange, Schedule};
use crate::service::Mode;
use crate::service::task::HeldVersion;
use crate::service::volume::{HolderKind, OnRotation, ReportedHolder, VolumeReport, VolumeUse};
use crate::state::command::{NewTask, NodeAction, UpdateService};

#[track_caller]
pub(super) fn run(state: &mut State, action: Action) {
    let index = state.index() + 1;
    let outcome = state.run(index, at(index * 1_000_000_000, action));
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

fn create(n: u8, name: &str, versions: &[&str]) -> Action {
    let to_grant = |text: &&str| Grant {
        version: VersionRef::parse(text).unwrap(),
        ..grant(id(5), "a", text)
    };
    let spec = spec_with_grants(name, versions.iter().map(to_grant).collect());
    Action::Service(ServiceAction::Create(service(n), Box::new(spec)))
}

fn change(change: TaskChange) -> Action {
    Action::Service(ServiceAction::ChangeTasks(vec![change]))
}

fn add_pending_version(number: u32) -> Action {
    rotate(vec![NewVersion { activate: false, ..new_version(5, number) }])
}

pub(super) fn activate(number: u32, canary: u8) -> Action {
    let targets = vec![(id(5), VersionRef::Number(number))];
    Action::Secret(SecretAction::Activate(Class::Secret, targets, canary))
}

/// Returns a state in which a task of "web" has version 1 as `current` and the pending version 2 as
/// `standby`.
pub(super) fn state_with_standby() -> State {
    let mut state = with_secret();
    run(&mut state, add_pending_version(2));
    run(&mut state, create(20, "web", &["current", "standby"]));
    let id = task(30);
    let service = service(20);
    let node = node();
    let new = NewTask { id, service, slot: 1, node, attempt: 0, beside: vec![] };
    run(&mut state, change(TaskChange::Create(new)));
    state
}

fn pair([current, standby]: [u32; 2]) -> Vec<HeldVersion> {
    vec![held(5, current), HeldVersion { is_standby: true, ..held(5, standby) }]
}

pub(super) fn report(state: &mut State, task_state: TaskState, versions: [u32; 2]) {
    let status =
        TaskStatus { state: task_state, ..state.tasks.get(task(30)).unwrap().status.clone() };
    let report =
        TaskReport { task: task(30), status, held: Some(pair(versions)), seen: state.index() };
    run(state, Action::Service(ServiceAction::ReportTasks(node(), vec![report])));
}

fn assigned_versions(state: &State) -> Vec<u32> {
    state.assignments(node())[&task(30)].versions.iter().flatten().copied().collect()
}

fn secret(state: &State) -> &Secret {
    state.any_value(id(5)).unwrap()
}

/// Asserts that a round waits for a reason that contains `text` or, if that is empty, does not
/// wait.
#[track_caller]
fn assert_waits(state: &State, text: &str) {
    let reason = state
        .dependent_on_older(secret(state))
        .map_or(String::new(), |dependent| dependent.cause.reason);
    assert!(reason.contains(text) && reason.is_empty() == text.is_empty(), "{text}: {reason}");
}

#[test]
fn standby_is_pending_then_previous_then_current() {
    let state = &mut state_with_standby();
    for (action, expected) in [
        (activate(2, 0), [2, 1]),
        (add_pending_version(3), [2, 3]),
        (destroy(3), [2, 1]),
        (destroy(1), [2, 2]),
    ] {
        run(state, action);
        assert_eq!(assigned_versions(state), expected);
        report(state, TaskState::Running, expected);
    }
    assert_eq!(state.held_counts(id(5)).map(|holder| holder.tasks).sum::<u64>(), 1);
    assert_eq!(spread::find(state, "web.1").held.len(), 1);
}

#[test]
fn task_that_missed_the_swap_blocks_and_lags() {
    let state = &mut state_with_standby();
    run(state, activate(2, 0));
    for (versions, text) in [([1, 2], "coffer service ps web"), ([2, 1], "")] {
        report(state, TaskState::Running, versions);
        assert_waits(state, text);
        assert_eq!(spread::find(state, "web.1").cause.is_none(), text.is_empty());
    }
}

#[test]
fn version_in_transit_blocks_until_the_node_reports() {
    let state = &mut state_with_standby();
    assert_waits(state, "");
    run(state, activate(2, 1));
    assert_waits(state, "a canary is testing");
    run(state, activate(1, 0));
    assert_waits(state, "a task of web");
    report(state, TaskState::Running, [1, 2]);
    assert_waits(state, "");
}

#[test]
fn pins_take_precedence_even_without_tasks() {
    for version in ["1", "previous"] {
        let state = &mut state_with_standby();
        run(state, activate(2, 0));
        run(state, create(21, "old", &[version]));
        assert_waits(state, &format!("service old is pinned to @{version}"));
    }
}

#[test]
fn removed_service_blocks_until_its_task_stops() {
    let state = &mut state_with_standby();
    run(state, Action::Service(ServiceAction::Remove(service(20))));
    run(state, activate(2, 0));
    assert_waits(state, "wait for it to stop");
    report(state, TaskState::Shutdown, [1, 2]);
    assert_waits(state, "");
}

#[test]
fn lost_node_blocks_for_longer_than_a_day() {
    let state = &mut state_with_standby();
    run(state, activate(2, 0));
    run(state, Action::Node(NodeAction::Report(vec![(node(), NodeStatus::Down)])));
    let orphans = |state: &State| {
        let later = state.clock().plus(2 * 86_400 * 1_000_000_000);
        plan(state, later, &mut || task(99)).changes.contains(&TaskChange::Orphan(task(30)))
    };
    assert!(orphans(state));
    let orphaned = &mut state.clone();
    run(orphaned, change(TaskChange::Orphan(task(30))));
    assert_waits(orphaned, "coffer node rm host");

    let set = RotationAction::Change(id(5), RotationChange::Set(Schedule::every(3_600)));
    run(state, Action::Secret(SecretAction::Rotation(Box::new(set))));
    assert!(!orphans(state));
    run(state, Action::Service(ServiceAction::Remove(service(20))));
    assert!(!orphans(state));
    assert_waits(state, "coffer node rm host");
}

#[test]
fn outdated_holders_and_incomplete_reports_block_rounds() {
    let state = &mut state_with_standby();
    run(state, activate(2, 0));
    report(state, TaskState::Running, [2, 1]);
    for (mounted, loaded, blind_spot, text) in [
        ([2, 1], [1, 2], "", "systemctl restart u"),
        ([1, 2], [2, 1], "", "volume web on host"),
        ([2, 1], [2, 1], "timed out", "timed out"),
        ([2, 1], [2, 1], "", ""),
    ] {
        let kind = HolderKind::Unit;
        let on_rotation = OnRotation::Nothing;
        let holders = vec![ReportedHolder {
            opened: pair(loaded),
            ..ReportedHolder::new(kind, "u", pair(loaded), on_rotation)
        }];
        let volume = "web".into();
        let shown = pair(mounted);
        let volumes = vec![VolumeUse { volume, shown, holders, ..VolumeUse::default() }];
        let report =
            VolumeReport { volumes, blind_spot: blind_spot.into(), ..VolumeReport::default() };
        run(state, report_volumes(node(), report));
        assert_waits(state, text);
    }
}

#[test]
fn new_key_waits_for_tasks_that_follow_standby() {
    let state = &mut state_with_standby();
    run(state, add_pending_version(3));
    assert!(state.lacking_pending(secret(state)).is_some());
    report(state, TaskState::Running, [1, 3]);
    assert_eq!(state.lacking_pending(secret(state)), None);
}

#[test]
fn task_on_an_engine_keeps_its_pair() {
    let state = &mut state_with_standby();
    let engine = Some(Engine::default());
    state.nodes.insert(Node { engine, ..Node::clone(state.node(node()).unwrap()) });
    run(state, activate(2, 0));
    assert_eq!(assigned_versions(state), [1, 2]);
    assert_waits(state, "a task of web");
}

#[test]
fn canary_task_must_load_the_swapped_pair() {
    let state = &mut state_with_standby();
    run(state, activate(2, 1));
    assert_eq!(assigned_versions(state), [2, 1]);
    report(state, TaskState::Running, [1, 2]);
    assert!(decide(state, state.clock(), &mut CanaryTimers::default())[0].failure.is_some());
}

#[test]
fn failure_before_the_canary_started_is_ignored() {
    let state = &mut state_with_standby();
    report(state, TaskState::Failed, [1, 2]);
    run(state, activate(2, 1));
    assert_eq!(decide(state, state.clock(), &mut CanaryTimers::default()), []);
}

#[test]
fn awaited_task_on_a_lost_node_does_not_stop_its_job() {
    let state = &mut state_with_standby();
    let set = RotationAction::Change(id(5), RotationChange::Set(Schedule::every(3_600)));
    run(state, Action::Secret(SecretAction::Rotation(Box::new(set))));
    run(state, nodes::admit(7, Role::Worker));
    let other = NodeId::from_entropy(entropy(7));
    run(
        state,
        Action::Node(NodeAction::Report(vec![
            (node(), NodeStatus::Down),
            (other, NodeStatus::Ready),
        ])),
    );
    let spec = state.service_named("web").unwrap().spec.clone();
    let spec = Box::new(ServiceSpec { mode: Mode::ReplicatedJob, ..spec });
    run(
        state,
        Action::Service(ServiceAction::Update(UpdateService {
            id: service(20),
            expected: None,
            spec,
        })),
    );
    let later = state.clock().plus(2 * 86_400 * 1_000_000_000);
    let changes = plan(state, later, &mut || task(99)).changes;
    assert!(changes.iter().any(|change| matches!(change, TaskChange::Create(_))), "{changes:?}");
}

#[test]
fn truncated_report_blocks_only_the_truncated_volume() {
    let state = &mut state_with_standby();
    run(state, activate(2, 0));
    report(state, TaskState::Running, [2, 1]);
    let usage =
        |volume: &str, shown| VolumeUse { volume: volume.into(), shown, ..VolumeUse::default() };
    let huge = vec![HeldVersion::new(id(99), 1); crate::limits::HELD_REPORTED_MAX + 1];
    for (volumes, text) in [
        (vec![usage("other", huge.clone()), usage("web", pair([2, 1]))], ""),
        (vec![usage("web", huge)], "more containers and units"),
    ] {
        let report = VolumeReport { volumes, ..VolumeReport::default() };
        run(state, report_volumes(node(), report));
        assert_waits(state, text);
    }
}

#[test]
fn stale_task_blocks_a_round_until_forced_or_reopened() {
    let state = &mut state_with_standby();
    let change = |change| {
        Action::Secret(SecretAction::Rotation(Box::new(RotationAction::Change(id(5), change))))
    };
    spread::report_open(state, 30, 1);
    run(state, activate(2, 0));
    report(state, TaskState::Running, [2, 1]);
    run(state, change(RotationChange::Set(Schedule::every(3_600))));
    run(state, change(RotationChange::Start));
    assert_waits(state, "coffer service update --force web");
    let is_reported = |secs: u64| {
        state.due_step(secret(state), state.clock().plus(secs * 1_000_000_000)).is_some()
    };
    assert_eq!([359, 360].map(is_reported), [false, true]);

    let forced = &mut state.clone();
    run(forced, change(RotationChange::Force));
    assert_waits(forced, "");
    run(forced, change(RotationChange::Cancel));
    assert_waits(forced, "task web.1");
    spread::report_open(state, 30, 2);
    assert_waits(state, "");
}
