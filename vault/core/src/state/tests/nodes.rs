//! Tests for node joins, certificates, role changes and removals.

use std::time::{Duration, Instant};

use coffer_pki::rotation::Generation;

use super::*;
use crate::cluster::pending_actions::PendingActions;
use crate::cluster::root::NodeTrust;
use crate::keys::seal::KeyDigest;
use crate::limits::{NODES_FOR_MANAGERS, NODES_MAX, REMOVED_KEPT_SECS};
use crate::node::manager_list::ListedManager;
use crate::node::raft_peer::RaftPeerChange;
use crate::node::{Engine, Machine, Node, NodeStatus, WorkerDescription};
use crate::state::command::{
    ClusterAction, Issued, KeysAction, ManagerDescription, NodeAction, NodeUpdate, UseEpoch,
};

pub(super) fn node_id(n: u8) -> NodeId {
    NodeId::from_entropy(entropy(n))
}

pub(super) fn node(n: u8, role: Role) -> Node {
    let Action::Cluster(ClusterAction::Create(create_args)) = create_cluster() else {
        unreachable!()
    };
    Node {
        id: node_id(n),
        hostname: format!("host-{n}"),
        role,
        status: NodeStatus::Unknown,
        raft_id: None,
        pins: vec![KeyPin([n; 32])],
        ..create_args.node
    }
}

pub(super) fn admit(n: u8, role: Role) -> Action {
    Action::Node(NodeAction::Admit(Box::new(node(n, role))))
}

/// Like `admit`, but with a certificate from the given root.
pub(super) fn admit_by(n: u8, role: Role, issuer: Generation) -> Action {
    let trust = NodeTrust { issuer, ..NodeTrust::default() };
    Action::Node(NodeAction::Admit(Box::new(Node { trust, ..node(n, role) })))
}

pub(super) fn change(n: u8, role: Role) -> NodeUpdate {
    NodeUpdate {
        id: node_id(n),
        expected: None,
        role: Some(role),
        availability: None,
        labels: None,
    }
}

fn raft_peer_change(state: &State, id: NodeId, change: RaftPeerChange) -> Action {
    Action::Node(NodeAction::ChangeRaftPeer(id, state.node(id).unwrap().raft_id.unwrap(), change))
}

/// Applies all three commands of a demotion, using the same log index for each.
pub(in crate::state) fn demote(state: &mut State, index: u64, id: NodeId) {
    let steps = [RaftPeerChange::StartDemotion, RaftPeerChange::FinishDemotion];
    let steps = steps.map(|step| raft_peer_change(state, id, step));
    let request = Action::Node(NodeAction::Update(NodeUpdate { id, ..change(0, Role::Worker) }));
    for action in [request].into_iter().chain(steps) {
        assert_eq!(state.run(index, at(30, action)), Outcome::Done);
    }
}

/// Returns a cluster of `count` ready managers, numbered from 2.
pub(super) fn managers(count: u8) -> State {
    let mut state = cluster();
    for n in 3..count + 2 {
        state.run(u64::from(n), at(20, admit(n, Role::Manager)));
    }
    let statuses = (2..count + 2).map(|n| (node_id(n), NodeStatus::Ready)).collect();
    state.run(50, at(21, Action::Node(NodeAction::Report(statuses))));
    state
}

#[test]
fn only_managers_get_a_raft_id_from_log_index() {
    let mut state = cluster();
    state.run(7, at(20, admit(3, Role::Manager)));
    state.run(8, at(20, admit(4, Role::Worker)));
    assert_eq!(state.node(node_id(3)).unwrap().raft_id, Some(7));
    assert_eq!(state.node(node_id(4)).unwrap().raft_id, None);
    assert_eq!(state.node(node_id(4)).unwrap().meta.version_index, 8);
}

#[test]
fn a_node_is_admitted_once() {
    let mut state = cluster();
    state.run(7, at(20, admit(3, Role::Manager)));
    let repeated = state.run(8, at(20, admit(3, Role::Manager)));
    assert_eq!(
        repeated,
        Outcome::Created(vec![node_id(3).object()]),
        "the same key identifies the same node"
    );
    let other = Node { pins: vec![KeyPin([9; 32])], ..node(3, Role::Manager) };
    let conflict = state.run(9, at(20, Action::Node(NodeAction::Admit(Box::new(other)))));
    assert!(matches!(conflict, Outcome::Refused(Refusal::NameTaken { .. })), "{conflict:?}");
    assert_eq!(state.node(node_id(3)).unwrap().raft_id, Some(7));
}

