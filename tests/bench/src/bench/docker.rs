//! Runs a Docker Engine from Debian's packages, with one worker as its volume driver.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::daemon::Daemon;
use crate::engine::Engine;
use crate::{Failure, run};

/// An image that contains only `/busybox`.
pub const IMAGE: &str = "box";

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// A script that gives an engine its own `/run` and cgroup v2 mount, so that it does not use the
/// host's, and links the volume driver's socket there.
const START: &str = r#"
    mount -t tmpfs none /run
    mkdir -p /run/docker/plugins /sys/fs/cgroup
    ln -s "$DRIVER" /run/docker/plugins/coffer.sock
    ! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup
    mount -t cgroup2 none /sys/fs/cgroup
    exec "$@""#;

/// A running engine, whose containers have no network.
pub struct Docker {
    socket: PathBuf,
    child: Child,
}

impl Docker {
    /// Starts the engine that `worker` expects, and imports `IMAGE`.
    pub async fn start(packages: &Path, worker: &Daemon) -> Result<Self, Failure> {
        let socket = worker.engine_socket();
        let home = socket.with_file_name("docker");
        fs::create_dir(&home)?;
        fs::write(home.join("daemon.json"), "{}")?;

        let root = packages.display();
        let child = Command::new("unshare")
            .args(["--mount", "--net", "sh", "-ec", START, "sh", "dockerd"])
            .arg(format!("--host=unix://{}", socket.display()))
            .arg(format!("--data-root={}/data", home.display()))
            .arg(format!("--config-file={}/daemon.json", home.display()))
            .args(["--storage-driver=vfs", "--bridge=none", "--iptables=false"])
            .args(["--ip-masq=false", "--userland-proxy=false"])
            .env("DRIVER", worker.plugin_socket())
            .env("PATH", format!("{root}/usr/bin:{root}/usr/sbin:{}", std::env::var("PATH")?))
            .env("LD_LIBRARY_PATH", format!("{root}/lib/x86_64-linux-gnu"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(home.join("log"))?)
            .spawn()?;
        let docker = Self { socket, child };

        let start = Instant::now();
        while docker.call("GET", "/_ping", "").await.is_err() {
            if start.elapsed() > STARTUP_TIMEOUT {
                let log = fs::read_to_string(home.join("log"))?;
                return Err(format!("Docker did not start:\n{log}").into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let archive = home.join("image.tar");
        let mut tar = Command::new("tar");
        run(tar.arg("-cf").arg(&archive).arg("busybox").current_dir(packages.join("bin")))?;
        let path = format!("/images/create?fromSrc=-&repo={IMAGE}&tag=latest");
        let mut connection = Engine::connect(&docker.socket).await?;
        connection.send("POST", &path, "application/x-tar", &fs::read(archive)?).await?;
        Ok(docker)
    }

    /// Creates a container and starts it.
    pub async fn run(&self, container: &Value) -> io::Result<()> {
        let created = self.call("POST", "/containers/create", &container.to_string()).await?;
        let id = created["Id"].as_str().unwrap_or_default();
        self.call("POST", &format!("/containers/{id}/start"), "").await.map(drop)
    }

    async fn call(&self, method: &str, path: &str, body: &str) -> io::Result<Value> {
        Engine::connect(&self.socket).await?.call(method, path, body).await
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).ok();
        self.child.wait().ok();
    }
}
