//! Tests for how the state records, retains and revokes certificates.

use coffer_pki::issued::{self, ChainError};
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::leaf::{LeafPlan, issue_leaf};
use coffer_pki::root::{RootPlan, issue_root};
use ring::rand::SystemRandom;

use super::*;
use crate::id::NodeId;
use crate::node::KeyPin;
use crate::state::command::{
    Action, ClusterAction, CreateCluster, Issued as IssuedCommand, NodeAction,
};
use crate::state::tests::nodes::demote;
use crate::state::tests::{at, create_cluster, entropy};

const NOW_SECS: u64 = 1_800_000_000;
const DAY_SECS: u64 = 24 * 3_600;

/// A root CA that signs any request.
struct Root {
    pem: String,
    key: KeyDocument,
    random: SystemRandom,
    cluster: String,
    issued_count: u8,
}

impl Root {
    fn of(cluster: &str) -> Self {
        let random = SystemRandom::new();
        let key = KeyDocument::generate(&random).unwrap();
        let parsed = SigningKey::parse(key.expose(), &random).unwrap();
        let plan = RootPlan { cluster, generation: 1, now_secs: NOW_SECS, serial: [9; 20] };
        let pem = issue_root(&plan, &parsed).unwrap();
        Self { pem, key, random, cluster: cluster.to_owned(), issued_count: 0 }
    }

    fn leaf(&mut self, node: NodeId, role: leaf::Role) -> String {
        self.issued_count += 1;
        let leaf_key = KeyDocument::generate(&self.random).unwrap();
        let public_key = SigningKey::parse(leaf_key.expose(), &self.random).unwrap().public_key();
        let plan = LeafPlan {
            cluster: &self.cluster,
            node: node.as_str(),
            role,
            now_secs: NOW_SECS,
            lifetime_secs: 90 * DAY_SECS,
            serial: [self.issued_count; 20],
        };
        let key = SigningKey::parse(self.key.expose(), &self.random).unwrap();
        issue_leaf(&plan, &public_key, &self.pem, &key).unwrap()
    }
}

fn node_id(n: u8) -> NodeId {
    NodeId::from_entropy(entropy(n))
}

fn at_secs(secs: u64, action: Action) -> crate::state::command::Command {
    at(secs * 1_000_000_000, action)
}

fn first() -> CreateCluster {
    let Action::Cluster(ClusterAction::Create(create_args)) = create_cluster() else {
        unreachable!()
    };
    *create_args
}

fn admit(root: &mut Root, n: u8, role: Role) -> Action {
    let certified = if role == Role::Manager { leaf::Role::Manager } else { leaf::Role::Worker };
    let certificate = root.leaf(node_id(n), certified);
    Action::Node(NodeAction::Admit(Box::new(Node {
        id: node_id(n),
        role,
        raft_id: None,
        pins: vec![KeyPin([n; 32])],
        certificate,
        certificate_expiry_secs: NOW_SECS + 90 * DAY_SECS,
        ..first().node
    })))
}

/// Returns a cluster with its first manager (2), a second manager (3) and a worker (4).
fn three_node_cluster() -> (State, Root) {
    let CreateCluster { mut cluster, mut node } = first();
    let mut root = Root::of(cluster.id.as_str());
    cluster.root_certificate.clone_from(&root.pem);
    node.certificate = root.leaf(node.id, leaf::Role::Manager);
    let mut state = State::default();
    let action = Action::Cluster(ClusterAction::Create(Box::new(CreateCluster { cluster, node })));
    state.run(1, at_secs(NOW_SECS, action));
    state.run(2, at_secs(NOW_SECS, admit(&mut root, 3, Role::Manager)));
    state.run(3, at_secs(NOW_SECS, admit(&mut root, 4, Role::Worker)));
    (state, root)
}

fn verify_log(issued: &IssuedCertificates) -> Result<Option<u64>, ChainError> {
    issued::verify(issued.records().map(|record| &**record), issued.count(), issued.head())
}

#[test]
fn every_certificate_is_recorded_starting_with_the_root() {
    let (mut state, mut root) = three_node_cluster();
    let renewed = root.leaf(node_id(4), leaf::Role::Worker);
    let renewal = IssuedCommand {
        pin: KeyPin([40; 32]),
        certificate: renewed.clone(),
        expiry_secs: NOW_SECS + 90 * DAY_SECS,
        request: Vec::new(),
        role: Role::Worker,
        issuer: coffer_pki::rotation::Generation(1),
    };
    let renew = Action::Node(NodeAction::Renew(node_id(4), renewal, Some(KeyPin([4; 32]))));
    state.run(4, at_secs(NOW_SECS + 60, renew));
    let node = |n, role| Subject::Node { id: node_id(n).to_string(), role };
    let subjects: Vec<_> =
        state.issued().records().map(|record| record.summary.subject.clone()).collect();
    let expected = [
        Subject::Authority,
        node(2, leaf::Role::Manager),
        node(3, leaf::Role::Manager),
        node(4, leaf::Role::Worker),
        node(4, leaf::Role::Worker),
    ];
    assert_eq!(subjects, expected);
    assert_eq!(verify_log(state.issued()), Ok(Some(1)));
    assert!(state.issued().is_complete());
    assert!(state.issued().contains(CertificateSummary::from_pem(&renewed).certificate));
    assert!(!state.issued().contains(
        CertificateSummary::from_pem(&root.leaf(node_id(4), leaf::Role::Worker)).certificate
    ));
    // A repeated join returns the existing certificate. The newly signed one is never handed out.
    let count = state.issued().count();
    state.run(5, at_secs(NOW_SECS + 61, admit(&mut root, 4, Role::Worker)));
    assert_eq!(state.issued().count(), count);
}

