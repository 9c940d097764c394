//! Tests for containers and units that hold versions, and for their rolling restarts.

use super::held::{held, service, task};
use super::nodes::{managers, node_id};
use super::*;
use crate::cluster::restore::{ClaimError, RestoreChange};
use crate::node::{NodeStatus, Role};
use crate::service::Mode;
use crate::service::holder::{Cause, HolderReport};
use crate::service::volume::{
    HolderFailure, HolderKind, OnRotation, ReportedHolder, Restart, VolumeReport, VolumeUse,
};
use crate::state::command::{NewTask, NodeAction, ServiceAction, UpdateService};

fn run(state: &mut State, action: Action) -> Outcome {
    state.run(state.index() + 1, at(30, action))
}

/// Returns a state in which the volume "shop" provides secret 5 on nodes 2 and 3, but not on node
/// 4. Version 2 is current.
pub(super) fn state_after_rotation() -> State {
    let mut state = managers(3);
    run(&mut state, create_secret(5, "a"));
    let spec = ServiceSpec {
        mode: Mode::Volume,
        ..spec_with_grants("shop", vec![grant(id(5), "a", "x")])
    };
    run(&mut state, Action::Service(ServiceAction::Create(service(20), Box::new(spec))));
    let create = |n: u8| {
        let id = task(n);
        let service = service(20);
        let node = node_id(n);
        TaskChange::Create(NewTask { id, service, slot: 0, node, attempt: 0, beside: vec![] })
    };
    run(&mut state, Action::Service(ServiceAction::ChangeTasks(vec![create(2), create(3)])));
    run(&mut state, rotate(vec![new_version(5, 2)]));
    state
}

/// Reports a unit that holds version 1, and returns whether the node may restart it.
pub(super) fn report(state: &mut State, node: u8, mounted_version: u32, restart: Restart) -> bool {
    let kind = HolderKind::Unit;
    let on_rotation = OnRotation::Restart;
    let unit = ReportedHolder::new(kind, "shop.service", vec![held(5, 1)], on_rotation);
    let volume = "shop".to_owned();
    let shown = vec![held(5, mounted_version)];
    let volumes =
        vec![VolumeUse { volume, shown, holders: vec![unit], restart, ..VolumeUse::default() }];
    let report = VolumeReport { volumes, ..VolumeReport::default() };
    run(state, report_volumes(node_id(node), report));
    state.receipt(node_id(node)).restart_turns == ["shop"]
}

pub(super) fn report_volumes(node: NodeId, report: VolumeReport) -> Action {
    Action::Service(ServiceAction::ReportHolders(vec![(node, HolderReport::Volumes(report))]))
}

fn lags(state: &State) -> Vec<Option<Cause>> {
    let holders = spread::groups(state).flat_map(|group| group.holders);
    holders.filter(|holder| holder.kind == HolderKind::Unit).map(|unit| unit.cause).collect()
}

/// Reports that the unit on node 2 has failed with version 2.
fn report_failure(state: &mut State, is_repeated: bool) {
    let failure = Some(HolderFailure {
        reason: "it exited".into(),
        is_repeated,
        is_blamed: true,
        is_skipped: true,
        ..HolderFailure::default()
    });
    let shown = vec![held(5, 2)];
    let unit = ReportedHolder {
        failure,
        ..ReportedHolder::new(HolderKind::Unit, "shop.service", shown.clone(), OnRotation::Restart)
    };
    let volumes = vec![VolumeUse {
        volume: "shop".into(),
        shown,
        holders: vec![unit],
        ..VolumeUse::default()
    }];
    run(state, report_volumes(node_id(2), VolumeReport { volumes, ..VolumeReport::default() }));
}

#[test]
fn only_one_updated_node_restarts_at_a_time() {
    let state = &mut state_after_rotation();
    assert!(!report(state, 2, 1, Restart::Wanted));
    assert!(report(state, 2, 2, Restart::Wanted));
    assert!(!report(state, 3, 2, Restart::Granted), "a node cannot take the turn itself");
    assert!(!report(state, 2, 2, Restart::Idle));
    assert!(report(state, 3, 2, Restart::Wanted));
}

fn take_down(state: &mut State, node: u8) {
    run(state, Action::Node(NodeAction::Report(vec![(node_id(node), NodeStatus::Down)])));
}

#[test]
fn down_node_holds_restarts_back_for_ten_minutes() {
    for has_failed in [false, true] {
        let state = &mut state_after_rotation();
        assert!(report(state, 2, 2, Restart::Wanted));
        if has_failed {
            report_failure(state, false);
        }
        take_down(state, 2);
        assert_eq!(lags(state), [Some(Cause::NodeDown)]);

        for (secs, may_restart) in [(599, false), (600, true)] {
            state.run_until(Timestamp::from_secs(secs).nanos());
            assert_eq!(state.restart_failure("shop").is_none(), may_restart, "{secs}");
            assert_eq!(report(state, 3, 2, Restart::Wanted), may_restart, "{has_failed} {secs}");
        }
    }
}

