//! Collects a service's logs from all nodes. Each manager provides its own tasks' output and that
//! of the workers connected to it. The manager that received the request queries the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_agent::log_broker::{LogQuery, LogReceiver};
use coffer_agent::{LINE_KIB_MAX, LogLine, Range, TaskSelection};
use coffer_core::id::{NodeId, ServiceId, TaskId};
use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::node::{Node, Role};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_manager::client::peers;
use coffer_os::clock;
use coffer_proto::ErrorReason;
use coffer_proto::v1::{LogStream, LogsChunk, LogsRequest};
use coffer_runner::output::Stream as TaskStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::node::OutputSources;

/// The capacity of each of the two queues to a slow reader. Other lines stay in the ring buffers.
const LINES_WAITING_MAX: usize = 32;
/// The maximum memory used by both queues to a slow reader, in KiB.
pub(in crate::api) const WAITING_KIB: usize = 2 * LINES_WAITING_MAX * LINE_KIB_MAX;
/// How long a worker may take to send its existing output.
const WORKER_LOGS_TIMEOUT: Duration = Duration::from_mins(1);
/// The delay before checking for nodes that have reconnected, or retrying a manager.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum interval between scans of a service's tasks, however often the state changes.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// The start of the error that lists the nodes whose logs are missing.
const MISSING_NODES: &str = "logs from these nodes are missing because they are unreachable: ";

pub(in crate::api) type Chunks = ReceiverStream<Result<LogsChunk, Status>>;
type Sender = mpsc::Sender<Result<LogsChunk, Status>>;

pub(in crate::api) fn range_of(request: &LogsRequest) -> Range {
    let since = u64::try_from(request.since).unwrap_or(0);
    Range { tail: request.tail, since, follow: request.follow }
}

/// Returns a stream of output from all nodes, and the future that feeds it.
pub(in crate::api) fn from_all_nodes(
    output: OutputSources,
    service: ServiceId,
    range: Range,
) -> (Chunks, impl Future<Output = ()>) {
    let (chunks, receiver) = mpsc::channel(LINES_WAITING_MAX);
    let work = async move {
        let view = output.manager.consensus().view();
        let leader = output.manager.consensus().raft_status().leader;
        let mut sources = JoinSet::new();
        let local_id = output.manager.node_id();
        for node in managers_to_query(&view.state, local_id, leader, service, range.follow) {
            let manager = Arc::clone(&output.manager);
            let chunks = chunks.clone();
            sources.spawn(stream_remote(manager, node, service, range, chunks));
        }
        drop(view);

        let mut missing = tokio::select! {
            missing = stream_local(output, service, range, chunks.clone()) => missing,
            () = chunks.closed() => return,
        };
        while let Some(result) = sources.join_next().await {
            missing.extend(result.unwrap_or_default());
        }
        report_missing(missing, &chunks).await;
    };
    (ReceiverStream::new(receiver), work)
}

/// Returns a stream of output from this node and its connected workers, and the future that feeds
/// it.
pub(in crate::api) fn from_this_manager(
    output: OutputSources,
    service: ServiceId,
    range: Range,
) -> (Chunks, impl Future<Output = ()>) {
    let (chunks, receiver) = mpsc::channel(LINES_WAITING_MAX);
    let work = async move {
        let local = stream_local(output, service, range, chunks.clone());
        tokio::select! {
            missing = local => report_missing(missing, &chunks).await,
            () = chunks.closed() => {}
        }
    };
    (ReceiverStream::new(receiver), work)
}

/// Ends the stream with an error if any nodes are missing, so that partial output does not look
/// complete.
async fn report_missing(missing: BTreeSet<String>, chunks: &Sender) {
    if !missing.is_empty() {
        let nodes = missing.into_iter().collect::<Vec<_>>().join(", ");
        let status = Status::unavailable(format!("{MISSING_NODES}{nodes}"));
        // The client may have disconnected.
        chunks.send(Err(ErrorReason::MissingLogs.attach(status))).await.ok();
    }
}

