//! Measures secret rotations and leader elections in alternating rounds, with and without
//! unauthenticated attackers, who use half a CPU core to flood all managers. `COFFER_SOAK_MINUTES`
//! sets the duration.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_tests::cluster::{form, leader, nodes, status, text};
use coffer_tests::stranger::{attack, node_port_addr, raise_descriptor_limit};
use coffer_tests::{Daemon, Node, wait_for};
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::{JoinSet, LocalSet};

/// The duration of one round.
const ROUND_DURATION: Duration = Duration::from_secs(1);
/// The number of rounds, half of them under attack. More are run if other load on the machine skews
/// the result.
const ROUNDS_MIN: u32 = 6;
const ROUNDS_MAX: u32 = 24;
const WRITERS: usize = 6;
/// The maximum extra memory that a manager may use under attack, in KiB. `ELECTION` limits the
/// election time under attack.
const EXTRA_KIB_MAX: u64 = 64 << 10;
const ELECTION: Duration = Duration::from_secs(2);
/// The interval between checks of the CPU time used.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The measurements accumulated over either the baseline rounds or the rounds under attack.
#[derive(Debug, Default)]
struct RoundStats {
    rotations: u64,
    /// The duration of the leader election in each round.
    elections: Vec<Duration>,
    /// The peak memory of any one manager.
    memory_kib: u64,
}

fn thread_cpu_time() -> Duration {
    let cpu_time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(cpu_time.tv_sec.try_into().unwrap(), cpu_time.tv_nsec.try_into().unwrap())
}

/// Throttles this thread, including all its tasks, to half a core.
async fn throttle_to_half_a_core() {
    let start = Instant::now();
    let initial_cpu = thread_cpu_time();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        thread::sleep(((thread_cpu_time() - initial_cpu) * 2).saturating_sub(start.elapsed()));
    }
}

/// A guard that stops the background threads even if the test fails.
struct StopThreads<'a>([&'a AtomicBool; 2]);

impl Drop for StopThreads<'_> {
    fn drop(&mut self) {
        let [should_attack, is_over] = self.0;
        is_over.store(true, Ordering::Relaxed);
        should_attack.store(false, Ordering::Relaxed);
    }
}

/// Attacks the managers whenever `should_attack` is set, until `is_over` is set.
fn attack_all(ports: [SocketAddr; 3], should_attack: &AtomicBool, is_over: &AtomicBool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    while !is_over.load(Ordering::Relaxed) {
        thread::sleep(POLL_INTERVAL);
        LocalSet::new().block_on(&runtime, async {
            let mut attacks = JoinSet::new();
            if should_attack.load(Ordering::Relaxed) {
                attacks.spawn_local(throttle_to_half_a_core());
                drop(ports.map(|port| attacks.spawn_local(attack(port))));
            }
            while should_attack.load(Ordering::Relaxed) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
}

fn memory_kib(daemon: &Daemon) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Freezes the leader, and returns how long it takes to elect another.
fn time_election(nodes: &[Node; 3], daemons: &[Daemon]) -> Duration {
    let old_leader = leader(&nodes.each_ref());
    let others = [(old_leader + 1) % 3, (old_leader + 2) % 3];
    let old_leader_id = coffer_tests::cluster::id(&nodes[old_leader]);
    let start = Instant::now();
    daemons[old_leader].signal(Signal::STOP);
    let elapsed = wait_for("another leader", || {
        let mut leaders = others.iter().filter_map(|index| status(&nodes[*index]));
        let is_new =
            |status| !["", old_leader_id.as_str()].contains(&text(&status, "LeaderID").as_str());
        leaders.any(is_new).then(|| start.elapsed())
    });
    daemons[old_leader].signal(Signal::CONT);
    elapsed
}

impl RoundStats {
    /// Returns the median election time.
    fn median_election_time(&self) -> Duration {
        let mut sorted = self.elections.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or_default()
    }
}

/// Returns which measurement the attack degraded too much, if any.
fn regression([baseline, attacked]: &[RoundStats; 2]) -> Option<&'static str> {
    // On a busy machine, elections are slow even without an attack.
    let election = ELECTION.max(baseline.median_election_time() * 2);
    let checks = [
        ("rotation throughput", attacked.rotations * 2 < baseline.rotations),
        ("election time", attacked.median_election_time() > election),
        ("memory", attacked.memory_kib > baseline.memory_kib + EXTRA_KIB_MAX),
    ];
    checks.into_iter().find_map(|(metric, is_degraded)| is_degraded.then_some(metric))
}

/// Runs one round, which measures secret rotations for a while and then times a leader election.
fn run_round(
    stats: &mut RoundStats,
    nodes: &[Node; 3],
    daemons: &[Daemon],
    write_count: &AtomicU64,
) {
    let start = Instant::now();
    let before = write_count.load(Ordering::Relaxed);
    while start.elapsed() < ROUND_DURATION {
        thread::sleep(ROUND_DURATION / 20);
        let peak_kib = daemons.iter().map(memory_kib).max().unwrap_or_default();
        stats.memory_kib = stats.memory_kib.max(peak_kib);
    }
    stats.rotations += write_count.load(Ordering::Relaxed) - before;
    stats.elections.push(time_election(nodes, daemons));
    // Wait for the old leader to rejoin, or its recovery would skew the next round.
    leader(&nodes.each_ref());
}

// Covers cases 50, 51, 52 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn rotations_and_elections_continue_under_attack() {
    // With a short timeout, most of an election's time is the work that an attack could delay.
    let nodes = nodes::<3>().map(|node| node.with_election_timeout("300ms"));
    raise_descriptor_limit(8_000);
    let nodes = nodes.map(|node| node.with_log_segment_size(super::SEGMENT_BYTES));
    let daemons = form(&nodes);
    (0..WRITERS).for_each(|writer| super::create(&nodes[0], "Secrets", writer));
    let is_over = AtomicBool::new(false);
    let should_attack = AtomicBool::new(false);
    let write_count = AtomicU64::new(0);
    let start = Instant::now();
    let length = super::soak_duration();
    let mut stats = [RoundStats::default(), RoundStats::default()];
    let ports = nodes.each_ref().map(node_port_addr);
    thread::scope(|scope| {
        let _stop_guard = StopThreads([&should_attack, &is_over]);
        scope.spawn(|| attack_all(ports, &should_attack, &is_over));
        for writer in 0..WRITERS {
            let node = &nodes[writer % 3];
            let is_over = &is_over;
            let write_count = &write_count;
            scope.spawn(move || super::write(node, "Secrets", writer, is_over, write_count));
        }
        for count in 0.. {
            let is_long_enough = length == super::SHORT || start.elapsed() >= length;
            let is_conclusive = regression(&stats).is_none() || count >= ROUNDS_MAX;
            if count >= ROUNDS_MIN && count % 2 == 0 && is_long_enough && is_conclusive {
                break;
            }
            let is_attacked = count % 2 == 1;
            should_attack.store(is_attacked, Ordering::Relaxed);
            run_round(&mut stats[usize::from(is_attacked)], &nodes, &daemons, &write_count);
        }
    });
    let [baseline, attacked] = &stats;
    println!("baseline {baseline:?}, under attack {attacked:?}");
    assert_eq!(regression(&stats), None);
}
