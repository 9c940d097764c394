//! Tracks when a recurring event last happened, for status reports and idle timeouts.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use coffer_core::number::saturate;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// The time of a recurring event, such as contact with the leader, stored as milliseconds since
/// this value was created.
#[derive(Clone)]
pub(crate) struct LastEventTime(Arc<(Instant, AtomicU64)>);

impl LastEventTime {
    pub(crate) fn new() -> Self {
        Self(Arc::new((Instant::now(), AtomicU64::new(0))))
    }

    fn millis(&self) -> u64 {
        saturate(self.0.0.elapsed().as_millis())
    }

    pub(crate) fn record(&self) {
        self.0.1.store(self.millis(), Ordering::Relaxed);
    }

    /// Returns the milliseconds since the event was last recorded.
    pub(crate) fn elapsed_millis(&self) -> u64 {
        self.millis().saturating_sub(self.0.1.load(Ordering::Relaxed))
    }

    /// Runs `work`, and gives up once the event has not been recorded for `limit`.
    pub(crate) async fn idle_timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let mut work = pin!(work);
        loop {
            let remaining = limit.saturating_sub(Duration::from_millis(self.elapsed_millis()));
            let result = timeout(remaining, &mut work).await;
            if result.is_ok() || remaining.is_zero() {
                return result;
            }
        }
    }
}
