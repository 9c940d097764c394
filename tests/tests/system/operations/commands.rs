//! The operator's commands. The operator does not pause between commands, but follows the
//! documented rules: a disk is destroyed only after a command has reported that the cluster no
//! longer needs it.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use coffer_tests::Run;

use super::Cluster;
use super::machine::{Machine, Vote};

/// The time after which a command is interrupted. A command this slow is usually waiting for a node
/// that is down.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a root rotation, which waits 30 s for a node that is down.
const ROOT_ROTATION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    JoinManager,
    JoinWorker,
    Promote,
    Demote,
    /// Demotes a manager, and wipes its disk as soon as the command succeeds.
    Retire,
    Remove,
    Leave,
    ForceLeave,
    Renew,
    RotateRoot,
    RotateCompromisedRoot,
    RotateDataKey,
    LockOn,
    LockOff,
    RotateUnlockKey,
    Move,
}

impl Operation {
    const WEIGHTS: [(Self, usize); 16] = [
        (Self::JoinManager, 10),
        (Self::JoinWorker, 8),
        (Self::Promote, 14),
        (Self::Demote, 8),
        (Self::Retire, 2),
        (Self::Remove, 2),
        (Self::Leave, 2),
        (Self::ForceLeave, 2),
        (Self::Renew, 6),
        (Self::RotateRoot, 4),
        (Self::RotateCompromisedRoot, 1),
        (Self::RotateDataKey, 4),
        (Self::LockOn, 3),
        (Self::LockOff, 3),
        (Self::RotateUnlockKey, 2),
        (Self::Move, 4),
    ];

    /// The operations that may be run while a manager is kept offline.
    pub const CHANGES: [Self; 10] = [
        Self::Promote,
        Self::Demote,
        Self::Demote,
        Self::Renew,
        Self::Renew,
        Self::RotateRoot,
        Self::RotateDataKey,
        Self::RotateDataKey,
        Self::LockOn,
        Self::RotateUnlockKey,
    ];
}

/// A command that is about to run.
struct Plan {
    operation: Operation,
    /// The machine that runs the command.
    runner: usize,
    /// The machine that the command affects.
    target: usize,
    line: String,
}

