//! Attacks with an old copy of a manager's disk, which holds its key, its certificate and the root
//! CA key.

use coffer_pki::Credentials;
use coffer_tests::cluster::{form, id, nodes, wait_for_listed_status};
use coffer_tests::impostor::credentials;
use coffer_tests::{Impostor, Node, wait_until};
use tonic::Code;

use super::tokens::{new_csr, request_certificate};

/// The root rotation gives the real manager a new key. Connections that the attacker opened before
/// the rotation also stop working.
// Covers case C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn copied_disk_gets_no_certificate_after_root_rotation() {
    let nodes = nodes::<3>();
    let _managers = form(&nodes);
    let copied = credentials(&nodes[2]);
    let impostor = Impostor::with_credentials(&nodes[2], &copied);
    let list = || impostor.call(&nodes[0], "/coffer.v1.Managers/List", &super::Empty {});
    list().expect("the copied certificate is still valid");
    let peer = Impostor::from_node(&nodes[2]);
    let fetch_keyring = |from| peer.call(from, "/coffer.v1.Managers/Keyring", &super::Empty {});
    assert!(nodes[..2].iter().any(|node| fetch_keyring(node).is_ok()), "the copy has the peer key");
    let rotated = nodes[0].coffer(&["cluster", "ca", "--rotate", "--compromised"]);
    assert_eq!(rotated.code, Some(0), "{rotated:?}");
    // Give the attacker the new root certificate, which is public.
    let copied = Credentials { roots: credentials(&nodes[0]).roots, ..copied };
    for manager in &nodes[..2] {
        let impostor = Impostor::with_credentials(&nodes[2], &copied).by_key_only();
        let refused = request_certificate(&impostor, manager, &new_csr(), "")
            .expect_err("the old key is no longer accepted");
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    }
    list().expect_err("the old connection is closed");
    for manager in &nodes[..2] {
        fetch_keyring(manager).expect_err("the peer key was replaced");
    }
    assert_eq!(
        nodes[2].coffer(&["secret", "ls"]).code,
        Some(0),
        "the real manager should keep working"
    );
}

/// The node missed both its demotion and the root rotation, so the managers cannot tell it from an
/// attacker who has its disk.
// Covers case C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_demoted_offline_must_reenroll_after_root_rotation() {
    let nodes = nodes::<3>();
    let mut managers = form(&nodes);
    let node_id = id(&nodes[2]);
    let copied = credentials(&nodes[2]);
    managers.pop().expect("three daemons were started").kill();
    let try_demote = |node: &Node| node.coffer(&["node", "demote", &node_id]).code == Some(0);
    wait_until("the manager is demoted", || try_demote(&nodes[0]));
    wait_for_listed_status(&nodes[0], &node_id, "Down");
    assert_eq!(nodes[0].coffer(&["cluster", "ca", "--rotate"]).code, Some(0));
    let try_rejoin = || {
        let impostor = Impostor::with_credentials(&nodes[2], &copied).by_key_only();
        request_certificate(&impostor, &nodes[0], &new_csr(), "")
    };
    let refused = try_rejoin().expect_err("a former manager needs reenrollment");
    assert!(refused.message().contains(&format!("coffer node reenroll {node_id}")), "{refused}");
    nodes[0].coffer(&["node", "reenroll", &node_id]).assert_ok();
    assert_eq!(try_rejoin().expect("an operator allowed reenrollment"), node_id);
}
