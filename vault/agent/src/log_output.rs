//! The worker's side of log streaming: it receives subscriptions and publishes its tasks' output.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::id::TaskId;
use coffer_manager::client::wire::{decode_tail, nanos_to_period, period_to_nanos};
use coffer_proto::swarmkit::log_broker_client::LogBrokerClient;
use coffer_proto::swarmkit::{self, LogStream};
use coffer_runner::output::Stream as TaskStream;
use futures_util::{StreamExt, stream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::{LogLine, Logs, Range, TaskSelection, Work};

/// The maximum number of lines in the queue and in one message. A manager buffers one message per
/// responding node.
const LINES_WAITING_MAX: usize = 8;

/// Serves log subscriptions until the connection closes.
pub(crate) async fn serve(
    channel: Channel,
    logs: &Logs,
    works: &watch::Receiver<Arc<Work>>,
) -> Result<(), Status> {
    let mut client = LogBrokerClient::new(channel);
    let request = swarmkit::ListenSubscriptionsRequest {};
    let mut subscriptions = client.listen_subscriptions(request).await?.into_inner();
    let mut publishers = JoinSet::new();
    let mut running = BTreeMap::new();
    while let Some(subscription) = subscriptions.message().await? {
        // Reap the publishers that have finished.
        while publishers.try_join_next().is_some() {}
        if subscription.close {
            let handle = running.remove(&subscription.id);
            handle.inspect(tokio::task::AbortHandle::abort);
            continue;
        }
        let id = subscription.id.clone();
        let handle =
            publishers.spawn(publish(client.clone(), logs.clone(), works.clone(), subscription));
        running.insert(id, handle);
    }
    Ok(())
}

/// Streams the lines that one subscription asks for to the manager.
async fn publish(
    mut client: LogBrokerClient<Channel>,
    logs: Logs,
    works: watch::Receiver<Arc<Work>>,
    subscription: swarmkit::SubscriptionMessage,
) {
    let swarmkit::SubscriptionMessage { id, selector, options, .. } = subscription;
    let ids = selector.unwrap_or_default().task_ids;
    let tasks: Vec<TaskId> = ids.iter().filter_map(|id| TaskId::parse(id).ok()).collect();
    let swarmkit::LogSubscriptionOptions { follow, tail, since } = options.unwrap_or_default();
    let range = Range { tail: decode_tail(tail), since: period_to_nanos(since), follow };

    let (sender, receiver) = mpsc::channel(LINES_WAITING_MAX);
    let to_message = move |lines: Vec<LogLine>| swarmkit::PublishLogsMessage {
        subscription_id: id.clone(),
        messages: lines.into_iter().map(encode_line).collect(),
    };
    // The first message identifies the subscription, even if there are no lines.
    let first = stream::iter([to_message(Vec::new())]);
    let rest = ReceiverStream::new(receiver).ready_chunks(LINES_WAITING_MAX).map(to_message);
    let publishing = client.publish_logs(first.chain(rest));

    // The tasks are fixed, but whether any of them still runs is checked again in each round.
    let select_tasks = || TaskSelection {
        tasks: tasks.clone(),
        has_more: tasks.iter().any(|task| is_running(&works.borrow(), *task)),
    };
    let streaming = logs.stream_lines(range, select_tasks, sender);

    // `streaming` fills the channel that `publishing` drains, so they have to run together.
    let (result, ()) = tokio::join!(publishing, streaming);
    if let Err(status) = result {
        tracing::debug!(error = status.message(), "cannot publish task logs");
    }
}

fn is_running(work: &Work, task: TaskId) -> bool {
    work.assignments.get(&task).is_some_and(|assignment| !assignment.reached.has_ended())
}

fn encode_line(line: LogLine) -> swarmkit::LogMessage {
    let stream = match line.stream {
        TaskStream::Stdout => LogStream::Stdout,
        TaskStream::Stderr => LogStream::Stderr,
    };
    swarmkit::LogMessage {
        context: Some(swarmkit::LogContext { task_id: line.task.to_string() }),
        timestamp: Some(nanos_to_period(line.at_nanos)),
        stream: stream.into(),
        data: line.bytes.into_vec(),
    }
}
