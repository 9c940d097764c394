//! The daemon's API for preparing, starting, watching and stopping a task. Dropping the task at any
//! stage kills all of its processes.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use coffer_core::number::saturate;
use rustix::io::Errno;
use thiserror::Error;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, watch};

use super::control::{Report, Request, TaskEnd};
use super::driver::{self, Helper, HelperChannels, Outcomes};
use super::error::{IntoErrno, LaunchError};
use super::limits::{HANDSHAKE_MAX, REAP_MAX};
use super::notification::Notification;
use super::spec::{CheckedSpec, LaunchSpec};

/// Detached mounts that become read-only directories in a task.
#[derive(Debug)]
pub struct TaskMounts {
    /// Mounted at `/run/secrets`.
    pub secrets: OwnedFd,
    /// Mounted at `/run/configs`, if the task has configs.
    pub configs: Option<OwnedFd>,
}

impl From<OwnedFd> for TaskMounts {
    fn from(secrets: OwnedFd) -> Self {
        Self { secrets, configs: None }
    }
}

/// A task's exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskExit {
    Exited(i32),
    Signalled(i32),
    /// The kernel killed the task for exceeding its own memory limit or the combined limit for all
    /// tasks.
    OutOfMemory {
        is_at_own_limit: bool,
    },
    /// The helper died or failed, which also killed the task, so the task's exit status is unknown.
    Lost(String),
}

/// Prepares a task without starting its command.
///
/// Requires a tokio runtime with I/O and timers enabled. Nothing is left behind if this fails or is
/// canceled.
pub async fn launch(
    spec: &LaunchSpec,
    mounts: impl Into<TaskMounts>,
) -> Result<PreparedTask, LaunchError> {
    let spec = CheckedSpec::parse(spec.clone())?;
    let ends = spec.is_attached().then(input_socket).transpose();
    let (reader, input) = ends.map_err(|error| LaunchError::Helper(error.into_errno()))?.unzip();

    let started = driver::start(None, &spec.encode(), mounts.into(), reader);
    let mut helper = started.map_err(LaunchError::Helper)?;
    match next_report(&mut helper, HANDSHAKE_MAX).await? {
        Report::Ready { init_pid } => Ok(PreparedTask { helper, init_pid, input }),
        other => Err(unexpected(other)),
    }
}

/// Returns the helper's end and the daemon's. Unlike a pipe, a socket shows whether it was shut
/// down on purpose or closed.
fn input_socket() -> io::Result<(OwnedFd, UnixStream)> {
    let (helper_end, daemon_end) = std::os::unix::net::UnixStream::pair()?;
    daemon_end.set_nonblocking(true)?;
    Ok((helper_end.into(), UnixStream::from_std(daemon_end)?))
}

/// A task whose command is ready to start. Dropping it tears the task down.
pub struct PreparedTask {
    helper: Helper,
    init_pid: u32,
    input: Option<UnixStream>,
}

impl PreparedTask {
    /// Returns the PID of the task's init process in the caller's namespace. That process runs none
    /// of the task's code, and lives as long as the task.
    pub fn init_pid(&self) -> u32 {
        self.init_pid
    }

    /// Starts the command.
    pub async fn start(self) -> Result<RunningTask, LaunchError> {
        let Self { mut helper, init_pid, input } = self;
        helper.requests.send(Request::Go).await.map_err(|_| LaunchError::HelperLost)?;
        match next_report(&mut helper, HANDSHAKE_MAX).await? {
            Report::Started => {
                Ok(RunningTask { input, ..RunningTask::from_helper(helper, init_pid)? })
            }
            other => Err(unexpected(other)),
        }
    }
}

pub(super) async fn next_report(
    helper: &mut Helper,
    time_limit: Duration,
) -> Result<Report, LaunchError> {
    let received = tokio::time::timeout(time_limit, helper.reports.recv()).await;
    let timeout_error = |_| LaunchError::TimedOut { secs: time_limit.as_secs() };
    received.map_err(timeout_error)?.ok_or(LaunchError::HelperLost)
}

pub(super) fn unexpected(report: Report) -> LaunchError {
    match report {
        Report::Failed(failure) => failure.into(),
        Report::Refused(text) => LaunchError::Engine(text),
        Report::MapIds { .. }
        | Report::Ready { .. }
        | Report::Started
        | Report::Ended(_)
        | Report::Created { .. }
        | Report::Probed { .. }
        | Report::Notified { .. }
        | Report::Unknown => LaunchError::Helper(Errno::PROTO),
    }
}

