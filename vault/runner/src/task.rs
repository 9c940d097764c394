//! A task as the rest of the daemon sees it: set up, told to go, watched, stopped. Dropping any
//! stage of it ends the task and all of its processes.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use thiserror::Error;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, watch};

use super::control::{Report, Request, TaskEnd};
use super::driver::{self, Helper, Ways};
use super::error::{IntoErrno, LaunchError};
use super::limits::{HANDSHAKE_MAX, REAP_MAX};
use super::spec::{CheckedSpec, LaunchSpec};

/// Detached mounts that become directories of a task, read-only.
#[derive(Debug)]
pub struct TaskMounts {
    /// `/run/secrets`.
    pub secrets: OwnedFd,
    /// `/run/configs`, if there are any.
    pub configs: Option<OwnedFd>,
}

impl From<OwnedFd> for TaskMounts {
    fn from(secrets: OwnedFd) -> Self {
        Self { secrets, configs: None }
    }
}

/// How a task ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskExit {
    Exited(i32),
    Signalled(i32),
    /// The kernel killed it at its own limit, or at that of all tasks.
    OutOfMemory {
        is_at_own_limit: bool,
    },
    /// Its helper died or failed first; the task died with it, and its own end is not known.
    Lost(String),
}

/// Sets a task up to the point where only its command is missing.
///
/// Needs a tokio runtime with I/O and time. Nothing is left behind when it fails or is cancelled.
pub async fn launch(
    spec: &LaunchSpec,
    mounts: impl Into<TaskMounts>,
) -> Result<Prepared, LaunchError> {
    let spec = CheckedSpec::parse(spec.clone())?;
    let started = driver::start(None, &spec.encode(), mounts.into());
    let mut helper = started.map_err(LaunchError::Helper)?;
    match answer(&mut helper, HANDSHAKE_MAX).await? {
        Report::Ready { init_pid } => Ok(Prepared { helper, init_pid }),
        other => Err(unexpected(other)),
    }
}

/// A task with everything but its command. Dropped without `go`, it is torn down.
pub struct Prepared {
    helper: Helper,
    init_pid: u32,
}

impl Prepared {
    /// The first process of the task's PID namespace, as this process sees it. It runs nothing of
    /// the task's, and lives as long as the task.
    pub fn init_pid(&self) -> u32 {
        self.init_pid
    }

    /// Starts the command.
    pub async fn go(self) -> Result<RunningTask, LaunchError> {
        let Self { mut helper, init_pid } = self;
        helper.requests.send(Request::Go).await.map_err(|_| LaunchError::HelperLost)?;
        match answer(&mut helper, HANDSHAKE_MAX).await? {
            Report::Started => RunningTask::of(helper, init_pid),
            other => Err(unexpected(other)),
        }
    }
}

pub(super) async fn answer(helper: &mut Helper, patience: Duration) -> Result<Report, LaunchError> {
    let answered = tokio::time::timeout(patience, helper.reports.recv()).await;
    let late = |_| LaunchError::TimedOut { secs: patience.as_secs() };
    answered.map_err(late)?.ok_or(LaunchError::HelperLost)
}

pub(super) fn unexpected(report: Report) -> LaunchError {
    match report {
        Report::Failed(failure) => failure.into(),
        Report::Refused(text) => LaunchError::Engine(text),
        Report::MapIds { .. }
        | Report::Ready { .. }
        | Report::Started
        | Report::Ended(_)
        | Report::Made { .. }
        | Report::Probed { .. }
        | Report::Unknown => LaunchError::Helper(Errno::PROTO),
    }
}

/// What a task writes. Unread, it fills a pipe of the kernel's and the task waits; dropped, the
/// task is told by SIGPIPE when it writes.
#[derive(Debug)]
pub struct TaskOutput {
    pub stdout: pipe::Receiver,
    pub stderr: pipe::Receiver,
}

/// A task whose command was started. Dropped, it is killed.
pub struct RunningTask {
    requests: mpsc::Sender<Request>,
    exit: watch::Receiver<Option<TaskExit>>,
    probed: watch::Receiver<Option<(u32, TaskEnd)>>,
    init_pid: u32,
    output: Option<TaskOutput>,
    socket: Option<OwnedFd>,
}

/// What a task may write before it has to wait for a reader.
const PIPE_BYTES: usize = 1 << 20;

/// What ties a task to the world: whoever has all of it can go on with the task.
#[derive(Debug)]
pub struct Ties {
    /// To its helper.
    pub socket: OwnedFd,
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
    /// Its PID namespace.
    pub namespace: OwnedFd,
}

fn output_of(stdout: OwnedFd, stderr: OwnedFd) -> io::Result<TaskOutput> {
    let reader = pipe::Receiver::from_owned_fd;
    Ok(TaskOutput { stdout: reader(stdout)?, stderr: reader(stderr)? })
}

impl RunningTask {
    pub(super) fn of(helper: Helper, init_pid: u32) -> Result<Self, LaunchError> {
        let Helper { requests, exit, probed, stdout, stderr, socket, reports: _ } = helper;
        let output = output_of(stdout.into(), stderr.into());
        let output = output.map_err(|error| LaunchError::Helper(error.into_errno()))?;
        let (output, socket) = (Some(output), Some(socket));
        Ok(Self { requests, exit, probed, init_pid, output, socket })
    }