#[test]
fn raft_id_is_never_reused() {
    let mut state = managers(3);
    demote(&mut state, 60, node_id(3));
    assert_eq!(state.node(node_id(3)).unwrap().raft_id, None);
    state.run(61, at(31, Action::Node(NodeAction::Update(change(3, Role::Manager)))));
    assert_eq!(state.node(node_id(3)).unwrap().raft_id, Some(61));
}

#[test]
fn manager_is_listed_to_workers_only_once_admitted() {
    let mut state = managers(2);
    let listed = |state: &State| ListedManager::of(state.node(node_id(3)).unwrap());
    assert_eq!(listed(&state), None);
    let admit = RaftPeerChange::Admit { replaces: None, key: KeyPin([1; 32]) };
    state.run(60, at(30, raft_peer_change(&state, node_id(3), admit)));
    assert!(listed(&state).is_some());
}

#[test]
fn last_manager_cannot_be_demoted() {
    let demote = |n| at(30, Action::Node(NodeAction::Update(change(n, Role::Worker))));
    assert_eq!(cluster().run(60, demote(2)), Outcome::Refused(Refusal::LastManager));
    let mut two_managers = managers(2);
    assert_eq!(two_managers.run(60, demote(3)), Outcome::Done);
    assert_eq!(two_managers.run(61, demote(2)), Outcome::Refused(Refusal::LastManager));
}

#[test]
fn node_stays_a_manager_until_demotion_finishes() {
    let mut state = managers(3);
    let id = node_id(3);
    let role = |role| at(30, Action::Node(NodeAction::Update(change(3, role))));
    let [start, finish] = [RaftPeerChange::StartDemotion, RaftPeerChange::FinishDemotion]
        .map(|step| at(30, raft_peer_change(&state, id, step)));
    let admission = RaftPeerChange::Admit { replaces: None, key: KeyPin([9; 32]) };
    state.run(59, at(30, raft_peer_change(&state, node_id(2), admission)));
    state.run(60, role(Role::Worker));
    assert_eq!(
        state.run(61, role(Role::Manager)),
        Outcome::Done,
        "the demotion can still be canceled"
    );
    assert_eq!(state.run(62, start.clone()), Outcome::Refused(Refusal::OutOfSequence));
    state.run(63, role(Role::Worker));
    assert_eq!(state.run(64, start), Outcome::Done);
    let refused = state.run(65, role(Role::Manager));
    assert_eq!(refused, Outcome::Refused(Refusal::DemotionInProgress { id }));
    let refused = state.run(66, at(30, Action::Node(NodeAction::Remove(id, true))));
    assert!(matches!(refused, Outcome::Refused(_)), "{refused:?}");
    assert!(state.pending_actions().key_after_loss.is_none() && !state.has_removed(id, 3));
    assert_eq!(state.run(67, finish), Outcome::Done);
    assert_eq!(state.node(id).unwrap().role, Role::Worker);
    assert!(state.pending_actions().key_after_loss == Some(67) && state.has_removed(id, 3));
}

#[test]
fn last_voter_can_cancel_a_demotion_that_has_started() {
    let mut state = managers(2);
    let id = node_id(2);
    let role = |n, role| at(30, Action::Node(NodeAction::Update(change(n, role))));
    let step = |state: &State, n, change| at(30, raft_peer_change(state, node_id(n), change));
    let admission = RaftPeerChange::Admit { replaces: None, key: KeyPin([9; 32]) };
    assert_eq!(state.run(60, step(&state, 3, admission)), Outcome::Done);
    state.run(61, role(2, Role::Worker));
    assert_eq!(state.run(62, step(&state, 2, RaftPeerChange::StartDemotion)), Outcome::Done);
    // Node 4 is promoted but never starts as a manager, and node 3 is demoted first.
    state.run(63, at(30, admit(4, Role::Worker)));
    state.run(64, role(4, Role::Manager));
    let refusal = Outcome::Refused(Refusal::DemotionInProgress { id });
    assert_eq!(state.run(65, role(2, Role::Manager)), refusal);
    demote(&mut state, 66, node_id(3));
    assert_eq!(state.run(67, role(2, Role::Manager)), Outcome::Done);
    assert_eq!(state.node(id).unwrap().desired_role(), Role::Manager);
}

