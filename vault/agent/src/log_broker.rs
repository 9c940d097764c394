//! Routes a manager's log queries to the nodes that run the tasks. Each node listens for queries on
//! the manager that has its session.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::id::{NodeId, TaskId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{LogLine, Range};

/// The number of lines buffered for a slow reader, per responding node. The rest stay in the node's
/// ring buffer.
const LINES_WAITING_MAX: usize = 4;

/// A request for the log lines of some tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogQuery {
    pub tasks: Vec<TaskId>,
    pub range: Range,
}

/// A message to a listening node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionEvent {
    Open(u64, LogQuery),
    /// Cancels a query, because its reader has disconnected.
    Close(u64),
}

#[derive(Default)]
pub struct Broker(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    last: u64,
    nodes: BTreeMap<NodeId, (u64, mpsc::UnboundedSender<SubscriptionEvent>)>,
    pending: BTreeMap<u64, PendingQuery>,
}

struct PendingQuery {
    node: NodeId,
    /// The listener that the query was sent to.
    listener: u64,
    tasks: Vec<TaskId>,
    /// The node takes this sender when it responds. Dropping it closes the stream.
    lines: mpsc::Sender<LogItem>,
}

enum LogItem {
    Line(LogLine),
    /// The node has sent all lines.
    End,
}

impl Inner {
    fn next_number(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        self.last
    }
}

impl Broker {
    /// Registers a node as a listener, replacing its previous registration.
    pub fn listen(self: &Arc<Self>, node: NodeId) -> LogListener {
        // The channel is bounded in practice, because each query comes from a person at a terminal.
        let (sender, events) = mpsc::unbounded_channel();
        let mut inner = self.0.lock();
        let number = inner.next_number();
        inner.nodes.insert(node, (number, sender));
        LogListener { broker: Arc::clone(self), node, number, events }
    }

    /// Sends a query to a node. Returns `None` if the node is not listening on this manager.
    pub fn subscribe(self: &Arc<Self>, node: NodeId, query: LogQuery) -> Option<LogReceiver> {
        let (lines, receiver) = mpsc::channel(LINES_WAITING_MAX);
        let mut inner = self.0.lock();
        let number = inner.next_number();
        let tasks = query.tasks.clone();
        let (listener, sender) = inner.nodes.get(&node)?;
        let listener = *listener;
        sender.send(SubscriptionEvent::Open(number, query)).ok()?;
        inner.pending.insert(number, PendingQuery { node, listener, tasks, lines });
        Some(LogReceiver {
            broker: Arc::clone(self),
            node,
            number,
            lines: receiver,
            is_complete: false,
        })
    }

    /// Starts a node's response to a query. Returns `None` if the query was not sent to this node
    /// or already has a response.
    pub fn publisher(&self, node: NodeId, number: u64) -> Option<LogPublisher> {
        let mut inner = self.0.lock();
        inner.pending.get(&number).filter(|query| query.node == node)?;
        let PendingQuery { tasks, lines, .. } = inner.pending.remove(&number)?;
        Some(LogPublisher { tasks, lines })
    }
}

/// A node's registration for log queries.
pub struct LogListener {
    broker: Arc<Broker>,
    node: NodeId,
    number: u64,
    events: mpsc::UnboundedReceiver<SubscriptionEvent>,
}

impl LogListener {
    pub async fn next(&mut self) -> Option<SubscriptionEvent> {
        self.events.recv().await
    }
}

impl Drop for LogListener {
    /// Cancels the queries that the node has not started to answer.
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        if inner.nodes.get(&self.node).is_some_and(|(number, _)| *number == self.number) {
            inner.nodes.remove(&self.node);
        }
        inner.pending.retain(|_, query| query.listener != self.number);
    }
}

/// The receiving side of a node's response.
pub struct LogReceiver {
    broker: Arc<Broker>,
    node: NodeId,
    number: u64,
    lines: mpsc::Receiver<LogItem>,
    is_complete: bool,
}

impl LogReceiver {
    /// Returns the next line, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<LogLine> {
        match self.lines.recv().await? {
            LogItem::Line(line) => Some(line),
            LogItem::End => {
                self.is_complete = true;
                None
            }
        }
    }

    /// Returns whether the node confirmed that it sent all lines.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}

impl Drop for LogReceiver {
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        inner.pending.remove(&self.number);
        if let Some((_, events)) = inner.nodes.get(&self.node) {
            // Ignore errors, because the node may have disconnected.
            events.send(SubscriptionEvent::Close(self.number)).ok();
        }
    }
}

/// The sending side of a node's response.
pub struct LogPublisher {
    tasks: Vec<TaskId>,
    lines: mpsc::Sender<LogItem>,
}

impl LogPublisher {
    /// Forwards a line if its task is part of the query. Returns `false` if the reader has gone
    /// away.
    pub async fn send_line(&self, line: LogLine) -> bool {
        !self.tasks.contains(&line.task) || self.lines.send(LogItem::Line(line)).await.is_ok()
    }

    /// Marks the response as complete.
    pub async fn end(self) {
        // Ignore errors, because the reader may have disconnected.
        self.lines.send(LogItem::End).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use coffer_runner::output::Stream;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn query(n: u8) -> LogQuery {
        let range = Range { tail: None, since: 0, follow: false };
        LogQuery { tasks: vec![TaskId::from_entropy([n; 17])], range }
    }

    fn line(n: u8) -> LogLine {
        let bytes = Box::from(&b"line"[..]);
        LogLine { task: TaskId::from_entropy([n; 17]), stream: Stream::Stdout, at_nanos: 1, bytes }
    }

    #[tokio::test]
    async fn only_requested_lines_from_the_queried_node_are_accepted() {
        let broker = Arc::new(Broker::default());
        assert!(broker.subscribe(node(1), query(1)).is_none(), "the node is not listening yet");
        let mut listener = broker.listen(node(1));
        let mut receiver = broker.subscribe(node(1), query(1)).unwrap();
        let Some(SubscriptionEvent::Open(number, received)) = listener.next().await else {
            panic!("expected a query")
        };
        assert_eq!(received, query(1));
        assert!(broker.publisher(node(2), number).is_none());
        let publisher = broker.publisher(node(1), number).unwrap();
        assert!(broker.publisher(node(1), number).is_none(), "a query can be answered only once");
        assert!(publisher.send_line(line(2)).await && publisher.send_line(line(1)).await);
        publisher.end().await;
        assert_eq!(receiver.next().await.unwrap().task, line(1).task);
        assert!(receiver.next().await.is_none() && receiver.is_complete());
        drop(receiver);
        assert_eq!(listener.next().await, Some(SubscriptionEvent::Close(number)));
    }

    #[tokio::test]
    async fn pending_query_is_canceled_when_its_listener_drops() {
        let broker = Arc::new(Broker::default());
        let first = broker.listen(node(1));
        let mut receiver = broker.subscribe(node(1), query(1)).unwrap();
        let second = broker.listen(node(1));
        drop(first);
        assert!(receiver.next().await.is_none() && !receiver.is_complete());
        assert!(
            broker.subscribe(node(1), query(1)).is_some(),
            "the new listener should still be registered"
        );
        drop(second);
        assert!(broker.subscribe(node(1), query(1)).is_none());
    }
}
