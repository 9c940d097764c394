//! Estimates the offsets between managers' clocks from request round trips, and determines which
//! clock is wrong. This module never reads a clock itself.

use std::collections::BTreeMap;

use crate::time::Timestamp;

/// The offset of another clock from this one. It is positive if the other clock is ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    pub ahead_ns: i64,
    /// The uncertainty, which is half the round-trip time.
    pub within_ns: u64,
}

fn signed(ns: u64) -> i64 {
    i64::try_from(ns).unwrap_or(i64::MAX)
}

impl ClockOffset {
    /// Estimates the offset from a request sent at `sent`, whose response arrived `took_ns` later
    /// and reported the time `theirs`.
    pub fn measured(sent: Timestamp, took_ns: u64, theirs: Timestamp) -> Self {
        let within_ns = took_ns.div_ceil(2);
        let here = sent.plus(within_ns);
        let ahead_ns = signed(theirs.nanos()).saturating_sub(signed(here.nanos()));
        Self { ahead_ns, within_ns }
    }

    /// Returns a lower bound on the absolute offset.
    pub fn at_least_ns(self) -> u64 {
        self.ahead_ns.unsigned_abs().saturating_sub(self.within_ns)
    }

    pub fn ahead_ms(self) -> i64 {
        self.ahead_ns.checked_div(1_000_000).unwrap_or_default()
    }
}

/// Converts offsets from the local clock into offsets from the median clock. With only two clocks,
/// neither is more trustworthy, so the offsets are left unchanged.
pub fn relative_to_median<K: Ord + Clone>(
    measured: &BTreeMap<K, ClockOffset>,
) -> BTreeMap<K, ClockOffset> {
    let mut sorted: Vec<i64> = measured.values().map(|one| one.ahead_ns).collect();
    sorted.sort_unstable();
    let middle = sorted.len().div_euclid(2);
    let reference =
        if sorted.len() < 3 { 0 } else { sorted.get(middle).copied().unwrap_or_default() };
    let shifted = measured.iter().map(|(key, one)| {
        let ahead_ns = one.ahead_ns.saturating_sub(reference);
        (key.clone(), ClockOffset { ahead_ns, ..*one })
    });
    shifted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn offset_accounts_for_half_the_round_trip() {
        let sent = Timestamp::from_nanos(100 * SECOND);
        for (took_ns, theirs, ahead_ns, at_least) in [
            (0, 100 * SECOND, 0, 0),
            (2 * SECOND, 101 * SECOND, 0, 0),
            (2 * SECOND, 104 * SECOND, 3_000_000_000, 2 * SECOND),
            (SECOND, 90 * SECOND, -10_500_000_000, 10 * SECOND),
            // An offset that is smaller than the uncertainty proves nothing.
            (10 * SECOND, 107 * SECOND, 2_000_000_000, 0),
        ] {
            let found = ClockOffset::measured(sent, took_ns, Timestamp::from_nanos(theirs));
            assert_eq!(found.ahead_ns, ahead_ns, "{took_ns} {theirs}");
            assert_eq!(found.at_least_ns(), at_least, "{took_ns} {theirs}");
        }
        let far = ClockOffset::measured(sent, 0, Timestamp::from_nanos(u64::MAX));
        assert!(far.ahead_ns > 0, "an extreme offset must not wrap around");
    }

    #[test]
    fn offset_is_truncated_to_milliseconds() {
        for (ahead_ns, ahead_ms) in [(0, 0), (2_999_999, 2), (-2_999_999, -2), (3_000_000, 3)] {
            assert_eq!(ClockOffset { ahead_ns, within_ns: 0 }.ahead_ms(), ahead_ms, "{ahead_ns}");
        }
    }

    #[test]
    fn outlier_clock_is_identified_even_if_local() {
        let against = |rows: &[(u8, i64)]| {
            let one = |(key, secs): &(u8, i64)| {
                (*key, ClockOffset { ahead_ns: *secs * 1_000_000_000, within_ns: 7 })
            };
            let shifted = relative_to_median(&rows.iter().map(one).collect());
            let secs = |(key, one): (u8, ClockOffset)| (key, one.ahead_ns / 1_000_000_000);
            shifted.into_iter().map(secs).collect::<Vec<_>>()
        };
        assert_eq!(against(&[(0, 0), (1, 20), (2, 20)]), [(0, -20), (1, 0), (2, 0)]);
        assert_eq!(against(&[(0, 0), (1, 0), (2, -9)]), [(0, 0), (1, 0), (2, -9)]);
        assert_eq!(against(&[(0, 0), (1, 20)]), [(0, 0), (1, 20)]);
        assert_eq!(against(&[]), []);
    }
}
