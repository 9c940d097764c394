//! The other managers' clock offsets, as measured by `controllers::clock_skew`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use coffer_core::cluster::clocks::ClockOffset;
use coffer_core::limits::CLOCK_OFFSET_TTL;
use parking_lot::Mutex;

/// The latest clock offsets, by node ID.
#[derive(Default)]
pub struct Clocks(Mutex<BTreeMap<String, (ClockOffset, Instant)>>);

impl Clocks {
    pub fn keep(&self, node_id: &str, difference: ClockOffset) {
        self.0.lock().insert(node_id.to_owned(), (difference, Instant::now()));
    }

    /// Returns whether most of the known clocks, counting this one, are further than `limit` from
    /// this one.
    pub(super) fn is_outvoted(&self, limit: Duration) -> bool {
        let known = self.0.lock();
        let recent = known.values().filter(|(_, at)| at.elapsed() < CLOCK_OFFSET_TTL);
        let far = recent.clone().filter(|(one, _)| Duration::from_nanos(one.at_least_ns()) > limit);
        2 * far.count() > recent.count() + 1
    }

    /// Returns how far a node's clock is ahead of the local one, if it was measured recently.
    pub fn of(&self, node_id: &str) -> Option<ClockOffset> {
        let (difference, at) = self.0.lock().get(node_id).copied()?;
        (at.elapsed() < CLOCK_OFFSET_TTL).then_some(difference)
    }
}
