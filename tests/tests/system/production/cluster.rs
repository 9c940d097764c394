//! The five nodes, each on its own host with a supervisor and an unlock command.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_tests::cluster::{id, join, status, text, token};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::engine::Engine;
use coffer_tests::hosts::Hosts;
use coffer_tests::wait::{WAIT_TIMEOUT, wait_until_none};
use coffer_tests::{Daemon, Node, binaries, supervisor};
use rustix::process::Signal;

use super::clients::Clients;
use super::{APP_MANAGER, MANAGER, NODES};
use crate::access::people::words;
use crate::operations::journal::Journal;
use crate::operations::settle::{list, require};
use crate::unattended::unlock::{WORKS, set_command};

const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Warnings that are allowed to persist. Units hold old versions until they next load their
/// credentials.
const LASTING_WARNINGS: [&str; 2] = ["former manager", "old versions are still in use"];

pub struct Cluster<'a> {
    pub hosts: &'a Hosts,
    /// The Docker Engines of the first nodes.
    pub engines: &'a mut [Engine],
    pub nodes: &'a [Node],
    pub clients: &'a Clients,
    pub supervisors: [Option<Daemon<'a>>; NODES],
    pub ids: Vec<String>,
    pub managers: Vec<usize>,
    /// Whether the early phase is over.
    pub is_steady: bool,
    /// The expiry of the certificate that a unit last loaded.
    pub certificate_expiry_secs: u64,
    /// The number in the Compose app's current password.
    pub password: u64,
    pub random: SeededRng,
    pub journal: Journal,
}

impl<'a> Cluster<'a> {
    /// Forms a cluster of two workers and three managers, with autolock on.
    pub fn form(
        hosts: &'a Hosts,
        engines: &'a mut [Engine],
        nodes: &'a [Node],
        clients: &'a Clients,
        seed: u64,
    ) -> Self {
        let mut cluster = Self {
            hosts,
            engines,
            nodes,
            clients,
            supervisors: Default::default(),
            ids: Vec::new(),
            managers: vec![APP_MANAGER, MANAGER, 3],
            is_steady: false,
            certificate_expiry_secs: 0,
            password: 0,
            random: SeededRng::new(seed),
            journal: Journal::new(seed),
        };

        (0..NODES).for_each(|index| cluster.power_on(index));
        let first = cluster.manager();
        query(first, "cluster init --autolock").unwrap();

        for index in (0..NODES).filter(|index| *index != MANAGER) {
            let role = if cluster.managers.contains(&index) { "manager" } else { "worker" };
            let run = join(&nodes[index], first, &token(first, role));
            // On a busy machine, the join may time out and finish in the background.
            assert!(run.code == Some(0) || run.stderr.contains("in the background"), "{run:?}");
        }

        cluster.check_nodes();
        cluster.ids = nodes.iter().map(id).collect();
        cluster.journal.log(&format!("nodes {:?}", cluster.ids));
        cluster
    }

    /// Returns the node that is always a manager.
    pub fn manager(&self) -> &'a Node {
        &self.nodes[MANAGER]
    }

    pub fn manager_nodes(&self) -> Vec<&'a Node> {
        self.managers.iter().map(|index| &self.nodes[*index]).collect()
    }

    pub fn power_on(&mut self, index: usize) {
        let node = &self.nodes[index];
        let mut command = node.supervisor();
        command.env("COFFERD_UNLOCK_COMMAND", set_command(node, WORKS));
        command.env("COFFERD_UNLOCK_TEST_INTERVAL", "1m");
        let scripts = binaries::source_tree().join("tests/tests/system/production");
        command.env("PATH", format!("{}:{}", scripts.display(), std::env::var("PATH").unwrap()));
        self.supervisors[index] = Some(Daemon::start(node, command));
    }

    /// Kills the supervisor, the daemon and the tasks of each of these nodes.
    pub fn power_off(&mut self, victims: &[usize]) {
        let running = victims.iter().filter_map(|index| self.supervisors[*index].as_ref());
        let processes: Vec<_> = running.flat_map(Daemon::process_tree).collect();
        for process in &processes {
            process.signal(Signal::KILL).ok();
        }
        // A daemon holds the lock on its directory until all its threads have exited.
        wait_until_none("the killed processes", || {
            processes.iter().filter(|process| process.is_alive()).collect()
        });
        for index in victims {
            supervisor::kill_orphan(&self.nodes[*index]);
            self.supervisors[*index] = None;
        }
    }

    /// Polls until `check` succeeds. Panics with its last error and the cluster's state on timeout.
    #[track_caller]
    pub fn wait<T>(&self, description: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
        let start = Instant::now();
        loop {
            let reason = match check() {
                Ok(value) => return value,
                Err(reason) => reason,
            };
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "stuck: {description}: {reason}\n{}",
                self.describe()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until every node is healthy in its assigned role.
    pub fn check_nodes(&self) {
        (0..NODES).for_each(|index| self.wait(&format!("node {index}"), || self.check_node(index)));
    }

    fn check_node(&self, index: usize) -> Result<(), String> {
        let status = status(&self.nodes[index]).ok_or("no status")?;
        for warning in list(&status, "Warnings").iter().map(|warning| text(warning, "Text")) {
            require(LASTING_WARNINGS.iter().any(|part| warning.contains(part)), &warning)?;
        }
        require(status["Healthy"] == true, "not healthy")?;
        if !self.managers.contains(&index) {
            return require(status["ConnectedManager"].is_string(), "not a worker");
        }
        let voters = list(&status, "Managers").iter().filter(|manager| manager["Voter"] == true);
        require(voters.count() == self.managers.len(), "wrong number of voters")?;
        require(status["Autolock"] == true, "autolock is off")
    }

    fn describe(&self) -> String {
        let lines = ["node ls", "service ps web batch rotator", "volume ps", "cert ca"];
        let lines = lines.into_iter().chain(["cert ps web", "secret inspect --pretty db"]);
        let calls =
            (0..NODES).map(|index| (index, "status")).chain(lines.map(|line| (MANAGER, line)));
        let outputs = calls.map(|(index, line)| {
            let run = self.nodes[index].coffer(&words(line));
            format!("--- {line} on {index}\n{}{}", run.stdout, run.stderr)
        });
        outputs.collect::<Vec<_>>().concat()
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        println!("{}{}", self.journal.summary(), self.clients.summary());
        if !thread::panicking() {
            return;
        }
        (0..NODES).for_each(|index| self.remove_container(index));
        self.remove_app();
        let name = format!("coffer-production-{}", coffer_tests::scratch::random_name());
        let dir = coffer_tests::scratch::failures_dir().join(name);
        for (index, node) in self.nodes.iter().enumerate() {
            let node_dir = dir.join(index.to_string());
            fs::create_dir_all(&node_dir).ok();
            if let Some(engine) = self.engines.get(index) {
                fs::write(node_dir.join("dockerd.err"), engine.log()).ok();
            }
            // Move the log, because a dropped `Daemon` would print all of it.
            fs::rename(node.scratch().path("cofferd.err"), node_dir.join("cofferd.err")).ok();
            self.power_off(&[index]);
            Command::new("cp").arg("-a").arg(node.state_dir()).arg(node_dir).status().ok();
        }
        println!("the logs and disks of all nodes are in {}", dir.display());
    }
}

/// Runs `coffer`, and returns its output or its error.
pub fn query(node: &Node, line: &str) -> Result<String, String> {
    let run = node.coffer(&words(line));
    require(run.code == Some(0), &format!("{line}: {}", run.stderr))?;
    Ok(run.stdout.trim().to_owned())
}
