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
const BEFORE: usize = 300;

pub(super) fn create(wire: &Wire, name: &str, value: &[u8]) -> Duration {
    let value = [field(1, &field(1, name.as_bytes())), field(2, value)].concat();
    let start = Instant::now();
    wire.call("/coffer.v1.Secrets/Create", field(1, &value)).expect("the write succeeds");
    start.elapsed()
}

/// Prints the median, p99 and maximum latency, and returns the maximum.
fn print_latencies(what: &str, mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let at = |part: usize| times[(times.len() * part / 100).min(times.len() - 1)];
    let longest = at(100);
    println!("{what}: {} writes, p50 {:?}, p99 {:?}, max {longest:?}", times.len(), at(50), at(99));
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
    let lead = &nodes[leader(&[&nodes[0], &nodes[1], &nodes[2]])];
    let wire = Wire::of(lead);
    for number in 0..SECRETS {
        create(&wire, &format!("large-{number}"), &vec![b'v'; SECRET_BYTES]);
    }
    let before = (0..BEFORE).map(|number| create(&wire, &format!("before-{number}"), b"value"));
    print_latencies("before", before.collect());
    let _fourth = nodes[3].start();
    let token = token(lead, "manager");
    let votes = AtomicBool::new(false);
    let (meanwhile, took) = thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let going_on = (0..).take_while(|_| !votes.load(Ordering::Relaxed));
            let times = going_on.map(|number| create(&wire, &format!("small-{number}"), b"value"));
            times.collect::<Vec<_>>()
        });
        let over = StopOnDrop(&votes);
        let start = Instant::now();
        join(&nodes[3], lead, &token).assert_ok();
        wait_until("the new manager is a voter", || voters(lead) == 4);
        let took = start.elapsed();
        drop(over);
        (writing.join().expect("every write succeeds"), took)
    });
    let all = SECRETS + BEFORE + meanwhile.len();
    println!("the new manager became a voter after {took:?}");
    let longest = print_latencies("meanwhile", meanwhile);
    assert!(longest < STALL, "{longest:?}");
    wait_until("the new manager has all secrets", || {
        nodes[3].coffer(&["secret", "ls", "-q"]).stdout.lines().count() == all
    });
}
