//! Versioned objects: secrets and configs. Each has a name, immutable versions numbered from 1, and
//! labels that select the version that tasks read.

pub mod canary;
pub mod canary_timers;
pub mod class;
pub mod expiry;
pub mod fields;
pub mod lifecycle;
pub mod password;
pub(crate) mod prefix_totals;
pub mod rotation;
pub mod trash;

use std::fmt;

use crate::exposure::Tenure;
use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::labels::Labels;
use crate::limits::{VERSIONS_KEPT_DEFAULT, VERSIONS_KEPT_MAX};
use crate::name::{Folded, Named, SecretName};
use crate::number::saturate;
pub use crate::secret::class::Class;
use crate::secret::fields::Form;
use crate::time::Timestamp;

mod moves;
mod tags;
mod versions;

pub use moves::{Move, Moves};
pub use tags::{Tags, VersionLabel, VersionLabelError};
pub use versions::Versions;

/// An object's timestamps and the log index of its last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The log index of the last change. Conditional updates are checked against it.
    pub version_index: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

/// A reference to a version, by number or by label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VersionRef {
    Number(u32),
    Label(VersionLabel),
}

impl VersionRef {
    /// Parses a version number or label.
    pub fn parse(text: &str) -> Result<Self, VersionLabelError> {
        match text.parse() {
            Ok(number) => Ok(Self::Number(number)),
            Err(_) => VersionLabel::parse(text).map(Self::Label),
        }
    }
}

impl fmt::Display for VersionRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Label(label) => label.fmt(f),
        }
    }
}

/// One immutable version of a secret's or config's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The version number, which starts at 1 and is never reused.
    pub number: u32,
    pub created_at: Timestamp,
    pub sealed: Sealed,
    pub form: Form,
    pub tenure: Tenure,
}

impl Version {
    pub(crate) fn new(number: u32, created_at: Timestamp, sealed: Sealed, form: Form) -> Self {
        Self { number, created_at, sealed, form, tenure: Tenure::default() }
    }
}

/// The user-configurable number of versions to keep. By default it is unset, which is stored as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionLimit(u8);

/// An error for a version limit that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid version limit {0}: expected a number from 1 to {VERSIONS_KEPT_MAX}")]
pub struct VersionLimitError(u32);

impl VersionLimit {
    /// The lowest allowed limit.
    pub(crate) const ONE: Self = Self(1);
    /// The highest allowed limit.
    pub(crate) const MAX: Self = Self(100);
    /// The limit for a path that has none set. It is the same as in Vault.
    pub const PATH_DEFAULT: Self = Self(10);

    /// Accepts a limit from 1 to 100.
    pub fn parse(versions: u32) -> Result<Self, VersionLimitError> {
        let is_valid = (1..=VERSIONS_KEPT_MAX).contains(&versions);
        let limit = u8::try_from(versions).ok().filter(|_| is_valid);
        limit.map(Self).ok_or(VersionLimitError(versions))
    }

    /// Returns the number of versions to keep.
    pub fn versions(self) -> u32 {
        if self.0 == 0 { VERSIONS_KEPT_DEFAULT } else { self.setting() }
    }

    /// Like `parse`, but 0 means that no limit is set.
    pub fn from_setting(versions: u32) -> Result<Self, VersionLimitError> {
        if versions == 0 { Ok(Self::default()) } else { Self::parse(versions) }
    }

    /// Returns the limit that was set, or 0 if none was.
    pub fn setting(self) -> u32 {
        self.0.into()
    }
}

/// A secret or a config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    pub id: ObjectId,
    pub meta: Meta,
    pub name: SecretName,
    pub labels: Labels,
    /// The retained versions, ordered by number. A secret that is not granted may have none.
    pub versions: Versions,
    /// The version labels, such as `current` and `previous`. These are unrelated to the object's
    /// key-value `labels`. Every version label points to a retained version, except that `current`
    /// may point to a destroyed one, and is absent until a version is first activated.
    pub tags: Tags,

    /// The next version number, which is higher than any used before.
    pub next: u32,
    pub limit: VersionLimit,
    /// Whether the values are templates that are rendered for each task.
    pub is_template: bool,
    /// The number of tasks per service that read `pending` instead of `current`. Usually 0.
    pub canary: u8,
}

impl Secret {
    /// Creates an object whose first version is current.
    pub fn first(id: ObjectId, meta: Meta, name: SecretName, sealed: Sealed, form: Form) -> Self {
        let first = Version::new(1, meta.created_at, sealed, form);
        let tags = Tags::from_iter([(VersionLabel::current(), 1)]);
        Self { versions: first.into(), tags, next: 2, ..Self::empty(id, meta, name) }
    }

    /// Creates an object without versions.
    pub(crate) fn empty(id: ObjectId, meta: Meta, name: SecretName) -> Self {
        Self {
            id,
            meta,
            name,
            labels: Labels::default(),
            versions: Versions::from_iter([]),
            tags: Tags::default(),
            next: 1,
            limit: VersionLimit::default(),
            is_template: false,
            canary: 0,
        }
    }

