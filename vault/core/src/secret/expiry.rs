//! Expiry dates and maximum ages. They only cause warnings: an expired value is still delivered.

use std::collections::BTreeMap;
use std::fmt;

use super::Secret;
use super::fields::Form;
use crate::number::saturate;
use crate::time::{Timestamp, format_duration, parse_duration_secs};

/// How early a warning starts by default. Two weeks leave time to get a key from a vendor.
const WARN_SECS_DEFAULT: u32 = 14 * 86_400;
const NS_PER_SEC: u64 = 1_000_000_000;
/// The estimated size of the settings and of the secret's entry in the index.
const SETTINGS_BYTES: u64 = 300;
const DATE_BYTES: u64 = 24;
/// The most memory that setting an expiry can add, which includes a new `Lifecycle`.
const GROWTH_BYTES: u64 = 200 + SETTINGS_BYTES + DATE_BYTES;

/// A secret's expiry settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The expiry dates by version. A date describes one value, so a rollback restores it. It is
    /// zero for a certificate that should never expire.
    pub dates: BTreeMap<u32, Timestamp>,
    /// How long after its creation each version expires, or 0 for never.
    pub max_age_secs: u32,
    /// How long before the expiry the warning starts, or 0 for the default.
    pub warn_secs: u32,
}

impl Expiry {
    pub const NONE: Self = Self { dates: BTreeMap::new(), max_age_secs: 0, warn_secs: 0 };

    /// Returns how early the warning starts. By default, a new version clears the warning no matter
    /// how short the maximum age is.
    fn lead_secs(&self) -> u32 {
        match (self.warn_secs, self.max_age_secs) {
            (0, 0) => WARN_SECS_DEFAULT,
            (0, age) => WARN_SECS_DEFAULT.min(age / 4),
            (chosen, _) => chosen,
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let dates = saturate::<u64>(self.dates.len()).saturating_mul(DATE_BYTES);
        if *self == Self::NONE { 0 } else { dates.saturating_add(SETTINGS_BYTES) }
    }
}

/// A change to the expiry settings. `None` keeps a setting, and zero clears it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryChange {
    pub date: Option<Timestamp>,
    pub max_age_secs: Option<u32>,
    pub warn_secs: Option<u32>,
}

impl ExpiryChange {
    /// Creates a change that keeps everything but the date.
    pub fn of_date(date: Option<Timestamp>) -> Self {
        Self { date, ..Self::default() }
    }

    /// Returns the change, unless it keeps every setting.
    pub fn non_empty(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    /// Returns an upper bound on the memory that the change adds.
    pub(crate) fn memory_bytes(self) -> u64 {
        let sets_any = self.date.is_some_and(|date| date.nanos() > 0)
            || self.max_age_secs.max(self.warn_secs).is_some_and(|secs| secs > 0);
        if sets_any { GROWTH_BYTES } else { 0 }
    }
}

/// Describes the change for the audit log.
impl fmt::Display for ExpiryChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = self.date.map(|date| match date.nanos() {
            0 => "no expiry date".to_owned(),
            _ => format!("expires {}", date.to_second()),
        });
        let age = self.max_age_secs.map(|secs| match secs {
            0 => "no maximum age".to_owned(),
            _ => format!("maximum age {}", format_duration(secs.into())),
        });
        let warning = self.warn_secs.map(|secs| match secs {
            0 => "default expiry warning".to_owned(),
            _ => format!("warn {} before expiry", format_duration(secs.into())),
        });
        f.write_str(&[date, age, warning].into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// The times at which a secret's warning starts and its current version expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub warn_at: Timestamp,
    pub expires_at: Timestamp,
}

/// A time that a user gave as a date, or as a number of seconds from now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryTime {
    At(Timestamp),
    In(u32),
}

impl ExpiryTime {
    /// Parses `90d`, `2030-01-31` or `2030-01-31T12:00:00Z`.
    pub fn parse(text: &str) -> Option<Self> {
        // A bare 0 would expire the value at once, although it often means "never".
        match parse_duration_secs(text).filter(|_| text != "0") {
            Some(secs) => secs.try_into().ok().map(Self::In),
            None => Timestamp::parse(text).filter(|time| time.nanos() > 0).map(Self::At),
        }
    }

    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(time) => time,
            Self::In(secs) => now.plus(nanos(secs)),
        }
    }
}

/// The value of an `expires` list filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryFilter {
    Any,
    Never,
    /// Matches the secrets that cause a warning.
    Soon,
    By(ExpiryTime),
}

