//! Parsing of `--since` values, which are UTC timestamps or relative times.

use coffer_core::time::Timestamp;

use super::{ParseArgError, duration};

/// An absolute or relative point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// Nanoseconds since 1970.
    At(i64),
    /// Nanoseconds before now.
    Ago(i64),
}

impl Moment {
    /// Converts this time to Unix nanoseconds.
    pub(crate) fn resolve(self, now_ns: i64) -> i64 {
        match self {
            Self::At(ns) => ns,
            Self::Ago(ns) => now_ns.saturating_sub(ns),
        }
    }
}

/// Parses `42m`, `2026-01-02T15:04:05Z` or a bare date.
pub(super) fn parse(text: &str) -> Result<Moment, ParseArgError> {
    if let Ok(ns) = duration::parse(text) {
        return i64::try_from(ns).map(Moment::Ago).map_err(|_| ParseArgError::Moment);
    }
    let ns = Timestamp::parse(text).and_then(|timestamp| i64::try_from(timestamp.nanos()).ok());
    ns.map(Moment::At).ok_or(ParseArgError::Moment)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::human;

    #[test]
    fn parses_timestamps_and_relative_times() {
        for text in ["1970-01-01T00:00:00Z", "2000-02-29T23:59:59Z", "2026-11-20T20:31:12Z"] {
            let Ok(Moment::At(ns)) = parse(text) else { panic!("{text}") };
            assert_eq!(human::rfc3339(ns), text);
        }
        assert_eq!(parse("1970-01-02"), Ok(Moment::At(86_400_000_000_000)));
        assert_eq!(parse("2m"), Ok(Moment::Ago(120_000_000_000)));
        assert_eq!(Moment::Ago(3).resolve(10), 7);
        for text in [
            "",
            "2026",
            "2026-13-01",
            "2026-02-30",
            "2026-01-01T25:00:00",
            "2026-01-+1",
            "yesterday",
        ] {
            assert_eq!(parse(text), Err(ParseArgError::Moment), "{text}");
        }
    }
}
