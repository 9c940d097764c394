//! The init process of a task's PID namespace. It sets up the namespaces, permanently switches to
//! the task's user, starts the command, and reaps children. When it exits, the kernel kills the
//! remaining processes.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use coffer_memory::{filters, sys};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::process::{
    DumpableBehavior, Pid, PidfdFlags, Resource, Rlimit, Signal, WaitOptions, WaitStatus,
};

use super::{
    decode_request, mounts, out_of_order, parent_socket, privilege, receive_next, report, variables,
};
use crate::channel::Wait;
use crate::confinement::Group;
use crate::control::{Report, Request, TaskEnd};
use crate::error::{AtStep, Failure, LaunchStep};
use crate::limits::NAMESPACED_IDS;
use crate::notification::{Notification, has_handler, shell};
use crate::seccomp;
use crate::spec::{CheckedSpec, TaskUser};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const DEFAULT_HOME: &str = "/";
/// A task's soft limit on open files, set to the value that programs expect.
const FILES_OPEN: u64 = 1_024;

/// Runs the init process. Exits with the command's exit code, or 128 plus the signal number.
pub(super) fn run() -> ExitCode {
    match set_up_and_start() {
        Ok(Some((spec, command))) => match Reaper::begin(&spec, command) {
            Ok(mut reaper) => reaper.serve(),
            Err(_) => ExitCode::FAILURE,
        },
        // The helper exited before it sent the start request.
        Ok(None) => ExitCode::FAILURE,
        Err(failure) => {
            report(&Report::Failed(failure), &[]).ok();
            ExitCode::FAILURE
        }
    }
}

/// Confines this process, and starts the command. Returns the spec and the command's PID, or `None`
/// if the helper exits first.
fn set_up_and_start() -> Result<Option<(CheckedSpec, Pid)>, Failure> {
    reset_inherited_state()?;
    let Some(Begin { spec, secrets, configs, input }) = receive_spec()? else { return Ok(None) };

    // Everything that needs the daemon's privileges comes before they are dropped.
    spec.confinement().groups.iter().try_for_each(Group::join)?;
    if let Some(name) = spec.hostname() {
        sys::unshare_host_name().at(LaunchStep::HostName, "unshare")?;
        rustix::system::sethostname(name.as_bytes()).at(LaunchStep::HostName, name)?;
    }
    mounts::set_up(spec.hidden_paths(), secrets, configs)?;

    if !enter_user_namespace(spec.user())? {
        return Ok(None);
    }
    privilege::drop_privileges(spec.user())?;
    if spec.confinement().has_seccomp {
        filters::install_seccomp(&seccomp::program()).at(LaunchStep::Seccomp, "seccomp")?;
    }
    tie_to_helper()?;

    // Enter the directory as the task's user, so that its permissions apply.
    let workdir = spec.workdir();
    std::env::set_current_dir(workdir)
        .at(LaunchStep::WorkingDirectory, &workdir.to_string_lossy())?;

    // Inside the namespace, the PID is always 1. The helper substitutes the real one.
    report(&Report::Ready { init_pid: 1 }, &[])?;
    if !wait_for_request(&Request::Go)? {
        return Ok(None);
    }

    let command_pid = start(&spec, input)?;
    Ok(Some((spec, command_pid)))
}

/// Waits for the helper's next request, which must be `expected`. Returns `false` if the helper is
/// gone.
fn wait_for_request(expected: &Request) -> Result<bool, Failure> {
    let Some(message) = receive_next(parent_socket(), Wait::Yes)? else { return Ok(false) };
    if decode_request(&message)? == *expected { Ok(true) } else { Err(out_of_order()) }
}

/// Resets the state inherited from the daemon: signals, session, keyring, umask and resource
/// limits.
fn reset_inherited_state() -> Result<(), Failure> {
    sys::reset_signals().at(LaunchStep::Signals, "sigprocmask")?;
    rustix::process::setsid().at(LaunchStep::Session, "setsid")?;
    sys::new_session_keyring().at(LaunchStep::Session, "keyctl")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let Rlimit { maximum, .. } = rustix::process::getrlimit(Resource::Nofile);
    let current = Some(maximum.map_or(FILES_OPEN, |max| max.min(FILES_OPEN)));
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current, maximum })
        .at(LaunchStep::Session, "setrlimit")?;
    let zero = Rlimit { current: Some(0), maximum: Some(0) };
    rustix::process::setrlimit(Resource::Core, zero).at(LaunchStep::Session, "setrlimit")
}

/// The contents of the helper's first message.
struct Begin {
    spec: CheckedSpec,
    secrets: OwnedFd,
    configs: Option<OwnedFd>,
    input: Option<OwnedFd>,
}