/// A task's output. If it is not read, the task blocks when the pipe fills. If it is dropped, the
/// task gets SIGPIPE on writing.
#[derive(Debug)]
pub struct TaskOutput {
    pub stdout: pipe::Receiver,
    pub stderr: pipe::Receiver,
}

/// A task whose command has started. Dropping it kills the task.
pub struct RunningTask {
    requests: mpsc::Sender<Request>,
    exit: watch::Receiver<Option<TaskExit>>,
    outcomes: watch::Receiver<Outcomes>,
    init_pid: u32,
    input: Option<UnixStream>,
    output: Option<TaskOutput>,
    socket: Option<OwnedFd>,
}

/// How much output a task can write before it blocks waiting for a reader.
const PIPE_BYTES: usize = 1 << 20;

/// The descriptors that another process needs to take over a task.
#[derive(Debug)]
pub struct TaskDescriptors {
    /// The socket to the task's helper.
    pub socket: OwnedFd,
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
    /// The task's PID namespace.
    pub namespace: OwnedFd,
}

fn open_task_output(stdout: OwnedFd, stderr: OwnedFd) -> io::Result<TaskOutput> {
    let reader = pipe::Receiver::from_owned_fd;
    Ok(TaskOutput { stdout: reader(stdout)?, stderr: reader(stderr)? })
}

impl RunningTask {
    pub(super) fn from_helper(helper: Helper, init_pid: u32) -> Result<Self, LaunchError> {
        let Helper { requests, exit, outcomes, stdout, stderr, socket, reports: _ } = helper;
        let output = open_task_output(stdout.into(), stderr.into());
        let output = output.map_err(|error| LaunchError::Helper(error.into_errno()))?;
        let output = Some(output);
        let socket = Some(socket);
        Ok(Self { requests, exit, outcomes, init_pid, input: None, output, socket })
    }

    /// Adopts a task that another process started.
    pub fn adopt(descriptors: &TaskDescriptors, init_pid: u32) -> io::Result<Self> {
        let TaskDescriptors { socket, stdout, stderr, .. } = descriptors;
        let output = Some(open_task_output(stdout.try_clone()?, stderr.try_clone()?)?);
        let HelperChannels { requests, exit, outcomes } = driver::adopt(socket.try_clone()?)?;
        Ok(Self { requests, exit, outcomes, init_pid, input: None, output, socket: None })
    }

    /// Returns the descriptors that another process needs to adopt this task. Call it only once,
    /// before `take_output`.
    pub fn descriptors(&mut self) -> io::Result<TaskDescriptors> {
        let not_found = || io::Error::from(io::ErrorKind::NotFound);
        let output = self.output.as_ref().ok_or_else(not_found)?;
        let namespace = std::fs::File::open(format!("/proc/{}/ns/pid", self.init_pid))?;
        for pipe in [output.stdout.as_fd(), output.stderr.as_fd()] {
            // Enlarge the pipes if permitted, because they are not read while the daemon is down.
            rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES).ok();
        }
        Ok(TaskDescriptors {
            stdout: output.stdout.as_fd().try_clone_to_owned()?,
            stderr: output.stderr.as_fd().try_clone_to_owned()?,
            namespace: namespace.into(),
            socket: self.socket.take().ok_or_else(not_found)?,
        })
    }

    /// Returns the PID of the task's init process in the caller's namespace.
    pub fn init_pid(&self) -> u32 {
        self.init_pid
    }

    /// Returns an independent handle for health checks or notifications.
    /// It does not keep the task alive.
    pub fn prober(&self) -> Prober {
        // Start at a random number, so that results meant for the previous daemon are ignored.
        let number = u32::from_le_bytes(coffer_os::entropy::random());
        Prober { requests: self.requests.downgrade(), outcomes: self.outcomes.clone(), number }
    }

    /// Takes the standard input of an attached task. The task sees its end only if it is shut down,
    /// and still open when the task gets there. Dropping it leaves the task waiting.
    pub fn take_input(&mut self) -> Option<UnixStream> {
        self.input.take()
    }

    /// Takes the task's output. Later calls return `None`.
    pub fn take_output(&mut self) -> Option<TaskOutput> {
        self.output.take()
    }

    /// Waits until the task and its helper processes have all exited. May be called repeatedly.
    pub fn wait(&mut self) -> impl Future<Output = TaskExit> + use<> {
        let mut exit = self.exit.clone();
        async move {
            let status = exit.wait_for(Option::is_some).await.ok().and_then(|exit| exit.clone());
            status.unwrap_or_else(|| TaskExit::Lost("daemon is shutting down".to_owned()))
        }
    }

    /// Returns an independent handle for stopping the task. It does not keep the task alive.
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle { requests: self.requests.downgrade() }
    }
}

