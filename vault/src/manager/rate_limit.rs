//! How often one person may read values and log in. Each is a record of the audit by itself, and needs next to no right: without a
//! bound, anybody could push all other records out.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use vault_core::access::{AccessRefusal, RefusalKind};
use vault_core::limits::{LOGINS, READS};
use vault_core::places::LimitKey;
use vault_core::token_bucket::TokenBucket;

/// Buckets that are full again are forgotten past so many.
const KEPT: usize = 1_000;

/// What is counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limited {
    Reads,
    Logins,
}

/// What each caller has left, on this manager.
#[derive(Default)]
pub(super) struct RateLimits(Mutex<BTreeMap<(Limited, LimitKey), TokenBucket>>);

impl RateLimits {
    /// Counts one call, or refuses it.
    pub(super) fn take(
        &self,
        what: Limited,
        key: LimitKey,
        now_secs: u64,
    ) -> Result<(), AccessRefusal> {
        let (rate, word) = match what {
            Limited::Reads => (READS, "reads of secrets"),
            Limited::Logins => (LOGINS, "logins"),
        };
        let mut buckets = self.0.lock();
        if buckets.len() >= KEPT && !buckets.contains_key(&(what, key)) {
            buckets.retain(|_, bucket| !bucket.is_full(now_secs));
        }
        let bucket = buckets.entry((what, key)).or_insert_with(|| TokenBucket::new(rate, now_secs));
        if !bucket.has_tokens(now_secs) {
            let (burst, secs) = (rate.burst, rate.every_secs);
            return Err(RefusalKind::Full.because(format!(
                "too many {word}: after {burst}, one is allowed every {secs} s. Try again then"
            )));
        }
        bucket.take(1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_reads_or_logs_in_without_end_is_slowed_and_nobody_else() {
        let limits = RateLimits::default();
        for (what, rate) in [(Limited::Reads, READS), (Limited::Logins, LOGINS)] {
            let taken = |uid, now_secs| {
                (0..20_000)
                    .filter(|_| limits.take(what, LimitKey::User(uid), now_secs).is_ok())
                    .count()
            };
            let burst = usize::try_from(rate.burst).unwrap();
            assert_eq!([taken(1, 0), taken(2, 0), taken(1, rate.every_secs)], [burst, burst, 1]);
        }
    }
}
