//! Submits concurrent proposals to Raft in batches, so that Raft's core task wakes only once and
//! writes them together. A single proposal is not delayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coffer_core::access::Caller;
use openraft::Raft;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::machine::Machine;
use super::types::{Proposal, Types};

/// The capacity of the proposal queue. Callers wait when it is full.
const QUEUE_MAX: usize = 4_096;
/// The maximum number of proposals taken from the queue at once.
const BATCH_MAX: usize = 1_024;

/// How long a batch from non-root callers waits to grow, once this many proposals are in flight.
///
/// Their calls run on other threads and arrive one at a time, so yielding collects nothing. Each
/// proposal would get its own flush and messages, which cost several times as much as applying it.
const LINGER: Duration = Duration::from_millis(1);
const BUSY_PROPOSALS: usize = 8;

/// An error indicating that Raft has stopped.
pub(super) struct RaftStopped;

type WriteResult = ClientWriteResult<Types>;

struct QueuedProposal {
    proposal: Proposal,
    responder: ProgressResponder<Types, WriteResult>,
}

impl QueuedProposal {
    fn is_from_team(&self) -> bool {
        let caller = self.proposal.0.actor.as_ref().and_then(|actor| actor.caller);
        matches!(caller, Some(Caller::Remote | Caller::Operator))
    }
}

/// A queue that collects proposals into batches.
#[derive(Clone)]
pub(super) struct ProposalBatcher {
    queue: mpsc::Sender<QueuedProposal>,
    /// The number of proposals awaiting a response.
    in_flight: Arc<AtomicUsize>,
}

/// A guard that decrements the in-flight count on drop, even if the caller is canceled.
struct InFlightGuard<'a>(&'a AtomicUsize);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ProposalBatcher {
    /// Starts the batching task, which runs until Raft stops.
    pub(super) fn start(raft: Raft<Types, Machine>) -> Self {
        let (queue, receiver) = mpsc::channel(QUEUE_MAX);
        let pending = Arc::new(AtomicUsize::new(0));
        tokio::spawn(submit_batches(raft, receiver, Arc::clone(&pending)));
        Self { queue, in_flight: pending }
    }

    /// Submits a proposal and waits until it is applied or rejected.
    pub(super) async fn write(&self, proposal: Proposal) -> Result<WriteResult, RaftStopped> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        let _guard = InFlightGuard(&self.in_flight);
        let (responder, response) = ProgressResponder::complete_only();
        self.queue.send(QueuedProposal { proposal, responder }).await.map_err(|_| RaftStopped)?;
        response.await.map_err(|_| RaftStopped)
    }
}

/// Passes queued proposals to Raft, until the queue is closed or Raft stops.
async fn submit_batches(
    raft: Raft<Types, Machine>,
    mut receiver: mpsc::Receiver<QueuedProposal>,
    in_flight: Arc<AtomicUsize>,
) {
    let mut batch = Vec::new();
    while receiver.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // If other proposals are in flight, their callers may be about to propose again. Give them
        // a chance to join this batch.
        let in_flight_count = in_flight.load(Ordering::Relaxed);
        if in_flight_count > batch.len() {
            if in_flight_count >= BUSY_PROPOSALS && batch.iter().all(QueuedProposal::is_from_team) {
                sleep(LINGER).await;
            } else {
                yield_now().await;
            }
            while let Ok(queued) = receiver.try_recv() {
                batch.push(queued);
            }
        }

        for QueuedProposal { proposal, responder } in batch.drain(..) {
            // Returning drops the responders, which tells waiting callers that Raft has stopped.
            if raft.client_write_ff(proposal, Some(responder)).await.is_err() {
                return;
            }
        }
    }
}
