//! Publishes, atomically replaces, and withdraws subtrees.
//!
//! Each change returns the nodes for which the kernel's cache may be stale. The caller must notify
//! the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use super::listing::Entry;
use super::{
    Directory, File, Leaf, LeafIdentity, LeafLocation, LeafState, Listing, NoSuchSubtree,
    OLD_BYTES_MAX, OPEN_REVISIONS_MAX, PublishError, Revision, SUBTREE_FILES_MAX, Subtree, Tree,
    round_up_to_pages,
};
use crate::name::{FileName, SubtreeId};
use crate::namespace::AccessScope;
use crate::nodeid::{Domain, Ino, NodeIds, ROOT};

/// The kernel cache entries to invalidate after a change.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    /// Nodes whose attributes may have changed.
    pub(crate) attributes: Vec<Ino>,
    /// Nodes whose contents must be dropped from the page cache.
    pub(crate) pages: Vec<Ino>,
}

type Files = BTreeMap<FileName, File>;

/// A directory entry, which is either a file or a subdirectory's files with their relative paths.
enum EntryContents<'a> {
    File(&'a File),
    Directory(Vec<(&'a str, &'a File)>),
}

impl Tree {
    /// Publishes a new subtree.
    pub(crate) fn publish(&mut self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        if self.subtrees.contains_key(&id) {
            return Err(PublishError::AlreadyPublished);
        }
        let files = index_by_name(files)?;

        // Insert each node before claiming the next ID, so that the IDs cannot collide. The top
        // directory outlives every revision, so it has no digest.
        let top = self.claim_directory(Domain::TopDirectory, id, 0);
        let empty = Directory { subtree: id, listing: Arc::default(), modified_ns: 0 };
        self.directories.insert(top, empty);

        // The `..events` file is new, so no existing node counts as the same one.
        let events = self.claim(Domain::Events, &[&id.number().to_le_bytes()], |_| false);
        self.events.insert(events, id);

        let revision = self.find_or_create_revision(id, &files);
        let subtree = Subtree {
            top,
            events,
            changes: 0,
            set: revision,
            previous: None,
            older: Vec::new(),
            scope: None,
            leaves: BTreeSet::new(),
            summary: OnceLock::new(),
        };

        self.subtrees.insert(id, subtree);
        self.install_files(id, &files);
        Ok(())
    }

    /// Replaces all files in a subtree atomically. A file whose version is unchanged keeps its node
    /// and contents. A replaced version stays readable through open descriptors only while the
    /// subtree still contains its secret, and only up to [`OLD_BYTES_MAX`].
    pub(crate) fn replace(
        &mut self,
        id: SubtreeId,
        files: Vec<File>,
    ) -> Result<Change, PublishError> {
        if !self.subtrees.contains_key(&id) {
            return Err(PublishError::NotPublished);
        }
        let files = index_by_name(files)?;
        let set = self.find_or_create_revision(id, &files);
        if let Some(subtree) = self.subtrees.get_mut(&id)
            && subtree.set.digest != set.digest
        {
            subtree.changes = subtree.changes.saturating_add(1);
            let previous = std::mem::replace(&mut subtree.set, set);
            subtree.older.extend(subtree.previous.replace(previous));
            subtree.older.retain(|revision| revision.digest != set.digest);
            self.drop_closed_revisions(id);
        }

        let mut change = Change { attributes: self.install_files(id, &files), pages: Vec::new() };
        let objects = files.values().map(|file| file.object.as_str()).collect();
        self.retire(id, &objects, &mut change);
        self.revoke_oldest(id, &mut change);
        Ok(change)
    }

    /// Allows only the processes in `scope` to open the subtree's files.
    pub(crate) fn admit(
        &mut self,
        id: SubtreeId,
        scope: impl Into<AccessScope>,
    ) -> Result<(), NoSuchSubtree> {
        let subtree = self.subtrees.get_mut(&id).ok_or(NoSuchSubtree)?;
        subtree.scope = Some(scope.into());
        Ok(())
    }

