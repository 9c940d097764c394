//! Charges each caller for the CPU time of its calls.
//!
//! A runtime polls its tasks in order, so a caller with a thousand calls would get a thousand polls
//! for every poll that another caller gets. To prevent this, a caller that has used up its share of
//! CPU time is paused, and the next caller runs immediately. A caller whose steps (single polls)
//! take long, such as those of a large list request, is also moved off the runtime's threads for a
//! while. Otherwise, every step of another caller would wait behind one of the long steps.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use coffer_core::node::connection_slots::LimitKey;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::{Instant, sleep, sleep_until};

use super::per_key::PerKey;

/// How much CPU time a caller may use in a burst before it is paused.
const BURST: Duration = Duration::from_millis(2);
/// A step that takes this much CPU time marks its caller as slow for `SLOW_FOR`.
const LONG_STEP: Duration = Duration::from_millis(5);
const SLOW_FOR: Duration = Duration::from_secs(5);

/// A caller with at most this many calls, streams and connections, whose steps each use less CPU
/// time than this, cannot keep others waiting for long.
const FEW_HANDLES: usize = 256;
const SHORT_STEP: Duration = Duration::from_micros(500);

/// The CPU accounts of callers that have calls in progress or are marked as slow.
pub struct CpuShares {
    by_caller: PerKey<LimitKey, Mutex<Account>>,
    /// The number of threads that the callers share.
    threads: u32,
}

struct Account {
    /// The time by which the caller's CPU share will cover all of its work so far.
    paid_at: Instant,
    is_slow: bool,
    /// The number of the caller's steps that are running.
    running: u32,
    /// The queue for the caller's waiting steps. If each had its own timer, every step would wake
    /// all the others.
    queue: Arc<Semaphore>,
}

impl Account {
    /// Returns when to check again, or `None` if a step may start now.
    fn blocked_until(&self, threads: u32) -> Option<Instant> {
        let now = Instant::now();
        if self.paid_at > now + BURST {
            return Some(self.paid_at);
        }
        (self.is_slow && self.running >= threads).then(|| now + BURST)
    }
}

/// Waits until this step is first in the caller's queue and is allowed to start.
async fn wait_in_queue(account: Arc<Mutex<Account>>, threads: u32) {
    let queue = Arc::clone(&account.lock().queue);
    let _permit = queue.acquire().await;
    let blocked_until = || account.lock().blocked_until(threads);
    while let Some(until) = blocked_until() {
        sleep_until(until).await;
    }
}

/// A handle that polls one call or stream within its caller's CPU share.
pub struct CpuShare {
    account: Arc<Mutex<Account>>,
    threads: u32,
    /// The task that waits in the caller's queue. It is a separate task so that a stream that is
    /// not being polled does not block the queue.
    waiter: Option<JoinHandle<()>>,
}

impl CpuShares {
    pub fn new(threads: usize) -> Self {
        Self { by_caller: PerKey::default(), threads: u32::try_from(threads).unwrap_or(1) }
    }

    pub fn for_caller(&self, key: LimitKey) -> CpuShare {
        let new_account = || {
            let paid_at = Instant::now();
            let queue = Arc::new(Semaphore::new(1));
            Mutex::new(Account { paid_at, is_slow: false, running: 0, queue })
        };
        CpuShare {
            account: self.by_caller.get_or_create(key, new_account),
            threads: self.threads,
            waiter: None,
        }
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Returns the time to charge for a step. A caller may use three quarters of the threads' total
/// time, or one third if its steps are long. A light caller does not pay for brief preemptions,
/// since these are mostly Raft's threads and pausing it would leave the CPU idle.
fn step_cost(elapsed: Duration, cpu: Duration, handles: usize) -> Duration {
    if cpu >= LONG_STEP {
        return elapsed * 3;
    }
    let is_light = handles <= FEW_HANDLES && cpu < SHORT_STEP && elapsed < LONG_STEP;
    (if is_light { cpu } else { elapsed }) * 4 / 3
}

impl CpuShare {
    /// Runs a future, charging each poll to the caller's CPU share.
    pub async fn run<T>(mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        std::future::poll_fn(|context| self.poll(context, |context| work.as_mut().poll(context)))
            .await
    }

    /// Runs one step of work, first waiting if the caller has exceeded its CPU share.
    pub fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        thread_local!(static IS_CHARGING: Cell<bool> = const { Cell::new(false) });
        // The Docker API makes nested calls, which must only be charged once.
        if IS_CHARGING.get() {
            return step(context);
        }
        let is_slow = ready!(self.poll_turn(context));
        let start = Instant::now();
        let cpu_before = thread_cpu_time();
        let step = || if is_slow { block_in_place(|| step(context)) } else { step(context) };
        IS_CHARGING.set(true);
        let polled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(step));
        IS_CHARGING.set(false);
        self.charge(start, cpu_before);
        polled.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Waits until a step may begin, and returns whether the caller is slow.
    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        loop {
            let waited = self.waiter.as_mut().map(|task| Pin::new(task).poll(context));
            let waited = ready!(waited.unwrap_or(Poll::Ready(Ok(()))));
            self.waiter = None;
            if waited.is_err() {
                // The runtime is shutting down.
                return Poll::Pending;
            }
            let mut account = self.account.lock();
            if account.blocked_until(self.threads).is_none() {
                account.running += 1;
                account.paid_at = account.paid_at.max(Instant::now());
                return Poll::Ready(account.is_slow);
            }
            drop(account);
            self.waiter =
                Some(tokio::spawn(wait_in_queue(Arc::clone(&self.account), self.threads)));
        }
    }

