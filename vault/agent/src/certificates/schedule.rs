//! The timing of a certificate's requests and notifications, including retries.

use std::time::Duration;

use coffer_core::limits::RENEW_CHECK_INTERVAL;
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_os::{clock, entropy};
use tokio::time::Instant;

pub(super) const RETRY_FIRST: Duration = Duration::from_secs(1);
/// The longest delay between attempts when a certificate is missing or about to expire, or when the
/// managers are unreachable.
const URGENT_RETRY_MAX: Duration = Duration::from_secs(8);
/// Otherwise, the delay leaves room for this many attempts before the certificate expires.
const ATTEMPTS_LEFT_MIN: u32 = 20;

/// The time of the next attempt, and the last attempt's error.
#[derive(Default)]
pub(super) struct Schedule {
    /// The deadline on both clocks, of which the earlier applies: the monotonic clock stops during
    /// a suspend, and the wall clock can be set back. `None` means now.
    due: Option<(Instant, Timestamp)>,
    failures: u32,
    pub error: Option<String>,
}

impl Schedule {
    /// Schedules an attempt. The delay is capped in case the managers' clocks are adjusted.
    pub(super) fn after(delay: Duration) -> Self {
        let delay = delay.min(RENEW_CHECK_INTERVAL);
        let wall = clock::now().plus(saturate::<u64>(delay.as_nanos()));
        Self { due: Some((Instant::now() + delay, wall)), ..Self::default() }
    }

    pub(super) fn remaining(&self) -> Duration {
        let Some((monotonic, wall)) = self.due else { return Duration::ZERO };
        monotonic.saturating_duration_since(Instant::now()).min(clock::between(clock::now(), wall))
    }

    pub(super) fn is_due(&self) -> bool {
        self.remaining().is_zero()
    }

    pub(super) fn make_due(&mut self) {
        self.due = None;
    }

    /// Schedules a retry, well before `deadline_secs` if possible. Without a deadline, the retry is
    /// urgent.
    pub(super) fn fail(&mut self, error: String, deadline_secs: Option<u64>) {
        let remaining_secs = deadline_secs.unwrap_or(0).saturating_sub(clock::now().secs());
        let delay = retry_delay(self.failures, Duration::from_secs(remaining_secs));
        // Add jitter, so that tasks that failed together do not retry together.
        let [jitter] = entropy::random();
        let next = Self::after(delay.mul_f64(1.0 - f64::from(jitter) / 1024.0));
        *self = Self { failures: self.failures.saturating_add(1), error: Some(error), ..next };
    }
}

fn retry_delay(earlier_failures: u32, remaining: Duration) -> Duration {
    let max_delay = (remaining / ATTEMPTS_LEFT_MIN).clamp(URGENT_RETRY_MAX, RENEW_CHECK_INTERVAL);
    (RETRY_FIRST * 2_u32.saturating_pow(earlier_failures)).min(max_delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_back_off_within_the_remaining_lifetime() {
        for (failures, remaining_secs, expected) in
            [(0, 200_000, 1), (3, 200_000, 8), (99, 200_000, 3_600), (99, 1_200, 60), (99, 0, 8)]
        {
            let delay = retry_delay(failures, Duration::from_secs(remaining_secs));
            assert_eq!(delay.as_secs(), expected, "{failures} {remaining_secs}");
        }
    }
}
