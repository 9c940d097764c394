//! Copies what a task writes into the daemon's pipes. The daemon must share no pipe with a task: a `splice` into it holds the pipe's
//! lock for as long as the task likes, and even a read that does not block waits for that lock.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use zeroize::Zeroizing;

use crate::limits::OUTPUT_END_MAX;

const CHUNK_BYTES: usize = 16 << 10;
const STACK_BYTES: usize = 128 << 10;

/// The threads that copy.
pub(super) struct Relay(Receiver<()>);

impl Relay {
    /// Gives the task's standard output and error, too. Before a PID namespace is made: after that no thread can start.
    pub(super) fn start() -> io::Result<(Self, [PipeWriter; 2])> {
        let (running, ended) = mpsc::channel();
        let pipes = [start_one(io::stdout(), running.clone())?, start_one(io::stderr(), running)?];
        Ok((Self(ended), pipes))
    }

    /// Waits until all that the task wrote is copied, but not for a daemon that reads nothing.
    pub(super) fn finish(self) {
        self.0.recv_timeout(OUTPUT_END_MAX).ok();
    }
}

fn start_one(to: impl AsFd, running: Sender<()>) -> io::Result<PipeWriter> {
    let (to, (from, theirs)) = (File::from(to.as_fd().try_clone_to_owned()?), io::pipe()?);
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        // If the daemon hangs up, so does this, and the task is told by SIGPIPE.
        copy(from, to).ok();
        drop(running);
    })?;
    Ok(theirs)
}

/// Not `io::copy`, which splices, and so would wait for the task's lock with the daemon's in its hand.
fn copy(mut from: PipeReader, mut to: File) -> io::Result<()> {
    let mut chunk = Zeroizing::new(vec![0; CHUNK_BYTES]);
    loop {
        match from.read(&mut chunk)? {
            0 => return Ok(()),
            length => to.write_all(&chunk[..length])?,
        }
    }
}
