//! Rotating and importing the CA for workloads, as seen by clients with old and new roots.

use coffer_tests::{Node, cluster, needs, wait_until};
use serde_json::Value;

use super::shell::Shell;

/// Creates an organization's RSA root and a P-384 CA below it, and defines `certify NAME ISSUER`.
const ORGANIZATION: &str = r"
cat > ca.ext <<END
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
nameConstraints = critical, permitted;DNS:corp.example, excluded;DNS:hr.corp.example
END
certify() {
    openssl x509 -req -in $1.csr -CA $2.pem -CAkey $2.key -extfile ca.ext -days 20 -text > $1.pem
}
openssl req -x509 -newkey rsa:2048 -nodes -subj /DC=example/DC=corp/CN=Root -days 900 \
    -addext keyUsage=critical,keyCertSign,cRLSign -keyout root.key -out root.pem
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes \
    -subj /DC=example/DC=corp/OU=IT+CN=Issuing -keyout issuing.key -out issuing.csr
certify issuing root
";

const NAME: &str = "www.corp.example";

/// Issues a certificate into a directory, along with the current roots. Returns its serial number.
fn issue(sh: &Shell<'_>, directory: &str) -> String {
    sh.run_ok(&format!("coffer cert issue -q --profile corp -o {directory} {NAME}"))
}

fn shell(node: &Node) -> Shell<'_> {
    Shell(node).run_ok("coffer cert profile create corp --dns .example --wildcards");
    Shell(node)
}

fn phase(sh: &Shell<'_>) -> String {
    let status: Value = serde_json::from_str(&sh.run_ok("coffer cert ca --format json")).unwrap();
    cluster::text(&status, "Phase")
}

