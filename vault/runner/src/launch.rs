//! `cofferd launch`: the processes between the daemon and a task. The outer helper creates the
//! namespaces, monitors the task and relays its output. The inner one (`launch init`) is the init
//! process of the task's PID namespace. Containers use `launch container` instead.
//!
//! None of them keeps a descriptor that it does not need. None sees a secret value either, except
//! that the init process reads secrets for the command's environment and wipes them once the
//! command has started.

mod init;
mod mounts;
mod outer;
mod privilege;
mod relay;
mod variables;

use std::ffi::{CStr, OsStr};
use std::io::Stdin;
use std::os::fd::{AsFd, BorrowedFd};
use std::process::ExitCode;

use rustix::io::Errno;

use super::channel::{self, Message, Wait};
use super::container;
use super::control::{Report, Request};
use super::error::{AtStep, Failure, LaunchStep};

/// The first argument of the helper's command line.
pub(super) const LAUNCH: &str = "launch";
/// The second argument for the init process.
const INIT: &str = "init";
/// The second argument for a container's helper.
pub(super) const CONTAINER: &str = "container";
/// The program name shown in process listings, regardless of the executable's path.
pub(super) const NAME: &str = "cofferd";
/// A path to the running executable that works even after the file has been replaced.
pub(super) const SELF: &str = "/proc/self/exe";

/// Runs a helper process. Call this when the first argument is `launch`, before starting any
/// thread.
pub fn main() -> ExitCode {
    let role = std::env::args_os().nth(2);
    match role.as_deref() {
        None => run_with_process_name(c"cofferd-launch", outer::run),
        Some(role) if role == OsStr::new(INIT) => run_with_process_name(c"cofferd-init", init::run),
        Some(role) if role == OsStr::new(CONTAINER) => {
            run_with_process_name(c"cofferd-docker", container::run)
        }
        Some(_) => ExitCode::from(2),
    }
}

/// Sets the process name and runs `role`. Otherwise the process would be named `exe`, after the
/// `/proc/self/exe` link that started it.
fn run_with_process_name(name: &CStr, role: fn() -> ExitCode) -> ExitCode {
    rustix::thread::set_name(name).ok();
    role()
}

/// Returns standard input, which is the socket to the parent process.
fn parent_socket() -> Stdin {
    std::io::stdin()
}

fn report(report: &Report, descriptors: &[BorrowedFd<'_>]) -> Result<(), Failure> {
    channel::send(parent_socket(), &report.encode(), descriptors, Wait::Yes)
        .at(LaunchStep::Message, "sending a report")
}

/// Receives the next message, or `None` if the peer is gone.
fn receive_next(socket: impl AsFd, wait: Wait) -> Result<Option<Message>, Failure> {
    channel::receive(socket, wait).at(LaunchStep::Message, "receiving")
}

fn decode_request(message: &Message) -> Result<Request, Failure> {
    Request::decode(&message.bytes)
        .map_err(|_| Failure::new(LaunchStep::Message, "request", Errno::BADMSG))
}

fn out_of_order() -> Failure {
    Failure::new(LaunchStep::Message, "request out of order", Errno::PROTO)
}
