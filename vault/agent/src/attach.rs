//! Connects a task of `coffer run` to its client. `attach.proto` describes the messages.
//!
//! The task offers its streams on its own node, and a worker passes the offer on to the leader. The
//! client's manager takes it from there. Nothing is resumed: if any hop breaks, the task stops, and
//! the client gets no exit code.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::limits::{ATTACH_CHUNK_BYTES, ATTACH_QUEUE_MAX, ATTACH_TIMEOUT, ATTACH_WINDOW};
use coffer_proto::v1::attach_input::Kind as Input;
use coffer_proto::v1::attach_output::Kind as Output;
use coffer_proto::v1::task_relay_client::TaskRelayClient;
use coffer_proto::v1::{AttachExit, AttachInput, AttachOutput};
use coffer_runner::{RunningTask, StopHandle, TaskExit, TaskOutput};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::run::{describe_failure, exit_code};

/// How long a task may take to stop once its client is gone.
const ORPHAN_GRACE: Duration = Duration::from_secs(5);
const GONE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A task's streams, as seen from the client's side. Dropping `input` stops the task.
pub struct TaskStreams {
    pub input: mpsc::Sender<AttachInput>,
    pub output: BoxStream<'static, Result<AttachOutput, Status>>,
}

/// The streams of the tasks that are waiting for their clients.
#[derive(Default)]
pub struct Offers {
    waiting: Mutex<BTreeMap<TaskId, TaskStreams>>,
    added: Notify,
}

/// A task's connection to its client.
pub(super) struct Client {
    input: mpsc::Receiver<AttachInput>,
    output: mpsc::Sender<AttachOutput>,
}

/// The state that the copying of all three streams shares.
struct Flow {
    output: mpsc::Sender<AttachOutput>,
    /// One permit for each chunk of output that may be sent.
    window: Semaphore,
    stdout_closed: Notify,
    stderr_closed: Notify,
}

impl Offers {
    /// Keeps a task's streams for as long as the task waits.
    pub fn add(self: &Arc<Self>, task: TaskId, streams: TaskStreams) {
        let is_new = self.waiting.lock().insert(task, streams).is_none();
        self.added.notify_waiters();

        if is_new {
            let offers = Arc::clone(self);
            tokio::spawn(sleep(ATTACH_TIMEOUT).map(move |()| offers.waiting.lock().remove(&task)));
        }
    }

    /// Waits for a task's offer, and takes it.
    pub async fn take(&self, task: TaskId) -> Result<TaskStreams, Status> {
        let offer = timeout(ATTACH_TIMEOUT, self.take_matching(|id| id == task)).await;
        offer.map(|(_, streams)| streams).map_err(|_| {
            Status::deadline_exceeded(
                "the task's node did not answer: check it with 'coffer node ls'",
            )
        })
    }

    async fn take_matching(&self, predicate: impl Fn(TaskId) -> bool) -> (TaskId, TaskStreams) {
        loop {
            let added = self.added.notified();
            let offer = self.waiting.lock().extract_if(.., |id, _| predicate(*id)).next();
            match offer {
                Some(offer) => return offer,
                None => added.await,
            }
        }
    }

    /// Passes a worker's offers on to the leader. Never returns.
    pub(crate) async fn relay(&self, channel: Channel) -> Result<(), Status> {
        let mut relays = JoinSet::new();
        loop {
            let (task, streams) = self.take_matching(|_| true).await;
            while relays.try_join_next().is_some() {}
            relays.spawn(relay_offer(channel.clone(), task, streams));
        }
    }

    /// Offers the streams of a task on this node, and waits until its client has taken them.
    pub(super) async fn wait_for_client(self: &Arc<Self>, task: TaskId) -> Option<Client> {
        let (sender, mut input) = mpsc::channel(ATTACH_QUEUE_MAX);
        let (output, receiver) = mpsc::channel(ATTACH_QUEUE_MAX);
        let streams =
            TaskStreams { input: sender, output: ReceiverStream::new(receiver).map(Ok).boxed() };
        self.add(task, streams);

        timeout(ATTACH_TIMEOUT, input.recv()).await.ok()??;
        Some(Client { input, output })
    }
}

async fn relay_offer(channel: Channel, task: TaskId, TaskStreams { input, output }: TaskStreams) {
    if let Ok(response) = TaskRelayClient::new(channel).offer(offer_request(task, output)).await {
        forward_input(response.into_inner(), input).await;
    }
}

fn offer_request(
    task: TaskId,
    output: BoxStream<'static, Result<AttachOutput, Status>>,
) -> impl Stream<Item = AttachOutput> + Send + 'static {
    let first = AttachOutput { kind: Some(Output::TaskId(task.to_string())) };
    stream::iter([first]).chain(output.map(Result::unwrap_or_default))
}

/// Passes on the input that arrives in a call, until either side is gone or the queue overflows.
pub async fn forward_input(mut from: Streaming<AttachInput>, to: mpsc::Sender<AttachInput>) {
    while let Ok(Some(message)) = from.message().await {
        if to.try_send(message).is_err() {
            return;
        }
    }
}

impl Client {
    /// Waits until the client has left, without taking any of its input.
    pub(super) async fn gone(&self) {
        while !self.input.is_closed() {
            sleep(GONE_CHECK_INTERVAL).await;
        }
    }

