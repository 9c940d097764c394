//! Injects faults. Each one ends before `inject` returns, and the cluster must recover from it
//! without an operator.

use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_tests::cluster::leader;
use coffer_tests::{faketime, supervisor, wait_until};
use rustix::process::Signal;

use super::cluster::Cluster;
use super::{NODES, STEADY};
use crate::operations::settle::require;
use crate::volumes::compose::link_driver;

const JUMP_SECS: i64 = 400 * 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    KillDaemon,
    /// Replaces the daemon, as `systemctl reload` does.
    Reload,
    Pause,
    Partition,
    /// Sets one clock more than a year forward or back for a while.
    WrongClock,
    Reboot,
    /// Reboots every node except the steady ones, which leaves no majority.
    RebootMajority,
    RebootAll,
}

impl Fault {
    pub const ALL: [Self; 10] = [
        Self::KillDaemon,
        Self::KillDaemon,
        Self::Reload,
        Self::Pause,
        Self::Partition,
        Self::Partition,
        Self::WrongClock,
        Self::Reboot,
        Self::RebootMajority,
        Self::RebootAll,
    ];
}

impl Cluster<'_> {
    /// Chooses a fault's victims, and begins the Compose app's restarts. The other containers do
    /// not survive a reboot, and are removed before one.
    pub fn prepare(&mut self, fault: Fault) -> Vec<usize> {
        let is_fatal = !matches!(fault, Fault::Pause | Fault::Partition | Fault::WrongClock);
        let spares_steady = self.is_steady && is_fatal || fault == Fault::RebootMajority;
        let mut victims: Vec<_> =
            (0..NODES).filter(|index| !spares_steady || !STEADY.contains(index)).collect();
        if !matches!(fault, Fault::RebootMajority | Fault::RebootAll) {
            let leader = leader(&self.nodes.iter().collect::<Vec<_>>());
            let random_victim = self.pick(victims.clone());
            let hits_leader = self.random.next_bool() && victims.contains(&leader);
            victims = vec![if hits_leader { leader } else { random_victim }];
            self.journal.log(&format!("the leader is {leader}"));
        }

        let is_reboot = matches!(fault, Fault::Reboot | Fault::RebootMajority | Fault::RebootAll);
        let rebooting = if is_reboot { &victims[..] } else { &[] };
        rebooting.iter().for_each(|index| self.remove_container(*index));
        self.begin_app_restarts(rebooting);

        // Docker may begin to shut down while `cofferd` still runs.
        for index in rebooting {
            if *index < self.engines.len() && self.random.next_bool() {
                self.journal.log(&format!("Docker on {index} stops first"));
                self.engines[*index].signal(Signal::TERM);
            }
        }
        victims
    }

    pub fn inject(&mut self, fault: Fault, victims: &[usize]) {
        self.journal.count("fault", &format!("{fault:?}"));
        self.journal.log(&format!("fault: {fault:?} {victims:?}"));

        let victim = victims[0];
        let daemon = supervisor::wait_for_daemon(&self.nodes[victim]);
        match fault {
            Fault::KillDaemon => daemon.signal(Signal::KILL).unwrap(),
            Fault::Reload => {
                self.supervisors[victim].as_ref().unwrap().signal(Signal::HUP);
                wait_until("the old daemon exits", || !daemon.is_alive());
            }
            Fault::Pause => {
                daemon.suspend();
                self.pause(5_000);
                daemon.signal(Signal::CONT).unwrap();
            }
            Fault::Partition => {
                self.hosts.set_disconnected(victim, true);
                self.check_majority_serves();
                self.pause(20_000);
                self.hosts.set_disconnected(victim, false);
            }
            Fault::WrongClock => {
                let offset_secs = if self.random.next_bool() { JUMP_SECS } else { -JUMP_SECS };
                self.journal.log(&format!("the clock jumps by {offset_secs:+} s"));
                faketime::step(&self.nodes[victim], offset_secs);
                // The fault has to outlast the managers' polling of each other's clocks.
                thread::sleep(Duration::from_secs(4));
                self.check_majority_serves();
                self.pause(12_000);
                faketime::step(&self.nodes[victim], 0);
            }
            Fault::Reboot | Fault::RebootMajority | Fault::RebootAll => self.reboot(victims),
        }

        self.journal.log("the fault is over");
    }

    /// Sleeps for a random time of less than `millis_max` milliseconds.
    pub fn pause(&mut self, millis_max: usize) {
        thread::sleep(Duration::from_millis(self.random.below(millis_max).try_into().unwrap()));
    }

    fn reboot(&mut self, victims: &[usize]) {
        self.power_off(victims);
        for index in victims {
            if let Some(engine) = self.engines.get_mut(*index) {
                engine.shut_down();
            }
        }

        if victims.len() == 1 {
            self.check_majority_serves();
        }
        if victims.len() < NODES {
            self.pause(10_000);
        }

        let mut order = victims.to_vec();
        order.rotate_left(self.random.below(victims.len()));
        for index in order {
            fs::remove_dir_all(self.nodes[index].run_dir()).unwrap();
            self.power_on(index);

            // As in the packaged unit, Docker starts after `cofferd`, which may still be locked.
            if let Some(engine) = self.engines.get_mut(index) {
                engine.boot(&link_driver(&self.nodes[index]));
            }
        }
    }

    fn check_majority_serves(&mut self) {
        let start = Instant::now();
        self.wait("the majority accepts writes during the fault", || {
            require(self.clients.writes.has_succeeded_since(start), "no write was acknowledged")
        });
        self.journal.measure("write during a fault", start.elapsed());
    }
}