    /// Charges the caller for a step that began at `start`, when the thread had used `cpu_before`.
    fn charge(&self, start: Instant, cpu_before: Duration) {
        let elapsed = start.elapsed();
        // Reading the CPU time is a system call. Skip it for a step that is well under
        // `SHORT_STEP`, where the elapsed time is a close enough upper bound.
        let cpu = if elapsed < SHORT_STEP / 2 {
            elapsed
        } else {
            thread_cpu_time().saturating_sub(cpu_before)
        };

        let mut account = self.account.lock();
        account.running -= 1;
        // Each of the caller's calls, streams and connections holds a reference to the account.
        let handles = Arc::strong_count(&self.account);
        // The threads run in parallel, so a cost is paid off that many times faster.
        account.paid_at += step_cost(elapsed, cpu, handles) / self.threads;

        // A slow caller's steps run in `block_in_place`, which needs a multi-threaded runtime.
        let is_newly_slow = cpu >= LONG_STEP && !account.is_slow;
        if is_newly_slow && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            account.is_slow = true;
            // Clear the flag later. The task also keeps the account alive while the caller has no
            // call in progress.
            let account = Arc::clone(&self.account);
            tokio::spawn(async move {
                sleep(SLOW_FOR).await;
                account.lock().is_slow = false;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn spin(time: Duration) {
        let end = thread_cpu_time() + time;
        while thread_cpu_time() < end {}
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn slow_caller_is_moved_off_the_shared_thread() {
        let paces = CpuShares::new(1);
        tokio::spawn(paces.for_caller(LimitKey::User(1)).run(async { spin(LONG_STEP) }))
            .await
            .unwrap();
        // This step only finishes after another caller's step has run.
        let other = paces.for_caller(LimitKey::User(2));
        let send = |sender: std::sync::mpsc::Sender<()>| async move { sender.send(()) };
        let wait = async move {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(other.run(send(sender)));
            receiver.recv_timeout(Duration::from_mins(1))
        };
        assert_eq!(
            tokio::spawn(paces.for_caller(LimitKey::User(1)).run(wait)).await.unwrap(),
            Ok(())
        );
    }

    #[test]
    fn only_light_callers_are_exempt_from_preemption_charges() {
        let us = Duration::from_micros;
        assert_eq!(step_cost(us(3_000), us(300), FEW_HANDLES), us(400));
        assert_eq!(step_cost(us(3_000), us(300), FEW_HANDLES + 1), us(4_000));
        assert_eq!(step_cost(us(3_000), SHORT_STEP, 1), us(4_000));
    }

    #[tokio::test]
    async fn waiting_steps_are_not_all_woken_at_once() {
        let paces = CpuShares::new(1);
        let polls = Arc::new(AtomicUsize::new(0));
        let start =
            |_| tokio::spawn(count_polls(paces.for_caller(LimitKey::User(1)), Arc::clone(&polls)));
        futures_util::future::join_all((0..100).map(start)).await;
        let polls = polls.load(Ordering::Relaxed);
        assert!(polls < 1_000, "{polls} polls");
    }

    async fn count_polls(mut pace: CpuShare, polls: Arc<AtomicUsize>) {
        let polled = std::future::poll_fn(|context| {
            polls.fetch_add(1, Ordering::Relaxed);
            pace.poll(context, sleep_step)
        });
        polled.await;
    }

    fn sleep_step(_: &mut Context<'_>) -> Poll<()> {
        std::thread::sleep(5 * BURST);
        Poll::Ready(())
    }

    #[tokio::test]
    async fn busy_caller_does_not_starve_another() {
        let paces = CpuShares::new(1);
        let completed = Arc::new(AtomicUsize::new(0));
        let call = async |completed: Arc<AtomicUsize>| {
            std::thread::sleep(5 * BURST);
            completed.fetch_add(1, Ordering::Relaxed);
        };
        for _ in 0..100 {
            tokio::spawn(paces.for_caller(LimitKey::User(1)).run(call(Arc::clone(&completed))));
        }
        let other = paces
            .for_caller(LimitKey::User(2))
            .run(async move { completed.load(Ordering::Relaxed) });
        let before = tokio::spawn(other).await.unwrap();
        assert!(before < 100, "it ran after {before} calls");
    }
}
