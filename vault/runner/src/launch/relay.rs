//! Copies between a task's pipes and the daemon's. The daemon must not share a pipe with a task,
//! because the task could hold the pipe's lock indefinitely with `splice`, which stalls even
//! non-blocking reads.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, IntoRawFd as _, OwnedFd};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::Mode;
use zeroize::Zeroizing;

use crate::limits::OUTPUT_END_MAX;

const CHUNK_BYTES: usize = 32 << 10;
const STACK_BYTES: usize = 128 << 10;

/// A handle to the threads that copy the output.
pub(super) struct Relay(Receiver<()>);

impl Relay {
    /// Starts the threads, and returns the pipes for the task's standard output and error. Must be
    /// called before unsharing the PID namespace, after which no threads can be started.
    pub(super) fn start() -> io::Result<(Self, [PipeWriter; 2])> {
        let (sender, receiver) = mpsc::channel();
        let pipes = [start_one(io::stdout(), sender.clone())?, start_one(io::stderr(), sender)?];
        Ok((Self(receiver), pipes))
    }

    /// Returns whether no process can add to the output any more, and all of it has been copied.
    pub(super) fn is_done(&self) -> bool {
        self.0.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Waits until all output has been copied, with a timeout in case the daemon is not reading.
    /// The reader of an attached task may take as long as it likes.
    pub(super) fn finish(self, is_attached: bool) {
        while self.0.recv_timeout(OUTPUT_END_MAX) == Err(RecvTimeoutError::Timeout) {
            if !is_attached || !has_peer(io::stdout()) && !has_peer(io::stderr()) {
                return;
            }
        }
    }
}

/// Starts copying from the daemon's socket, and returns the task's standard input. Like
/// `Relay::start`, it must come before the PID namespace.
pub(super) fn start_input(from: OwnedFd) -> io::Result<OwnedFd> {
    let (reader, writer) = task_pipe()?;
    let from = File::from(from);
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        copy(&from, &writer).ok();

        // The task must not take input that was cut off for all of it. It is about to be stopped.
        if !has_peer(&from) {
            let _kept_open = writer.into_raw_fd();
        }
    })?;
    Ok(reader.into())
}

fn start_one(to: impl AsFd, running_guard: Sender<()>) -> io::Result<PipeWriter> {
    let to = File::from(to.as_fd().try_clone_to_owned()?);
    let (reader, writer) = task_pipe()?;
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        // If the daemon closes its pipe, this one closes too, and the task gets SIGPIPE.
        copy(reader, to).ok();
        drop(running_guard);
    })?;
    Ok(writer)
}

/// Creates a pipe that the task's user can open again, as `/dev/stdin` or `/dev/stdout`. The only
/// path to it is through `/proc`, which requires the right to trace a process that has it.
fn task_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    rustix::fs::fchmod(&reader, Mode::from_raw_mode(0o666))?;
    Ok((reader, writer))
}

fn has_peer(stream: impl AsFd) -> bool {
    // With no events requested, `poll` reports only that the other end is closed.
    let mut poll_fds = [PollFd::new(&stream, PollFlags::empty())];
    rustix::event::poll(&mut poll_fds, Some(&Timespec::default())) != Ok(1)
}

/// Copies through a buffer. `io::copy` uses `splice`, which would hold the daemon's pipe lock while
/// waiting for the lock on the task's pipe.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut chunk = Zeroizing::new(vec![0; CHUNK_BYTES]);
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(()),
            length => to.write_all(&chunk[..length])?,
        }
    }
}
