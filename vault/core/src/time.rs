//! Timestamps assigned by the leader. This module never reads the clock.

use std::fmt;

use time::{Date, Month, OffsetDateTime};

use crate::number::saturate;

/// Nanoseconds since the Unix epoch. The range extends to the year 2554.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Creates a timestamp from nanoseconds since the Unix epoch.
    pub const fn from_nanos(ns: u64) -> Self {
        Self(ns)
    }

    /// Creates a timestamp from seconds since the Unix epoch, saturating on overflow.
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000_000))
    }

    /// Parses a time such as `2026-11-20T20:31:12Z`, or a bare date, which means midnight. Years
    /// whose nanoseconds could overflow an `i64` are rejected.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('Z').unwrap_or(text);
        let (date, time) = text.split_once('T').unwrap_or((text, "00:00:00"));
        let [year, month, day] = parse_three_numbers(date, '-')?;
        let [hour, minute, second] = parse_three_numbers(time, ':')?;
        let to_u8 = |number: u16| u8::try_from(number).ok();
        let month = Month::try_from(to_u8(month)?).ok()?;
        let date = Date::from_calendar_date(year.into(), month, to_u8(day)?).ok()?;
        let datetime =
            date.with_hms(to_u8(hour)?, to_u8(minute)?, to_u8(second)?).ok()?.assume_utc();
        datetime.unix_timestamp_nanos().try_into().ok().filter(|_| year < 2262).map(Self)
    }

    /// Returns the nanoseconds since the Unix epoch.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// Returns the whole seconds since the Unix epoch.
    pub const fn secs(self) -> u64 {
        self.0 / 1_000_000_000
    }

    /// Formats the time as RFC 3339 without trailing zeros, as Go does: `2026-11-20T20:31:12.5Z`.
    pub fn short(self) -> String {
        let text = self.to_string();
        let (whole, digits) = text.trim_end_matches('Z').split_once('.').unwrap_or((&text, ""));
        match digits.trim_end_matches('0') {
            "" => format!("{whole}Z"),
            digits => format!("{whole}.{digits}Z"),
        }
    }

    /// Formats the time as RFC 3339 with whole seconds, for display: `2026-11-20T20:31:12Z`.
    pub fn to_second(self) -> String {
        Self::from_secs(self.secs()).short()
    }

    /// Adds `ns` nanoseconds, saturating on overflow.
    #[must_use]
    pub const fn plus(self, ns: u64) -> Self {
        Self(self.0.saturating_add(ns))
    }

    #[must_use]
    pub const fn plus_secs(self, secs: u64) -> Self {
        self.plus(Self::from_secs(secs).0)
    }

    /// Subtracts `ns` nanoseconds, saturating at the Unix epoch.
    #[must_use]
    pub const fn minus(self, ns: u64) -> Self {
        Self(self.0.saturating_sub(ns))
    }

    /// Returns the nanoseconds since `earlier`, or 0 if that is later.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Like `since`, but negative if `other` is later.
    pub fn signed_since(self, other: Self) -> i64 {
        let distance = saturate::<i64>(self.distance(other));
        if self < other { distance.saturating_neg() } else { distance }
    }

    /// Returns the nanoseconds between two times, in either order.
    pub const fn distance(self, other: Self) -> u64 {
        self.0.abs_diff(other.0)
    }
}

/// Formats a duration in `--for` syntax, using the largest unit that is exact, such as `90m`.
pub fn format_duration(secs: u64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (size, unit) =
        units.into_iter().find(|(size, _)| secs.is_multiple_of(*size)).unwrap_or((1, 's'));
    format!("{}{unit}", secs.checked_div(size).unwrap_or_default())
}

