//! Tests for returning nodes: workers that lost their files, and clusters that were powered off.

use super::nodes::{change, node, node_id};
use super::*;
use crate::cluster::hold::TimeChange;
use crate::cluster::join_token::{NewToken, TokenDigest};
use crate::cluster::root::NodeTrust;
use crate::id::TokenId;
use crate::node::{Engine, Node};
use crate::state::command::{ClusterAction, Issued, NodeAction, NodeUpdate};

/// Returns a cluster with worker 3, whose certificate expires at `expiry_secs`.
fn with_worker(expiry_secs: u64) -> State {
    let mut state = cluster();
    let worker = Node { certificate_expiry_secs: expiry_secs, ..node(3, Role::Worker) };
    state.run(6, at(20, Action::Node(NodeAction::Admit(Box::new(worker)))));
    state
}

fn bound_token(n: u8) -> Action {
    let id = TokenId::from_entropy(entropy(77));
    let digest = TokenDigest([7; 32]);
    let role = Role::Worker;
    let ttl_secs = None;
    let uses_max = Some(1);
    let returning = Some(node_id(n));
    Action::Cluster(ClusterAction::CreateToken(NewToken {
        id,
        role,
        digest,
        ttl_secs,
        uses_max,
        returning,
    }))
}

#[test]
fn reenrollment_token_restores_a_workers_identity() {
    let mut state = with_worker(100);
    let missing = state.run(7, at(21, bound_token(9)));
    assert!(matches!(missing, Outcome::Refused(Refusal::NotFound { .. })), "{missing:?}");
    state.run(8, at(21, bound_token(3)));
    let token = Some(TokenId::from_entropy(entropy(77)));
    let labels = Labels::parse([("rack".to_owned(), "b".to_owned())].into()).unwrap();
    let update = NodeUpdate { role: None, labels: Some(labels.clone()), ..change(3, Role::Worker) };
    state.run(9, at(22, Action::Node(NodeAction::Update(update))));
    let rejoin = || {
        let new = Node { pins: vec![KeyPin([99; 32])], token, ..node(8, Role::Worker) };
        Action::Node(NodeAction::Admit(Box::new(new)))
    };
    for index in [10, 11] {
        let joined = state.run(index, at(23, rejoin()));
        assert_eq!(
            joined,
            Outcome::Created(vec![node_id(3).object()]),
            "a retry returns the same node"
        );
    }
    let stored = state.node(node_id(3)).unwrap();
    assert_eq!((&stored.labels, stored.pins.as_slice()), (&labels, &[KeyPin([99; 32])][..]));
    assert!(state.node(node_id(8)).is_none() && state.nodes().count() == 2);
    let other = Node { pins: vec![KeyPin([98; 32])], token, ..node(8, Role::Worker) };
    let used_up = state.run(12, at(24, Action::Node(NodeAction::Admit(Box::new(other)))));
    assert!(matches!(used_up, Outcome::Refused(Refusal::TokenInvalid { .. })), "{used_up:?}");
    // If the node has since been promoted, the token cannot claim its identity.
    let mut state = with_worker(100);
    state.run(8, at(21, bound_token(3)));
    state.run(9, at(22, Action::Node(NodeAction::Update(change(3, Role::Manager)))));
    let refused = state.run(10, at(23, rejoin()));
    assert_eq!(refused, Outcome::Refused(Refusal::NodeIsManager { id: node_id(3) }));
}

#[test]
fn reenrollment_records_the_workers_new_credentials() {
    let mut state = with_worker(100);
    state.run(8, at(21, bound_token(3)));
    state.run(9, at(22, Action::Node(NodeAction::Report(vec![(node_id(3), NodeStatus::Ready)]))));
    let returning = Node {
        level: Level(2),
        pins: vec![KeyPin([99; 32])],
        certificate: "new".into(),
        certificate_expiry_secs: 200,
        token: Some(TokenId::from_entropy(entropy(77))),
        engine: Some(Engine { request: vec![1] }),
        trust: NodeTrust { renewal_requested_secs: Some(7), ..NodeTrust::default() },
        ..node(8, Role::Worker)
    };
    state.run(10, at(23, Action::Node(NodeAction::Admit(Box::new(returning.clone())))));
    let stored = Node::clone(state.node(node_id(3)).unwrap());
    let id = node_id(3);
    let meta = stored.meta;
    let hostname = "host-3".to_owned();
    let confirmed = Some(crate::node::ConfirmedAttributes::default());
    assert_eq!(
        stored,
        Node { id, meta, hostname, confirmed, status: NodeStatus::Down, ..returning }
    );
}

const DAY: u64 = 86_400;

fn on_day(day: u64) -> Timestamp {
    Timestamp::from_nanos(day * DAY * 1_000_000_000)
}

fn renew(n: u8, key: u8, role: Role) -> Action {
    let issued = Issued {
        pin: KeyPin([key; 32]),
        certificate: String::new(),
        expiry_secs: 500 * DAY,
        role,
        request: Vec::new(),
        issuer: coffer_pki::rotation::Generation(1),
    };
    Action::Node(NodeAction::Renew(node_id(n), issued, None))
}

#[test]
fn downtime_past_certificate_expiry_is_detected_once() {
    let resumed_at = |state: &State| state.cluster().unwrap().roots.resumed_at_secs;
    let resume_secs = 400 * DAY;
    let mut state = with_worker(90 * DAY);
    let second = Node { certificate_expiry_secs: 90 * DAY, ..node(4, Role::Manager) };
    state.run(7, at(20, Action::Node(NodeAction::Admit(Box::new(second)))));
    let run = |state: &mut State, index, at, action| {
        state.run(index, Command { at, era: 0, ..super::at(0, action) })
    };
    run(&mut state, 8, on_day(399), renew(3, 30, Role::Worker));
    assert_eq!(resumed_at(&state), 0, "an expired worker does not imply cluster downtime");
    run(&mut state, 9, on_day(400), renew(4, 40, Role::Manager));
    assert_eq!(resumed_at(&state), resume_secs);
    // Later renewals must not be mistaken for a second cluster outage.
    run(&mut state, 10, on_day(401), renew(4, 41, Role::Manager));
    assert_eq!(resumed_at(&state), resume_secs);
    // An operator re-enrolled this manager, which shows that the other managers were running all
    // along.
    let mut state = with_worker(90 * DAY);
    let second = Node { certificate_expiry_secs: 90 * DAY, ..node(4, Role::Manager) };
    state.run(7, at(20, Action::Node(NodeAction::Admit(Box::new(second)))));
    state.run(8, at(21, Action::Node(NodeAction::Reenroll(node_id(4), 401 * DAY))));
    state.run(9, Command { at: on_day(400), era: 0, ..at(0, renew(4, 40, Role::Manager)) });
    assert_eq!(resumed_at(&state), 0);
}

#[test]
fn setting_back_shortens_a_reenrollment_from_the_jump() {
    let mut state = with_worker(90 * DAY);
    let jump_ns = on_day(400).nanos();
    state.run(7, at(jump_ns, Action::Node(NodeAction::Reenroll(node_id(3), 402 * DAY))));
    state.run(8, at(jump_ns, TimeChange::SetBack(on_day(1)).into()));
    assert_eq!(state.node(node_id(3)).unwrap().trust.rejoin_deadline_secs, 3 * DAY);
}
