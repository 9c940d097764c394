//! An isolated node for one test, with helpers to run its daemon and the CLI.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries;
use crate::daemon::Daemon;
use crate::hosts::{Hosts, command_on};
use crate::needs;
use crate::processes;
use crate::run::Run;
use crate::scratch::{Scratch, random_number};
use crate::wait::{wait_until, wait_until_none};

/// A test node with its own directories and socket.
pub struct Node {
    scratch: Scratch,
    mounts_before: BTreeSet<String>,
    /// Overrides the daemon's default log segment size.
    log_segment_bytes: Option<u32>,
    /// A fixed listen address, so that other nodes can find this one after a restart.
    address: Option<String>,
    /// The advertised address, if it differs from the listen address.
    advertised: Option<String>,
    /// The network namespace to run the daemon in, if not the host's.
    host: Option<String>,
    /// Overrides the daemon binary, and adds environment variables.
    program: Option<(PathBuf, Vec<(String, String)>)>,
    /// Whether the test accepts a panic in its daemon.
    may_panic: bool,
}

/// The port for nodes with a fixed address. It is below the ephemeral range.
const PORT: u16 = 2377;

/// Returns whether this process runs as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

impl Node {
    /// Creates a test node, whose daemon needs root or user namespaces.
    pub fn for_test() -> Self {
        needs::daemon();
        let mounts_before = processes::mounts();
        let scratch = Scratch::new();
        Self {
            scratch,
            mounts_before,
            log_segment_bytes: None,
            address: None,
            advertised: None,
            host: None,
            program: None,
            may_panic: false,
        }
    }

    /// Gives the node a unique loopback address.
    pub fn with_address(self) -> Self {
        Self { address: Some(unique_address()), ..self }
    }

    /// Makes the node listen on the given local address.
    pub fn listening_at(self, address: &str) -> Self {
        Self { address: Some(address.to_owned()), ..self }
    }

    /// Places the node on a simulated host.
    pub fn on_host(self, hosts: &Hosts, index: usize) -> Self {
        let address = Some(format!("{}:{PORT}", hosts.address(index)));
        Self { host: Some(hosts.host(index)), address, ..self }
    }

    /// Makes the node advertise a proxy's address.
    pub fn behind_proxy(self, advertised: &str) -> Self {
        Self { advertised: Some(advertised.to_owned()), ..self }
    }

    /// Returns the listen address as "IP:PORT".
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    /// Sets the log segment size.
    pub fn with_log_segment_size(self, bytes: u32) -> Self {
        Self { log_segment_bytes: Some(bytes), ..self }
    }

    /// Returns the advertised address, if it differs from the listen address.
    pub fn advertised(&self) -> Option<&str> {
        self.advertised.as_deref()
    }

    /// Uses a different daemon binary, with extra environment variables.
    pub fn with_program(self, program: PathBuf, environment: &[(&str, &str)]) -> Self {
        let to_owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self { program: Some((program, environment.iter().map(to_owned).collect())), ..self }
    }

    /// Sets the daemon's `--election-timeout`.
    pub fn with_election_timeout(self, timeout: &str) -> Self {
        self.with_environment(vec![("COFFERD_ELECTION_TIMEOUT".to_owned(), timeout.to_owned())])
    }

    /// Adds environment variables for the daemon.
    pub fn with_environment(mut self, environment: Vec<(String, String)>) -> Self {
        self.program.get_or_insert_with(|| (binaries::cofferd(), Vec::new())).1.extend(environment);
        self
    }

    /// Sets whether the daemon may panic. By default, a panic fails the test.
    pub fn accepting_panics(self, may_panic: bool) -> Self {
        Self { may_panic, ..self }
    }

    pub(crate) fn may_panic(&self) -> bool {
        self.may_panic
    }

    /// Returns the node's scratch directory, which has a unique name and is removed with the node.
    pub fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    pub fn state_dir(&self) -> PathBuf {
        self.scratch.path("state")
    }

