//! The only module in the daemon that reads the clocks and generates timestamps.

use std::time::{Duration, Instant, SystemTime};

use coffer_core::cluster::stamp::{ClockStatus, Readings, Stamped, Stamper};
use coffer_core::time::Timestamp;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use super::simulation;

/// Returns the current time.
#[expect(clippy::disallowed_methods, reason = "this is the only place that reads the system clock")]
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp::from_nanos(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// Returns the time from `now` until `then`, or zero if `then` has passed.
pub fn between(now: Timestamp, then: Timestamp) -> Duration {
    Duration::from_nanos(then.nanos().saturating_sub(now.nanos()))
}

/// A clock that follows the cluster's time, and keeps advancing even if that is ahead of this
/// node's clock. It returns the cluster's latest timestamp plus the time elapsed since this node
/// first saw that timestamp.
#[derive(Default)]
pub struct ClusterClock(Option<(Timestamp, Instant)>);

impl ClusterClock {
    /// Returns the current time according to the cluster's clock.
    pub fn now(&mut self, stamped: Timestamp) -> Timestamp {
        let (seen, since) = *self.0.get_or_insert_with(|| (stamped, Instant::now()));
        if seen != stamped {
            self.0 = Some((stamped, Instant::now()));
            return stamped;
        }
        stamped.plus(u64::try_from(since.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Returns monotonic nanoseconds since an arbitrary point, including time spent suspended.
fn steady_ns() -> u64 {
    if let Some(simulation) = simulation::simulation() {
        return u64::try_from(simulation.steady().as_nanos()).unwrap_or(u64::MAX);
    }
    let now = clock_gettime(ClockId::Boottime);
    let secs = u64::try_from(now.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(now.tv_nsec).unwrap_or_default();
    secs.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// A generator for this manager's timestamps, which logs when the system clock jumps.
#[derive(Default)]
pub struct Stamps(Mutex<StamperState>);

/// The timestamp generator and the last logged clock status.
#[derive(Default)]
struct StamperState {
    stamper: Stamper,
    state: LoggedClockStatus,
}

/// The clock's status, which is logged once per change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LoggedClockStatus {
    #[default]
    Fine,
    Ahead,
    AheadFollowed,
    Behind,
    BehindFollowed,
}

impl Stamps {
    /// Returns the next timestamp. `applied` is the latest timestamp of any applied entry.
    pub fn next(&self, applied: Timestamp) -> Timestamp {
        let mut inner = self.0.lock();
        let steady_ns = steady_ns();
        inner.stamper.observe(steady_ns, applied);
        // Other managers' clocks are not consulted yet.
        let readings = Readings { steady_ns, wall: now(), managers: 1, others: &[] };
        let stamped = inner.stamper.stamp(readings);
        inner.log_change(stamped);
        stamped.at
    }
}

impl StamperState {
    fn log_change(&mut self, stamped: Stamped) {
        let (state, by_ns) = match (stamped.clock, stamped.is_followed) {
            (ClockStatus::Fine, _) => (LoggedClockStatus::Fine, 0),
            (ClockStatus::Ahead { by_ns }, false) => (LoggedClockStatus::Ahead, by_ns),
            (ClockStatus::Ahead { by_ns }, true) => (LoggedClockStatus::AheadFollowed, by_ns),
            (ClockStatus::Behind { by_ns }, false) => (LoggedClockStatus::Behind, by_ns),
            (ClockStatus::Behind { by_ns }, true) => (LoggedClockStatus::BehindFollowed, by_ns),
        };
        if std::mem::replace(&mut self.state, state) == state {
            return;
        }
        let by = Duration::from_nanos(by_ns);
        match state {
            LoggedClockStatus::Fine => tracing::info!("this node's clock is back to normal"),
            LoggedClockStatus::Ahead => tracing::warn!(
                ?by,
                "this node's clock jumped ahead; timestamps will follow elapsed time until it is stable"
            ),
            LoggedClockStatus::AheadFollowed => {
                tracing::warn!(?by, "this node's clock jumped ahead of the cluster's time");
            }
            LoggedClockStatus::Behind => tracing::warn!(
                ?by,
                "this node's clock was set back; timestamps will follow elapsed time until it is stable"
            ),
            LoggedClockStatus::BehindFollowed => tracing::warn!(
                ?by,
                "this node's clock is behind the last timestamp; timestamps will advance at half speed until it catches up"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_clock_and_never_go_backward() {
        let stamps = Stamps::default();
        let before = now();
        let first = stamps.next(Timestamp::default());
        assert!(first >= before && first <= now());
        let ahead = now().plus(3_600_000_000_000);
        let next = stamps.next(ahead);
        assert!(
            next >= ahead && next < ahead.plus(1_000_000_000),
            "timestamps advance at half speed"
        );
        assert!(stamps.next(Timestamp::default()) >= next);
    }

    #[test]
    fn steady_clock_is_monotonic() {
        let before = steady_ns();
        assert!(before > 0 && steady_ns() >= before);
    }
}