/// An error from signaling a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum StopError {
    #[error("{0} is not a valid signal number")]
    NoSuchSignal(i32),
    #[error("task has already exited")]
    Ended,
}

/// A handle for signaling a task's command. Its methods return once the signal is queued; use
/// `wait` to wait for the exit.
#[derive(Debug, Clone)]
pub struct StopHandle {
    requests: mpsc::WeakSender<Request>,
}

impl StopHandle {
    /// Sends a signal, then kills the whole task after `grace`. If called repeatedly, the earliest
    /// deadline applies.
    pub async fn stop(&self, signal: i32, grace: Duration) -> Result<(), StopError> {
        let signal = parse_signal(signal)?;
        let grace_ms = saturate::<u64>(grace.as_millis());
        send_request(&self.requests, Request::Stop { signal, grace_ms }).await
    }

    /// Sends a signal without scheduling a kill.
    pub async fn signal(&self, signal: i32) -> Result<(), StopError> {
        let signal = parse_signal(signal)?;
        send_request(&self.requests, Request::Signal { signal }).await
    }
}

/// A handle for running a task's health check, or for notifying its program.
#[derive(Debug)]
pub struct Prober {
    requests: mpsc::WeakSender<Request>,
    outcomes: watch::Receiver<Outcomes>,
    number: u32,
}

/// The result of a health check or a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    Exited(i32),
    Signalled(i32),
    Late,
}

impl Prober {
    /// Runs the health check until it exits or times out. Only one runs at a time.
    pub async fn probe(&mut self, time_limit: Duration) -> Result<ProbeOutcome, StopError> {
        self.number = self.number.wrapping_add(1);
        send_request(&self.requests, Request::Probe { number: self.number }).await?;
        self.wait_for_outcome(time_limit, Request::EndProbe, |latest| latest.check).await
    }

    /// Notifies the program, and waits for the outcome. A health check may run at the same time.
    pub async fn notify(
        &mut self,
        notification: Notification,
        time_limit: Duration,
    ) -> Result<ProbeOutcome, StopError> {
        self.number = self.number.wrapping_add(1);
        send_request(&self.requests, Request::Notify { number: self.number, notification }).await?;
        self.wait_for_outcome(time_limit, Request::EndNotify, |latest| latest.notification).await
    }

    /// Waits for the outcome of the latest request, and sends `kill` if it times out.
    async fn wait_for_outcome(
        &mut self,
        time_limit: Duration,
        kill: Request,
        select: fn(&Outcomes) -> Option<(u32, TaskEnd)>,
    ) -> Result<ProbeOutcome, StopError> {
        let number = self.number;
        let is_current =
            |latest: &Outcomes| select(latest).is_some_and(|(reported, _)| reported == number);
        if let Ok(outcomes) =
            tokio::time::timeout(time_limit, self.outcomes.wait_for(is_current)).await
        {
            let end = select(&*outcomes.map_err(|_| StopError::Ended)?).map(|(_, end)| end);
            return Ok(match end.ok_or(StopError::Ended)? {
                TaskEnd::Exited(code) => ProbeOutcome::Exited(code),
                TaskEnd::Signalled(signal) => ProbeOutcome::Signalled(signal),
                TaskEnd::OutOfMemory { .. } => ProbeOutcome::Signalled(libc::SIGKILL),
            });
        }
        send_request(&self.requests, kill).await?;
        // Wait for the process to exit before another can start.
        let reaped = tokio::time::timeout(REAP_MAX, self.outcomes.wait_for(is_current)).await;
        reaped.map_or(Ok(()), |outcomes| outcomes.map(drop).map_err(|_| StopError::Ended))?;
        Ok(ProbeOutcome::Late)
    }
}

async fn send_request(
    requests: &mpsc::WeakSender<Request>,
    request: Request,
) -> Result<(), StopError> {
    let requests = requests.upgrade().ok_or(StopError::Ended)?;
    requests.send(request).await.map_err(|_| StopError::Ended)
}

/// Validates a signal number. Linux signals range from 1 to 64, and the C library reserves 32
/// and 33.
fn parse_signal(signal: i32) -> Result<i32, StopError> {
    match signal {
        1..=31 | 34..=64 => Ok(signal),
        _ => Err(StopError::NoSuchSignal(signal)),
    }
}
