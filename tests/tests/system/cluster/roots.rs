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
fn rotates(node: &Node) -> bool {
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
fn work(nodes: &[&Node], is_over: &AtomicBool) -> (Vec<Run>, usize) {
    let mut failed = Vec::new();
    let mut done = 0;
    for round in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let node = nodes[round % nodes.len()];
        let name = format!("s{round}");
        let made = node.coffer_reading(&["secret", "create", &name, "-"], b"value");
        let read = nodes[(round + 1) % nodes.len()].coffer(&["secret", "inspect", &name]);
        for run in [made, read] {
            if run.code == Some(0) {
                done += 1;
            } else {
                failed.push(run);
            }
        }
    }
    (failed, done)
}

/// Runs `action` while the cluster is under load, and returns the results of that load.
#[track_caller]
fn while_working(nodes: &[&Node], action: impl FnOnce()) -> (Vec<Run>, usize) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let working = scope.spawn(|| work(nodes, &is_over));
        let over = StopOnDrop(&is_over);
        action();
        drop(over);
        working.join().expect("the load thread does not panic")
    })
}

/// Runs two consecutive rotations under load.
// Covers case C59 in docs/attacks.md.
#[test]
fn no_call_fails_during_two_root_rotations() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    let all = nodes.each_ref();
    let first = root(&nodes[0]);
    let before = token(&nodes[0], "manager");
    let (failed, done) = while_working(&all, || {
        let output = rotate(&nodes[1]);
        for part in ["desired root digest: sha256:", "rotated TLS certificates: 3/3 nodes"] {
            assert!(output.contains(part), "{output}");
        }
        let second = root(&nodes[0]);
        assert_ne!(second, first);
        assert!(output.contains(&second), "{output}");
        rotate(&nodes[2]);
        assert_ne!(root(&nodes[2]), second);
    });
    let logs = || daemons.iter().map(Daemon::log).collect::<Vec<_>>().join("\n");
    assert!(failed.is_empty(), "{failed:?} of {done}\n{}", logs());
    assert!(done > 10, "{done}");
    // The join tokens are rotated along with the root CA.
    let after = token(&nodes[0], "manager");
    let halves =
        |token: &str| token.rsplit_once('-').map(|(root, own)| (root.to_owned(), own.to_owned()));
    let old = halves(&before).expect("the token contains a hyphen");
    let new = halves(&after).expect("the token contains a hyphen");
    assert!(old.0 != new.0 && old.1 != new.1, "{before} {after}");
}

/// An abort in any phase keeps the original root CA, and a later rotation succeeds.
// Covers case C56 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_rotation_can_be_aborted_and_retried() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    let first = root(&nodes[0]);
    let before = token(&nodes[0], "worker");
    let nothing = nodes[0].coffer(&["cluster", "ca", "--abort"]);
    assert!(nothing.stderr.contains("no root CA rotation is in progress"), "{nothing:?}");
    nodes[0].coffer(&["cluster", "ca", "--rotate", "-d"]).assert_ok();
    let second = nodes[1].coffer(&["cluster", "ca", "--rotate", "-d"]);
    assert!(second.stderr.contains("a root CA rotation is in progress"), "{second:?}");
    let aborted = nodes[1].coffer(&["cluster", "ca", "--abort"]);
    assert_eq!(aborted.code, Some(0), "{aborted:?}");
    assert!(!rotates(&nodes[1]), "--abort should wait until the rotation has stopped");
    assert_eq!((root(&nodes[2]), token(&nodes[2], "worker")), (first.clone(), before));
    assert_ne!(rotate(&nodes[2]), first);
    assert_ne!(root(&nodes[2]), first);
    // The state on disk is enough for the managers to reconnect.
    daemons.into_iter().for_each(Daemon::stop);
    let started = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let _daemons = started.map(coffer_tests::daemon::StartingDaemon::ready);
    wait_until("the managers reconnect", || {
        nodes[1].coffer_reading(&["secret", "create", "again", "-"], b"value").code == Some(0)
    });
}

/// Kills the leader repeatedly. Each new leader resumes the rotation from the replicated state.
// Covers case C53 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_rotation_survives_killed_leaders() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let first = root(&nodes[0]);
    nodes[0].coffer(&["cluster", "ca", "--rotate", "-d"]).assert_ok();
    for _ in 0..4 {
        let lead = leader(&nodes.each_ref());
        daemons[lead].take().expect("the daemon is running").kill();
        daemons[lead] = Some(nodes[lead].start());
    }
    for node in &nodes {
        wait_until("the root CA is rotated", || {
            let run = node.coffer(&["cluster", "ca"]);
            run.code == Some(0) && run.stdout != first
        });
    }
    wait_until("the rotation finishes", || nodes.iter().all(|node| !rotates(node)));
    for (at, node) in nodes.iter().enumerate() {
        let name = format!("after{at}");
        wait_until("a write succeeds", || {
            node.coffer_reading(&["secret", "create", &name, "-"], b"value").code == Some(0)
        });
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn certificate_lost_in_a_crash_is_reissued() {
    let [manager, worker, late] = nodes::<3>();
    let daemon = manager.start_cluster();
    let working = worker.start();
    add_worker(&worker, &manager);
    // The rotation waits for the worker before it issues any certificate.
    working.kill();
    manager.coffer(&["cluster", "ca", "--rotate", "--wait-for-all", "-d"]).succeeded();
    wait_until("the manager trusts both roots", || daemon.log().contains("trusted roots changed"));
    // A directory in place of the temporary file makes every write of the identity fail.
    let obstacle = manager.state_dir().join("cluster/identity.new");
    std::fs::create_dir(&obstacle).unwrap();
    let _working = worker.start();
    wait_until("the old root is being retired", || daemon.log().contains("phase=Retiring"));
    daemon.kill();
    std::fs::remove_dir(&obstacle).unwrap();
    let _daemon = manager.start();
    wait_until("the rotation ends", || !rotates(&manager));
    let _late = late.start();
    add_worker(&late, &manager);
}
