//! The offsets between managers' clocks, as `coffer status` reports them.

use std::collections::BTreeMap;

/// The offset of another clock from this one. It is positive if the other clock is ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    pub ahead_ns: i64,
    /// The uncertainty, which is half the round-trip time.
    pub within_ns: u64,
}

impl ClockOffset {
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
    let mut sorted: Vec<i64> = measured.values().map(|offset| offset.ahead_ns).collect();
    sorted.sort_unstable();
    let middle = sorted.len().div_euclid(2);
    let reference =
        if sorted.len() < 3 { 0 } else { sorted.get(middle).copied().unwrap_or_default() };
    let shifted = measured.iter().map(|(key, offset)| {
        let ahead_ns = offset.ahead_ns.saturating_sub(reference);
        (key.clone(), ClockOffset { ahead_ns, ..*offset })
    });
    shifted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_is_truncated_to_milliseconds() {
        for (ahead_ns, ahead_ms) in [(0, 0), (2_999_999, 2), (-2_999_999, -2), (3_000_000, 3)] {
            assert_eq!(ClockOffset { ahead_ns, within_ns: 0 }.ahead_ms(), ahead_ms, "{ahead_ns}");
        }
    }

    #[test]
    fn outlier_clock_is_identified_even_if_local() {
        let relative_secs = |rows: &[(u8, i64)]| {
            let to_offset = |(key, secs): &(u8, i64)| {
                (*key, ClockOffset { ahead_ns: *secs * 1_000_000_000, within_ns: 7 })
            };
            let shifted = relative_to_median(&rows.iter().map(to_offset).collect());
            let to_secs = |(key, offset): (u8, ClockOffset)| (key, offset.ahead_ns / 1_000_000_000);
            shifted.into_iter().map(to_secs).collect::<Vec<_>>()
        };
        assert_eq!(relative_secs(&[(0, 0), (1, 20), (2, 20)]), [(0, -20), (1, 0), (2, 0)]);
        assert_eq!(relative_secs(&[(0, 0), (1, 0), (2, -9)]), [(0, 0), (1, 0), (2, -9)]);
        assert_eq!(relative_secs(&[(0, 0), (1, 20)]), [(0, 0), (1, 20)]);
        assert_eq!(relative_secs(&[]), []);
    }
}
