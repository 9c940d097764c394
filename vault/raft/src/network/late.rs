//! Answers about the log that came late. Raft takes an answer for one to the newest question that it fits, so a late one
//! could make a leader of the past believe that it still leads: who asked about that meanwhile has to ask again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Who answered a leader elects no other one for 350 ms. The rest is for clocks that run apart.
const IN_TIME: Duration = Duration::from_millis(300);

/// How many of them came.
#[derive(Clone, Default)]
pub(crate) struct Late(Arc<AtomicU64>);

impl Late {
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn stream(&self) -> Sent {
        Sent { late: self.clone(), times: Arc::default() }
    }
}

/// When the questions of one stream were sent; they are answered in their order.
#[derive(Clone)]
pub(super) struct Sent {
    late: Late,
    times: Arc<Mutex<VecDeque<Instant>>>,
}

impl Sent {
    pub(super) fn sent(&self) {
        self.times.lock().push_back(Instant::now());
    }

    /// Before Raft hears of it.
    pub(super) fn answered(&self) {
        let sent = self.times.lock().pop_front();
        if sent.is_none_or(|sent| sent.elapsed() > IN_TIME) {
            self.late.0.fetch_add(1, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_took_longer_than_a_leader_may_trust_is_counted() {
        let late = Late::default();
        let stream = late.stream();
        stream.sent();
        stream.answered();
        assert_eq!(late.count(), 0);
        let long_ago = Instant::now().checked_sub(2 * IN_TIME).unwrap();
        stream.times.lock().push_back(long_ago);
        stream.sent();
        stream.answered();
        assert_eq!(late.count(), 1);
        stream.answered();
        assert_eq!(late.count(), 1, "the next one was in time");
    }
}
