//! Runs a real `cofferd` in its own directories, and connects to its socket.

use std::io;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use coffer_proto::v1::cluster_client::ClusterClient;
use coffer_proto::v1::{InitRequest, JoinRequest, JoinTokensRequest};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, Uid, kill_process};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_uid};
use tokio::net::UnixStream;
use tonic::codegen::http::Uri;

use crate::Failure;
use crate::wire::Wire;

/// How long to wait for a daemon to accept connections.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The first manager's node port. The others use the following ports.
const FIRST_PORT: u16 = 23_770;

/// Returns a node's own address, on which it can use the same port as the other nodes.
fn node_ip(number: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + u32::from(number))
}

fn node_addr(number: u16) -> String {
    format!("{}:{}", node_ip(number), FIRST_PORT + number)
}

fn api_addr(number: u16) -> String {
    format!("{}:{}", node_ip(number), FIRST_PORT + number + 100)
}

/// A temporary directory that is removed on drop.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory that only its owner can access.
    pub fn new(parent: &Path, name: &str) -> io::Result<Self> {
        let path = parent.join(format!("coffer-bench-{}-{name}", std::process::id()));
        std::fs::DirBuilder::new().create(&path)?;
        let scratch = Self(path);
        make_private(scratch.path())?;
        Ok(scratch)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).ok();
    }
}

fn make_private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
}

/// Returns the path of a binary in the same directory as this one, where cargo puts it.
pub fn sibling_binary(name: &str) -> PathBuf {
    let current_exe = std::env::current_exe().unwrap_or_default();
    current_exe.with_file_name(name)
}

/// The audit log size limit, which is large enough to keep all records from one run.
pub const AUDIT_MAX_BYTES: u64 = 16 << 30;

/// How a daemon is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Plain,
    Supervised,
    WithApi,
    /// Like `WithApi`, with this memory budget, and otherwise the default limits.
    WithLimits(u64),
    /// Logs to a file at the default level, instead of printing warnings.
    Logged,
    /// Like `Logged`, and serves volumes.
    WithVolumes,
}

/// A running daemon.
pub struct Daemon {
    program: PathBuf,
    scratch: Scratch,
    child: Child,
    number: u16,
    mode: Mode,
}

impl Daemon {
    /// Starts a daemon in new directories, and initializes a single-node cluster.
    pub async fn init(program: &Path, parent: &Path) -> io::Result<Self> {
        Ok(Self::cluster(program, parent, 1).await?.remove(0))
    }

    /// Like `init`, but runs the daemon under a supervisor.
    pub async fn init_supervised(program: &Path, parent: &Path) -> io::Result<Self> {
        Ok(Self::cluster_of(program, parent, 0..1, Mode::Supervised).await?.remove(0))
    }

    /// Returns the PID of the supervised daemon.
    pub fn child(&self) -> Option<Pid> {
        let path = format!("/proc/{0}/task/{0}/children", self.pid());
        let children = std::fs::read_to_string(path).ok()?;
        let is_daemon = |pid: &&str| {
            std::fs::read(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.ends_with(b"--held\0"))
        };
        Pid::from_raw(children.split_whitespace().find(is_daemon)?.parse().ok()?)
    }

    /// Starts a cluster of `count` managers. The first is the leader.
    pub async fn cluster(program: &Path, parent: &Path, count: u16) -> io::Result<Vec<Self>> {
        Self::cluster_of(program, parent, 0..count, Mode::Plain).await
    }

    /// Like `cluster`, with the API port on.
    pub async fn cluster_with_api(
        program: &Path,
        parent: &Path,
        count: u16,
    ) -> io::Result<Vec<Self>> {
        Self::cluster_of(program, parent, 0..count, Mode::WithApi).await
    }

    /// Starts one manager for each number. Daemons that run at once need different numbers.
    pub async fn cluster_of(
        program: &Path,
        parent: &Path,
        numbers: Range<u16>,
        mode: Mode,
    ) -> io::Result<Vec<Self>> {
        let mut managers: Vec<Self> = Vec::new();
        for number in numbers {
            let daemon = Self::start(program, parent, number, mode)?;
            if let Some(leader) = managers.first() {
                daemon.join(leader, true).await?;
            } else {
                let init = InitRequest { advertise_addr: daemon.addr(), ..Default::default() };
                let mut swarm = ClusterClient::new(daemon.connect().await?);
                swarm.init(init).await.map_err(io::Error::other)?;
            }
            managers.push(daemon);
        }
        Ok(managers)
    }

    /// Starts a daemon in new directories.
    pub fn start(program: &Path, parent: &Path, number: u16, mode: Mode) -> io::Result<Self> {
        let scratch = Scratch::new(parent, &format!("cofferd-{number}"))?;
        for name in ["state", "run"] {
            let path = scratch.path().join(name);
            std::fs::create_dir(&path)?;
            make_private(&path)?;
        }
        let child = spawn(program, scratch.path(), number, mode)?;
        Ok(Self { program: program.to_owned(), scratch, child, number, mode })
    }

