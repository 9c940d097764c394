//! The daemon's side of one helper process: starts it, exchanges messages with it, and reaps it.
//! The driver runs until the helper is reaped, even if the task has been abandoned.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};

use rustix::fs::MemfdFlags;
use rustix::io::Errno;
use tokio::sync::{mpsc, watch};

use super::async_channel::AsyncChannel;
use super::channel::{self, Message, Wait};
use super::control::{Report, Request, TaskEnd};
use super::error::IntoErrno;
use super::launch::{LAUNCH, NAME, SELF};
use super::limits::{REAP_MAX, REQUESTS_QUEUED_MAX};
use super::task::{TaskExit, TaskMounts};

/// The capacity of the queue of unread reports. It only needs to hold `Ready`, `Started` and
/// `Failed`.
const REPORTS_QUEUED_MAX: usize = 4;

/// The number and result of the latest health check, and of the latest notification.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) check: Option<(u32, TaskEnd)>,
    pub(super) notification: Option<(u32, TaskEnd)>,
}

/// The caller's handle to a running helper. Dropping it stops the helper and its task.
pub(super) struct Helper {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) reports: mpsc::Receiver<Report>,
    pub(super) exit: watch::Receiver<Option<TaskExit>>,
    pub(super) outcomes: watch::Receiver<Outcomes>,
    pub(super) stdout: ChildStdout,
    pub(super) stderr: ChildStderr,
    /// A duplicate of the socket, so that another process can take over the task later.
    pub(super) socket: OwnedFd,
}

/// Starts a helper in the given `role` and sends it the task description.
pub(super) fn start(
    role: Option<&str>,
    description: &[u8],
    mounts: TaskMounts,
    input: Option<OwnedFd>,
) -> Result<Helper, Errno> {
    let description = description_memfd(description)?;
    let (socket, helper_socket) = channel::pair()?;

    // Send before spawning the helper. The socket buffers the message until the helper reads it.
    // The helper tells the descriptors apart by their order.
    let TaskMounts { secrets, configs } = &mounts;
    let mut descriptors = vec![description.as_fd(), secrets.as_fd()];
    descriptors.extend(configs.iter().map(AsFd::as_fd));
    descriptors.extend(input.iter().map(AsFd::as_fd));
    channel::send(&socket, &Request::Begin.encode(), &descriptors, Wait::No)?;
    drop((description, mounts, input));

    let socket_copy = socket.try_clone().map_err(IntoErrno::into_errno)?;
    let socket = AsyncChannel::from_fd(socket)?;
    let mut child = spawn(role, helper_socket).map_err(IntoErrno::into_errno)?;
    let stdout = child.stdout.take().expect("stdout was configured as a pipe");
    let stderr = child.stderr.take().expect("stderr was configured as a pipe");

    let (to_caller, reports) = mpsc::channel(REPORTS_QUEUED_MAX);
    let HelperChannels { requests, exit, outcomes } = drive(socket, Some(child), to_caller);
    Ok(Helper { requests, reports, exit, outcomes, stdout, stderr, socket: socket_copy })
}

/// Spawns the driver for a helper.
fn drive(
    socket: AsyncChannel,
    child: Option<Child>,
    reports: mpsc::Sender<Report>,
) -> HelperChannels {
    let (request_sender, requests) = mpsc::channel(REQUESTS_QUEUED_MAX);
    let (outcomes, outcome_receiver) = watch::channel(Outcomes::default());
    let (exit_sender, exit) = watch::channel(None);

    let driver = Driver { socket, child, requests, reports, outcomes };
    tokio::spawn(async move {
        let end = driver.run().await;
        exit_sender.send_replace(Some(end));
    });
    HelperChannels { requests: request_sender, exit, outcomes: outcome_receiver }
}

/// The channels to and from a helper.
pub(super) struct HelperChannels {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) exit: watch::Receiver<Option<TaskExit>>,
    pub(super) outcomes: watch::Receiver<Outcomes>,
}

/// Adopts a helper that another process started. The helper's current parent is responsible for
/// reaping it.
pub(super) fn adopt(socket: OwnedFd) -> Result<HelperChannels, Errno> {
    // The task has already started, so nobody reads the reports about its launch.
    let (reports, _) = mpsc::channel(1);
    Ok(drive(AsyncChannel::from_fd(socket)?, None, reports))
}

/// Writes the task description to a memfd, which avoids the datagram size limit.
fn description_memfd(description: &[u8]) -> Result<OwnedFd, Errno> {
    let descriptor = rustix::fs::memfd_create("task", MemfdFlags::CLOEXEC)?;
    let mut file = std::fs::File::from(descriptor);
    file.write_all(description).map_err(IntoErrno::into_errno)?;
    io::Seek::rewind(&mut file).map_err(IntoErrno::into_errno)?;
    Ok(file.into())
}

