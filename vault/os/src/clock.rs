//! The only module in the daemon that reads the clocks and generates timestamps.

use std::time::{Duration, SystemTime};

use coffer_core::cluster::clocks::ClockOffset;
use coffer_core::cluster::stamp::{ClockReading, Stamper, Times};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use super::simulation;

/// Returns the current time.
#[expect(clippy::disallowed_methods, reason = "this is the only place that reads the system clock")]
pub fn now() -> Timestamp {
    let since_epoch =
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp::from_nanos(saturate::<u64>(since_epoch.as_nanos()))
}

/// Returns the time from `now` until `then`, or zero if `then` has passed.
pub fn between(now: Timestamp, then: Timestamp) -> Duration {
    Duration::from_nanos(then.nanos().saturating_sub(now.nanos()))
}

/// Returns monotonic nanoseconds since an arbitrary point, including time spent suspended.
fn steady_ns() -> u64 {
    if let Some(simulation) = simulation::simulation() {
        return saturate::<u64>(simulation.steady().as_nanos());
    }
    let now = clock_gettime(ClockId::Boottime);
    let secs = u64::try_from(now.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(now.tv_nsec).unwrap_or_default();
    secs.saturating_mul(1_000_000_000).saturating_add(nanos)
}

fn reading() -> ClockReading {
    ClockReading { wall: now(), steady_ns: steady_ns() }
}

/// A manager's [`Stamper`], supplied with this machine's clocks.
#[derive(Debug, Default)]
pub struct Stamps(Mutex<Stamper>);

impl Stamps {
    pub fn times(&self) -> Times {
        self.0.lock().times(reading())
    }

    /// Records the era and the timestamp of the newest applied entry.
    pub fn observe(&self, era: u32, applied: Timestamp) {
        self.0.lock().observe(era, ClockReading { wall: applied, steady_ns: steady_ns() });
    }

    /// Sets the voters' Raft IDs. `local` is this manager's.
    pub fn set_voters(&self, local: u64, voters: Vec<u64>) {
        self.0.lock().set_voters(local, voters);
    }

    /// Records the time that another manager read during a `round_trip` that has just ended.
    pub fn record_peer(&self, raft_id: u64, time: Timestamp, round_trip: Duration) {
        let error_ns = saturate::<u64>(round_trip.as_nanos().div_ceil(2));
        let reading = ClockReading { wall: time.plus(error_ns), steady_ns: steady_ns() };
        self.0.lock().record_peer(raft_id, reading, error_ns);
    }

    /// Returns how far another manager's clock is ahead of the local one, if it was read recently.
    pub fn offset_of(&self, raft_id: u64) -> Option<ClockOffset> {
        self.0.lock().offset_of(raft_id, reading())
    }

    /// Records that the log has caught up with any outage before this manager started.
    pub fn resume(&self) {
        self.0.lock().resume();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_clock_is_monotonic() {
        let before = steady_ns();
        assert!(before > 0 && steady_ns() >= before);
    }
}
