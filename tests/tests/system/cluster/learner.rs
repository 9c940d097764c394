//! Tests a manager that joins a cluster with a large state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{form, join, leader, nodes, token, voters};
use coffer_tests::node::own_address;
use coffer_tests::proxy::Proxies;
use coffer_tests::wait::{StopOnDrop, holds_for};
use coffer_tests::wire::field;
use coffer_tests::{Daemon, Node, Run, Wire, wait_until};

/// The number of secrets, which add up to about 40 MB.
const SECRETS: usize = 80;
const SECRET_BYTES: usize = 500_000;
/// The time limit for a write while a node is joining. It allows for a very busy machine.
const STALL: Duration = Duration::from_secs(15);
/// The number of baseline writes before the join.
const BEFORE: usize = 300;
/// The speed of a slow link, over which the secrets take more than a minute.
const SLOW_KIB_PER_SEC: u64 = 512;
/// A little longer than the 20 s that a join waits without progress.
const PAST_JOIN_TIMEOUT: Duration = Duration::from_secs(25);

fn create(wire: &Wire, name: &str, value: &[u8]) -> Duration {
    let value = [field(1, &field(1, name.as_bytes())), field(2, value)].concat();
    let start = Instant::now();
    wire.call("/coffer.v1.Secrets/Create", field(1, &value)).expect("the write succeeds");
    start.elapsed()
}

fn create_large_secrets(wire: &Wire) {
    for number in 0..SECRETS {
        create(wire, &format!("large-{number}"), &vec![b'v'; SECRET_BYTES]);
    }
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
fn joining_manager_catches_up_without_blocking_writes() {
    let Some(nodes) = nodes::<4>() else { return };
    let _daemons = form(&nodes[..3]);
    for node in &nodes[..3] {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    let lead = &nodes[leader(&[&nodes[0], &nodes[1], &nodes[2]])];
    let wire = Wire::of(lead);
    create_large_secrets(&wire);
    let before = (0..BEFORE).map(|number| create(&wire, &format!("before-{number}"), b"value"));
    print_latencies("before", before.collect());
    let _fourth = nodes[3].start();
    let (token, votes) = (token(lead, "manager"), AtomicBool::new(false));
    let (meanwhile, took) = thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let going_on = (0..).take_while(|_| !votes.load(Ordering::Relaxed));
            let times = going_on.map(|number| create(&wire, &format!("small-{number}"), b"value"));
            times.collect::<Vec<_>>()
        });
        let (over, start) = (StopOnDrop(&votes), Instant::now());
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

#[test]
fn join_keeps_waiting_while_log_entries_arrive() {
    let Some(joined) = join_over_slow_link(Transfer::Log, |proxies, _| proxies.heal()) else {
        return;
    };
    assert_eq!(joined.word(), "This node joined a swarm as a manager.");
}

#[test]
fn join_keeps_waiting_while_a_snapshot_arrives() {
    let Some(joined) = join_over_slow_link(Transfer::Snapshot, |proxies, _| proxies.heal()) else {
        return;
    };
    assert_eq!(joined.word(), "This node joined a swarm as a manager.");
}

#[test]
fn join_times_out_once_data_stops_arriving() {
    let cut = |proxies: &Proxies, _: &Node| proxies.change(|rules| rules[0][1].is_held = true);
    let Some(joined) = join_over_slow_link(Transfer::Log, cut) else { return };
    assert!(joined.stderr.starts_with("Timeout was reached before node joined."), "{joined:?}");
}

#[test]
fn manager_can_leave_during_a_slow_join() {
    // An empty standard error means that the leader has confirmed the removal.
    let leave =
        |_: &Proxies, node: &Node| drop(node.coffer(&["swarm", "leave", "--force"]).assert_ok());
    for transfer in [Transfer::Log, Transfer::Snapshot] {
        let Some(joined) = join_over_slow_link(transfer, leave) else { return };
        assert_eq!(joined.code, Some(1), "{joined:?}");
    }
}

/// How a new manager receives the cluster's data.
#[derive(Clone, Copy)]
enum Transfer {
    Log,
    Snapshot,
}

/// Joins a second manager over a slow link, and calls `then` once the command has outlasted the
/// usual timeout. Returns the command's result.
fn join_over_slow_link(transfer: Transfer, then: impl FnOnce(&Proxies, &Node)) -> Option<Run> {
    // The proxies identify each manager by inspecting its file descriptors.
    if !crate::can_inspect_daemons() {
        return None;
    }
    let nodes = nodes::<2>()?.map(|node| node.behind(&own_address()));
    let nodes = match transfer {
        Transfer::Log => nodes,
        // A log with many segments is purged.
        Transfer::Snapshot => nodes.map(|node| node.with_log_segments_of(1 << 20)),
    };
    let route = |node: &Node| (node.advertised().unwrap().into(), node.address().unwrap().into());
    let proxies = Proxies::start(&nodes.each_ref().map(route));
    let daemons = nodes.each_ref().map(Node::start);
    for (index, pid) in daemons.iter().map(Daemon::pid).enumerate() {
        proxies.set_pid(index, Some(pid));
    }
    let [first, second] = &nodes;
    first.coffer(&["swarm", "init"]).assert_ok();
    create_large_secrets(&Wire::of(first));
    proxies.change(|rules| rules[0][1].kib_per_sec = SLOW_KIB_PER_SEC);
    let token = token(first, "manager");
    thread::scope(|scope| {
        let joining = scope.spawn(|| join(second, first, &token));
        holds_for("the join is waiting", PAST_JOIN_TIMEOUT, || !joining.is_finished());
        then(&proxies, second);
        wait_until("the join returns", || joining.is_finished());
        Some(joining.join().unwrap())
    })
}
