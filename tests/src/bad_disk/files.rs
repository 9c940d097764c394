//! Tracks the fault-injecting disk's inode numbers, and which data and directory entries are
//! durable.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::unflushed::Changes;
use crate::disk::random::SeededRng;

/// The root inode number in every FUSE file system.
pub(super) const ROOT: u64 = 1;

/// An unflushed directory change, with the information needed to undo it.
enum DirectoryChange {
    Made(PathBuf),
    Renamed { from: PathBuf, to: PathBuf, replaced: Option<PathBuf> },
    Exchanged(PathBuf, PathBuf),
    Removed { path: PathBuf, trash_path: PathBuf },
}

/// The state of all files on the disk.
pub(super) struct Files {
    root: PathBuf,
    /// A directory that holds removed and replaced files until the change is durable.
    trash: PathBuf,
    last_inode: u64,
    by_number: BTreeMap<u64, PathBuf>,
    by_path: BTreeMap<PathBuf, u64>,
    changes: BTreeMap<u64, Changes>,
    /// The unflushed changes, each with its directory, oldest first.
    pending_changes: Vec<(PathBuf, DirectoryChange)>,
}

impl Files {
    /// Wraps an existing backing directory, and creates the trash directory next to it.
    pub(super) fn with_root(root: &Path) -> Self {
        let trash = root.with_extension("trash");
        fs::create_dir(&trash).expect("the scratch directory should be writable");
        let mut files = Self {
            root: root.to_owned(),
            trash,
            last_inode: ROOT,
            by_number: BTreeMap::new(),
            by_path: BTreeMap::new(),
            changes: BTreeMap::new(),
            pending_changes: Vec::new(),
        };
        files.reset_inode_numbers();
        files
    }

    fn reset_inode_numbers(&mut self) {
        self.by_number = BTreeMap::from([(ROOT, self.root.clone())]);
        self.by_path = BTreeMap::from([(self.root.clone(), ROOT)]);
    }

    /// Returns the backing path for an inode number.
    pub(super) fn path(&self, number: u64) -> io::Result<PathBuf> {
        self.by_number.get(&number).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns the inode number for a path, assigning one if needed.
    pub(super) fn inode_number(&mut self, path: &Path) -> u64 {
        if let Some(number) = self.by_path.get(path) {
            return *number;
        }
        self.last_inode += 1;
        self.by_path.insert(path.to_owned(), self.last_inode);
        self.by_number.insert(self.last_inode, path.to_owned());
        self.last_inode
    }

    /// Returns a file's unflushed changes.
    pub(super) fn changes(&mut self, number: u64) -> &mut Changes {
        self.changes.entry(number).or_default()
    }

    /// Records that a file's data was flushed.
    pub(super) fn mark_flushed(&mut self, number: u64) {
        self.changes(number).mark_flushed();
    }

    /// Records that flushing a file's data failed.
    pub(super) fn mark_lost(&mut self, number: u64) {
        let Ok(file) = self.path(number).and_then(|path| open(&path)) else { return };
        self.changes(number).mark_lost(&file).expect("the backing directory should be usable");
    }

    /// Records that a directory was flushed.
    pub(super) fn mark_directory_flushed(&mut self, number: u64) {
        let Ok(dir) = self.path(number) else { return };
        let (durable, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.pending_changes)
            .into_iter()
            .partition(|(parent, _)| *parent == dir);
        self.pending_changes = rest;
        for (_, change) in durable {
            let (DirectoryChange::Removed { trash_path, .. }
            | DirectoryChange::Renamed { replaced: Some(trash_path), .. }) = change
            else {
                continue;
            };
            fs::remove_file(&trash_path).or_else(|_| fs::remove_dir_all(&trash_path)).ok();
        }
    }

    fn record_change(&mut self, path: &Path, change: DirectoryChange) {
        let dir = path.parent().expect("a path under the root has a parent").to_owned();
        self.pending_changes.push((dir, change));
    }

    /// Records the creation of a file or directory.
    pub(super) fn record_creation(&mut self, path: &Path) -> u64 {
        self.record_change(path, DirectoryChange::Made(path.to_owned()));
        self.inode_number(path)
    }

    /// Removes a file or an empty directory.
    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let trash_path = self.move_to_trash(path)?;
        self.record_change(path, DirectoryChange::Removed { path: path.to_owned(), trash_path });
        Ok(())
    }

