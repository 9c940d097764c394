//! Runs Debian's stock Docker Engine in its own network namespace. The packages are downloaded once
//! into cargo's target directory and never installed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::hosts::{Hosts, command_on};
use crate::node::clean_command;
use crate::packages::debian;
use crate::run::Run;
use crate::scratch::Scratch;
use crate::wait::{WAIT_TIMEOUT, wait_until};

/// The Debian packages for Docker Engine, the programs that it runs, and their libraries.
const PACKAGES: [&str; 11] = [
    "docker.io",
    "containerd",
    "runc",
    "iptables",
    "libdevmapper1.02.1",
    "libip4tc2",
    "libip6tc2",
    "libxtables12",
    "libnftnl11",
    "libmnl0",
    "libnfnetlink0",
];
/// A script that gives an engine its own `/run` and cgroup v2 mount, so that it does not use the
/// host's.
const START: &str = "mount --make-rprivate / && mount -t tmpfs none /run && mkdir -p /sys/fs/cgroup \
    && { ! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup; } \
    && mount -t cgroup2 none /sys/fs/cgroup && eval \"$BEFORE\" && exec \"$@\"";
/// How long to wait for an engine to shut down, along with its containerd.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// The networking available to an engine's containers.
#[derive(Clone, Copy)]
enum Networks {
    /// No networking, which needs the fewest kernel features.
    None,
    /// Bridge networks with name resolution, and ports published on the engine's address.
    Bridges,
}

/// An HTTP response from an engine.
#[derive(Debug)]
pub struct EngineResponse {
    pub status: u16,
    pub body: String,
}

/// A running engine, connected by a bridge to other engines and to this host.
pub struct Engine {
    scratch: Scratch,
    hosts: Arc<Hosts>,
    /// The index of this engine's host.
    index: usize,
    networks: Networks,
    child: Child,
}

/// Returns the directory with the engine's programs. To try another version, unpack its packages
/// over a copy of that directory, and name the copy in `COFFER_DOCKER`.
pub fn programs() -> PathBuf {
    std::env::var_os("COFFER_DOCKER").map_or_else(|| debian("docker", &PACKAGES), PathBuf::from)
}

/// Returns a command for the Docker CLI.
pub fn docker() -> Command {
    clean_command(&programs().join("usr/bin/docker"))
}

impl Engine {
    /// Starts an engine.
    pub fn for_test() -> Self {
        Self::start_many(1).remove(0)
    }

    /// Starts an engine with the usual networking, including bridges, container names and published
    /// ports.
    pub fn with_networks() -> Self {
        Self::start(1, Networks::Bridges).remove(0)
    }

    /// Starts `count` engines that can reach each other.
    pub fn start_many(count: usize) -> Vec<Self> {
        Self::start(count, Networks::None)
    }

    fn start(count: usize, networks: Networks) -> Vec<Self> {
        let programs = programs();
        let hosts = Arc::new(Hosts::for_test(count));
        let start_engine = |index| {
            let scratch = Scratch::new();
            let hosts = Arc::clone(&hosts);
            let child = command(&programs, &scratch, &hosts.host(index), networks).spawn();
            Self { scratch, hosts, index, networks, child: child.expect("the engine should start") }
        };
        let engines: Vec<Self> = (0..count).map(start_engine).collect();
        for engine in &engines {
            wait_until("the engine is ready", || engine.call("GET", "/_ping", "").is_some());
        }
        engines
    }

    /// Stops the engine and its containers, as a host shutdown would.
    pub fn shut_down(&mut self) {
        self.signal(Signal::TERM);
        self.child.wait().expect("the engine process should be waitable");
    }

    /// Starts the engine again with an empty `/run`, after running `before` in its namespace.
    pub fn boot(&mut self, before: &str) {
        let programs = programs();
        let mut command =
            command(&programs, &self.scratch, &self.hosts.host(self.index), self.networks);
        self.child = command.env("BEFORE", before).spawn().expect("the engine should start");
        wait_until("the engine is ready", || self.call("GET", "/_ping", "").is_some());
    }

    /// Returns the network of hosts that this engine is on.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Returns the address at which the engine reaches `port` on this host.
    pub fn host(&self, port: u16) -> String {
        format!("{}:{port}", self.hosts.outside_address())
    }

    /// Returns the engine's IP address.
    pub fn address(&self) -> String {
        self.hosts.address(self.index)
    }

    /// Returns a command for the Docker CLI from the same packages.
    pub fn client(&self) -> Command {
        docker()
    }

    /// Returns the engine's standard error output.
    pub fn log(&self) -> String {
        fs::read_to_string(self.scratch.path("log")).unwrap_or_default()
    }

    /// Runs a shell script in the engine's mount namespace.
    pub fn run_inside(&self, script: &str) {
        let namespace = format!("--mount=/proc/{}/ns/mnt", self.child.id());
        let run =
            Run::execute(Command::new("nsenter").args([&namespace, "sh", "-ec", script]), b"");
        run.assert_ok();
    }

    /// Returns the directory with everything that the engine keeps on disk.
    pub fn dir(&self) -> &Path {
        self.scratch.dir()
    }

    /// Returns the path of the engine's API socket.
    pub fn socket(&self) -> PathBuf {
        self.scratch.path("docker.sock")
    }

