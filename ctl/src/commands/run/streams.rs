//! Copies between this process's standard streams and those of a task.

use std::convert::Infallible;
use std::fs::File;
use std::future::pending;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{ATTACH_CHUNK_BYTES, ATTACH_QUEUE_MAX, ATTACH_WINDOW};
use coffer_proto::v1::attach_input::Kind as Input;
use coffer_proto::v1::attach_output::Kind as Output;
use coffer_proto::v1::{AttachExit, AttachInput, AttachOutput};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use rustix::event::{PollFd, PollFlags, poll};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::RunError;
use crate::client::ResponseStream;

/// The signals that are passed on, each with its number on Linux.
const SIGNALS: [(SignalKind, i32); 6] = [
    (SignalKind::hangup(), 1),
    (SignalKind::interrupt(), 2),
    (SignalKind::quit(), 3),
    (SignalKind::user_defined1(), 10),
    (SignalKind::user_defined2(), 12),
    (SignalKind::terminate(), 15),
];
/// `SIGINT` and `SIGTERM`, after which the node kills the task once its grace period is over.
const STOP_SIGNALS: [i32; 2] = [2, 15];

pub(super) type Signals<'a> = BoxStream<'a, i32>;

/// An open call to a task.
pub(super) struct Connection {
    pub input: mpsc::Sender<Input>,
    pub output: ResponseStream<AttachOutput, AttachOutput>,
}

/// Catches the signals that are passed on, except for those that `nohup` or a shell has ignored.
pub(super) fn catch_signals() -> io::Result<Signals<'static>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);

    let mut streams = vec![stream::pending().boxed()];
    for (kind, number) in SIGNALS {
        if ignored & (1 << (number - 1)) == 0 {
            let mut listener = signal(kind)?;
            let received = stream::poll_fn(move |context| listener.poll_recv(context));
            streams.push(received.map(move |()| number).boxed());
        }
    }
    Ok(stream::select_all(streams).boxed())
}

/// Returns a queue, and the request that sends what is put into it.
pub(super) fn request() -> (mpsc::Sender<Input>, BoxStream<'static, AttachInput>) {
    let (sender, mut receiver) = mpsc::channel(ATTACH_QUEUE_MAX);
    let queued = stream::poll_fn(move |context| receiver.poll_recv(context));
    (sender, queued.map(|kind| AttachInput { kind: Some(kind) }).boxed())
}

impl Connection {
    /// Copies until the task has exited. After a signal that asks for that, it waits for
    /// `patience`.
    pub(super) async fn copy(
        mut self,
        signals: &mut Signals<'_>,
        patience: Duration,
    ) -> Result<AttachExit, RunError> {
        let window = Semaphore::new(ATTACH_WINDOW);
        let input = self.input.clone();

        tokio::select! {
            exit = self.write_output(&window) => exit,
            Err(error) = send_stdin(&input, &window) => {
                Err(RunError::Stream("read standard input", error))
            }
            Err(error) = send_signals(&input, signals, patience) => Err(error),
        }
    }

    /// Writes the task's output until it exits. Whenever the task acknowledges a chunk of input,
    /// adds a permit to `window`, so that another chunk can be sent.
    async fn write_output(&mut self, window: &Semaphore) -> Result<AttachExit, RunError> {
        let cannot_write = |error| RunError::Stream("write the command's output", error);
        // Each becomes `None` once its reader is gone.
        let mut stdout = Some(unbuffered(io::stdout()).map_err(cannot_write)?);
        let mut stderr = Some(unbuffered(io::stderr()).map_err(cannot_write)?);

        loop {
            let message =
                self.output.next().await.map_err(|error| RunError::Lost(error.to_string()))?;
            // `fd` is the stream's file descriptor in the task.
            let (fd, file, chunk) = match message.and_then(|message| message.kind) {
                Some(Output::Stdout(chunk)) => (1, &mut stdout, chunk),
                Some(Output::Stderr(chunk)) => (2, &mut stderr, chunk),
                Some(Output::Taken(_)) => {
                    window.add_permits(1);
                    continue;
                }
                Some(Output::Exit(exit)) => return Ok(exit),
                Some(Output::TaskId(_)) | None => {
                    return Err(RunError::Lost("the connection to its node ended".to_owned()));
                }
            };
            let Some(open_file) = file.clone() else { continue };

            match blocking(move || write_chunk(&open_file, &chunk)).await {
                // The reader is gone. Close the command's pipe too, as would happen without Coffer.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    *file = None;
                    self.input.send(Input::Closed(fd)).await.ok();
                }
                result => result.map_err(cannot_write)?,
            }
        }
    }
}

/// Sends the input as fast as the task takes it, and an empty chunk at its end.
async fn send_stdin(input: &mpsc::Sender<Input>, window: &Semaphore) -> io::Result<()> {
    while let Ok(permit) = window.acquire().await {
        permit.forget();

        let chunk = blocking(read_chunk).await?;
        let is_last = chunk.is_empty();
        if input.send(Input::Stdin(chunk)).await.is_err() || is_last {
            break;
        }
    }
    Ok(())
}

fn read_chunk() -> io::Result<Vec<u8>> {
    // Reading ahead would take the keys that are meant for the shell, a pager or a password prompt.
    if io::stdin().is_terminal() {
        return Ok(Vec::new());
    }

    let mut chunk = vec![0; ATTACH_CHUNK_BYTES];
    let length = when_ready(io::stdin(), PollFlags::IN, || io::stdin().read(&mut chunk))?;
    chunk.truncate(length);
    Ok(chunk)
}

fn write_chunk(mut file: &File, mut chunk: &[u8]) -> io::Result<()> {
    while !chunk.is_empty() {
        let length = when_ready(file, PollFlags::OUT, || file.write(chunk))?;
        chunk = &chunk[length..];
    }
    Ok(())
}

/// Makes a call block, even if another program has made the stream non-blocking.
fn when_ready(
    stream: impl AsFd,
    event: PollFlags,
    mut call: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                poll(&mut [PollFd::new(&stream, event)], None).ok();
            }
            result => return result,
        }
    }
}

/// Passes signals on. Fails if the call outlasts a request to stop, as it does when no one reads.
async fn send_signals(
    input: &mpsc::Sender<Input>,
    signals: &mut Signals<'_>,
    patience: Duration,
) -> Result<Infallible, RunError> {
    let mut deadline = None;
    loop {
        let timer = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let number = tokio::select! {
            Some(number) = signals.next() => number,
            () = timer => return Err(RunError::Lost("it did not end after the signal".to_owned())),
        };

        input.try_send(Input::Signal(number)).ok();
        if STOP_SIGNALS.contains(&number) {
            deadline = deadline.or_else(|| Instant::now().checked_add(patience));
        }
    }
}

fn unbuffered(stream: impl AsFd) -> io::Result<Arc<File>> {
    Ok(Arc::new(stream.as_fd().try_clone_to_owned()?.into()))
}

/// Runs a call that may block for as long as another program likes.
async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(call).await?
}