#[test]
fn node_update_changes_only_the_given_fields() {
    let mut state = managers(2);
    let before = state.node(node_id(3)).unwrap().as_ref().clone();
    let labels = Labels::parse([("rack".to_owned(), "b".to_owned())].into()).unwrap();
    let update = |availability, labels| {
        Action::Node(NodeAction::Update(NodeUpdate {
            role: None,
            availability,
            labels,
            ..change(3, Role::Worker)
        }))
    };
    state.run(60, at(30, update(Some(Availability::Drain), None)));
    state.run(61, at(31, update(None, Some(labels.clone()))));
    let meta = Meta { version_index: 61, updated_at: Timestamp::from_nanos(31), ..before.meta };
    let expected = Node { meta, availability: Availability::Drain, labels, ..before };
    assert_eq!(state.node(node_id(3)).unwrap().as_ref(), &expected);
    assert_eq!(state.workload_index(), 61, "the scheduler is woken");
}

#[test]
fn removal_requires_demotion_and_force_for_ready_nodes() {
    let mut state = managers(3);
    let remove = |force| Action::Node(NodeAction::Remove(node_id(3), force));
    let refused = state.run(60, at(30, remove(true)));
    assert_eq!(refused, Outcome::Refused(Refusal::NodeIsManager { id: node_id(3) }));
    demote(&mut state, 61, node_id(3));
    let refused = state.run(62, at(32, remove(false)));
    assert_eq!(refused, Outcome::Refused(Refusal::NodeIsNotDown { id: node_id(3) }));
    assert_eq!(state.run(63, at(33, remove(true))), Outcome::Done);
    assert!(state.node(node_id(3)).is_none() && state.was_removed(node_id(3)));
    let rejoin = state.run(64, at(34, admit(3, Role::Worker)));
    assert!(matches!(rejoin, Outcome::Refused(_)), "a removed node cannot rejoin with the same ID");
}

#[test]
fn removed_nodes_are_pruned_after_their_certificates_expire() {
    let mut state = managers(3);
    let secs = |secs: u64| secs * 1_000_000_000;
    for n in [3, 4] {
        state.run(60, at(30, admit(n + 10, Role::Worker)));
    }
    state.run(61, at(secs(1), Action::Node(NodeAction::Remove(node_id(13), true))));
    let end = 2_000_000_000 + 7 * 24 * 3_600;
    state.run_until(secs(end - 1));
    state.run(62, at(secs(end - 1), Action::Node(NodeAction::Remove(node_id(14), true))));
    assert!(state.was_removed(node_id(13)));
    state.run(63, at(secs(end), admit(20, Role::Worker)));
    state.run(64, at(secs(end), Action::Node(NodeAction::Remove(node_id(20), true))));
    assert!(!state.was_removed(node_id(13)));
}

#[test]
fn removed_node_is_forgotten_only_after_the_hold() {
    let mut state = cluster();
    let add_and_remove = |state: &mut State, n, now_ns| {
        let remove = Action::Node(NodeAction::Remove(node_id(n), true));
        state.run(state.index() + 1, at(now_ns, admit(n, Role::Worker)));
        assert_eq!(state.run(state.index() + 1, at(now_ns, remove)), Outcome::Done);
    };
    add_and_remove(&mut state, 3, 20);
    let expiry_secs = node(3, Role::Worker).certificate_expiry_secs;
    let stale_ns = Timestamp::from_secs(expiry_secs + REMOVED_KEPT_SECS).nanos();
    add_and_remove(&mut state, 4, stale_ns);
    assert!(state.was_removed(node_id(3)));
    state.run_until(stale_ns);
    add_and_remove(&mut state, 5, stale_ns);
    assert!(!state.was_removed(node_id(3)));
}