    /// Revokes one version of the secret `object`, including for open descriptors.
    pub(crate) fn revoke(&mut self, id: SubtreeId, object: &str, version: u64) -> Change {
        let mut change = Change::default();
        let Some(subtree) = self.subtrees.get_mut(&id) else { return change };
        subtree.changes = subtree.changes.saturating_add(1);
        // The cached summary is now out of date.
        subtree.summary.take();

        let mut revoked = subtree.leaves.clone();
        revoked.retain(|ino| {
            let Some(leaf) = self.leaves.get(ino) else { return false };
            leaf.identity.object == object && leaf.identity.version == version
        });

        // Open directories share their listings, so replace each one instead of changing it.
        for directory in self.directories.values_mut().filter(|directory| directory.subtree == id) {
            if directory.listing.files().any(|ino| revoked.contains(&ino)) {
                directory.listing =
                    Arc::new(directory.listing.filter_files(|ino| !revoked.contains(&ino)));
            }
        }

        for ino in revoked {
            self.revoke_leaf(id, ino, &mut change);
        }
        change
    }

    /// Removes a subtree and revokes its open descriptors.
    pub(crate) fn withdraw(&mut self, id: SubtreeId) -> Change {
        let mut change = Change::default();
        let Some(subtree) = self.subtrees.remove(&id) else { return change };
        self.events.remove(&subtree.events);
        change.attributes.push(subtree.events);
        let sets = subtree.revisions().map(|set| set.directory);
        change.attributes.extend(self.remove_directories(sets.chain([subtree.top])));
        for ino in subtree.leaves {
            self.revoke_leaf(id, ino, &mut change);
        }
        change
    }

    /// Removes every subtree.
    pub(crate) fn clear(&mut self) -> Change {
        let mut change = Change::default();
        let ids: Vec<SubtreeId> = self.subtrees.keys().copied().collect();
        for id in ids {
            let withdrawn = self.withdraw(id);
            change.attributes.extend(withdrawn.attributes);
            change.pages.extend(withdrawn.pages);
        }
        change
    }

    /// Returns the revision for a set of files, reusing an existing one if it matches.
    fn find_or_create_revision(&mut self, id: SubtreeId, files: &Files) -> Revision {
        let digest = digest(&self.ids, files);
        let existing = self.subtrees.get(&id).and_then(|subtree| {
            subtree.revisions().copied().find(|revision| revision.digest == digest)
        });
        existing.unwrap_or_else(|| {
            let directory = self.claim_directory(Domain::SetDirectory, id, digest);
            Revision { digest, directory, opens: 0 }
        })
    }

    /// Removes the old revisions that are not open, and the oldest ones beyond the limit.
    pub(super) fn drop_closed_revisions(&mut self, id: SubtreeId) {
        let Some(Subtree { older, .. }) = self.subtrees.get_mut(&id) else { return };
        let mut dropped: Vec<_> = older.extract_if(.., |revision| revision.opens == 0).collect();
        dropped.extend(older.drain(..older.len().saturating_sub(OPEN_REVISIONS_MAX)));
        let roots = dropped.iter().map(|revision| revision.directory);
        let is_unused =
            |leaf: &Leaf| leaf.opens == 0 && matches!(leaf.state, LeafState::Superseded(..));
        let files = self.files_below(roots.clone());
        let unused: Vec<_> =
            files.filter(|ino| self.leaves.get(ino).is_some_and(is_unused)).collect();
        for ino in unused {
            self.remove_leaf(id, ino);
        }
        self.remove_directories(roots);
    }

    /// Adds the files to both the top-level directory and their revision's directory. Returns the
    /// existing nodes whose attributes changed.
    fn install_files(&mut self, id: SubtreeId, files: &Files) -> Vec<Ino> {
        let Some(subtree) = self.subtrees.get_mut(&id) else { return Vec::new() };
        subtree.summary.take();
        let top = subtree.top;
        let set = subtree.set;
        let mut changed = Vec::new();
        let all_files = || files.iter().map(|(name, file)| (name.as_str(), file)).collect();
        self.fill(top, id, LeafLocation::Top, all_files(), &mut changed);
        let location = LeafLocation::Set { digest: set.digest };
        self.fill(set.directory, id, location, all_files(), &mut changed);
        changed
    }

