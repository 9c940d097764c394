//! Task health checks and how their results are evaluated.

use super::SpecError;
use crate::limits::{
    HEALTH_INTERVAL_NS, HEALTH_RETRIES, HEALTH_START_INTERVAL_NS, HEALTH_TIME_NS_MIN,
};

/// A health check's command and timing, with Docker's semantics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The program and arguments to run inside the task. Never empty. The check passes if it exits
    /// with 0.
    pub test: Vec<String>,
    pub interval_ns: u64,
    /// A check that takes longer than this fails.
    pub timeout_ns: u64,
    /// The number of consecutive failed checks after which the task fails.
    pub retries: u32,
    /// A grace period after startup. During this period, failed checks are ignored until a check
    /// passes.
    pub start_period_ns: u64,
    /// The check interval during the start period.
    pub start_interval_ns: u64,
}

impl Health {
    /// Creates a health check with Docker's default timing.
    pub fn new(test: Vec<String>) -> Self {
        Self {
            test,
            interval_ns: HEALTH_INTERVAL_NS,
            timeout_ns: HEALTH_INTERVAL_NS,
            retries: HEALTH_RETRIES,
            start_period_ns: 0,
            start_interval_ns: HEALTH_START_INTERVAL_NS,
        }
    }

    pub(super) fn validate(&self) -> Result<(), SpecError> {
        if self.test.first().is_none_or(String::is_empty) {
            return Err(SpecError::HealthTest);
        }
        let times = [self.interval_ns, self.timeout_ns, self.start_interval_ns];
        if times.iter().any(|ns| *ns < HEALTH_TIME_NS_MIN) || self.retries == 0 {
            return Err(SpecError::HealthTimes);
        }
        Ok(())
    }
}

/// A task's health check results so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    is_healthy: bool,
    failures: u32,
}

/// A task's health after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No check has passed yet, or checks have only just started failing.
    Unsure,
    Healthy,
    Unhealthy,
}

impl Checks {
    /// Returns the state for a task that is known to be healthy.
    pub fn healthy() -> Self {
        Self { is_healthy: true, failures: 0 }
    }

    fn is_starting(self, health: &Health, since_start_ns: u64) -> bool {
        !self.is_healthy && since_start_ns < health.start_period_ns
    }

    /// Returns how long to wait before the next check.
    pub fn pause_ns(self, health: &Health, since_start_ns: u64) -> u64 {
        if self.is_starting(health, since_start_ns) {
            health.start_interval_ns
        } else {
            health.interval_ns
        }
    }

    /// Records the result of a check that finished `since_start_ns` after the task started.
    pub fn record(&mut self, health: &Health, is_good: bool, since_start_ns: u64) -> Verdict {
        if is_good {
            *self = Self::healthy();
            return Verdict::Healthy;
        }
        if self.is_starting(health, since_start_ns) {
            return Verdict::Unsure;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= health.retries { Verdict::Unhealthy } else { Verdict::Unsure }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn consecutive_failures_after_start_period_fail_the_task() {
        let health = Health {
            retries: 2,
            start_period_ns: 10 * SECOND,
            ..Health::new(vec!["true".to_owned()])
        };
        let yes = true;
        let no = false;
        for (results, expected) in [
            (&[(1, yes)][..], Verdict::Healthy),
            (&[(1, no), (2, no), (9, no)], Verdict::Unsure),
            (&[(10, no)], Verdict::Unsure),
            (&[(10, no), (11, no)], Verdict::Unhealthy),
            (&[(10, no), (11, yes), (12, no)], Verdict::Unsure),
            // Once a check has passed, every failure counts.
            (&[(1, yes), (2, no), (3, no)], Verdict::Unhealthy),
        ] {
            let mut checks = Checks::default();
            let verdicts =
                results.iter().map(|(secs, passed)| checks.record(&health, *passed, secs * SECOND));
            assert_eq!(verdicts.last(), Some(expected), "{results:?}");
        }
        assert_eq!(Checks::default().pause_ns(&health, SECOND), health.start_interval_ns);
        assert_eq!(Checks::default().pause_ns(&health, 10 * SECOND), health.interval_ns);
        assert_eq!(Checks::healthy().pause_ns(&health, SECOND), health.interval_ns);
    }

    #[test]
    fn empty_command_or_zero_duration_is_rejected() {
        let good = || Health::new(vec!["true".to_owned()]);
        assert_eq!(good().validate(), Ok(()));
        assert_eq!(Health::new(vec![]).validate(), Err(SpecError::HealthTest));
        for broken in [
            Health { interval_ns: 0, ..good() },
            Health { timeout_ns: HEALTH_TIME_NS_MIN - 1, ..good() },
            Health { start_interval_ns: 0, ..good() },
            Health { retries: 0, ..good() },
        ] {
            assert_eq!(broken.validate(), Err(SpecError::HealthTimes), "{broken:?}");
        }
    }
}
