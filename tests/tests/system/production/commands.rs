//! The operator's commands. Each overlaps with a fault, and is retried if it fails.

use std::process::Stdio;

use coffer_tests::wait::WAIT_TIMEOUT;

use super::cluster::{Cluster, query};
use super::faults::Fault;
use super::{NODES, STEADY};
use crate::access::people::words;
use crate::operations::machine::Call;
use crate::operations::settle::require;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Promotes a worker if there are three managers, and otherwise demotes a manager.
    ChangeRole,
    Drain,
    RenewNode,
    RotateDataKey,
    RotateUnlockKey,
    RotateNodeRoot,
    RotateWorkloadCa,
    RenewCertificates,
    UpdateService,
}

impl Operation {
    pub const ALL: [Self; 10] = [
        Self::ChangeRole,
        Self::ChangeRole,
        Self::Drain,
        Self::RenewNode,
        Self::RotateDataKey,
        Self::RotateUnlockKey,
        Self::RotateNodeRoot,
        Self::RotateWorkloadCa,
        Self::RenewCertificates,
        Self::UpdateService,
    ];
}

impl Cluster<'_> {
    /// Runs a command during a fault, and checks that everything makes progress afterward.
    pub fn run_step(&mut self, operation: Operation, fault: Fault) {
        let runner = self.pick(self.managers.clone());
        let target = self.random.below(NODES);
        let line = self.plan(operation, target);
        let id = self.ids[target].clone();
        let victims = self.prepare(fault);

        if operation == Operation::Drain {
            // A drained node empties its volumes, so an operator stops their containers first.
            self.remove_container(target);
        }

        self.journal.count("command", &format!("{operation:?}"));
        self.journal.log(&format!("command on {runner}: {line}"));
        let call = self.spawn(runner, &line);
        self.pause(600);
        self.inject(fault, &victims);

        if let Err(error) = finish(call) {
            self.journal.count("repeated", &format!("{operation:?}"));
            self.journal.log(&format!("repeating the command after: {error}"));
            self.wait(&line, || finish(self.spawn(super::MANAGER, &line)));
        }

        if operation == Operation::Drain {
            self.finish_drain(&id);
        }
        self.check_progress();
        if operation == Operation::ChangeRole {
            self.clients.connect(&self.manager_nodes());
        }
    }

    pub fn pick(&mut self, candidates: impl IntoIterator<Item = usize>) -> usize {
        let candidates: Vec<_> = candidates.into_iter().collect();
        candidates[self.random.below(candidates.len())]
    }

    fn plan(&mut self, operation: Operation, target: usize) -> String {
        let id = &self.ids[target];
        match operation {
            Operation::ChangeRole => self.plan_role_change(),
            Operation::Drain => format!("node update --availability drain {id}"),
            Operation::RenewNode => format!("node renew {id}"),
            Operation::RotateDataKey => "cluster rotate-keys".into(),
            Operation::RotateUnlockKey => "cluster unlock-key --rotate".into(),
            Operation::RotateNodeRoot => "cluster ca --rotate".into(),
            // A new root replaces all certificates, so none would get old enough to renew itself.
            Operation::RotateWorkloadCa if self.is_steady => "cert ca rotate".into(),
            Operation::RotateWorkloadCa => "cert ca rotate --root -d".into(),
            Operation::RenewCertificates => "cert renew web".into(),
            Operation::UpdateService => "service update --force -d web".into(),
        }
    }

    fn plan_role_change(&mut self) -> String {
        let mut candidates = (0..NODES).filter(|index| !STEADY.contains(index));
        if let Some(worker) = candidates.find(|index| !self.managers.contains(index)) {
            self.managers.push(worker);
            return format!("node promote {}", self.ids[worker]);
        }
        let manager = self.pick((0..NODES).filter(|index| !STEADY.contains(index)));
        self.managers.retain(|index| *index != manager);
        format!("node demote {}", self.ids[manager])
    }

    fn finish_drain(&self, id: &str) {
        self.wait("the drained node stops its tasks", || {
            let line = format!("node ps {id} --format {{{{.Name}}}}:{{{{.CurrentState}}}}");
            let tasks = query(self.manager(), &line)?;
            let is_running = |task: &str| {
                task.contains(":Running")
                    && !["shop", "app", "store"].iter().any(|volume| task.starts_with(volume))
            };
            require(!tasks.lines().any(is_running), &tasks)
        });
        let line = format!("node update --availability active {id}");
        self.wait(&line, || query(self.manager(), &line));
    }

    fn spawn(&self, runner: usize, line: &str) -> Call {
        let mut command = self.nodes[runner].coffer_command(&words(line));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Call(command.spawn().unwrap())
    }
}

fn finish(call: Call) -> Result<(), String> {
    let run = call.finish(WAIT_TIMEOUT);
    assert!(run.code.is_some(), "the command hangs after the fault is over: {}", run.stderr);
    // An earlier attempt whose response was lost may have started the rotation.
    require(run.code == Some(0) || run.stderr.contains("already in progress"), run.stderr.trim())
}
