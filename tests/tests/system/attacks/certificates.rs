//! The log of what the root signed, and the list of what was taken back.

use std::process::Command;

use coffer_core::limits::RENEWALS_MAX;
use coffer_tests::cluster::{demote, form, id, nodes};
use coffer_tests::impostor::membership;
use coffer_tests::{Impostor, Node, StolenRoot, wait_until};

use super::tokens::{ask, request};
use super::{Empty, settled};

/// The log as one manager shows it: kind, node and serial number of each certificate.
fn log(node: &Node) -> Vec<[String; 3]> {
    let format = "{{.Kind}}|{{.Node}}|{{.Serial}}";
    let said = node.coffer(&["swarm", "ca", "log", "--format", format]).said();
    let fields = |line: &str| {
        let mut fields = line.split('|').map(str::to_owned);
        std::array::from_fn(|_| fields.next().unwrap_or_default())
    };
    said.lines().map(fields).collect()
}

fn verified(node: &Node) -> String {
    node.coffer(&["swarm", "ca", "log", "--verify"]).said().trim().to_owned()
}

/// A root whose key is known here signs for a manager, behind the managers' backs.
// Cases C37, C79.
#[test]
fn a_certificate_that_no_manager_issued_raises_an_alarm() {
    let Some([node]) = nodes::<1>() else { return };
    let daemon = node.start_cluster();
    let stolen = StolenRoot::of(&node);
    let membership = membership(&node);
    let forged = stolen.manager(membership.cluster.as_str(), membership.node.as_str());
    let impostor = Impostor::with(&node, &forged);
    let refused = impostor.call(&node, "/coffer.v1.Managers/Keyring", &Empty {});
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);
    wait_until("it is told", || node.coffer(&["status"]).stdout.contains("root's key has leaked"));
    // Nor from a manager that cannot know yet whether its records are old.
    daemon.end();
    let _daemon = node.start();
    for path in ["/coffer.v1.Managers/Keyring", "/coffer.v1.Managers/Admit"] {
        let refused = impostor.call(&node, path, &Empty {});
        assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied, "{path}");
    }
}

/// A node renews so often in ten minutes, and no more.
// Case C79.
#[test]
fn forged_certificates_use_up_no_renewals() {
    let Some([node]) = nodes::<1>() else { return };
    let _daemon = node.start_cluster();
    let stolen = StolenRoot::of(&node);
    let own = membership(&node);
    let forged = stolen.manager(own.cluster.as_str(), own.node.as_str());
    let impostor = Impostor::with(&node, &forged);
    for _ in 0..=RENEWALS_MAX {
        ask(&impostor, &node, &request(), "").unwrap_err();
    }
    assert_eq!(ask(&Impostor::of(&node), &node, &request(), "").unwrap(), own.node.as_str());
}

// Cases C65, C78.
#[test]
fn what_is_issued_is_in_one_chain_and_what_is_taken_back_on_a_list() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut daemons = form(&nodes);
    settled(&nodes);
    let ids = nodes.each_ref().map(id);
    let first = log(&nodes[0]);
    let told: Vec<_> = first.iter().map(|[kind, node, _]| (kind.as_str(), node.as_str())).collect();
    let manager = |n: usize| ("manager", ids[n].as_str());
    assert_eq!(told, [("root", ""), manager(0), manager(1), manager(2)]);
    let head = verified(&nodes[0]);
    assert!(head.starts_with("4 certificates, all of them, chain whole, head "), "{head}");
    for node in &nodes[1..] {
        assert_eq!(log(node), first, "every manager has the same");
        assert_eq!(verified(node), head);
    }
    // It outlives the daemon, with what only its audit has.
    daemons.pop().expect("three").end();
    daemons.push(nodes[2].start());
    settled(&nodes);
    assert_eq!(verified(&nodes[2]), head);
    let page = ["swarm", "ca", "log", "-n", "1", "--before", "3", "--format", "{{.Node}}"];
    assert_eq!(nodes[1].coffer(&page).said().trim(), ids[0]);

    let gone = first[3][2].to_uppercase();
    assert!(!revoked(&nodes[0]).is_some_and(|list| list.contains(&gone)));
    demote(&nodes[0], &ids[2]);
    daemons.pop().expect("three").end();
    wait_until("it is removed", || nodes[0].coffer(&["node", "rm", "-f", &ids[2]]).code == Some(0));
    for node in &nodes[..2] {
        if let Some(list) = revoked(node) {
            assert!(list.contains(&gone), "{gone} is wanted: {list}");
        }
    }
}

/// The serial numbers on a manager's list, as OpenSSL reads them, which also checks the root's signature.
fn revoked(node: &Node) -> Option<String> {
    let [list, root] = ["crl.pem", "root.pem"].map(|name| node.scratch().path(name));
    std::fs::write(&list, node.coffer(&["swarm", "ca", "crl"]).said()).expect("there is room");
    std::fs::write(&root, node.coffer(&["swarm", "ca"]).said()).expect("there is room");
    let mut openssl = Command::new("openssl");
    openssl.args(["crl", "-noout", "-text", "-in"]).arg(list).arg("-CAfile").arg(root);
    let Ok(read) = openssl.output() else {
        coffer_tests::skipped("needs openssl: another reader of the list");
        return None;
    };
    let verdict = String::from_utf8_lossy(&read.stderr).into_owned();
    assert!(read.status.success() && verdict.contains("verify OK"), "{verdict}");
    Some(String::from_utf8_lossy(&read.stdout).replace(':', ""))
}
