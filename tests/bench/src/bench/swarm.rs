//! Runs a typical Docker Swarm from Debian's packages. Every engine is a manager and has its own
//! network namespace.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use tonic::Status;

use crate::daemon::Scratch;
use crate::engine::Engine;
use crate::packages::run;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for an engine to shut down, along with its containerd.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
const PORT: u16 = 2377;
/// A script that gives an engine its own `/run` and cgroup v2 mount, so that it does not use the
/// host's.
const START: &str = "mount --make-rprivate / && mount -t tmpfs none /run && mkdir -p /sys/fs/cgroup \
    && { ! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup; } \
    && mount -t cgroup2 none /sys/fs/cgroup && exec \"$@\"";

/// A running cluster of engines.
pub struct Swarm {
    scratch: Scratch,
    children: Vec<Child>,
    namespaces: Vec<String>,
    bridge: String,
    network: String,
}

/// A client that creates uniquely named secrets.
pub struct Creator {
    engine: Engine,
    prefix: String,
    data: String,
    next: usize,
}

fn ip(line: &str) -> io::Result<()> {
    run(Command::new("ip").args(line.split(' ')))
}

impl Swarm {
    /// Starts `count` engines as the managers of one swarm. The first is the leader.
    pub async fn start(programs: &Path, parent: &Path, count: u16) -> io::Result<Self> {
        if !geteuid().is_root() {
            return Err(io::Error::other("engines need network namespaces: run this as root"));
        }
        let pid = std::process::id();
        let mut swarm = Self {
            scratch: Scratch::new(parent, "swarm")?,
            children: Vec::new(),
            namespaces: Vec::new(),
            bridge: format!("cb{pid}"),
            network: format!("10.213.{}", pid % 250),
        };
        ip(&format!("link add {} type bridge", swarm.bridge))?;
        ip(&format!("addr add {}.254/24 dev {}", swarm.network, swarm.bridge))?;
        ip(&format!("link set {} up", swarm.bridge))?;
        for number in 0..count {
            swarm.connect_namespace(number)?;
            let child = swarm.command(programs, number)?.spawn()?;
            swarm.children.push(child);
        }
        for number in 0..count {
            swarm.wait_for(number, "/_ping", |_| true).await?;
        }
        swarm.join_all(count).await?;
        Ok(swarm)
    }

    fn connect_namespace(&mut self, number: u16) -> io::Result<()> {
        let name = format!("{}-{number}", self.bridge);
        ip(&format!("netns add {name}"))?;
        self.namespaces.push(name.clone());
        ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
        ip(&format!("link set {name} master {}", self.bridge))?;
        ip(&format!("link set {name} up"))?;
        ip(&format!("-n {name} addr add {}/24 dev eth0", self.addr(number)))?;
        ip(&format!("-n {name} link set eth0 up"))?;
        ip(&format!("-n {name} link set lo up"))
    }

    fn addr(&self, number: u16) -> String {
        format!("{}.{}", self.network, number + 1)
    }

    fn home(&self, number: u16) -> PathBuf {
        self.scratch.path().join(number.to_string())
    }

    pub fn socket(&self, number: u16) -> PathBuf {
        self.home(number).join("docker.sock")
    }

