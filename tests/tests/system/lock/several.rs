//! Tests autolock in clusters with several managers.

use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_storage::disk_key::DiskKey;
use coffer_storage::rollovers;
use coffer_tests::proxy::proxy;
use coffer_tests::{Daemon, Node, Run, cluster, wait_until};

use super::{disk_key_file, is_locked, key_in, lock, lock_version, parsed, unlock};

/// Builds a `cofferd` command with a fixed address, so that its peers can find it after a restart.
fn cofferd_at(node: &Node, addr: &str) -> Command {
    let usual = node.cofferd();
    let mut command = Command::new(usual.get_program());
    for (name, value) in usual.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
        .args(usual.get_args().map(|arg| if arg == "127.0.0.1:0" { addr.as_ref() } else { arg }));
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
    let [one, two, three, late] = nodes.as_slice() else { unreachable!("there are four nodes") };
    let first = one.start_cluster();
    let second = join(one, two);
    let address = free_address();
    let third = join_at(one, three, &address);
    one.secret("s", b"value");
    let key = lock(two);
    assert_eq!(
        [one, two, three].map(lock_version),
        [Some(1); 3],
        "the command should wait for all managers"
    );
    let fourth = join(one, late);
    assert_eq!(
        lock_version(late),
        Some(1),
        "a new manager should never store its keys in plaintext"
    );
    DiskKey::parse_locked(&disk_key_file(late), &parsed(&key)).map(drop).expect("the same key");
    // One manager is offline during the rotation.
    third.kill();
    let rotated = one.coffer(&["cluster", "unlock-key", "--rotate"]);
    let newer = key_in(&rotated.stdout);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let named = format!("These managers have not confirmed the change: {}. ", host.trim());
    assert!(rotated.code == Some(0) && rotated.stderr.starts_with(&named), "{rotated:?}");
    assert_eq!([one, two, late].map(lock_version), [Some(2); 3]);
    let third = Daemon::start(three, cofferd_at(three, &address));
    assert!(is_locked(three));
    wait_until("unlocking is suggested", || {
        one.coffer(&["status"]).stdout.contains("may be locked")
    });
    unlock(three, &key);
    wait_until("the returning manager switches to the new key", || lock_version(three) == Some(2));
    wait_until("the manager logs the rotation", || {
        third.log().contains("the unlock key was rotated")
    });
    DiskKey::parse_locked(&disk_key_file(three), &parsed(&newer)).map(drop).expect("the new key");
    for daemon in [fourth, third, second, first] {
        daemon.kill();
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn unlock_key_is_shown_without_quorum() {
    let [one, two] = cluster::nodes::<2>();
    let _first = one.start_cluster();
    let address = free_address();
    let second = join_at(&one, &two, &address);
    wait_until("both managers are voters", || cluster::voters(&one) == 2);
    let key = lock(&two);
    let show = ["cluster", "unlock-key", "-q"];
    assert_eq!(one.coffer(&show).word(), key);
    second.kill();
    let _second = Daemon::start(&two, cofferd_at(&two, &address));
    assert!(is_locked(&two));
    wait_until("the majority is gone", || one.coffer(&["status"]).stdout.contains("no leader"));
    let run = one.coffer(&show);
    assert_eq!((run.code, run.stdout.trim_end()), (Some(0), key.as_str()), "{run:?}");
    assert!(run.stderr.contains("It may be stale") && !run.stderr.contains(&key), "{run:?}");
    unlock(&two, &key);
    wait_until("the majority is back", || one.coffer(&show).stderr.is_empty());
}

/// A manager rotates its TLS key when its disk is first locked.
#[test]
#[ignore = "slow: run .ci/run"]
fn join_survives_the_managers_tls_key_rotation() {
    let [one, two] = cluster::nodes::<2>();
    let _daemons = [one.start_cluster(), two.start()];
    let address = one.address().expect("the node has an address").to_owned();
    let mut update = one.coffer_command(&["cluster", "update", "--autolock=true"]);
    let followed = one.state_dir().join("cluster").join(rollovers::NAME);
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let proxy = proxy(move |number| {
        counted.fetch_add(1, Ordering::SeqCst);
        // The node uses its first connection to request a certificate, and its second to fetch the
        // manager's current key.
        if number == 2 {
            assert!(Run::of(&mut update, b"").code == Some(0), "autolock is on");
            wait_until("the manager has a new key", || followed.exists());
        }
        address.clone()
    });
    let token = cluster::token(&one, "manager");
    let joined =
        two.coffer(&["cluster", "join", "--token", &token, &proxy.expect("a port is free")]);
    assert_eq!(joined.word(), "This node joined a cluster as a manager.");
    assert!(count.load(Ordering::SeqCst) > 2, "the key was changed in between");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_manager_is_unlocked_without_waiting_for_the_others() {
    let nodes = nodes(3);
    let [one, two, three] = nodes.as_slice() else { unreachable!("there are three nodes") };
    let daemons = [one.start_cluster(), join(one, two), join(one, three)];
    one.secret("s", b"value");
    let key = lock(one);
    wait_until("all managers have locked their disks", || {
        [one, two, three].iter().all(|node| lock_version(node).is_some())
    });
    for daemon in daemons {
        daemon.kill();
    }
    let alone = one.start();
    unlock(one, &key);
    assert!(!is_locked(one), "the manager should unlock without its peers");
    wait_until("status reports the missing majority", || one.coffer(&["status"]).code == Some(2));
    let left = one.coffer(&["cluster", "leave", "--force"]);
    assert_eq!((left.code, left.stdout.as_str()), (Some(0), "Node left the cluster.\n"));
    assert!(left.stderr.starts_with("No other manager was notified."), "{left:?}");
    alone.kill();
}

/// The other managers are permanently lost, and the survivor's disk is locked.
#[test]
#[ignore = "slow: run .ci/run"]
fn locked_manager_forces_new_cluster_with_its_unlock_key() {
    let nodes = nodes(2);
    let [one, two] = nodes.as_slice() else { unreachable!("there are two nodes") };
    let daemons = [one.start_cluster(), join(one, two)];
    one.secret("s", b"value");
    let key = lock(one);
    wait_until("both managers have locked their disks", || {
        [one, two].iter().all(|node| lock_version(node).is_some())
    });
    for daemon in daemons {
        daemon.kill();
    }
    let alone = one.start();
    assert!(is_locked(one));
    let force = ["cluster", "init", "--force-new-cluster", "--yes"];
    let wrong = one.coffer_reading(&force, b"SWMKEY-1-nonsense\n");
    assert!(wrong.code == Some(1) && is_locked(one), "{wrong:?}");
    wait_until("another key may be tried", || {
        let run = one.coffer_reading(&force, format!("{key}\n").as_bytes());
        run.code == Some(0) && run.stdout.contains("is now a manager")
    });
    assert_eq!(one.coffer(&["secret", "ls", "--format", "{{.Name}}"]).word(), "s");
    one.secret("new", b"value");
    alone.kill();
    let again = one.start();
    assert!(is_locked(one), "the new cluster should be locked with the same key");
    unlock(one, &key);
    assert_eq!(one.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "new\ns\n");
    again.stop();
}
