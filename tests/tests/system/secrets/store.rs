//! Tests the store through the real binaries: versions, batches, configs, events, the audit log,
//! keys, limits and retried calls.

mod bounds;
mod keys;
mod retries;
mod versions;

use coffer_tests::Node;
use serde_json::Value;

/// Runs a command and returns its output lines.
fn lines(node: &Node, args: &[&str]) -> Vec<String> {
    node.coffer(args).assert_ok().lines().map(str::to_owned).collect()
}

/// Returns each version's number, the services that hold it and their task count, newest first.
fn version_holders(node: &Node, secret: &str) -> Vec<String> {
    lines(node, &["secret", "versions", "--format", "{{.Version}} {{.HeldBy}} {{.Tasks}}", secret])
}

/// Returns the number and labels of each version, newest first.
fn versions_of(node: &Node, secret: &str) -> Vec<(String, String)> {
    let output =
        node.coffer(&["secret", "versions", "--format", "{{.Version}} {{.Labels}}", secret]);
    let pair = |line: &str| {
        let (number, labels) = line.split_once(' ').unwrap_or((line, ""));
        (number.to_owned(), labels.to_owned())
    };
    output.assert_ok().lines().map(pair).collect()
}

fn pair(number: &str, labels: &str) -> (String, String) {
    (number.to_owned(), labels.to_owned())
}

/// Returns the audit records, oldest first.
fn audit(node: &Node) -> Vec<Value> {
    let output = node.coffer(&["audit", "tail", "-n", "1000", "--format", "json"]).assert_ok();
    output.lines().map(|line| serde_json::from_str(line).expect("a record is JSON")).collect()
}
