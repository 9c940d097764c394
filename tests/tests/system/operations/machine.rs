//! One machine under test: its daemon, the commands that run on it, and what the operator knows
//! about it.

use std::net::Shutdown;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_core::keys::unlock::UnlockKey;
use coffer_storage::disk_key::{self, DiskKey};
use coffer_tests::{Daemon, Node, Run};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const WORKER_THREADS: &str = "8";

/// Whether a node is a voter, as far as the operator can tell from the results of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    Yes,
    No,
    /// A command that could change the node's role has not succeeded, but may still take effect.
    Unknown,
}

pub struct Machine<'a> {
    pub node: &'a Node,
    pub address: String,
    /// The node's ID, or `None` if it is not in a cluster or may have left.
    pub id: Option<String>,
    pub vote: Vote,
    daemon: Option<Daemon<'a>>,
    is_frozen: bool,
}

/// A running `coffer` command.
pub struct Call(pub Child);

impl<'a> Machine<'a> {
    pub fn new(node: &'a Node) -> Self {
        let address = node.address().unwrap().to_owned();
        Self { node, address, id: None, vote: Vote::Unknown, daemon: None, is_frozen: false }
    }

    pub fn is_running(&self) -> bool {
        self.daemon.is_some() && !self.is_frozen
    }

    /// Starts or resumes the daemon. If its disk is locked, one of the unlock keys in the
    /// `printed_keys` file must unlock it.
    pub fn start(&mut self, printed_keys: &Path) {
        self.resume();
        if self.daemon.is_some() {
            return;
        }
        let mut command = self.node.cofferd_moved_to(&self.address);
        command.env("TOKIO_WORKER_THREADS", WORKER_THREADS);
        self.daemon = Some(Daemon::start(self.node, command));
        let Some(file) = self.locked_disk_key() else { return };
        let keys = fs::read_to_string(printed_keys).unwrap();
        let key = keys.split_whitespace().rev().find(|key| {
            UnlockKey::parse(key).is_ok_and(|key| DiskKey::parse_locked(&file, &key).is_ok())
        });
        let key = key.expect("the disk is locked under a key that no command printed");
        self.node
            .coffer_with_input(&["cluster", "unlock"], format!("{key}\n").as_bytes())
            .assert_success();
    }

    /// Returns the contents of the disk key file if autolock protects it.
    pub fn locked_disk_key(&self) -> Option<Vec<u8>> {
        let file = fs::read(self.node.state_dir().join("cluster").join(disk_key::NAME)).ok()?;
        DiskKey::lock_version(&file).unwrap().map(|_| file)
    }

    pub fn signal(&self, signal: Signal) {
        if let Some(daemon) = &self.daemon {
            daemon.signal(signal);
        }
    }

    pub fn freeze(&mut self) {
        self.signal(Signal::STOP);
        self.is_frozen = true;
    }

    fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.is_frozen = false;
    }

    pub fn kill(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill();
        }
    }

    pub fn terminate(&mut self) {
        self.resume();
        if let Some(daemon) = self.daemon.take() {
            let status = daemon.stop_with(Signal::TERM).status;
            assert!(status.success(), "{} after SIGTERM: {status}", self.address);
        }
    }

    /// Destroys the disk, as when a machine is replaced.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(self.node.state_dir()).unwrap();
        self.id = None;
    }

    /// Shuts down all of the daemon's TCP connections.
    pub fn reset_connections(&self) {
        for connection in self.daemon.iter().flat_map(Daemon::tcp_connections) {
            connection.shutdown(Shutdown::Both).ok();
        }
    }

    pub fn assert_not_exited(&mut self) {
        let has_exited = self.daemon.as_mut().is_some_and(Daemon::has_exited);
        assert!(!has_exited, "the daemon at {} exited by itself", self.address);
    }

    pub fn assert_no_panic(&self) {
        let log = fs::read_to_string(self.node.scratch().path("cofferd.err")).unwrap();
        let panic = log.lines().find(|line| line.contains("panicked"));
        assert_eq!(panic, None, "in the log of {}", self.address);
    }

    pub fn spawn(&self, args: &[&str]) -> Call {
        self.spawn_into(args, Stdio::piped())
    }

    pub fn spawn_into(&self, args: &[&str], stdout: Stdio) -> Call {
        let mut command = self.node.coffer_command(args);
        command.stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped());
        Call(command.spawn().unwrap())
    }

    /// Returns the output of `coffer status`, if the node is in a cluster.
    pub fn status(&self) -> Option<Value> {
        coffer_tests::cluster::status(self.node)
    }

    pub fn describe(&self) -> String {
        let status = if self.is_running() {
            let run = self.spawn(&["status"]).finish(Duration::from_secs(10));
            run.stdout + &run.stderr
        } else {
            "not running".to_owned()
        };
        format!("{:?} at {}, voter: {:?}\n{status}", self.id, self.address, self.vote)
    }

    /// Stops the daemon and copies its log and its disk, for debugging a failed run.
    pub fn preserve(&mut self, dir: &Path) {
        self.kill();
        fs::create_dir_all(dir).ok();
        let files = [self.node.scratch().path("cofferd.err"), self.node.state_dir()];
        Command::new("cp").arg("-a").args(files).arg(dir).status().ok();
    }
}

impl Call {
    /// Waits for the command, and interrupts it like Ctrl-C after `timeout`. An interrupted
    /// command has no exit code.
    pub fn finish(mut self, timeout: Duration) -> Run {
        let has_exited = self.exits_within(timeout);
        if !has_exited {
            kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
            // Fall back to SIGKILL, because a process started from a background shell job ignores
            // SIGINT.
            if !self.exits_within(Duration::from_millis(300)) {
                self.0.kill().unwrap();
            }
        }
        let output = self.0.wait_with_output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().filter(|_| has_exited);
        let run = Run { code, stdout: text(&output.stdout), stderr: text(&output.stderr) };
        assert!(!run.stderr.contains("panicked"), "{run:?}");
        run
    }

    fn exits_within(&mut self, timeout: Duration) -> bool {
        let start = Instant::now();
        while self.0.try_wait().unwrap().is_none() {
            if start.elapsed() >= timeout {
                return false;
            }
            thread::sleep(Duration::from_millis(5));
        }
        true
    }
}
