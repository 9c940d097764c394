//! Tests which calls a locked manager serves, and which keys unlock it.

use std::{fs, thread};

use coffer_tests::{Node, Operator, needs, wait_until};

use super::{
    LOCKED, docker, docker_update, enable_autolock, extract_unlock_key, is_locked, try_unlock,
    unlock,
};

/// A well-formed but wrong key.
const OTHER: &str = "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";

// Covers case 35 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn restarted_manager_serves_nothing_until_unlocked() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("kept-before", b"value");
    let key = enable_autolock(&node);
    node.create_secret("kept-after", b"value");
    daemon.stop();
    let daemon = node.start();
    for command in [
        &["secret", "ls"][..],
        &["secret", "inspect", "kept-before"],
        &["config", "ls"],
        &["service", "ls"],
        &["node", "ls"],
        &["cluster", "init"],
        &["cluster", "join-token", "worker"],
        &["cluster", "unlock-key"],
        &["cluster", "update", "--autolock=false"],
        &["cluster", "rotate-keys"],
        &["audit", "tail"],
        &["audit", "verify"],
        &["events", "--since", "0"],
    ] {
        let run = node.coffer(command);
        let expected = format!("{LOCKED}\n");
        assert_eq!((run.code, run.stderr), (Some(1), expected), "{command:?}");
        let is_silent = !run.stdout.contains("kept") && !run.stdout.contains("updated");
        assert!(is_silent, "{command:?}: {}", run.stdout);
    }
    let status = node.coffer(&["status"]);
    assert_eq!(status.code, Some(2));
    assert!(status.stdout.contains("this manager is locked"), "{}", status.stdout);
    assert!(!status.stdout.contains("kept"), "{}", status.stdout);
    node.coffer(&["cluster", "leave"]).assert_refused(
        "This manager is locked. Please unlock it first or use `--force` to ignore this message.",
    );
    try_unlock(&node, "nonsense").assert_refused("invalid key string");
    try_unlock(&node, "").assert_refused("invalid key string");
    let wrong_key_error = "cluster could not be unlocked: invalid key provided";
    try_unlock(&node, OTHER).assert_refused(wrong_key_error);
    assert!(is_locked(&node));
    let operator = Operator::new(&node);
    let try_wrong_key =
        || operator.coffer_with_input(&["cluster", "unlock"], OTHER.as_bytes()).stderr;
    wait_until("concurrent attempts by a non-root user are throttled", || {
        let errors = thread::scope(|scope| {
            let threads = [(); 3].map(|()| scope.spawn(try_wrong_key));
            threads.map(|handle| handle.join().expect("the thread does not panic")).concat()
        });
        assert!(errors.contains(wrong_key_error), "{errors}");
        errors.contains("was tried a moment ago")
    });
    // Root is never throttled.
    assert_eq!(node.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok(), "");
    let names = node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names, "kept-after\nkept-before\n");
    try_unlock(&node, &key).assert_refused("cluster is not locked");
    let audit = node.coffer(&["audit", "tail", "-n", "1000"]).assert_ok();
    let attempts =
        audit.lines().filter(|line| line.contains("Cluster/Unlock") && !line.contains("Key"));
    // Expect three wrong keys, the correct key, and at least one attempt by another user.
    assert!(attempts.count() >= 5, "attempts made while locked should be audited too: {audit}");
    assert!(!daemon.log().contains("SWMKEY"), "no key in the log");
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn correct_key_is_accepted_right_after_a_wrong_one() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let key = enable_autolock(&node);
    daemon.stop();
    let daemon = node.start();
    let operator = Operator::new(&node);
    let submit_key = |key: &str| operator.coffer_with_input(&["cluster", "unlock"], key.as_bytes());
    submit_key(OTHER).assert_refused("cluster could not be unlocked: invalid key provided");
    assert_eq!(submit_key(&key).assert_ok(), "");
    assert!(!is_locked(&node));
    daemon.stop();
}

// Covers case 35 in docs/attacks.md.
#[test]
fn a_locked_manager_can_leave_by_force() {
    let node = Node::for_test();
    let daemon = node.start();
    node.coffer(&["cluster", "unlock"]).assert_refused("This node is not part of a cluster");
    extract_unlock_key(&node.coffer(&["cluster", "init", "--autolock"]).assert_ok());
    daemon.kill();
    let daemon = node.start();
    assert!(is_locked(&node));
    // A directory cannot be unlinked, which leaving only logs.
    let listen_addr = node.state_dir().join("listen-addr");
    fs::create_dir(&listen_addr).unwrap();
    let leave = node.coffer(&["cluster", "leave", "--force"]);
    wait_until("the failure is logged", || daemon.log().contains("cannot delete listen-addr"));
    fs::remove_dir(&listen_addr).unwrap();
    assert_eq!((leave.code, leave.stdout.as_str()), (Some(0), "Node left the cluster.\n"));
    assert!(leave.stderr.starts_with("No other manager was notified."), "{leave:?}");
    assert!(!node.state_dir().join("cluster").exists());
    node.coffer(&["cluster", "unlock"]).assert_refused("This node is not part of a cluster");
    node.coffer(&["cluster", "init"]).assert_ok();
    daemon.stop();
}

