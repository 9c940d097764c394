//! Tests the warnings about workload certificates, and the CA's upkeep over the years.

use coffer_os::clock;
use coffer_tests::cluster::{add_worker, cluster_time, demote, id, nodes, wait_for_listed_status};
use coffer_tests::warnings::Warning;
use coffer_tests::{Node, faketime, wait_until};
use rustix::process::Signal;

use super::{WatchedNode, end_hold, form_cluster, wait_for_warning, wait_until_cleared};
use crate::access::people::words;

const DAY: i64 = 86_400;

#[track_caller]
fn run(node: &Node, line: &str) -> String {
    let run = node.coffer(&words(line));
    assert_eq!(run.code, Some(0), "{run:?}");
    run.stdout
}

#[test]
#[ignore = "slow: run .ci/run"]
fn failed_renewal_and_exposed_ca_are_reported() {
    const FAILING: &str = "are not being renewed or reloaded";
    const EXPOSED: &str = "can sign certificates for workloads";
    let nodes = nodes::<2>();
    let managers = form_cluster(&nodes, &[]);
    let node = &nodes[0];
    let watched = [&managers[0], &managers[1]];
    run(node, "cert profile create shop --dns .shop.test");
    run(node, "service create --name web --cert web,profile=shop,dns=www.shop.test -- sleep 1000");
    run(node, "cert profile update shop --dns-rm .shop.test --dns-add other.test");
    wait_for_warning(FAILING, &watched);
    run(node, "cert profile update shop --dns-add .shop.test");
    wait_until_cleared(FAILING, &watched);

    demote(node, &id(&nodes[1]));
    wait_for_warning(EXPOSED, &watched[..1]);
    run(node, "cert ca rotate --compromised -y -d");
    wait_until_cleared(EXPOSED, &watched[..1]);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn workload_ca_renews_itself_and_warns_of_expiry() {
    const OVERDUE: &str = "expire soon and have not been renewed";
    const UNLOADED: &str = "may still be using an expiring or revoked certificate";
    const STALLED: &str = "a new root for workloads has been waiting";
    const EXPIRING: &str = "the signing CA for workloads";
    let [node] = faketime::nodes::<1>();
    let watched = WatchedNode::start(&node, &[]);
    run(&node, "cluster init");
    let issue_command =
        format!("cert issue -q --force -o {} web", node.scratch().path("tls").display());
    run(&node, &issue_command);
    run(&node, "service create --name api --cert tls -- sleep 1000");
    wait_until("the node reports", || run(&node, "cert ps api").contains("delivered"));
    run(&node, "cert ca rotate --root -d");
    faketime::step(&node, 6 * DAY);
    wait_for_warning(UNLOADED, &[&watched]);
    run(&node, "service rm api");
    wait_until_cleared(UNLOADED, &[&watched]);
    wait_for_warning(OVERDUE, &[&watched]);
    wait_for_warning(STALLED, &[&watched]);
    run(&node, &issue_command);
    wait_until_cleared(OVERDUE, &[&watched]);
    run(&node, "cert ca rotate --abort");
    wait_until_cleared(STALLED, &[&watched]);

    let roots = run(&node, "cert roots");
    let cas = run(&node, "cert ca --format json");
    faketime::step(&node, 200 * DAY);
    wait_until("the signing CA is renewed", || run(&node, "cert ca --format json") != cas);
    // A lone manager follows a jump late. A hold that is ended before then would start again.
    let jump_secs = clock::now().secs() + 199 * DAY.unsigned_abs();
    wait_until("the cluster's time has followed", || {
        cluster_time(&node).is_some_and(|time| time.secs() > jump_secs)
    });
    assert_ne!(run(&node, "cert ls -a -q"), "", "the hold keeps expired certificates");
    end_hold(&node);
    wait_until("expired certificates are dropped", || run(&node, "cert ls -a -q").is_empty());
    assert_eq!(run(&node, "cert roots"), roots);

    faketime::step(&node, 3_600 * DAY);
    wait_for_warning(EXPIRING, &[&watched]);
    run(&node, "cert ca rotate --root");
    wait_until_cleared(EXPIRING, &[&watched]);

    // If that date was a mistake, the new root still works, with a new signing CA.
    let cas = run(&node, "cert ca --format json");
    faketime::step(&node, 200 * DAY);
    wait_until("the signing CA is replaced", || run(&node, "cert ca --format json") != cas);
    run(&node, &issue_command);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn expired_certificate_on_a_cut_off_worker_is_reported() {
    const ON_WORKER: &str = "hold an expired certificate on this node";
    const ON_MANAGER: &str = "may still be running with an expired certificate";
    let nodes = faketime::nodes::<2>();
    let [manager, worker] = nodes.each_ref().map(|node| WatchedNode::start(node, &[]));
    run(manager.node, "cluster init");
    let worker_id = add_worker(worker.node, manager.node);
    run(
        manager.node,
        "service create --name api --cert tls --constraint node.role==worker -- sleep 1000",
    );
    wait_until("the node reports", || run(manager.node, "cert ps api").contains("delivered"));

    manager.kill();
    nodes.iter().for_each(|node| faketime::step(node, 8 * DAY));
    wait_until("the worker warns", || worker.reports(Warning::find(ON_WORKER)));
    worker.signal(Signal::STOP);
    manager.restart(&[]);
    wait_for_listed_status(manager.node, &worker_id, "Down");
    wait_for_warning(ON_MANAGER, &[&manager]);
    worker.signal(Signal::CONT);
    wait_until_cleared(ON_MANAGER, &[&manager]);
    wait_until_cleared(ON_WORKER, &[&worker]);
}
