//! The faults injected between and during commands. None of them damages a disk, so the cluster
//! must survive them all.

use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::Cluster;
use super::commands::Operation;
use super::machine::{Machine, Vote};

impl Cluster<'_> {
    pub(super) fn inject_fault(&mut self) {
        self.machines.iter_mut().for_each(Machine::assert_not_exited);
        let manager = self.pick(|machine| machine.is_running() && machine.vote != Vote::No);
        let fallback = self.pick(Machine::is_running);
        let Some(victim) = manager.filter(|_| self.random.next_bool()).or(fallback) else {
            return self.start_all();
        };

        match self.random.below(20) {
            0..5 => {
                self.record_fault("kill -9", victim);
                self.machines[victim].kill();
            }
            5..8 => {
                self.record_fault("SIGTERM", victim);
                self.machines[victim].terminate();
            }
            8..11 => {
                self.record_fault("SIGSTOP", victim);
                self.machines[victim].freeze();
                self.pause(1_500);
            }
            11..16 => self.reset_connections(victim),
            16..18 => {
                self.kill_all(victim);
                self.start_all();
            }
            _ => return self.lose_majority(victim),
        }

        // Leave a third of the affected nodes down until they are needed for a majority.
        if self.random.below(3) > 0 || !self.has_majority() {
            self.start(victim);
        }
    }

    pub(super) fn reset_connections(&mut self, victim: usize) {
        self.record_fault("connection reset", victim);
        self.machines[victim].reset_connections();
    }

    /// Keeps one manager offline while the cluster is changed and all other nodes are stopped. That
    /// manager is then the first to restart.
    pub(super) fn keep_manager_offline_during_change(&mut self) {
        if self.count(|machine| machine.vote == Vote::Yes) < 3 {
            return;
        }
        let victim = self.pick(|machine| machine.vote == Vote::Yes).unwrap();
        self.record_fault("off through a change", victim);
        self.machines[victim].kill();
        self.check_majority_serves();
        for _ in 0..=self.random.below(2) {
            let operation = Operation::CHANGES[self.random.below(Operation::CHANGES.len())];
            self.run_to_completion(operation);
        }
        self.kill_all(victim);
        self.start(victim);
        self.pause(1_000);
        self.check_majority_serves();
    }

    /// Sleeps for a random duration of less than `millis_max` milliseconds. Short durations are
    /// more likely.
    pub(super) fn pause(&mut self, millis_max: usize) {
        let millis = self.random.below(millis_max) >> self.random.below(4);
        thread::sleep(Duration::from_millis(millis.try_into().unwrap()));
    }

    fn kill_all(&mut self, victim: usize) {
        self.record_fault("kill everything", victim);
        self.machines.iter().for_each(|machine| machine.signal(Signal::KILL));
        self.machines.iter_mut().for_each(Machine::kill);
    }

    /// Kills managers other than `survivor` until no majority is left, and checks `status`.
    fn lose_majority(&mut self, survivor: usize) {
        self.record_fault("majority lost", survivor);
        let managers = self.shuffled(|machine| machine.is_running() && machine.vote != Vote::No);
        for index in managers.into_iter().filter(|index| *index != survivor) {
            if !self.lacks_majority() {
                self.journal.log(&format!("kill {index}"));
                self.machines[index].kill();
            }
        }
        self.check_status_without_majority();
        self.check_majority_serves();
    }

    pub(super) fn record_fault(&mut self, name: &str, victim: usize) {
        self.journal.count("fault", name);
        self.journal.log(&format!("fault: {name} ({victim})"));
    }
}
