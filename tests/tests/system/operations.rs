//! Runs random operator commands and faults against real nodes while clients write.
//!
//! A run is a series of episodes. Each has a few bursts of commands and faults. After a burst,
//! `status` must fail if no majority is running, and any running majority must accept a write in
//! time. After an episode, every node must reach its assigned role, and every manager must have all
//! acknowledged writes.
//!
//! `.ci/long operations` runs 1,000 commands and 1,000 faults. `COFFER_OPERATIONS` sets that
//! number and `COFFER_SEED` the random choices; timing still differs from run to run.

mod accidents;
mod commands;
mod faults;
pub(crate) mod journal;
pub(crate) mod machine;
pub(crate) mod settle;
pub(crate) mod writers;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Node, needs};

use journal::Journal;
use machine::{Machine, Vote};
use writers::WriteTracker;

const NODES: usize = 5;
/// The number of commands to run in CI. The same number of faults is injected.
const SHORT_RUN: usize = 20;
/// The time limit for a write to succeed once a majority of managers is running.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Extra time on top of `WRITE_TIMEOUT`, for debug builds on a busy machine. The summary counts the
/// writes that need it.
const ALLOWANCE: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs root: run .ci/run"]
fn majority_accepts_writes_during_random_commands_and_faults() {
    needs::root();
    let nodes = coffer_tests::faketime::nodes::<NODES>();
    let size = std::env::var("COFFER_OPERATIONS")
        .map_or(SHORT_RUN, |text| text.parse().expect("COFFER_OPERATIONS is a number"));
    let seed = SeededRng::seed();
    println!("repeat with: COFFER_SEED={seed} COFFER_OPERATIONS={size} .ci/long operations");
    let writes = WriteTracker::default();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&is_over);
        let mut cluster = Cluster::form(&nodes, &writes, seed);
        for node in &nodes {
            scope.spawn(|| writes.keep_writing(node, &is_over));
        }
        while cluster.journal.total("command") < size || cluster.journal.total("fault") < size {
            cluster.run_episode();
        }
    });
}

/// The nodes under test, and what their operator knows about them.
struct Cluster<'a> {
    machines: Vec<Machine<'a>>,
    writes: &'a WriteTracker,
    random: SeededRng,
    journal: Journal,
    /// A file that collects the output of autolock commands. A restart may need an unlock key
    /// before the command that printed it has exited.
    printed_keys: PathBuf,
    episode: Episode,
}

/// The changes made since the cluster was last stable.
#[derive(Default)]
struct Episode {
    /// The IDs and addresses of the managers at the start of the episode.
    managers: Vec<(String, String)>,
    has_moved: bool,
    has_compromised_root: bool,
    /// Whether a manager may still be leaving the cluster. If so, further faults could make it
    /// leave while no majority is available to record its departure.
    is_leaving: bool,
    /// Whether a majority of the clocks was ahead, so that the operator may have to set the time
    /// back.
    may_be_ahead: bool,
}

impl<'a> Cluster<'a> {
    /// Forms a cluster of three managers and a worker. The last node does not join.
    fn form(nodes: &'a [Node], writes: &'a WriteTracker, seed: u64) -> Self {
        let mut cluster = Self {
            machines: nodes.iter().map(Machine::new).collect(),
            writes,
            random: SeededRng::new(seed),
            journal: Journal::new(seed),
            printed_keys: nodes[0].scratch().file("printed-keys", b""),
            episode: Episode::default(),
        };
        cluster.start_all();
        let first = &nodes[0];
        first.coffer(&["cluster", "init"]).assert_success();
        for (node, role) in nodes[1..].iter().zip(["manager", "manager", "worker"]) {
            coffer_tests::cluster::join(node, first, &coffer_tests::cluster::token(first, role))
                .assert_success();
        }
        cluster
    }

    fn run_episode(&mut self) {
        if self.episode.managers.is_empty() {
            self.settle();
        }
        match self.random.below(12) {
            0..3 => self.keep_manager_offline_during_change(),
            3..5 => self.jump_clocks(),
            5 => self.restore_disk(),
            _ => {}
        }
        for _ in 0..=self.random.below(3) {
            self.run_burst();
            if self.episode.is_leaving {
                break;
            }
            self.check_status_without_majority();
            self.check_majority_serves();
        }
        self.settle();
    }

