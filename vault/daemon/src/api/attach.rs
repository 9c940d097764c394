//! Carries the streams of `coffer run` between its client and the task's node. The manager that the
//! client calls checks its key and enforces the windows. Any other manager only passes messages on.

use coffer_agent::attach::{TaskStreams, forward_input};
use coffer_core::access::Permissions;
use coffer_core::id::{NodeId, TaskId};
use coffer_core::limits::{ATTACH_CHUNK_BYTES, ATTACH_QUEUE_MAX};
use coffer_core::node::Role;
use coffer_core::service::task::Task;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_manager::client::peers;
use coffer_proto::v1::attach_input::Kind as Input;
use coffer_proto::v1::attach_output::Kind as Output;
use coffer_proto::v1::task_relay_server::TaskRelay;
use coffer_proto::v1::{AttachInput, AttachOutput, AttachRequest};
use futures_util::{Stream, StreamExt as _};
use ring::digest::{SHA256, digest};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::admission::{Reader, ResponseStream, permission_to_read};
use super::cluster::callers::caller;
use super::errors::OrStatus as _;
use super::{Reply, convert};
use crate::node::Daemon;

/// The memory of a call's two queues, in KiB.
pub(super) const QUEUES_KIB: usize = (2 * ATTACH_QUEUE_MAX * ATTACH_CHUNK_BYTES) >> 10;

/// Connects a client to the streams of the task that its first message names.
pub(super) async fn serve_client(
    daemon: &Daemon,
    mut request: Request<Streaming<AttachInput>>,
) -> Reply<ResponseStream<AttachOutput>> {
    let (task_id, key) = read_request(request.get_mut()).await?;
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let reader = Reader::from_request(daemon, &request)?;

    let task = find_waiting_task(&view.state, task_id, &key)?;
    let service = permissions.find_service(&view.state, task.service.as_str()).or_status()?;
    let service_id = service.id.object();
    let service_name = service.spec.name.to_string();
    let required = permission_to_read(service);
    permissions.require(&required).or_status()?;

    let offer_holder = manager_with_offer(&manager, &view.state, task)?;
    // A view would keep old state in memory while this waits for the connection.
    drop(view);
    let streams = connect(daemon, &manager, offer_holder, task_id).await?;

    // Acknowledge a chunk only when it leaves for the client, so that the queue has room for the
    // whole window. The sender is weak, so that it does not keep the task's input open.
    let acknowledgments = streams.input.downgrade();
    let (queue, queued) = mpsc::channel(ATTACH_QUEUE_MAX);
    let output = ReceiverStream::new(queued).map(move |message: AttachOutput| {
        if let Some(Output::Stdout(_) | Output::Stderr(_)) = message.kind
            && let Some(input) = acknowledgments.upgrade()
        {
            input.try_send(AttachInput { kind: Some(Input::Taken(true)) }).ok();
        }
        Ok(message)
    });

    let payer = convert::payer(&request);
    daemon.spawn_for(payer, exchange(request.into_inner(), streams, queue));
    let output = reader
        .while_allowed(output, move |permissions: &Permissions| permissions.require(&required));
    Ok(convert::response_for_named_object(output, service_id, &service_name))
}

/// Returns the task that was created for the client with this key. The permission to read its
/// service is not enough, since anyone who has it could race the client.
fn find_waiting_task<'a>(state: &'a State, id: TaskId, key: &[u8]) -> Result<&'a Task, Status> {
    if let Some(task) = state.tasks().get(id)
        && let Some(expected) = state.task_spec(task).and_then(|spec| spec.client_digest)
        && expected == digest(&SHA256, key).as_ref()
    {
        return Ok(task);
    }
    Err(Status::not_found("no task is waiting for this client"))
}

/// Serves the call of a manager that has checked its client.
pub(super) async fn serve_manager(
    daemon: &Daemon,
    mut messages: Streaming<AttachInput>,
) -> Reply<ResponseStream<AttachOutput>> {
    let (task, _) = read_request(&mut messages).await?;
    let TaskStreams { input, output } = daemon.offers.take(task).await?;

    input.try_send(opening(task)).ok();
    tokio::spawn(forward_input(messages, input));
    Ok(Response::new(output))
}

impl TaskRelay for Daemon {
    type OfferStream = ResponseStream<AttachInput>;

