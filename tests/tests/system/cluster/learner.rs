//! Tests a manager that joins a cluster with a large state while clients are writing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{form, join, leader, nodes, token, voters};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::wire::field;
use coffer_tests::{Wire, wait_until};

/// The number of secrets, which add up to about 40 MB.
const SECRETS: usize = 80;
const SECRET_BYTES: usize = 500_000;
/// The time limit for a write while a node is joining. It allows for a very busy machine.
const STALL: Duration = Duration::from_secs(15);
/// The number of baseline writes before the join.
const BASELINE_WRITES: usize = 300;

pub(super) fn create(wire: &Wire, name: &str, value: &[u8]) -> Duration {
    let value = [field(1, &field(1, name.as_bytes())), field(2, value)].concat();
    let start = Instant::now();
    wire.call("/coffer.v1.Secrets/Create", field(1, &value)).expect("the write succeeds");
    start.elapsed()
}

/// Prints the median, p99 and maximum latency, and returns the maximum.
fn print_latencies(label: &str, mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let percentile = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    let longest = percentile(100);
    println!(
        "{label}: {} writes, p50 {:?}, p99 {:?}, max {longest:?}",
        times.len(),
        percentile(50),
        percentile(99)
    );
    longest
}

#[test]
#[ignore = "slow: run .ci/run"]
fn joining_manager_catches_up_without_blocking_writes() {
    let nodes = nodes::<4>();
    let _daemons = form(&nodes[..3]);
    for node in &nodes[..3] {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    let leader_node = &nodes[leader(&[&nodes[0], &nodes[1], &nodes[2]])];
    let wire = Wire::of(leader_node);
    for number in 0..SECRETS {
        create(&wire, &format!("large-{number}"), &vec![b'v'; SECRET_BYTES]);
    }
    let baseline =
        (0..BASELINE_WRITES).map(|number| create(&wire, &format!("before-{number}"), b"value"));
    print_latencies("before", baseline.collect());
    let _fourth = nodes[3].start();
    let token = token(leader_node, "manager");
    let is_voter = AtomicBool::new(false);
    let (latencies, elapsed) = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !is_voter.load(Ordering::Relaxed));
            let times = numbers.map(|number| create(&wire, &format!("small-{number}"), b"value"));
            times.collect::<Vec<_>>()
        });
        let guard = StopOnDrop(&is_voter);
        let start = Instant::now();
        join(&nodes[3], leader_node, &token).assert_ok();
        wait_until("the new manager is a voter", || voters(leader_node) == 4);
        let elapsed = start.elapsed();
        drop(guard);
        (writer.join().expect("every write succeeds"), elapsed)
    });
    let total = SECRETS + BASELINE_WRITES + latencies.len();
    println!("the new manager became a voter after {elapsed:?}");
    let longest = print_latencies("meanwhile", latencies);
    assert!(longest < STALL, "{longest:?}");
    wait_until("the new manager has all secrets", || {
        nodes[3].coffer(&["secret", "ls", "-q"]).stdout.lines().count() == total
    });
}
