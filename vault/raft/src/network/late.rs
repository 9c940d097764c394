//! Counts late append responses. Raft attributes a response to the newest request that it could
//! belong to, so a late response could convince a deposed leader that it is still the leader. If a
//! late response arrives during a leadership check, the check must be repeated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The delay after which a response counts as late. A follower does not vote for another leader for
/// 350 ms after responding, and the 50 ms margin allows for clock drift.
const LATE_THRESHOLD: Duration = Duration::from_millis(300);

/// A shared counter of late responses.
#[derive(Clone, Default)]
pub(crate) struct LateResponses(Arc<AtomicU64>);

impl LateResponses {
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn stream(&self) -> SendTimes {
        SendTimes { late: self.clone(), times: Arc::default() }
    }
}

/// The send times of one stream's outstanding requests. Responses arrive in the same order.
#[derive(Clone)]
pub(super) struct SendTimes {
    late: LateResponses,
    times: Arc<Mutex<VecDeque<Instant>>>,
}

impl SendTimes {
    pub(super) fn sent(&self) {
        self.times.lock().push_back(Instant::now());
    }

    /// Records a response. Must be called before the response is passed to Raft.
    pub(super) fn record_response(&self) {
        let sent = self.times.lock().pop_front();
        if sent.is_none_or(|sent| sent.elapsed() > LATE_THRESHOLD) {
            self.late.0.fetch_add(1, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_response_is_counted() {
        let late = LateResponses::default();
        let stream = late.stream();
        stream.sent();
        stream.record_response();
        assert_eq!(late.count(), 0);
        let long_ago = Instant::now().checked_sub(2 * LATE_THRESHOLD).unwrap();
        stream.times.lock().push_back(long_ago);
        stream.sent();
        stream.record_response();
        assert_eq!(late.count(), 1);
        stream.record_response();
        assert_eq!(late.count(), 1, "the next response was on time");
    }
}
