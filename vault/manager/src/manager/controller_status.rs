//! How this manager's controllers do: noted by their driver, shown by `coffer status --controllers` and the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use coffer_core::time::Timestamp;
use coffer_os::clock;
use parking_lot::Mutex;

/// How one does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerStatus {
    /// When a step went well last.
    pub succeeded_at: Option<Timestamp>,
    /// When one failed last, and why. Kept after the next success.
    pub failed: Option<(Timestamp, String)>,
    /// Steps that failed since one went well.
    pub failures: u32,
    /// When it looks again; none if it waits for a change.
    pub next_at: Option<Timestamp>,
}

/// All that ever looked, by name.
#[derive(Default)]
pub struct Controllers(Mutex<BTreeMap<&'static str, ControllerStatus>>);

impl Controllers {
    /// A step went well, and the next one comes after so long, if not for a change.
    pub(crate) fn succeeded(&self, name: &'static str, next: Option<Duration>) {
        let now = clock::now();
        let mut all = self.0.lock();
        let one = all.entry(name).or_default();
        (one.succeeded_at, one.failures) = (Some(now), 0);
        one.next_at = next.map(|pause| after(now, pause));
    }

    /// A step failed, and is tried again after so long.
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
