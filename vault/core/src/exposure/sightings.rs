//! Remembers where a value used to be, for as long as any version still has that value.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::OrdMap;

use super::{Fingerprint, Span};
use crate::id::ObjectId;
use crate::limits::VALUE_SIGHTINGS_MAX;
use crate::secret::{Secret, Version};
use crate::time::Timestamp;

/// When a version was available under its secret's present name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tenure {
    /// Unlike `Version::created_at`, an import cannot choose this.
    pub since: Timestamp,
    /// When it was current, or tried by a canary.
    pub current: Option<Span>,
}

/// A place where a value could be obtained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// `None` if sightings under several names were merged. `name` is then their common prefix.
    pub secret: Option<ObjectId>,
    pub name: Arc<str>,
    pub versions: RangeInclusive<u32>,
    pub span: Span,
    pub current: Option<Span>,
}

/// The past of the values that are stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sightings {
    /// The number of versions that have each fingerprint, including those in the trash.
    counts: OrdMap<Fingerprint, u32>,
    /// Oldest first. Invariant: each key is in `counts`.
    pub past: OrdMap<Fingerprint, Vec<Arc<Sighting>>>,
}

impl Tenure {
    pub(crate) fn rewound(self, now: Timestamp) -> Self {
        Self { since: self.since.min(now), current: self.current.map(|span| span.rewound(now)) }
    }
}

impl Sighting {
    /// Describes where a version is now.
    pub(crate) fn of(secret: &Secret, version: &Version) -> Self {
        Self {
            secret: Some(secret.id),
            name: secret.name.shared(),
            versions: version.number..=version.number,
            span: Span::since(version.tenure.since),
            current: version.tenure.current,
        }
    }

    fn map_spans(&self, map: impl Fn(Span) -> Span) -> Arc<Self> {
        Arc::new(Self { span: map(self.span), current: self.current.map(map), ..self.clone() })
    }

    fn has_same_place(&self, other: &Self) -> bool {
        self.secret == other.secret && self.name == other.name
    }

    fn merge(&self, other: &Self) -> Arc<Self> {
        let common = self.name.chars().zip(other.name.chars()).take_while(|(a, b)| a == b);
        Arc::new(Self {
            secret: self.secret.filter(|_| self.has_same_place(other)),
            name: common.map(|(c, _)| c).collect::<String>().into(),
            versions: *self.versions.start().min(other.versions.start())
                ..=*self.versions.end().max(other.versions.end()),
            span: self.span.merge(other.span),
            current: self.current.into_iter().chain(other.current).reduce(Span::merge),
        })
    }
}

impl Sightings {
    /// Notes that `after` replaces `before`, and updates the tenures of its versions. `before` is
    /// `None` for a secret that is new or comes back from the trash.
    pub(crate) fn update(&mut self, before: Option<&Secret>, after: &mut Secret, now: Timestamp) {
        let is_renamed = before.is_some_and(|before| before.name != after.name);
        // The versions that tasks get from now on.
        let delivered = [Some(after.current()), after.canary_version()];

        for version in after.versions.iter_mut() {
            let is_new = before.is_none_or(|before| before.version(version.number).is_none());
            if is_new {
                self.count(version);
            }
            // A tenure covers one name, so a rename starts a new one.
            if is_new || is_renamed {
                version.tenure = Tenure { since: now, current: None };
            }

            // A version that becomes current again keeps one span, which includes the gap.
            let is_delivered = delivered.contains(&Some(version.number));
            version.tenure.current = match version.tenure.current {
                Some(span) if is_delivered => Some(Span::since(now).merge(span)),
                None if is_delivered => Some(Span::since(now)),
                previous => previous.map(|span| span.ended(now)),
            };
        }

        // Remember the versions that are no longer available under the old name.
        let Some(before) = before else { return };
        for version in &before.versions {
            let is_dropped = after.version(version.number).is_none();
            if is_dropped {
                self.release(version);
            }
            if is_dropped || is_renamed {
                self.record(before, version, now);
            }
        }
    }

    pub(crate) fn count(&mut self, version: &Version) {
        for fingerprint in version.form.fingerprints() {
            let count = self.counts.entry(*fingerprint).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Notes that these versions are no longer stored.
    pub(crate) fn release_all(&mut self, secret: &Secret) {
        secret.versions.iter().for_each(|version| self.release(version));
    }

    fn release(&mut self, version: &Version) {
        for fingerprint in version.form.fingerprints() {
            if let Some(count @ 2..) = self.counts.get_mut(fingerprint) {
                *count = count.saturating_sub(1);
            } else {
                self.counts.remove(fingerprint);
                self.past.remove(fingerprint);
            }
        }
    }

    /// Notes that a version is no longer available under the secret's name.
    pub(crate) fn record(&mut self, secret: &Secret, version: &Version, now: Timestamp) {
        let new = Sighting::of(secret, version).map_spans(|span| span.ended(now));
        let fingerprints = version.form.fingerprints().iter();
        for fingerprint in fingerprints.filter(|key| self.counts.contains_key(*key)) {
            let sightings = self.past.entry(*fingerprint).or_default();
            if let Some(existing) = sightings.iter_mut().find(|old| old.has_same_place(&new)) {
                *existing = existing.merge(&new);
                continue;
            }
            if sightings.len() >= VALUE_SIGHTINGS_MAX
                && let [oldest, next, ..] = sightings.as_mut_slice()
            {
                *next = oldest.merge(next);
                sightings.remove(0);
            }
            sightings.push(Arc::clone(&new));
        }
    }

    pub(crate) fn rewind(&mut self, now: Timestamp) {
        for (fingerprint, sightings) in self.past.clone() {
            let moved = sightings.iter().map(|old| old.map_spans(|span| span.rewound(now)));
            self.past.insert(fingerprint, moved.collect());
        }
    }
}