#[test]
fn chain_verifies_after_old_records_are_dropped() {
    let mut issued = IssuedCertificates::default();
    let total = u64::try_from(ISSUED_KEPT).unwrap() + 5;
    for number in 0..total {
        issued.push(Timestamp::default(), &number.to_string());
    }
    assert_eq!(
        (issued.count(), issued.kept.len(), issued.by_digest.len()),
        (total, ISSUED_KEPT, ISSUED_KEPT)
    );
    assert!(
        !issued.is_complete() && !issued.contains(CertificateSummary::from_pem("4").certificate)
    );
    assert!(issued.contains(CertificateSummary::from_pem("5").certificate));
    assert_eq!(verify_log(&issued), Ok(Some(6)));
    assert_eq!(issued.since(total - 2).count(), 2);
}

#[test]
fn recent_unrecorded_certificate_is_detected() {
    let mut complete = IssuedCertificates::default();
    let is_missing = |issued: &IssuedCertificates, text: &str, issued_secs| {
        issued.is_missing(CertificateSummary::from_pem(text).certificate, issued_secs)
    };
    assert!(!is_missing(&complete, "other", NOW_SECS), "an empty log covers no time range");
    complete.push(Timestamp::from_nanos(1_000 * 1_000_000_000), "first");
    // Simulate an earlier record that has been dropped.
    let truncated = IssuedCertificates { count: complete.count + 1, ..complete.clone() };
    for (issued, text, issued_secs, expected) in [
        (&complete, "first", 1_001, false),
        (&complete, "other", 1_000, false),
        (&complete, "other", 1_001, true),
        (&truncated, "other", 1_000 + DATES_DIFFER_SECS, false),
        (&truncated, "other", 1_001 + DATES_DIFFER_SECS, true),
    ] {
        assert_eq!(is_missing(issued, text, issued_secs), expected, "{text} {issued_secs}");
    }
}

#[test]
fn certificates_are_revoked_on_removal_and_pruned_after_expiry() {
    let (mut state, _) = three_node_cluster();
    let serials = |state: &State| {
        state.issued().revoked().map(|(serial, _)| serial.to_vec()).collect::<Vec<_>>()
    };
    let serial_of = |state: &State, n: u8| {
        CertificateSummary::from_pem(&state.node(node_id(n)).unwrap().certificate).serial
    };
    let manager = serial_of(&state, 3);
    let worker = serial_of(&state, 4);
    let reports = [2, 3].map(|n| (node_id(n), crate::node::NodeStatus::Ready)).to_vec();
    state.run(4, at_secs(NOW_SECS + 1, Action::Node(NodeAction::Report(reports))));
    assert!(serials(&state).is_empty());
    state.run(5, at_secs(NOW_SECS + 2, Action::Node(NodeAction::Report(Vec::new()))));
    demote(&mut state, 5, node_id(3));
    assert_eq!(serials(&state), std::slice::from_ref(&manager));
    let expiry_secs = NOW_SECS + 90 * DAY_SECS;
    for (now_secs, count) in [(expiry_secs - 1, 2), (expiry_secs, 1)] {
        let mut later = state.clone();
        later.run_until(Timestamp::from_secs(now_secs).nanos());
        later.run(6, at_secs(now_secs, Action::Node(NodeAction::Remove(node_id(4), true))));
        assert_eq!(serials(&later).len(), count, "expired certificates need no revocation");
    }
    state.run(6, at_secs(NOW_SECS + 3, Action::Node(NodeAction::Remove(node_id(4), true))));
    let mut both = vec![manager.clone(), worker];
    both.sort();
    assert_eq!(serials(&state), both);
    let revocation = state.issued().revoked().find(|(serial, _)| *serial == manager).unwrap().1;
    assert_eq!(revocation, Revoked { at_secs: NOW_SECS + 2, expiry_secs });
    let prune_secs = expiry_secs + REMOVED_KEPT_SECS;
    let mut jumped = state.clone();
    jumped.run(7, at_secs(prune_secs, Action::Node(NodeAction::Remove(node_id(3), true))));
    assert_eq!(serials(&jumped), both, "a hold keeps revocations");
    state.run_until(Timestamp::from_secs(prune_secs).nanos());
    state.run(7, at_secs(prune_secs, Action::Node(NodeAction::Remove(node_id(3), true))));
    assert!(serials(&state).is_empty());
}

#[test]
fn single_node_restore_revokes_other_nodes_certificates() {
    let (state, mut root) = three_node_cluster();
    let manager = state.node(node_id(2)).unwrap();
    let certificate = root.leaf(node_id(2), leaf::Role::Manager);
    let restored = state
        .clone()
        .into_single_node(Node { certificate: certificate.clone(), ..Node::clone(manager) });
    assert_eq!(restored.issued().revoked().count(), 2);
    assert!(restored.issued().contains(CertificateSummary::from_pem(&certificate).certificate));
    assert_eq!(verify_log(restored.issued()), Ok(Some(1)));
}

#[test]
fn full_revocation_list_keeps_certificates_that_expire_last() {
    let mut issued = IssuedCertificates::default();
    for expiry_secs in 1..=u64::try_from(REVOKED_KEPT).unwrap() + 2 {
        let serial = expiry_secs.to_be_bytes().to_vec();
        issued.insert_revoked(serial, Revoked { at_secs: 0, expiry_secs });
    }
    issued.revoke(Timestamp::default(), Timestamp::default(), &first().node, None);
    let earliest = issued.revoked().next().map(|(_, revoked)| revoked.expiry_secs);
    assert_eq!((issued.revoked().count(), earliest), (REVOKED_KEPT, Some(3)));
}
