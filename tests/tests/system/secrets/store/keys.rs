//! Tests data key rotation and the audit log.

use std::fs;

use coffer_tests::{Node, wait_until};
use rustix::process::Signal;

use super::{audit, versions_of};

// Covers case 33 in docs/attacks.md.
#[test]
fn data_key_rotation_survives_a_kill() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("many");
    fs::create_dir(&dir).unwrap();
    for count in 0..2_000 {
        fs::write(dir.join(format!("s{count}")), vec![b'v'; 1_000]).unwrap();
    }
    node.coffer(&["secret", "create", "--from-dir", dir.to_str().unwrap()]).assert_ok();
    node.create_secret("db", b"kept");
    let keyring = node.state_dir().join("cluster/keyring");
    let before = fs::read(&keyring).unwrap();
    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    daemon.kill();

    let daemon = node.start();
    wait_until("only the new key is left", || {
        let current = fs::read(&keyring).unwrap();
        current != before && current.len() == before.len()
    });
    assert_eq!(versions_of(&node, "db").len(), 1);
    node.create_service("web", &["db"], "cat /run/secrets/db; echo; sleep 100");
    node.wait_for_logs("web", "kept");
    daemon.stop();
}

// Covers cases 55, 57, 58 in docs/attacks.md.
#[test]
fn creates_and_lists_are_audited_once_without_values() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let id = node.create_secret("canary-name", b"canary-value");
    node.coffer_with_input(&["secret", "create", "canary-name", "-"], b"x")
        .assert_refused("secret canary-name already exists");
    node.coffer(&["secret", "ls"]).assert_ok();
    let calls: Vec<_> = audit(&node).iter().map(|record| record.to_string()).collect();
    let creates: Vec<_> = calls.iter().filter(|call| call.contains("Secrets/Create")).collect();
    assert_eq!(creates.len(), 2, "{calls:#?}");
    assert!(creates[0].contains(&id) && creates[1].contains("AlreadyExists"), "{creates:#?}");
    assert_eq!(calls.iter().filter(|call| call.contains("Secrets/List")).count(), 1);
    assert!(creates[0].contains("canary-name"), "{creates:#?}");
    assert!(calls.iter().all(|call| !call.contains("canary-value")), "{calls:#?}");
    daemon.kill();

    // The audit record of a change is as durable as the change itself. The most recent records of
    // reads may be lost.
    let daemon = node.start();
    let calls: Vec<_> = audit(&node).iter().map(|record| record.to_string()).collect();
    assert_eq!(
        calls.iter().filter(|call| call.contains("Secrets/Create")).count(),
        2,
        "{calls:#?}"
    );
    let verified = node.coffer(&["audit", "verify"]).assert_ok();
    assert!(verified.contains("chain intact"), "{verified}");
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn daemon_exits_cleanly_with_an_open_event_watcher() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let mut follower = node.coffer_command(&["events"]).spawn().unwrap();
    wait_until("the watch is audited", || {
        audit(&node).iter().any(|record| record.to_string().contains("Events/Watch"))
    });
    let exit = daemon.stop_with(Signal::TERM);
    assert_eq!(exit.status.code(), Some(0), "{}", exit.log);
    follower.wait().unwrap();
}
