//! The names in a directory, in order. Most have a few, and there are several directories for each task: a tree of nodes would
//! take more room than what is in it.

use crate::nodeid::Ino;

/// One name in a directory.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) name: Box<str>,
    pub(crate) ino: Ino,
    pub(crate) is_directory: bool,
}

/// Names and nodes of one directory.
#[derive(Clone, Default)]
pub(crate) struct Listing(Box<[Entry]>);

impl Listing {
    /// Takes names in their order, each once.
    pub(super) fn of(sorted: impl Iterator<Item = Entry>) -> Self {
        Self(sorted.collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Entry> {
        let found = self.0.binary_search_by(|entry| (*entry.name).cmp(name)).ok()?;
        self.0.get(found)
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

    /// The same without some of its files.
    pub(super) fn only(&self, stays: impl Fn(Ino) -> bool) -> Self {
        Self::of(self.iter().filter(|entry| entry.is_directory || stays(entry.ino)).cloned())
    }
}