    /// Joins a manager's cluster, and returns this node's ID.
    pub async fn join(&self, manager: &Self, as_manager: bool) -> io::Result<String> {
        let mut cluster = ClusterClient::new(manager.connect().await?);
        let tokens = cluster.join_tokens(JoinTokensRequest {}).await;
        let tokens = tokens.map_err(io::Error::other)?.into_inner();
        let token = if as_manager { tokens.manager } else { tokens.worker };
        let join = JoinRequest { remote: manager.addr(), token, ..JoinRequest::default() };
        let mut swarm = ClusterClient::new(self.connect().await?);
        let joined = swarm.join(join).await.map_err(io::Error::other)?.into_inner();
        joined.done.then_some(joined.node_id).ok_or_else(|| io::Error::other("the join timed out"))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn ip(&self) -> Ipv4Addr {
        node_ip(self.number)
    }

    /// Returns the address of the node port.
    pub fn addr(&self) -> String {
        node_addr(self.number)
    }

    /// Returns the address of the API port, if that is on.
    pub fn api_addr(&self) -> String {
        api_addr(self.number)
    }

    /// Restarts the daemon with `--api-addr`.
    pub async fn enable_remote_api(&mut self) -> io::Result<()> {
        self.mode = Mode::WithApi;
        self.restart(Signal::TERM)?;
        self.connect().await.map(drop)
    }

    /// Runs `coffer` as root, and returns its output.
    pub fn coffer(&self, line: &str) -> Result<String, Failure> {
        let mut command = Command::new(self.program.with_file_name("coffer"));
        command.env("COFFER_HOST", format!("unix://{}", self.socket().display()));
        let output = command.args(line.split(' ')).output()?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("coffer {line}: {}: {error}", output.status).into());
        }
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    pub fn state_dir(&self) -> PathBuf {
        self.scratch.path().join("state")
    }

    pub fn socket(&self) -> PathBuf {
        self.scratch.path().join("run/coffer.sock")
    }

    pub fn plugin_socket(&self) -> PathBuf {
        self.scratch.path().join("plugin/coffer.sock")
    }

    pub fn engine_socket(&self) -> PathBuf {
        self.scratch.path().join("docker.sock")
    }

    /// Returns what the daemon has logged in `Mode::Logged`, including before any restarts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.scratch.path().join("log")).unwrap_or_default()
    }

    /// Opens a connection, waiting until the daemon is ready.
    pub async fn connect(&self) -> io::Result<Wire> {
        let path = self.socket();
        let started = Instant::now();
        loop {
            match channel(&path).await {
                Ok(channel) => return Ok(channel),
                Err(error) if started.elapsed() > STARTUP_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    }

    /// Connects to a running daemon as another user. Needs root.
    pub async fn connect_as(&self, uid: u32) -> io::Result<Wire> {
        let path = self.socket();
        // Connect from a thread with the user's ID, which is what the daemon sees. The thread keeps
        // root's capabilities to bypass the socket's permissions.
        let thread = std::thread::spawn(move || {
            let root_caps = capabilities(None)?;
            set_thread_res_uid(Uid::ROOT, Uid::from_raw(uid), Uid::ROOT)?;
            set_capabilities(None, root_caps)?;
            std::os::unix::net::UnixStream::connect(path)
        });
        let stream = thread.join().expect("the connecting thread should not panic")?;
        stream.set_nonblocking(true)?;
        Wire::handshake(UnixStream::from_std(stream)?, &Uri::from_static("http://coffer.sock"))
            .await
    }

    /// Stops the daemon with a signal, waits for it to exit, and restarts it in the same
    /// directories.
    pub fn restart(&mut self, signal: Signal) -> io::Result<()> {
        self.stop(signal)?;
        self.start_again()
    }

    /// Sends a signal without waiting.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits for the daemon to exit, and restarts it in the same directories.
    pub fn start_again(&mut self) -> io::Result<()> {
        self.child.wait()?;
        self.child = spawn(&self.program, self.scratch.path(), self.number, self.mode)?;
        Ok(())
    }

    /// Stops the daemon with a signal.
    pub fn stop(&mut self, signal: Signal) -> io::Result<()> {
        kill_process(Pid::from_child(&self.child), signal)?;
        self.child.wait().map(drop)
    }

    /// Returns a field from `/proc/PID/status`, in bytes.
    pub fn memory(&self, name: &str) -> u64 {
        crate::machine::memory(self.pid(), name)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.stop(Signal::TERM).ok();
        // Volumes outlive their daemon.
        unmount(self.scratch.path().join("run/volumes"), UnmountFlags::DETACH).ok();
    }
}

fn spawn(program: &Path, home: &Path, number: u16, mode: Mode) -> io::Result<Child> {
    let addr = node_addr(number);
    let mut command = Command::new(program);
    command.args((mode == Mode::Supervised).then_some("supervisor"));
    command.arg("--state-dir").arg(home.join("state"));
    command.arg("--run-dir").arg(home.join("run"));
    command.args(["--listen-addr", &addr, "--advertise-addr", &addr]);
    if let Mode::WithLimits(memory_budget) = mode {
        command.args(["--memory-budget", &memory_budget.to_string()]);
    } else {
        command.args(["--memory-budget", "16000000000"]);
        command.env("COFFERD_AUDIT_MAX_BYTES", AUDIT_MAX_BYTES.to_string());
    }
    if matches!(mode, Mode::WithApi | Mode::WithLimits(_)) {
        command.args(["--api-addr", &api_addr(number)]);
    }
    if mode == Mode::WithVolumes {
        command.args(["--volumes", "--plugin-dir"]).arg(home.join("plugin"));
        command.arg(format!("--docker-host=unix://{}", home.join("docker.sock").display()));
    }
    if matches!(mode, Mode::Logged | Mode::WithVolumes) {
        command.stderr(std::fs::File::options().create(true).append(true).open(home.join("log"))?);
    } else {
        command.args(["--log-level", "warn"]);
    }
    command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()
}

async fn channel(path: &Path) -> io::Result<Wire> {
    let stream = UnixStream::connect(path).await?;
    Wire::handshake(stream, &Uri::from_static("http://coffer.sock")).await
}
