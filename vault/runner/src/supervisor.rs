//! `cofferd supervisor`, a small process that starts the daemon and restarts it when it dies. It
//! holds what tasks need to survive the restart: the FUSE device that serves their secrets, the
//! sockets to their helpers, their output pipes, and the memory with their file contents, which it
//! never reads.

pub mod client;
pub mod messages;
mod pulse;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use crate::channel::{self, Wait};
use messages::{SupervisorMessage, receive_message, send_message};
use pulse::LivenessProbe;

/// The subcommand that runs the supervisor.
pub const NAME: &str = "supervisor";
/// The key under which the secrets file system is saved. Writing to its last descriptor unblocks
/// all readers.
pub const FILES: &str = "files";
/// How long processes that read secrets wait for a new daemon to start. After that they get an
/// error, and the tasks are stopped.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
/// A daemon that ran for longer than this is restarted immediately.
const MIN_UPTIME: Duration = Duration::from_millis(500);
/// How long a daemon may take to exit after it has closed its descriptors.
const EXIT_GRACE: Duration = Duration::from_millis(20);
/// How often to check for a dead daemon whose descriptors are still open because one of its threads
/// is blocked.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum delay between restarts of a daemon that keeps exiting early.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);

/// The data and descriptors saved under one key.
struct Entry {
    note: Vec<u8>,
    files: Vec<OwnedFd>,
}

/// Runs the supervisor, which starts the daemon with `args`.
pub fn run(args: Vec<OsString>) -> io::Result<ExitCode> {
    // Protect this process from the OOM killer. Ignore errors, because the daemon makes the same
    // call and reports the problem.
    coffer_os::oom::protect().ok();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { Supervisor::new(args)?.supervise().await })
}

struct Supervisor {
    /// The path of the daemon's executable. Starting the daemon by path means that replacing the
    /// file upgrades it.
    program: PathBuf,
    args: Vec<OsString>,
    entries: BTreeMap<String, Arc<Entry>>,
    child: SignalStream,
    terminate: SignalStream,
    interrupt: SignalStream,
    hangup: SignalStream,
    /// Whether any daemon has started serving.
    has_served: bool,
    /// Whether the supervisor is shutting down.
    is_stopping: bool,
    /// Whether the daemon was killed deliberately in order to replace it.
    is_replaced: bool,
    /// The time at which to stop waiting for a daemon and unblock readers.
    deadline: Option<Instant>,
    /// The probe that checks that the secrets file system is being served.
    pulse: Option<LivenessProbe>,
}

/// A daemon that has been started, and has not been reaped yet.
struct RunningDaemon {
    pid: Pid,
    socket: UnixStream,
    /// Whether its end of the socket is still open.
    is_open: bool,
    /// When to check again whether it is stuck, and whether an earlier check found it so.
    next_check: Instant,
    was_stuck: bool,
}

impl RunningDaemon {
    /// Returns whether the daemon is dead but cannot be reaped, and schedules the next check.
    fn check_if_stuck(&mut self) -> bool {
        let looks_stuck = is_stuck(self.pid);
        // While its descriptors are open, the daemon may just be waiting for a slow disk, so it
        // takes two checks.
        let is_confirmed = looks_stuck && (self.was_stuck || !self.is_open);
        self.was_stuck |= looks_stuck;

        let interval = if self.is_open { STUCK_CHECK_INTERVAL } else { EXIT_GRACE };
        self.next_check = Instant::now() + interval;
        is_confirmed
    }
}

impl Supervisor {
    fn new(args: Vec<OsString>) -> io::Result<Self> {
        // Become a subreaper, so that the task helpers are reparented to this process if the daemon
        // dies.
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        Ok(Self {
            program: std::env::current_exe()?,
            args,
            entries: BTreeMap::new(),
            child: signal(SignalKind::child())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            has_served: false,
            is_stopping: false,
            is_replaced: false,
            deadline: None,
            pulse: None,
        })
    }

    /// Runs one daemon after another, until one of them is not to be restarted.
    async fn supervise(mut self) -> io::Result<ExitCode> {
        let mut delay = Duration::ZERO;
        loop {
            let started_at = Instant::now();
            match self.run_daemon().await {
                Ok(status) => match self.final_exit_code(status) {
                    Some(code) => return Ok(code),
                    // This process killed the daemon on request, so its death is not an error.
                    None if self.is_replaced => self.is_replaced = false,
                    None => tracing::error!(
                        code = status.and_then(WaitStatus::exit_status),
                        signal = status.and_then(WaitStatus::terminating_signal),
                        kept = self.entries.len(),
                        "the daemon died; restarting it"
                    ),
                },
                // A failed first start is reported, not retried.
                Err(error) if !self.has_served => return Err(error),
                // The executable may be in the middle of being replaced.
                Err(error) => tracing::error!(%error, "the daemon could not be started; retrying"),
            }

            // Back off only while the daemon keeps exiting right after its start.
            let exited_early = started_at.elapsed() <= MIN_UPTIME;
            delay = if exited_early { next_restart_delay(delay) } else { Duration::ZERO };
            self.set_restart_deadline();
            sleep(delay).await;
        }
    }

