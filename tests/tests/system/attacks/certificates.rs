//! Tests the certificate log and the revocation list.

use std::process::Command;

use coffer_core::limits::RENEWALS_MAX;
use coffer_tests::cluster::{demote, form, id, nodes};
use coffer_tests::impostor::membership;
use coffer_tests::{Impostor, Node, StolenRoot, needs, wait_until};

use super::tokens::{new_csr, request_certificate};
use super::{Empty, wait_settled};

/// Returns the kind, node and serial number of each certificate in a manager's log.
fn logged_certificates(node: &Node) -> Vec<[String; 3]> {
    let format = "{{.Kind}}|{{.Node}}|{{.Serial}}";
    let output = node.coffer(&["cluster", "ca", "log", "--format", format]).assert_ok();
    let parse_fields = |line: &str| {
        let mut fields = line.split('|').map(str::to_owned);
        std::array::from_fn(|_| fields.next().unwrap_or_default())
    };
    output.lines().map(parse_fields).collect()
}

fn verify_log(node: &Node) -> String {
    node.coffer(&["cluster", "ca", "log", "--verify"]).assert_ok().trim().to_owned()
}

/// The test uses a stolen root key to sign a manager certificate without the managers' knowledge.
// Covers cases C37, C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forged_certificate_raises_an_alarm() {
    let [node] = nodes::<1>();
    let daemon = node.start_cluster();
    let stolen = StolenRoot::install(&node);
    let membership = membership(&node);
    let forged = stolen.forge_manager(membership.cluster.as_str(), membership.node.as_str());
    let impostor = Impostor::with_credentials(&node, &forged);
    let refused = impostor.call(&node, "/coffer.v1.Managers/Keyring", &Empty {});
    assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied);
    wait_until("status reports the leak", || {
        node.coffer(&["status"]).stdout.contains("root CA key has leaked")
    });
    // A restarted manager also rejects the forged certificate, even before it knows whether its
    // node records are up to date.
    daemon.stop();
    let _daemon = node.start();
    for path in ["/coffer.v1.Managers/Keyring", "/coffer.v1.Managers/Admit"] {
        let refused = impostor.call(&node, path, &Empty {});
        assert_eq!(refused.unwrap_err().code(), tonic::Code::PermissionDenied, "{path}");
    }
}

/// Each node may renew its certificate only a limited number of times in ten minutes. Forged
/// certificates must not count toward that limit.
// Covers case C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forged_certificates_do_not_consume_renewals() {
    let [node] = nodes::<1>();
    let _daemon = node.start_cluster();
    let stolen = StolenRoot::install(&node);
    let membership = membership(&node);
    let forged = stolen.forge_manager(membership.cluster.as_str(), membership.node.as_str());
    let impostor = Impostor::with_credentials(&node, &forged);
    for _ in 0..=RENEWALS_MAX {
        request_certificate(&impostor, &node, &new_csr(), "").unwrap_err();
    }
    assert_eq!(
        request_certificate(&Impostor::from_node(&node), &node, &new_csr(), "").unwrap(),
        membership.node.as_str()
    );
}

// Covers cases C65, C78 in docs/attacks.md.
#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn issued_certificates_are_logged_and_revoked_ones_listed() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let ids = nodes.each_ref().map(id);
    let first_log = logged_certificates(&nodes[0]);
    let entries: Vec<_> =
        first_log.iter().map(|[kind, node, _]| (kind.as_str(), node.as_str())).collect();
    let manager = |n: usize| ("manager", ids[n].as_str());
    assert_eq!(entries, [("root", ""), manager(0), manager(1), manager(2)]);
    let head = verify_log(&nodes[0]);
    assert!(head.starts_with("4 certificates in total, chain intact, head "), "{head}");
    for node in &nodes[1..] {
        assert_eq!(logged_certificates(node), first_log, "every manager should have the same log");
        assert_eq!(verify_log(node), head);
    }
    // The certificate log survives a restart, including the parts kept only in the audit log.
    daemons.pop().expect("three daemons were started").stop();
    daemons.push(nodes[2].start());
    wait_settled(&nodes);
    assert_eq!(verify_log(&nodes[2]), head);
    let page_args = ["cluster", "ca", "log", "-n", "1", "--before", "3", "--format", "{{.Node}}"];
    assert_eq!(nodes[1].coffer(&page_args).assert_ok().trim(), ids[0]);

    let serial = first_log[3][2].to_uppercase();
    assert!(!revocation_list(&nodes[0]).contains(&serial));
    demote(&nodes[0], &ids[2]);
    daemons.pop().expect("three daemons were started").stop();
    wait_until("the node is removed", || {
        nodes[0].coffer(&["node", "rm", "-f", &ids[2]]).code == Some(0)
    });
    for node in &nodes[..2] {
        let list = revocation_list(node);
        assert!(list.contains(&serial), "expected {serial} in: {list}");
    }
}

/// Returns a manager's revocation list as printed by OpenSSL, which also verifies the root CA's
/// signature.
fn revocation_list(node: &Node) -> String {
    let [list, root] = ["crl.pem", "root.pem"].map(|name| node.scratch().path(name));
    std::fs::write(&list, node.coffer(&["cluster", "ca", "crl"]).assert_ok())
        .expect("the file is writable");
    std::fs::write(&root, node.coffer(&["cluster", "ca"]).assert_ok())
        .expect("the file is writable");
    needs::programs(&["openssl"]);
    let mut openssl = Command::new("openssl");
    openssl.args(["crl", "-noout", "-text", "-in"]).arg(list).arg("-CAfile").arg(root);
    let output = openssl.output().unwrap();
    let verdict = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success() && verdict.contains("verify OK"), "{verdict}");
    String::from_utf8_lossy(&output.stdout).replace(':', "")
}
