//! The load during an upgrade: writers on every manager, rotations, and a reader on every node.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use coffer_tests::processes::{self, Process};
use coffer_tests::reader::{self, ObservedChange, parse_reader_output};
use coffer_tests::{Daemon, Node, wait_for, wait_until};

use super::fleet::{Build, Fleet, MANAGERS, Member};
use crate::access::people::words;
use crate::operations::writers::WriteTracker;

/// The reader's output, in its task's private `/tmp`. A reload would clear `service logs`.
const READER_LOG: &str = "/tmp/reads-during-upgrade";
const ROTATION_PAUSE: Duration = Duration::from_millis(200);

/// Returns the reader's command.
pub fn reader() -> Vec<String> {
    reader::command(Some(READER_LOG))
}

/// The clients and tasks, and a record of what the cluster acknowledged.
pub struct Load<'a> {
    managers: Vec<&'a Node>,
    tasks: [Task; 4],
    writers_per_manager: usize,
    writes: [WriteTracker; MANAGERS],
    /// The number of the latest rotation that was sent, which is also its value.
    round: AtomicUsize,
}

impl<'a> Load<'a> {
    /// Creates the secrets, and starts a reader on every node.
    pub fn prepare(fleet: &Fleet<'a>, reader: &[String], is_long: bool) -> Self {
        let (writers_per_manager, pause) = if is_long { (4, "0.001") } else { (1, "0.05") };
        let Member { node, build, .. } = fleet.members[0];
        for name in ["a", "b"] {
            build.coffer(node, &format!("secret create {name} -"), "0").assert_ok();
        }
        let command = format!(
            "service create -d --name web --mode global --secret a --secret b -e PAUSE={pause} --"
        );
        let reader = reader.iter().map(String::as_str).collect();
        node.coffer(&[words(&command), reader].concat()).assert_ok();
        Self {
            managers: fleet.managers(),
            tasks: fleet.members.each_ref().map(|member| Task::wait_for_reader(&member.supervisor)),
            writers_per_manager,
            writes: Default::default(),
            round: AtomicUsize::new(0),
        }
    }

    /// Writes and rotates until `is_over` is set.
    pub fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        clients: [&'scope Build; 2],
        is_over: &'scope AtomicBool,
    ) {
        for (writes, manager) in self.writes.iter().zip(&self.managers) {
            for _ in 0..self.writers_per_manager {
                scope.spawn(move || writes.keep_writing(manager, is_over));
            }
        }
        scope.spawn(move || self.keep_rotating(clients, is_over));
    }

    /// Rotates with each client through each manager in turn, and checks the previous rotation.
    fn keep_rotating(&self, clients: [&Build; 2], is_over: &AtomicBool) {
        // A rotation whose daemon was killed may or may not be applied.
        let mut acknowledged = 0;
        let mut uncertain = BTreeSet::new();
        while !is_over.load(Ordering::Relaxed) {
            let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
            let client = clients[round % 2];
            let manager = self.managers[round % MANAGERS];

            if let Ok(value) = client.coffer(manager, "secret read a", "").stdout.parse::<usize>() {
                let is_kept = value == acknowledged || uncertain.contains(&value);
                assert!(is_kept, "rotation {acknowledged} is lost: the value is {value}");
            }

            let file = manager.scratch().file("round", round.to_string().as_bytes());
            let command = format!("secret rotate a={0} b={0}", file.display());
            if client.coffer(manager, &command, "").code == Some(0) {
                acknowledged = round;
            } else {
                uncertain.insert(round);
            }
            thread::sleep(ROTATION_PAUSE);
        }

        println!("{} rotations were not acknowledged", uncertain.len());
    }

    /// Waits until every manager has accepted a new write, and every task has read a new value.
    pub fn wait_for_progress(&self) {
        let start = Instant::now();
        let round = self.round.load(Ordering::Relaxed);
        for (index, writes) in self.writes.iter().enumerate() {
            wait_until(&format!("a write through node {index}"), || {
                writes.has_succeeded_since(start)
            });
        }
        for (index, task) in self.tasks.iter().enumerate() {
            wait_until(&format!("a rotation on node {index}"), || task.round() > Some(round));
        }
    }

    /// Asserts that no write was lost, no task was replaced, and no read failed.
    pub fn check(&self, fleet: &Fleet<'_>) {
        for writes in &self.writes {
            writes.check(&self.managers);
        }
        let states = self.managers[0].coffer(&words("service ps --format {{.DesiredState}} web"));
        assert_eq!(states.assert_ok(), "Running\n".repeat(self.tasks.len()));
        for (index, (task, member)) in self.tasks.iter().zip(&fleet.members).enumerate() {
            let (changes, faults) = task.output();
            println!("node {index}: {} values read, {} reads failed", changes.len(), faults.len());
            // Before Linux 6.9, each reload aborts the call that the daemon was serving.
            let can_resend = !member.supervisor.log().contains("cannot resend FUSE requests");
            let allowed = if can_resend { 0 } else { member.reloads };
            let only_aborts = faults.iter().all(|line| line.contains("connection abort"));
            assert!(faults.len() <= allowed && only_aborts, "node {index}: {faults:?}");
        }
        let writes = self.writes.each_ref().map(WriteTracker::total);
        println!("writes by manager: {writes:?}; rotations: {:?}", self.round);
    }
}

/// The process of a reader task.
pub struct Task(Process);

impl Task {
    /// Waits for the reader on a supervisor's node.
    pub fn wait_for_reader(supervisor: &Daemon<'_>) -> Self {
        Self(wait_for("the reader starts", || {
            let readers = processes::find_by_argument(READER_LOG);
            let family = supervisor.process_tree().into_iter().map(|process| process.pid);
            processes::oldest(family.filter(|pid| readers.contains(pid)).collect())
        }))
    }

    /// Returns the number of the latest rotation that the task has read.
    pub fn round(&self) -> Option<usize> {
        self.output().0.last()?.value.parse().ok()
    }

    fn output(&self) -> (Vec<ObservedChange>, Vec<String>) {
        let log = fs::read_to_string(format!("/proc/{}/root{READER_LOG}", self.0.pid));
        assert!(self.0.is_alive(), "a task was stopped");
        // Ignore a line that is still being written.
        parse_reader_output(log.unwrap_or_default().rsplit_once('\n').unwrap_or_default().0)
    }
}