    /// Returns the supervisor's exit code after a daemon exits, or `None` to start another. There
    /// is no restart after a clean exit or a failed first start.
    fn final_exit_code(&self, status: Option<WaitStatus>) -> Option<ExitCode> {
        let code =
            status.and_then(WaitStatus::exit_status).and_then(|code| u8::try_from(code).ok());
        let is_final = self.is_stopping || code == Some(0) || !self.has_served;
        is_final.then(|| code.map_or(ExitCode::FAILURE, ExitCode::from))
    }

    /// Sends the saved entries to a new daemon. Uses a separate thread, because the daemon may be
    /// slow to read them.
    fn hand_over(&self, socket: &OwnedFd) -> io::Result<()> {
        let socket = socket.try_clone()?;
        let entries = self.entries.clone();
        let send_entries = move || {
            for (key, entry) in entries {
                let message = SupervisorMessage::Keep { key, note: entry.note.clone() };
                let files: Vec<_> = entry.files.iter().map(AsFd::as_fd).collect();
                // Ignore errors. If the daemon has died, the main loop handles that.
                send_message(socket.as_fd(), &message, &files, Wait::Yes).ok();
            }
            send_message(socket.as_fd(), &SupervisorMessage::All, &[], Wait::Yes).ok();
        };
        std::thread::Builder::new().name("hand-over".to_owned()).spawn(send_entries)?;
        Ok(())
    }

    /// Starts a daemon, with the socket to this process as its standard input.
    fn start_daemon(&self) -> io::Result<RunningDaemon> {
        let (socket, daemon_socket) = channel::pair()?;
        self.hand_over(&socket)?;

        let mut command = Command::new(&self.program);
        command.args(&self.args).arg("--held").stdin(Stdio::from(daemon_socket));
        let pid = Pid::from_child(&command.spawn()?);
        // Close this process's copy of the daemon's end, or its death would not close the socket.
        drop(command);

        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let next_check = Instant::now() + STUCK_CHECK_INTERVAL;
        Ok(RunningDaemon { pid, socket, is_open: true, next_check, was_stuck: false })
    }

    /// Runs one daemon and returns its exit status. Returns `None` if it is dead but has a thread
    /// blocked on the secrets file system, which the next daemon will serve.
    async fn run_daemon(&mut self) -> io::Result<Option<WaitStatus>> {
        let mut daemon = self.start_daemon()?;
        // Set when the daemon is dead, but cannot be reaped until another one unblocks it.
        let mut needs_successor = false;
        loop {
            let status = reap(daemon.pid);
            if status.is_some() || needs_successor {
                self.handle_final_messages(&daemon);
                return Ok(status);
            }

            // Skip hang detection while no daemon is serving, because the deadline covers that
            // case.
            let pulse = if self.deadline.is_some() { None } else { self.pulse.as_ref() };
            let hang_deadline = pulse.map(LivenessProbe::hang_deadline);

            tokio::select! {
                received = next_message(&daemon.socket), if daemon.is_open => match received {
                    Ok(Some(received)) => self.handle_message(received),
                    // The daemon has closed the socket, so it should exit shortly.
                    Ok(None) => {
                        daemon.is_open = false;
                        daemon.next_check = Instant::now() + EXIT_GRACE;
                    }
                    // A newer daemon may send messages that this supervisor does not know.
                    Err(error) => tracing::warn!(%error, "cannot decode a message from the daemon"),
                },
                // A child has exited. The next round finds out whether it was the daemon.
                _ = self.child.recv() => {}
                _ = self.terminate.recv() => self.stop_daemon(daemon.pid),
                _ = self.interrupt.recv() => self.stop_daemon(daemon.pid),
                _ = self.hangup.recv() => self.replace_daemon(daemon.pid),
                () = sleep_until(daemon.next_check) => if daemon.check_if_stuck() {
                    needs_successor = self.has_served && !self.is_stopping;
                    // If no daemon will serve the blocked thread, make its call fail instead.
                    if !needs_successor {
                        self.unblock_readers();
                    }
                },
                () = wait_for_deadline(self.deadline) => self.give_up(daemon.pid),
                () = wait_for_deadline(hang_deadline) => self.kill_if_hung(daemon.pid),
            }
        }
    }

