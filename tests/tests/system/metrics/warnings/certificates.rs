//! Tests the warnings about workload certificates, and the CA's upkeep over the years.

use coffer_tests::cluster::{demote, id, nodes};
use coffer_tests::{Node, faketime, wait_until};

use super::small_clusters::with_clocks;
use super::{WatchedNode, form, wait_for_warning, wait_until_cleared};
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
    let all = form(&nodes, &[]);
    let (node, both) = (&nodes[0], [&all[0], &all[1]]);
    run(node, "cert profile create shop --dns .shop.test");
    run(node, "service create --name web --cert web,profile=shop,dns=www.shop.test -- sleep 1000");
    run(node, "cert profile update shop --dns-rm .shop.test --dns-add other.test");
    wait_for_warning(FAILING, &both);
    run(node, "cert profile update shop --dns-add .shop.test");
    wait_until_cleared(FAILING, &both);

    demote(node, &id(&nodes[1]));
    wait_for_warning(EXPOSED, &both[..1]);
    run(node, "cert ca rotate --compromised -y -d");
    wait_until_cleared(EXPOSED, &both[..1]);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn workload_ca_renews_itself_and_warns_of_expiry() {
    const OVERDUE: &str = "expire soon and have not been renewed";
    const UNLOADED: &str = "may still be using an expiring or revoked certificate";
    const STALLED: &str = "a new root for workloads has been waiting";
    const EXPIRING: &str = "the signing CA for workloads";
    let [node] = with_clocks::<1>();
    let one = WatchedNode::start(&node, &[]);
    run(&node, "swarm init");
    let issue = format!("cert issue -q --force -o {} web", node.scratch().path("tls").display());
    run(&node, &issue);
    run(&node, "service create --name api --cert tls -- sleep 1000");
    wait_until("the node reports", || run(&node, "cert ps api").contains("loaded"));
    run(&node, "cert ca rotate --root -d");
    faketime::step(&node, 6 * DAY);
    wait_for_warning(UNLOADED, &[&one]);
    run(&node, "service rm api");
    wait_until_cleared(UNLOADED, &[&one]);
    wait_for_warning(OVERDUE, &[&one]);
    wait_for_warning(STALLED, &[&one]);
    run(&node, &issue);
    wait_until_cleared(OVERDUE, &[&one]);
    run(&node, "cert ca rotate --abort");
    wait_until_cleared(STALLED, &[&one]);

    let (roots, cas) = (run(&node, "cert roots"), run(&node, "cert ca --format json"));
    faketime::step(&node, 200 * DAY);
    wait_until("the signing CA is renewed", || run(&node, "cert ca --format json") != cas);
    assert_eq!([run(&node, "cert roots"), run(&node, "cert ls -a -q")], [roots, String::new()]);

    faketime::step(&node, 3_600 * DAY);
    wait_for_warning(EXPIRING, &[&one]);
    run(&node, "cert ca rotate --root");
    wait_until_cleared(EXPIRING, &[&one]);

    // If that date was a mistake, the new root is not valid yet, and can be replaced.
    faketime::step(&node, 200 * DAY);
    wait_until("the root is not valid yet", || node.coffer(&words(&issue)).code == Some(1));
    run(&node, "cert ca rotate --compromised -y -d");
    run(&node, &issue);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn manager_with_a_wrong_clock_does_not_sign() {
    let nodes = with_clocks::<3>();
    let _all = form(&nodes, &[]);
    let issue = format!("cert issue --force -o {} web", nodes[0].scratch().path("tls").display());
    run(&nodes[2], &issue);
    faketime::step(&nodes[2], -1_800);
    wait_until("the manager refuses", || nodes[2].coffer(&words(&issue)).stderr.contains("clock"));
    run(&nodes[0], &issue);
}
