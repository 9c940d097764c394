//! Formats times, ages and OS errors the way `docker` does.

use coffer_core::time::Timestamp;
pub(crate) use coffer_shared::wording::os_error;

pub(crate) const NS_PER_SEC: i64 = 1_000_000_000;
const DAYS_PER_WEEK: u64 = 7;
const DAYS_PER_MONTH: u64 = 30;
const DAYS_PER_YEAR: u64 = 365;

/// Converts nanoseconds to whole seconds. A negative value becomes 0.
pub(crate) fn whole_secs(ns: i64) -> u64 {
    u64::try_from(ns / NS_PER_SEC).unwrap_or(0)
}

/// Formats an approximate duration, such as `About a minute` or `3 days`.
pub(crate) fn duration(ns: i64) -> String {
    let secs = whole_secs(ns);
    let minutes = secs / 60;
    // Hours are rounded; all other units are truncated.
    let hours = (secs + 1_800) / 3_600;
    let days = hours / 24;
    match (secs, minutes, hours) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (2..60, ..) => format!("{secs} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, 2..60, _) => format!("{minutes} minutes"),
        (_, _, 1) => "About an hour".to_owned(),
        (_, _, 2..48) => format!("{hours} hours"),
        _ if days < 2 * DAYS_PER_WEEK => format!("{days} days"),
        _ if days < 2 * DAYS_PER_MONTH => format!("{} weeks", days / DAYS_PER_WEEK),
        _ if days < 2 * DAYS_PER_YEAR => format!("{} months", days / DAYS_PER_MONTH),
        _ => format!("{} years", secs / 3_600 / 24 / DAYS_PER_YEAR),
    }
}

/// Formats an age, such as `16 seconds ago`.
pub(crate) fn age(now_ns: i64, time_ns: i64) -> String {
    format!("{} ago", duration(now_ns.saturating_sub(time_ns)))
}

fn timestamp(ns: i64) -> Timestamp {
    Timestamp::from_nanos(u64::try_from(ns).unwrap_or(0))
}

/// Formats a UTC time as RFC 3339 with up to nine fractional digits:
/// `2026-11-20T20:31:12.518797996Z`.
pub(crate) fn rfc3339(ns: i64) -> String {
    timestamp(ns).short()
}

/// Formats a time in whole seconds, as used for expiry times: `2026-11-20T20:31:12Z`.
pub(crate) fn rfc3339_seconds(ns: i64) -> String {
    timestamp(ns).to_second()
}

/// Formats a time with exactly nine fractional digits, so that columns line up:
/// `2026-11-20T20:31:12.500000000Z`.
pub(crate) fn rfc3339_fixed(ns: i64) -> String {
    timestamp(ns).to_string()
}

/// Formats a time for `inspect --pretty`: `2026-11-20 20:31:12.518797996 +0000 utc`.
pub(crate) fn pretty_time(ns: i64) -> String {
    rfc3339(ns).replace('T', " ").replace('Z', " +0000 utc")
}

/// Formats object counts, such as `1 secret, 2 configs, 0 services, 3 nodes`. Volumes take the
/// place of services if there are only volumes.
pub(crate) fn object_counts([secrets, configs, volumes, services, nodes]: [u64; 5]) -> String {
    let mut counts = vec![(secrets, "secret"), (configs, "config")];
    counts.extend((volumes > 0).then_some((volumes, "volume")));
    counts.extend((services > 0 || volumes == 0).then_some((services, "service")));
    counts.push((nodes, "node"));
    let count = |(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    counts.into_iter().map(count).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600;
    const DAY: i64 = 24 * HOUR;

    #[test]
    fn durations_round_like_docker() {
        for (secs, expected) in [
            (-5, "Less than a second"),
            (0, "Less than a second"),
            (1, "1 second"),
            (2, "2 seconds"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (119, "About a minute"),
            (120, "2 minutes"),
            (HOUR - 1, "59 minutes"),
            (HOUR, "About an hour"),
            (HOUR + HOUR / 2 - 1, "About an hour"),
            (HOUR + HOUR / 2, "2 hours"),
            (47 * HOUR, "47 hours"),
            (2 * DAY, "2 days"),
            (14 * DAY - HOUR, "13 days"),
            (14 * DAY, "2 weeks"),
            (60 * DAY - HOUR, "8 weeks"),
            (60 * DAY, "2 months"),
            (730 * DAY - HOUR, "24 months"),
            (730 * DAY, "2 years"),
            (3_649 * DAY, "9 years"),
        ] {
            assert_eq!(duration(secs * NS_PER_SEC), expected, "{secs} s");
        }
    }

    #[test]
    fn age_is_never_negative() {
        assert_eq!(age(17 * NS_PER_SEC, NS_PER_SEC), "16 seconds ago");
        assert_eq!(age(0, NS_PER_SEC), "Less than a second ago");
    }

    #[test]
    fn timestamps_are_utc_without_trailing_zeros() {
        for (ns, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            // Times before 1970 are clamped.
            (-1, "1970-01-01T00:00:00Z"),
            (951_782_400 * NS_PER_SEC, "2000-02-29T00:00:00Z"),
            (4_107_542_399 * NS_PER_SEC, "2100-02-28T23:59:59Z"),
            (4_107_542_400 * NS_PER_SEC, "2100-03-01T00:00:00Z"),
            (1_795_206_672_518_797_996, "2026-11-20T20:31:12.518797996Z"),
            (1_795_206_672_500_000_000, "2026-11-20T20:31:12.5Z"),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
        ] {
            assert_eq!(rfc3339(ns), expected, "{ns} ns");
        }
    }

    #[test]
    fn fixed_width_time_has_nine_fractional_digits() {
        for (ns, expected) in [
            (0, "1970-01-01T00:00:00.000000000Z"),
            (1_795_206_672_500_000_000, "2026-11-20T20:31:12.500000000Z"),
            (1_795_206_672_518_797_996, "2026-11-20T20:31:12.518797996Z"),
        ] {
            assert_eq!(rfc3339_fixed(ns), expected, "{ns} ns");
        }
    }

    #[test]
    fn pretty_time_has_space_and_zone() {
        let expected = "2026-11-20 20:31:12.518797996 +0000 utc";
        assert_eq!(pretty_time(1_795_206_672_518_797_996), expected);
    }
}