    fn command(&self, programs: &Path, number: u16) -> io::Result<Command> {
        let home = self.home(number);
        std::fs::create_dir(&home)?;
        let log = std::fs::File::create(home.join("log"))?;
        let mut path = OsString::from(programs.join("usr/bin"));
        for dir in ["usr/sbin", "sbin"] {
            path.push(":");
            path.push(programs.join(dir));
        }
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let host = format!("unix://{}", self.socket(number).display());
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespaces[usize::from(number)]])
            .args(["unshare", "--mount", "sh", "-c", START, "sh"])
            .arg(programs.join("usr/sbin/dockerd"))
            .arg("--data-root")
            .arg(home.join("data"))
            .arg("--exec-root")
            .arg(home.join("exec"))
            .arg("--pidfile")
            .arg(home.join("pid"))
            .args(["--host", &host, "--storage-driver", "vfs", "--bridge", "none"])
            .args(["--iptables=false", "--ip-masq=false", "--userland-proxy=false"])
            .env("PATH", path)
            .env("LD_LIBRARY_PATH", programs.join("usr/lib/x86_64-linux-gnu"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Ok(command)
    }

    /// Imports an image into an engine.
    pub async fn import(&self, number: u16, name: &str, archive: &[u8]) -> io::Result<()> {
        let mut engine = Engine::connect(&self.socket(number)).await?;
        let path = format!("/images/create?fromSrc=-&repo={name}&tag=latest");
        engine.send("POST", &path, "application/x-tar", archive).await.map(drop)
    }

    /// Sends a request to one of the engines.
    pub async fn call(
        &self,
        number: u16,
        method: &str,
        path: &str,
        body: Value,
    ) -> io::Result<Value> {
        let mut engine = Engine::connect(&self.socket(number)).await?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        engine.call(method, path, &body).await
    }

    /// Polls `path` until the response satisfies `is_ready`.
    async fn wait_for(
        &self,
        number: u16,
        path: &str,
        is_ready: impl Fn(&Value) -> bool,
    ) -> io::Result<()> {
        let started = Instant::now();
        loop {
            match self.call(number, "GET", path, Value::Null).await {
                Ok(response) if is_ready(&response) => return Ok(()),
                Err(error) if started.elapsed() > STARTUP_TIMEOUT => return Err(error),
                Ok(_) if started.elapsed() > STARTUP_TIMEOUT => {
                    return Err(io::Error::other(format!("timed out polling {path} on an engine")));
                }
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn join_all(&self, count: u16) -> io::Result<()> {
        let listen = format!("0.0.0.0:{PORT}");
        let init = json!({ "ListenAddr": listen, "AdvertiseAddr": self.addr(0) });
        self.call(0, "POST", "/swarm/init", init).await?;
        let swarm = self.call(0, "GET", "/swarm", Value::Null).await?;
        for number in 1..count {
            let join = json!({
                "ListenAddr": listen,
                "AdvertiseAddr": self.addr(number),
                "RemoteAddrs": [format!("{}:{PORT}", self.addr(0))],
                "JoinToken": swarm["JoinTokens"]["Manager"],
            });
            self.call(number, "POST", "/swarm/join", join).await?;
        }
        let all_reachable = |response: &Value| {
            let nodes = response.as_array().map_or(&[][..], Vec::as_slice);
            let is_reachable =
                |node: &&Value| node["ManagerStatus"]["Reachability"] == json!("reachable");
            nodes.iter().filter(is_reachable).count() == usize::from(count)
        };
        self.wait_for(0, "/nodes", all_reachable).await
    }

    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Returns a client that creates secrets on the leader over its own connection.
    pub async fn creator(&self, prefix: String, bytes: usize) -> io::Result<Creator> {
        Creator::connect(&self.socket(0), prefix, bytes).await
    }
}

impl Creator {
    /// Connects to any socket that serves the Docker API.
    pub async fn connect(socket: &Path, prefix: String, bytes: usize) -> io::Result<Self> {
        let engine = Engine::connect(socket).await?;
        // Build the base64 encoding of repeated 0xa5 bytes.
        let rest = ["", "pQ==", "paU="][bytes % 3];
        Ok(Self { engine, prefix, data: "paWl".repeat(bytes / 3) + rest, next: 0 })
    }

    pub async fn create(&mut self) -> Result<(), Status> {
        let name = format!("{}-{}", self.prefix, self.next);
        self.next += 1;
        let body = format!(r#"{{"Name":"{name}","Labels":{{}},"Data":"{}"}}"#, self.data);
        let result = self.engine.call("POST", "/secrets/create", &body).await;
        result.map(drop).map_err(|error| Status::unavailable(error.to_string()))
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        for child in &mut self.children {
            kill_process(Pid::from_child(child), Signal::TERM).ok();
        }
        let started = Instant::now();
        for child in &mut self.children {
            while started.elapsed() < SHUTDOWN_TIMEOUT && matches!(child.try_wait(), Ok(None)) {
                std::thread::sleep(Duration::from_millis(20));
            }
            kill_process(Pid::from_child(child), Signal::KILL).ok();
            child.wait().ok();
        }
        for name in &self.namespaces {
            ip(&format!("netns del {name}")).ok();
        }
        ip(&format!("link del {}", self.bridge)).ok();
    }
}