    /// Fills a directory with files, given by relative path. An existing subdirectory keeps its
    /// node as long as it contains any file, because a process may have it open or use it as its
    /// working directory. Adds the nodes whose cached attributes may be stale to `changed`.
    fn fill(
        &mut self,
        directory: Ino,
        id: SubtreeId,
        location: LeafLocation,
        files: Vec<(&str, &File)>,
        changed: &mut Vec<Ino>,
    ) {
        let modified_ns = files.iter().map(|(_, file)| file.modified_ns).max().unwrap_or(0);
        let old_listing =
            self.directories.get(&directory).map(|existing| Arc::clone(&existing.listing));
        // A new directory is not cached yet, so it needs no invalidation.
        if old_listing.is_some() {
            changed.push(directory);
        }
        let old_listing = old_listing.unwrap_or_default();

        let mut entries = Vec::new();
        for (name, contents) in group_by_first_component(files) {
            let is_directory = matches!(contents, EntryContents::Directory(_));
            let ino = match contents {
                EntryContents::File(file) => self.insert_leaf(id, location, file, changed),
                EntryContents::Directory(files) => {
                    let existing = old_listing.get(name).filter(|entry| entry.is_directory);
                    let parts = [&directory.0.to_le_bytes(), name.as_bytes()];
                    let ino = match existing {
                        Some(entry) => entry.ino,
                        None => self.claim(Domain::Subdirectory, &parts, |_| false),
                    };
                    self.fill(ino, id, location, files, changed);
                    ino
                }
            };
            entries.push(Entry { name: name.into(), ino, is_directory });
        }

        let listing = Arc::new(Listing::from_sorted(entries.into_iter()));

        // Remove the subdirectories that no longer contain a file.
        let subdirs: BTreeSet<Ino> = listing.directories().collect();
        let removed = old_listing.directories().filter(|ino| !subdirs.contains(ino));
        changed.extend(self.remove_directories(removed));

        if let Some(subtree) = self.subtrees.get_mut(&id) {
            subtree.leaves.extend(listing.files());
        }
        self.directories.insert(directory, Directory { subtree: id, listing, modified_ns });
    }

    /// Removes directories recursively and returns their nodes. The caller must remove their files.
    fn remove_directories(&mut self, roots: impl IntoIterator<Item = Ino>) -> Vec<Ino> {
        let removed = self.directories_below(roots);
        for ino in &removed {
            self.directories.remove(ino);
        }
        removed
    }

    /// Makes a file current and returns its node. An existing node keeps its opens, and is added to
    /// `changed` if its owner or mode differs.
    fn insert_leaf(
        &mut self,
        id: SubtreeId,
        location: LeafLocation,
        file: &File,
        changed: &mut Vec<Ino>,
    ) -> Ino {
        let identity = LeafIdentity {
            location,
            name: file.name.clone(),
            object: file.object.clone(),
            version: file.version,
            inputs_hash: file.inputs_hash,
            modified_ns: file.modified_ns,
        };

        let ino = self.claim_leaf(id, &identity);
        let existing = self.leaves.remove(&ino);
        let mode = file.mode & 0o777;
        if let Some(existing) = &existing
            && (existing.uid, existing.gid, existing.mode) != (file.uid, file.gid, mode)
        {
            changed.push(ino);
        }

        // Keep the version's original contents, since a reader may be partway through them.
        let original = existing.as_ref().and_then(Leaf::content).map(Arc::clone);
        let content = original.unwrap_or_else(|| Arc::clone(&file.content));
        let leaf = Leaf {
            subtree: id,
            identity,
            uid: file.uid,
            gid: file.gid,
            mode,
            state: LeafState::Current(content),
            opens: existing.as_ref().map_or(0, |existing| existing.opens),
            is_paged: existing.map_or_else(AtomicBool::default, |existing| existing.is_paged),
        };

        self.leaves.insert(ino, leaf);
        ino
    }

