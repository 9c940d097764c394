//! Tests secret rotation on three hosts while tasks read continuously.

use std::fs;
use std::time::Duration;

use coffer_tests::hosts::Hosts;
use coffer_tests::reader::{self, parse_reader_output};
use coffer_tests::{Node, cluster, wait_until};

/// Returns how long after a rotation's response an open may still return the old value. The default
/// allows for an unoptimized build on a busy machine. `.ci/long rotation` checks the real target.
fn delay_max() -> Duration {
    let millis = std::env::var("COFFER_ROTATION_MS").map_or(10_000, |text| text.parse().unwrap());
    Duration::from_millis(millis)
}

fn rotate(by: &Node, value: &str) -> f64 {
    let file = by.scratch().path(value);
    fs::write(&file, value).unwrap();
    let file = file.display();
    by.coffer(&["secret", "rotate", &format!("a={file}"), &format!("b={file}")]).assert_ok();
    Duration::from_nanos(coffer_os::clock::now().nanos()).as_secs_f64()
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn rotation_reaches_three_hosts_atomically() {
    let hosts = Hosts::for_test(3);
    let reader = reader::command(None);
    let nodes: Vec<Node> = (0..3).map(|at| Node::for_test().on_host(&hosts, at)).collect();
    let daemons = cluster::form(&nodes);
    let first = &nodes[0];
    for name in ["a", "b"] {
        first.secret(name, b"v0");
    }
    let create = ["service", "create", "--name", "web", "--mode", "global", "--env"];
    let grants = ["TASK={{.Node.ID}}", "--secret", "a", "--secret", "b", "--"];
    let reader: Vec<_> = reader.iter().map(String::as_str).collect();
    let all = [&create[..], &grants, &reader].concat();
    wait_until("the cluster supports templates", || first.coffer(&all).code == Some(0));
    let output = || {
        let output = first.coffer(&["service", "logs", "--no-task-ids", "web"]).stdout;
        output
            .lines()
            .map(|line| line.rsplit("| ").next().unwrap_or(line).to_owned() + "\n")
            .collect::<String>()
    };
    let reached = |value: &str| {
        let (seen, _) = parse_reader_output(&output());
        seen.iter().filter(|seen| seen.value == value).count()
    };
    wait_until("all three tasks read the first value", || reached("v0") == 3);
    let mut answered = vec![0.0];
    for round in 1..=8 {
        let value = format!("v{round}");
        answered.push(rotate(&nodes[round % 3], &value));
        wait_until("all three tasks read the new value", || reached(&value) == 3);
    }
    let (seen, faults) = parse_reader_output(&output());
    assert_eq!(faults, Vec::<String>::new());
    for seen in &seen {
        let round: usize = seen.value.trim_start_matches('v').parse().unwrap();
        let late = seen.last_before - answered[round];
        assert!(
            round == 0 || late < delay_max().as_secs_f64(),
            "stale read {late} s after the response: {seen:?}"
        );
    }
    first.coffer(&["secret", "rollback", "a", "b"]).assert_ok();
    wait_until("all three tasks read the previous value", || reached("v7") == 6);
    daemons.into_iter().rev().for_each(coffer_tests::Daemon::stop);
}