    async fn offer(&self, request: Request<Streaming<AttachOutput>>) -> Reply<Self::OfferStream> {
        let node = caller(&request)?;
        let mut output = request.into_inner();
        let Some(Output::TaskId(id)) = output.message().await?.and_then(|first| first.kind) else {
            return Err(Status::invalid_argument("an offer must begin with its task"));
        };

        let state = self.manager()?.consensus().view().state;
        let task = TaskId::parse(&id).ok().and_then(|id| state.tasks().get(id));
        let task = task.filter(|task| task.node == node);
        let task = task.ok_or_else(|| Status::not_found("this node has no such task"))?;

        let (input, receiver) = mpsc::channel(ATTACH_QUEUE_MAX);
        self.offers.add(task.id, TaskStreams { input, output: output.boxed() });
        Ok(Response::new(ReceiverStream::new(receiver).map(Ok).boxed()))
    }
}

async fn read_request(messages: &mut Streaming<AttachInput>) -> Result<(TaskId, Vec<u8>), Status> {
    let first = messages.message().await?.and_then(|message| message.kind);
    if let Some(Input::Open(AttachRequest { task_id, key })) = first
        && let Ok(task) = TaskId::parse(&task_id)
    {
        return Ok((task, key));
    }
    Err(Status::invalid_argument("the first message must name a task"))
}

fn opening(task: TaskId) -> AttachInput {
    let request = AttachRequest { task_id: task.to_string(), key: Vec::new() };
    AttachInput { kind: Some(Input::Open(request)) }
}

/// Returns the task's own node if that is a manager, and otherwise the leader.
fn manager_with_offer(manager: &Manager, state: &State, task: &Task) -> Result<NodeId, Status> {
    if state.node(task.node).is_some_and(|node| node.role == Role::Manager) {
        return Ok(task.node);
    }

    let raft_id = manager.consensus().raft_status().leader;
    let leader = state.managers().find(|node| raft_id.is_some() && node.raft_id == raft_id);
    leader.map(|node| node.id).ok_or_else(|| Status::unavailable("the cluster has no leader"))
}

/// Takes the task's offer, which lets its command start.
async fn connect(
    daemon: &Daemon,
    manager: &Manager,
    holder: NodeId,
    task: TaskId,
) -> Result<TaskStreams, Status> {
    if holder == manager.node_id() {
        let streams = daemon.offers.take(task).await?;
        streams.input.try_send(opening(task)).ok();
        return Ok(streams);
    }

    let (input, receiver) = mpsc::channel(ATTACH_QUEUE_MAX);
    input.try_send(opening(task)).ok();
    let call = peers::attach(manager.dialer(), holder.as_str(), ReceiverStream::new(receiver));
    Ok(TaskStreams { input, output: call.await?.boxed() })
}

/// Passes messages both ways until either side is gone, or has ignored a window. Nothing waits
/// here, because the connection to the task may carry other people's calls too.
async fn exchange(
    mut client: impl Stream<Item = Result<AttachInput, Status>> + Unpin,
    TaskStreams { input, mut output }: TaskStreams,
    queue: mpsc::Sender<AttachOutput>,
) {
    loop {
        tokio::select! {
            message = client.next() => match message {
                Some(Ok(AttachInput { kind: Some(Input::Taken(_)) }) | Err(_)) | None => return,
                // If the task is gone, the rest of its output may still be on its way.
                Some(Ok(message)) => if let Err(TrySendError::Full(_)) = input.try_send(message) {
                    return;
                },
            },
            message = output.next() => {
                let Some(Ok(message)) = message else { return };
                if queue.try_send(message).is_err() {
                    return;
                }
            }
            () = queue.closed() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn input_beyond_the_window_ends_the_run() {
        let (input, unread) = mpsc::channel(ATTACH_QUEUE_MAX);
        let (queue, _queued) = mpsc::channel(ATTACH_QUEUE_MAX);
        let flood = stream::repeat(AttachInput { kind: Some(Input::Stdin(vec![0])) }).map(Ok);

        let streams = TaskStreams { input, output: stream::pending().boxed() };
        assert_eq!(exchange(flood, streams, queue).now_or_never(), Some(()));
        assert!(unread.is_closed());
    }
}
