//! Injects faults. Each one ends before `inject` returns, and the cluster must recover from it
//! without an operator.

use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_tests::cluster::leader;
use coffer_tests::{supervisor, wait_until};
use rustix::process::Signal;

use super::cluster::Cluster;
use super::{NODES, STEADY};
use crate::operations::settle::require;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    KillDaemon,
    /// Replaces the daemon, as `systemctl reload` does.
    Reload,
    Pause,
    Partition,
    Reboot,
    /// Reboots every node except the steady ones, which leaves no majority.
    RebootMajority,
    RebootAll,
}

impl Fault {
    pub const ALL: [Self; 9] = [
        Self::KillDaemon,
        Self::KillDaemon,
        Self::Reload,
        Self::Pause,
        Self::Partition,
        Self::Partition,
        Self::Reboot,
        Self::RebootMajority,
        Self::RebootAll,
    ];
}

impl Cluster<'_> {
    /// Chooses a fault's victims, and removes the containers of those that will reboot.
    pub fn prepare(&mut self, fault: Fault) -> Vec<usize> {
        let is_fatal = !matches!(fault, Fault::Pause | Fault::Partition);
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
        if matches!(fault, Fault::Reboot | Fault::RebootMajority | Fault::RebootAll) {
            victims.iter().for_each(|index| self.remove_container(*index));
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
