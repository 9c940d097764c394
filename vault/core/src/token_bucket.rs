//! A token bucket that allows a burst and then refills at a fixed rate. Operations that cannot be
//! rejected may take more tokens than the bucket holds.

use crate::number::saturate;

/// How far time must move backward to count as a clock adjustment. Smaller steps are treated as
/// clock readings that arrived out of order.
const REORDERED_SECS: u64 = 60;

/// A bucket's capacity and refill rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub burst: u32,
    /// The number of seconds needed to refill one token.
    pub every_secs: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket {
    rate: Rate,
    /// The number of tokens spent. It exceeds `burst` if the bucket is overdrawn.
    spent: u64,
    filled_at_secs: u64,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(rate: Rate, now_secs: u64) -> Self {
        Self { rate, spent: 0, filled_at_secs: now_secs }
    }

    /// Returns whether a token is available.
    pub fn has_tokens(&mut self, now_secs: u64) -> bool {
        self.fill(now_secs);
        self.spent < u64::from(self.rate.burst)
    }

    /// Returns the number of available tokens.
    pub fn available(mut self, now_secs: u64) -> u64 {
        self.fill(now_secs);
        u64::from(self.rate.burst).saturating_sub(self.spent)
    }

    /// Refunds a token that was taken in advance but not needed.
    pub fn refund(&mut self) {
        self.spent = self.spent.saturating_sub(1);
    }

    pub fn is_full(&mut self, now_secs: u64) -> bool {
        self.fill(now_secs);
        self.spent == 0
    }

    /// Takes tokens, overdrawing the bucket if necessary.
    pub fn take(&mut self, count: usize) {
        self.spent = self.spent.saturating_add(saturate::<u64>(count));
    }

    fn fill(&mut self, now_secs: u64) {
        // Threads read the clock before they lock the bucket, so times can arrive out of order.
        // Rewinding to such a time would count the same second twice.
        if (now_secs..now_secs.saturating_add(REORDERED_SECS)).contains(&self.filled_at_secs) {
            return;
        }
        let passed_secs = now_secs.saturating_sub(self.filled_at_secs);
        let gained = passed_secs.checked_div(self.rate.every_secs).unwrap_or(u64::MAX);
        self.spent = self.spent.saturating_sub(gained);
        // If the clock was set back, refill from the new time.
        let counted_secs = gained.saturating_mul(self.rate.every_secs);
        self.filled_at_secs = self.filled_at_secs.saturating_add(counted_secs).min(now_secs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_order_times_add_no_tokens() {
        let mut bucket = TokenBucket::new(Rate { burst: 1, every_secs: 1 }, 100);
        let granted = [100, 101, 100, 101, 100, 101].into_iter().filter(|now_secs| {
            let has_tokens = bucket.has_tokens(*now_secs);
            bucket.take(usize::from(has_tokens));
            has_tokens
        });
        assert_eq!(granted.count(), 2);
    }

    #[test]
    fn bucket_allows_bursts_and_refills_after_being_overdrawn() {
        let mut bucket = TokenBucket::new(Rate { burst: 3, every_secs: 10 }, 100);
        let mut drain = |now_secs| {
            let granted = (0..10).take_while(|_| {
                let has_tokens = bucket.has_tokens(now_secs);
                bucket.take(usize::from(has_tokens));
                has_tokens
            });
            granted.count()
        };
        for (now_secs, expected) in [(100, 3), (109, 0), (110, 1), (125, 1), (130, 1), (999, 3)] {
            assert_eq!(drain(now_secs), expected, "at {now_secs}");
        }
        bucket.take(2);
        for (now_secs, has_tokens, is_full) in
            [(1_019, false, false), (1_020, true, false), (1_040, true, true), (5, true, true)]
        {
            assert_eq!(bucket.has_tokens(now_secs), has_tokens, "at {now_secs}");
            assert_eq!(bucket.is_full(now_secs), is_full, "at {now_secs}");
        }
        bucket.take(3);
        assert!(!bucket.has_tokens(14) && bucket.has_tokens(15), "the clock was set back to 5");
    }
}
