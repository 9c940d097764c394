//! The status of this manager's controllers. The controller driver records it, and it is reported
//! by `coffer status --controllers` and in the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use coffer_core::time::Timestamp;
use coffer_os::clock;
use parking_lot::Mutex;

/// The status of one controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerStatus {
    /// The time of the last successful step.
    pub succeeded_at: Option<Timestamp>,
    /// The time and reason of the last failure. It is kept after later successes.
    pub failed: Option<(Timestamp, String)>,
    /// The number of failures since the last success.
    pub failures: u32,
    /// The time of the next run, or `None` if the controller is waiting for a change.
    pub next_at: Option<Timestamp>,
}

/// The status of every controller that has run, by name.
#[derive(Default)]
pub struct Controllers(Mutex<BTreeMap<&'static str, ControllerStatus>>);

impl Controllers {
    /// Records a successful step. `next` is the delay until the next one, if it is scheduled.
    pub(crate) fn succeeded(&self, name: &'static str, next: Option<Duration>) {
        let now = clock::now();
        let mut all = self.0.lock();
        let one = all.entry(name).or_default();
        (one.succeeded_at, one.failures) = (Some(now), 0);
        one.next_at = next.map(|pause| after(now, pause));
    }

    /// Records a failed step that will be retried after `again`.
    pub fn failed(&self, name: &'static str, why: String, again: Duration) {
        let now = clock::now();
        let mut all = self.0.lock();
        let one = all.entry(name).or_default();
        (one.failed, one.failures) = (Some((now, why)), one.failures.saturating_add(1));
        one.next_at = Some(after(now, again));
    }

    pub fn all(&self) -> BTreeMap<&'static str, ControllerStatus> {
        self.0.lock().clone()
    }
}

fn after(now: Timestamp, pause: Duration) -> Timestamp {
    now.plus(u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX))
}
