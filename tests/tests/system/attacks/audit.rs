//! Attacks on the audit log: removing its files and injecting forged lines.

use std::fs;

use coffer_tests::cluster::{form, id, nodes};
use coffer_tests::peers::AdmitRequest;
use coffer_tests::{Impostor, Node, wait_until};
use rustix::process::Signal;
use tonic::Code;

use super::wait_settled;

fn run_audit_verify(node: &Node) -> coffer_tests::Run {
    node.coffer(&["audit", "verify"])
}

/// Log rotation tools send a signal and move files. The signal must have no effect, and the move
/// must be detected.
// Covers case 55 in docs/attacks.md.
#[test]
fn moved_audit_log_is_detected_and_sighup_is_ignored() {
    let node = Node::for_test();
    let mut daemon = node.start_cluster();
    node.create_secret("before", b"value");
    daemon.signal(Signal::HUP);
    wait_until("the daemon logs the signal", || daemon.log().contains("SIGHUP"));
    node.create_secret("after", b"value");
    assert!(!daemon.has_exited());
    assert!(run_audit_verify(&node).assert_ok().contains("chain intact"));
    daemon.stop();
    let dir = node.state_dir().join("cluster/audit");
    let moved_dir = node.scratch().path("moved");
    fs::rename(&dir, &moved_dir).unwrap();
    let refused = coffer_tests::Daemon::try_start(&node, node.cofferd())
        .err()
        .expect("the missing audit log is detected");
    assert!(refused.log.contains(".seg is missing"), "{}", refused.log);
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    fs::rename(&moved_dir, &dir).unwrap();
    let daemon = node.start();
    assert!(run_audit_verify(&node).assert_ok().contains("chain intact"));
    daemon.stop();
}

/// A newline in a manager's hostname or version could forge lines in other nodes' logs and output.
// Covers case 55 in docs/attacks.md.
#[test]
fn manager_description_cannot_inject_log_lines() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let impostor = Impostor::from_node(&nodes[1]);
    let addr = nodes[1].address().unwrap().to_owned();
    for (hostname, version) in [
        ("host\nERROR the disk is gone", "1"),
        ("host\u{1b}[2J", "1"),
        ("host", "1\r\n2"),
        ("host\u{202e}", "1"),
        ("", "1"),
    ] {
        let request = AdmitRequest {
            addr: addr.clone(),
            hostname: hostname.to_owned(),
            engine_version: version.to_owned(),
        };
        let refused = impostor.call(&nodes[0], "/coffer.v1.Managers/Admit", &request);
        let code = refused.map_or_else(|status| status.code(), |_| Code::Ok);
        assert_eq!(code, Code::InvalidArgument, "{hostname:?} {version:?}");
    }
    let output = nodes[0].coffer(&["node", "inspect", &id(&nodes[1])]).assert_ok();
    assert!(!output.contains("2J") && !output.contains("disk is gone"), "{output}");
}