#[test]
fn failure_stops_restarts_even_after_the_next_version() {
    let state = &mut state_after_rotation();
    report_failure(state, false);
    assert!(!report(state, 3, 2, Restart::Wanted));
    assert_eq!(lags(state), [Some(Cause::Failed("it exited".into())), Some(Cause::RestartsPaused)]);
    run(state, rotate(vec![new_version(5, 3)]));
    assert!(!report(state, 3, 3, Restart::Wanted));
    assert_eq!(lags(state), [Some(Cause::Recovering), Some(Cause::AwaitsRestart)]);
}

#[test]
fn skipped_failure_stops_no_restart() {
    let state = &mut state_after_rotation();
    report_failure(state, false);
    run(state, Action::Service(ServiceAction::SkipFailing(service(20))));
    report_failure(state, true);
    assert!(report(state, 3, 2, Restart::Wanted));
}

#[test]
fn skipping_takes_the_turn_from_a_down_node() {
    let state = &mut state_after_rotation();
    assert!(report(state, 2, 2, Restart::Wanted));
    take_down(state, 2);
    run(state, Action::Service(ServiceAction::SkipFailing(service(20))));
    assert!(report(state, 3, 2, Restart::Wanted));
}

#[test]
fn rollback_stops_only_for_a_failure_that_it_caused() {
    for is_repeated in [true, false] {
        let state = &mut state_after_rotation();
        report_failure(state, is_repeated);
        report(state, 3, 2, Restart::Wanted);
        let mut report = state.volume_report(node_id(3)).unwrap().clone();
        report.volumes[0].is_rollback = true;
        run(state, report_volumes(node_id(3), report));
        assert_eq!(state.receipt(node_id(3)).restart_turns == ["shop"], is_repeated);
    }
}

#[test]
fn only_a_report_that_clears_stale_holders_can_wait() {
    let report_of = |opened: &[u32], name| {
        let opened = opened.iter().map(|version| held(5, *version)).collect();
        let idle =
            ReportedHolder::new(HolderKind::Container, name, vec![held(5, 2)], OnRotation::Nothing);
        let holders = vec![ReportedHolder { opened, ..idle }];
        let volumes = vec![VolumeUse { volume: "shop".into(), holders, ..VolumeUse::default() }];
        VolumeReport { volumes, ..VolumeReport::default() }
    };
    for (before, after, name, can_wait) in [
        (&[1][..], 2, "web", true),
        (&[1], 2, "other", false),
        (&[2], 1, "web", false),
        (&[], 2, "web", false),
    ] {
        let state = &mut state_after_rotation();
        run(state, report_volumes(node_id(2), report_of(before, "web")));
        let report = HolderReport::Volumes(report_of(&[after], name));
        assert_eq!(
            state.caught_up_with(node_id(2), &report).is_some(),
            can_wait,
            "{before:?} {name}"
        );
    }
}

#[test]
fn node_cannot_report_a_volume_it_never_had() {
    let state = &mut state_after_rotation();
    report(state, 4, 2, Restart::Granted);
    assert_eq!(lags(state), []);
    assert!(report(state, 2, 2, Restart::Wanted));
}

#[test]
fn volume_with_a_holder_cannot_be_removed() {
    let state = &mut state_after_rotation();
    let check = |state: &State| state.require_unused(state.service_named("shop").unwrap());
    assert_eq!(check(state), Ok(()));
    report(state, 3, 2, Restart::Idle);
    assert!(check(state).unwrap_err().to_string().contains("unit shop.service on host-3"));
}

