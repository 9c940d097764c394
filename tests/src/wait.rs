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

/// Waits until the condition holds. Panics with `description` after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "timed out after {} s waiting for: {description}",
            WAIT_TIMEOUT.as_secs()
        );
        pause(start);
    }
}

/// Polls until `poll` returns a value. Panics with `description` after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let mut value = None;
    wait_until(description, || {
        value = poll();
        value.is_some()
    });
    value.expect("the wait ended with a value")
}

/// Polls until `poll` returns an empty list. Panics with the remaining items after `WAIT_TIMEOUT`.
#[track_caller]
pub fn wait_until_none<T: Debug>(description: &str, mut poll: impl FnMut() -> Vec<T>) {
    let start = Instant::now();
    loop {
        let remaining = poll();
        if remaining.is_empty() {
            return;
        }
        assert!(
            start.elapsed() < WAIT_TIMEOUT,
            "{description}: still present after {} s: {remaining:?}",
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

/// Polls for `duration`, and panics with `description` as soon as the condition is false.
#[track_caller]
pub fn assert_holds_for(
    description: &str,
    duration: Duration,
    mut condition: impl FnMut() -> bool,
) {
    let start = Instant::now();
    while start.elapsed() < duration {
        assert!(condition(), "no longer true after {:?}: {description}", start.elapsed());
        thread::sleep(PAUSE_MAX);
    }
}

/// Waits until the condition has held continuously for `duration`. This tolerates a spurious
/// election on a busy machine.
#[track_caller]
pub fn wait_until_stable(
    description: &str,
    duration: Duration,
    mut condition: impl FnMut() -> bool,
) {
    let mut since = None;
    wait_until(description, || {
        since = condition().then(|| since.unwrap_or_else(Instant::now));
        since.is_some_and(|since| since.elapsed() >= duration)
    });
}
