//! Times and durations in Go's formats.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const SECOND_NANOS: u128 = 1_000_000_000;

/// Formats nanoseconds since the Unix epoch as RFC 3339, or 0 as an empty string.
pub(crate) fn timestamp(nanos: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos.into()).ok().filter(|_| nanos != 0);
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// Formats a duration such as `1h30m0s`.
pub(crate) fn duration(secs: u64) -> String {
    match (secs / 3_600, secs / 60 % 60, secs % 60) {
        (0, 0, secs) => format!("{secs}s"),
        (0, minutes, secs) => format!("{minutes}m{secs}s"),
        (hours, minutes, secs) => format!("{hours}h{minutes}m{secs}s"),
    }
}

/// Parses a number of seconds or a duration such as `1.5h` or `1h30m`, of at most 292 years.
///
/// The result is rounded up, because 0 often means "no limit".
pub(crate) fn parse_secs(text: &str) -> Option<u64> {
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut nanos) = (text, 0_u128);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|it| !is_numeric(it)).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_nanos = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND_NANOS,
            "" if number == text => SECOND_NANOS,
            "m" => 60 * SECOND_NANOS,
            "h" => 3_600 * SECOND_NANOS,
            "d" => 86_400 * SECOND_NANOS,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = [whole, fraction].concat().parse().ok()?;
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        nanos = nanos.checked_add(digits.checked_mul(unit_nanos)?.div_ceil(scale))?;
        rest = tail;
    }
    let secs = nanos.div_ceil(SECOND_NANOS);
    i64::try_from(secs.checked_mul(SECOND_NANOS)?).ok().and_then(|_| secs.try_into().ok())
}
