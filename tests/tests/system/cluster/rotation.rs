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

fn rotate(node: &Node, value: &str) -> f64 {
    let file = node.scratch().path(value);
    fs::write(&file, value).unwrap();
    let file = file.display();
    node.coffer(&["secret", "rotate", &format!("a={file}"), &format!("b={file}")]).assert_ok();
    Duration::from_nanos(coffer_os::clock::now().nanos()).as_secs_f64()
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn rotation_reaches_three_hosts_atomically() {
    let hosts = Hosts::for_test(3);
    let reader = reader::command(None);
    let nodes: Vec<Node> = (0..3).map(|index| Node::for_test().on_host(&hosts, index)).collect();
    let daemons = cluster::form(&nodes);
    let first = &nodes[0];
    for name in ["a", "b"] {
        first.create_secret(name, b"v0");
    }
    let create_args = ["service", "create", "--name", "web", "--mode", "global", "--env"];
    let grants = ["TASK={{.Node.ID}}", "--secret", "a", "--secret", "b", "--"];
    let reader: Vec<_> = reader.iter().map(String::as_str).collect();
    let args = [&create_args[..], &grants, &reader].concat();
    wait_until("the cluster supports templates", || first.coffer(&args).code == Some(0));
    let output = || {
        let output = first.coffer(&["service", "logs", "--no-task-ids", "web"]).stdout;
        output
            .lines()
            .map(|line| line.rsplit("| ").next().unwrap_or(line).to_owned() + "\n")
            .collect::<String>()
    };
    let count_reads = |value: &str| {
        let (reads, _) = parse_reader_output(&output());
        reads.iter().filter(|read| read.value == value).count()
    };
    wait_until("all three tasks read the first value", || count_reads("v0") == 3);
    let mut response_times = vec![0.0];
    for round in 1..=8 {
        let value = format!("v{round}");
        response_times.push(rotate(&nodes[round % 3], &value));
        wait_until("all three tasks read the new value", || count_reads(&value) == 3);
    }
    let (reads, faults) = parse_reader_output(&output());
    assert_eq!(faults, Vec::<String>::new());
    for read in &reads {
        let round: usize = read.value.trim_start_matches('v').parse().unwrap();
        let delay = read.last_before - response_times[round];
        assert!(
            round == 0 || delay < delay_max().as_secs_f64(),
            "stale read {delay} s after the response: {read:?}"
        );
    }
    first.coffer(&["secret", "rollback", "a", "b"]).assert_ok();
    wait_until("all three tasks read the previous value", || count_reads("v7") == 6);
    daemons.into_iter().rev().for_each(coffer_tests::Daemon::stop);
}