    /// Copies a stopped node's state directory, like a snapshot of its virtual machine.
    pub fn copy_disk(&self) -> PathBuf {
        let copy = self.scratch().path("disk-copy");
        let status = Command::new("cp").arg("-a").args([&self.state_dir(), &copy]).status();
        assert!(status.is_ok_and(|status| status.success()), "cannot copy the state directory");
        copy
    }

    /// Replaces a stopped node's state directory with a copy from `copy_disk`.
    pub fn restore_disk(&self, copy: &Path) {
        fs::remove_dir_all(self.state_dir()).expect("the state directory exists");
        fs::rename(copy, self.state_dir()).expect("the copy exists");
    }

    pub fn run_dir(&self) -> PathBuf {
        self.scratch.path("run")
    }

    pub fn socket(&self) -> PathBuf {
        self.run_dir().join("coffer.sock")
    }

    /// Returns a `cofferd` command with this node's directories and a clean environment.
    pub fn cofferd(&self) -> Command {
        self.cofferd_as(None)
    }

    /// Like `cofferd`, but runs the daemon under a supervisor.
    pub fn supervisor(&self) -> Command {
        self.cofferd_as(Some("supervisor"))
    }

    fn cofferd_as(&self, role: Option<&str>) -> Command {
        let default = (binaries::cofferd(), Vec::new());
        let (program, environment) = self.program.as_ref().unwrap_or(&default);
        let listen_addr = self.address().unwrap_or("127.0.0.1:0");
        let mut command = self.cofferd_listening(program, role, listen_addr, self.advertised());
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Like `cofferd`, but runs the given copy of the binary.
    pub fn cofferd_at(&self, program: &Path) -> Command {
        let listen_addr = self.address().unwrap_or("127.0.0.1:0");
        self.cofferd_listening(program, None, listen_addr, self.advertised())
    }

    /// Like `cofferd`, but listens on and advertises a new address.
    pub fn cofferd_moved_to(&self, address: &str) -> Command {
        self.cofferd_listening(&binaries::cofferd(), None, address, Some(address))
    }

    fn cofferd_listening(
        &self,
        program: &Path,
        role: Option<&str>,
        listen_addr: &str,
        advertised: Option<&str>,
    ) -> Command {
        let mut command = match &self.host {
            None => clean_command(program),
            Some(host) => command_on(host, program),
        };
        command.args(role);
        command.arg("--state-dir").arg(self.state_dir()).arg("--run-dir").arg(self.run_dir());
        command.arg("--listen-addr").arg(listen_addr);
        if let Some(advertised) = advertised {
            command.arg("--advertise-addr").arg(advertised);
        }
        if let Some(bytes) = self.log_segment_bytes {
            command.arg("--log-segment-bytes").arg(bytes.to_string());
        }
        if !is_root() {
            command.arg("--rootless");
        }
        command
    }

    /// Returns a `coffer` command with this node's socket and a clean environment.
    pub fn coffer_command(&self, args: &[&str]) -> Command {
        self.coffer_at(&binaries::coffer(), args)
    }

    /// Like `coffer_command`, but runs the given copy of the binary.
    pub fn coffer_at(&self, program: &Path, args: &[&str]) -> Command {
        let mut command = clean_command(program);
        command.arg("-H").arg(format!("unix://{}", self.socket().display())).args(args);
        command
    }

    /// Runs `coffer` with nothing on standard input.
    pub fn coffer(&self, args: &[&str]) -> Run {
        self.coffer_with_input(args, b"")
    }

    /// Runs `coffer` with `input` on standard input.
    pub fn coffer_with_input(&self, args: &[&str], input: &[u8]) -> Run {
        Run::execute(&mut self.coffer_command(args), input)
    }

    /// Starts the daemon and waits until it is ready.
    #[track_caller]
    pub fn start(&self) -> Daemon<'_> {
        Daemon::start(self, self.cofferd())
    }

