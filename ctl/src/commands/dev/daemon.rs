//! Finds, starts and stops the temporary cluster's `cofferd`.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::commands::dev::DevError;
use crate::commands::dev::dev_dir::DevDir;
use crate::host::Host;
use crate::human::os_error;
use crate::limits::POLL_EVERY;

/// Timeouts for the daemon's startup and shutdown.
const START_SECS: u64 = 20;
const STOP_SECS: u64 = 10;

/// The number of daemon log lines to show on failure.
const LAST_LINES: usize = 20;

const BINARY: &str = "cofferd";

/// Looks for `cofferd` next to this executable, and then in `PATH`.
pub(super) fn find() -> Option<PathBuf> {
    let exe_dir = std::env::current_exe().ok().and_then(|exe| exe.parent().map(Path::to_owned));
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = exe_dir.into_iter().chain(std::env::split_paths(&search_path));
    dirs.map(|dir| dir.join(BINARY)).find(|candidate| candidate.is_file())
}

/// A running daemon, which is killed on drop unless it has been stopped.
pub(super) struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts the daemon in its own process group. Ctrl-C then reaches only this process, which can
    /// stop the daemon cleanly. Without FUSE, the daemon delivers files through tmpfs.
    pub(super) fn start(binary: &Path, dev_dir: &DevDir, has_fuse: bool) -> Result<Self, DevError> {
        let start_error = |error: io::Error| DevError::Start {
            binary: binary.to_owned(),
            reason: os_error(&error),
        };
        let log = File::create_new(dev_dir.log()).map_err(start_error)?;

        let mut command = Command::new(binary);
        command.arg("--state-dir").arg(dev_dir.state_dir()).arg("--run-dir").arg(dev_dir.run_dir());
        // With port 0, the kernel chooses one that a real daemon is not using.
        command.args(["--listen-addr", "127.0.0.1:0", "--log-level", "warn"]);
        if !has_fuse {
            command.args(["--delivery", "tmpfs"]);
        }
        if !rustix::process::geteuid().is_root() {
            command.arg("--rootless");
        }

        // Do not inherit settings meant for this machine's real daemon.
        let inherited = std::env::vars_os().map(|(name, _)| name);
        for name in inherited.filter(|name| name.to_string_lossy().starts_with("COFFERD_")) {
            command.env_remove(name);
        }

        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        let child = command.spawn().map_err(start_error)?;
        Ok(Self { child, log: dev_dir.log() })
    }

    /// Waits until the daemon responds, and fails if it exits first.
    pub(super) async fn wait_until_ready(&mut self, host: &Host) -> Result<(), DevError> {
        let started = Instant::now();
        let mut last_error = None;
        while started.elapsed() < Duration::from_secs(START_SECS) {
            if let Some(status) = self.poll() {
                return Err(self.exit_error(status));
            }
            if host.path().exists() {
                match connect_and_probe(host).await {
                    Ok(()) => return Ok(()),
                    Err(error) => last_error = Some(error),
                }
            }
            sleep(POLL_EVERY).await;
        }
        Err(DevError::not_ready(START_SECS, last_error, self.last_lines()))
    }

    /// Waits for the daemon to exit unexpectedly.
    pub(super) async fn wait_for_exit(&mut self) -> DevError {
        loop {
            if let Some(status) = self.poll() {
                return self.exit_error(status);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Sends SIGTERM, and kills the daemon if it does not exit in time.
    pub(super) async fn stop(mut self) -> Result<(), DevError> {
        let started = Instant::now();
        if self.poll().is_none() {
            self.signal(Signal::TERM)?;
        }
        while self.poll().is_none() {
            if started.elapsed() > Duration::from_secs(STOP_SECS) {
                self.kill();
                let lines = self.last_lines();
                return Err(DevError::Stop(format!(
                    "it did not exit within {STOP_SECS} seconds and was killed; its last output was:\n{lines}"
                )));
            }
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Returns the exit status if the daemon has exited. `try_wait` cannot fail for our own child.
    fn poll(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    fn signal(&self, signal: Signal) -> Result<(), DevError> {
        kill_process(Pid::from_child(&self.child), signal)
            .map_err(|error| DevError::Stop(os_error(&error.into())))
    }

    fn kill(&mut self) {
        kill_process_group(Pid::from_child(&self.child), Signal::KILL).ok();
        self.child.wait().ok();
    }

    fn exit_error(&self, status: ExitStatus) -> DevError {
        DevError::Died { status: status.to_string(), last_lines: self.last_lines() }
    }

    fn last_lines(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        let start = lines.len().saturating_sub(LAST_LINES);
        if lines.is_empty() { "(nothing)".to_owned() } else { lines[start..].join("\n") }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.poll().is_none() {
            self.kill();
        }
    }
}

async fn connect_and_probe(host: &Host) -> Result<(), crate::client::CallError> {
    Client::connect(host).await?.probe().await
}
