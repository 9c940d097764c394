//! Checks that `docs/how-to/monitoring.md`, the dashboard and the alerts match the served metrics.

use std::collections::BTreeSet;
use std::fs;

use coffer_tests::http::http_get;
use coffer_tests::{Node, binaries};
use serde_json::Value;

use crate::metrics::start;

fn read(name: &str) -> String {
    fs::read_to_string(binaries::source_tree().join("docs").join(name)).unwrap()
}

/// Returns the metric names in a text. A histogram's series are reduced to the family name.
fn extract_metric_names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("coffer_") || word.starts_with("process_"));
    let family = |word: &str| {
        let suffixes = ["_bucket", "_sum", "_count"];
        suffixes.iter().find_map(|suffix| word.strip_suffix(suffix)).unwrap_or(word).to_owned()
    };
    names.map(family).collect()
}

/// Returns the names of the metric families that a daemon serves.
fn served_metric_names(page: &str) -> BTreeSet<String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

/// Collects every Prometheus query in a JSON document.
fn collect_queries(value: &Value, collected: &mut Vec<String>) {
    match value {
        Value::Array(children) => {
            children.iter().for_each(|child| collect_queries(child, collected))
        }
        Value::Object(fields) => {
            let query = |key: &&str| fields.get(*key).and_then(Value::as_str);
            collected.extend(
                ["expr", "query", "definition"].iter().filter_map(query).map(str::to_owned),
            );
            fields.values().for_each(|child| collect_queries(child, collected));
        }
        _ => {}
    }
}

#[test]
fn documented_metrics_match_served_metrics() {
    let node = Node::for_test();
    let (daemon, addr) = start(&node);
    node.coffer(&["cluster", "init"]).assert_ok();
    let page = http_get(&addr, "/metrics").body;
    let served = served_metric_names(&page);
    assert!(served.len() > 30, "{served:?}");
    for name in extract_metric_names(&page) {
        assert!(served.contains(&name), "{name} has no family");
    }
    let dashboard: Value = serde_json::from_str(&read("grafana-dashboard.json")).unwrap();
    let mut panel_queries = Vec::new();
    collect_queries(&dashboard, &mut panel_queries);
    assert!(panel_queries.len() > 10, "{panel_queries:?}");
    for (document, text, must_list_all) in [
        ("monitoring.md", read("how-to/monitoring.md"), true),
        ("alerts.yml", read("alerts.yml"), false),
        ("grafana-dashboard.json", panel_queries.join("\n"), false),
    ] {
        let mentioned = extract_metric_names(&text);
        let unknown: Vec<_> = mentioned.difference(&served).collect();
        assert!(unknown.is_empty(), "{document} names metrics that are not served: {unknown:?}");
        let missing: Vec<_> = served.difference(&mentioned).collect();
        assert!(!must_list_all || missing.is_empty(), "{document} does not name {missing:?}");
        assert!(mentioned.len() > 10, "{document}: {mentioned:?}");
    }
    // Each alert must have an expression, a severity, a summary and a description.
    let alerts = read("alerts.yml");
    let count_lines = |key: &str| alerts.lines().filter(|line| line.contains(key)).count();
    assert!(count_lines("- alert:") > 10);
    for key in ["expr:", "severity:", "summary:", "description:"] {
        assert_eq!(count_lines(key), count_lines("- alert:"), "{key}");
    }
    daemon.stop();
}
