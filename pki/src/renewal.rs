//! Schedules the renewal of node certificates.

use crate::identity::Claim;
use crate::number::saturate;

/// Returns a renewal time between 50% and 80% of the way from issuance to expiry. The random `draw`
/// picks the point, so that nodes that joined together do not all renew together. The backdated
/// part of the validity period does not count, because short-lived certificates would otherwise be
/// due immediately.
pub fn renew_at(issued_secs: u64, not_after_secs: u64, draw: u32) -> u64 {
    let lifetime = u128::from(not_after_secs.saturating_sub(issued_secs));
    // The fraction of the lifetime to wait, in tenths (5 to 8) and scaled by 2^32. It is below
    // 2^35, so nothing overflows.
    let tenths = (5_u128 << 32).saturating_add(u128::from(draw).saturating_mul(3));
    let delay_secs = lifetime.saturating_mul(tenths).wrapping_shr(32).wrapping_div(10);
    issued_secs.saturating_add(saturate(delay_secs))
}

/// Returns the renewal time for a node certificate. One that is not valid yet is due at once,
/// because it was issued by a clock that has since been set back.
pub fn due_secs(claim: &Claim, draw: u32, now_secs: u64) -> u64 {
    if now_secs < claim.not_before_secs {
        return now_secs;
    }
    renew_at(claim.issued_secs().min(claim.not_after_secs), claim.not_after_secs, draw)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::Role;
    use crate::public::KeyDigest;

    #[test]
    fn renewal_time_excludes_backdating() {
        for (not_before_secs, not_after_secs, expected) in
            [(0, 4_600, 4_100), (5_000, 9_600, 9_100), (0, 1_000, 1_000)]
        {
            let cluster = "c".to_owned();
            let node = "n".to_owned();
            let role = Role::Worker;
            let key = KeyDigest::from_bytes([1; 32]);
            let claim = Claim { cluster, node, role, key, not_before_secs, not_after_secs };
            assert_eq!(
                due_secs(&claim, 0, not_before_secs),
                expected,
                "{not_before_secs} {not_after_secs}"
            );
        }
    }

    #[test]
    fn certificate_that_is_not_valid_yet_is_due_at_once() {
        let claim = Claim {
            cluster: "c".to_owned(),
            node: "n".to_owned(),
            role: Role::Worker,
            key: KeyDigest::from_bytes([1; 32]),
            not_before_secs: 5_000,
            not_after_secs: 9_600,
        };
        assert_eq!(due_secs(&claim, 0, 4_999), 4_999);
    }

    #[test]
    fn renewal_is_at_50_to_80_percent_of_lifetime() {
        for (issued, end, draw, expected) in [
            (0, 1_000, 0, 500),
            (0, 1_000, u32::MAX, 799),
            (0, 1_000, u32::MAX / 2, 649),
            (1_000, 4_600, 0, 2_800),
            (1_000, 4_600, u32::MAX, 3_879),
            (7, 7, u32::MAX, 7),
            (9, 7, u32::MAX, 9),
            (0, u64::MAX, 0, u64::MAX / 2),
            (u64::MAX, u64::MAX, u32::MAX, u64::MAX),
        ] {
            assert_eq!(renew_at(issued, end, draw), expected, "{issued} {end} {draw}");
        }
    }

    // Covers case C69 in docs/attacks.md.
    #[test]
    fn renewals_are_spread_evenly() {
        let mut counts = [0_u32; 30];
        for step in 0..30_000_u32 {
            let renewal_secs = renew_at(0, 1_000_000, step * (u32::MAX / 30_000));
            counts[usize::try_from((renewal_secs - 500_000) / 10_000).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| (990..=1_010).contains(count)), "{counts:?}");
    }
}
