//! Times and durations in Go's formats.

use coffer_core::time::parse_duration_secs;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The longest duration that Go can represent.
const SECS_MAX: u64 = i64::MAX.unsigned_abs() / 1_000_000_000;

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
    let secs = match text {
        "" => 0,
        _ if text.chars().all(|c| c.is_ascii_digit() || c == '.') => {
            parse_duration_secs(&format!("{text}s"))?
        }
        _ => parse_duration_secs(text)?,
    };
    (secs <= SECS_MAX).then_some(secs)
}
