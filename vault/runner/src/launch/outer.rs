//! The helper between the daemon and a task's namespace. It exits when either the daemon or the
//! task does. It polls three descriptors: the daemon's socket, the init process's socket, and the
//! init process's pidfd.

use std::fs;
use std::io::PipeWriter;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use coffer_memory::sys;
use coffer_os::oom;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};

use super::relay::{self, Relay};
use super::{
    INIT, LAUNCH, NAME, SELF, decode_request, out_of_order, parent_socket, receive_next, report,
};
use crate::channel::{self, Message, Wait};
use crate::confinement::Group;
use crate::control::{Report, Request, TaskEnd};
use crate::error::{AtStep, Failure, LaunchStep};
use crate::spec::CheckedSpec;

/// How often to check whether the output has ended, once the command has exited.
const RELAY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the helper. The daemon relies on its reports and ignores its exit code.
pub(super) fn run() -> ExitCode {
    let Err(failure) = run_task() else { return ExitCode::SUCCESS };
    // This fails if the daemon is gone, in which case there is nothing to report to.
    report(&Report::Failed(failure), &[]).ok();
    ExitCode::FAILURE
}

/// Runs the task in its control groups, removes them, and reports how it ended.
fn run_task() -> Result<(), Failure> {
    let (mut message, spec) = receive_begin()?;
    let is_attached = spec.is_attached();
    let groups = spec.confinement().groups.clone();
    drop(spec);

    // An attached task's last descriptor is its input, which is relayed like its output.
    let (relay, output) = Relay::start().at(LaunchStep::Init, "output")?;
    if is_attached && let Some(input) = message.descriptors.pop() {
        let relayed_input = relay::start_input(input).at(LaunchStep::Init, "input")?;
        message.descriptors.push(relayed_input);
    }

    let created = groups.iter().try_for_each(Group::create).map_err(Failure::from);
    let result = created.and_then(|()| Helper::begin(message, output, is_attached)?.watch(&relay));

    // Clean up even after a failure. The groups' counters disappear with them, so read those first.
    let is_out_of_memory = groups.iter().any(Group::ran_out_of_memory);
    let is_at_own_limit = groups.iter().any(Group::reached_own_memory_limit);
    groups.iter().for_each(Group::remove);
    relay.finish(is_attached);

    match result? {
        Some(end) if end.is_killed() && is_out_of_memory => {
            report(&Report::Ended(TaskEnd::OutOfMemory { is_at_own_limit }), &[])
        }
        Some(end) => report(&Report::Ended(end), &[]),
        // A failure has already been reported.
        None => Ok(()),
    }
}

/// Resets the state inherited from the daemon, and waits for the `Begin` message. Returns the
/// message and the spec in it.
fn receive_begin() -> Result<(Message, CheckedSpec), Failure> {
    sys::close_on_exec_from(3).at(LaunchStep::Descriptors, "close_range")?;
    std::env::set_current_dir("/").at(LaunchStep::Session, "/")?;
    oom::unprotect().at(LaunchStep::Session, "oom_score_adj")?;
    let begin = receive_next(parent_socket(), Wait::Yes)?;
    let begin = begin.ok_or_else(|| Failure::new(LaunchStep::Message, "begin", Errno::PIPE))?;
    let file = begin.descriptors.first().and_then(|file| file.try_clone().ok());
    let spec = file.and_then(|file| CheckedSpec::read(file.into()));
    let spec =
        spec.ok_or_else(|| Failure::new(LaunchStep::Message, "description", Errno::BADMSG))?;
    Ok((begin, spec))
}

struct Helper {
    init: Child,
    /// The init process's pidfd, which prevents signaling another process that reuses the PID.
    init_process: OwnedFd,
    /// The socket to the init process, or `None` once that process has closed its end.
    init_socket: Option<OwnedFd>,
    /// The command's pidfd, once it is running.
    command: Option<OwnedFd>,
    /// The time at which to kill the task.
    deadline: Option<Instant>,
    /// The command's exit status, if the init process reported it.
    end: Option<TaskEnd>,
    has_failed: bool,
    is_attached: bool,
}