fn receive_spec() -> Result<Option<Begin>, Failure> {
    let to_failure = |subject, errno| Failure::new(LaunchStep::Message, subject, errno);
    let Some(message) = receive_next(parent_socket(), Wait::Yes)? else { return Ok(None) };
    let is_begin = decode_request(&message)? == Request::Begin;
    let mut descriptors = message.descriptors.into_iter();
    let (true, Some(spec), Some(secrets)) = (is_begin, descriptors.next(), descriptors.next())
    else {
        return Err(to_failure("begin", Errno::PROTO));
    };
    let spec =
        CheckedSpec::read(spec.into()).ok_or_else(|| to_failure("description", Errno::BADMSG))?;
    let input = if spec.is_attached() { descriptors.next_back() } else { None };
    Ok(Some(Begin { spec, secrets, configs: descriptors.next(), input }))
}

/// Enters a user namespace if the task's user needs one. Returns `false` if the helper is gone.
///
/// This happens after mounting, so the mounts belong to the parent user namespace. Even root with
/// every capability in the new namespace cannot remove them.
fn enter_user_namespace(user: TaskUser) -> Result<bool, Failure> {
    let (first, count) = match user {
        TaskUser::Dynamic { .. } => return Ok(true),
        TaskUser::NamespacedRoot { base } => (base, NAMESPACED_IDS),
        TaskUser::Rootless => (0, 1),
    };
    sys::unshare_user().at(LaunchStep::UserNamespace, "unshare")?;
    report(&Report::MapIds { first, count }, &[])?;
    wait_for_request(&Request::Mapped)
}

/// Ensures that this process dies with the helper. Must run after the user is changed, because
/// changing the user clears the parent-death signal. If the helper has already died, this process
/// notices when it reads the helper's socket, before it starts the command.
fn tie_to_helper() -> Result<(), Failure> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .at(LaunchStep::Session, "parent death signal")?;
    // Make this process non-dumpable. The task runs as the same user, so it could otherwise trace
    // its init process.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .at(LaunchStep::Session, "dumpable")
}

fn start(spec: &CheckedSpec, input: Option<OwnedFd>) -> Result<Pid, Failure> {
    let mut command = command(spec, spec.program());
    variables::add(&mut command, spec.secret_variables())?;
    if let Some(input) = input {
        command.stdin(input).process_group(0);
    }

    let child = command.args(spec.arguments()).spawn().at(LaunchStep::Command, spec.program())?;
    // The command holds copies of the secrets, which are wiped when they are freed.
    drop(command);
    let command = Pid::from_child(&child);
    let process = rustix::process::pidfd_open(command, PidfdFlags::empty())
        .at(LaunchStep::Command, spec.program())?;
    report(&Report::Started, &[process.as_fd()])?;
    Ok(command)
}

/// Builds a command with the task's environment.
fn command(spec: &CheckedSpec, program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", DEFAULT_PATH)
        .env("HOME", DEFAULT_HOME)
        .envs(spec.env())
        .stdin(Stdio::null());
    command
}

/// The init process's main loop, which reaps processes until the command exits and runs the health
/// check and notifications on request.
struct Reaper<'a> {
    spec: &'a CheckedSpec,
    command: Pid,
    /// Becomes readable when a child exits.
    sigchld_fd: OwnedFd,
    check: SideCommand<'a>,
    notification: SideCommand<'a>,
}

/// A command that runs alongside the task's program on request, one instance at a time.
struct SideCommand<'a> {
    spec: &'a CheckedSpec,
    outcome: fn(u32, TaskEnd) -> Report,
    running: Option<(u32, Pid)>,
    /// A command requested while one started by a previous daemon was still running.
    queued: Option<(u32, Vec<String>)>,
}

impl<'a> Reaper<'a> {
    fn begin(spec: &'a CheckedSpec, command: Pid) -> std::io::Result<Self> {
        sys::block_sigchld(true)?;
        let idle = |outcome| SideCommand { spec, outcome, running: None, queued: None };
        let check = idle(|number, end| Report::Probed { number, end });
        let notification = idle(|number, end| Report::Notified { number, end });
        Ok(Self { spec, command, sigchld_fd: sys::sigchld_fd()?, check, notification })
    }

