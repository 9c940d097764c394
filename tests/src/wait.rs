//! Waiting for what other processes bring about, and saying aloud what is not tested.

use std::fmt::Debug;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// How long anything may take that usually takes less than a second, or as long as the product's own times say: half a minute
/// at most. The machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Between two looks, at the least and at the most.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A pause is one part in so many of the time that was waited already.
const PAUSE_SHARE: u32 = 10;

/// Returns once the condition holds; panics with `what` if it does not within `PATIENCE`.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "not within {} s: {what}", PATIENCE.as_secs());
        pause(start);
    }
}

/// Returns what there is once there is something; panics with `what` if there is not within `PATIENCE`.
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = look();
        found.is_some()
    });
    found.expect("it was waited for")
}

/// Returns once nothing is left; panics with what is, if it does not go away within `PATIENCE`.
#[track_caller]
pub fn wait_until_none<T: Debug>(what: &str, mut left: impl FnMut() -> Vec<T>) {
    let start = Instant::now();
    loop {
        let found = left();
        if found.is_empty() {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "{what}, after {} s: {found:?}", PATIENCE.as_secs());
        pause(start);
    }
}

/// Most looks start a program that calls a daemon: one after the other, they take a core from what is waited for.
fn pause(start: Instant) {
    thread::sleep((start.elapsed() / PAUSE_SHARE).clamp(PAUSE_MIN, PAUSE_MAX));
}

/// Ends threads that look at this, once it is dropped: also when a test panics, whose scope would wait for them for ever.
pub struct Over<'a>(pub &'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Looks again and again for so long; panics with `what` at the first look at which the condition does not hold.
#[track_caller]
pub fn holds_for(what: &str, time: Duration, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while start.elapsed() < time {
        assert!(condition(), "not any more after {:?}: {what}", start.elapsed());
        thread::sleep(PAUSE_MAX);
    }
}

/// Waits until the condition has held for so long without a break: an election of a busy machine may come between.
#[track_caller]
pub fn wait_until_lasting(what: &str, time: Duration, mut condition: impl FnMut() -> bool) {
    let mut since = None;
    wait_until(what, || {
        since = condition().then(|| since.unwrap_or_else(Instant::now));
        since.is_some_and(|since| since.elapsed() >= time)
    });
}

/// Says that a test does not run here. Written past the capturing of the test harness: a skip that
/// nobody sees is a hole. `tests/skips.allowed` lists those that may be seen in the gate.
pub fn skipped(reason: &str) {
    // The harness names each thread after its test.
    let thread = thread::current();
    let name = thread.name().and_then(|name| name.rsplit("::").next());
    let test = name.unwrap_or("a thread without a name");
    // In one piece, since others write, too. A closed standard error leaves nobody to tell.
    std::io::stderr().write_all(format!("SKIPPED: {test}: {reason}\n").as_bytes()).ok();
}
