//! What the other managers' clocks say, as `controllers::clock_skew` found it out.

use std::collections::BTreeMap;
use std::time::Instant;

use coffer_core::cluster::clocks::Difference;
use coffer_core::limits::CLOCK_KNOWN_FOR;
use parking_lot::Mutex;

/// The newest differences, by node ID.
#[derive(Default)]
pub struct Clocks(Mutex<BTreeMap<String, (Difference, Instant)>>);

impl Clocks {
    pub fn keep(&self, node_id: &str, difference: Difference) {
        self.0.lock().insert(node_id.to_owned(), (difference, Instant::now()));
    }

    /// How far a node's clock is ahead of this one's, if that was heard lately.
    pub fn of(&self, node_id: &str) -> Option<Difference> {
        let (difference, at) = self.0.lock().get(node_id).copied()?;
        (at.elapsed() < CLOCK_KNOWN_FOR).then_some(difference)
    }
}