    /// Supersedes, removes or revokes the files that are in neither the current nor the previous
    /// revision. `granted` holds the secrets that the subtree still has. Their files stay readable
    /// through open descriptors, and all other files are revoked.
    fn retire(&mut self, id: SubtreeId, granted: &BTreeSet<&str>, change: &mut Change) {
        let Some(subtree) = self.subtrees.get(&id) else { return };
        let is_granted = |leaf: &Leaf| granted.contains(leaf.identity.object.as_str());

        // Old revisions stop listing the secrets that the subtree has lost.
        let older_dirs = subtree.older.iter().map(|revision| revision.directory);
        let previous_dir = subtree.previous.map(|revision| revision.directory);
        for ino in self.directories_below(older_dirs.clone().chain(previous_dir)) {
            let Some(directory) = self.directories.get_mut(&ino) else { continue };
            let leaves = &self.leaves;
            let remaining =
                directory.listing.filter_files(|ino| leaves.get(&ino).is_some_and(is_granted));
            directory.listing = Arc::new(remaining);
        }

        let live_dirs = previous_dir.into_iter().chain([subtree.set.directory, subtree.top]);
        let live: BTreeSet<Ino> = self.files_below(live_dirs).collect();
        let retired: Vec<Ino> = subtree.leaves.difference(&live).copied().collect();
        // A process that holds an older revision's directory open can still open the files in it.
        let reachable: BTreeSet<Ino> = self.files_below(older_dirs).collect();
        let changes = subtree.changes;

        for ino in retired {
            match self.leaves.get_mut(&ino) {
                Some(leaf) if is_granted(leaf) && (leaf.opens > 0 || reachable.contains(&ino)) => {
                    leaf.supersede(changes);
                }
                // No invalidation is needed, since the name now resolves to another node. Dropping
                // the cached attributes would only cause a pointless request in the middle of an
                // open.
                Some(leaf) if is_granted(leaf) => self.remove_leaf(id, ino),
                Some(_) | None => self.revoke_leaf(id, ino, change),
            }
        }
    }

    /// Lists the open files that were superseded before the latest change. Each item has the change
    /// count at which the file was superseded, its node ID and its size.
    fn old_leaves(&self, id: SubtreeId) -> impl Iterator<Item = (u64, Ino, u64)> {
        let subtree = self.subtrees.get(&id);
        let changes = subtree.map_or(0, |subtree| subtree.changes);
        subtree.into_iter().flat_map(|subtree| &subtree.leaves).filter_map(move |ino| {
            let leaf = self.leaves.get(ino)?;
            match leaf.state {
                LeafState::Superseded(_, superseded_at) if superseded_at < changes => {
                    Some((superseded_at, *ino, leaf.size()))
                }
                LeafState::Superseded(..) | LeafState::Current(_) | LeafState::Revoked => None,
            }
        })
    }

    pub(crate) fn old_bytes(&self, id: SubtreeId) -> usize {
        self.old_leaves(id).map(|(.., size)| round_up_to_pages(size.try_into().unwrap_or(0))).sum()
    }

    /// Revokes the oldest open versions until the rest fit within the limit. Versions superseded by
    /// the last change are kept, since a reader may be partway through them.
    fn revoke_oldest(&mut self, id: SubtreeId, change: &mut Change) {
        let mut newest_first: Vec<_> = self.old_leaves(id).collect();
        newest_first.sort_unstable_by(|a, b| b.cmp(a));
        let mut bytes: u64 = 0;
        for (_, ino, size) in newest_first {
            bytes = bytes.saturating_add(size);
            if bytes <= OLD_BYTES_MAX {
                continue;
            }
            // Drop the file's whole revision, so that no one lists an incomplete set.
            if let Some((subtree, leaf)) = self.subtrees.get_mut(&id).zip(self.leaves.get(&ino))
                && let Some(position) = subtree.older_revision_of(leaf)
                && let Some(revision) = subtree.older.get_mut(position)
            {
                revision.opens = 0;
            }
            self.revoke_leaf(id, ino, change);
        }
        self.drop_closed_revisions(id);
    }

    /// Revokes a leaf, including for open descriptors. Its ID stays reserved until they are closed.
    fn revoke_leaf(&mut self, id: SubtreeId, ino: Ino, change: &mut Change) {
        match self.leaves.get_mut(&ino) {
            Some(leaf) if leaf.opens > 0 => {
                leaf.state = LeafState::Revoked;
                change.pages.push(ino);
            }
            Some(leaf) => {
                leaf.state = LeafState::Revoked;
                self.remove_leaf(id, ino);
                change.attributes.push(ino);
            }
            None => {}
        }
    }

    pub(super) fn remove_leaf(&mut self, id: SubtreeId, ino: Ino) {
        let removed = self.leaves.remove(&ino);
        if let Some(attributes) = removed.and_then(|leaf| leaf.attributes(ino)) {
            self.superseded.add(id, attributes);
        }
        if let Some(subtree) = self.subtrees.get_mut(&id) {
            subtree.leaves.remove(&ino);
        }
    }

