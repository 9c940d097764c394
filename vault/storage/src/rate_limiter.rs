//! Throttles background writes, so that they do not delay latency-sensitive ones.

use std::time::{Duration, Instant};

use coffer_os::simulation;

/// A rate limiter for a writer, in bytes per second.
pub(super) struct RateLimiter {
    bytes_per_second: u64,
    since: Instant,
    written: u64,
}

impl RateLimiter {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, since: Instant::now(), written: 0 }
    }

    /// Accounts for `bytes` and sleeps if the writer is too fast. Idle time does not build up
    /// credit.
    pub(super) fn throttle(&mut self, bytes: u64) {
        if simulation::simulation().is_some() {
            // Sleeping would block the simulation's only thread.
            return;
        }
        self.written = self.written.saturating_add(bytes);
        let nanos = self.written.saturating_mul(1_000_000_000) / self.bytes_per_second;
        match Duration::from_nanos(nanos).checked_sub(self.since.elapsed()) {
            Some(delay) => std::thread::sleep(delay),
            None => *self = Self::new(self.bytes_per_second),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_is_throttled_to_its_rate() {
        let mut pace = RateLimiter::new(1_000_000);
        let start = Instant::now();
        for _ in 0..5 {
            pace.throttle(10_000);
        }
        assert!(start.elapsed() >= Duration::from_millis(50));
    }
}
