//! Distinguishes a cluster that was restored from a backup or forcibly recovered from its
//! predecessor.

use crate::number::saturate;

/// Returns the next recovery epoch. Every call between managers includes the epoch, so managers
/// from before the recovery are rejected. It is based on the time, so that two recoveries of one
/// cluster get different epochs, even from the same backup.
pub fn next_epoch(before: u32, now_secs: u64) -> u32 {
    let by_time = saturate::<u32>(now_secs);
    before.saturating_add(1).max(by_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_increases_regardless_of_the_clock() {
        for (before, now_secs, expected) in [
            (1, 0, 2),
            (1, 1_800_000_000, 1_800_000_000),
            (1_800_000_000, 1_700_000_000, 1_800_000_001),
            (1_800_000_000, 1_800_000_000, 1_800_000_001),
            (7, u64::MAX, u32::MAX),
        ] {
            assert_eq!(next_epoch(before, now_secs), expected, "{before} at {now_secs}");
        }
    }
}
