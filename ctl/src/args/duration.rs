//! Parsing of Docker-style durations, such as `1m30s`.

use super::ParseArgError;

/// Units and their lengths in nanoseconds. Longer names come first so that `ms` is not parsed as
/// minutes.
const UNITS: [(&str, u64); 7] = [
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Parses `1m30s`, `500ms` or `0` into nanoseconds.
pub(crate) fn parse(text: &str) -> Result<u64, ParseArgError> {
    if text == "0" {
        return Ok(0);
    }
    let (mut rest, mut total) = (text, 0_u64);
    while !rest.is_empty() {
        let end =
            rest.find(|letter: char| !letter.is_ascii_digit()).ok_or(ParseArgError::Duration)?;
        let (digits, behind) = rest.split_at(end);
        let number: u64 = digits.parse().map_err(|_| ParseArgError::Duration)?;
        let unit = UNITS.iter().find_map(|(name, ns)| Some((behind.strip_prefix(name)?, ns)));
        let (behind, ns) = unit.ok_or(ParseArgError::Duration)?;
        total = number
            .checked_mul(*ns)
            .and_then(|part| total.checked_add(part))
            .ok_or(ParseArgError::Duration)?;
        rest = behind;
    }
    if text.is_empty() { Err(ParseArgError::Duration) } else { Ok(total) }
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
