//! The two builds, and the supervised nodes that switch between them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fmt, fs, thread};

use coffer_core::limits::MANAGER_SILENT_MS;
use coffer_tests::{Daemon, Node, Run, Scratch, cluster, supervisor};
use coffer_tests::{wait_for, wait_until, wait_until_none};
use rustix::process::Signal;

use crate::access::people::words;

/// The number of managers, which are the first nodes.
pub const MANAGERS: usize = 3;
/// The index of the worker.
pub const WORKER: usize = MANAGERS;
/// Long enough for an election, but too short for the manager to count as down.
const SUSPENSION: Duration = Duration::from_millis(MANAGER_SILENT_MS / 2);

/// A client and a daemon. The daemon is a private copy, so its inode identifies the build even if
/// both builds have the same version number.
pub struct Build {
    name: &'static str,
    version: String,
    client: PathBuf,
    scratch: Scratch,
}

impl Build {
    pub fn copy(name: &'static str, programs: &Path) -> Self {
        let scratch = Scratch::new();
        let daemon = programs.join("cofferd");
        Run::execute(Command::new("install").arg(&daemon).arg(scratch.dir()), b"").assert_ok();
        let version = Run::execute(Command::new(daemon).arg("--version"), b"").assert_ok_trimmed();
        let version = words(&version)[1].to_owned();
        Self { name, version, client: programs.join("coffer"), scratch }
    }

    pub fn cofferd(&self) -> PathBuf {
        self.scratch.path("cofferd")
    }

    /// Runs this build's client on a node.
    pub fn coffer(&self, node: &Node, line: &str, input: &str) -> Run {
        Run::execute(&mut node.coffer_at(&self.client, &words(line)), input.as_bytes())
    }

    /// Gives a new node its own installation of this build.
    pub fn provision(&self, node: Node) -> Node {
        let program = self.install(&node);
        node.with_program(program, &[])
    }

    /// Replaces a node's `cofferd` as `install` does, but uses a hard link to avoid copying.
    fn install(&self, node: &Node) -> PathBuf {
        let program = node.scratch().path("cofferd");
        fs::remove_file(&program).ok();
        fs::hard_link(self.cofferd(), &program).unwrap();
        program
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} build ({})", self.name, self.version)
    }
}

/// A node and the build that is installed on it.
pub struct Member<'a> {
    pub node: &'a Node,
    pub supervisor: Daemon<'a>,
    pub build: &'a Build,
    pub reloads: usize,
}

/// The managers and the worker.
pub struct Fleet<'a> {
    pub members: [Member<'a>; 4],
}

impl<'a> Fleet<'a> {
    /// Forms a cluster from nodes that `build` has provisioned.
    pub fn form(nodes: &'a [Node; 4], build: &'a Build) -> Self {
        let members = nodes.each_ref().map(|node| Member {
            node,
            supervisor: Daemon::start(node, node.supervisor()),
            build,
            reloads: 0,
        });

        let first = &nodes[0];
        build.coffer(first, "cluster init", "").assert_ok();
        for (node, role) in nodes[1..].iter().zip(["manager", "manager", "worker"]) {
            let token = cluster::token(first, role);
            let address = first.address().unwrap();
            let joined = build.coffer(node, &format!("cluster join --token {token} {address}"), "");
            // On a busy machine, the join may time out and finish in the background.
            if !joined.stderr.contains("Timeout was reached before node joined.") {
                joined.assert_success();
            }
        }
        wait_until("all managers are voters", || cluster::voters(first) == MANAGERS);

        let fleet = Self { members };
        (0..nodes.len()).for_each(|index| fleet.wait_healthy(index));
        fleet.rotate_data_key();
        fleet
    }