impl Helper {
    /// Starts the init process in new namespaces, and passes the `Begin` message on to it.
    fn begin(
        message: Message,
        [stdout, stderr]: [PipeWriter; 2],
        is_attached: bool,
    ) -> Result<Self, Failure> {
        sys::unshare_pids_and_ipc().at(LaunchStep::Namespaces, "unshare")?;
        let (socket, child_socket) = channel::pair().at(LaunchStep::Init, "socketpair")?;
        let mut init = Command::new(SELF)
            .arg0(NAME)
            .args([LAUNCH, INIT])
            .env_clear()
            .stdin(Stdio::from(child_socket))
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .at(LaunchStep::Init, "exec")?;

        // Without a pidfd, the init process cannot be watched, so it must not keep running.
        let pidfd = rustix::process::pidfd_open(Pid::from_child(&init), PidfdFlags::empty());
        if pidfd.is_err() {
            init.kill().ok();
        }

        let mut helper = Self {
            init_process: pidfd.at(LaunchStep::Init, "pidfd_open")?,
            init,
            init_socket: Some(socket),
            command: None,
            deadline: None,
            end: None,
            has_failed: false,
            is_attached,
        };
        helper.forward_to_init(&message)?;
        Ok(helper)
    }

    /// Relays messages until the init process, and with it the whole namespace, has exited. Returns
    /// the command's exit status, unless a failure was reported.
    fn watch(mut self, relay: &Relay) -> Result<Option<TaskEnd>, Failure> {
        let mut is_daemon_alive = true;
        loop {
            let ready = self.wait(is_daemon_alive)?;
            if ready.init_readable && self.handle_init_message().is_err() {
                self.kill();
            }
            if ready.init_ended {
                return self.wait_for_exit();
            }

            // A task must not run unsupervised, so a closed socket or a bad request ends it.
            if ready.daemon_readable && self.handle_daemon_message() != Ok(true) {
                is_daemon_alive = false;
                self.kill();
            }
            if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                self.deadline = None;
                self.kill();
            }

            // The processes that a command leaves behind may run until they close its output, or
            // until the daemon asks the task to stop.
            let is_stopping = self.deadline.is_some();
            if self.end.is_some() && (relay.is_done() || is_stopping) {
                self.kill();
            }
        }
    }

    /// Blocks until a descriptor is ready, or it is time to check the deadline or the output.
    fn wait(&self, is_daemon_alive: bool) -> Result<Ready, Failure> {
        let timeout = match self.deadline {
            // The command has exited, and no descriptor here signals the end of its output.
            _ if self.end.is_some() => Some(RELAY_CHECK_INTERVAL),
            Some(deadline) => {
                // Round up, because waking early would only cause another wait.
                let remaining = deadline.saturating_duration_since(Instant::now());
                Some(remaining.saturating_add(Duration::from_millis(1)))
            }
            None => None,
        };
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());

        let daemon_socket = parent_socket();
        let mut poll_fds = vec![PollFd::new(&self.init_process, PollFlags::IN)];
        poll_fds.push(match &self.init_socket {
            Some(socket) => PollFd::new(socket, PollFlags::IN),
            // Fill the closed socket's slot with the pidfd, and request no events.
            None => PollFd::new(&self.init_process, PollFlags::empty()),
        });
        if is_daemon_alive {
            poll_fds.push(PollFd::new(&daemon_socket, PollFlags::IN));
        }

        match rustix::event::poll(&mut poll_fds, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(Failure::new(LaunchStep::Message, "poll", errno)),
        }

        // The indexes follow the order in which the descriptors were added above.
        let is_ready =
            |index: usize| poll_fds.get(index).is_some_and(|fd| !fd.revents().is_empty());
        Ok(Ready {
            init_ended: is_ready(0),
            init_readable: self.init_socket.is_some() && is_ready(1),
            daemon_readable: is_ready(2),
        })
    }

    /// Handles one message from the init process.
    fn handle_init_message(&mut self) -> Result<(), Failure> {
        let Some(socket) = &self.init_socket else { return Ok(()) };
        let Some(message) = receive_next(socket, Wait::No)? else {
            self.init_socket = None;
            return Ok(());
        };

        let decode_error = |_| Failure::new(LaunchStep::Message, "report", Errno::BADMSG);
        match Report::decode(&message.bytes).map_err(decode_error)? {
            Report::MapIds { first, count } => self.map_ids(first, count),
            // The init process only knows its PID inside its own namespace.
            Report::Ready { .. } => report(&Report::Ready { init_pid: self.init.id() }, &[]),
            Report::Started => {
                self.command = message.descriptors.into_iter().next();
                report(&Report::Started, &[])
            }
            Report::Failed(failure) => self.fail(failure),
            // `run_task` reports this later, once the whole namespace has exited.
            Report::Ended(end) => {
                self.end = Some(end);
                Ok(())
            }
            // Forward the other reports to the daemon unchanged. `Created` and `Refused` only come
            // from container helpers.
            other @ (Report::Probed { .. }
            | Report::Notified { .. }
            | Report::Created { .. }
            | Report::Refused(_)
            | Report::Unknown) => report(&other, &[]),
        }
    }

    /// Handles one message from the daemon. Returns `false` if the daemon is gone.
    fn handle_daemon_message(&mut self) -> Result<bool, Failure> {
        let Some(message) = receive_next(parent_socket(), Wait::No)? else { return Ok(false) };
        match decode_request(&message)? {
            Request::Go
            | Request::Probe { .. }
            | Request::EndProbe
            | Request::Notify { .. }
            | Request::EndNotify => self.forward_to_init(&message)?,
            Request::Signal { signal } => self.signal(signal),
            Request::Stop { signal, grace_ms } => {
                // If an attached command has already exited, stopping cuts off the processes that
                // it left behind. Report the signal, so that the run does not appear complete.
                if self.is_attached && self.end.is_some() {
                    self.end = Some(TaskEnd::Signalled(signal));
                }

                self.signal(signal);
                // A later request can only shorten the grace period.
                let kill_at = Instant::now().checked_add(Duration::from_millis(grace_ms));
                self.deadline = self.deadline.into_iter().chain(kill_at).min();
            }
            Request::Unknown => {}
            Request::Begin | Request::Mapped => return Err(out_of_order()),
        }
        Ok(true)
    }

    fn forward_to_init(&mut self, message: &Message) -> Result<(), Failure> {
        let Some(socket) = &self.init_socket else { return Ok(()) };
        let descriptors: Vec<BorrowedFd<'_>> =
            message.descriptors.iter().map(AsFd::as_fd).collect();
        channel::send(socket, &message.bytes, &descriptors, Wait::Yes)
            .at(LaunchStep::Message, "forwarding a request to the init process")
    }

    /// Writes the new user namespace's ID maps. Only a process in the parent namespace can set
    /// arbitrary maps.
    fn map_ids(&mut self, first: u32, count: u32) -> Result<(), Failure> {
        let map = format!("0 {first} {count}\n");
        for file in ["uid_map", "gid_map"] {
            let path = format!("/proc/{}/{file}", self.init.id());
            if let Err(failure) = fs::write(path, &map).at(LaunchStep::IdMap, file) {
                self.fail(failure)?;
                self.kill();
                return Ok(());
            }
        }
        self.forward_to_init(&Message { bytes: Request::Mapped.encode(), descriptors: Vec::new() })
    }

    fn fail(&mut self, failure: Failure) -> Result<(), Failure> {
        self.has_failed = true;
        report(&Report::Failed(failure), &[])
    }

    /// Signals the command. Does nothing if it has exited or the signal number is invalid. As on a
    /// terminal, Ctrl-C goes to an attached command's whole process group, which only init can
    /// name.
    fn signal(&self, signal: i32) {
        let is_from_keyboard = [Signal::INT, Signal::QUIT].map(Signal::as_raw).contains(&signal);
        if let Some(socket) =
            self.init_socket.as_ref().filter(|_| self.is_attached && is_from_keyboard)
        {
            channel::send(socket, &Request::Signal { signal }.encode(), &[], Wait::No).ok();
        } else if let Some(command) = &self.command {
            sys::signal_process(command.as_fd(), signal).ok();
        }
    }

    /// Kills the init process, which makes the kernel kill the rest of its namespace.
    fn kill(&self) {
        rustix::process::pidfd_send_signal(&self.init_process, Signal::KILL).ok();
    }

    fn wait_for_exit(mut self) -> Result<Option<TaskEnd>, Failure> {
        while self.init_socket.is_some() && self.handle_init_message().is_ok() {}
        let status = self.init.wait().at(LaunchStep::Init, "wait")?;
        if self.has_failed {
            return Ok(None);
        }
        let signal = std::os::unix::process::ExitStatusExt::signal(&status);
        match self.end.or_else(|| signal.map(TaskEnd::Signalled)) {
            Some(end) => Ok(Some(end)),
            None => Err(Failure::new(LaunchStep::Init, "exited without a report", Errno::CHILD)),
        }
    }
}

struct Ready {
    init_ended: bool,
    init_readable: bool,
    daemon_readable: bool,
}
