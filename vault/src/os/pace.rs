//! Charges each caller for the CPU time of its calls.
//!
//! A runtime serves its queue in order, so a caller with a thousand calls would have a thousand
//! turns for each turn of another. Instead, a caller that has used its share rests, and whoever
//! waits behind it runs at once.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};
use vault_core::places::LimitKey;

/// The unused time that a caller can save up.
const BURST: Duration = Duration::from_millis(2);

/// The paces of the callers that have calls in progress.
pub(crate) struct Paces {
    by_caller: Mutex<BTreeMap<LimitKey, Weak<Mutex<Instant>>>>,
    /// The threads that the callers share. One caller gets three quarters of their time.
    threads: u32,
}

/// Polls one call or one stream at its caller's pace.
pub(crate) struct Pace {
    /// When the caller will have paid for its work so far.
    paid_at: Arc<Mutex<Instant>>,
    threads: u32,
    rest: Option<Pin<Box<Sleep>>>,
}

impl Paces {
    pub(crate) fn new(threads: usize) -> Self {
        Self { by_caller: Mutex::default(), threads: u32::try_from(threads).unwrap_or(1) }
    }

    pub(crate) fn of(&self, key: LimitKey) -> Pace {
        let mut paces = self.by_caller.lock();
        let paid_at = paces.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            paces.retain(|_, pace| pace.strong_count() > 0);
            let paid_at = Arc::new(Mutex::new(Instant::now()));
            paces.insert(key, Arc::downgrade(&paid_at));
            paid_at
        });
        Pace { paid_at, threads: self.threads, rest: None }
    }
}

impl Pace {
    /// Runs a future at this pace.
    pub(crate) async fn run<T>(mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        std::future::poll_fn(|context| self.poll(context, |context| work.as_mut().poll(context)))
            .await
    }

    /// Does one step of work, once the caller has paid for its earlier ones.
    pub(crate) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        thread_local!(static IS_CHARGING: Cell<bool> = const { Cell::new(false) });
        // Docker's API makes calls within its own, and they are paid for once.
        if IS_CHARGING.get() {
            return step(context);
        }
        let start = loop {
            let (now, paid_at) = (Instant::now(), *self.paid_at.lock());
            if paid_at <= now + BURST {
                break now;
            }
            let rest = self.rest.get_or_insert_with(|| Box::pin(sleep_until(paid_at)));
            rest.as_mut().reset(paid_at);
            ready!(rest.as_mut().poll(context));
        };
        self.rest = None;
        IS_CHARGING.set(true);
        let polled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| step(context)));
        IS_CHARGING.set(false);
        let mut paid_at = self.paid_at.lock();
        *paid_at = start.max(*paid_at) + start.elapsed() * 4 / (3 * self.threads);
        polled.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_caller_with_many_calls_does_not_keep_another_waiting_for_all_of_them() {
        let (paces, done) = (Paces::new(1), Arc::new(AtomicUsize::new(0)));
        let call = async |done: Arc<AtomicUsize>| {
            std::thread::sleep(5 * BURST);
            done.fetch_add(1, Ordering::Relaxed);
        };
        for _ in 0..100 {
            tokio::spawn(paces.of(LimitKey::User(1)).run(call(Arc::clone(&done))));
        }
        let other = paces.of(LimitKey::User(2)).run(async move { done.load(Ordering::Relaxed) });
        let before = tokio::spawn(other).await.unwrap();
        assert!(before < 100, "it ran after {before} calls");
    }
}
