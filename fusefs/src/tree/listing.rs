//! Sorted directory listings. Most directories are small and each task has several, so a tree
//! structure would use more memory than the entries themselves.

use crate::nodeid::Ino;

/// A directory entry.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) name: Box<str>,
    pub(crate) ino: Ino,
    pub(crate) is_directory: bool,
}

/// The entries of one directory.
#[derive(Clone, Default)]
pub(crate) struct Listing(Box<[Entry]>);

impl Listing {
    /// Builds a listing from entries that are already sorted and unique.
    pub(super) fn from_sorted(sorted: impl Iterator<Item = Entry>) -> Self {
        Self(sorted.collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Entry> {
        let index = self.0.binary_search_by(|entry| (*entry.name).cmp(name)).ok()?;
        self.0.get(index)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = Ino> {
        self.iter().filter(|entry| !entry.is_directory).map(|entry| entry.ino)
    }

    pub(crate) fn directories(&self) -> impl Iterator<Item = Ino> {
        self.iter().filter(|entry| entry.is_directory).map(|entry| entry.ino)
    }

    /// Returns a copy with all directories, but only the files that match `keep`.
    pub(super) fn filter_files(&self, keep: impl Fn(Ino) -> bool) -> Self {
        Self::from_sorted(
            self.iter().filter(|entry| entry.is_directory || keep(entry.ino)).cloned(),
        )
    }
}
