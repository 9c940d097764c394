//! Tests the health and readiness endpoints.

use std::time::Duration;

use coffer_tests::cluster::{join, leader, nodes, status, token, voters};
use coffer_tests::http::{HttpResponse, http_get};
use coffer_tests::{Node, assert_holds_for, wait_until};
use rustix::process::Signal;

use crate::metrics::{start, start_at};

fn response(status: u16, body: &str) -> HttpResponse {
    HttpResponse { status, body: body.to_owned() }
}

#[test]
fn node_is_live_immediately_and_ready_once_serving() {
    let node = Node::for_test();
    let (daemon, addr) = start(&node);
    assert_eq!(http_get(&addr, "/healthz"), response(200, "alive\n"));
    let unready = http_get(&addr, "/readyz");
    assert_eq!(unready.status, 503);
    assert!(unready.body.contains("not in a cluster: run coffer cluster init"), "{unready:?}");
    node.coffer(&["cluster", "init", "--autolock"]).assert_ok();
    assert_eq!(http_get(&addr, "/readyz"), response(200, "ready\n"));
    assert_eq!(http_get(&addr, "/nothing").status, 404);
    let key = node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed();
    daemon.stop();

    let daemon = start_at(&node, &addr);
    assert_eq!(http_get(&addr, "/healthz"), response(200, "alive\n"));
    let unready = http_get(&addr, "/readyz");
    assert!(unready.status == 503 && unready.body.contains("locked"), "{unready:?}");
    let page = http_get(&addr, "/metrics").body;
    assert!(page.contains("\ncoffer_locked 1\n") && !page.contains("coffer_raft"), "{page}");
    node.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok();
    wait_until("the node is ready", || http_get(&addr, "/readyz").status == 200);
    assert!(http_get(&addr, "/metrics").body.contains("\ncoffer_locked 0\n"));
    daemon.stop();
}

/// A single manager has no peer to confirm its leadership.
#[test]
#[ignore = "slow: run .ci/run"]
fn single_manager_stays_healthy_and_reports_a_leader() {
    let node = Node::for_test();
    let (daemon, addr) = start(&node);
    node.coffer(&["cluster", "init"]).assert_ok();
    assert_holds_for("the manager is healthy", Duration::from_secs(4), || {
        let status = node.coffer(&["status"]);
        let page = http_get(&addr, "/metrics").body;
        let has_leader = page.contains("\ncoffer_raft_leader_known 1\n");
        let has_urgent = !page.contains("\ncoffer_warnings{urgent=\"true\"} 0\n");
        status.code == Some(0) && status.stdout.contains("Healthy.") && has_leader && !has_urgent
    });
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_without_quorum_is_live_but_not_ready() {
    let [first, second] = nodes::<2>();
    let (_first_daemon, addr) = start(&first);
    first.coffer(&["cluster", "init"]).assert_ok();
    let second_daemon = second.start();
    join(&second, &first, &token(&first, "manager")).assert_ok();
    wait_until("the cluster is ready", || http_get(&addr, "/readyz").status == 200);
    second_daemon.kill();
    wait_until("the manager is not ready", || {
        let unready = http_get(&addr, "/readyz");
        unready.status == 503 && unready.body.contains("no leader is known")
    });
    assert_eq!(http_get(&addr, "/healthz"), response(200, "alive\n"));
    wait_until("the metric reports no leader", || {
        http_get(&addr, "/metrics").body.contains("\ncoffer_raft_leader_known 0\n")
    });
    let restarted = second.start();
    wait_until("the manager is ready again", || http_get(&addr, "/readyz").status == 200);
    drop(restarted);
}

/// The leader keeps sending heartbeats to the follower, and at first keeps the worker's session.
#[test]
#[ignore = "slow: run .ci/run"]
fn no_node_is_healthy_without_a_majority() {
    let nodes = nodes::<5>();
    let (daemons, addrs): (Vec<_>, Vec<_>) = nodes.iter().map(start).unzip();
    nodes[0].coffer(&["cluster", "init"]).assert_ok();
    for (node, role) in nodes[1..].iter().zip(["manager", "manager", "manager", "worker"]) {
        join(node, &nodes[0], &token(&nodes[0], role)).assert_ok();
    }
    wait_until("four managers vote", || voters(&nodes[0]) == 4);
    let status_code = |i: usize| nodes[i].coffer(&["status"]).code;
    wait_until("all are healthy", || (0..5).all(|i| status_code(i) == Some(0)));
    let leader_index = leader(&nodes.each_ref());
    let follower = (leader_index + 1) % 4;
    let lost = [(leader_index + 2) % 4, (leader_index + 3) % 4];
    for i in lost {
        daemons[i].signal(Signal::KILL);
        wait_until("the manager has exited", || status(&nodes[i]).is_none());
    }
    std::thread::scope(|scope| {
        for i in [leader_index, follower, 4] {
            scope.spawn(move || assert_eq!(status_code(i), Some(2), "node {i}"));
        }
        scope.spawn(|| assert_eq!(http_get(&addrs[follower], "/readyz").status, 503));
        let page = http_get(&addrs[follower], "/metrics").body;
        assert!(!page.contains("\ncoffer_warnings{urgent=\"true\"} 0\n"), "{page}");
    });
    wait_until("the follower reports no leader", || {
        status(&nodes[follower]).is_some_and(|status| status["LeaderID"] == "")
    });
    assert!(http_get(&addrs[follower], "/metrics").body.contains("\ncoffer_raft_leader_known 0\n"));
}

#[test]
fn daemon_shuts_down_cleanly_while_being_probed() {
    let [node] = nodes::<1>();
    let (daemon, addr) = start(&node);
    node.coffer(&["cluster", "init"]).assert_ok();
    let prober =
        std::thread::spawn(
            move || while coffer_tests::http::try_http_get(&addr, "/readyz").is_some() {},
        );
    daemon.stop();
    prober.join().unwrap();
}
