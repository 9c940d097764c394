//! Checks that the daemon's resource use stays flat while tasks keep running, their secret rotates
//! and some are replaced. `COFFER_SOAK_TASKS` sets the number of tasks, and `COFFER_SOAK_MINUTES`
//! the duration.

use std::fs;
use std::time::Instant;

use coffer_tests::{Daemon, Node, needs, wait_until};

/// The number of tasks in a CI run.
const SHORT_COUNT: usize = 20;
/// The memory growth tolerated for allocator overhead, in addition to a 10% margin.
const SLACK_BYTES: u64 = 2 << 20;
/// The number of extra file descriptors tolerated for short-lived connections.
const SLACK_DESCRIPTORS: u64 = 16;

/// A process's anonymous memory and open descriptors.
#[derive(Clone, Copy, Debug)]
struct ResourceUsage {
    bytes: u64,
    descriptors: u64,
}

impl ResourceUsage {
    fn measure(daemon: &Daemon<'_>) -> Self {
        let proc_dir = format!("/proc/{}", daemon.pid());
        let status = fs::read_to_string(format!("{proc_dir}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
        let descriptors = fs::read_dir(format!("{proc_dir}/fd")).unwrap().count();
        Self { bytes: kib << 10, descriptors: descriptors.try_into().unwrap() }
    }
}

// Covers cases D39, D44 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn long_running_tasks_leak_no_memory_or_descriptors() {
    needs::root();
    let node = Node::for_test();
    let count = std::env::var("COFFER_SOAK_TASKS").ok();
    let count =
        count.map_or(SHORT_COUNT, |text| text.parse().expect("COFFER_SOAK_TASKS is a number"));
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value-0");
    let script = "while :; do read now < /run/secrets/pw; sleep 10; done";
    let replicas = count.to_string();
    let create_args = ["service", "create", "-d", "--name", "web", "--secret", "pw", "--replicas"];
    node.coffer(&[&create_args[..], &[&replicas, "--", "sh", "-c", script]].concat()).assert_ok();
    let fewer = (count - count.div_ceil(20)).to_string();
    let scale = |replicas: &str| {
        node.coffer(&["service", "scale", "-d", &format!("web={replicas}")]).assert_ok();
        wait_until(&format!("{replicas} tasks are running"), || {
            replica_counts(&node) == format!("{replicas}/{replicas}\n")
        });
    };
    scale(&replicas);
    let start = Instant::now();
    let length = super::soak_duration();
    let mut samples = Vec::new();
    // The comparison needs at least three rounds.
    while start.elapsed() < length || samples.len() < 3 {
        let value = format!("value-{}", samples.len() + 1);
        node.coffer_with_input(&["secret", "rotate", "pw", "-"], value.as_bytes()).assert_ok();
        scale(&fewer);
        scale(&replicas);
        samples.push(ResourceUsage::measure(&daemon));
    }
    // The first third is warm-up. The minimum of the last third must not exceed the maximum of the
    // middle third.
    let third = samples.len() / 3;
    let middle_third = &samples[third..2 * third];
    let last_third = &samples[2 * third..];
    let max_of = |metric: fn(&ResourceUsage) -> u64| {
        middle_third.iter().map(metric).max().expect("there are rounds")
    };
    let min_of = |metric: fn(&ResourceUsage) -> u64| {
        last_third.iter().map(metric).min().expect("there are rounds")
    };
    let before = max_of(|usage| usage.bytes);
    let after = min_of(|usage| usage.bytes);
    println!(
        "{count} tasks, {} rounds: {:?}, then {:?}",
        samples.len(),
        samples[0],
        samples.last()
    );
    assert!(after <= before + before / 10 + SLACK_BYTES, "{before} bytes became {after}");
    let before = max_of(|usage| usage.descriptors);
    let after = min_of(|usage| usage.descriptors);
    assert!(after <= before + SLACK_DESCRIPTORS, "{before} descriptors became {after}");
    daemon.stop();
    node.assert_nothing_runs();
}

fn replica_counts(node: &Node) -> String {
    node.coffer(&["service", "ls", "--format", "{{.Replicas}}"]).stdout
}
