//! Injects random faults, one after another and sometimes overlapping.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use coffer_tests::cluster::{status, text};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{faketime, wait_for};
use rustix::process::Signal;

use super::ring::FaultyCluster;

/// The upper bound on the random part of a fault's duration, in milliseconds. This is long enough
/// for several elections.
const FAULT_DURATION_MS: usize = 2_500;
const KINDS: usize = 19;
/// The clock jumps to inject, in seconds: one hour and one year, both forward and backward.
const STEPS_SECS: [i64; 4] = [3_600, -3_600, 31_536_000, -31_536_000];

/// Injects faults for the duration `length`, and then clears all faults.
pub fn inject_faults(cluster: &FaultyCluster, rng: &mut SeededRng, length: Duration) {
    let start = Instant::now();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let guest = scope.spawn(|| cycle_guest(cluster, &is_over, start));
        let stop_guard = StopOnDrop(&is_over);
        run_fault_rounds(cluster, rng, start, length);
        drop(stop_guard);
        println!(
            "the guest joined {} times",
            guest.join().expect("the guest thread does not panic")
        );
    });
    cluster.wait_until_recovered();
}

fn run_fault_rounds(
    cluster: &FaultyCluster,
    rng: &mut SeededRng,
    start: Instant,
    length: Duration,
) {
    let mut round = 0;
    // Each kind of fault occurs once every `KINDS` rounds, in random order.
    let mut kinds: Vec<usize> = Vec::new();
    while start.elapsed() < length {
        if kinds.is_empty() {
            kinds = (0..KINDS).collect();
        }
        let kind = kinds.swap_remove(rng.below(kinds.len()));

        let victim = pick_victim(cluster, rng);
        let description = inject_fault(cluster, rng, kind, victim);
        println!("{:>6} ms: {description}", start.elapsed().as_millis());
        sleep(Duration::from_millis(
            u64::try_from(500 + rng.below(FAULT_DURATION_MS)).expect("the duration fits in u64"),
        ));

        round += 1;
        // Sometimes skip healing, so that the next fault overlaps this one.
        if round % 3 != 0 {
            cluster.heal();
            sleep(Duration::from_millis(300));
        }
    }
    cluster.heal();
}

/// Picks the leader half of the time, and a random manager otherwise.
fn pick_victim(cluster: &FaultyCluster, rng: &mut SeededRng) -> usize {
    let random_index = rng.below(cluster.nodes.len());
    if rng.next_bool() { cluster.leader().unwrap_or(random_index) } else { random_index }
}

fn inject_fault(
    cluster: &FaultyCluster,
    rng: &mut SeededRng,
    kind: usize,
    victim: usize,
) -> String {
    let count = cluster.nodes.len();
    let others = || (0..count).filter(move |other| *other != victim);
    match kind {
        0 | 1 => {
            cluster.kill(victim);
            if rng.next_bool() {
                cluster.start(victim);
            }
            format!("{victim} is killed")
        }
        2 => {
            cluster.stop(victim);
            cluster.start(victim);
            format!("{victim} is stopped and started")
        }
        3 => {
            cluster.signal(victim, Signal::STOP);
            format!("{victim} is frozen")
        }
        4 => {
            for other in others() {
                cluster.update_rule(victim, other, |rule| rule.is_held = true);
                cluster.update_rule(other, victim, |rule| rule.is_held = true);
            }
            format!("{victim} is cut off")
        }
        5 => {
            others()
                .for_each(|other| cluster.update_rule(victim, other, |rule| rule.is_held = true));
            format!("traffic from {victim} is blocked")
        }
        6 => {
            others()
                .for_each(|other| cluster.update_rule(other, victim, |rule| rule.is_held = true));
            format!("traffic to {victim} is blocked")
        }
        7 => {
            let other = (victim + 1) % count;
            cluster.update_rule(victim, other, |rule| rule.is_held = true);
            cluster.update_rule(other, victim, |rule| rule.is_held = true);
            format!("{victim} and {other} are cut off from each other")
        }
        8 => {
            let delay = u64::try_from(10 + rng.below(150)).expect("the duration fits in u64");
            for (from, to) in pairs(count) {
                cluster.update_rule(from, to, |rule| rule.delay_ms = delay);
            }
            format!("all traffic is delayed by {delay} ms and reordered")
        }
        9 => {
            for (from, to) in pairs(count) {
                cluster.update_rule(from, to, |rule| rule.breaks += 1);
            }
            "every connection breaks".to_owned()
        }
        10 => {
            (0..count).for_each(|i| cluster.kill(i));
            (0..count).for_each(|i| cluster.start(i));
            "all managers are killed and restarted".to_owned()
        }
        11 => {
            for (from, to) in pairs(count) {
                cluster.update_rule(from, to, |rule| rule.lost_percent = 5);
            }
            "5% of packets are lost and retransmitted".to_owned()
        }
        12 | 13 => {
            let seconds = STEPS_SECS[rng.below(STEPS_SECS.len())];
            faketime::step(&cluster.nodes[victim], seconds);
            format!("the clock of {victim} steps by {seconds} s")
        }
        _ => inject_disk_fault(cluster, rng, kind),
    }
}

/// Injects a disk fault on the manager that has the fault-injecting disk, and returns a description
/// of the fault.
fn inject_disk_fault(cluster: &FaultyCluster, rng: &mut SeededRng, kind: usize) -> String {
    let (manager, disk) = cluster.disk();
    let description = match kind {
        12 | 14 => {
            disk.set(|faults| faults.is_full = true);
            "is full"
        }
        13 | 15 => {
            disk.set(|faults| faults.fails_writes = true);
            "fails all writes"
        }
        16 => {
            disk.set(|faults| faults.fails_flushes = 1);
            "fails one flush"
        }
        17 => {
            disk.set(|faults| faults.hangs = true);
            "hangs"
        }
        _ => {
            disk.set(|faults| faults.flush_ms = 50);
            sleep(Duration::from_millis(
                u64::try_from(200 + rng.below(500)).expect("the duration fits in u64"),
            ));
            cluster.kill(manager);
            "loses power while it is slow"
        }
    };
    format!("the disk of {manager} {description}")
}

/// Makes the extra (guest) manager repeatedly join as a voter and leave, until `is_over` is set.
/// Steps that fail because of other faults are retried. The guest never rejoins while its previous
/// identity is still a member.
pub fn cycle_guest(cluster: &FaultyCluster, is_over: &AtomicBool, start: Instant) -> usize {
    let should_continue = || !is_over.load(Ordering::Relaxed);
    let mut visits = 0;
    while should_continue() {
        if !cluster.join(cluster.guest) {
            cluster.guest.coffer(&["cluster", "leave", "--force"]);
            continue;
        }

        visits += 1;
        let id = wait_for("the guest reports its node ID", || status(cluster.guest));
        let id = text(&id, "NodeID");
        println!("{:>6} ms: the guest joined as {id}", start.elapsed().as_millis());
        sleep(Duration::from_millis(1_500));

        let manager = &cluster.nodes[visits % cluster.nodes.len()];
        if visits % 2 == 0 {
            manager.coffer(&["node", "demote", &id]);
        }
        cluster.guest.coffer(&["cluster", "leave", "--force"]);

        // The guest leaves even without a majority, and then remains a member until it is removed.
        while should_continue() && manager.coffer(&["node", "rm", "--force", &id]).code != Some(0) {
            manager.coffer(&["node", "demote", &id]);
            sleep(Duration::from_millis(100));
        }
    }
    visits
}

fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)))
}
