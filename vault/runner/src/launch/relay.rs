//! Copies a task's output into the daemon's pipes. The daemon must not share a pipe with a task,
//! because the task could hold the pipe's lock indefinitely with `splice`, which stalls even
//! non-blocking reads.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use zeroize::Zeroizing;

use crate::limits::OUTPUT_END_MAX;

const CHUNK_BYTES: usize = 16 << 10;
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

    /// Waits until all output has been copied, with a timeout in case the daemon is not reading.
    pub(super) fn finish(self) {
        self.0.recv_timeout(OUTPUT_END_MAX).ok();
    }
}

fn start_one(to: impl AsFd, running_guard: Sender<()>) -> io::Result<PipeWriter> {
    let to = File::from(to.as_fd().try_clone_to_owned()?);
    let (reader, writer) = io::pipe()?;
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        // If the daemon closes its pipe, this one closes too, and the task gets SIGPIPE.
        copy(reader, to).ok();
        drop(running_guard);
    })?;
    Ok(writer)
}

/// Copies through a buffer. `io::copy` uses `splice`, which would hold the daemon's pipe lock while
/// waiting for the lock on the task's pipe.
fn copy(mut from: PipeReader, mut to: File) -> io::Result<()> {
    let mut chunk = Zeroizing::new(vec![0; CHUNK_BYTES]);
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(()),
            length => to.write_all(&chunk[..length])?,
        }
    }
}
