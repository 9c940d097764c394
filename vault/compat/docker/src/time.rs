//! Go-compatible time formatting and parsing.

use coffer_core::time::Timestamp;

use crate::http_error::HttpError;

fn timestamp(nanos: i64) -> Timestamp {
    Timestamp::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

/// Formats a time as Go's `RFC3339Nano`, without trailing zeros.
pub(crate) fn rfc3339(nanos: i64) -> String {
    timestamp(nanos).short()
}

/// Formats a time with all nine fractional digits, as used at the start of log lines.
pub(crate) fn rfc3339_fixed_width(nanos: i64) -> String {
    timestamp(nanos).to_string()
}

/// Parses a time in a query: Unix seconds with an optional fraction.
pub(crate) fn parse(text: &str) -> Result<Option<i64>, HttpError> {
    if text.is_empty() {
        return Ok(None);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let nanos = seconds.parse::<i64>().ok().zip(digits.parse::<i64>().ok());
    match nanos {
        // Saturate, because clients use a far-future time to mean "no limit".
        Some((seconds, nanos)) => {
            Ok(Some(seconds.saturating_mul(1_000_000_000).saturating_add(nanos)))
        }
        None => Err(HttpError::bad_request(format!(
            "invalid time '{text}': expected seconds since 1970"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_times_omit_trailing_zeros() {
        for (nanos, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_763_670_672_518_797_996, "2025-11-20T20:31:12.518797996Z"),
            (1_763_670_672_500_000_000, "2025-11-20T20:31:12.5Z"),
            (1_763_670_600_000_000_000, "2025-11-20T20:30:00Z"),
        ] {
            assert_eq!(rfc3339(nanos), text);
        }
    }

    #[test]
    fn times_parse_as_fractional_seconds() {
        assert_eq!(parse("12.5"), Ok(Some(12_500_000_000)));
        assert_eq!(parse("12.000000001"), Ok(Some(12_000_000_001)));
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse("9999999999"), Ok(Some(i64::MAX)));
        assert!(parse("yesterday").is_err() && parse("99999999999999999999").is_err());
    }
}