#[test]
fn leave_clears_the_lock_even_if_deletion_fails() {
    let node = Node::for_test();
    let daemon = node.start();
    extract_unlock_key(&node.coffer(&["cluster", "init", "--autolock"]).assert_ok());
    daemon.kill();
    let _daemon = node.start();
    assert!(is_locked(&node));

    // A file can be renamed like a directory, but not deleted like one.
    let cluster = node.state_dir().join("cluster");
    fs::remove_dir_all(&cluster).unwrap();
    fs::write(&cluster, "").unwrap();

    let leave = node.coffer(&["cluster", "leave", "--force"]);
    assert!(leave.stderr.contains("cannot delete the cluster's files"), "{leave:?}");
    node.coffer(&["cluster", "unlock"]).assert_refused("This node is not part of a cluster");
}

#[test]
fn cluster_created_with_autolock_unlocks_after_a_crash() {
    let node = Node::for_test();
    let daemon = node.start();
    let key = extract_unlock_key(&node.coffer(&["cluster", "init", "--autolock"]).assert_ok());
    node.create_secret("s", b"value");
    assert_eq!(node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed(), key);
    daemon.kill();
    let daemon = node.start();
    unlock(&node, &key);
    assert_eq!(node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "s\n");
    daemon.stop();
}

// Covers case 34 in docs/attacks.md.
#[test]
fn rotated_unlock_key_replaces_the_old_one() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.coffer(&["cluster", "unlock-key"]).assert_refused("no unlock key is set");
    node.coffer(&["cluster", "unlock-key", "--rotate"])
        .assert_refused("cannot rotate because autolock is not turned on");
    let old = enable_autolock(&node);
    let output = node.coffer(&["cluster", "unlock-key", "--rotate"]).assert_ok();
    assert!(output.starts_with("Successfully rotated manager unlock key.\n\n"), "{output}");
    let new = extract_unlock_key(&output);
    assert_ne!(old, new);
    daemon.kill();
    let daemon = node.start();
    let wrong_key_error = "cluster could not be unlocked: invalid key provided";
    try_unlock(&node, &old).assert_refused(wrong_key_error);
    unlock(&node, &new);
    assert_eq!(
        node.coffer(&["cluster", "update", "--autolock=false"]).assert_ok(),
        "Cluster updated.\n"
    );
    daemon.kill();
    let daemon = node.start();
    assert!(!is_locked(&node), "the node should not be locked with autolock off");
    let newest = enable_autolock(&node);
    assert!(newest != new && newest != old);
    daemon.stop();
}

#[test]
fn rejected_swarm_update_changes_nothing() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let key = enable_autolock(&node);
    let unlock_key = || node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed();
    // Regression: this rejected update used to turn autolock off.
    let update_request = docker_update(&node, "&rotateManagerUnlockKey=true");
    let disable_autolock = r#"{"EncryptionConfig":{"AutoLockManagers":false}}"#;
    let refused = docker(&node, &update_request, disable_autolock);
    assert!(
        refused.contains(" 400 ") && refused.contains("autolock is not turned on"),
        "{refused}"
    );
    assert_eq!(unlock_key(), key);
    // Regression: these rejected updates used to change the external CA.
    let external_ca = "protocol=cfssl,url=https://192.0.2.1/sign";
    for extra_flags in
        [&["--backup-every", "6h", "--backup-dir", "not/absolute"][..], &["--backup-keep", "1"]]
    {
        let args =
            [&["cluster", "update", "--external-ca", external_ca, "--autolock=false"], extra_flags]
                .concat();
        let run = node.coffer(&args);
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{run:?}");
        assert!(!docker(&node, "GET /swarm", "").contains("192.0.2.1"));
        assert_eq!(unlock_key(), key);
    }
    // Some clients send only the fields that they want to change.
    let response = docker(&node, &update_request, "{}");
    assert!(response.contains(" 200 "), "{response}");
    assert!(!docker(&node, "GET /swarm/unlockkey", "").contains(&key));
    wait_until("the new key is active", || {
        node.coffer(&["cluster", "unlock-key", "-q"]).stdout.trim() != key
    });
    daemon.stop();
}
