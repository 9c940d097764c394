//! The status of this manager's controllers. The controller driver records it, and it is reported
//! by `coffer status --controllers` and in the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use coffer_core::number::saturate;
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
    pub(crate) fn record_success(&self, name: &'static str, next: Option<Duration>) {
        let now = clock::now();
        let mut statuses = self.0.lock();
        let status = statuses.entry(name).or_default();
        (status.succeeded_at, status.failures) = (Some(now), 0);
        status.next_at = next.map(|pause| after(now, pause));
    }

    /// Records a failed step that will be retried after `retry_delay`.
    pub fn record_failure(&self, name: &'static str, reason: String, retry_delay: Duration) {
        let now = clock::now();
        let mut statuses = self.0.lock();
        let status = statuses.entry(name).or_default();
        (status.failed, status.failures) = (Some((now, reason)), status.failures.saturating_add(1));
        status.next_at = Some(after(now, retry_delay));
    }

    pub fn all(&self) -> BTreeMap<&'static str, ControllerStatus> {
        self.0.lock().clone()
    }
}

fn after(now: Timestamp, pause: Duration) -> Timestamp {
    now.plus(saturate::<u64>(pause.as_nanos()))
}
