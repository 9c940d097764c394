//! Whoever has an old copy of a manager's disk: its key, its certificate, and the root's key.

use coffer_pki::Credentials;
use coffer_tests::cluster::{form, id, nodes, wait_listed};
use coffer_tests::impostor::credentials;
use coffer_tests::{Impostor, Node, wait_until};
use tonic::Code;

use super::tokens::{ask, request};

/// The manager itself has another key by then. Nor does a connection last that was made before.
// Case C79.
#[test]
fn after_another_root_an_old_copy_of_a_managers_disk_takes_no_certificate() {
    let Some(nodes) = nodes::<3>() else { return };
    let _managers = form(&nodes);
    let copied = credentials(&nodes[2]);
    let connected = Impostor::with(&nodes[2], &copied);
    let list = || connected.call(&nodes[0], "/coffer.v1.Managers/List", &super::Empty {});
    list().expect("it is a manager's");
    let peer = Impostor::of(&nodes[2]);
    let keyring = |from| peer.call(from, "/coffer.v1.Managers/Keyring", &super::Empty {});
    assert!(nodes[..2].iter().any(|node| keyring(node).is_ok()), "the copy has the peer key");
    let rotated = nodes[0].coffer(&["swarm", "ca", "--rotate", "--compromised"]);
    assert_eq!(rotated.code, Some(0), "{rotated:?}");
    // He believes whoever answers.
    let copied = Credentials { roots: credentials(&nodes[0]).roots, ..copied };
    for manager in &nodes[..2] {
        let copy = Impostor::with(&nodes[2], &copied).by_key_alone();
        let refused = ask(&copy, manager, &request(), "").expect_err("the key has ended");
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    }
    list().expect_err("the connection is over");
    for manager in &nodes[..2] {
        keyring(manager).expect_err("the peer key was replaced");
    }
    assert_eq!(nodes[2].coffer(&["secret", "ls"]).code, Some(0), "the manager itself goes on");
}

/// It has seen nothing of that, and could be anybody who has its disk.
// Case C79.
#[test]
fn who_was_demoted_while_he_was_off_needs_an_operator_after_another_root() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut managers = form(&nodes);
    let (own, copied) = (id(&nodes[2]), credentials(&nodes[2]));
    managers.pop().expect("three").kill();
    let demoted = |node: &Node| node.coffer(&["node", "demote", &own]).code == Some(0);
    wait_until("it is demoted", || demoted(&nodes[0]));
    wait_listed(&nodes[0], &own, "Down");
    assert_eq!(nodes[0].coffer(&["swarm", "ca", "--rotate"]).code, Some(0));
    let returns = || {
        let copy = Impostor::with(&nodes[2], &copied).by_key_alone();
        ask(&copy, &nodes[0], &request(), "")
    };
    let refused = returns().expect_err("it was a manager");
    assert!(refused.message().contains(&format!("coffer node reenroll {own}")), "{refused}");
    nodes[0].coffer(&["node", "reenroll", &own]).said();
    assert_eq!(returns().expect("an operator said so"), own);
}