    /// Returns a future that copies the task's streams until the client has left, or until
    /// `cutoff`, and then stops the task. `grace` is how long the task may take to stop.
    pub(super) fn serve<C: Future<Output = ()>>(
        self,
        running: &mut RunningTask,
        grace: Duration,
        cutoff: C,
    ) -> impl Future<Output = ()> + use<C> {
        let exit = running.wait();
        let mut stdin = running.take_input();
        let pipes = running.take_output();
        let stop = running.stop_handle();
        let flow = Flow {
            output: self.output,
            window: Semaphore::new(ATTACH_WINDOW),
            stdout_closed: Notify::new(),
            stderr_closed: Notify::new(),
        };

        async move {
            // The last chunk of input is empty, and needs no place in the window.
            let (stdin_sender, chunks) = mpsc::channel(ATTACH_WINDOW + 1);

            // The end of stdin does not end the session, so that branch never completes. The output
            // branch matches only a failure: once the exit code is sent, the client leaves first.
            tokio::select! {
                _ = flow.handle_input(self.input, stdin_sender, &stop, grace) => {}
                () = flow.write_stdin(chunks, stdin.as_mut()).then(|_| std::future::pending()) => {}
                None = flow.send_output(pipes, exit) => {}
                () = cutoff => {}
            }

            // Nobody is attached any longer. This fails if the task has already exited.
            stop.stop(Signal::TERM.as_raw(), grace.min(ORPHAN_GRACE)).await.ok();
        }
    }
}

impl Flow {
    /// Acts on each message at once. Returns when the client is gone, or has ignored the window.
    async fn handle_input(
        &self,
        mut input: mpsc::Receiver<AttachInput>,
        chunks: mpsc::Sender<Vec<u8>>,
        stop: &StopHandle,
        grace: Duration,
    ) -> Option<()> {
        loop {
            match input.recv().await?.kind? {
                Input::Stdin(_) if chunks.capacity() == 0 => return None,
                Input::Stdin(chunk) => drop(chunks.try_send(chunk)),
                Input::Taken(_) => self.window.add_permits(1),
                Input::Closed(1) => self.stdout_closed.notify_one(),
                Input::Closed(_) => self.stderr_closed.notify_one(),
                // A flood of signals loses some of them, as it would without Coffer.
                Input::Signal(signal) => {
                    unconstrained(send_signal(stop, signal, grace)).now_or_never();
                }
                Input::Open(_) => return None,
            }
        }
    }

    /// Returns when the input has ended, or the task has closed it.
    async fn write_stdin(
        &self,
        mut chunks: mpsc::Receiver<Vec<u8>>,
        stdin: Option<&mut UnixStream>,
    ) -> Option<()> {
        let stdin = stdin?;
        loop {
            let chunk = chunks.recv().await?;
            if chunk.is_empty() {
                return stdin.shutdown().await.ok();
            }

            stdin.write_all(&chunk).await.ok()?;
            self.send(Output::Taken(true)).await?;
        }
    }

    /// Sends the output and then the exit code. Returns `None` if any of that failed.
    async fn send_output(
        &self,
        pipes: Option<TaskOutput>,
        exit: impl Future<Output = TaskExit>,
    ) -> Option<()> {
        let TaskOutput { stdout, stderr } = pipes?;
        let (stdout, stderr) = tokio::join!(
            self.send_stream(stdout, Output::Stdout, &self.stdout_closed),
            self.send_stream(stderr, Output::Stderr, &self.stderr_closed),
        );
        stdout.and(stderr)?;

        self.send(Output::Exit(exit_message(&exit.await)?)).await
    }

    /// Sends one stream until it ends, or its reader has closed it.
    async fn send_stream(
        &self,
        mut pipe: pipe::Receiver,
        to_message: fn(Vec<u8>) -> Output,
        closed: &Notify,
    ) -> Option<()> {
        let mut buffer = vec![0; ATTACH_CHUNK_BYTES];
        loop {
            let length = tokio::select! {
                biased;
                () = closed.notified() => return Some(()),
                length = pipe.read(&mut buffer) => length.ok()?,
            };
            if length == 0 {
                return Some(());
            }

            self.window.acquire().await.ok()?.forget();
            self.send(to_message(buffer[..length].to_vec())).await?;
        }
    }

    async fn send(&self, kind: Output) -> Option<()> {
        self.output.send(AttachOutput { kind: Some(kind) }).await.ok()
    }
}

/// Signals the task. One that is asked to stop is killed after `grace`.
async fn send_signal(stop: &StopHandle, signal: i32, grace: Duration) {
    if [Signal::INT, Signal::TERM].map(Signal::as_raw).contains(&signal) {
        stop.stop(signal, grace).await.ok();
    } else {
        stop.signal(signal).await.ok();
    }
}

/// Describes a task's exit to its client, unless the status is unknown.
fn exit_message(exit: &TaskExit) -> Option<AttachExit> {
    let reason = describe_failure(exit).filter(|_| matches!(exit, TaskExit::OutOfMemory { .. }));
    Some(AttachExit { code: exit_code(exit)?, reason: reason.unwrap_or_default() })
}