#[test]
fn volume_counts_as_outdated_until_node_reports_containers() {
    let state = &mut state_after_rotation();
    let status = TaskStatus {
        state: TaskState::Running,
        at: Timestamp::default(),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let running =
        TaskReport { task: task(2), status, held: Some(vec![held(5, 2)]), seen: state.index() };
    run(state, Action::Service(ServiceAction::ReportTasks(node_id(2), vec![running])));
    for (mounted_version, lag) in [(1, Some(Cause::Unconfirmed)), (2, None)] {
        let volume = "shop".to_owned();
        let shown = vec![held(5, mounted_version)];
        let volumes = vec![VolumeUse { volume, shown, ..VolumeUse::default() }];
        let report = VolumeReport { volumes, ..VolumeReport::default() };
        run(state, report_volumes(node_id(2), report));
        assert_eq!(spread::find(state, "shop").cause, lag);
    }
}

#[test]
fn unresponsive_engine_affects_only_its_mounted_volumes() {
    let state = &mut state_after_rotation();
    let volume = "shop".to_owned();
    let shown = vec![held(5, 2)];
    let volumes = vec![VolumeUse { volume, shown, ..VolumeUse::default() }];
    let report = VolumeReport { volumes, blind_spot: "silent".into(), ..VolumeReport::default() };
    run(state, report_volumes(node_id(2), report));
    let blind_spots = |n| state.holder_blind_spots([node_id(2)].into(), |usage| usage.has(id(n)));
    assert_eq!([blind_spots(5).len(), blind_spots(6).len()], [1, 0]);
}

#[test]
fn canary_prefers_a_running_node_with_a_holder() {
    let state = &mut state_after_rotation();
    let first = |state: &State| Vec::from_iter(state.first_canary_nodes(service(20), 1));
    let (lower, higher) = if node_id(2) < node_id(3) { (2, 3) } else { (3, 2) };
    assert_eq!(first(state), [node_id(lower)]);
    report(state, higher, 2, Restart::Idle);
    assert_eq!(first(state), [node_id(higher)]);
    run(state, Action::Node(NodeAction::Report(vec![(node_id(higher), NodeStatus::Down)])));
    assert_eq!(first(state), [node_id(lower)]);
}

fn place(state: &mut State, nodes: &[u8]) {
    let mut spec = Box::new(state.service_named("shop").unwrap().spec.clone());
    spec.placement.nodes = nodes.iter().copied().map(node_id).collect();
    let update = UpdateService { id: service(20), expected: None, spec };
    run(state, Action::Service(ServiceAction::Update(update)));
}

#[test]
fn displaced_node_gets_nothing_even_before_the_scheduler_runs() {
    let state = &mut state_after_rotation();
    place(state, &[3]);
    let versions = |node| state.assignments(node_id(node))[&task(node)].versions.clone();
    assert_eq!([versions(2), versions(3)], [[None], [Some(2)]]);
    assert_eq!(Vec::from_iter(state.first_canary_nodes(service(20), 9)), [node_id(3)]);
}

#[test]
fn removal_reaches_nodes_even_before_the_scheduler_runs() {
    let state = &mut state_after_rotation();
    run(state, Action::Service(ServiceAction::Remove(service(20))));
    assert_eq!(state.assignments(node_id(2))[&task(2)].desired, TaskState::Remove);
}

#[test]
fn copy_stays_on_a_node_that_is_down_for_long() {
    let state = &mut state_after_rotation();
    place(state, &[2, 3]);
    run(state, Action::Node(NodeAction::Report(vec![(node_id(3), NodeStatus::Down)])));
    let plan = crate::schedule::plan(state, Timestamp::from_nanos(u64::MAX), &mut || task(9));
    assert_eq!(plan.changes, []);
}

#[test]
fn claim_needs_a_worker_key_and_a_confirmation() {
    let mut before = managers(3);
    run(&mut before, Action::Node(NodeAction::Admit(Box::new(nodes::node(7, Role::Worker)))));
    let state = &mut before.into_restored(nodes::node(9, Role::Manager), 1, "").unwrap();
    let [manager, worker, restored] = [2, 7, 9].map(node_id);
    assert_eq!(state.check_claim(worker, |_| true), Err(ClaimError::Unconfirmed));
    run(state, RestoreChange::ConfirmNodes.into());
    assert_eq!(state.check_claim(worker, |_| true), Ok(Some(worker)));
    for (id, has_key) in [(worker, false), (manager, true), (restored, true)] {
        assert_eq!(state.check_claim(id, |_| has_key), Err(ClaimError::NoProof(id)));
    }
}

#[test]
fn node_cannot_take_the_name_of_a_dormant_worker() {
    let mut before = managers(3);
    run(&mut before, Action::Node(NodeAction::Admit(Box::new(nodes::node(7, Role::Worker)))));
    let node = Node { hostname: "host-7".to_owned(), ..nodes::node(9, Role::Manager) };
    let state = before.into_restored(node, 1, "").unwrap();
    assert!(matches!(state.find_node_or_dormant("host-7"), Err(Refusal::AmbiguousNode { .. })));
    assert_eq!(state.find_node_or_dormant(node_id(7).as_str()), Ok(node_id(7)));
}

#[test]
fn node_cannot_invent_newer_files() {
    let accepted = |state: &State| {
        let newer_files = ["bank/*", "bank/x", "shop/x"].map(str::to_owned).into();
        let report = VolumeReport { newer_files, ..VolumeReport::default() };
        let filtered =
            state.filter_holder_report(node_id(2), HolderReport::Volumes(report), state.clock());
        let Some(HolderReport::Volumes(report)) = filtered else { return Vec::new() };
        report.newer_files
    };

    let mut state = state_after_rotation();
    assert_eq!(accepted(&state), [""; 0]);

    state.restore.epoch = 1;
    assert_eq!(accepted(&state), ["bank/*", "shop/x"]);

    run(&mut state, RestoreChange::AcceptVersions.into());
    assert_eq!(accepted(&state), ["shop/x"]);
}

#[test]
fn accepting_the_backup_ends_claims_about_its_volumes() {
    let mut state = state_after_rotation();
    state.restore.epoch = 1;
    let newer_files = ["lost/*", "shop/*"].map(str::to_owned).into();
    let report = HolderReport::Volumes(VolumeReport { newer_files, ..VolumeReport::default() });
    state.report_holders(vec![(node_id(2), report)], state.clock());
    assert_eq!(state.newer_files().count(), 2);

    run(&mut state, RestoreChange::AcceptVersions.into());
    assert_eq!(state.newer_files().map(|(volume, _)| volume).collect::<Vec<_>>(), ["lost"]);
}
