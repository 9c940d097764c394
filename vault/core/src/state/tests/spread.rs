//! Tests for the comparison of held and wanted versions.

use super::held::{node, service, task, with_tasks};
use super::nodes::node_id;
use super::standby::run;
use super::*;
use crate::node::NodeStatus;
use crate::service::Follow;
use crate::service::holder::{Cause, HolderReport, HolderState};
use crate::service::volume::Restart;
use crate::state::command::{NewTask, NodeAction};
use crate::state::{Holder, HolderGroup};

pub(super) fn groups(state: &State) -> impl Iterator<Item = HolderGroup> {
    state.holders(state.any_value(id(5)).unwrap()).into_values()
}

pub(super) fn find(state: &State, name: &str) -> Holder {
    groups(state).flat_map(|group| group.holders).find(|holder| holder.name == name).unwrap()
}

fn holder_summary(state: &State, name: &str) -> (Vec<u32>, Option<u32>, Option<Cause>) {
    let Holder { held, expected: desired, cause, .. } = find(state, name);
    (held, desired, cause)
}

#[test]
fn only_canaries_should_have_the_pending_version() {
    let state = &mut canary::with_canary();
    canary::report(state, 30, TaskState::Preparing, 1);
    assert_eq!(holder_summary(state, "web.1"), (vec![1], Some(2), Some(Cause::Starting)));
    for n in [30, 31] {
        canary::report(state, n, TaskState::Running, 1);
    }
    assert_eq!(holder_summary(state, "web.1"), (vec![1], Some(2), Some(Cause::LoadFailed)));
    assert_eq!(holder_summary(state, "web.2"), (vec![1], Some(1), None));
    assert_eq!(["web.1", "web.2"].map(|name| find(state, name).is_canary), [true, false]);
}

#[test]
fn exited_and_unplaced_tasks_count_as_missing() {
    let state = &mut with_tasks();
    canary::report(state, 32, TaskState::Failed, 1);
    let counts: Vec<_> = groups(state).map(|group| (group.holders.len(), group.missing)).collect();
    assert_eq!(counts, [(0, 2), (2, 0)]);
}

#[test]
fn lag_reason_depends_on_secret_update_mode() {
    for (follow, version, desired, status) in [
        (Follow::default(), "current", 2, Some(Cause::Delivering)),
        (Follow::Restart, "current", 2, Some(Cause::AwaitsRestart)),
        (Follow::Pinned, "1", 1, Some(Cause::Exempt(VersionRef::Number(1)))),
        (Follow::default(), "1", 1, Some(Cause::Exempt(VersionRef::Number(1)))),
    ] {
        let state = &mut with_secret();
        let version = VersionRef::parse(version).unwrap();
        let mut spec = spec_with_grants("web", vec![Grant { version, ..grant(id(5), "a", "x") }]);
        Arc::make_mut(&mut spec.task).follow = follow;
        let id = task(30);
        let service = service(20);
        let node = node();
        run(state, Action::Service(ServiceAction::Create(service, Box::new(spec))));
        let new = NewTask { id, service, slot: 1, node, attempt: 0, beside: vec![] };
        run(state, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)])));
        canary::report(state, 30, TaskState::Running, 1);
        run(state, rotate(vec![new_version(5, 2)]));
        assert_eq!(holder_summary(state, "web.1"), (vec![1], Some(desired), status), "{follow:?}");
    }
}

#[test]
fn holding_the_new_version_as_standby_still_lags() {
    let state = &mut standby::state_with_standby();
    standby::report(state, TaskState::Running, [1, 2]);
    assert_eq!(holder_summary(state, "web.1"), (vec![1, 2], Some(1), None));
    run(state, standby::activate(2, 0));
    assert_eq!(holder_summary(state, "web.1"), (vec![1, 2], Some(2), Some(Cause::Delivering)));
    standby::report(state, TaskState::Running, [2, 1]);
    assert_eq!(holder_summary(state, "web.1"), (vec![2, 1], Some(2), None));
}

#[test]
fn units_wait_for_restarts_and_down_nodes() {
    let state = &mut volumes::state_after_rotation();
    volumes::report(state, 3, 2, Restart::Wanted);
    assert_eq!(
        holder_summary(state, "shop.service"),
        (vec![1], Some(2), Some(Cause::AwaitsRestart))
    );
    run(state, Action::Node(NodeAction::Report(vec![(node_id(3), NodeStatus::Down)])));
    let holders = groups(state).flat_map(|group| group.holders);
    let down = holders.filter(|holder| holder.cause == Some(Cause::NodeDown));
    assert_eq!(down.map(|holder| holder.name).collect::<Vec<_>>(), ["shop", "shop.service"]);
}

pub(super) fn report_open(state: &mut State, n: u8, version: u32) {
    let report = HolderReport::Tasks(vec![(task(n), vec![held::held(5, version)])]);
    let action = Action::Service(ServiceAction::ReportHolders(vec![(node(), report)]));
    state.run(state.index() + 1, at(101, action));
}

#[test]
fn task_passes_through_every_state() {
    let state = &mut with_tasks();
    let summary = |state: &State| (find(state, "web.1").state, find(state, "web.1").held);
    canary::report(state, 30, TaskState::Running, 1);
    assert_eq!(summary(state), (HolderState::Delivered, vec![1]));
    report_open(state, 30, 1);
    run(state, rotate(vec![new_version(5, 2)]));
    assert_eq!(summary(state), (HolderState::Behind, vec![1]));
    canary::report(state, 30, TaskState::Running, 2);
    assert_eq!(summary(state), (HolderState::Stale, vec![1]));
    report_open(state, 30, 2);
    assert_eq!(summary(state), (HolderState::Opened, vec![2]));
    canary::report(state, 30, TaskState::Failed, 2);
    assert_eq!(summary(state), (HolderState::Failing, vec![]));
}

#[test]
fn node_cannot_report_the_opens_of_another_node() {
    let report = HolderReport::Tasks(vec![(task(30), vec![held::held(5, 1)])]);
    assert_eq!(with_tasks().filter_holder_report(node_id(9), report, Timestamp::default()), None);
}