/// Returns the other managers to query: those that run the service's tasks, plus the leader if any
/// task runs on a worker. When following logs, all managers are queried, because tasks and
/// leadership can move.
fn managers_to_query(
    state: &State,
    local_id: NodeId,
    leader: Option<u64>,
    service: ServiceId,
    follow: bool,
) -> Vec<Arc<Node>> {
    let task_nodes: BTreeSet<_> = state.tasks().of_service(service).map(|task| task.node).collect();
    let is_worker = |id: &NodeId| state.node(*id).is_some_and(|node| node.role == Role::Worker);
    let has_workers = task_nodes.iter().any(is_worker);
    let is_needed = |node: &&Arc<Node>| {
        follow
            || task_nodes.contains(&node.id)
            || has_workers && leader.is_some() && leader == node.raft_id
    };
    state.managers().filter(|node| node.id != local_id).filter(is_needed).cloned().collect()
}

/// Streams the logs from another manager. If that fails, returns the text that names the nodes
/// whose logs are missing. A followed stream is retried instead, so it always returns `None`.
async fn stream_remote(
    manager: Arc<Manager>,
    node: Arc<Node>,
    service: ServiceId,
    mut range: Range,
    chunks: Sender,
) -> Option<String> {
    loop {
        let request = LogsRequest {
            reference: service.to_string(),
            follow: range.follow,
            tail: range.tail,
            since: saturate(range.since),
        };
        let call = peers::logs(manager.dialer(), node.id.as_str(), request);
        let outcome = match timeout(WORKER_CALL_MAX, call).await {
            Ok(Ok(stream)) => relay(stream, &mut range, &chunks).await,
            Ok(Err(status)) => Err(status),
            Err(_) => Err(Status::deadline_exceeded("the request timed out")),
        };

        if chunks.is_closed() {
            return None;
        }
        if !range.follow {
            let status = outcome.err()?;
            return Some(match ErrorReason::of(&status) {
                // The manager responded, so blame only the workers that it cannot reach.
                Some(ErrorReason::MissingLogs) => status.message().replace(MISSING_NODES, ""),
                _ => format!("{} ({})", node.hostname, status.message()),
            });
        }

        // A followed stream is retried for as long as the service exists.
        let exists = manager.consensus().view().state.services().get(service.object()).is_some();
        if !exists {
            return None;
        }
        tokio::select! {
            () = sleep(RETRY_DELAY) => {}
            () = chunks.closed() => return None,
        }
    }
}

/// Forwards another manager's log stream, advancing `range` so that a retry can resume.
async fn relay(
    mut stream: Streaming<LogsChunk>,
    range: &mut Range,
    chunks: &Sender,
) -> Result<(), Status> {
    while let Some(chunk) = stream.message().await? {
        let timestamp = u64::try_from(chunk.at).unwrap_or(0);
        range.tail = None;
        range.since = range.since.max(timestamp.saturating_add(1));
        if chunks.send(Ok(chunk)).await.is_err() {
            break;
        }
    }
    Ok(())
}

async fn stream_local(
    output: OutputSources,
    service: ServiceId,
    range: Range,
    chunks: Sender,
) -> BTreeSet<String> {
    let OutputSources { manager, local, .. } = &output;
    let (lines, receiver) = mpsc::channel(LINES_WAITING_MAX);
    let tasks = || {
        let view = manager.consensus().view();
        let tasks = view.state.tasks().of_service(service);
        let local_tasks = tasks.filter(|task| task.node == manager.node_id()).map(|task| task.id);
        let has_more = view.state.services().get(service.object()).is_some();
        TaskSelection { tasks: local_tasks.collect(), has_more }
    };
    let local_lines = local.stream_lines(range, tasks, lines);
    let forwarding = forward_lines(manager, receiver, &chunks);
    let worker_lines = stream_worker_logs(&output, service, range, &chunks);
    let ((), (), missing) = tokio::join!(local_lines, forwarding, worker_lines);
    missing
}