    /// Starts the daemon and initializes a new cluster.
    #[track_caller]
    pub fn start_cluster(&self) -> Daemon<'_> {
        let daemon = self.start();
        self.coffer(&["cluster", "init"]).assert_ok();
        daemon
    }

    /// Creates a secret and returns its ID.
    #[track_caller]
    pub fn create_secret(&self, name: &str, value: &[u8]) -> String {
        self.coffer_with_input(&["secret", "create", name, "-"], value).assert_ok_trimmed()
    }

    /// Creates a single-task service that runs a shell script with these secrets, and returns its
    /// ID.
    #[track_caller]
    pub fn create_service(&self, name: &str, secrets: &[&str], script: &str) -> String {
        let grants: Vec<&str> = secrets.iter().flat_map(|secret| ["--secret", *secret]).collect();
        let create_args = ["service", "create", "-q", "-d", "--name", name];
        self.coffer(&[&create_args[..], &grants, &["--", "sh", "-c", script]].concat())
            .assert_ok_trimmed()
    }

    /// Waits until a service's logs contain `text`, and returns its standard output and standard
    /// error.
    #[track_caller]
    pub fn wait_for_logs(&self, service: &str, text: &str) -> (String, String) {
        let mut logs = (String::new(), String::new());
        wait_until(&format!("{service} logs {text}"), || {
            let run = self.coffer(&["service", "logs", service]);
            logs = (run.stdout, run.stderr);
            logs.0.contains(text) || logs.1.contains(text)
        });
        logs
    }

    /// Asserts that no new mounts have appeared on the host since the node was created.
    #[track_caller]
    pub fn assert_no_mount(&self) {
        // Ignore mounts that belong to other tests, or to holders.
        let is_other = |line: &&String| {
            line.contains("coffer-test-") && !line.contains(self.scratch.name())
                || line.contains("/run/volumes") && self.has_used_volumes()
        };
        wait_until_none("new mounts", || {
            let mounts = processes::mounts();
            mounts.difference(&self.mounts_before).filter(|line| !is_other(line)).cloned().collect()
        });
    }

    /// Asserts that a cleanly stopped daemon left no runtime files, processes or mounts behind.
    #[track_caller]
    pub fn assert_nothing_runs(&self) {
        // Ignore `consumers.json`. It records the secret versions used by containers and systemd
        // units, which outlive the daemon.
        let leftovers = fs::read_dir(self.run_dir()).unwrap().flatten();
        let leftovers = leftovers.filter(|file| file.file_name() != "consumers.json");
        let leftovers: Vec<_> = leftovers
            .filter(|file| file.file_name() != "volumes" || !self.has_used_volumes())
            .collect();
        assert!(leftovers.is_empty(), "left in the run directory: {leftovers:?}");
        // Docker runs the container runtime for every health check, with or without the daemon.
        let running: Vec<_> = (processes::pids().into_iter().map(processes::command_line))
            .filter(|line| line.contains(self.scratch.name()) && !line.contains("oci-runtime"))
            .collect();
        assert!(running.is_empty(), "processes {running:?} are still running");
        self.assert_no_mount();
    }

    /// Returns whether a container or a unit has used a volume that is still on this node. Its
    /// files are meant to outlive the daemon.
    fn has_used_volumes(&self) -> bool {
        let ledger = fs::read_to_string(self.run_dir().join("consumers.json")).unwrap_or_default();
        ledger.contains(r#""manifests":{""#)
    }
}

/// Picks one of sixteen million loopback addresses at random, so that concurrent tests do not
/// collide.
pub fn unique_address() -> String {
    let [_, first, second, third, ..] = random_number().to_le_bytes();
    // Avoid 127.0.0.x, which other software uses.
    format!("127.{}.{second}.{third}:{PORT}", first.max(1))
}

/// Returns a command without the environment variables meant for the host's real daemon.
pub fn clean_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_ascii_uppercase();
        if text.starts_with("COFFER") || text.ends_with("_PROXY") {
            command.env_remove(&name);
        }
    }
    command.env_remove("NOTIFY_SOCKET").env_remove("XDG_RUNTIME_DIR").env_remove("XDG_CONFIG_HOME");
    // On a two-core machine a daemon would have only one worker thread, which would hide races.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        command.env("TOKIO_WORKER_THREADS", "4");
    }
    command
}