    /// Goes on with a task that another process started.
    pub fn go_on(ties: &Ties, init_pid: u32) -> io::Result<Self> {
        let output = output_of(ties.stdout.try_clone()?, ties.stderr.try_clone()?)?;
        let Ways { requests, exit, probed } = driver::go_on(ties.socket.try_clone()?)?;
        Ok(Self { requests, exit, probed, init_pid, output: Some(output), socket: None })
    }

    /// What another process needs to go on with this task. Before its output is taken, and once.
    pub fn ties(&mut self) -> io::Result<Ties> {
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let output = self.output.as_ref().ok_or_else(gone)?;
        let namespace = std::fs::File::open(format!("/proc/{}/ns/pid", self.init_pid))?;
        for pipe in [output.stdout.as_fd(), output.stderr.as_fd()] {
            // Nobody reads while there is no daemon. Where it may not grow, it stays as it is.
            rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES).ok();
        }
        Ok(Ties {
            stdout: output.stdout.as_fd().try_clone_to_owned()?,
            stderr: output.stderr.as_fd().try_clone_to_owned()?,
            namespace: namespace.into(),
            socket: self.socket.take().ok_or_else(gone)?,
        })
    }

    /// The first process of the task's PID namespace, as this process sees it.
    pub fn init_pid(&self) -> u32 {
        self.init_pid
    }

    /// The way to ask the task how it is, wherever the task itself is kept. It does not keep it alive.
    pub fn prober(&self) -> Prober {
        // Not one that the daemon before this one was told of.
        let number = u32::from_le_bytes(coffer_os::entropy::random());
        Prober { requests: self.requests.downgrade(), probed: self.probed.clone(), number }
    }

    /// What the task writes; none the second time.
    pub fn take_output(&mut self) -> Option<TaskOutput> {
        self.output.take()
    }

    /// Waits for the end of the task; then no process of it or for it is left. May be asked again.
    pub async fn wait(&mut self) -> TaskExit {
        let exit = self.exit.wait_for(Option::is_some).await;
        let known = exit.ok().and_then(|exit| exit.clone());
        known.unwrap_or_else(|| TaskExit::Lost("daemon is ending".to_owned()))
    }

    /// Something to stop the task with, wherever the task itself is kept. It does not keep it
    /// alive.
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle { requests: self.requests.downgrade() }
    }
}

/// Why a signal was not passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum StopError {
    #[error("{0} is not the number of a signal")]
    NoSuchSignal(i32),
    #[error("task is over")]
    Ended,
}

/// Signals a task's command. Returns when the signal is on its way; the end itself is for `wait`.
#[derive(Debug, Clone)]
pub struct StopHandle {
    requests: mpsc::WeakSender<Request>,
}

impl StopHandle {
    /// Sends a signal, and SIGKILL to all of the task once `grace` is over. The shortest grace
    /// asked for holds.
    pub async fn stop(&self, signal: i32, grace: Duration) -> Result<(), StopError> {
        let signal = parse_signal(signal)?;
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.ask(Request::Stop { signal, grace_ms }).await
    }

    /// Sends a signal and nothing more.
    pub async fn signal(&self, signal: i32) -> Result<(), StopError> {
        let signal = parse_signal(signal)?;
        self.ask(Request::Signal { signal }).await
    }

    async fn ask(&self, request: Request) -> Result<(), StopError> {
        let requests = self.requests.upgrade().ok_or(StopError::Ended)?;
        requests.send(request).await.map_err(|_| StopError::Ended)
    }
}

/// Runs the test of a task.
#[derive(Debug)]
pub struct Prober {
    requests: mpsc::WeakSender<Request>,
    probed: watch::Receiver<Option<(u32, TaskEnd)>>,
    number: u32,
}

/// What came of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probed {
    Exited(i32),
    Signalled(i32),
    Late,
}

impl Prober {
    /// Runs it to its end, or to that of the time that it has. One at a time.
    pub async fn probe(&mut self, time: Duration) -> Result<Probed, StopError> {
        self.number = self.number.wrapping_add(1);
        let number = self.number;
        self.ask(Request::Probe { number }).await?;
        let is_it = |probed: &Option<(u32, TaskEnd)>| probed.is_some_and(|(of, _)| of == number);
        if let Ok(ended) = tokio::time::timeout(time, self.probed.wait_for(is_it)).await {
            let end = ended.map_err(|_| StopError::Ended)?.map(|(_, end)| end);
            return Ok(match end.ok_or(StopError::Ended)? {
                TaskEnd::Exited(code) => Probed::Exited(code),
                TaskEnd::Signalled(signal) => Probed::Signalled(signal),
                TaskEnd::OutOfMemory { .. } => Probed::Signalled(libc::SIGKILL),
            });
        }
        self.ask(Request::EndProbe).await?;
        // Until it is gone no other one is started.
        let gone = tokio::time::timeout(REAP_MAX, self.probed.wait_for(is_it)).await;
        gone.map_or(Ok(()), |ended| ended.map(drop).map_err(|_| StopError::Ended))?;
        Ok(Probed::Late)
    }

    async fn ask(&self, request: Request) -> Result<(), StopError> {
        let requests = self.requests.upgrade().ok_or(StopError::Ended)?;
        requests.send(request).await.map_err(|_| StopError::Ended)
    }
}

/// Signals of Linux have the numbers 1 to 64; the C library keeps 32 and 33 for itself.
fn parse_signal(signal: i32) -> Result<i32, StopError> {
    match signal {
        1..=31 | 34..=64 => Ok(signal),
        _ => Err(StopError::NoSuchSignal(signal)),
    }
}
