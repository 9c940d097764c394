//! Determines which log index the local state must reach before a read. A leader confirms its
//! leadership with the other managers, and a follower asks the leader. Concurrent reads share one
//! request.

use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::{Raft, ReadPolicy};
use tokio::sync::{mpsc, oneshot};

use super::leadership::unless_replaced;
use super::machine::Machine;
use super::network::Peers;
use super::types::Types;

/// The capacity of the reader queue. Further readers wait for a slot.
const WAITING_MAX: usize = 4_096;

type ReadWaiter = oneshot::Sender<ReadTarget>;

/// The position that the local view must reach before a read.
#[derive(Clone, Copy)]
pub(super) enum ReadTarget {
    /// The view is already up to date.
    Reached,
    /// The view must reach this log index.
    Index(u64),
    /// No leader confirmed an index.
    Unknown,
    /// Raft has stopped.
    Stopped,
}

/// The freshness required of a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Freshness {
    /// The view includes everything acknowledged before the call.
    #[default]
    Newest,
    /// The local view, which may be stale. No other manager is contacted.
    Own,
    /// The view includes the log up to at least this index, which the caller has already seen.
    AtLeast(u64),
}

/// A handle to the task that batches read-index requests.
pub(super) struct ReadBatcher(mpsc::Sender<ReadWaiter>);

impl ReadBatcher {
    pub(super) fn start(raft: Raft<Types, Machine>, peers: Peers) -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        tokio::spawn(serve_reads(raft, peers, receiver));
        Self(sender)
    }

    /// Returns the position that a view must reach to include everything acknowledged before this
    /// call.
    pub(super) async fn read_target(&self) -> ReadTarget {
        let (sender, receiver) = oneshot::channel();
        if self.0.send(sender).await.is_err() {
            return ReadTarget::Stopped;
        }
        receiver.await.unwrap_or(ReadTarget::Stopped)
    }
}

/// Serves readers with one request at a time. Readers that arrive during a request wait for the
/// next one.
async fn serve_reads(
    raft: Raft<Types, Machine>,
    peers: Peers,
    mut readers: mpsc::Receiver<ReadWaiter>,
) {
    let mut waiting = Vec::new();
    while readers.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        let read_target = find_read_target(&raft, &peers).await;
        for reader in waiting.drain(..) {
            // The reader may have been canceled.
            reader.send(read_target).ok();
        }
    }
}

async fn find_read_target(raft: &Raft<Types, Machine>, peers: &Peers) -> ReadTarget {
    match raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
        Ok(_) => return ReadTarget::Reached,
        Err(RaftError::APIError(_)) => {}
        Err(RaftError::Fatal(_)) => return ReadTarget::Stopped,
    }
    ask_leader(raft, peers).await.map_or(ReadTarget::Unknown, ReadTarget::Index)
}

async fn ask_leader(raft: &Raft<Types, Machine>, peers: &Peers) -> Option<u64> {
    let (leader, member) = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        (leader, metrics.membership_config.membership().get_node(&leader).cloned()?)
    };
    if leader == *raft.node_id() {
        return None;
    }
    unless_replaced(raft, leader, peers.read_index(leader, &member)).await?.ok()
}
