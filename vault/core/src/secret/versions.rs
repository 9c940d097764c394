//! The retained versions of an object. Most objects have a single version, which is stored inline.

use std::ops::{Deref, DerefMut};
use std::slice;

use super::Version;

/// A list of versions in insertion order. Dereferences to a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions(Repr);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Repr {
    One(Version),
    /// Zero versions, or more than one.
    Several(Box<[Version]>),
}

impl Versions {
    /// Appends a version.
    pub fn push(&mut self, version: Version) {
        *self = self.iter().cloned().chain([version]).collect();
    }

    /// Keeps only the versions that match `is_kept`.
    pub fn retain(&mut self, is_kept: impl Fn(&Version) -> bool) {
        if !self.iter().all(&is_kept) {
            *self = self.iter().filter(|version| is_kept(version)).cloned().collect();
        }
    }
}

impl Deref for Versions {
    type Target = [Version];

    fn deref(&self) -> &[Version] {
        match &self.0 {
            Repr::One(version) => slice::from_ref(version),
            Repr::Several(versions) => versions,
        }
    }
}

impl DerefMut for Versions {
    fn deref_mut(&mut self) -> &mut [Version] {
        match &mut self.0 {
            Repr::One(version) => slice::from_mut(version),
            Repr::Several(versions) => versions,
        }
    }
}

impl<'a> IntoIterator for &'a Versions {
    type Item = &'a Version;
    type IntoIter = slice::Iter<'a, Version>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<Version> for Versions {
    fn from(only: Version) -> Self {
        Self(Repr::One(only))
    }
}

impl FromIterator<Version> for Versions {
    fn from_iter<I: IntoIterator<Item = Version>>(versions: I) -> Self {
        let mut versions = versions.into_iter();
        match (versions.next(), versions.next()) {
            (Some(only), None) => Self::from(only),
            (first, second) => {
                let start = first.into_iter().chain(second);
                Self(Repr::Several(start.chain(versions).collect()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::seal::{Epoch, NONCE_BYTES, Sealed};
    use crate::secret::fields::Form;
    use crate::time::Timestamp;

    fn version(number: u32) -> Version {
        let sealed = Sealed { epoch: Epoch(1), nonce: [0; NONCE_BYTES], text: [0][..].into() };
        Version { number, created_at: Timestamp::default(), sealed, form: Form::default() }
    }

    fn numbers(versions: &Versions) -> Vec<u32> {
        versions.iter().map(|version| version.number).collect()
    }

    #[test]
    fn versions_behave_as_a_list_at_any_length() {
        let mut versions = Versions::from(version(1));
        assert_eq!(numbers(&versions), [1]);
        for number in 2..=4 {
            versions.push(version(number));
        }
        assert_eq!(numbers(&versions), [1, 2, 3, 4]);
        versions.retain(|version| version.number != 2);
        assert_eq!(numbers(&versions), [1, 3, 4]);
        versions.retain(|version| version.number == 3);
        assert_eq!(versions, Versions::from(version(3)), "a single version is stored inline");
        for count in 0..4 {
            let all: Versions = (0..count).map(version).collect();
            assert_eq!(numbers(&all), (0..count).collect::<Vec<_>>());
        }
    }

    #[test]
    fn versions_can_be_modified_in_place() {
        for count in [1, 3] {
            let mut versions: Versions = (1..=count).map(version).collect();
            versions.iter_mut().for_each(|version| version.sealed.epoch = Epoch(2));
            assert!(versions.iter().all(|version| version.sealed.epoch == Epoch(2)), "{count}");
        }
    }

    #[test]
    fn single_version_has_no_size_overhead() {
        assert_eq!(size_of::<Versions>(), size_of::<Version>());
    }
}
