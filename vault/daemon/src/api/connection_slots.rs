//! Connection slots, shared fairly among clients. A connection that loses its slot is notified
//! immediately.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey, SlotTable};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::close_signal::CloseSignal;

/// A pool of connection slots that is shared across tasks.
pub(super) struct ConnectionSlots(Mutex<SlotTable<Occupant>>);

/// The pool's handle to a connection.
struct Occupant {
    close_tx: oneshot::Sender<()>,
    /// Set only for a handshake.
    stall: Option<StallTime>,
}

/// The time from which a handshake counts as stalled, or `None` while it is this manager's turn.
pub(super) type StallTime = Arc<Mutex<Option<Instant>>>;

/// A slot that is released on drop.
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    from: LimitKey,
    number: u64,
    lost: CloseSignal,
}

impl ConnectionSlots {
    pub(super) fn new(share: ConnectionLimits) -> Arc<Self> {
        Arc::new(Self(Mutex::new(SlotTable::new(share))))
    }

    /// Returns the number of slots in use.
    pub(super) fn used_count(&self) -> usize {
        self.0.lock().occupied()
    }

    /// Assigns a slot to a connection, possibly evicting another.
    pub(super) fn acquire(self: &Arc<Self>, key: impl Into<LimitKey>) -> ConnectionSlot {
        let key = key.into();
        let (close_tx, close_rx) = oneshot::channel();
        let (number, evicted) = self.0.lock().acquire(key, Occupant { close_tx, stall: None });
        self.take_over(key, number, evicted, close_rx)
    }

    /// Assigns a slot to a handshake, unless all slots belong to handshakes that make progress.
    pub(super) fn try_acquire(
        self: &Arc<Self>,
        key: LimitKey,
        stall: StallTime,
    ) -> Option<ConnectionSlot> {
        let now = Instant::now();
        let (close_tx, close_rx) = oneshot::channel();
        let occupant = Occupant { close_tx, stall: Some(stall) };

        // Keep the lock until the evicted connection has been told, for `ensure_held`.
        let mut table = self.0.lock();
        let (number, evicted) = table.try_acquire(key, occupant, |other| other.is_stalled(now))?;
        Some(self.take_over(key, number, evicted, close_rx))
    }

    /// Closes the slot's previous connection, and returns the slot for the new one.
    fn take_over(
        self: &Arc<Self>,
        key: LimitKey,
        number: u64,
        evicted: Option<Occupant>,
        close_rx: oneshot::Receiver<()>,
    ) -> ConnectionSlot {
        if let Some(evicted) = evicted {
            // The evicted connection may already be closing.
            evicted.close_tx.send(()).ok();
        }

        let lost = CloseSignal::Awaited(close_rx);
        ConnectionSlot { slots: Arc::clone(self), from: key, number, lost }
    }
}

impl Occupant {
    fn is_stalled(&self, now: Instant) -> bool {
        self.stall.as_ref().and_then(|stall| *stall.lock()).is_some_and(|time| time <= now)
    }
}

impl ConnectionSlot {
    /// Returns an error if the slot has been lost. Otherwise, registers the waker.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.lost.poll(context)
    }

    /// Returns an error if the slot has been lost, even to a newcomer that is taking it just now.
    pub(super) fn ensure_held(&mut self) -> io::Result<()> {
        let _table = self.slots.0.lock();
        self.lost.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Runs `work`, canceling it if the slot is lost.
    pub(super) async fn run_while_held<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> io::Result<T> {
        let eviction = poll_fn(|context| match self.lost.poll(context) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        });
        tokio::select! {
            output = work => Ok(output),
            error = eviction => Err(error),
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.0.lock().release(self.from, self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn work_is_canceled_when_its_slot_is_lost() {
        let slots = ConnectionSlots::new(ConnectionLimits { total: 1, per_key: 1 });
        let key = LimitKey::User(1);
        let mut first = slots.acquire(key);
        assert_eq!(first.run_while_held(async { 1 }).await.unwrap(), 1);
        let mut second = slots.acquire(key);
        assert!(first.run_while_held(pending::<()>()).await.is_err());
        drop(first);
        assert_eq!((second.run_while_held(async { 2 }).await.unwrap(), slots.used_count()), (2, 1));
        drop(second);
        assert_eq!(slots.used_count(), 0);
    }
}