    /// Returns the ID of an identical existing leaf, or else a free ID.
    fn claim_leaf(&self, id: SubtreeId, identity: &LeafIdentity) -> Ino {
        let (domain, digest) = match identity.location {
            LeafLocation::Top => (Domain::TopFile, 0),
            LeafLocation::Set { digest } => (Domain::SetFile, digest),
        };
        let parts: [&[u8]; 7] = [
            &id.number().to_le_bytes(),
            &digest.to_le_bytes(),
            identity.name.as_str().as_bytes(),
            identity.object.as_bytes(),
            &identity.version.to_le_bytes(),
            &identity.inputs_hash.to_le_bytes(),
            &identity.modified_ns.to_le_bytes(),
        ];
        self.claim(domain, &parts, |ino| {
            self.leaves.get(&ino).is_some_and(|leaf| {
                let is_alive = leaf.content().is_some();
                is_alive && leaf.subtree == id && leaf.identity == *identity
            })
        })
    }

    /// Returns a free ID for a revision's directory, or for the top directory, whose `digest` is 0.
    fn claim_directory(&self, domain: Domain, id: SubtreeId, digest: u64) -> Ino {
        self.claim(domain, &[&id.number().to_le_bytes(), &digest.to_le_bytes()], |_| false)
    }

    /// Hashes `parts` with increasing salts until the ID is free or already refers to the same
    /// node.
    fn claim(&self, domain: Domain, parts: &[&[u8]], is_same: impl Fn(Ino) -> bool) -> Ino {
        let mut salt: u64 = 0;
        loop {
            let salt_bytes = salt.to_le_bytes();
            let mut salted = parts.to_vec();
            salted.push(&salt_bytes);
            let ino = Ino(self.ids.hash_parts(domain, &salted));
            let is_taken = self.is_file(ino) || self.directories.contains_key(&ino);
            if ino > ROOT && (!is_taken || is_same(ino)) {
                return ino;
            }
            salt = salt.wrapping_add(1);
        }
    }
}

impl Leaf {
    /// Marks a current version as superseded. An already superseded version keeps its change
    /// number.
    fn supersede(&mut self, changes: u64) {
        if let LeafState::Current(content) = &self.state {
            self.state = LeafState::Superseded(Arc::clone(content), changes);
        }
    }
}

fn index_by_name(files: Vec<File>) -> Result<Files, PublishError> {
    if files.len() > SUBTREE_FILES_MAX {
        return Err(PublishError::TooManyFiles { files: files.len() });
    }
    let mut sorted = Files::new();
    for file in files {
        let name = file.name.clone();
        if sorted.insert(name.clone(), file).is_some() {
            return Err(PublishError::DuplicateName { name: name.as_str().to_owned() });
        }
    }
    let conflict =
        sorted.keys().flat_map(FileName::directories).find(|name| sorted.contains_key(*name));
    match conflict.map(str::to_owned) {
        Some(name) => Err(PublishError::FileAndDirectory { name }),
        None => Ok(sorted),
    }
}

/// Groups files by their first path component. [`index_by_name`] has already checked that no name
/// is both a file and a directory.
fn group_by_first_component<'a>(
    files: Vec<(&'a str, &'a File)>,
) -> BTreeMap<&'a str, EntryContents<'a>> {
    let mut names = BTreeMap::new();
    for (name, file) in files {
        let Some((first, rest)) = name.split_once('/') else {
            names.insert(name, EntryContents::File(file));
            continue;
        };
        let contents = names.entry(first).or_insert_with(|| EntryContents::Directory(Vec::new()));
        if let EntryContents::Directory(children) = contents {
            children.push((rest, file));
        }
    }
    names
}

/// Hashes the names, secret IDs and versions of a set of files.
fn digest(ids: &NodeIds, files: &Files) -> u64 {
    let version_bytes = |file: &File| {
        [file.version.to_le_bytes(), file.inputs_hash.to_le_bytes(), file.modified_ns.to_le_bytes()]
            .concat()
    };
    let versions: Vec<_> = files.values().map(version_bytes).collect();
    let parts: Vec<&[u8]> = files
        .values()
        .zip(&versions)
        .flat_map(|(file, version)| {
            [file.name.as_str().as_bytes(), file.object.as_bytes(), version.as_slice()]
        })
        .collect();
    ids.hash_parts(Domain::Revision, &parts)
}
