//! Tests workers that run `cofferd`: joining, reconnecting after a manager fails, leaving, and
//! promotion.

use coffer_tests::cluster::{
    find_leader, form, id, join, leader, listed_status, nodes, status, text, token, voters,
    wait_for_listed_status,
};
use coffer_tests::{Daemon, Node, wait_until};

const NO_MANAGER: &str = "this node is a worker";

/// Returns the manager that a worker is connected to, or an empty string if it has no session.
fn session_manager(worker: &Node) -> String {
    status(worker).map_or_else(String::new, |status| text(&status, "ConnectedManager"))
}

fn join_as_worker(worker: &Node, manager: &Node) -> String {
    let output = join(worker, manager, &token(manager, "worker")).assert_ok_trimmed();
    assert_eq!(output, "This node joined a cluster as a worker.");
    wait_until("the worker has a session", || !session_manager(worker).is_empty());
    let worker_id = id(worker);
    wait_for_listed_status(manager, &worker_id, "Ready");
    worker_id
}

#[test]
fn worker_joins_restarts_and_leaves() {
    let nodes = nodes::<2>();
    let [first, worker] = &nodes;
    let _manager = first.start_cluster();
    let daemon = worker.start();
    let worker_id = join_as_worker(worker, first);
    for args in [&["node", "ls"][..], &["secret", "ls"], &["cluster", "join-token", "worker"]] {
        let run = worker.coffer(args);
        assert!(run.stderr.contains(NO_MANAGER), "{run:?}");
    }
    assert_eq!(worker.coffer(&["status"]).code, Some(0));
    let init = worker.coffer(&["cluster", "init"]);
    assert!(init.stderr.contains("already part of a cluster"), "{init:?}");
    let record = first.coffer(&["node", "inspect", &worker_id]).assert_ok();
    for part in ["\"OS\": \"linux\"", "\"Role\": \"worker\"", "\"IsDockerEngine\": false"] {
        assert!(record.contains(part), "{part}: {record}");
    }
    daemon.stop();
    let _daemon = worker.start();
    wait_until("the worker has a session again", || !session_manager(worker).is_empty());
    assert_eq!(id(worker), worker_id);
    assert_eq!(worker.coffer(&["cluster", "leave"]).assert_ok_trimmed(), "Node left the cluster.");
    wait_for_listed_status(first, &worker_id, "Down");
    assert_eq!(first.coffer(&["node", "rm", &worker_id]).assert_ok_trimmed(), worker_id);
    assert!(!worker.state_dir().join("cluster").exists());
    assert_ne!(join_as_worker(worker, first), worker_id, "the node should get a new ID");
}

/// Any manager forwards a worker's session to the leader. The session is reestablished when the
/// leader dies.
#[test]
#[ignore = "slow: run .ci/run"]
fn a_workers_session_outlives_the_leader() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes[..3]).into_iter().map(Some).collect();
    let worker = &nodes[3];
    let _daemon = worker.start();
    let worker_id = join_as_worker(worker, &nodes[1]);
    let managers = [&nodes[0], &nodes[1], &nodes[2]];
    let leader_index = leader(&managers);
    daemons[leader_index].take().expect("the daemon is running").kill();
    let survivors = [1, 2].map(|step| managers[(leader_index + step) % 3]);
    wait_until("a new leader is elected", || find_leader(&survivors).is_some());
    for node in &survivors {
        node.coffer(&["node", "update", "--availability", "drain", &worker_id]).assert_ok();
        node.coffer(&["node", "update", "--availability", "active", &worker_id]).assert_ok();
    }
    wait_until("the worker has a session", || !session_manager(worker).is_empty());
    assert_eq!(listed_status(survivors[0], &worker_id), "Ready");
}

#[test]
fn promoted_worker_becomes_a_voter() {
    let nodes = nodes::<2>();
    let [first, worker] = &nodes;
    let _manager = first.start_cluster();
    let daemon = worker.start();
    let worker_id = join_as_worker(worker, first);
    first.create_secret("kept", b"value");
    let output = first.coffer(&["node", "promote", &worker_id]).assert_ok_trimmed();
    assert_eq!(output, format!("Node {worker_id} promoted to a manager in the cluster."));
    let mut report = String::new();
    wait_until("the node responds as a manager", || {
        report = worker.coffer(&["status"]).stdout;
        report.contains("\nCluster ")
    });
    // Even the first response must be accurate, although the node has only just started to follow
    // the log.
    assert!(!report.contains("0 nodes") && !report.contains("expired"), "{report}");
    wait_until("both managers are voters", || voters(first) == 2);
    wait_until("the promoted node sees two voters", || voters(worker) == 2);
    assert_eq!(
        worker.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok_trimmed(),
        "kept"
    );
    worker.create_secret("more", b"value");
    wait_for_listed_status(first, &worker_id, "Ready Reachable");
    daemon.stop();
    let _daemon: Daemon = worker.start();
    wait_until("the restarted node is a voter again", || voters(worker) == 2);
}
