//! What tasks of other nodes wrote: asked for by a manager, said by the node. A node listens for such wishes wherever
//! it has its session.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::id::{NodeId, TaskId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{LogLine, Range};

/// Lines that wait for a slow reader; the node's ring keeps the rest. There are as many such queues as nodes that answer.
const LINES_WAITING_MAX: usize = 4;

/// Which lines of which tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wish {
    pub tasks: Vec<TaskId>,
    pub range: Range,
}

/// What a node is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    Say(u64, Wish),
    /// Nobody listens any more.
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
    /// Whom it was said to.
    listener: u64,
    tasks: Vec<TaskId>,
    /// Taken by the node that answers; ends with it.
    lines: mpsc::Sender<Said>,
}

enum Said {
    Line(LogLine),
    /// There is no more.
    All,
}

impl Inner {
    fn number(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        self.last
    }
}

impl Broker {
    /// A node listens from now on; what it listened with before hears nothing more.
    pub fn listen(self: &Arc<Self>, node: NodeId) -> Listening {
        // Bounded by those who ask: each is somebody at a terminal.
        let (sender, words) = mpsc::unbounded_channel();
        let mut inner = self.0.lock();
        let number = inner.number();
        inner.nodes.insert(node, (number, sender));
        Listening { broker: Arc::clone(self), node, number, words }
    }

    /// Asks a node. `None`: it does not listen here.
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

    /// A node answers. `None`: it was not asked that, or answers already.
    pub fn answers(&self, node: NodeId, number: u64) -> Option<Answering> {
        let mut inner = self.0.lock();
        inner.wishes.get(&number).filter(|asked| asked.node == node)?;
        let Asked { tasks, lines, .. } = inner.wishes.remove(&number)?;
        Some(Answering { tasks, lines })
    }
}

/// A node that listens.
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
    /// What it was asked and did not begin to say will not be said.
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        if inner.nodes.get(&self.node).is_some_and(|(number, _)| *number == self.number) {
            inner.nodes.remove(&self.node);
        }
        inner.wishes.retain(|_, asked| asked.listener != self.number);
    }
}

/// What a node was asked for.
pub struct Answer {
    broker: Arc<Broker>,
    node: NodeId,
    number: u64,
    lines: mpsc::Receiver<Said>,
    is_whole: bool,
}

impl Answer {
    /// The next line; `None` once there are no more.
    pub async fn next(&mut self) -> Option<LogLine> {
        match self.lines.recv().await? {
            Said::Line(line) => Some(line),
            Said::All => {
                self.is_whole = true;
                None
            }
        }
    }

    /// Whether the node said that this is all.
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        let mut inner = self.broker.0.lock();
        inner.wishes.remove(&self.number);
        if let Some((_, words)) = inner.nodes.get(&self.node) {
            // It may be gone.
            words.send(Word::Enough(self.number)).ok();
        }
    }
}

/// The node's side of an answer.
pub struct Answering {
    tasks: Vec<TaskId>,
    lines: mpsc::Sender<Said>,
}

impl Answering {
    /// Takes a line of a task that was asked for. `false`: nobody wants more.
    pub async fn line(&self, line: LogLine) -> bool {
        !self.tasks.contains(&line.task) || self.lines.send(Said::Line(line)).await.is_ok()
    }

    /// There is no more.
    pub async fn end(self) {
        // Nobody may listen any more.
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
    async fn only_the_node_that_was_asked_answers_and_only_what_it_was_asked() {
        let broker = Arc::new(Broker::default());
        assert!(broker.ask(node(1), wish(1)).is_none(), "nobody listens");
        let mut listening = broker.listen(node(1));
        let mut answer = broker.ask(node(1), wish(1)).unwrap();
        let Some(Word::Say(number, asked)) = listening.next().await else { panic!("not asked") };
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
    async fn an_answer_ends_with_the_node_that_owes_it() {
        let broker = Arc::new(Broker::default());
        let first = broker.listen(node(1));
        let mut answer = broker.ask(node(1), wish(1)).unwrap();
        let again = broker.listen(node(1));
        drop(first);
        assert!(answer.next().await.is_none() && !answer.is_whole());
        assert!(broker.ask(node(1), wish(1)).is_some(), "it listens anew");
        drop(again);
        assert!(broker.ask(node(1), wish(1)).is_none());
    }
}