async fn forward_lines(manager: &Manager, mut lines: mpsc::Receiver<LogLine>, chunks: &Sender) {
    while let Some(line) = lines.recv().await {
        if !send_line(manager, line, chunks).await {
            return;
        }
    }
}

/// Sends one line. Returns `false` if the client has disconnected.
async fn send_line(manager: &Manager, line: LogLine, chunks: &Sender) -> bool {
    let view = manager.consensus().view();
    let Some(task) = view.state.tasks().get(line.task) else { return true };
    let node = view.state.node(task.node);
    let hostname = node.map_or_default(|node| node.hostname.clone());
    let chunk = LogsChunk { slot: task.slot, node_hostname: hostname, ..chunk(line) };
    drop(view);
    chunks.send(Ok(chunk)).await.is_ok()
}

/// Converts a line to a chunk, without the task's slot and hostname.
pub(in crate::api) fn chunk(line: LogLine) -> LogsChunk {
    let stream = match line.stream {
        TaskStream::Stdout => LogStream::Stdout,
        TaskStream::Stderr => LogStream::Stderr,
    };
    LogsChunk {
        task_id: line.task.to_string(),
        stream: stream.into(),
        at: saturate(line.at_nanos),
        line: line.bytes.into_vec(),
        ..LogsChunk::default()
    }
}

/// Requests the service's logs from workers, including those that get tasks later. Returns the
/// hostnames of the workers whose logs are missing, or an empty set for a followed stream.
async fn stream_worker_logs(
    output: &OutputSources,
    service: ServiceId,
    range: Range,
    chunks: &Sender,
) -> BTreeSet<String> {
    let consensus = output.manager.consensus();
    let mut views = consensus.views();
    let mut requests = WorkerRequests {
        service,
        range,
        is_leader: consensus.raft_status().is_leader,
        started_at_nanos: clock::now().nanos(),
        requested: BTreeSet::new(),
        since: BTreeMap::new(),
        responses: JoinSet::new(),
    };

    loop {
        let view = views.borrow_and_update().clone();
        if view.state.services().get(service.object()).is_none() {
            return BTreeSet::new();
        }

        let mut missing = requests.send(output, &view.state, chunks);
        if !range.follow {
            missing.extend(requests.wait_for_all(&view.state).await);
            return missing;
        }

        // Scan again when the tasks change, a request ends, or a worker may have reconnected.
        let seen_index = view.state.workload_index();
        drop(view);
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            changed = views.wait_for(|view| view.state.workload_index() != seen_index) => {
                if changed.is_err() { return BTreeSet::new() }
            }
            Some(joined) = requests.responses.join_next() => {
                requests.handle_result(joined.ok(), &consensus.view().state);
            }
            () = sleep(RETRY_DELAY) => {}
            () = chunks.closed() => return BTreeSet::new(),
        }
    }
}

/// The log requests that have been sent to workers.
struct WorkerRequests {
    service: ServiceId,
    range: Range,
    is_leader: bool,
    started_at_nanos: u64,
    requested: BTreeSet<TaskId>,
    /// The time to resume from, for tasks whose node disconnected.
    since: BTreeMap<TaskId, u64>,
    responses: JoinSet<WorkerResult>,
}

struct WorkerResult {
    tasks: Vec<TaskId>,
    /// The time of the newest line, or the start of the requested range if there were no lines.
    last_line_nanos: u64,
    /// Whether the worker finished its response, or the client no longer needs the rest.
    is_complete: bool,
}

