//! Tests the warnings for lost managers and wrong clocks, after checking that a healthy cluster
//! raises none.

use std::time::Duration;

use coffer_tests::cluster::{join, leader, nodes, token};
use coffer_tests::{faketime, wait_until};

use super::{WatchedNode, form_cluster, wait_for_warning, wait_until_cleared};

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn lost_managers_are_reported_by_all_survivors() {
    let nodes = nodes::<4>();
    let nodes = nodes.map(|node| {
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    });
    let managers = &nodes[..3];
    let worker = &nodes[3];
    let watched_managers = form_cluster(managers, &[]);
    let worker = WatchedNode::start(worker, &[]);
    join(worker.node, &managers[0], &token(&managers[0], "worker")).assert_ok();
    // There must be no false alarms. Every node reports healthy ten seconds after startup.
    let all_nodes: Vec<_> = watched_managers.iter().chain([&worker]).collect();
    let is_healthy = |watched_node: &WatchedNode<'_>| {
        let is_urgent = watched_node.warnings().iter().any(|(_, is_urgent)| *is_urgent);
        !is_urgent && watched_node.relevant_alerts().is_empty()
    };
    let has_settled = || worker.since.elapsed() > Duration::from_secs(10);
    wait_until("all nodes are healthy after ten seconds", || {
        has_settled() && all_nodes.iter().all(|watched_node| is_healthy(watched_node))
    });
    for watched_node in &all_nodes {
        let status = watched_node.node.coffer(&["status"]);
        assert!(status.code == Some(0) && status.stdout.contains("Healthy."), "{status:?}");
    }

    let watched = [&watched_managers[0], &watched_managers[1], &watched_managers[2]];
    faketime::step(&managers[1], -20);
    wait_for_warning("the clock of manager {name}", &watched);
    faketime::step(&managers[1], 0);
    wait_until_cleared("the clock of manager {name}", &watched);

    let leader_index = leader(&[&managers[0], &managers[1], &managers[2]]);
    let lost = &watched_managers[(leader_index + 1) % 3];
    let survivors = [&watched_managers[leader_index], &watched_managers[(leader_index + 2) % 3]];
    lost.kill();
    wait_for_warning("manager {name} is unreachable", &survivors);
    assert!(lost.alerts().contains(&"CofferDown".to_owned()));

    survivors[0].kill();
    wait_for_warning("changes fail", &[survivors[1]]);
    let output = survivors[1].node.coffer(&["status"]).stdout;
    assert!(output.contains(" are unreachable: changes fail"), "{output}");
    // A read on this manager eventually fails for the same reason.
    let listing = survivors[1].node.coffer(&["secret", "ls"]);
    assert!(listing.code == Some(1) && listing.stderr.contains("leader"), "{listing:?}");
    assert!(survivors[1].alerts().contains(&"CofferReadsFail".to_owned()));
    wait_until("the worker reports a warning", || !worker.warnings().is_empty());
    survivors[0].restart(&[]);
    wait_until_cleared("changes fail", &survivors);
    // A new leader must also report a manager that went down before its term.
    wait_for_warning("manager {name} is unreachable", &survivors);
}
