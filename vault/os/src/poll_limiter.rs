//! Limits the concurrency of work that many nodes may request at once, such as handshakes, so that
//! other work is not starved of CPU time.
//!
//! A runtime serves its queue in order. A thousand queued handshakes, at a third of a millisecond
//! each, would delay everything behind them by a third of a second.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::thread::available_parallelism;

use tokio::sync::Semaphore;

/// A limit on how many futures are polled at once. A permit is held for a single poll.
pub struct PollLimiter(Semaphore);

impl PollLimiter {
    /// Creates a limiter with permits for half of the cores, and at least one.
    pub fn for_available_cores() -> Self {
        Self::new(available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)))
    }

    fn new(permits: usize) -> Self {
        Self(Semaphore::new(permits))
    }

    /// Runs a future, acquiring a permit for each poll.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.run_observed(work, |_| {}).await
    }

    /// Like `run`, and calls `set_waiting` with `true` when the future starts to wait for an event,
    /// and with `false` when it only needs CPU time.
    pub async fn run_observed<T>(
        &self,
        work: impl Future<Output = T>,
        mut set_waiting: impl FnMut(bool),
    ) -> T {
        let mut work = pin!(work);
        loop {
            set_waiting(false);
            let permit = self.0.acquire().await;
            let step = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            drop(permit);
            if let Poll::Ready(output) = step {
                return output;
            }

            set_waiting(true);
            wait_for_wake().await;
        }
    }
}

/// Waits until this task is woken, for whatever reason.
async fn wait_for_wake() {
    let mut is_woken = false;
    poll_fn(
        |_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending },
    )
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use tokio::task::yield_now;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test]
    async fn permit_is_required_per_poll_and_released_while_pending() {
        let limiter = PollLimiter::new(1);
        let steps = Cell::new(0);
        let two_steps = async {
            steps.set(steps.get() + 1);
            yield_now().await;
            steps.set(steps.get() + 1);
        };
        let permit = limiter.0.acquire().await.unwrap();
        let mut work = pin!(limiter.run(two_steps));
        assert!(timeout(Duration::from_millis(1), work.as_mut()).await.is_err());
        assert_eq!(steps.get(), 0, "the future ran without a permit");
        drop(permit);
        work.await;
        assert_eq!(steps.get(), 2);
        // A future that stays pending does not hold a permit.
        let mut pending = pin!(limiter.run(std::future::pending::<()>()));
        assert!(timeout(Duration::from_millis(1), pending.as_mut()).await.is_err());
        let other = limiter.run(sleep(Duration::from_millis(1)));
        timeout(Duration::from_secs(10), other).await.unwrap();
    }
}