/// Models many nodes that joined within an hour, so that their certificates expire together.
// Covers case 54 in docs/attacks.md.
#[expect(clippy::disallowed_methods, reason = "the test measures elapsed time")]
#[test]
fn pruning_many_removed_nodes_is_fast() {
    let removed = 20_000_u32;
    let mut builder = StateBuilder::default();
    builder.cluster(Cluster::clone(cluster().cluster().unwrap()));
    for n in 0..removed {
        builder.removed_node(numbered_node_id(n), 2_000_000_000);
    }
    let mut state = builder.finish();
    let secs = |secs: u64| secs * 1_000_000_000;
    let end = 2_000_000_000 + REMOVED_KEPT_SECS;
    let mut remove_one = |index, n, now| {
        state.run_until(secs(now));
        state.run(index, at(secs(now), admit(n, Role::Worker)));
        let start = Instant::now();
        let outcome =
            state.run(index + 1, at(secs(now), Action::Node(NodeAction::Remove(node_id(n), true))));
        assert_eq!(outcome, Outcome::Done);
        assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
        state.removed_nodes().count()
    };
    let initial_count = usize::try_from(removed).unwrap();
    assert_eq!(remove_one(10, 3, end - 1), initial_count + 1);
    assert_eq!(remove_one(20, 4, end), 1, "only the node that was just removed remains");
}

fn numbered_node_id(n: u32) -> NodeId {
    let mut entropy = entropy(0);
    entropy[1..5].copy_from_slice(&n.to_be_bytes());
    NodeId::from_entropy(entropy)
}

/// Returns a cluster of `count` workers that have never connected.
fn cluster_with_workers(count: usize) -> State {
    let mut builder = StateBuilder::default();
    builder.cluster(Cluster::clone(cluster().cluster().unwrap()));
    for n in 1..=u32::try_from(count).unwrap() {
        builder.node(Node { id: numbered_node_id(n), pins: Vec::new(), ..node(3, Role::Worker) });
    }
    builder.finish()
}

#[test]
fn workers_cannot_use_slots_reserved_for_managers() {
    let worker_max = NODES_MAX - NODES_FOR_MANAGERS;
    for (count, worker, manager) in [
        (worker_max - 1, Ok(()), Ok(())),
        (worker_max, Err(Refusal::TooManyNodes { max: worker_max }), Ok(())),
        (NODES_MAX - 1, Err(Refusal::TooManyNodes { max: worker_max }), Ok(())),
    ] {
        let state = cluster_with_workers(count);
        assert_eq!(state.check_node_limit(Role::Worker), worker, "{count}");
        assert_eq!(state.check_node_limit(Role::Manager), manager, "{count}");
    }
}

#[test]
fn node_limit_is_exact() {
    let mut state = cluster_with_workers(NODES_MAX - 1);
    assert!(matches!(state.run(10, at(20, admit(3, Role::Worker))), Outcome::Created(_)));
    let refused = state.run(11, at(20, admit(4, Role::Worker)));
    assert_eq!(refused, Outcome::Refused(Refusal::TooManyNodes { max: NODES_MAX }));
    assert!(state.suggests("coffer node rm"));
}

#[test]
fn node_is_found_by_id_hostname_or_unique_prefix() {
    let state = managers(3);
    let id = node_id(3).to_string();
    assert_eq!(state.find_node(&id).unwrap().id, node_id(3));
    assert_eq!(state.find_node("host-3").unwrap().id, node_id(3));
    assert_eq!(state.find_node(id.split_at(20).0).unwrap().id, node_id(3));
    assert!(state.find_node("").is_err() && state.find_node("nobody").is_err());
}

