//! Tests autolock in clusters with several managers.

use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_storage::disk_key::DiskKey;
use coffer_storage::rollovers;
use coffer_tests::proxy::proxy;
use coffer_tests::{Daemon, Node, Run, cluster, wait_until};

use super::{
    disk_key_file, enable_autolock, extract_unlock_key, is_locked, lock_version, parse_unlock_key,
    unlock,
};

/// Builds a `cofferd` command with a fixed address, so that its peers can find it after a restart.
fn cofferd_at(node: &Node, addr: &str) -> Command {
    let base = node.cofferd();
    let mut command = Command::new(base.get_program());
    for (name, value) in base.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.args(base.get_args().map(|arg| if arg == "127.0.0.1:0" { addr.as_ref() } else { arg }));
    command
}

fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    listener.local_addr().expect("the listener has an address").to_string()
}

/// Joins a node as a manager.
#[track_caller]
fn join<'a>(first: &Node, node: &'a Node) -> Daemon<'a> {
    join_at(first, node, "127.0.0.1:0")
}

#[track_caller]
fn join_at<'a>(first: &Node, node: &'a Node, addr: &str) -> Daemon<'a> {
    let daemon = Daemon::start(node, cofferd_at(node, addr));
    let output = first.coffer(&["cluster", "join-token", "manager"]).assert_ok();
    let command =
        output.lines().find(|line| line.contains("--token")).expect("the join command is printed");
    let mut words = command.split_whitespace().skip(4);
    let token = words.next().unwrap();
    let addr = words.next().unwrap();
    node.coffer(&["cluster", "join", "--token", token, addr]).assert_ok();
    daemon
}

fn nodes(count: usize) -> Vec<Node> {
    (0..count).map(|_| Node::for_test()).collect()
}

