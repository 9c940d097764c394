//! Tracks threads that got `ESTALE` for a superseded node and are about to retry the lookup.
//!
//! The kernel retries an open only once. If the version changed again between the second lookup and
//! the second open, the call would fail even though the file existed throughout. The result of the
//! second lookup is therefore pinned until the thread opens it. This is safe because the call began
//! before the change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::nodeid::Ino;

/// The maximum number of threads tracked. Beyond this, an open may fail with `ESTALE`.
const THREADS_MAX: usize = 1024;

/// How long a thread is tracked. The kernel retries immediately unless the thread is starved.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a thread's retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryState {
    /// The thread received `ESTALE`.
    Stale,
    /// The thread looked up this node, which is now pinned for it.
    Pinned(Ino),
}

/// The threads whose first open failed with `ESTALE` and that have not retried it yet, keyed by
/// thread ID.
#[derive(Default)]
pub(crate) struct OpenRetries {
    threads: BTreeMap<u32, (RetryState, Instant)>,
}

impl OpenRetries {
    /// Records that a thread received `ESTALE`.
    pub(crate) fn start_retry(&mut self, tid: u32, now: Instant) {
        if self.threads.len() < THREADS_MAX {
            self.threads.insert(tid, (RetryState::Stale, now));
        }
    }

    /// Returns whether the thread received `ESTALE` recently, in which case its next lookup must be
    /// pinned.
    pub(crate) fn is_retrying(&self, tid: u32, now: Instant) -> bool {
        self.threads.get(&tid).is_some_and(|(_, since)| !is_expired(*since, now))
    }

    /// Records the node pinned for a thread, and returns the previously pinned node.
    pub(crate) fn set_pinned_node(&mut self, tid: u32, ino: Ino, now: Instant) -> Option<Ino> {
        pinned_node(self.threads.insert(tid, (RetryState::Pinned(ino), now)))
    }

    /// Stops tracking a thread after its open or a failed lookup, and returns its state. The caller
    /// takes ownership of any pinned node.
    pub(crate) fn forget(&mut self, tid: u32) -> Option<RetryState> {
        self.threads.remove(&tid).map(|(state, _)| state)
    }

    /// Removes the threads that did not retry in time, and returns their pinned nodes.
    pub(crate) fn sweep(&mut self, now: Instant) -> Vec<Ino> {
        let expired = self.threads.extract_if(.., |_, (_, since)| is_expired(*since, now));
        expired.filter_map(|(_, entry)| pinned_node(Some(entry))).collect()
    }
}

fn pinned_node(entry: Option<(RetryState, Instant)>) -> Option<Ino> {
    match entry {
        Some((RetryState::Pinned(ino), _)) => Some(ino),
        Some((RetryState::Stale, _)) | None => None,
    }
}

fn is_expired(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) > RETRY_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retrying_thread_keeps_its_pin_until_it_opens() {
        let now = Instant::now();
        let mut retries = OpenRetries::default();
        assert!(!retries.is_retrying(7, now));
        retries.start_retry(7, now);
        assert!(retries.is_retrying(7, now) && !retries.is_retrying(8, now));
        assert_eq!(retries.set_pinned_node(7, Ino(20), now), None);
        assert_eq!(retries.set_pinned_node(7, Ino(21), now), Some(Ino(20)));
        assert_eq!(retries.forget(7), Some(RetryState::Pinned(Ino(21))));
        assert_eq!(retries.forget(7), None);
    }

    #[test]
    fn expired_retries_are_swept() {
        let now = Instant::now();
        let later = now + Duration::from_secs(2);
        let mut retries = OpenRetries::default();
        retries.start_retry(7, now);
        retries.start_retry(8, now);
        retries.set_pinned_node(8, Ino(20), now);
        retries.start_retry(9, later);
        assert!(!retries.is_retrying(7, later));
        assert_eq!(retries.sweep(later), [Ino(20)]);
        assert_eq!(retries.threads.len(), 1);
    }

    #[test]
    fn number_of_tracked_threads_is_limited() {
        let now = Instant::now();
        let mut retries = OpenRetries::default();
        for tid in 0..5000 {
            retries.start_retry(tid, now);
        }
        assert_eq!(retries.threads.len(), THREADS_MAX);
    }
}