/// Returns whether the roots in one directory verify the certificate in another.
#[track_caller]
fn can_verify(sh: &Shell<'_>, client: &str, server: &str) -> bool {
    sh.trusts(&format!("{client}/ca.pem"), &format!("{server}/cert.pem"), NAME)
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn old_and_new_bundles_verify_in_every_phase() {
    needs::programs(&["openssl"]);
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let sh = shell(&nodes[1 - cluster::leader(&nodes.each_ref())]);
    let first = issue(&sh, "before");
    sh.assert_prints("coffer cert ca rotate --root", "coffer cert ca rotate --continue");
    sh.assert_prints("coffer cert ca", "Phase 1 of 2");
    sh.assert_fails("coffer cert ca rotate --root", "already in progress");
    sh.assert_fails("coffer cert ca rotate --finish -y", "--continue first");
    let second = issue(&sh, "distributing");
    assert_eq!(sh.certificates("distributing/ca.pem").len(), 2);

    sh.assert_prints("coffer cert ca rotate --continue", "coffer cert ca rotate --finish");
    sh.assert_fails("coffer cert ca rotate --abort", "already in use");
    sh.assert_fails("coffer cert ca rotate --finish", "--yes");
    issue(&sh, "reissuing");
    sh.run_ok("coffer cert roots --crl > crl.pem");
    let phases = ["before", "distributing", "reissuing"];
    for (client, server) in phases.iter().flat_map(|client| phases.map(|server| (client, server))) {
        assert!(can_verify(&sh, client, server), "{client} to {server}");
        sh.run_ok(&format!(
            "verify {server}/cert.pem {client}/ca.pem -crl_check_all -CRLfile crl.pem"
        ));
    }

    assert_eq!(phase(&sh), "reissuing");
    sh.run_ok(&format!("coffer cert revoke --reason superseded {first} {second}"));
    wait_until("the rotation ends by itself", || phase(&sh) == "none");
    issue(&sh, "after");
    assert_eq!(phases.map(|client| can_verify(&sh, client, "after")), [true; 3]);
    assert_eq!(phases.map(|server| can_verify(&sh, "after", server)), [false, false, true]);
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn new_signer_and_aborted_rotation_keep_the_root() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = shell(&node);
    sh.assert_prints("coffer cert ca", "no CA for workloads yet");
    let old_roots = sh.run_ok("coffer cert roots");
    sh.assert_prints("coffer cert ca", "in 10 years");
    sh.assert_prints("coffer cert ca rotate --root", "The rotation has ended");
    assert_ne!(sh.run_ok("coffer cert roots"), old_roots);

    let serial = issue(&sh, "old");
    sh.run_ok(
        "coffer cert ca rotate; coffer cert ca rotate --root -d; coffer cert ca rotate --abort",
    );
    sh.assert_fails("coffer cert ca rotate --continue", "no root rotation is in progress");
    issue(&sh, "new");
    assert_eq!(sh.read("old/ca.pem"), sh.read("new/ca.pem"));
    assert_ne!(sh.certificates("old/cert.pem")[1], sh.certificates("new/cert.pem")[1]);
    assert!(can_verify(&sh, "old", "new"));
    // The retired signing CA still publishes revocations.
    sh.run_ok(&format!("coffer cert revoke {serial}; coffer cert roots --crl > crl.pem"));
    sh.assert_fails(
        "verify old/cert.pem new/ca.pem -crl_check_all -CRLfile crl.pem",
        "certificate revoked",
    );
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn a_compromised_workload_root_is_dropped_at_once() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = shell(&node);
    issue(&sh, "old");
    sh.run_ok("coffer cert ca rotate --root -d; coffer cert ca rotate --continue -d");
    issue(&sh, "next");
    sh.assert_fails("coffer cert ca rotate --compromised", "--yes");
    sh.run_ok("coffer cert ca rotate --compromised -y");
    let serial = issue(&sh, "new");
    assert_eq!(
        ["old", "next", "new"].map(|server| can_verify(&sh, "new", server)),
        [false, false, true]
    );
    assert_eq!((phase(&sh), sh.run_ok("coffer cert ls -q")), ("none".to_owned(), serial));
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn an_imported_ca_signs_within_its_constraints() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = shell(&node);
    issue(&sh, "own");
    sh.run_ok(ORGANIZATION);
    let import = |files, key| format!("cat {files} | coffer cert ca import --key {key} -");
    sh.assert_fails(&import("issuing.pem", "issuing.key"), "append its issuers");
    sh.assert_fails(&import("issuing.pem root.pem", "root.key"), "does not match");
    sh.assert_fails(
        &import("issuing.pem root.pem root.key", "issuing.key"),
        "contains a private key",
    );
    sh.assert_prints(&import("issuing.pem root.pem", "issuing.key"), "Phase 1 of 2");
    sh.run_ok("coffer cert ca rotate --continue; coffer cert ca rotate --finish -y");

    let serial = issue(&sh, "corp");
    assert_eq!(sh.read("corp/ca.pem"), sh.read("root.pem"));
    assert!(can_verify(&sh, "corp", "corp") && can_verify(&sh, "own", "corp"));
    let request = |rest| format!("coffer cert issue --profile corp -o other {rest}");
    sh.assert_fails(&request("bank.example"), "name constraints allow only corp.example");
    sh.assert_fails(&request("'*.corp.example'"), "name constraints exclude hr.corp.example");
    sh.assert_prints(&request("--ttl 30d corp.example 2>&1"), "expires early");
    sh.run_ok(&format!("coffer cert revoke {serial}; coffer cert roots --crl > crl.pem"));
    sh.assert_fails(
        "verify corp/cert.pem root.pem -crl_check -CRLfile crl.pem",
        "certificate revoked",
    );
    sh.assert_fails("coffer cert ca rotate", "coffer cert ca request");
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn an_organization_signs_and_replaces_the_signing_ca() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let sh = shell(&node);
    sh.run_ok(&format!(
        "{ORGANIZATION}
        coffer cert ca request > coffer.csr
        certify coffer issuing
        coffer cert ca request
        openssl req -new -newkey rsa:2048 -nodes -subj /CN=Next -keyout next.key -out next.csr
        certify next root"
    ));
    // The requested key must survive both a repeated request and a restart.
    daemon.stop();
    let _daemon = node.start();
    cluster::wait_for_write(&node);
    sh.run_ok("cat coffer.pem issuing.pem root.pem | coffer cert ca import -");
    issue(&sh, "first");
    sh.run_ok("cat next.pem root.pem | coffer cert ca import --key next.key -");
    issue(&sh, "second");
    assert_eq!(sh.read("second/ca.pem"), sh.read("root.pem"));
    assert_eq!(sh.certificates("second/cert.pem")[1..], sh.certificates("next.pem"));
    assert!(can_verify(&sh, "first", "second") && can_verify(&sh, "second", "first"));
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn a_chain_under_the_node_root_is_refused() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    // The nodes' root cannot have domain components in its name.
    sh.run_ok(&ORGANIZATION.replace("/DC=example/DC=corp", ""));
    sh.run_ok("coffer cluster ca --rotate -d --ca-cert root.pem --ca-key root.key");
    sh.assert_fails(
        "cat issuing.pem root.pem | coffer cert ca import --key issuing.key -",
        "nodes' root",
    );
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn import_that_would_break_a_service_is_refused() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    let import = "cat issuing.pem root.pem | coffer cert ca import -d --key issuing.key -";
    sh.run_ok(ORGANIZATION);
    sh.run_ok("coffer service create --name web --cert web -- sleep 1000");
    sh.assert_fails(import, "could not renew the certificate of service web");
    sh.run_ok("coffer service rm web");
    sh.run_ok(import);
}