    /// Looks up a version by number.
    pub fn version(&self, number: u32) -> Option<&Version> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// Looks up a version by number or label.
    pub fn resolve(&self, reference: &VersionRef) -> Option<&Version> {
        match reference {
            VersionRef::Number(number) => self.version(*number),
            VersionRef::Label(label) if *label == VersionLabel::standby() => {
                self.version(self.standby())
            }
            VersionRef::Label(label) => self.version(self.tags.get(label)?),
        }
    }

    /// Returns the number of the version that tasks read.
    pub fn current(&self) -> u32 {
        self.tags.get(&VersionLabel::current()).unwrap_or_default()
    }

    /// Returns the version that tasks read.
    pub fn current_version(&self) -> Option<&Version> {
        self.version(self.current())
    }

    /// Returns the version that is waiting to be activated.
    pub fn pending(&self) -> Option<&Version> {
        self.version(self.tags.get(&VersionLabel::pending())?)
    }

    /// Returns the number of the version that must be accepted besides the current one: `pending`,
    /// else `previous`, else `current`.
    pub fn standby(&self) -> u32 {
        let labels = [VersionLabel::pending(), VersionLabel::previous()];
        labels.iter().find_map(|label| self.tags.get(label)).unwrap_or_else(|| self.current())
    }

    /// Returns the number of the version that canary tasks read instead of the current one.
    pub fn canary_version(&self) -> Option<u32> {
        self.pending().filter(|_| self.canary > 0).map(|version| version.number)
    }

    /// Returns the labels that point to this version, in sorted order.
    pub fn labels_of(&self, number: u32) -> impl Iterator<Item = &VersionLabel> {
        self.tags.iter().filter(move |(_, target)| *target == number).map(|(label, _)| label)
    }

    /// Makes a version current for all tasks. The old current version becomes `previous`.
    pub(crate) fn activate(&mut self, number: u32) {
        self.set_canary(0, None);
        if self.lifecycle().rolled_back.contains(&number) {
            self.change_lifecycle(|lifecycle| lifecycle.rolled_back.remove(&number));
        }
        let before = self.current();
        if before != number {
            if self.version(before).is_some() {
                self.tags.insert(VersionLabel::previous(), before);
            } else if self.tags.get(&VersionLabel::previous()) == Some(number) {
                self.tags.remove(&VersionLabel::previous());
            }
            self.tags.insert(VersionLabel::current(), number);
        }
        // With a schedule, the replaced version must become `standby` so that the job keeps it
        // valid.
        let is_replaced = before != number && self.rotation().is_some();
        if is_replaced || self.tags.get(&VersionLabel::pending()) == Some(number) {
            self.tags.remove(&VersionLabel::pending());
        }
    }

    /// Returns the versions that were current and were not rolled back, the most recent first.
    pub(crate) fn earlier_versions(&self) -> Vec<u32> {
        let moves =
            self.versions.moves().iter().filter(|moved| moved.label == VersionLabel::current());
        let mut targets: Vec<_> = moves.map(|moved| moved.number).collect();
        targets.reverse();
        let rolled_back = &self.lifecycle().rolled_back;
        targets.retain(|number| *number != self.current() && !rolled_back.contains(number));
        targets
    }

    /// Marks the versions that a rollback to `target` leaves or passes.
    pub(crate) fn mark_rolled_back(&mut self, target: u32) {
        let history = [self.current()].into_iter().chain(self.earlier_versions());
        let passed = history.take_while(|number| *number != target);
        self.change_lifecycle(|lifecycle| lifecycle.rolled_back.extend(passed));
    }

    /// Lets `tasks` tasks of each service try the pending version.
    pub(crate) fn start_canary(&mut self, tasks: u8, now: Timestamp) {
        self.set_canary(tasks, Some(now));
    }

    /// Sets the number of canary tasks. Without `started_at`, the start time is the version's
    /// creation time.
    pub(crate) fn set_canary(&mut self, tasks: u8, started_at: Option<Timestamp>) {
        self.canary = tasks;
        if self.lifecycle().canary_started_at != started_at {
            self.change_lifecycle(|lifecycle| lifecycle.canary_started_at = started_at);
        }
    }

    /// Returns when the running canary of `version` started.
    pub(crate) fn canary_started_at(&self, version: &Version) -> Timestamp {
        self.lifecycle().canary_started_at.unwrap_or(version.created_at)
    }

