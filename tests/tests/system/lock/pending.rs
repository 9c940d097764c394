//! Checks that a new unlock key is not applied to any disk until a client has received it.

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use coffer_tests::wire::Wire;
use coffer_tests::{Node, cluster, wait_until};
use rustix::process::Signal;

use super::{
    docker, docker_send, docker_update, enable_autolock, extract_unlock_key, is_locked,
    lock_version, run_with_closed_stdout, unlock,
};

const ON: &str = r#"{"EncryptionConfig":{"AutoLockManagers":true}}"#;

fn is_pending(node: &Node) -> bool {
    node.coffer(&["status"]).stdout.contains("a new unlock key is pending")
}

/// Returns the version of the unlock key that protects a node's disk, once the managers have
/// applied all committed changes.
fn settled_version(node: &Node) -> Option<u32> {
    Wire::of(node).call("/coffer.v1.Cluster/AwaitLock", Vec::new()).expect("the disks settle");
    lock_version(node)
}

#[test]
fn disks_stay_unlocked_until_the_key_is_printed() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let [first, second] = &nodes;
    let stderr = run_with_closed_stdout(first, &["cluster", "update", "--autolock=true"]);
    assert_eq!([first, second].map(settled_version), [None; 2]);
    assert!(stderr.contains("cannot print the new unlock key"), "{stderr}");
    assert!(is_pending(first) && is_pending(second));
    // The pending unlock key must survive a rotation of the data key that encrypts it.
    assert_eq!(first.coffer(&["cluster", "rotate-keys"]).code, Some(0));
    cluster::wait_for_newer_key(&[first, second], 1);
    let run = second.coffer(&["cluster", "unlock-key"]);
    assert!(run.code == Some(0) && run.stderr.contains("It is now active"), "{run:?}");
    assert_eq!([first, second].map(lock_version), [Some(1); 2]);
    assert!(!is_pending(first) && !is_pending(second));
    assert_eq!(
        first.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed(),
        extract_unlock_key(&run.stdout)
    );
}

#[test]
fn abandoned_unlock_key_rotation_leaves_disks_unchanged() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let key = enable_autolock(&node);
    let rotate_request = docker_update(&node, "&rotateManagerUnlockKey=true");
    let version = docker_update(&node, "");
    // The client gives up while the daemon is stalled.
    daemon.signal(Signal::STOP);
    drop(docker_send(&node, &rotate_request, ON));
    daemon.signal(Signal::CONT);
    wait_until("the rotation commits", || docker_update(&node, "") != version);
    assert_eq!(settled_version(&node), Some(1));
    daemon.kill();
    let daemon = node.start();
    unlock(&node, &key);
    // With `-q`, the command prints the active key and does not activate the pending one.
    let quiet = node.coffer(&["cluster", "unlock-key", "-q"]);
    assert!(quiet.stdout.trim() == key && quiet.stderr.contains("is pending"), "{quiet:?}");
    assert_eq!(settled_version(&node), Some(1));
    let output = node.coffer(&["cluster", "unlock-key"]).stdout;
    assert!(output.contains(&format!("still need the previous key: {key}")), "{output}");
    assert_ne!(extract_unlock_key(&output), key);
    daemon.kill();
    let _daemon = node.start();
    unlock(&node, &extract_unlock_key(&output));
}

#[test]
fn unlock_key_activates_once_a_docker_client_receives_it() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    assert!(docker(&node, &docker_update(&node, ""), ON).contains(" 200 "));
    assert!(docker(&node, "GET /swarm", "").contains(r#""AutoLockManagers":true"#));
    // Neither of these clients receives the key.
    assert!(docker(&node, "HEAD /swarm/unlockkey", "").contains(" 200 "));
    let mut write_only = UnixStream::connect(node.socket()).unwrap();
    write_only.shutdown(Shutdown::Read).unwrap();
    write_only.write_all(b"GET /swarm/unlockkey HTTP/1.1\r\nHost: docker\r\n\r\n").unwrap();
    wait_until("the daemon closes the connection", || write_only.write(&[]).is_err());
    // Make a write. If the key had been activated, that would be committed before this write
    // returns.
    node.create_secret("s", b"value");
    assert_eq!(settled_version(&node), None);
    let response = docker(&node, "GET /swarm/unlockkey", "");
    let key = response.split('"').find(|part| part.starts_with("SWMKEY-1-")).expect("a key");
    wait_until("the disk is locked", || lock_version(&node) == Some(1));
    daemon.kill();
    let _daemon = node.start();
    assert!(is_locked(&node));
    unlock(&node, key);
}

#[test]
fn status_warns_until_the_unlock_key_is_printed() {
    let node = Node::for_test();
    let daemon = node.start();
    run_with_closed_stdout(&node, &["cluster", "init", "--autolock"]);
    assert!(is_pending(&node));
    let key = extract_unlock_key(&node.coffer(&["cluster", "unlock-key"]).stdout);
    assert!(!is_pending(&node));
    daemon.kill();
    let _daemon = node.start();
    unlock(&node, &key);
}
