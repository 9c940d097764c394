//! Limits how many lines one service adds to the log of opens, across task restarts.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::limits::GRANTS_MAX;
use coffer_core::time::Timestamp;
use coffer_core::token_bucket::{Rate, TokenBucket};

use super::OpenDetails;

/// The rate limit on repeated opens. For comparison, the log files hold about 200,000 lines.
const REPEATS: Rate = Rate { burst: 1_000, every_secs: 10 };
/// The rate limit on first opens of a version. If they counted against `REPEATS`, a program could
/// delay the audit record for one secret by repeatedly opening other secrets.
const FIRST_OPENS: Rate = Rate { burst: 4_000, every_secs: 10 };
/// The maximum number of sources to track. A source is a secret or config together with its reader.
const SOURCES_MAX: usize = 4 * GRANTS_MAX;
/// How many versions are remembered per source. The oldest is forgotten first.
const WRITTEN_VERSIONS_MAX: usize = 128;
/// How many versions per source are counted separately while their records are held back. Each one
/// costs a line and delays the next records, so without a limit the delay could keep growing.
const HELD_VERSIONS_MAX: usize = 4;
/// The placeholder version in a record that covers several versions.
const SEVERAL_VERSIONS: u64 = 0;

/// The details of an open without its process and version.
type Source = OpenDetails;

pub(super) struct ServiceRateLimiter {
    repeats: TokenBucket,
    first_opens: TokenBucket,
    /// The versions whose first open has been written.
    written: BTreeMap<Source, BTreeSet<u64>>,
    /// Opens held back by the rate limit: the earliest timestamp and the count for each version.
    held: BTreeMap<Source, BTreeMap<u64, (Timestamp, u64)>>,
}

impl ServiceRateLimiter {
    pub(super) fn new(now_secs: u64) -> Self {
        Self {
            repeats: TokenBucket::new(REPEATS, now_secs),
            first_opens: TokenBucket::new(FIRST_OPENS, now_secs),
            written: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    /// Returns true if the rate limits allow these opens to be logged now. Otherwise, holds them
    /// until `release` is called.
    pub(super) fn admit_or_hold(
        &mut self,
        timestamp: Timestamp,
        details: OpenDetails,
        opens: u64,
    ) -> bool {
        let mut version = details.version;
        let now_secs = timestamp.secs();
        let source = Source { version: SEVERAL_VERSIONS, ..details.without_process() };
        if self.first_opens.has_tokens(now_secs) && self.remember(&source, version) {
            self.first_opens.take(1);
            return true;
        }
        if self.held.is_empty() && self.repeats.has_tokens(now_secs) {
            self.repeats.take(1);
            return true;
        }
        let versions = self.held.entry(source).or_default();
        if versions.len() >= HELD_VERSIONS_MAX && !versions.contains_key(&version) {
            version = SEVERAL_VERSIONS;
        }
        versions.entry(version).or_insert((timestamp, 0)).1 += opens;
        false
    }

    /// Returns whether the version was newly added to `written`.
    fn remember(&mut self, source: &Source, version: u64) -> bool {
        if self.written.len() >= SOURCES_MAX && !self.written.contains_key(source) {
            return false;
        }
        let versions = self.written.entry(source.clone()).or_default();
        if versions.len() >= WRITTEN_VERSIONS_MAX && !versions.contains(&version) {
            versions.pop_first();
        }
        versions.insert(version)
    }

    pub(super) fn may_release(&mut self, now_secs: u64) -> bool {
        self.repeats.has_tokens(now_secs)
    }

    /// Returns all held records, and charges them to the rate limit.
    pub(super) fn release(&mut self) -> Vec<(OpenDetails, (Timestamp, u64))> {
        let mut records = Vec::new();
        for (source, versions) in std::mem::take(&mut self.held) {
            for (version, count) in versions {
                records.push((OpenDetails { version, ..source.clone() }, count));
            }
        }
        self.repeats.take(records.len());
        records
    }

    pub(super) fn has_no_held_records(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns whether the service has been quiet for long enough to drop this state.
    pub(super) fn can_be_forgotten(&mut self, now_secs: u64) -> bool {
        self.held.is_empty() && self.repeats.is_full(now_secs) && self.first_opens.is_full(now_secs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret_access::tests::open_details;

    #[test]
    fn old_versions_are_forgotten() {
        let mut lines = ServiceRateLimiter::new(0);
        let source = open_details(0, "");
        assert!((1..1_000).all(|version| lines.remember(&source, version)));
        assert!(!lines.remember(&source, 900));
        assert_eq!(lines.written[&source].len(), WRITTEN_VERSIONS_MAX);
    }
}
