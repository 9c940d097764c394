//! Tests the warnings and metrics of rotation schedules.

use coffer_tests::cluster::nodes;
use coffer_tests::http::http_get;

use super::{form_cluster, wait_for_warning, wait_until_cleared};
use crate::access::people::{as_root, words};

#[test]
#[ignore = "slow: run .ci/run"]
fn troubled_schedules_are_reported_and_counted() {
    const TEXT: &str = "the scheduled rotation of";
    let nodes = nodes::<2>();
    let managers = form_cluster(&nodes, &[]);
    let node = &nodes[0];
    let watched = [&managers[0], &managers[1]];
    let names: Vec<_> = (0..11).map(|number| format!("payroll-{number}")).collect();
    for name in &names {
        as_root(node, &format!("secret create {name} --generate --rotate-every 1d --rotate-job j"));
    }
    wait_for_warning("more scheduled rotations need attention", &watched);
    wait_for_warning(TEXT, &watched);
    assert_eq!(as_root(node, "status").matches("job j does not exist").count(), 10);
    let page = || http_get(&managers[0].metrics, "/metrics").body;
    let before = page();
    let never_succeeded = "coffer_rotation_last_success_timestamp_seconds 0\n";
    for line in
        ["coffer_rotation_schedules 11\n", "_troubled{reason=\"setup\"} 11\n", never_succeeded]
    {
        assert!(before.contains(line) && !before.contains("payroll"), "{line}: {before}");
    }

    as_root(node, &format!("secret rm {}", names[1..].join(" ")));
    as_root(node, "secret update payroll-0 --rotate-job=");
    node.coffer(&words("secret rotate payroll-0 --generate --wait")).assert_success();
    wait_until_cleared(TEXT, &watched);
    assert!(!page().contains(never_succeeded));
}