    /// Returns the environment variables that make a daemon run images on this engine.
    pub fn environment(&self) -> Vec<(String, String)> {
        let host = format!("unix://{}", self.socket().display());
        let variables = [("COFFERD_RUNNER", "docker".to_owned()), ("COFFERD_DOCKER_HOST", host)];
        variables.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Sends the engine a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the engine should be running");
    }

    /// Imports a busybox image and returns its name.
    pub fn image(&self) -> &'static str {
        let programs = debian("busybox", &["busybox-static"]);
        let root = self.scratch.path("image");
        let archive = self.scratch.path("image.tar");
        fs::create_dir_all(root.join("bin")).expect("the scratch directory should be writable");

        let busybox = ["bin/busybox", "usr/bin/busybox"].map(|path| programs.join(path));
        let busybox =
            busybox.iter().find(|path| path.exists()).expect("the package should contain busybox");
        fs::copy(busybox, root.join("bin/busybox"))
            .expect("the scratch directory should be writable");
        for name in
            ["sh", "cat", "echo", "httpd", "id", "ls", "nc", "sleep", "test", "touch", "true"]
        {
            let link = root.join("bin").join(name);
            symlink("busybox", link).expect("the scratch directory should be writable");
        }

        let archive = archive.to_str().expect("test paths are UTF-8");
        Run::execute(Command::new("tar").args(["-cf", archive, "."]).current_dir(&root), b"")
            .assert_ok();

        let bytes = fs::read(archive).expect("the archive should exist");
        let response = self.send(
            "POST",
            "/images/create?fromSrc=-&repo=box&tag=1",
            "application/x-tar",
            &bytes,
        );
        assert!(response.as_ref().is_some_and(|response| response.status == 200), "{response:?}");
        "box:1"
    }

    /// Sends an API request. Returns `None` if there is no response.
    pub fn call(&self, method: &str, path: &str, body: &str) -> Option<EngineResponse> {
        self.send(method, path, "application/json", body.as_bytes())
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> Option<EngineResponse> {
        let mut stream = UnixStream::connect(self.socket()).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
        let head = format!(
            "{method} /v1.41{path} HTTP/1.0\r\nHost: docker\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some(EngineResponse { status, body: body.to_owned() })
    }

    /// Performs `docker swarm join`.
    pub fn join(&self, remote: &str, token: &str) -> EngineResponse {
        let body = serde_json::json!({
            "ListenAddr": "0.0.0.0:2377",
            "AdvertiseAddr": self.address(),
            "RemoteAddrs": [remote],
            "JoinToken": token,
        });
        self.call("POST", "/swarm/join", &body.to_string()).expect("the engine should respond")
    }

    /// Performs `docker swarm leave --force`.
    pub fn leave(&self) -> EngineResponse {
        self.call("POST", "/swarm/leave?force=true", "").expect("the engine should respond")
    }

    /// Returns the `Swarm` section of the engine's `/info`.
    pub fn swarm(&self) -> Value {
        let response = self.call("GET", "/info", "").expect("the engine should respond");
        let info: Value =
            serde_json::from_str(&response.body).expect("the response should be JSON");
        info["Swarm"].clone()
    }
}

fn command(programs: &Path, scratch: &Scratch, host: &str, networks: Networks) -> Command {
    // The package's install script would normally create this link, but we do not run it.
    let links = scratch.path("bin");
    if fs::create_dir(&links).is_ok() {
        scratch.file("daemon.json", b"{}");
        symlink(programs.join("usr/sbin/xtables-nft-multi"), links.join("iptables"))
            .expect("the scratch directory should be writable");
    }

    let mut path = OsString::from(links);
    for dir in ["usr/bin", "usr/sbin", "sbin"] {
        path.push(":");
        path.push(programs.join(dir));
    }
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());

    let log = File::create(scratch.path("log")).expect("the scratch directory should be writable");
    let mut command = command_on(host, Path::new("unshare"));
    command
        .args(["--mount", "sh", "-c", START, "sh"])
        .arg(programs.join("usr/sbin/dockerd"))
        .arg("--data-root")
        .arg(scratch.path("data"))
        .arg("--config-file")
        .arg(scratch.path("daemon.json"))
        .arg("--pidfile")
        .arg(scratch.path("pid"))
        .arg("--host")
        .arg(format!("unix://{}", scratch.path("docker.sock").display()))
        .args(["--label", "shelf=3"])
        // Test registries have no certificates.
        .args(["--insecure-registry", "198.18.0.0/15"])
        .env("PATH", path)
        .env("LD_LIBRARY_PATH", programs.join("usr/lib/x86_64-linux-gnu"))
        .env("XTABLES_LIBDIR", programs.join("usr/lib/x86_64-linux-gnu/xtables"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);

    if matches!(networks, Networks::None) {
        command.args(["--storage-driver", "vfs", "--bridge", "none"]);
        command.args(["--iptables=false", "--ip-masq=false", "--userland-proxy=false"]);
    }
    command
}

impl Drop for Engine {
    fn drop(&mut self) {
        // A failed test may have left the engine suspended.
        kill_process(Pid::from_child(&self.child), Signal::CONT).ok();
        kill_process(Pid::from_child(&self.child), Signal::TERM).ok();
        let start = Instant::now();
        while start.elapsed() < SHUTDOWN_TIMEOUT && matches!(self.child.try_wait(), Ok(None)) {
            std::thread::sleep(Duration::from_millis(20));
        }
        kill_process(Pid::from_child(&self.child), Signal::KILL).ok();
        self.child.wait().ok();
    }
}