#[test]
fn manager_description_is_recorded() {
    let mut state = managers(3);
    let machine = Machine { runs_images: true, ..Machine::default() };
    let description = ManagerDescription {
        addr: "192.0.2.9:1".into(),
        hostname: "new".into(),
        engine_version: "9".into(),
        level: Level(2),
        machine: None,
    };
    assert!(!description.is_recorded_in(state.node(node_id(3)).unwrap()));
    state.run(
        60,
        at(30, Action::Node(NodeAction::DescribeManager(node_id(3), description.clone()))),
    );
    let node = state.node(node_id(3)).unwrap();
    assert!(description.is_recorded_in(node));
    for other in [
        ManagerDescription { addr: "192.0.2.9:2".into(), ..description.clone() },
        ManagerDescription { hostname: "old".into(), ..description.clone() },
        ManagerDescription { engine_version: "8".into(), ..description.clone() },
        ManagerDescription { level: Level(1), ..description.clone() },
        ManagerDescription { machine: Some(machine.clone()), ..description.clone() },
    ] {
        assert!(!other.is_recorded_in(node), "{other:?}");
    }
    assert_eq!((node.addr.as_str(), node.hostname.as_str()), ("192.0.2.9:1", "new"));
    assert_eq!((node.engine_version.as_str(), node.level), ("9", Level(2)));
    // Automatic updates must not conflict with an operator's update.
    let index = node.meta.version_index;
    let description = ManagerDescription { machine: Some(machine), ..description };
    state.run(
        61,
        at(31, Action::Node(NodeAction::DescribeManager(node_id(3), description.clone()))),
    );
    let node = state.node(node_id(3)).unwrap();
    assert!(description.is_recorded_in(node) && node.machine.runs_images);
    assert_eq!(node.meta.version_index, index);
}

#[test]
fn status_report_does_not_make_an_update_stale() {
    let mut state = managers(3);
    let version_index = state.node(node_id(3)).unwrap().meta.version_index;
    state.run(60, at(30, Action::Node(NodeAction::Report(vec![(node_id(3), NodeStatus::Down)]))));
    let update = NodeUpdate { expected: Some(version_index), ..change(3, Role::Manager) };
    assert_eq!(
        state.run(61, at(31, Action::Node(NodeAction::Update(update.clone())))),
        Outcome::Done
    );
    let stale = state.run(62, at(32, Action::Node(NodeAction::Update(update))));
    assert_eq!(stale, Outcome::Refused(Refusal::OutOfSequence));
}

#[test]
fn token_sealed_under_an_old_key_is_rejected() {
    let mut state = cluster();
    state.run(5, at(20, Action::Keys(KeysAction::UseEpoch(Epoch(2).into()))));
    let refused =
        state.run(6, at(21, Action::Cluster(ClusterAction::RotateToken(Role::Worker, sealed()))));
    assert_eq!(refused, Outcome::Refused(Refusal::OldKey));
    let newer = Sealed { epoch: Epoch(2), ..sealed() };
    let outcome = state
        .run(7, at(22, Action::Cluster(ClusterAction::RotateToken(Role::Worker, newer.clone()))));
    assert_eq!(outcome, Outcome::Done);
    let cluster = state.cluster().unwrap();
    assert_eq!((&cluster.worker_token, cluster.meta.version_index), (&newer, 7));
}

#[test]
fn key_rotations_never_overlap_and_drop_unused_epochs() {
    let mut state = cluster();
    for index in [5, 6] {
        state.run(index, at(20, Action::Keys(KeysAction::WantEpochAfter(Epoch(1)))));
    }
    assert_eq!(state.requested_epoch(), Epoch(2), "two requests start one rotation");
    state.run(7, at(21, Action::Keys(KeysAction::UseEpoch(Epoch(2).into()))));
    state.run(8, at(22, Action::Keys(KeysAction::WantEpochAfter(Epoch(2)))));
    assert_eq!(state.requested_epoch(), Epoch(2), "one at a time");
    state.run(9, at(23, Action::Keys(KeysAction::DropEpochsBefore(Epoch(2)))));
    assert_eq!(state.oldest_epoch(), Epoch(1), "the tokens are still under the old key");
    let reseal = |location| Resealed { location, sealed: Sealed { epoch: Epoch(2), ..sealed() } };
    let resealed = cluster_sealed_values(&state).into_iter().map(reseal).collect();
    state.run(10, at(24, Action::Keys(KeysAction::Reseal(resealed))));
    state.run(11, at(25, Action::Keys(KeysAction::DropEpochsBefore(Epoch(2)))));
    assert_eq!(state.oldest_epoch(), Epoch(2));
}

#[test]
fn force_new_cluster_demotes_and_fences_other_managers() {
    let mut state = managers(3);
    state.run(60, at(30, Action::Cluster(ClusterAction::ForceNewCluster(node_id(3)))));
    let managers: Vec<_> = state.managers().map(|node| node.id).collect();
    assert_eq!(managers, [node_id(3)]);
    for n in [2, 4] {
        let node = state.node(node_id(n)).unwrap();
        assert_eq!((node.role, node.raft_id, node.status), (Role::Worker, None, NodeStatus::Down));
        assert!(node.pins.is_empty(), "its certificate is no longer accepted");
    }
    assert_eq!(state.node(node_id(3)).unwrap().raft_id, Some(3), "the survivor keeps its Raft ID");
}

