//! Runs an operator's program as a filter from standard input to standard output, with limits on
//! its time and output. Data passes only through pipes.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::{oom, simulation};

/// The time limit of one run. A TPM or a remote key service needs a few seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for standard output, and for standard error.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The owner that a user namespace shows for the files of all other users, including root.
const UNMAPPED_UID: u32 = 65_534;

/// A program that is trusted with keys.
#[derive(Clone, Debug)]
pub struct Filter {
    /// An absolute path.
    pub program: PathBuf,
    pub is_rootless: bool,
}

/// The result of a program that exited in time. Either stream may contain a key.
pub struct FilterOutput {
    pub status: ExitStatus,
    pub stdout: Zeroizing<Vec<u8>>,
    pub stderr: Zeroizing<Vec<u8>>,
}

/// An error from running a filter. Each message continues a sentence that names the program.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    #[error("cannot be run: {0}")]
    Io(io::Error),
    #[error(
        "was not run, because other users can modify {} (fix that with chown root and chmod go-w)",
        .0.display()
    )]
    Writable(PathBuf),
    #[error("did not finish within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("printed more than {} KiB", OUTPUT_BYTES_MAX >> 10)]
    Flood,
}

impl From<io::Error> for FilterError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl Filter {
    /// Runs the program with one argument. Its whole process group is killed when it exits or
    /// exceeds a limit, and when this future is dropped.
    pub async fn run(
        &self,
        argument: &'static str,
        input: &[u8],
    ) -> Result<FilterOutput, FilterError> {
        let filter = self.clone();
        let running = async {
            simulation::blocking(move || filter.spawn(argument)).await??.exchange(input).await
        };
        timeout(TIMEOUT, running).await.map_err(|_| FilterError::Timeout)?
    }

    fn spawn(&self, argument: &str) -> Result<ProcessGroup, FilterError> {
        let child = Command::new(self.trusted_path()?)
            .arg(argument)
            .current_dir("/")
            // systemd's tools would report their own status as the daemon's.
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()?;
        // This fails if the program has already exited.
        oom::unprotect_child(child.id()).ok();
        Ok(ProcessGroup { watchdog: spawn_watchdog(&child).ok(), leader: Some(child) })
    }

    /// Resolves the program's path, provided that no other user can modify or replace the program.
    fn trusted_path(&self) -> Result<PathBuf, FilterError> {
        let resolved = fs::canonicalize(&self.program)?;
        for path in resolved.ancestors().chain(self.program.ancestors()) {
            if !self.is_protected(path)? {
                return Err(FilterError::Writable(path.to_owned()));
            }
        }
        Ok(resolved)
    }

    fn is_protected(&self, path: &Path) -> io::Result<bool> {
        let metadata = fs::symlink_metadata(path)?;
        // A rootless daemon's own user is mapped to 0.
        let is_owned = metadata.uid() == 0 || self.is_rootless && metadata.uid() == UNMAPPED_UID;
        let is_sticky = metadata.is_dir() && metadata.mode() & 0o1000 != 0;
        Ok(is_owned && (metadata.mode() & 0o022 == 0 || is_sticky || metadata.is_symlink()))
    }
}

/// Adds a process to the leader's group that kills the group when its input closes, which happens
/// even if the daemon is killed. It is best effort, because a minimal system may have no shell.
fn spawn_watchdog(leader: &Child) -> io::Result<Child> {
    Command::new("/bin/sh")
        .args(["-c", "read -r line; kill -KILL 0"])
        .env_clear()
        .stdin(Stdio::piped())
        .process_group(leader.id().cast_signed())
        .spawn()
}

/// A running program and its descendants.
struct ProcessGroup {
    /// `None` once it is reaped, after which the group's ID could be reused.
    leader: Option<Child>,
    watchdog: Option<Child>,
}

impl ProcessGroup {
    /// Writes the input and reads both outputs concurrently, until the program exits.
    async fn exchange(mut self, input: &[u8]) -> Result<FilterOutput, FilterError> {
        let child = self.leader.as_mut().expect("the leader has not been reaped");
        let pid = Pid::from_child(child);
        let process = pidfd_open(pid, PidfdFlags::empty()).map_err(io::Error::from)?;
        // Like a pipe, this descriptor can be polled. It becomes readable when the process exits.
        let process = pipe::Receiver::from_owned_fd_unchecked(process)?;

        let mut stdin = pipe::Sender::from_owned_fd(piped(child.stdin.take()))?;
        let write = async move {
            // A program that fails early does not read its input, and its exit status says why.
            stdin.write_all(input).await.ok();
            Ok::<_, FilterError>(())
        };
        let exit = async {
            process.readable().await?;
            // Background processes would keep the pipes open.
            kill_process_group(pid, Signal::KILL).ok();
            Ok::<_, FilterError>(())
        };

        let stdout = read(piped(child.stdout.take()));
        let stderr = read(piped(child.stderr.take()));
        let (stdout, stderr, (), ()) = tokio::try_join!(stdout, stderr, write, exit)?;

        let status = child.wait()?;
        self.leader = None;
        Ok(FilterOutput { status, stdout, stderr })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = &self.leader {
            kill_process_group(Pid::from_child(leader), Signal::KILL).ok();
        }
        let children = [self.watchdog.take(), self.leader.take()];
        // A process that is stuck in a device driver can take a long time to exit.
        thread::Builder::new().spawn(move || children.map(|child| child?.wait().ok())).ok();
    }
}

fn piped(stream: Option<impl Into<OwnedFd>>) -> OwnedFd {
    stream.expect("all three streams are pipes").into()
}

async fn read(stream: OwnedFd) -> Result<Zeroizing<Vec<u8>>, FilterError> {
    let mut stream = pipe::Receiver::from_owned_fd(stream)?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(OUTPUT_BYTES_MAX + 1));
    while stream.read_buf(&mut *bytes).await? > 0 {
        if bytes.len() > OUTPUT_BYTES_MAX {
            return Err(FilterError::Flood);
        }
    }
    Ok(bytes)
}