    pub fn managers(&self) -> Vec<&'a Node> {
        self.members[..MANAGERS].iter().map(|member| member.node).collect()
    }

    /// Returns whether the kernel reports `build` as the executable of a node's daemon.
    pub fn runs(&self, index: usize, build: &Build) -> bool {
        let pid = supervisor::wait_for_daemon(self.members[index].node).pid;
        let running = fs::metadata(format!("/proc/{pid}/exe")).unwrap();
        running.ino() == fs::metadata(build.cofferd()).unwrap().ino()
    }

    /// Installs a build, sends `SIGHUP` as `systemctl reload` does, and waits for a healthy
    /// cluster.
    pub fn reload(&mut self, index: usize, build: &'a Build) {
        let member = &mut self.members[index];
        let start = Instant::now();
        let before = supervisor::wait_for_daemon(member.node);
        build.install(member.node);
        member.supervisor.signal(Signal::HUP);
        member.build = build;
        member.reloads += 1;
        wait_until("the daemon exits", || !before.is_alive());
        self.wait_healthy(index);
        println!("node {index} is healthy with {build} after {:.1?}", start.elapsed());
    }

    /// Waits until a node reports no problem, and the cluster lists it with the installed version.
    fn wait_healthy(&self, index: usize) {
        let Member { node, build, .. } = self.members[index];
        wait_until_none("problems in coffer status", || {
            let status = build.coffer(node, "status", "");
            (status.code != Some(0)).then_some(status).into_iter().collect()
        });
        assert!(self.runs(index, build), "node {index} should run {build}");
        let expected = format!("{}:Ready:{}", cluster::id(node), build.version);
        wait_until(&format!("node ls shows {expected}"), || {
            let command = "node ls --format {{.ID}}:{{.Status}}:{{.EngineVersion}}";
            build
                .coffer(self.members[0].node, command, "")
                .stdout
                .lines()
                .any(|line| line == expected)
        });
    }

    /// Returns a leader that runs `build`. At least two managers must be running that build. If the
    /// leader is not one of them, it is suspended briefly to force an election.
    pub fn elect(&self, build: &Build) -> usize {
        wait_for(&format!("a leader with {build}"), || {
            let managers = self.managers();
            let leader = cluster::leader(&managers);
            if self.runs(leader, build) {
                return Some(leader);
            }
            let daemon = supervisor::wait_for_daemon(managers[leader]);
            daemon.suspend();
            thread::sleep(SUSPENSION);
            daemon.signal(Signal::CONT).unwrap();
            None
        })
    }

    /// Suspends a follower until the leader lists it as down, as a slow reload would.
    pub fn stall_follower(&self) {
        let managers = self.managers();
        let leader = cluster::leader(&managers);
        let index = (leader + 1) % MANAGERS;
        let down_line = format!("{}:Down", cluster::id(managers[index]));
        let daemon = supervisor::wait_for_daemon(managers[index]);
        daemon.suspend();
        wait_until("the follower is down", || {
            let args = words("node ls --format {{.ID}}:{{.Status}}");
            managers[leader].coffer(&args).stdout.contains(&down_line)
        });
        daemon.signal(Signal::CONT).unwrap();
        self.wait_healthy(index);
    }

    /// Rotates the data key. Each manager receives the keyring, and writes a snapshot before it
    /// drops the previous key, so the next daemon on that node has a snapshot to read.
    pub fn rotate_data_key(&self) {
        let Member { node, build, .. } = self.members[0];
        let before = wait_for("the data key's status", || cluster::keys(node)).epoch;
        build.coffer(node, "cluster rotate-keys", "").assert_success();
        cluster::wait_for_newer_key(&self.managers(), before);
    }

    /// Stops all nodes, and asserts that no supervisor concealed a crash by restarting its daemon.
    pub fn stop(self) {
        for Member { supervisor, .. } in self.members.into_iter().rev() {
            assert!(!supervisor.log().contains("the daemon died"), "a daemon crashed");
            supervisor.stop();
        }
    }
}

/// A guard that kills the daemons of a failed test, which would outlive their supervisors.
pub struct KillDaemonsOnDrop<'a>(pub &'a [Node]);

impl Drop for KillDaemonsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(supervisor::kill_orphan);
    }
}
