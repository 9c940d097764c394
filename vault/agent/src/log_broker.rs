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
pub struct Wish {
    pub tasks: Vec<TaskId>,
    pub range: Range,
}

/// A message to a listening node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    Say(u64, Wish),
    /// The reader has gone away.
    Enough(u64),
}

#[derive(Default)]
pub struct Broker(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    last: u64,
    nodes: BTreeMap<NodeId, (u64, mpsc::UnboundedSender<Word>)>,
    wishes: BTreeMap<u64, Asked>,
}

struct Asked {
    node: NodeId,
    /// The listener that the query was sent to.
    listener: u64,
    tasks: Vec<TaskId>,
    /// The node takes this sender when it responds. Dropping it closes the stream.
    lines: mpsc::Sender<Said>,
}

enum Said {
    Line(LogLine),
    /// The node has sent all lines.
    All,
}

impl Inner {
    fn number(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        self.last
    }
}

impl Broker {
    /// Registers a node as a listener, replacing its previous registration.
    pub fn listen(self: &Arc<Self>, node: NodeId) -> Listening {
        // The channel is bounded in practice, because each query comes from a person at a terminal.
        let (sender, words) = mpsc::unbounded_channel();
        let mut inner = self.0.lock();
        let number = inner.number();
        inner.nodes.insert(node, (number, sender));
        Listening { broker: Arc::clone(self), node, number, words }
    }

    /// Sends a query to a node. Returns `None` if the node is not listening on this manager.
    pub fn ask(self: &Arc<Self>, node: NodeId, wish: Wish) -> Option<Answer> {
        let (lines, answer) = mpsc::channel(LINES_WAITING_MAX);
        let mut inner = self.0.lock();
        let number = inner.number();
        let tasks = wish.tasks.clone();
        let (listener, sender) = inner.nodes.get(&node)?;
        let listener = *listener;
        sender.send(Word::Say(number, wish)).ok()?;
        inner.wishes.insert(number, Asked { node, listener, tasks, lines });
        Some(Answer { broker: Arc::clone(self), node, number, lines: answer, is_whole: false })
    }

    /// Starts a node's response to a query. Returns `None` if the query was not sent to this node
    /// or already has a response.
    pub fn answers(&self, node: NodeId, number: u64) -> Option<Answering> {
        let mut inner = self.0.lock();
        inner.wishes.get(&number).filter(|asked| asked.node == node)?;
        let Asked { tasks, lines, .. } = inner.wishes.remove(&number)?;
        Some(Answering { tasks, lines })
    }
}

/// A node's registration for log queries.
pub struct Listening {
    broker: Arc<Broker>,
    node: NodeId,
    number: u64,
    words: mpsc::UnboundedReceiver<Word>,
}

impl Listening {
    pub async fn next(&mut self) -> Option<Word> {
        self.words.recv().await
    }
}

impl Drop for Listening {
    /// Cancels the queries that the node has not started to answer.
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        if inner.nodes.get(&self.node).is_some_and(|(number, _)| *number == self.number) {
            inner.nodes.remove(&self.node);
        }
        inner.wishes.retain(|_, asked| asked.listener != self.number);
    }
}

/// The receiving side of a node's response.
pub struct Answer {
    broker: Arc<Broker>,
    node: NodeId,
    number: u64,
    lines: mpsc::Receiver<Said>,
    is_whole: bool,
}

impl Answer {
    /// Returns the next line, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<LogLine> {
        match self.lines.recv().await? {
            Said::Line(line) => Some(line),
            Said::All => {
                self.is_whole = true;
                None
            }
        }
    }

    /// Returns whether the node confirmed that it sent all lines.
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        inner.wishes.remove(&self.number);
        if let Some((_, words)) = inner.nodes.get(&self.node) {
            // The node may have disconnected.
            words.send(Word::Enough(self.number)).ok();
        }
    }
}

/// The sending side of a node's response.
pub struct Answering {
    tasks: Vec<TaskId>,
    lines: mpsc::Sender<Said>,
}

impl Answering {
    /// Forwards a line if its task is part of the query. Returns `false` if the reader has gone
    /// away.
    pub async fn line(&self, line: LogLine) -> bool {
        !self.tasks.contains(&line.task) || self.lines.send(Said::Line(line)).await.is_ok()
    }

    /// Marks the response as complete.
    pub async fn end(self) {
        // The reader may have gone away.
        self.lines.send(Said::All).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use coffer_runner::output::Stream;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn wish(n: u8) -> Wish {
        let range = Range { tail: None, since: 0, follow: false };
        Wish { tasks: vec![TaskId::from_entropy([n; 17])], range }
    }

    fn line(n: u8) -> LogLine {
        let bytes = Box::from(&b"line"[..]);
        LogLine { task: TaskId::from_entropy([n; 17]), stream: Stream::Stdout, at_nanos: 1, bytes }
    }

    #[tokio::test]
    async fn only_requested_lines_from_the_queried_node_are_accepted() {
        let broker = Arc::new(Broker::default());
        assert!(broker.ask(node(1), wish(1)).is_none(), "the node is not listening yet");
        let mut listening = broker.listen(node(1));
        let mut answer = broker.ask(node(1), wish(1)).unwrap();
        let Some(Word::Say(number, asked)) = listening.next().await else { panic!("expected a query") };
        assert_eq!(asked, wish(1));
        assert!(broker.answers(node(2), number).is_none());
        let answering = broker.answers(node(1), number).unwrap();
        assert!(broker.answers(node(1), number).is_none(), "once");
        assert!(answering.line(line(2)).await && answering.line(line(1)).await);
        answering.end().await;
        assert_eq!(answer.next().await.unwrap().task, line(1).task);
        assert!(answer.next().await.is_none() && answer.is_whole());
        drop(answer);
        assert_eq!(listening.next().await, Some(Word::Enough(number)));
    }

    #[tokio::test]
    async fn pending_query_is_canceled_when_its_listener_drops() {
        let broker = Arc::new(Broker::default());
        let first = broker.listen(node(1));
        let mut answer = broker.ask(node(1), wish(1)).unwrap();
        let again = broker.listen(node(1));
        drop(first);
        assert!(answer.next().await.is_none() && !answer.is_whole());
        assert!(broker.ask(node(1), wish(1)).is_some(), "the new listener should still be registered");
        drop(again);
        assert!(broker.ask(node(1), wish(1)).is_none());
    }
}
