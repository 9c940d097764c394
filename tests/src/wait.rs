//! Helpers for polling until a condition holds.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The timeout for all waits. Most take under a second, and the product's own timers take at most
/// 30 s, but the machine may be busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The minimum and maximum delay between polls.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The divisor that turns the elapsed time into the delay between polls.
const PAUSE_SHARE: u32 = 10;

/// Waits until the condition holds. Panics with `what` after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "timed out after {} s waiting for: {what}",
            WAIT_TIMEOUT.as_secs()
        );
        pause(start);
    }
}

/// Polls until `look` returns a value. Panics with `what` after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = look();
        found.is_some()
    });
    found.expect("the wait ended with a value")
}

/// Polls until `left` returns an empty list. Panics with the remaining items after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_until_none<T: Debug>(what: &str, mut left: impl FnMut() -> Vec<T>) {
    let start = Instant::now();
    loop {
        let found = left();
        if found.is_empty() {
            return;
        }
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "{what}: still present after {} s: {found:?}",
            WAIT_TIMEOUT.as_secs()
        );
        pause(start);
    }
}

/// Backs off between polls. Most polls run a program that calls the daemon, so a tight loop would
/// take a core from the work being awaited.
fn pause(start: Instant) {
    thread::sleep((start.elapsed() / PAUSE_SHARE).clamp(PAUSE_MIN, PAUSE_MAX));
}

/// A guard that sets a stop flag for other threads on drop. Without it, a panicking test would wait
/// forever for its scoped threads.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Polls for `time`, and panics with `what` as soon as the condition is false.
#[track_caller]
pub fn holds_for(what: &str, time: Duration, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while start.elapsed() < time {
        assert!(condition(), "no longer true after {:?}: {what}", start.elapsed());
        thread::sleep(PAUSE_MAX);
    }
}

/// Waits until the condition has held continuously for `time`. This tolerates a spurious election
/// on a busy machine.
#[track_caller]
pub fn wait_until_lasting(what: &str, time: Duration, mut condition: impl FnMut() -> bool) {
    let mut since = None;
    wait_until(what, || {
        since = condition().then(|| since.unwrap_or_else(Instant::now));
        since.is_some_and(|since| since.elapsed() >= time)
    });
}
