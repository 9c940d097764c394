//! Work that a thousand nodes may ask for at one moment, done by a few at a time: whoever else wants a core finds
//! one soon.
//!
//! A runtime's queue is served in order. A thousand handshakes in it, a third of a millisecond each, are a third
//! of a second for whatever comes behind them.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::thread::available_parallelism;

use tokio::sync::Semaphore;

/// A turn is one step of somebody's work, up to where it waits for something.
pub struct PollLimiter(Semaphore);

impl PollLimiter {
    /// For half of the cores, and one at least.
    pub fn by_cores() -> Self {
        Self::new(available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)))
    }

    fn new(at_once: usize) -> Self {
        Self(Semaphore::new(at_once))
    }

    /// Does some work, each of its steps in its turn.
    pub async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let turn = self.0.acquire().await;
            let step = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            drop(turn);
            match step {
                Poll::Ready(done) => return done,
                Poll::Pending => woken().await,
            }
        }
    }
}

/// Waits until this task is woken, for whatever reason.
async fn woken() {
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
    async fn a_step_waits_for_its_turn_and_a_pause_gives_it_away() {
        let turns = PollLimiter::new(1);
        let steps = Cell::new(0);
        let two_steps = async {
            steps.set(steps.get() + 1);
            yield_now().await;
            steps.set(steps.get() + 1);
        };
        let held = turns.0.acquire().await.unwrap();
        let mut work = pin!(turns.take(two_steps));
        assert!(timeout(Duration::from_millis(1), work.as_mut()).await.is_err());
        assert_eq!(steps.get(), 0, "it did not wait for its turn");
        drop(held);
        work.await;
        assert_eq!(steps.get(), 2);
        // Whoever waits for ever holds no turn meanwhile.
        let mut never = pin!(turns.take(std::future::pending::<()>()));
        assert!(timeout(Duration::from_millis(1), never.as_mut()).await.is_err());
        let other = turns.take(sleep(Duration::from_millis(1)));
        timeout(Duration::from_secs(10), other).await.unwrap();
    }
}
