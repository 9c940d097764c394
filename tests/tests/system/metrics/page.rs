//! Tests what the metrics page includes, and what it must never include.

use std::collections::BTreeMap;

use coffer_tests::cluster::{id, join, nodes, token};
use coffer_tests::http::http_get;
use coffer_tests::{Node, wait_until};

use crate::metrics::start;

/// Parses samples, keyed by their name and labels as written.
#[track_caller]
pub(crate) fn samples(page: &str) -> BTreeMap<String, f64> {
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
            (name.to_owned(), value.parse().unwrap_or_else(|_| panic!("{line}")))
        })
        .collect()
}

#[test]
#[ignore = "slow: run .ci/run"]
fn leader_reports_each_managers_progress() {
    let [first, second] = nodes::<2>();
    let (first_daemon, addr) = start(&first);
    first.coffer(&["cluster", "init"]).assert_ok();
    let second_daemon = second.start();
    join(&second, &first, &token(&first, "manager")).assert_ok();
    let first_id = id(&first);
    let second_id = id(&second);
    for n in 0..3 {
        first.create_secret(&format!("s{n}"), b"value");
    }
    first.coffer_with_input(&["secret", "create", "s1", "-"], b"value");
    first.coffer(&["volume", "create", "-dq", "shop", "--secret=s0", "--all-nodes"]).assert_ok();
    let series = |name: &str, node: &str| format!("{name}{{node_id=\"{node}\"}}");
    let clock_series = series("coffer_clock_difference_seconds", &second_id);
    wait_until("the other manager's clock offset is reported", || {
        samples(&http_get(&addr, "/metrics").body).contains_key(&clock_series)
    });
    let page = http_get(&addr, "/metrics").body;
    let metrics = samples(&page);
    let value = |name: &str| *metrics.get(name).unwrap_or_else(|| panic!("{name}: {page}"));
    assert!(value(&clock_series).abs() < 1.0, "both managers share one clock");
    for (name, expected) in [
        ("coffer_raft_leader", 1.0),
        ("coffer_raft_leader_known", 1.0),
        ("coffer_secrets", 3.0),
        ("coffer_configs", 0.0),
        ("coffer_volumes", 1.0),
        ("coffer_services", 0.0),
        ("coffer_manager", 1.0),
        ("coffer_nodes{state=\"ready\"}", 2.0),
        ("coffer_refusals_total{reason=\"name_taken\"}", 1.0),
        ("coffer_calls_total{code=\"AlreadyExists\"}", 1.0),
        ("coffer_disk_stalled", 0.0),
    ] {
        assert_eq!(value(name), expected, "{name}");
    }
    for name in [
        "coffer_raft_term",
        "coffer_raft_last_index",
        "coffer_raft_applied_index",
        "coffer_proposals_total",
        "coffer_reads_total",
        "coffer_flush_seconds_count{files=\"log\"}",
        "coffer_disk_free_bytes",
        "coffer_values_memory_bytes",
        "process_resident_memory_bytes",
        "coffer_root_certificate_expiry_timestamp_seconds",
        &series("coffer_certificate_expiry_timestamp_seconds", &first_id),
        &series("coffer_raft_member_matched_index", &second_id),
    ] {
        assert!(value(name) > 0.0, "{name}");
    }
    assert_eq!(value(&series("coffer_raft_member_voter", &second_id)), 1.0);
    assert!(value(&series("coffer_raft_member_silent_seconds", &second_id)) < 5.0);
    // Buckets are cumulative.
    let buckets = page.lines().filter(|line| line.contains("_bucket{files=\"log\""));
    let counts: Vec<f64> =
        buckets.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect();
    assert!(counts.len() > 10 && counts.is_sorted(), "{counts:?}");
    second_daemon.stop();
    drop(first_daemon);
}

/// Object names, labels and values must never appear in metrics.
#[test]
fn metrics_contain_no_object_names_or_values() {
    let node = Node::for_test();
    let (daemon, addr) = start(&node);
    node.coffer(&["cluster", "init"]).assert_ok();
    let canary = "zk8q7canary";
    let secret_args =
        ["secret", "create", "-l", "zk8q7canary-label=zk8q7canary", "zk8q7canary-secret", "-"];
    node.coffer_with_input(&secret_args, b"zk8q7canary-value").assert_ok();
    node.coffer_with_input(&["config", "create", "zk8q7canary-config", "-"], b"zk8q7canary")
        .assert_ok();
    node.coffer_with_input(&["secret", "create", "zk8q7canary-secret", "-"], b"zk8q7canary");
    node.coffer(&["secret", "inspect", "zk8q7canary-missing"]);
    node.coffer(&["secret", "rm", "zk8q7canary-missing"]);
    let script = format!("exec sleep 1000; : {}", node.scratch().name());
    let service_args = ["service", "create", "-d", "--name", "zk8q7canary-service", "--secret"];
    let rest = ["zk8q7canary-secret", "--", "sh", "-c", &script];
    node.coffer(&[&service_args[..], &rest[..]].concat()).assert_ok();
    let join_token = node.coffer(&["cluster", "join-token", "-q", "manager"]).assert_ok_trimmed();
    for path in ["/metrics", "/readyz", "/healthz", "/zk8q7canary"] {
        let body = http_get(&addr, path).body;
        assert!(!body.contains(canary), "{path}: {body}");
        assert!(!body.contains(join_token.rsplit('-').next().unwrap()), "{path}: a token");
    }
    daemon.stop();
}