#[test]
fn single_node_restore_marks_other_nodes_as_removed() {
    let before = managers(3);
    let index = before.index();
    let restored = before.into_single_node(Node { raft_id: Some(99), ..node(9, Role::Manager) });
    assert_eq!(restored.nodes().map(|node| node.id).collect::<Vec<_>>(), [node_id(9)]);
    assert_eq!(restored.node(node_id(9)).unwrap().raft_id, Some(99));
    assert_eq!(restored.node(node_id(9)).unwrap().meta.version_index, index);
    for n in 2..5 {
        assert!(restored.was_removed(node_id(n)), "node {n}");
    }
    assert!(!restored.was_removed(node_id(9)));
    assert!(restored.tasks().is_empty());
    assert_eq!((restored.workload_index(), restored.delivery_index()), (index, index));
}

fn use_epoch(epoch: u32, fulfils: &[u64]) -> Action {
    let digest = Some(KeyDigest([7; 32]));
    Action::Keys(KeysAction::UseEpoch(UseEpoch {
        epoch: Epoch(epoch),
        digest,
        fulfils: fulfils.to_vec(),
    }))
}

/// Any future leader may have to perform these rotations, so each stays pending in the state until
/// the command that performs it is applied.
#[test]
fn demotion_schedules_rotations_that_stay_pending_until_done() {
    let mut state = managers(3);
    assert_eq!(state.pending_actions(), PendingActions::default());
    demote(&mut state, 60, node_id(3));
    let root = PendingActions { root_rotation: Some(1), ..PendingActions::default() };
    let all_pending = PendingActions { key_after_loss: Some(60), manager_token: Some(60), ..root };
    assert_eq!(state.pending_actions(), all_pending);
    // Neither of these clears a pending action: the former manager can decrypt the new token, and
    // the key rotation started before that manager left.
    state.run(61, at(31, Action::Cluster(ClusterAction::RotateToken(Role::Manager, sealed()))));
    state.run(62, at(32, use_epoch(2, &[])));
    assert_eq!((state.pending_actions(), state.epoch()), (all_pending, Epoch(2)));
    let refused = state.run(63, at(33, admit(9, Role::Manager)));
    assert_eq!(
        refused,
        Outcome::Refused(Refusal::TokenChanges),
        "the former manager still knows the token"
    );
    assert!(matches!(state.run(64, at(33, admit(8, Role::Worker))), Outcome::Created(_)));
    state.run(65, at(34, use_epoch(4, &[60])));
    assert_eq!(state.key_in_use().1, Some(KeyDigest([7; 32])));
    state.run(
        66,
        at(35, Action::Cluster(ClusterAction::RotateToken(Role::Worker, sealed_under(4)))),
    );
    assert!(state.pending_actions().is_token_due());
    state.run(
        67,
        at(36, Action::Cluster(ClusterAction::RotateToken(Role::Manager, sealed_under(4)))),
    );
    assert_eq!(state.pending_actions(), root, "only an operator rotates the root CA");
    assert!(matches!(state.run(68, at(37, admit(9, Role::Manager))), Outcome::Created(_)));
}

fn sealed_under(epoch: u32) -> Sealed {
    Sealed { epoch: Epoch(epoch), ..sealed() }
}

#[test]
fn competing_key_for_the_current_epoch_is_ignored() {
    let mut state = managers(3);
    state.run(60, at(30, use_epoch(2, &[])));
    demote(&mut state, 61, node_id(3));
    let other = UseEpoch { epoch: Epoch(2), digest: Some(KeyDigest([8; 32])), fulfils: vec![61] };
    state.run(62, at(31, Action::Keys(KeysAction::UseEpoch(other))));
    assert_eq!(state.key_in_use().1, Some(KeyDigest([7; 32])));
    assert_eq!(state.pending_actions().key_after_loss, Some(61));
}

