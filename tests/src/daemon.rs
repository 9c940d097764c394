//! A running `cofferd`. Neither it nor its tasks outlive the test, even if the test fails.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Signal, kill_process, pidfd_getfd, pidfd_open,
};

use crate::node::Node;
use crate::processes::{self, Process};
use crate::wait::{WAIT_TIMEOUT, wait_until, wait_until_none};

/// A node's running daemon.
pub struct Daemon<'a> {
    node: &'a Node,
    child: Child,
    log: PathBuf,
    /// The length of the log when this daemon started.
    log_start: usize,
}

/// A daemon that has exited.
#[derive(Debug)]
pub struct ExitedDaemon {
    pub status: ExitStatus,
    /// The standard error output of this daemon and the node's earlier ones.
    pub log: String,
}

/// A daemon that has been spawned but may not be ready yet.
pub struct StartingDaemon<'a> {
    daemon: Daemon<'a>,
    systemd: UnixDatagram,
}

impl<'a> StartingDaemon<'a> {
    pub fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    /// Waits for the daemon's systemd readiness notification.
    #[track_caller]
    pub fn wait_until_ready(self) -> Daemon<'a> {
        match self.try_wait_until_ready() {
            Ok(daemon) => daemon,
            Err(exited) => panic!("cofferd exited: {}\n{}", exited.status, exited.log),
        }
    }

    fn try_wait_until_ready(self) -> Result<Daemon<'a>, ExitedDaemon> {
        let Self { mut daemon, systemd } = self;
        let start = Instant::now();
        let mut message = [0; 64];

        loop {
            if systemd
                .recv(&mut message)
                .is_ok_and(|length| message.starts_with(b"READY=1") && length == 7)
            {
                return Ok(daemon);
            }

            if let Some(status) =
                daemon.child.try_wait().expect("the child process should be waitable")
            {
                return Err(ExitedDaemon { status, log: daemon.log() });
            }

            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "cofferd did not become ready:\n{}",
                daemon.log()
            );
        }
    }
}

impl<'a> Daemon<'a> {
    /// Starts the daemon and waits for its systemd readiness notification.
    #[track_caller]
    pub fn start(node: &'a Node, command: Command) -> Self {
        Self::spawn(node, command).wait_until_ready()
    }

    /// Starts the daemon. Returns its exit status and log if it exits before becoming ready.
    pub fn try_start(node: &'a Node, command: Command) -> Result<Self, ExitedDaemon> {
        Self::spawn(node, command).try_wait_until_ready()
    }

    /// Starts the daemon without waiting for it.
    pub fn spawn(node: &'a Node, mut command: Command) -> StartingDaemon<'a> {
        let notify_path = node.scratch().path("notify");
        fs::remove_file(&notify_path).ok();
        let systemd =
            UnixDatagram::bind(&notify_path).expect("the scratch directory should be writable");
        systemd.set_read_timeout(Some(Duration::from_millis(5))).expect("the timeout is nonzero");
        let log = node.scratch().path("cofferd.err");
        let log_start = fs::read(&log).map_or(0, |bytes| bytes.len());
        let open_log = |name| {
            let path = node.scratch().path(name);
            File::options()
                .create(true)
                .append(true)
                .open(path)
                .expect("the scratch directory should be writable")
        };
        command.env("NOTIFY_SOCKET", &notify_path).stdin(Stdio::null());
        command.stdout(open_log("cofferd.out")).stderr(open_log("cofferd.err"));
        let child = command.spawn().expect("cofferd should start");
        StartingDaemon { daemon: Self { node, child, log, log_start }, systemd }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the daemon has exited.
    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().expect("the child process should be waitable").is_some()
    }

    /// Sends the daemon a signal, if it is still running.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).ok();
    }

    /// Duplicates the daemon's TCP connections into this process. Needs root.
    pub fn tcp_connections(&self) -> Vec<TcpStream> {
        let pid = self.pid();
        let process = pid.try_into().ok().and_then(Pid::from_raw).expect("the PID is valid");
        let process = pidfd_open(process, PidfdFlags::empty()).expect("the daemon exists");
        let entries = fs::read_dir(format!("/proc/{pid}/fd")).expect("the daemon exists");
        entries
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .filter_map(|fd| pidfd_getfd(&process, fd, PidfdGetfdFlags::empty()).ok())
            .map(TcpStream::from)
            .filter(|connection| connection.peer_addr().is_ok())
            .collect()
    }

    /// Returns the standard error output of this daemon and the node's earlier ones.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the daemon and all its descendants, including helpers, init processes and tasks.
    pub fn process_tree(&self) -> BTreeSet<Process> {
        processes::process_tree(self.pid())
    }

    /// Sends `SIGKILL`, and waits until the daemon and its descendants are gone.
    #[track_caller]
    pub fn kill(mut self) {
        self.kill_all();
        self.node.assert_no_mount();
    }

    /// Stops the daemon with a signal, and waits until it and its descendants are gone.
    #[track_caller]
    pub fn stop_with(mut self, signal: Signal) -> ExitedDaemon {
        let family = self.process_tree();
        kill_process(Pid::from_child(&self.child), signal).expect("the daemon should be running");
        let mut status = None;
        wait_until("cofferd exits", || {
            status = self.child.try_wait().expect("the child process should be waitable");
            status.is_some()
        });
        wait_for_exit(&family);
        ExitedDaemon { status: status.expect("the daemon has exited"), log: self.log() }
    }

    /// Stops the daemon, and asserts that it exits successfully and leaves nothing behind.
    #[track_caller]
    pub fn stop(self) {
        let node = self.node;
        let exited = self.stop_with(Signal::TERM);
        assert!(exited.status.success(), "{}\n{}", exited.status, exited.log);
        node.assert_nothing_runs();
    }

    /// Fails the test if one of the daemon's threads panicked, which the process often survives.
    fn assert_no_panic(&self) {
        let log = fs::read(&self.log).unwrap_or_default();
        let recent_log = String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default());
        let has_panicked = recent_log.contains("panicked at");
        assert!(!has_panicked || self.node.may_panic(), "cofferd panicked:\n{recent_log}");
    }

    #[track_caller]
    fn kill_all(&mut self) {
        let family = self.process_tree();
        self.child.kill().expect("the child process should be killable");
        self.child.wait().expect("the child process should be waitable");
        wait_for_exit(&family);
    }
}

/// Waits for the daemon's descendants to exit. They must do so no matter how the daemon stopped.
#[track_caller]
fn wait_for_exit(family: &BTreeSet<Process>) {
    wait_until_none("cofferd processes", || {
        family.iter().filter(|process| process.is_alive()).collect::<Vec<_>>()
    });
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|status| status.is_some()) {
            if std::thread::panicking() {
                eprintln!("cofferd exited before the test finished:\n{}", self.log());
            } else {
                self.assert_no_panic();
            }
            return;
        }
        if std::thread::panicking() {
            // The test has already failed, so print the log and clean up.
            eprintln!("cofferd wrote:\n{}", self.log());
            self.child.kill().ok();
            self.child.wait().ok();
        } else {
            self.kill_all();
            self.assert_no_panic();
        }
    }
}