    /// Handles the messages that a daemon sent just before it died.
    fn handle_final_messages(&mut self, daemon: &RunningDaemon) {
        while let Ok(Some(received)) = receive_message(daemon.socket.as_fd(), Wait::No) {
            self.handle_message(received);
        }
    }

    fn replace_daemon(&mut self, daemon: Pid) {
        tracing::info!("restarting the daemon; tasks keep running");
        self.is_replaced = true;
        self.set_restart_deadline();
        kill_process(daemon, Signal::KILL).ok();
    }

    fn kill_if_hung(&mut self, daemon: Pid) {
        let Some(pulse) = self.pulse.as_ref().filter(|pulse| pulse.is_hung()) else { return };
        tracing::error!("the daemon is hung; restarting it while tasks keep running");
        pulse.reset();
        self.set_restart_deadline();
        kill_process(daemon, Signal::KILL).ok();
    }

    /// Stores or forgets descriptors for the daemon, or notes that it has begun to serve.
    fn handle_message(&mut self, received: messages::ReceivedMessage) {
        let messages::ReceivedMessage { message, files } = received;
        match message {
            SupervisorMessage::Keep { key, note } => {
                // The shared file system's second descriptor is its root, which the probe queries.
                if key == FILES {
                    self.pulse = files.get(1).and_then(LivenessProbe::start);
                }
                self.entries.insert(key, Arc::new(Entry { note, files }));
            }
            SupervisorMessage::Forget { key } => {
                if key == FILES {
                    self.pulse = None;
                }
                self.entries.remove(&key);
            }
            SupervisorMessage::Serving => {
                self.has_served = true;
                self.deadline = None;
                self.pulse.iter().for_each(LivenessProbe::reset);
            }
            // Only the supervisor sends this, to mark the end of a handover.
            SupervisorMessage::All => {}
        }
    }

    /// Sets the deadline for the next daemon to start serving. If nothing is saved, no reader can
    /// be waiting, so there is no deadline.
    fn set_restart_deadline(&mut self) {
        if !self.entries.is_empty() {
            self.deadline.get_or_insert_with(|| Instant::now() + RESTART_TIMEOUT);
        }
    }

    fn stop_daemon(&mut self, daemon: Pid) {
        self.is_stopping = true;
        // Ignore errors, because the daemon may already have exited.
        kill_process(daemon, Signal::TERM).ok();
    }

    /// Makes current and future reads of secrets fail instead of blocking.
    fn unblock_readers(&self) {
        let abort_handle = self.entries.get(FILES).and_then(|entry| entry.files.last());
        if let Some(abort_handle) = abort_handle {
            rustix::io::write(abort_handle, b"1").ok();
        }
    }

    /// Gives up waiting for a daemon, unblocks readers, and stops the tasks.
    fn give_up(&mut self, daemon: Pid) {
        self.deadline = None;
        tracing::error!("timed out waiting for the daemon: unblocking readers and stopping tasks");
        self.unblock_readers();
        self.entries.clear();
        // Kill the daemon, because it may already have adopted the resources that were just
        // released.
        kill_process(daemon, Signal::KILL).ok();
    }
}

async fn wait_for_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

fn next_restart_delay(delay: Duration) -> Duration {
    if delay.is_zero() { Duration::from_millis(100) } else { (delay * 2).min(RESTART_DELAY_MAX) }
}

async fn next_message(socket: &UnixStream) -> io::Result<Option<messages::ReceivedMessage>> {
    let try_receive = || receive_message(socket.as_fd(), Wait::No).map_err(io::Error::from);
    socket.async_io(Interest::READABLE, try_receive).await
}

/// Returns whether the daemon's main thread has exited while another is in uninterruptible sleep. A
/// daemon that is merely slow to exit on a busy host does not match.
fn is_stuck(daemon: Pid) -> bool {
    let daemon = daemon.as_raw_nonzero();
    let state = |dir: &str| {
        let stat = std::fs::read(format!("{dir}/stat")).unwrap_or_default();
        // The state follows the process name, which may contain any character.
        stat.iter().rposition(|byte| *byte == b')').and_then(|index| stat.get(index + 2).copied())
    };
    let threads = std::fs::read_dir(format!("/proc/{daemon}/task")).into_iter().flatten().flatten();
    state(&format!("/proc/{daemon}")) == Some(b'Z')
        && threads.into_iter().any(|thread| state(&thread.path().to_string_lossy()) == Some(b'D'))
}

/// Reaps exited children. Returns the daemon's status if it was among them.
fn reap(daemon: Pid) -> Option<WaitStatus> {
    let mut daemon_status = None;
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == daemon {
            daemon_status = Some(status);
        }
    }
    daemon_status
}