    /// Runs until the command exits, and returns this process's exit code.
    fn serve(&mut self) -> ExitCode {
        let mut is_connected = true;
        let end = loop {
            // Reap before polling, because a child may have exited before SIGCHLD was blocked.
            if let Some(end) = self.reap() {
                break end;
            }

            // Wait for a child's exit or a request. A closed socket would always be readable.
            let upstream = parent_socket();
            let mut poll_fds = vec![PollFd::new(&self.sigchld_fd, PollFlags::IN)];
            if is_connected {
                poll_fds.push(PollFd::new(&upstream, PollFlags::IN));
            }
            if !matches!(rustix::event::poll(&mut poll_fds, None), Ok(_) | Err(Errno::INTR)) {
                return ExitCode::FAILURE;
            }
            let has_request = poll_fds.get(1).is_some_and(|fd| !fd.revents().is_empty());
            drop(poll_fds);

            // Discard one signal record. `reap` gets the same information from `wait`.
            rustix::io::read(&self.sigchld_fd, &mut [0; size_of::<libc::signalfd_siginfo>()]).ok();
            if has_request {
                is_connected = self.handle_request();
            }
        };

        report(&Report::Ended(end), &[]).ok();
        if self.spec.is_attached() {
            wait_for_other_writers().ok();
        }

        // As in a shell, a signal is reported as 128 plus its number.
        let code = match end {
            TaskEnd::Exited(code) => code,
            TaskEnd::Signalled(signal) => signal.saturating_add(128),
            TaskEnd::OutOfMemory { .. } => TaskEnd::KILLED_CODE,
        };
        ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
    }

    /// Reaps exited children. Returns the command's exit status if it was among them.
    fn reap(&mut self) -> Option<TaskEnd> {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            if pid == self.command {
                return Some(to_task_end(status));
            }
            self.check.handle_exit(pid, status);
            self.notification.handle_exit(pid, status);
        }
        None
    }

    /// Handles one request from the helper. Returns `false` once the socket is closed.
    fn handle_request(&mut self) -> bool {
        let Ok(Some(message)) = receive_next(parent_socket(), Wait::No) else { return false };
        match decode_request(&message) {
            Ok(Request::Probe { number }) => {
                self.check.start(number, self.spec.health_check_command().to_vec());
            }
            Ok(Request::EndProbe) => self.check.kill(),
            Ok(Request::Notify { number, notification }) => self.notify(number, notification),
            Ok(Request::EndNotify) => self.notification.kill(),
            Ok(Request::Signal { signal }) => {
                if let Some(signal) = Signal::from_named_raw(signal) {
                    rustix::process::kill_process_group(self.command, signal).ok();
                }
            }
            Ok(_) | Err(_) => {}
        }
        true
    }

    fn notify(&mut self, number: u32, notification: Notification) {
        let pid = self.command.as_raw_nonzero();
        let code = match notification {
            Notification::Command(line) => return self.notification.start(number, shell(line)),
            Notification::HandledSignal(signal) if !has_handler(pid, signal) => {
                Notification::NO_HANDLER
            }
            Notification::Signal(signal) | Notification::HandledSignal(signal) => {
                let process = rustix::process::pidfd_open(self.command, PidfdFlags::empty());
                let is_sent = process
                    .is_ok_and(|process| sys::signal_process(process.as_fd(), signal).is_ok());
                if is_sent { 0 } else { Notification::NOT_SENT }
            }
        };
        report(&Report::Notified { number, end: TaskEnd::Exited(code) }, &[]).ok();
    }
}

impl SideCommand<'_> {
    /// Starts the command. If one is already running, kills it and queues the new one.
    fn start(&mut self, number: u32, argv: Vec<String>) {
        if self.running.is_some() {
            self.queued = Some((number, argv));
            return self.kill();
        }
        let Some((program, arguments)) = argv.split_first() else { return };
        // Unblock SIGCHLD while spawning, because the child inherits the signal mask.
        sys::block_sigchld(false).ok();
        let mut child = command(self.spec, program);
        let child = child.args(arguments).stdout(Stdio::null()).stderr(Stdio::null());
        let spawned = child.process_group(0).spawn();
        sys::block_sigchld(true).ok();
        match spawned {
            Ok(child) => self.running = Some((number, Pid::from_child(&child))),
            // Report exit code 127, as a shell does for a command that it cannot find.
            Err(_) => drop(report(&(self.outcome)(number, TaskEnd::Exited(127)), &[])),
        }
    }

    fn kill(&self) {
        if let Some((_, pid)) = self.running {
            rustix::process::kill_process_group(pid, Signal::KILL).ok();
        }
    }

    /// Reports the outcome if the reaped process was this command.
    fn handle_exit(&mut self, pid: Pid, status: WaitStatus) {
        let Some((number, _)) = self.running.take_if(|(_, running_pid)| *running_pid == pid) else {
            return;
        };
        report(&(self.outcome)(number, to_task_end(status)), &[]).ok();
        if let Some((number, argv)) = self.queued.take() {
            self.start(number, argv);
        }
    }
}

/// Keeps the namespace alive for a process that is still writing, such as the `tee` in
/// `exec > >(tee log)`. The helper kills this process once nothing has the output open.
fn wait_for_other_writers() -> std::io::Result<()> {
    let null = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;

    while matches!(rustix::process::wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
    Ok(())
}

fn to_task_end(status: WaitStatus) -> TaskEnd {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => TaskEnd::Exited(code),
        (None, Some(signal)) => TaskEnd::Signalled(signal),
        (None, None) => TaskEnd::Exited(255),
    }
}
