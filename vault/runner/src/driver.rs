//! The daemon's side of one helper process: its start, the messages to and from it, and its burial.
//! It goes on until the helper is reaped, even when nobody waits for the task any more.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};

use rustix::fs::MemfdFlags;
use rustix::io::Errno;
use tokio::sync::{mpsc, watch};

use super::channel::{self, Message, Wait};
use super::control::{Report, Request, TaskEnd};
use super::error::IntoErrno;
use super::launch::{LAUNCH, NAME, SELF};
use super::limits::{REAP_MAX, REQUESTS_QUEUED_MAX};
use super::line::Line;
use super::task::{TaskExit, TaskMounts};

/// Reports that a caller may still have to read: ready, started, failed.
const REPORTS_QUEUED_MAX: usize = 4;

/// What the caller keeps of a started helper. Once it is dropped, the helper and its task end.
pub(super) struct Helper {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) reports: mpsc::Receiver<Report>,
    pub(super) exit: watch::Receiver<Option<TaskExit>>,
    pub(super) probed: watch::Receiver<Option<(u32, TaskEnd)>>,
    pub(super) stdout: ChildStdout,
    pub(super) stderr: ChildStderr,
    /// The same socket again, for whoever goes on with the task after this process.
    pub(super) socket: OwnedFd,
}

/// Starts a helper in its `role` and hands it what to start.
pub(super) fn start(
    role: Option<&str>,
    description: &[u8],
    mounts: TaskMounts,
) -> Result<Helper, Errno> {
    let description = described(description)?;
    let (socket, theirs) = channel::pair()?;
    let begin = Request::Begin.encode();
    // Before there is a helper: the socket holds the message until it reads.
    let TaskMounts { secrets, configs } = &mounts;
    let mut descriptors = vec![description.as_fd(), secrets.as_fd()];
    descriptors.extend(configs.iter().map(AsFd::as_fd));
    channel::send(&socket, &begin, &descriptors, Wait::No)?;
    drop((description, mounts));
    let again = socket.try_clone().map_err(IntoErrno::into_errno)?;
    let socket = Line::of(socket)?;
    let mut child = spawn(role, theirs).map_err(IntoErrno::into_errno)?;
    let stdout = child.stdout.take().expect("it was asked for as a pipe");
    let stderr = child.stderr.take().expect("it was asked for as a pipe");
    let (to_driver, requests) = mpsc::channel(REQUESTS_QUEUED_MAX);
    let (to_caller, reports) = mpsc::channel(REPORTS_QUEUED_MAX);
    let (probes, probed) = watch::channel(None);
    let reports_to = (to_caller, probes);
    let exit = drive(Driver { socket, child: Some(child), requests, reports: reports_to });
    Ok(Helper { requests: to_driver, reports, exit, probed, stdout, stderr, socket: again })
}

fn drive(driver: Driver) -> watch::Receiver<Option<TaskExit>> {
    let (exit, exit_seen) = watch::channel(None);
    tokio::spawn(async move {
        let end = driver.run().await;
        exit.send_replace(Some(end));
    });
    exit_seen
}

/// The ways to and from a helper.
pub(super) struct Ways {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) exit: watch::Receiver<Option<TaskExit>>,
    pub(super) probed: watch::Receiver<Option<(u32, TaskEnd)>>,
}

/// Goes on with a helper that another process started. Whoever that process left it to buries it.
pub(super) fn go_on(socket: OwnedFd) -> Result<Ways, Errno> {
    let socket = Line::of(socket)?;
    let (to_driver, requests) = mpsc::channel(REQUESTS_QUEUED_MAX);
    let (probes, probed) = watch::channel(None);
    let reports = (mpsc::channel(1).0, probes);
    let exit = drive(Driver { socket, child: None, requests, reports });
    Ok(Ways { requests: to_driver, exit, probed })
}

/// The described task as a file without a name: it has no bound of a datagram.
fn described(description: &[u8]) -> Result<OwnedFd, Errno> {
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
        // A signal from the daemon's terminal is the daemon's business.
        .process_group(0)
        .spawn()
}

struct Driver {
    socket: Line,
    /// `None` if another process started it.
    child: Option<Child>,
    requests: mpsc::Receiver<Request>,
    /// Those that a caller waits for once, and how tests ended.
    reports: (mpsc::Sender<Report>, watch::Sender<Option<(u32, TaskEnd)>>),
}

impl Driver {
    async fn run(mut self) -> TaskExit {
        let end = self.relay().await;
        let Self { socket, child, requests, reports } = self;
        drop((requests, reports));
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

    /// Carries messages until the task is over, the helper is lost, or nobody wants the task any
    /// more.
    async fn relay(&mut self) -> Result<TaskEnd, String> {
        let lost = |errno: Errno| format!("helper process cannot be heard: {errno}");
        loop {
            tokio::select! {
                request = self.requests.recv() => match request {
                    None => return Err("task was given up".to_owned()),
                    // A helper that is gone said why, and that is still to be read.
                    Some(request) => drop(self.socket.send(&request.encode()).await),
                },
                message = self.socket.receive() => match message.map_err(lost)? {
                    None => return Err("helper process ended before its task".to_owned()),
                    Some(message) => if let Some(end) = self.take(&message)? {
                        return Ok(end);
                    },
                },
            }
        }
    }

    fn take(&mut self, message: &Message) -> Result<Option<TaskEnd>, String> {
        match Report::decode(&message.bytes) {
            Ok(Report::Ended(end)) => Ok(Some(end)),
            Ok(Report::Probed { number, end }) => {
                self.reports.1.send_replace(Some((number, end)));
                Ok(None)
            }
            Ok(Report::Unknown) => Ok(None),
            Ok(report) => {
                let told = match &report {
                    Report::Failed(failure) => {
                        Err(format!("{}: {}: {}", failure.step, failure.subject, failure.errno))
                    }
                    Report::Refused(text) => Err(text.clone()),
                    _ => Ok(None),
                };
                // A caller that no longer listens for it has the exit to look at.
                self.reports.0.try_send(report).ok();
                told
            }
            Err(error) => Err(format!("helper process sent an unreadable report: {error}")),
        }
    }
}

/// Tells a helper that still lives to end, and waits until it has; hurries it when it takes too
/// long.
async fn reap(child: Option<Child>, socket: &Line) {
    // To the helper this is the daemon's end. Its own end of the socket closes when it dies, not
    // before.
    socket.hang_up();
    let silence = async { while let Ok(Some(_)) = socket.receive().await {} };
    let is_late = tokio::time::timeout(REAP_MAX, silence).await.is_err();
    let Some(mut child) = child else { return };
    if is_late {
        tracing::warn!(pid = child.id(), "a task's helper process does not end and is killed");
        child.kill().ok();
    }
    // It is dying: this takes a moment, and takes it out of the kernel's table.
    let reaped = tokio::task::spawn_blocking(move || child.wait()).await;
    if !matches!(reaped, Ok(Ok(_))) {
        tracing::warn!("a task's helper process cannot be reaped");
    }
}