fn spawn(role: Option<&str>, socket: OwnedFd) -> io::Result<Child> {
    Command::new(SELF)
        .arg0(OsStr::new(NAME))
        .arg(LAUNCH)
        .args(role)
        .env_clear()
        .stdin(Stdio::from(socket))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Keep signals from the daemon's terminal away from the helper.
        .process_group(0)
        .spawn()
}

struct Driver {
    socket: AsyncChannel,
    /// The helper process, or `None` if a previous daemon started it.
    child: Option<Child>,
    requests: mpsc::Receiver<Request>,
    /// The one-time reports about the task's launch.
    reports: mpsc::Sender<Report>,
    outcomes: watch::Sender<Outcomes>,
}

impl Driver {
    async fn run(mut self) -> TaskExit {
        let end = self.relay().await;
        let Self { socket, child, requests, reports, outcomes } = self;
        drop((requests, reports, outcomes));
        reap(child, &socket).await;
        match end {
            Ok(TaskEnd::Exited(code)) => TaskExit::Exited(code),
            Ok(TaskEnd::Signalled(signal)) => TaskExit::Signalled(signal),
            Ok(TaskEnd::OutOfMemory { is_at_own_limit }) => {
                TaskExit::OutOfMemory { is_at_own_limit }
            }
            Err(reason) => TaskExit::Lost(reason),
        }
    }

    /// Relays messages until the task exits, the helper is lost, or the task is abandoned.
    async fn relay(&mut self) -> Result<TaskEnd, String> {
        let read_error = |errno: Errno| format!("cannot read from the helper process: {errno}");
        loop {
            tokio::select! {
                request = self.requests.recv() => match request {
                    None => return Err("task was abandoned".to_owned()),
                    // Ignore send errors. If the helper has exited, its final report explains why,
                    // and that report is read next.
                    Some(request) => drop(self.socket.send(&request.encode()).await),
                },
                message = self.socket.receive() => match message.map_err(read_error)? {
                    None => return Err("helper process exited before its task".to_owned()),
                    Some(message) => if let Some(end) = self.handle_report(&message)? {
                        return Ok(end);
                    },
                },
            }
        }
    }

    /// Handles one report from the helper. Returns how the task ended, or `None` if it has not
    /// ended yet. Fails with the reason if the task could not run or the report is unreadable.
    fn handle_report(&mut self, message: &Message) -> Result<Option<TaskEnd>, String> {
        let report = Report::decode(&message.bytes)
            .map_err(|error| format!("helper process sent an unreadable report: {error}"))?;

        match report {
            Report::Ended(end) => return Ok(Some(end)),
            Report::Probed { number, end } => {
                self.outcomes.send_modify(|latest| latest.check = Some((number, end)));
            }
            Report::Notified { number, end } => {
                self.outcomes.send_modify(|latest| latest.notification = Some((number, end)));
            }
            Report::Failed(ref failure) => {
                let reason = format!("{}: {}: {}", failure.step, failure.subject, failure.errno);
                self.forward(report);
                return Err(reason);
            }
            Report::Refused(reason) => {
                self.forward(Report::Refused(reason.clone()));
                return Err(reason);
            }
            Report::MapIds { .. }
            | Report::Ready { .. }
            | Report::Started
            | Report::Created { .. } => self.forward(report),
            Report::Unknown => {}
        }
        Ok(None)
    }

    fn forward(&self, report: Report) {
        // Ignore errors. A caller that is no longer reading reports still sees the exit status.
        self.reports.try_send(report).ok();
    }
}

/// Asks the helper to exit and waits for it, killing it after a timeout.
async fn reap(child: Option<Child>, socket: &AsyncChannel) {
    // Shut down our end of the socket, which the helper treats as the daemon exiting. Then wait for
    // the helper's end to close, which happens only when the helper dies.
    socket.hang_up();
    let drain = async { while let Ok(Some(_)) = socket.receive().await {} };
    let timed_out = tokio::time::timeout(REAP_MAX, drain).await.is_err();
    let Some(mut child) = child else { return };
    if timed_out {
        tracing::warn!(pid = child.id(), "killing a task's helper process because it did not exit");
        child.kill().ok();
    }
    // The helper is already exiting, so this is quick. It removes the zombie from the process
    // table.
    let reaped = tokio::task::spawn_blocking(move || child.wait()).await;
    if !matches!(reaped, Ok(Ok(_))) {
        tracing::warn!("cannot reap a task's helper process");
    }
}