    /// Runs a burst of consecutive commands. In most bursts, faults are injected during and between
    /// the commands.
    fn run_burst(&mut self) {
        let is_calm = self.random.below(4) == 0;
        for _ in 0..2 + self.random.below(3) {
            let is_behind = self.journal.total("fault") < self.journal.total("command");
            let has_fault = !is_calm && (is_behind || self.random.next_bool());
            self.run_random_command(has_fault);
            if self.episode.is_leaving {
                return;
            }
            if !is_calm && is_behind {
                self.inject_fault();
            }
        }
    }

    /// Starts machines in random order until a majority of voters is running, and then waits for a
    /// write to succeed.
    fn check_majority_serves(&mut self) {
        while !self.has_majority() {
            let index = self
                .pick(|machine| !machine.is_running())
                .expect("a machine is down if there is no majority");
            self.start(index);
        }
        let start = Instant::now();
        while !self.writes.has_succeeded_since(start) {
            assert!(
                start.elapsed() < WRITE_TIMEOUT + ALLOWANCE,
                "a majority is running, but accepts no writes:\n{}",
                self.describe()
            );
            thread::sleep(Duration::from_millis(10));
        }
        self.journal.measure("first write", start.elapsed());
        if start.elapsed() > WRITE_TIMEOUT {
            self.journal.count("check", "first write needed the allowance");
        }
    }

    fn check_status_without_majority(&mut self) {
        if !self.lacks_majority() {
            return;
        }
        let running = self.machines.iter().filter(|machine| machine.is_running());
        let calls: Vec<_> = running.map(|machine| machine.spawn(&["status"])).collect();
        for call in calls {
            let run = call.finish(WRITE_TIMEOUT + ALLOWANCE);
            assert!(matches!(run.code, Some(1 | 2)), "status without a majority: {run:?}");
            self.journal.count("check", "status without a majority");
        }
    }

    /// Returns whether a majority is running in every voter set that could be active.
    fn has_majority(&self) -> bool {
        let down_count = self.count(|machine| !machine.is_running() && machine.vote != Vote::No);
        down_count == 0
            || self.count(|machine| machine.is_running() && machine.vote == Vote::Yes) > down_count
    }

    /// Returns whether every voter set that could be active lacks a running majority.
    fn lacks_majority(&self) -> bool {
        let running = self.count(|machine| machine.is_running() && machine.vote != Vote::No);
        running <= self.count(|machine| !machine.is_running() && machine.vote == Vote::Yes)
    }

    fn count(&self, matches: impl Fn(&Machine) -> bool) -> usize {
        self.machines.iter().filter(|machine| matches(machine)).count()
    }

    /// Returns the indexes of the matching machines, in random order.
    fn shuffled(&mut self, matches: impl Fn(&Machine<'a>) -> bool) -> Vec<usize> {
        let mut indexes: Vec<_> =
            (0..NODES).filter(|index| matches(&self.machines[*index])).collect();
        for last in (1..indexes.len()).rev() {
            indexes.swap(last, self.random.below(last + 1));
        }
        indexes
    }

    fn pick(&mut self, matches: impl Fn(&Machine<'a>) -> bool) -> Option<usize> {
        self.shuffled(matches).pop()
    }

    /// Starts or resumes a machine, and unlocks it.
    fn start(&mut self, index: usize) {
        if !self.machines[index].is_running() {
            self.journal.log(&format!("start {index}"));
            self.machines[index].start(&self.printed_keys);
        }
    }

    fn start_all(&mut self) {
        for index in self.shuffled(|_| true) {
            self.start(index);
        }
    }

    fn describe(&self) -> String {
        let machines = self.machines.iter().enumerate();
        machines
            .map(|(index, machine)| format!("--- {index}: {}\n", machine.describe()))
            .collect::<Vec<_>>()
            .concat()
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        println!("{}{} acknowledged writes", self.journal.summary(), self.writes.total());
        if thread::panicking() {
            let name = format!("coffer-operations-{}", coffer_tests::scratch::random_name());
            let dir = coffer_tests::scratch::failures_dir().join(name);
            for (index, machine) in self.machines.iter_mut().enumerate() {
                machine.preserve(&dir.join(index.to_string()));
            }
            println!("the logs and disks of all nodes are in {}", dir.display());
        }
    }
}
