//! Tests root CA rotation on a running cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use coffer_tests::cluster::{add_worker, form, leader, nodes, token};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Daemon, Node, Run, wait_until};

fn root(node: &Node) -> String {
    node.coffer(&["cluster", "ca"]).assert_ok()
}

/// Returns whether a node reports a rotation in progress.
fn is_rotating(node: &Node) -> bool {
    node.coffer(&["cluster", "ca", "--status"]).code == Some(0)
}

/// Rotates the root CA and returns the command's output.
#[track_caller]
fn rotate(node: &Node) -> String {
    let run = node.coffer(&["cluster", "ca", "--rotate"]);
    // The command warns that backups may still hold the old key.
    assert!(run.code == Some(0) && run.stderr.contains("also contain the old root key"), "{run:?}");
    run.stdout
}

/// Writes and reads over existing and new connections until stopped. Returns the failed calls and
/// the number of successful ones.
fn run_load(nodes: &[&Node], is_over: &AtomicBool) -> (Vec<Run>, usize) {
    let mut failures = Vec::new();
    let mut successes = 0;
    for round in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let node = nodes[round % nodes.len()];
        let name = format!("s{round}");
        let create_run = node.coffer_with_input(&["secret", "create", &name, "-"], b"value");
        let inspect_run = nodes[(round + 1) % nodes.len()].coffer(&["secret", "inspect", &name]);
        for run in [create_run, inspect_run] {
            if run.code == Some(0) {
                successes += 1;
            } else {
                failures.push(run);
            }
        }
    }
    (failures, successes)
}

/// Runs `action` while the cluster is under load, and returns the results of that load.
#[track_caller]
fn under_load(nodes: &[&Node], action: impl FnOnce()) -> (Vec<Run>, usize) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| run_load(nodes, &is_over));
        let guard = StopOnDrop(&is_over);
        action();
        drop(guard);
        load.join().expect("the load thread does not panic")
    })
}

/// Runs two consecutive rotations under load.
// Covers case C59 in docs/attacks.md.
#[test]
fn no_call_fails_during_two_root_rotations() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    let managers = nodes.each_ref();
    let first_root = root(&nodes[0]);
    let old_token = token(&nodes[0], "manager");
    let (failures, successes) = under_load(&managers, || {
        let output = rotate(&nodes[1]);
        for part in ["desired root digest: sha256:", "rotated TLS certificates: 3/3 nodes"] {
            assert!(output.contains(part), "{output}");
        }
        let second_root = root(&nodes[0]);
        assert_ne!(second_root, first_root);
        assert!(output.contains(&second_root), "{output}");
        rotate(&nodes[2]);
        assert_ne!(root(&nodes[2]), second_root);
    });
    let logs = || daemons.iter().map(Daemon::log).collect::<Vec<_>>().join("\n");
    assert!(failures.is_empty(), "{failures:?} of {successes}\n{}", logs());
    assert!(successes > 10, "{successes}");
    // The join tokens are rotated along with the root CA.
    let new_token = token(&nodes[0], "manager");
    let split_token = |token: &str| {
        token.rsplit_once('-').map(|(root, secret)| (root.to_owned(), secret.to_owned()))
    };
    let old = split_token(&old_token).expect("the token contains a hyphen");
    let new = split_token(&new_token).expect("the token contains a hyphen");
    assert!(old.0 != new.0 && old.1 != new.1, "{old_token} {new_token}");
}

/// An abort in any phase keeps the original root CA, and a later rotation succeeds.
// Covers case C56 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_rotation_can_be_aborted_and_retried() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    let first_root = root(&nodes[0]);
    let old_token = token(&nodes[0], "worker");
    let early_abort = nodes[0].coffer(&["cluster", "ca", "--abort"]);
    assert!(early_abort.stderr.contains("no root CA rotation is in progress"), "{early_abort:?}");
    nodes[0].coffer(&["cluster", "ca", "--rotate", "-d"]).assert_ok();
    let second_rotation = nodes[1].coffer(&["cluster", "ca", "--rotate", "-d"]);
    assert!(
        second_rotation.stderr.contains("a root CA rotation is in progress"),
        "{second_rotation:?}"
    );
    let aborted = nodes[1].coffer(&["cluster", "ca", "--abort"]);
    assert_eq!(aborted.code, Some(0), "{aborted:?}");
    assert!(!is_rotating(&nodes[1]), "--abort should wait until the rotation has stopped");
    assert_eq!((root(&nodes[2]), token(&nodes[2], "worker")), (first_root.clone(), old_token));
    assert_ne!(rotate(&nodes[2]), first_root);
    assert_ne!(root(&nodes[2]), first_root);
    // The state on disk is enough for the managers to reconnect.
    daemons.into_iter().for_each(Daemon::stop);
    let started = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let _daemons = started.map(coffer_tests::daemon::StartingDaemon::wait_until_ready);
    wait_until("the managers reconnect", || {
        nodes[1].coffer_with_input(&["secret", "create", "again", "-"], b"value").code == Some(0)
    });
}

/// Kills the leader repeatedly. Each new leader resumes the rotation from the replicated state.
// Covers case C53 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_rotation_survives_killed_leaders() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let first_root = root(&nodes[0]);
    nodes[0].coffer(&["cluster", "ca", "--rotate", "-d"]).assert_ok();
    for _ in 0..4 {
        let leader_index = leader(&nodes.each_ref());
        daemons[leader_index].take().expect("the daemon is running").kill();
        daemons[leader_index] = Some(nodes[leader_index].start());
    }
    for node in &nodes {
        wait_until("the root CA is rotated", || {
            let run = node.coffer(&["cluster", "ca"]);
            run.code == Some(0) && run.stdout != first_root
        });
    }
    wait_until("the rotation finishes", || nodes.iter().all(|node| !is_rotating(node)));
    for (index, node) in nodes.iter().enumerate() {
        let name = format!("after{index}");
        wait_until("a write succeeds", || {
            node.coffer_with_input(&["secret", "create", &name, "-"], b"value").code == Some(0)
        });
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn certificate_lost_in_a_crash_is_reissued() {
    let [manager, worker, newcomer] = nodes::<3>();
    let daemon = manager.start_cluster();
    let worker_daemon = worker.start();
    add_worker(&worker, &manager);
    // The rotation waits for the worker before it issues any certificate.
    worker_daemon.kill();
    manager.coffer(&["cluster", "ca", "--rotate", "--wait-for-all", "-d"]).assert_success();
    wait_until("the manager trusts both roots", || daemon.log().contains("trusted roots changed"));
    // A directory in place of the temporary file makes every write of the identity fail.
    let blocker = manager.state_dir().join("cluster/identity.new");
    std::fs::create_dir(&blocker).unwrap();
    let _worker_daemon = worker.start();
    wait_until("the old root is being retired", || daemon.log().contains("phase=Retiring"));
    daemon.kill();
    std::fs::remove_dir(&blocker).unwrap();
    let _daemon = manager.start();
    wait_until("the rotation ends", || !is_rotating(&manager));
    let _newcomer = newcomer.start();
    add_worker(&newcomer, &manager);
}
