//! Runs a real `cofferd` in its own directories, and connects to its socket.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use coffer_proto::v1::cluster_client::ClusterClient;
use coffer_proto::v1::nodes_client::NodesClient;
use coffer_proto::v1::{InitRequest, JoinRequest, JoinTokensRequest, ListNodesRequest};
use http::Uri;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixStream;

use crate::Failure;
use crate::wire::Wire;

/// How long to wait for a daemon to accept connections.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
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

/// How a daemon is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// With default limits, and the API port on.
    WithApi,
    /// With default limits, serving volumes.
    VolumeHost,
    /// With memory and audit limits that thousands of workers do not reach.
    Large,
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
    /// Starts a cluster of `count` managers. The first is the leader.
    pub async fn cluster(
        program: &Path,
        parent: &Path,
        count: u16,
        mode: Mode,
    ) -> io::Result<Vec<Self>> {
        let mut managers: Vec<Self> = Vec::new();
        for number in 0..count {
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

    /// Returns the address of the node port.
    pub fn addr(&self) -> String {
        node_addr(self.number)
    }

    /// Returns the address of the API port, if that is on.
    pub fn api_addr(&self) -> String {
        api_addr(self.number)
    }

    /// Runs `coffer` as root, and returns its output.
    pub fn coffer(&self, line: &str) -> Result<String, Failure> {
        let mut command = Command::new(self.program.with_file_name("coffer"));
        command.env("COFFER_HOST", format!("unix://{}", self.socket().display()));
        crate::run(command.args(line.split(' ')))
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

    /// Returns what the daemon has logged, including before any restarts.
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
        // The PID of a daemon that has been stopped may already belong to another process.
        if self.child.try_wait()?.is_none() {
            self.signal(signal)?;
        }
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

/// Waits until the managers have a leader, and returns its index.
pub async fn wait_for_leader(managers: &[Daemon]) -> io::Result<usize> {
    let started = Instant::now();
    loop {
        match find_leader(managers).await {
            Err(_) if started.elapsed() < LEADER_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            result => return result,
        }
    }
}

async fn find_leader(managers: &[Daemon]) -> io::Result<usize> {
    let mut client = NodesClient::new(managers[0].connect().await?);
    let list = client.list(ListNodesRequest {}).await.map_err(io::Error::other)?.into_inner();

    let mut statuses = list.nodes.into_iter().filter_map(|node| node.manager);
    let addr = statuses.find(|status| status.leader).map(|status| status.addr).unwrap_or_default();
    let index = managers.iter().position(|daemon| daemon.addr() == addr);
    index.ok_or_else(|| io::Error::other("the cluster has no leader"))
}

fn spawn(program: &Path, home: &Path, number: u16, mode: Mode) -> io::Result<Child> {
    let addr = node_addr(number);
    let mut command = Command::new(program);
    command.arg("--state-dir").arg(home.join("state"));
    command.arg("--run-dir").arg(home.join("run"));
    command.args(["--listen-addr", &addr, "--advertise-addr", &addr]);

    match mode {
        Mode::WithApi => {
            command.args(["--api-addr", &api_addr(number)]);
        }
        Mode::VolumeHost => {
            command.args(["--volumes", "--plugin-dir"]).arg(home.join("plugin"));
            command.arg(format!("--docker-host=unix://{}", home.join("docker.sock").display()));
        }
        Mode::Large => {
            command.args(["--memory-budget", "16000000000"]);
            command.env("COFFERD_AUDIT_MAX_BYTES", (16_u64 << 30).to_string());
        }
    }

    let log = std::fs::File::options().create(true).append(true).open(home.join("log"))?;
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()
}

async fn channel(path: &Path) -> io::Result<Wire> {
    let stream = UnixStream::connect(path).await?;
    Wire::handshake(stream, &Uri::from_static("http://coffer.sock")).await
}
