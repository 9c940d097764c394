//! Submits concurrent proposals to Raft in batches, so that its core wakes once and writes them
//! together. A single proposal is not delayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::Raft;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;
use tokio::task::yield_now;

use super::machine::Machine;
use super::types::{Proposal, Types};

/// The capacity of the proposal queue. Callers wait when it is full.
const QUEUE_MAX: usize = 4_096;
/// The maximum number of proposals taken from the queue at once.
const TOGETHER_MAX: usize = 1_024;

/// An error indicating that Raft has stopped.
pub(super) struct Ended;

type Written = ClientWriteResult<Types>;

struct Ask {
    proposal: Proposal,
    responder: ProgressResponder<Types, Written>,
}

/// A queue that collects proposals into batches.
pub(super) struct Gather {
    queue: mpsc::Sender<Ask>,
    /// The number of proposals awaiting a response.
    open: Arc<AtomicUsize>,
}

/// A guard that decrements the in-flight count on drop, even if the caller is canceled.
struct Open<'a>(&'a AtomicUsize);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Gather {
    /// Starts the batching task, which runs until Raft stops.
    pub(super) fn start(raft: Raft<Types, Machine>) -> Self {
        let (queue, asks) = mpsc::channel(QUEUE_MAX);
        let open = Arc::new(AtomicUsize::new(0));
        tokio::spawn(hand_over(raft, asks, Arc::clone(&open)));
        Self { queue, open }
    }

    /// Submits a proposal and waits until it is applied or rejected.
    pub(super) async fn write(&self, proposal: Proposal) -> Result<Written, Ended> {
        self.open.fetch_add(1, Ordering::Relaxed);
        let _open = Open(&self.open);
        let (responder, written) = ProgressResponder::complete_only();
        self.queue.send(Ask { proposal, responder }).await.map_err(|_| Ended)?;
        written.await.map_err(|_| Ended)
    }
}

async fn hand_over(
    raft: Raft<Types, Machine>,
    mut asks: mpsc::Receiver<Ask>,
    open: Arc<AtomicUsize>,
) {
    let mut together = Vec::new();
    while asks.recv_many(&mut together, TOGETHER_MAX).await > 0 {
        if open.load(Ordering::Relaxed) > together.len() {
            // Let callers that are about to propose join this batch.
            yield_now().await;
            while let Ok(ask) = asks.try_recv() {
                together.push(ask);
            }
        }
        for Ask { proposal, responder } in together.drain(..) {
            // Returning drops the responders, which tells waiting callers that Raft has stopped.
            if raft.client_write_ff(proposal, Some(responder)).await.is_err() {
                return;
            }
        }
    }
}