impl WorkerRequests {
    /// Requests the logs of the tasks that have no request yet. Returns the hostnames of the
    /// workers that are known to be unreachable.
    fn send(&mut self, output: &OutputSources, state: &State, chunks: &Sender) -> BTreeSet<String> {
        let mut missing = BTreeSet::new();
        for ((node, resume_at), tasks) in self.unrequested(state) {
            let range = match resume_at {
                Some(since) => Range { tail: None, since, ..self.range },
                None if self.is_leader => self.range,
                // Past output comes through the leader, so other managers ask only for new lines.
                None => Range { tail: None, since: self.started_at_nanos, ..self.range },
            };

            let requested_at = clock::now().nanos();
            let query = LogQuery { tasks: tasks.clone(), range };
            if let Some(lines) = output.broker.subscribe(node, query) {
                self.requested.extend(&tasks);
                let manager = Arc::clone(&output.manager);
                let forwarding = forward_worker_logs(manager, lines, tasks, range, chunks.clone());
                self.responses.spawn(forwarding);
            } else if self.is_leader
                && let Some(node) = state.node(node)
            {
                // Workers connect to the leader, so this one is unreachable.
                missing.insert(node.hostname.clone());
            } else {
                // The worker is connected to another manager, which is relaying its output. If it
                // connects here later, resume from this time.
                self.since.extend(tasks.into_iter().map(|task| (task, requested_at)));
            }
        }
        missing
    }

    /// Returns the worker tasks whose logs have not been requested, grouped by node and start time.
    fn unrequested(&self, state: &State) -> BTreeMap<(NodeId, Option<u64>), Vec<TaskId>> {
        let mut pending: BTreeMap<_, Vec<TaskId>> = BTreeMap::new();
        for task in state.tasks().of_service(self.service) {
            let is_worker = state.node(task.node).is_some_and(|node| node.role == Role::Worker);
            if is_worker && !self.requested.contains(&task.id) {
                let since = self.since.get(&task.id).copied();
                pending.entry((task.node, since)).or_default().push(task.id);
            }
        }
        pending
    }

    /// Waits for all responses, and returns the hostnames of the workers that did not finish.
    async fn wait_for_all(&mut self, state: &State) -> Vec<String> {
        let mut incomplete = Vec::new();
        while let Some(joined) = self.responses.join_next().await {
            let Ok(WorkerResult { tasks, is_complete: false, .. }) = joined else { continue };
            let task = tasks.first().and_then(|id| state.tasks().get(*id));
            let node = task.and_then(|task| state.node(task.node));
            incomplete.extend(node.map(|node| node.hostname.clone()));
        }
        incomplete
    }

    /// Handles a finished request. If the node disconnected or did not know a task yet, the task is
    /// requested again.
    fn handle_result(&mut self, result: Option<WorkerResult>, state: &State) {
        let Some(WorkerResult { tasks, last_line_nanos, is_complete }) = result else { return };
        for id in tasks {
            let has_ended = state.tasks().get(id).is_none_or(|task| task.status.state.has_ended());
            if is_complete && has_ended {
                continue;
            }
            self.requested.remove(&id);
            self.since.insert(id, last_line_nanos.saturating_add(1));
        }
    }
}

/// Forwards a worker's lines until its output ends or the client disconnects. Unless the logs are
/// followed, there is a time limit for each line and for all of them.
async fn forward_worker_logs(
    manager: Arc<Manager>,
    mut receiver: LogReceiver,
    tasks: Vec<TaskId>,
    range: Range,
    chunks: Sender,
) -> WorkerResult {
    let mut last_line_nanos = range.since;
    let total_deadline = Instant::now() + WORKER_LOGS_TIMEOUT;

    loop {
        let next = if range.follow {
            receiver.next().await
        } else {
            let deadline = total_deadline.min(Instant::now() + WORKER_CALL_MAX);
            timeout_at(deadline, receiver.next()).await.ok().flatten()
        };
        let Some(line) = next else { break };

        last_line_nanos = last_line_nanos.max(line.at_nanos);
        if !send_line(&manager, line, &chunks).await {
            // The client has disconnected, so do not report the remaining lines as missing.
            return WorkerResult { tasks, last_line_nanos, is_complete: true };
        }
    }

    if range.follow {
        // Avoid a tight retry loop when the worker has no output.
        sleep(RETRY_DELAY).await;
    }
    WorkerResult { tasks, last_line_nanos, is_complete: receiver.is_complete() }
}
