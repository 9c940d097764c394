//! Checks that the certificate determines a caller's identity, and the node record determines its
//! permissions.

use coffer_core::access::{CALLS, CallRule};
use coffer_tests::cluster::{form, listed_status, nodes, voters, wait_for_listed_status};
use coffer_tests::{Impostor, Node, wait_until};
use tonic::{Code, Status};

use super::{Empty, wait_settled};

fn code(response: Result<Vec<u8>, Status>) -> Code {
    response.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Asserts that each node in `nodes` rejects every call whose access rule is not in `allowed`.
fn assert_denied(impostor: &Impostor, nodes: &[&Node], allowed: &[CallRule]) {
    for (_, _, path, rule) in CALLS.iter().filter(|(.., rule)| !allowed.contains(rule)) {
        for node in nodes {
            let call = || code(impostor.call(node, path, &Empty {}));
            // A node's connections are closed when it loses a permission, so retry a call that was
            // in flight.
            let code = Some(call()).filter(|code| *code != Code::Unknown).unwrap_or_else(call);
            assert_eq!(code, Code::PermissionDenied, "{path}, for {rule:?}");
        }
    }
}

/// The node's certificate still has the manager role, but its node record is changed to worker and
/// then removed.
// Covers cases 11, 13, 14, 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn demoted_or_removed_node_cannot_make_manager_calls() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let impostor = Impostor::from_node(&nodes[2]);
    // Even a current manager may not make the calls that are reserved for users.
    assert_denied(
        &impostor,
        &[&nodes[0]],
        &[CallRule::Managers, CallRule::Nodes, CallRule::Certified, CallRule::AnyPeer],
    );
    nodes[0].coffer(&["node", "demote", &impostor.id()]).assert_ok();
    let remaining = [&nodes[0], &nodes[1]];
    for node in remaining {
        wait_until("two voters remain", || voters(node) == 2);
        // A read brings this manager up to date.
        listed_status(node, &impostor.id());
    }
    assert_denied(
        &impostor,
        &remaining,
        &[CallRule::Nodes, CallRule::Certified, CallRule::AnyPeer],
    );
    for node in remaining {
        let admit_code = code(impostor.call(node, "/coffer.v1.Managers/Admit", &Empty {}));
        assert_eq!(admit_code, Code::PermissionDenied);
    }
    daemons.pop().expect("three daemons were started").kill();
    wait_for_listed_status(&nodes[0], &impostor.id(), "Down");
    nodes[0].coffer(&["node", "rm", &impostor.id()]).assert_ok();
    for node in remaining {
        assert!(listed_status(node, &impostor.id()).is_empty());
    }
    assert_denied(&impostor, &remaining, &[CallRule::AnyPeer]);
}

// Covers case 12 in docs/attacks.md.
#[test]
fn claimed_sender_must_match_the_certificate() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let impostor = Impostor::from_node(&nodes[2]);
    let other = Impostor::from_node(&nodes[1]);
    let honest = impostor.envelope(&nodes[0]);
    let read_index =
        |envelope| impostor.call_as(&nodes[0], envelope, "/coffer.v1.Raft/ReadIndex", &Empty {});
    assert!(!matches!(code(read_index(&honest)), Code::PermissionDenied | Code::Internal));
    let mut forged = honest.clone();
    forged.from = other.raft_id().to_string();
    assert_eq!(code(read_index(&forged)), Code::PermissionDenied);
}

// Covers case 41 in docs/attacks.md.
#[test]
fn calls_with_wrong_cluster_epoch_or_recipient_are_rejected() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let impostor = Impostor::from_node(&nodes[2]);
    let honest = impostor.envelope(&nodes[0]);
    let altered = |change: fn(&mut coffer_tests::impostor::Envelope)| {
        let mut envelope = honest.clone();
        change(&mut envelope);
        envelope
    };
    for envelope in [
        altered(|envelope| envelope.cluster = "a".repeat(25)),
        altered(|envelope| envelope.cluster.clear()),
        altered(|envelope| envelope.epoch = "77".to_owned()),
        altered(|envelope| envelope.epoch = "-1".to_owned()),
        altered(|envelope| envelope.to = "77".to_owned()),
        altered(|envelope| envelope.from = envelope.to.clone()),
        altered(|envelope| envelope.from = "many".to_owned()),
    ] {
        for path in ["Vote", "Heartbeat", "ReadIndex", "Propose", "HandOver"] {
            let path = format!("/coffer.v1.Raft/{path}");
            let code = code(impostor.call_as(&nodes[0], &envelope, &path, &Empty {}));
            assert_eq!(code, Code::FailedPrecondition, "{path} {envelope:?}");
        }
    }
}
