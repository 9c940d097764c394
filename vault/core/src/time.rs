//! A moment, as the leader stamped it. Nothing here knows what time it is.

use std::fmt;

/// Nanoseconds since 1970 in UTC. Good until the year 2554.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The moment `ns` nanoseconds after the start of 1970.
    pub const fn from_nanos(ns: u64) -> Self {
        Self(ns)
    }

    /// Takes `2026-11-20T20:31:12Z`, or a day alone for its beginning. Years end before nanoseconds leave an `i64`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('Z').unwrap_or(text);
        let (date, time) = text.split_once('T').unwrap_or((text, "00:00:00"));
        let ([year, month, day], [hour, minute, second]) =
            (numbers(date, '-')?, numbers(time, ':')?);
        if !(1970..2262).contains(&year) || hour >= 24 || minute >= 60 || second >= 60 {
            return None;
        }
        let parts = [(days(year, month, day)?, 86_400), (hour, 3_600), (minute, 60), (second, 1)];
        let secs: u64 = parts.into_iter().map(|(count, secs)| count.saturating_mul(secs)).sum();
        let at = Self(secs.saturating_mul(1_000_000_000));
        // There is no 30 February.
        let civil = Civil::from(at);
        ((civil.year, civil.month, civil.day) == (year, month, day)).then_some(at)
    }

    /// Nanoseconds since the start of 1970.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// Whole seconds since the start of 1970.
    pub const fn secs(self) -> u64 {
        self.0 / 1_000_000_000
    }

    /// RFC 3339 with no more digits than are needed, as Go writes it: `2026-11-20T20:31:12.5Z`.
    pub fn short(self) -> String {
        let text = self.to_string();
        let (whole, digits) = text.trim_end_matches('Z').split_once('.').unwrap_or((&text, ""));
        match digits.trim_end_matches('0') {
            "" => format!("{whole}Z"),
            digits => format!("{whole}.{digits}Z"),
        }
    }

    /// RFC 3339 to the second, for people: `2026-11-20T20:31:12Z`.
    pub fn to_second(self) -> String {
        Self(self.secs().saturating_mul(1_000_000_000)).short()
    }

    /// This moment plus `ns` nanoseconds, or the last moment that there is.
    #[must_use]
    pub const fn plus(self, ns: u64) -> Self {
        Self(self.0.saturating_add(ns))
    }
}

/// A time as it is typed behind `--for`, in the largest unit that says it exactly: `90m`.
pub fn lifetime(secs: u64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (size, unit) =
        units.into_iter().find(|(size, _)| secs.is_multiple_of(*size)).unwrap_or((1, 's'));
    format!("{}{unit}", secs.checked_div(size).unwrap_or_default())
}

fn numbers(text: &str, between: char) -> Option<[u64; 3]> {
    let number = |part: &str| {
        let is_number = part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit());
        part.parse().ok().filter(|_| is_number)
    };
    text.split(between).map(number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Days since 1970, counted in years that begin in March, so that leap days come last.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "each has four digits at most, and the year is 1970 or later"
)]
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year / 4 - year / 100 + year / 400;
    (year * 365 + leap_days + (153 * month + 2) / 5 + day).checked_sub(719_469)
}

/// A moment by the calendar, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Civil {
    pub year: u64,
    pub month: u64,
    pub day: u64,
    pub second_of_day: u64,
    pub nanos: u64,
}

impl From<Timestamp> for Civil {
    /// Counts days in eras of 400 years that begin on the first of March, where leap days come last.
    fn from(at: Timestamp) -> Self {
        const ERA: u64 = 146_097;
        let days = (at.secs() / 86_400).saturating_add(719_468);
        let (era, day) = (days / ERA, days % ERA);
        let leaps = (day / 1_460).saturating_sub(day / 36_524).saturating_add(day / 146_096);
        let year = day.saturating_sub(leaps) / 365;
        let before = year.saturating_mul(365).saturating_add(year / 4).saturating_sub(year / 100);
        let day = day.saturating_sub(before);
        let month = day.saturating_mul(5).saturating_add(2) / 153;
        let first = month.saturating_mul(153).saturating_add(2) / 5;
        // January and February are the last months of such a year.
        let is_late = month >= 10;
        let year = era.saturating_mul(400).saturating_add(year).saturating_add(is_late.into());
        Self {
            year,
            month: if is_late { month.saturating_sub(9) } else { month.saturating_add(3) },
            day: day.saturating_sub(first).saturating_add(1),
            second_of_day: at.secs() % 86_400,
            nanos: at.nanos() % 1_000_000_000,
        }
    }
}

/// As in RFC 3339, with all nine digits, so that texts sort as moments do.
impl fmt::Display for Timestamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Civil { year, month, day, second_of_day, nanos } = Civil::from(*self);
        let (hour, minute, second) =
            (second_of_day / 3_600, second_of_day / 60 % 60, second_of_day % 60);
        write!(out, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanos:09}Z")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_written_as_a_date_of_its_calendar() {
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
    fn a_moment_is_counted_in_nanoseconds_and_in_whole_seconds() {
        for (ns, secs) in [(0, 0), (999_999_999, 0), (1_000_000_000, 1), (2_500_000_000, 2)] {
            let moment = Timestamp::from_nanos(ns);
            assert_eq!((moment.nanos(), moment.secs()), (ns, secs));
        }
        assert_eq!(Timestamp::from_nanos(5).plus(7), Timestamp::from_nanos(12));
        assert_eq!(Timestamp::from_nanos(u64::MAX).plus(1), Timestamp::from_nanos(u64::MAX));
    }
}
