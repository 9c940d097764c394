//! Three managers as in a cloud: flushes and messages are slow, and machines pause. None of that is
//! a reason for an election, but a dead leader is replaced quickly.

use std::time::{Duration, Instant};

use coffer_tests::cluster::{self, form_behind_proxies, pause, terms};
use coffer_tests::node::unique_address;
use coffer_tests::{BadDisk, Node, needs};

use super::history::Call;
use super::{check_history, clients, fault_duration};

const FLUSH_MS: u64 = 10;
/// The round trips between zones of one region, and between continents.
const ROUND_TRIPS_MS: [u64; 2] = [30, 250];
const LARGE_VALUE_BYTES: usize = 400_000;
const TRIALS: usize = 20;
const PAUSE: Duration = Duration::from_millis(700);
const FAILOVER_MAX: Duration = Duration::from_secs(3);

#[test]
#[ignore = "needs an idle machine: run .ci/long zones"]
fn short_pauses_cause_no_election() {
    let nodes = cluster::nodes::<3>();
    let daemons = cluster::form(&nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let followers = [1, 2].map(|step| &daemons[(leader + step) % 3]);
    let terms_before = terms(&nodes);

    for (name, paused) in [("leader", &[&daemons[leader]][..]), ("followers", &followers)] {
        for trial in 0..TRIALS {
            pause(paused, PAUSE);
            // A leader that has lost its lease is replaced before it accepts a write.
            nodes[trial % 3].create_secret(&format!("{name}-{trial}"), b"value");
            assert_eq!(terms(&nodes), terms_before, "pause {trial} of the {name}");
        }
    }
}

#[test]
#[ignore = "needs an idle machine: run .ci/long zones"]
fn killed_leader_is_replaced_within_three_seconds() {
    let nodes = cluster::nodes::<3>();
    let mut daemons = cluster::form(&nodes);

    let mut gaps = Vec::new();
    for trial in 0..TRIALS {
        let leader = cluster::leader(&nodes.each_ref());
        let start = Instant::now();
        daemons.remove(leader).kill();
        nodes[(leader + 1) % 3].create_secret(&format!("after-{trial}"), b"value");
        gaps.push(start.elapsed());

        daemons.insert(leader, nodes[leader].start());
        cluster::wait_for_write(&nodes[leader]);
    }

    gaps.sort_unstable();
    println!("from the kill to the next write: {gaps:.2?}");
    assert!(gaps[TRIALS - 2] < FAILOVER_MAX, "more than one failover was slow");
}

#[test]
#[ignore = "needs an idle machine: run .ci/long zones"]
fn slow_disks_and_links_cause_no_election() {
    needs::root();
    for round_trip_ms in ROUND_TRIPS_MS {
        let nodes = cluster::nodes::<3>().map(|node| node.behind_proxy(&unique_address()));
        let disks = nodes.each_ref().map(BadDisk::mount_for);
        disks.iter().for_each(|disk| disk.set(|faults| faults.flush_ms = FLUSH_MS));
        let (_daemons, proxies) = form_behind_proxies(&nodes);
        proxies.set_round_trip_ms(round_trip_ms);

        let terms_before = terms(&nodes);
        let duration = fault_duration(Duration::from_mins(1)) / 2;
        let (calls, stuck) =
            clients::run_during(&nodes, || write_large_values(&nodes[1], duration));
        assert_eq!(terms(&nodes), terms_before, "there was an election");
        check_history("zones", &calls, stuck, 0);
        print_latencies(&calls, round_trip_ms);
    }
}

/// Keeps large entries in the log, behind which heartbeats could be held up.
fn write_large_values(node: &Node, duration: Duration) {
    let start = Instant::now();
    node.coffer(&["secret", "create", "large", "--generate"]).assert_success();
    for number in (0_u64..).take_while(|_| start.elapsed() < duration) {
        let value = number.to_le_bytes().repeat(LARGE_VALUE_BYTES / 8);
        node.coffer_with_input(&["secret", "rotate", "large", "-"], &value).assert_success();
        // This paces the load, and waits for nothing.
        std::thread::sleep(Duration::from_secs(2));
    }
}

fn print_latencies(calls: &[Call], round_trip_ms: u64) {
    for (is_write, kind) in [(true, "write"), (false, "read")] {
        let finished = calls.iter().filter(|call| call.is_write() == is_write);
        let finished = finished.filter(|call| call.result().is_some());
        let mut millis = Vec::from_iter(finished.map(|call| (call.end - call.start) / 1_000));
        millis.sort_unstable();
        let [median, p99] = [50, 99].map(|percent| millis[millis.len() * percent / 100]);
        println!("round trip {round_trip_ms} ms: a {kind} takes {median} ms, and {p99} ms at p99");
    }
}