impl ExpiryFilter {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "any" => Some(Self::Any),
            "never" => Some(Self::Never),
            "soon" => Some(Self::Soon),
            "past" => Some(Self::By(ExpiryTime::In(0))),
            _ => ExpiryTime::parse(text).map(Self::By),
        }
    }

    pub(crate) fn admits(self, deadline: Option<Deadline>, now: Timestamp) -> bool {
        match self {
            Self::Any => deadline.is_some(),
            Self::Never => deadline.is_none(),
            Self::Soon => deadline.is_some_and(|deadline| deadline.warn_at <= now),
            Self::By(time) => {
                deadline.is_some_and(|deadline| deadline.expires_at <= time.resolve(now))
            }
        }
    }
}

impl Secret {
    pub fn expiry(&self) -> &Expiry {
        &self.lifecycle().expiry
    }

    /// Returns when the current version expires: on its date or at the maximum age, whichever comes
    /// first. Without a date, a certificate's own counts.
    pub fn deadline(&self) -> Option<Deadline> {
        let expiry = self.expiry();
        let version = self.current_version()?;

        let age = expiry.max_age_secs;
        let by_age = (age > 0).then(|| version.created_at.plus(nanos(age)));
        let by_date = match expiry.dates.get(&version.number) {
            Some(date) => Some(*date).filter(|date| date.nanos() > 0),
            None => version.form.certificate_expiry(),
        };

        let expires_at = by_date.into_iter().chain(by_age).min()?;
        let warn_ns = expires_at.nanos().saturating_sub(nanos(expiry.lead_secs()));
        Some(Deadline { warn_at: Timestamp::from_nanos(warn_ns), expires_at })
    }

    /// Returns when the certificate at the start of the current version, or of a field, expires.
    pub fn certificate_expiry(&self) -> Option<Timestamp> {
        self.current_version()?.form.certificate_expiry()
    }

    /// Returns the settings for a copy of the current version. The deadline becomes the copy's
    /// date, because copying a value does not reset its age.
    pub fn expiry_of_copy(&self) -> ExpiryChange {
        // The copy has the same certificate, whose date a renewal must not inherit.
        let deadline = self.deadline().map(|deadline| deadline.expires_at);
        let date = deadline.filter(|date| Some(*date) != self.certificate_expiry());

        let if_set = |secs| (secs > 0).then_some(secs);
        ExpiryChange {
            date: date.or_else(|| self.expiry().dates.get(&self.current()).copied()),
            max_age_secs: if_set(self.expiry().max_age_secs),
            warn_secs: if_set(self.expiry().warn_secs),
        }
    }

    /// Returns the date that a new version inherits. Raw bytes replace the whole value, but an
    /// object may still have the field that expires, so its warning must not end silently. Nor
    /// may that date hide a new certificate's.
    pub(crate) fn inherited_date(&self, form: &Form) -> Option<Timestamp> {
        let dates = &self.versions.lifecycle()?.expiry.dates;
        let date = dates.get(&self.current()).copied().filter(|_| form.is_object())?;

        let new_certificate =
            form.certificate_expiry().filter(|end| Some(*end) != self.certificate_expiry());
        new_certificate.is_none_or(|end| date.nanos() > 0 && date < end).then_some(date)
    }

    /// Applies a change, whose date is for version `number`.
    pub(crate) fn change_expiry(&mut self, number: u32, change: ExpiryChange) {
        let Some(ExpiryChange { date, max_age_secs, warn_secs }) = change.non_empty() else {
            return;
        };
        let version = self.version(number);
        let has_certificate =
            version.is_some_and(|version| version.form.certificate_expiry().is_some());

        self.change_lifecycle(|lifecycle| {
            let expiry = &mut lifecycle.expiry;
            match date {
                Some(date) if date.nanos() == 0 && !has_certificate => expiry.dates.remove(&number),
                Some(date) => expiry.dates.insert(number, date),
                None => None,
            };

            expiry.max_age_secs = max_age_secs.unwrap_or(expiry.max_age_secs);
            expiry.warn_secs = warn_secs.unwrap_or(expiry.warn_secs);
        });
    }
}

fn nanos(secs: u32) -> u64 {
    u64::from(secs).saturating_mul(NS_PER_SEC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_zero_is_not_an_expiry() {
        assert!(ExpiryTime::parse("0").is_none());
        assert!(matches!(ExpiryTime::parse("1h30m"), Some(ExpiryTime::In(5_400))));
    }
}