    /// Records the labels that have moved since `before`, at log index `index`. This is idempotent.
    pub(crate) fn record_moves(&mut self, before: &Self, index: u64) {
        let mut moves = self.versions.moves().clone();

        // A canary that ends without making its version current has been rolled back. Its tasks
        // were reading that version as `current`, so record that the label has moved away from it.
        if let Some(number) = before.canary_version()
            && self.canary_version() != Some(number)
            && self.current() != number
        {
            self.change_lifecycle(|lifecycle| lifecycle.rolled_back.insert(number));
            moves.insert(Move { label: VersionLabel::current(), number, index });
        }

        for (label, number) in before.tags.iter() {
            if self.tags.get(label) != Some(number) {
                moves.insert(Move { label: label.clone(), number, index });
            }
        }
        // `standby` is derived from the other labels, so it is not among the tags.
        if before.standby() != self.standby() {
            moves.insert(Move { label: VersionLabel::standby(), number: before.standby(), index });
        }

        // A move matters only while its version is retained.
        moves.retain(|label_move| self.version(label_move.number).is_some());
        self.versions.set_moves(moves);
    }

    /// Removes a version and its labels, other than `current`, and records that it existed.
    pub(crate) fn destroy(&mut self, number: u32) {
        let Some(created_at) = self.version(number).map(|version| version.created_at) else {
            return;
        };
        let current = self.current();
        self.change_lifecycle(|lifecycle| lifecycle.destroyed.insert(number, created_at));
        self.versions.retain(|version| version.number != number);
        self.tags.retain(|target| target != number);
        self.tags.insert(VersionLabel::current(), current);
    }

    /// Returns whether the number of versions exceeds the limit.
    pub(crate) fn exceeds_limit(&self, limit: VersionLimit) -> bool {
        self.surplus(limit) > 0
    }

    fn surplus(&self, limit: VersionLimit) -> usize {
        let limit = saturate::<usize>(limit.versions());
        self.versions.len().saturating_sub(limit)
    }

    /// Drops the oldest versions that exceed `limit`, except those that have a label or match
    /// `is_needed`.
    pub(crate) fn drop_old(&mut self, limit: VersionLimit, is_needed: impl Fn(u32) -> bool) {
        let surplus = self.surplus(limit);
        let tags = &self.tags;
        let is_unused =
            |number: &u32| !tags.iter().any(|(_, target)| target == *number) && !is_needed(*number);
        let numbers = self.versions.iter().map(|version| version.number);
        let old: Vec<u32> = numbers.filter(is_unused).take(surplus).collect();
        self.versions.retain(|version| !old.contains(&version.number));
    }

    /// Estimates the object's memory usage, including its values.
    pub fn memory_bytes(&self) -> u64 {
        let versions =
            self.versions.iter().map(|version| version_bytes(&version.sealed, &version.form));
        let lifecycle = self.versions.lifecycle().map(lifecycle::Lifecycle::memory_bytes);
        versions.chain(lifecycle).fold(object_bytes(&self.name, &self.labels), u64::saturating_add)
    }
}

/// Estimates the memory usage of an object, excluding its versions.
pub(crate) fn object_bytes(name: &SecretName, labels: &Labels) -> u64 {
    // The fixed part includes room for a plain name.
    let path_bytes = if name.is_path() { name.as_str().len() } else { 0 };
    labels.memory_bytes().saturating_add(saturate::<u64>(path_bytes)).saturating_add(500)
}

/// Estimates the memory usage of one version.
pub(crate) fn version_bytes(sealed: &Sealed, form: &Form) -> u64 {
    let text_bytes = saturate::<u64>(sealed.text.len());
    text_bytes.saturating_add(form.memory_bytes()).saturating_add(100)
}

impl Named for Secret {
    fn folded(&self) -> Folded {
        self.name.folded()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NAME_BYTES_MAX;

    #[test]
    fn labels_are_length_limited_and_display_unchanged() {
        let longest = "b".repeat(NAME_BYTES_MAX);
        let label = VersionLabel::parse(&longest).unwrap();
        assert_eq!((label.as_str(), label.to_string()), (longest.as_str(), longest.clone()));
        assert_eq!(VersionLabel::parse(&format!("{longest}b")), Err(VersionLabelError::Form));
        for text in ["7", "blue"] {
            assert_eq!(VersionRef::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(
            [Class::Secret, Class::Config].map(|class| class.to_string()),
            ["secret", "config"]
        );
    }

    #[test]
    fn object_needs_one_allocation_besides_name_and_value() {
        // Allocator overhead and the `Arc` reference counts bring this to 256 bytes.
        assert!(size_of::<Secret>() <= 224, "{} bytes", size_of::<Secret>());
        let labels = Labels::parse([].into()).unwrap();
        assert_eq!(labels, Labels::default());
        assert!(labels.as_map().is_empty());
    }

    #[test]
    fn version_limit_must_be_in_range() {
        for (versions, is_valid) in [(0, false), (1, true), (100, true), (101, false)] {
            assert_eq!(VersionLimit::parse(versions).is_ok(), is_valid, "{versions}");
        }
        assert_eq!(VersionLimit::parse(VERSIONS_KEPT_MAX), Ok(VersionLimit::MAX));
        assert_eq!(VersionLimit::default().versions(), VERSIONS_KEPT_DEFAULT);
    }
}
