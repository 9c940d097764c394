//! SwarmKit's `LogBroker` service, through which nodes receive log subscriptions and publish task
//! output.

use coffer_agent::LogLine;
use coffer_agent::log_broker::{LogListener, LogQuery, SubscriptionEvent};
use coffer_core::id::TaskId;
use coffer_manager::client::wire::{encode_tail, nanos_to_period, period_to_nanos};
use coffer_os::clock;
use coffer_proto::swarmkit::log_broker_server::LogBroker;
use coffer_proto::swarmkit::{self, LogStream};
use coffer_runner::output::Stream as TaskStream;
use futures_util::stream;
use tonic::{Request, Response, Status, Streaming};

use super::callers::caller;
use crate::api::Reply;
use crate::api::admission::ResponseStream;
use crate::api::convert::non_zero;
use crate::node::Daemon;

/// The maximum size of a log line, which matches the limit on Coffer's own nodes.
const LINE_BYTES_MAX: usize = 16 << 10;

/// Builds the message that tells a node to start or stop publishing output.
fn subscription_message(event: SubscriptionEvent) -> swarmkit::SubscriptionMessage {
    match event {
        SubscriptionEvent::Close(number) => swarmkit::SubscriptionMessage {
            id: number.to_string(),
            close: true,
            ..swarmkit::SubscriptionMessage::default()
        },
        SubscriptionEvent::Open(number, LogQuery { tasks, range }) => {
            let task_ids = tasks.iter().map(ToString::to_string).collect();
            let tail = encode_tail(range.tail);
            let since = non_zero(range.since).map(nanos_to_period);
            let options = swarmkit::LogSubscriptionOptions { follow: range.follow, tail, since };
            swarmkit::SubscriptionMessage {
                id: number.to_string(),
                selector: Some(swarmkit::LogSelector { task_ids }),
                options: Some(options),
                close: false,
            }
        }
    }
}

fn decode_line(message: swarmkit::LogMessage) -> Option<LogLine> {
    let task = TaskId::parse(&message.context.as_ref()?.task_id).ok()?;
    let stream = match message.stream() {
        LogStream::Stderr => TaskStream::Stderr,
        LogStream::Unknown | LogStream::Stdout => TaskStream::Stdout,
    };
    let now = clock::now().nanos();
    let at_nanos = Some(period_to_nanos(message.timestamp))
        .filter(|nanos| (1..=now).contains(nanos))
        .unwrap_or(now);
    let mut bytes = message.data;
    bytes.truncate(LINE_BYTES_MAX);
    Some(LogLine { task, stream, at_nanos, bytes: bytes.into() })
}

impl LogBroker for Daemon {
    type ListenSubscriptionsStream = ResponseStream<swarmkit::SubscriptionMessage>;

    async fn listen_subscriptions(
        &self,
        request: Request<swarmkit::ListenSubscriptionsRequest>,
    ) -> Reply<Self::ListenSubscriptionsStream> {
        // A follower handles a connection locally if it cannot forward it. Only the leader receives
        // log queries for workers, so reject the call to make the worker reconnect.
        if !self.manager()?.consensus().raft_status().is_leader {
            return Err(Status::unavailable("this manager is not the leader"));
        }
        let listener = self.broker.listen(caller(&request)?);
        let events = stream::unfold(listener, async |mut listener: LogListener| {
            let event = listener.next().await?;
            Some((Ok(subscription_message(event)), listener))
        });
        Ok(Response::new(Box::pin(events)))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<swarmkit::PublishLogsMessage>>,
    ) -> Reply<swarmkit::PublishLogsResponse> {
        let node = caller(&request)?;
        let mut messages = request.into_inner();
        let unknown = || Status::not_found("no such log subscription");
        let disconnected = || Status::cancelled("the log subscriber has disconnected");
        let first = messages.message().await?.ok_or_else(unknown)?;
        let number = first.subscription_id.parse().map_err(|_| unknown())?;
        let publisher = self.broker.publisher(node, number).ok_or_else(unknown)?;
        let mut next = Some(first);
        while let Some(message) = next {
            for line in message.messages.into_iter().filter_map(decode_line) {
                publisher.send_line(line).await.ok_or_else(disconnected)?;
            }
            next = messages.message().await?;
        }
        publisher.end().await;
        Ok(Response::new(swarmkit::PublishLogsResponse {}))
    }
}
