//! Decides when a handshake may begin.
//!
//! A runtime serves its tasks in order. If a crowd of handshakes waited among them, every heartbeat
//! would wait behind the crowd. Workers would give up their sessions and join it, so that it would
//! never shrink. Handshakes wait here instead, and begin only as fast as the runtime gets through
//! its other work.

use std::time::Duration;

use coffer_core::limits::{HANDSHAKE_MS_MAX, HANDSHAKE_PATIENCE};
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::timeout;

/// The longest wait for a turn. After that, the peer might give up before the handshake has ended.
const WAIT_MAX: Duration =
    Duration::from_millis(HANDSHAKE_MS_MAX).saturating_sub(HANDSHAKE_PATIENCE);

/// The handshakes that have not begun, in order of arrival.
#[derive(Default)]
pub(super) struct HandshakeQueue(Mutex<()>);

impl HandshakeQueue {
    /// Waits until a handshake may begin. Returns false if it has to be refused instead.
    pub(super) async fn wait_for_turn(&self) -> bool {
        let Ok(_turn) = timeout(WAIT_MAX, self.0.lock()).await else { return false };

        // Let the other tasks run first. Meanwhile, later handshakes wait for the turn.
        yield_now().await;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::JoinSet;
    use tokio::time::Instant;

    use super::*;

    async fn handshake(queue: Arc<HandshakeQueue>) -> Option<&'static str> {
        queue.wait_for_turn().await.then_some("handshake")
    }

    // Covers case 50 in docs/attacks.md.
    #[tokio::test(start_paused = true)]
    async fn heartbeat_overtakes_a_crowd_of_handshakes() {
        let queue = Arc::new(HandshakeQueue::default());
        let mut tasks = JoinSet::new();
        for _ in 0..100 {
            tasks.spawn(handshake(Arc::clone(&queue)));
        }
        tasks.spawn(async { Some("heartbeat") });

        let order = tasks.join_all().await;
        assert!(order.iter().all(Option::is_some), "a handshake was refused");
        assert!(order[..5].contains(&Some("heartbeat")), "{order:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn handshake_is_refused_after_a_long_wait() {
        let queue = HandshakeQueue::default();
        let turn = queue.0.lock().await;

        let start = Instant::now();
        assert!(!queue.wait_for_turn().await);
        assert_eq!(start.elapsed(), WAIT_MAX);

        drop(turn);
        assert!(queue.wait_for_turn().await);
    }
}