/// Parses a duration such as `90m`, `1h30m`, `1.5h` or `0` into nanoseconds, rounding up. The
/// syntax is Go's, without a sign, and with `d` for days. Returns `None` if the text is invalid, or
/// the result does not fit.
pub fn parse_duration(text: &str) -> Option<u64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    // Only zero may lack a unit.
    let mut rest = if text == "0" { "0s" } else { text };
    let mut total_ns = 0_u64;

    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, next_parts) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_ns: u128 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" => 1_000, // the micro sign
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "d" => 86_400_000_000_000,
            _ => return None,
        };

        // Use integers to stay exact: `1.25` is 125 divided by 100.
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = [whole, fraction].concat().parse().ok()?;
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let part_ns = digits.checked_mul(unit_ns)?.div_ceil(scale);
        total_ns = total_ns.checked_add(part_ns.try_into().ok()?)?;

        rest = next_parts;
        if rest.is_empty() {
            return Some(total_ns);
        }
    }
}

/// Like `parse_duration`, in seconds. It rounds up, because 0 often means "no limit".
pub fn parse_duration_secs(text: &str) -> Option<u64> {
    parse_duration(text).map(|ns| ns.div_ceil(1_000_000_000))
}

/// Formats a duration in the largest unit that fits into it at least twice: `90 minutes`, `3 days`.
pub fn format_approximate_duration(secs: u64) -> String {
    match secs {
        1 => "1 second".to_owned(),
        0..120 => format!("{secs} seconds"),
        120..7_200 => format!("{} minutes", secs / 60),
        7_200..172_800 => format!("{} hours", secs / 3_600),
        172_800.. => format!("{} days", secs / 86_400),
    }
}

fn parse_three_numbers(text: &str, separator: char) -> Option<[u16; 3]> {
    let number = |part: &str| {
        let is_number = part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit());
        part.parse().ok().filter(|_| is_number)
    };
    text.split(separator).map(number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Formats as RFC 3339 with all nine fractional digits, so that the strings sort chronologically.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let datetime = OffsetDateTime::from_unix_timestamp_nanos(self.0.into());
        let datetime = datetime.expect("every timestamp is before the year 9999");
        let (year, month, day) = datetime.to_calendar_date();
        let (hour, minute, second, nanos) = datetime.to_hms_nano();
        let month = u8::from(month);
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanos:09}Z")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_combine_units_and_fractions() {
        for (text, expected_ns) in [
            ("0", 0),
            ("1h30m", 5_400_000_000_000),
            ("1.5h", 5_400_000_000_000),
            ("1d", 86_400_000_000_000),
            ("5us3ns", 5_003),
            ("0.1ns", 1),
        ] {
            assert_eq!(parse_duration(text), Some(expected_ns), "{text}");
        }
        for text in ["", "5", "1h30", "s", ".s", "-1s", "+1s", "1e3s", "1.2.3s", "99999999999d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
        assert_eq!(parse_duration_secs("1ms"), Some(1));
    }

    #[test]
    fn timestamp_is_displayed_as_rfc_3339() {
        for (secs, expected) in [
            (0, "1970-01-01T00:00:00.000000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000000Z"),
            (951_868_799, "2000-02-29T23:59:59.000000000Z"),
            (951_868_800, "2000-03-01T00:00:00.000000000Z"),
            (1_798_761_599, "2026-12-31T23:59:59.000000000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000000000Z"),
        ] {
            assert_eq!(Timestamp::from_nanos(secs * 1_000_000_000).to_string(), expected);
        }
        assert!(Timestamp::from_nanos(7).to_string().ends_with(".000000007Z"));
    }

    #[test]
    fn timestamp_converts_units_and_saturates() {
        for (ns, secs) in [(0, 0), (999_999_999, 0), (1_000_000_000, 1), (2_500_000_000, 2)] {
            let timestamp = Timestamp::from_nanos(ns);
            assert_eq!((timestamp.nanos(), timestamp.secs()), (ns, secs));
        }
        assert_eq!(Timestamp::from_nanos(5).plus(7), Timestamp::from_nanos(12));
        assert_eq!(Timestamp::from_nanos(u64::MAX).plus(1), Timestamp::from_nanos(u64::MAX));
    }
}
