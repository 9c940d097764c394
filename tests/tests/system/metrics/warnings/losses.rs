//! Tests the warnings for lost managers and wrong clocks, after checking that a healthy cluster
//! raises none.

use std::time::Duration;

use coffer_tests::cluster::{join, leader, nodes, token};
use coffer_tests::{faketime, wait_until};

use super::{WatchedNode, form, wait_for_warning, wait_until_cleared};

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
    let all = form(managers, &[]);
    let worker = WatchedNode::start(worker, &[]);
    join(worker.node, &managers[0], &token(&managers[0], "worker")).assert_ok();
    // There must be no false alarms. Every node reports healthy ten seconds after startup.
    let everybody: Vec<_> = all.iter().chain([&worker]).collect();
    let is_calm = |one: &WatchedNode<'_>| {
        let is_urgent = one.warnings().iter().any(|(_, is_urgent)| *is_urgent);
        !is_urgent && one.relevant_alerts().is_empty()
    };
    let is_over = || worker.since.elapsed() > Duration::from_secs(10);
    wait_until("all nodes are healthy after ten seconds", || {
        is_over() && everybody.iter().all(|one| is_calm(one))
    });
    for one in &everybody {
        let status = one.node.coffer(&["status"]);
        assert!(status.code == Some(0) && status.stdout.contains("Healthy."), "{status:?}");
    }

    let watched = [&all[0], &all[1], &all[2]];
    faketime::step(&managers[1], -20);
    wait_for_warning("the clock of manager {name}", &watched);
    faketime::step(&managers[1], 0);
    wait_until_cleared("the clock of manager {name}", &watched);

    let leads = leader(&[&managers[0], &managers[1], &managers[2]]);
    let gone = &all[(leads + 1) % 3];
    let left = [&all[leads], &all[(leads + 2) % 3]];
    gone.kill();
    wait_for_warning("manager {name} is unreachable", &left);
    assert!(gone.alerts().contains(&"CofferDown".to_owned()));

    left[0].kill();
    wait_for_warning("changes fail", &[left[1]]);
    let output = left[1].node.coffer(&["status"]).stdout;
    assert!(output.contains(" are unreachable: changes fail"), "{output}");
    // A read on this manager eventually fails for the same reason.
    let read = left[1].node.coffer(&["secret", "ls"]);
    assert!(read.code == Some(1) && read.stderr.contains("leader"), "{read:?}");
    assert!(left[1].alerts().contains(&"CofferReadsFail".to_owned()));
    wait_until("the worker reports a warning", || !worker.warnings().is_empty());
    left[0].restart(&[]);
    wait_until_cleared("changes fail", &left);
    // A new leader must also report a manager that went down before its term.
    wait_for_warning("manager {name} is unreachable", &left);
}
