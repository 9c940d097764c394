//! Parsing of Docker-style durations, such as `1m30s`.

use super::ParseArgError;

/// Parses `1m30s`, `500ms` or `0` into nanoseconds.
pub(crate) fn parse(text: &str) -> Result<u64, ParseArgError> {
    coffer_core::time::parse_duration(text).ok_or(ParseArgError::Duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_with_units() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("0s", Ok(0)),
            ("500ms", Ok(500_000_000)),
            ("10s", Ok(10_000_000_000)),
            ("1m30s", Ok(90_000_000_000)),
            ("2h", Ok(7_200_000_000_000)),
            ("1d", Ok(86_400_000_000_000)),
            ("5us3ns", Ok(5_003)),
            ("10", Err(ParseArgError::Duration)),
            ("s", Err(ParseArgError::Duration)),
            ("1x", Err(ParseArgError::Duration)),
            ("-1s", Err(ParseArgError::Duration)),
            ("", Err(ParseArgError::Duration)),
            ("99999999999d", Err(ParseArgError::Duration)),
        ] {
            assert_eq!(parse(text), expected, "{text:?}");
        }
    }
}