impl Cluster<'_> {
    pub(super) fn run_random_command(&mut self, has_fault: bool) {
        let weighted =
            Operation::WEIGHTS.iter().flat_map(|(operation, weight)| vec![*operation; *weight]);
        let weighted: Vec<_> = weighted.collect();
        let plan = loop {
            if self.count(|machine| machine.is_running() && machine.vote != Vote::No) == 0 {
                self.start_all();
            }
            let operation = weighted[self.random.below(weighted.len())];
            if let Some(plan) = self.plan(operation) {
                break plan;
            }
        };

        if plan.operation == Operation::Move {
            return self.move_machine(plan.target);
        }

        let is_interrupted = self.random.below(8) == 0;
        self.execute(&plan, |cluster| {
            if has_fault || is_interrupted {
                cluster.pause(400);
            }
            if has_fault && cluster.episode.is_leaving {
                cluster.reset_connections(plan.target);
            } else if has_fault {
                cluster.inject_fault();
            }
            if is_interrupted { Duration::ZERO } else { TIMEOUT }
        });
    }

    /// Runs an operation without injecting faults. Does nothing if no machine is eligible for the
    /// operation.
    pub(super) fn run_to_completion(&mut self, operation: Operation) {
        // The short CI run has no time to wait for a root rotation.
        let is_slow = operation == Operation::RotateRoot && self.journal.total("command") > 50;
        if let Some(plan) = self.plan(operation) {
            self.execute(&plan, |_| if is_slow { ROOT_ROTATION_TIMEOUT } else { TIMEOUT });
        }
    }

    /// Chooses the machines for an operation. Returns `None` if the operation is not possible in
    /// the cluster's current state.
    fn plan(&mut self, operation: Operation) -> Option<Plan> {
        let manager = self.pick(|machine| machine.is_running() && machine.vote != Vote::No)?;
        let target = self.pick_target(operation)?;
        let id = self.machines[target].id.clone().unwrap_or_default();

        let (runner, line) = match operation {
            Operation::JoinManager => (target, self.join_line(manager, "manager")?),
            Operation::JoinWorker => (target, self.join_line(manager, "worker")?),
            Operation::Promote => (manager, format!("node promote {id}")),
            Operation::Demote | Operation::Retire => (manager, format!("node demote {id}")),
            Operation::Remove => (manager, format!("node rm --force {id}")),
            Operation::Leave => (target, "cluster leave".to_owned()),
            Operation::ForceLeave => (target, "cluster leave --force".to_owned()),
            Operation::Renew => (manager, format!("node renew {id}")),
            Operation::RotateRoot => (manager, "cluster ca --rotate".to_owned()),
            Operation::RotateCompromisedRoot => {
                (manager, "cluster ca --rotate --compromised".to_owned())
            }
            Operation::RotateDataKey => (manager, "cluster rotate-keys".to_owned()),
            Operation::LockOn => (manager, "cluster update --autolock=true".to_owned()),
            Operation::LockOff => (manager, "cluster update --autolock=false".to_owned()),
            Operation::RotateUnlockKey => (manager, "cluster unlock-key --rotate".to_owned()),
            Operation::Move => (target, String::new()),
        };
        Some(Plan { operation, runner, target, line })
    }

    fn pick_target(&mut self, operation: Operation) -> Option<usize> {
        let is_member = |machine: &Machine| machine.id.is_some();
        let voters = self.count(|machine| machine.vote == Vote::Yes);
        match operation {
            Operation::JoinManager | Operation::JoinWorker => {
                self.pick(|machine| machine.is_running() && machine.id.is_none())
            }
            Operation::Promote => {
                self.pick(|machine| is_member(machine) && machine.vote != Vote::Yes)
            }
            Operation::Demote => {
                self.pick(|machine| is_member(machine) && machine.vote != Vote::No)
            }
            Operation::Retire => {
                self.pick(|machine| is_member(machine) && machine.vote == Vote::Yes)
            }
            Operation::Leave => self.pick(|machine| is_member(machine) && machine.is_running()),
            // Without another voter, or without a majority, this would destroy the cluster.
            Operation::ForceLeave
                if voters < 2 || self.count(|machine| !machine.is_running()) > 0 =>
            {
                None
            }
            Operation::ForceLeave => {
                self.pick(|machine| is_member(machine) && machine.vote == Vote::Yes)
            }
            // Nodes need --manager-addr once all the managers that they know have moved.
            Operation::Move if self.episode.has_moved => None,
            Operation::Move => self.pick(|machine| voters > 2 || machine.vote == Vote::No),
            Operation::Remove
            | Operation::Renew
            | Operation::RotateRoot
            | Operation::RotateCompromisedRoot
            | Operation::RotateDataKey
            | Operation::LockOn
            | Operation::LockOff
            | Operation::RotateUnlockKey => self.pick(is_member),
        }
    }

    fn join_line(&self, manager: usize, role: &str) -> Option<String> {
        let manager = &self.machines[manager];
        let run = manager.spawn(&["cluster", "join-token", "-q", role]).finish(TIMEOUT);
        let token = (run.code == Some(0)).then(|| run.stdout.trim())?;
        Some(format!("cluster join --token {token} {}", manager.address))
    }

    /// Runs a command. `meanwhile` runs concurrently, and returns how much longer to wait for the
    /// command.
    fn execute(&mut self, plan: &Plan, meanwhile: impl FnOnce(&mut Self) -> Duration) {
        let Plan { operation, runner, target, .. } = *plan;
        if operation == Operation::ForceLeave {
            self.check_majority_serves();
        }

        let vote = self.machines[target].vote;
        self.assume_any_outcome(plan);
        self.journal.log(&format!("command on {runner}: {operation:?} ({target})"));

        let stdout = if matches!(operation, Operation::LockOn | Operation::RotateUnlockKey) {
            File::options().append(true).open(&self.printed_keys).unwrap().into()
        } else {
            Stdio::piped()
        };
        let call =
            self.machines[runner].spawn_into(&plan.line.split(' ').collect::<Vec<_>>(), stdout);
        let timeout = meanwhile(self);
        let run = call.finish(timeout);

        let outcome = match run.code {
            Some(0) => "succeeded",
            Some(_) => "failed",
            None => "interrupted",
        };
        self.journal.count("command", &format!("{operation:?} {outcome}"));
        let error = run.stderr.lines().last().unwrap_or_default();
        self.journal.log(&format!("{operation:?} {outcome} {error}"));

        // Trust the result only if no earlier command could still take effect after this one.
        if run.code == Some(0) && vote != Vote::Unknown && !self.episode.has_compromised_root {
            self.learn_from_success(plan, &run);
        }
    }

    /// Marks the state that the command could change as unknown in the operator's view of the
    /// cluster.
    fn assume_any_outcome(&mut self, plan: &Plan) {
        let machine = &mut self.machines[plan.target];
        match plan.operation {
            Operation::JoinManager | Operation::Promote | Operation::Demote | Operation::Retire => {
                machine.vote = Vote::Unknown;
            }
            Operation::Leave if machine.vote != Vote::Yes => machine.id = None,
            Operation::ForceLeave => {
                (machine.id, machine.vote) = (None, Vote::Unknown);
                self.episode.is_leaving = true;
            }
            // This rotation demotes any manager that is down.
            Operation::RotateCompromisedRoot => {
                self.episode.has_compromised_root = true;
                let voters = self.machines.iter_mut().filter(|machine| machine.vote == Vote::Yes);
                voters.for_each(|machine| machine.vote = Vote::Unknown);
            }
            _ => {}
        }
    }

    fn learn_from_success(&mut self, plan: &Plan, run: &Run) {
        let machine = &mut self.machines[plan.target];
        match plan.operation {
            Operation::JoinManager | Operation::JoinWorker if run.stdout.contains("joined a") => {
                let status = machine.is_running().then(|| machine.status()).flatten();
                let id = status.map(|status| coffer_tests::cluster::text(&status, "NodeID"));
                machine.id = id.filter(|id| !id.is_empty());
            }
            Operation::Promote => machine.vote = Vote::Yes,
            Operation::Demote => machine.vote = Vote::No,
            Operation::Retire => {
                machine.vote = Vote::No;
                machine.wipe();
                self.journal.log(&format!("wipe {}", plan.target));
                self.start(plan.target);
            }
            _ => {}
        }
    }

    fn move_machine(&mut self, index: usize) {
        self.episode.has_moved = true;
        self.machines[index].terminate();
        self.machines[index].address = coffer_tests::node::unique_address();
        self.journal.count("command", "Move succeeded");
        self.journal.log(&format!("command: move {index} to {}", self.machines[index].address));
        self.start(index);
    }
}