#[test]
fn autolock_and_key_rotation_apply_to_every_manager() {
    let nodes = nodes(4);
    let [node1, node2, node3, node4] = nodes.as_slice() else {
        unreachable!("there are four nodes")
    };
    let daemon1 = node1.start_cluster();
    let daemon2 = join(node1, node2);
    let address = free_address();
    let daemon3 = join_at(node1, node3, &address);
    node1.create_secret("s", b"value");
    let key = enable_autolock(node2);
    assert_eq!(
        [node1, node2, node3].map(lock_version),
        [Some(1); 3],
        "the command should wait for all managers"
    );
    let daemon4 = join(node1, node4);
    assert_eq!(
        lock_version(node4),
        Some(1),
        "a new manager should never store its keys in plaintext"
    );
    DiskKey::parse_locked(&disk_key_file(node4), &parse_unlock_key(&key))
        .map(drop)
        .expect("the same key");
    // One manager is offline during the rotation.
    daemon3.kill();
    let rotation = node1.coffer(&["cluster", "unlock-key", "--rotate"]);
    let new_key = extract_unlock_key(&rotation.stdout);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let expected = format!("These managers have not confirmed the change: {}. ", host.trim());
    assert!(rotation.code == Some(0) && rotation.stderr.starts_with(&expected), "{rotation:?}");
    assert_eq!([node1, node2, node4].map(lock_version), [Some(2); 3]);
    let daemon3 = Daemon::start(node3, cofferd_at(node3, &address));
    assert!(is_locked(node3));
    wait_until("unlocking is suggested", || {
        node1.coffer(&["status"]).stdout.contains("may be locked")
    });
    unlock(node3, &key);
    wait_until("the returning manager switches to the new key", || lock_version(node3) == Some(2));
    wait_until("the manager logs the rotation", || {
        daemon3.log().contains("the unlock key was rotated")
    });
    DiskKey::parse_locked(&disk_key_file(node3), &parse_unlock_key(&new_key))
        .map(drop)
        .expect("the new key");
    for daemon in [daemon4, daemon3, daemon2, daemon1] {
        daemon.kill();
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn unlock_key_is_shown_without_quorum() {
    let [node1, node2] = cluster::nodes::<2>();
    let _daemon1 = node1.start_cluster();
    let address = free_address();
    let daemon2 = join_at(&node1, &node2, &address);
    wait_until("both managers are voters", || cluster::voters(&node1) == 2);
    let key = enable_autolock(&node2);
    let show_key = ["cluster", "unlock-key", "-q"];
    assert_eq!(node1.coffer(&show_key).assert_ok_trimmed(), key);
    daemon2.kill();
    let _daemon2 = Daemon::start(&node2, cofferd_at(&node2, &address));
    assert!(is_locked(&node2));
    wait_until("the majority is gone", || node1.coffer(&["status"]).stdout.contains("no leader"));
    let run = node1.coffer(&show_key);
    assert_eq!((run.code, run.stdout.trim_end()), (Some(0), key.as_str()), "{run:?}");
    assert!(run.stderr.contains("It may be stale") && !run.stderr.contains(&key), "{run:?}");
    unlock(&node2, &key);
    wait_until("the majority is back", || node1.coffer(&show_key).stderr.is_empty());
}

/// A manager rotates its TLS key when its disk is first locked.
#[test]
#[ignore = "slow: run .ci/run"]
fn join_survives_the_managers_tls_key_rotation() {
    let [node1, node2] = cluster::nodes::<2>();
    let _daemons = [node1.start_cluster(), node2.start()];
    let address = node1.address().expect("the node has an address").to_owned();
    let mut update = node1.coffer_command(&["cluster", "update", "--autolock=true"]);
    let rollovers_path = node1.state_dir().join("cluster").join(rollovers::NAME);
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&connections);
    let proxy = proxy(move |number| {
        counter.fetch_add(1, Ordering::SeqCst);
        // The node uses its first connection to request a certificate, and its second to fetch the
        // manager's current key.
        if number == 2 {
            assert!(Run::execute(&mut update, b"").code == Some(0), "autolock is on");
            wait_until("the manager has a new key", || rollovers_path.exists());
        }
        address.clone()
    });
    let token = cluster::token(&node1, "manager");
    let joined =
        node2.coffer(&["cluster", "join", "--token", &token, &proxy.expect("a port is free")]);
    assert_eq!(joined.assert_ok_trimmed(), "This node joined a cluster as a manager.");
    assert!(connections.load(Ordering::SeqCst) > 2, "the key was changed in between");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_manager_is_unlocked_without_waiting_for_the_others() {
    let nodes = nodes(3);
    let [node1, node2, node3] = nodes.as_slice() else { unreachable!("there are three nodes") };
    let daemons = [node1.start_cluster(), join(node1, node2), join(node1, node3)];
    node1.create_secret("s", b"value");
    let key = enable_autolock(node1);
    wait_until("all managers have locked their disks", || {
        [node1, node2, node3].iter().all(|node| lock_version(node).is_some())
    });
    for daemon in daemons {
        daemon.kill();
    }
    let survivor = node1.start();
    unlock(node1, &key);
    assert!(!is_locked(node1), "the manager should unlock without its peers");
    wait_until("status reports the missing majority", || node1.coffer(&["status"]).code == Some(2));
    let leave = node1.coffer(&["cluster", "leave", "--force"]);
    assert_eq!((leave.code, leave.stdout.as_str()), (Some(0), "Node left the cluster.\n"));
    assert!(leave.stderr.starts_with("No other manager was notified."), "{leave:?}");
    survivor.kill();
}

/// The other managers are permanently lost, and the survivor's disk is locked.
#[test]
#[ignore = "slow: run .ci/run"]
fn locked_manager_forces_new_cluster_with_its_unlock_key() {
    let nodes = nodes(2);
    let [node1, node2] = nodes.as_slice() else { unreachable!("there are two nodes") };
    let daemons = [node1.start_cluster(), join(node1, node2)];
    node1.create_secret("s", b"value");
    let key = enable_autolock(node1);
    wait_until("both managers have locked their disks", || {
        [node1, node2].iter().all(|node| lock_version(node).is_some())
    });
    for daemon in daemons {
        daemon.kill();
    }
    let survivor = node1.start();
    assert!(is_locked(node1));
    let force_args = ["cluster", "init", "--force-new-cluster", "--yes"];
    let refused = node1.coffer_with_input(&force_args, b"SWMKEY-1-nonsense\n");
    assert!(refused.code == Some(1) && is_locked(node1), "{refused:?}");
    wait_until("another key may be tried", || {
        let run = node1.coffer_with_input(&force_args, format!("{key}\n").as_bytes());
        run.code == Some(0) && run.stdout.contains("is now a manager")
    });
    assert_eq!(node1.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok_trimmed(), "s");
    node1.create_secret("new", b"value");
    survivor.kill();
    let restarted = node1.start();
    assert!(is_locked(node1), "the new cluster should be locked with the same key");
    unlock(node1, &key);
    assert_eq!(node1.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "new\ns\n");
    restarted.stop();
}