#[test]
fn recovery_schedules_key_and_token_rotation() {
    let mut state = managers(3);
    state.run(60, at(30, Action::Cluster(ClusterAction::ForceNewCluster(node_id(3)))));
    assert_eq!(state.pending_actions().key_after_loss, Some(60));
    let restored = managers(3).into_single_node(node(9, Role::Manager));
    assert_eq!(restored.pending_actions().manager_token, Some(50));
    assert_eq!(restored.pending_actions().key_after_loss, Some(50));
}

fn engine(n: u8) -> Node {
    Node { engine: Some(Engine { request: vec![n] }), ..node(n, Role::Worker) }
}

#[test]
fn docker_engine_cannot_become_a_manager() {
    let mut state = managers(2);
    let manager = Node { role: Role::Manager, ..engine(5) };
    let refused = Outcome::Refused(Refusal::NodeIsEngine { id: node_id(5) });
    assert_eq!(state.run(60, at(22, Action::Node(NodeAction::Admit(Box::new(manager))))), refused);
    assert!(state.node(node_id(5)).is_none(), "no record was created");
    state.run(61, at(22, Action::Node(NodeAction::Admit(Box::new(engine(5))))));
    let promoted = Action::Node(NodeAction::Update(change(5, Role::Manager)));
    assert_eq!(state.run(62, at(23, promoted)), refused);
    assert_eq!(state.node(node_id(5)).unwrap().role, Role::Worker);
}

#[test]
fn only_engines_store_their_latest_certificate_request() {
    let mut state = managers(2);
    state.run(60, at(22, Action::Node(NodeAction::Admit(Box::new(engine(5))))));
    state.run(61, at(22, admit(6, Role::Worker)));
    for (n, expected) in [(5, Some(Engine { request: vec![9] })), (6, None)] {
        let pin = KeyPin([n + 50; 32]);
        let certificate = "pem".into();
        let role = Role::Worker;
        let issued = Issued {
            pin,
            certificate,
            expiry_secs: 9,
            role,
            request: vec![9],
            issuer: Generation(1),
        };
        let renewed = Action::Node(NodeAction::Renew(node_id(n), issued, Some(KeyPin([n; 32]))));
        assert_eq!(state.run(62, at(23, renewed)), Outcome::Done);
        assert_eq!(state.node(node_id(n)).unwrap().engine, expected, "{n}");
    }
}

#[test]
fn worker_description_marks_it_ready_and_is_idempotent() {
    let mut state = managers(2);
    state.run(60, at(22, admit(5, Role::Worker)));
    let machine = Machine { os: "linux".into(), ..Machine::default() };
    let describe = |version: &str| {
        let hostname = "worker".into();
        let engine_version = version.into();
        let description = WorkerDescription {
            hostname,
            engine_version,
            level: Level(2),
            machine: machine.clone(),
        };
        Action::Node(NodeAction::Describe(node_id(5), Box::new(description)))
    };
    let index = state.node(node_id(5)).unwrap().meta.version_index;
    assert_eq!(state.apply(61, at(23, describe("1"))).events.len(), 1);
    let node = state.node(node_id(5)).unwrap();
    assert_eq!((node.hostname.as_str(), node.status), ("worker", NodeStatus::Ready));
    assert_eq!((&node.machine, node.level), (&machine, Level(2)));
    assert_eq!(
        node.meta.version_index, index,
        "connecting must not make an operator's update stale"
    );
    assert_eq!(state.apply(62, at(24, describe("1"))).events, []);
    assert_eq!(state.apply(63, at(24, describe("2"))).events.len(), 1);
    // Managers describe themselves with a different action.
    let description = WorkerDescription {
        hostname: "x".into(),
        engine_version: "x".into(),
        level: Level(1),
        machine,
    };
    state.run(64, at(25, Action::Node(NodeAction::Describe(node_id(3), Box::new(description)))));
    assert_eq!(state.node(node_id(3)).unwrap().hostname, "host-3");
    assert_eq!(
        state.run(
            65,
            at(
                25,
                Action::Node(NodeAction::Describe(
                    node_id(9),
                    Box::new(WorkerDescription {
                        hostname: String::new(),
                        engine_version: String::new(),
                        level: Level(1),
                        machine: Machine::default(),
                    })
                ))
            )
        ),
        Outcome::Refused(not_found(ObjectKind::Node, node_id(9).object()))
    );
}