    /// Moves `path` to the trash directory, and returns its new path.
    fn move_to_trash(&mut self, path: &Path) -> io::Result<PathBuf> {
        let trash_path = self.trash.join(crate::scratch::random_name());
        fs::rename(path, &trash_path)?;
        self.update_moved_paths(path, &trash_path);
        Ok(trash_path)
    }

    /// Renames a file or directory.
    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::symlink_metadata(from)?;
        let replaced = if to.exists() { Some(self.move_to_trash(to)?) } else { None };
        fs::rename(from, to)?;
        self.update_moved_paths(from, to);
        let from = from.to_owned();
        let destination = to.to_owned();
        self.record_change(to, DirectoryChange::Renamed { from, to: destination, replaced });
        Ok(())
    }

    /// Swaps two paths.
    pub(super) fn exchange(&mut self, first: &Path, second: &Path) -> io::Result<()> {
        self.swap(first, second)?;
        self.record_change(first, DirectoryChange::Exchanged(first.to_owned(), second.to_owned()));
        Ok(())
    }

    fn swap(&mut self, first: &Path, second: &Path) -> io::Result<()> {
        let temp_path = self.move_to_trash(first)?;
        fs::rename(second, first)?;
        self.update_moved_paths(second, first);
        fs::rename(&temp_path, second)?;
        self.update_moved_paths(&temp_path, second);
        Ok(())
    }

    /// Updates the inode maps after everything under `from` has moved to `to`.
    fn update_moved_paths(&mut self, from: &Path, to: &Path) {
        let descendants: Vec<(PathBuf, u64)> = self
            .by_path
            .range(from.to_owned()..)
            .take_while(|(path, _)| path.starts_with(from))
            .map(|(path, number)| (path.clone(), *number))
            .collect();
        for (path, number) in descendants {
            let rest = path.strip_prefix(from).expect("the path starts with this prefix");
            let new_path = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            self.by_path.remove(&path);
            self.by_path.insert(new_path.clone(), number);
            self.by_number.insert(number, new_path);
        }
    }

    /// Simulates a power loss, in which unflushed data and directory changes survive at random.
    /// Within a directory, a change survives only if all earlier ones do.
    pub(super) fn simulate_power_loss(&mut self, rng: &mut SeededRng) {
        for (inode, changes) in std::mem::take(&mut self.changes) {
            let Ok(file) = self.path(inode).and_then(|path| open(&path)) else { continue };
            changes
                .simulate_power_loss(&file, rng)
                .expect("the backing directory should be usable");
        }

        let mut surviving: BTreeMap<PathBuf, usize> = BTreeMap::new();
        for (dir, _) in &self.pending_changes {
            *surviving.entry(dir.clone()).or_default() += 1;
        }
        let mut remaining = surviving.clone();
        surviving.values_mut().for_each(|count| *count = rng.below(*count + 1));

        for (dir, change) in std::mem::take(&mut self.pending_changes).into_iter().rev() {
            let remaining = remaining.get_mut(&dir).expect("every directory was counted above");
            if *remaining > surviving[&dir] {
                self.undo(change);
            }
            *remaining -= 1;
        }

        fs::remove_dir_all(&self.trash).expect("the scratch directory should be writable");
        fs::create_dir(&self.trash).expect("the scratch directory should be writable");
        self.reset_inode_numbers();
    }

    /// Undoes a directory change. Errors are ignored, because the directory itself may be gone.
    fn undo(&mut self, change: DirectoryChange) {
        match change {
            DirectoryChange::Made(path) => {
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).ok();
            }
            DirectoryChange::Renamed { from, to, replaced } => {
                fs::rename(&to, &from).ok();
                if let Some(replaced) = replaced {
                    fs::rename(&replaced, &to).ok();
                }
            }
            DirectoryChange::Exchanged(first, second) => {
                self.swap(&first, &second).ok();
            }
            DirectoryChange::Removed { path, trash_path } => {
                fs::rename(&trash_path, &path).ok();
            }
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}
