//! How a subtree comes, changes in one step, and goes.
//!
//! Each change names the nodes of which the kernel may hold something that is no longer true; telling
//! it is the caller's business.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use super::listing::Entry;
use super::{
    Directory, File, Identity, Leaf, Listing, NoSuchSubtree, OLD_BYTES_MAX, Place, PublishError,
    Revision, SUBTREE_FILES_MAX, Standing, Subtree, Tree, in_pages,
};
use crate::name::{FileName, SubtreeId};
use crate::namespace::Inside;
use crate::nodeid::{Domain, Ino, NodeIds, ROOT};

/// What the kernel should forget after a change.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    /// Nodes whose attributes may differ now.
    pub(crate) attributes: Vec<Ino>,
    /// Nodes whose bytes must not be read from the page cache any more.
    pub(crate) pages: Vec<Ino>,
}

type Files = BTreeMap<FileName, File>;

/// What a name in a directory stands for: a file, or the files below it with the rest of their names.
enum Named<'a> {
    File(&'a File),
    Directory(Vec<(&'a str, &'a File)>),
}

impl Tree {
    /// Shows a new subtree.
    pub(crate) fn publish(&mut self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        if self.subtrees.contains_key(&id) {
            return Err(PublishError::AlreadyPlanted);
        }
        let files = by_name(files)?;
        let top = self.claim_directory(Domain::TopDirectory, id, 0);
        let empty = Directory { subtree: id, listing: Arc::default(), modified_ns: 0 };
        self.directories.insert(top, empty);
        let events = self.claim(Domain::Events, &[&id.number().to_le_bytes()], |_| false);
        self.events.insert(events, id);
        let set = self.revision_of(id, &files);
        let (changes, previous, admitted, leaves) = (0, None, None, BTreeSet::new());
        let summary = OnceLock::new();
        let published = Subtree { top, events, changes, set, previous, admitted, leaves, summary };
        self.subtrees.insert(id, published);
        self.show(id, &files);
        Ok(())
    }

    /// Changes all files of a subtree in one step. A file of a version that was there before keeps
    /// its node and its bytes. What is gone stays readable for its open descriptors only if the
    /// subtree still shows its secret, and not past [`OLD_BYTES_MAX`].
    pub(crate) fn replace(
        &mut self,
        id: SubtreeId,
        files: Vec<File>,
    ) -> Result<Change, PublishError> {
        if !self.subtrees.contains_key(&id) {
            return Err(PublishError::NotPlanted);
        }
        let files = by_name(files)?;
        let set = self.revision_of(id, &files);
        if let Some(subtree) = self.subtrees.get_mut(&id)
            && subtree.set.digest != set.digest
        {
            subtree.changes = subtree.changes.saturating_add(1);
            let before = std::mem::replace(&mut subtree.set, set);
            let dropped = subtree.previous.replace(before);
            if let Some(dropped) = dropped.filter(|dropped| dropped.digest != set.digest) {
                self.remove_directories([dropped.directory]);
            }
        }
        let mut change = Change { attributes: self.show(id, &files), pages: Vec::new() };
        let objects = files.values().map(|file| file.object.as_str()).collect();
        self.retire(id, &objects, &mut change);
        self.end_oldest(id, &mut change);
        Ok(change)
    }

    /// From now on those inside may open, and nobody else.
    pub(crate) fn admit(
        &mut self,
        id: SubtreeId,
        inside: impl Into<Inside>,
    ) -> Result<(), NoSuchSubtree> {
        let subtree = self.subtrees.get_mut(&id).ok_or(NoSuchSubtree)?;
        subtree.admitted = Some(inside.into());
        Ok(())
    }

    /// Takes one version away, also from descriptors that are open.
    pub(crate) fn revoke(&mut self, id: SubtreeId, object: &str, version: u64) -> Change {
        let mut change = Change::default();
        let Some(subtree) = self.subtrees.get_mut(&id) else { return change };
        subtree.changes = subtree.changes.saturating_add(1);
        subtree.summary.take();
        let is_meant =
            |leaf: &Leaf| leaf.identity.object == object && leaf.identity.version == version;
        let gone: BTreeSet<Ino> = subtree
            .leaves
            .iter()
            .filter(|ino| self.leaves.get(ino).is_some_and(is_meant))
            .copied()
            .collect();
        for directory in self.directories.values_mut().filter(|of| of.subtree == id) {
            if directory.listing.files().any(|ino| gone.contains(&ino)) {
                directory.listing = Arc::new(directory.listing.only(|ino| !gone.contains(&ino)));
            }
        }
        for ino in gone {
            self.take_away(id, ino, &mut change);
        }
        change
    }

    /// Takes the whole subtree away, also from descriptors that are open.
    pub(crate) fn withdraw(&mut self, id: SubtreeId) -> Change {
        let mut change = Change::default();
        let Some(subtree) = self.subtrees.remove(&id) else { return change };
        self.events.remove(&subtree.events);
        change.attributes.push(subtree.events);
        let sets = subtree.previous.iter().chain([&subtree.set]).map(|set| set.directory);
        change.attributes.extend(self.remove_directories(sets.chain([subtree.top])));
        for ino in subtree.leaves {
            self.take_away(id, ino, &mut change);
        }
        change
    }

    /// Takes every subtree away.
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

    /// Which revision a set of files is.
    fn revision_of(&mut self, id: SubtreeId, files: &Files) -> Revision {
        let digest = digest(&self.ids, files);
        let same = self.subtrees.get(&id).and_then(|subtree| {
            let known = subtree.previous.iter().chain([&subtree.set]);
            known.copied().find(|known| known.digest == digest)
        });
        same.unwrap_or_else(|| {
            let directory = self.claim_directory(Domain::SetDirectory, id, digest);
            Revision { digest, directory }
        })
    }

    /// Puts the files into the top directory and into that of their revision. Gives back the nodes
    /// that were there before with other attributes.
    fn show(&mut self, id: SubtreeId, files: &Files) -> Vec<Ino> {
        let Some(subtree) = self.subtrees.get_mut(&id) else { return Vec::new() };
        subtree.summary.take();
        let (top, set) = (subtree.top, subtree.set);
        let mut changed = Vec::new();
        let all = || files.iter().map(|(name, file)| (name.as_str(), file)).collect();
        self.fill(top, id, Place::Top, all(), &mut changed);
        self.fill(set.directory, id, Place::Set { digest: set.digest }, all(), &mut changed);
        changed
    }

    /// Makes a directory show these files, by their names below it. A directory that was in it keeps its node while any file
    /// is in that: a process may stand there, or have it open.
    fn fill(
        &mut self,
        directory: Ino,
        id: SubtreeId,
        place: Place,
        files: Vec<(&str, &File)>,
        changed: &mut Vec<Ino>,
    ) {
        let modified_ns = files.iter().map(|(_, file)| file.modified_ns).max().unwrap_or(0);
        let before = self.directories.get(&directory).map(|one| Arc::clone(&one.listing));
        // What is new to the kernel needs no notice.
        changed.extend(before.as_ref().map(|_| directory));
        let before = before.unwrap_or_default();
        let mut entries = Vec::new();
        for (name, named) in by_first_part(files) {
            let (ino, is_directory) = match named {
                Named::File(file) => (self.put(id, place, file, changed), false),
                Named::Directory(files) => {
                    let known = before.get(name).filter(|entry| entry.is_directory);
                    let parts = [&directory.0.to_le_bytes(), name.as_bytes()];
                    let fresh = || self.claim(Domain::Subdirectory, &parts, |_| false);
                    let ino = known.map_or_else(fresh, |entry| entry.ino);
                    self.fill(ino, id, place, files, changed);
                    (ino, true)
                }
            };
            entries.push(Entry { name: name.into(), ino, is_directory });
        }
        let listing = Arc::new(Listing::of(entries.into_iter()));
        let stay: BTreeSet<Ino> = listing.directories().collect();
        changed.extend(
            self.remove_directories(before.directories().filter(|ino| !stay.contains(ino))),
        );
        if let Some(subtree) = self.subtrees.get_mut(&id) {
            subtree.leaves.extend(listing.files());
        }
        self.directories.insert(directory, Directory { subtree: id, listing, modified_ns });
    }

    /// Removes directories with all that are in them, and gives their nodes. Their files are the caller's business.
    fn remove_directories(&mut self, outermost: impl IntoIterator<Item = Ino>) -> Vec<Ino> {
        let all = self.directories_below(outermost);
        for ino in &all {
            self.directories.remove(ino);
        }
        all
    }

    fn put(&mut self, id: SubtreeId, place: Place, file: &File, changed: &mut Vec<Ino>) -> Ino {
        let identity = Identity {
            place,
            name: file.name.clone(),
            object: file.object.clone(),
            version: file.version,
            blend: file.blend,
        };
        let ino = self.claim_leaf(id, &identity);
        let before = self.leaves.remove(&ino);
        let mode = file.mode & 0o777;
        if let Some(before) = &before
            && (before.uid, before.gid, before.mode, before.modified_ns)
                != (file.uid, file.gid, mode, file.modified_ns)
        {
            changed.push(ino);
        }
        // A version keeps the bytes that it came with: an open descriptor may be half through them.
        let kept = before.as_ref().and_then(Leaf::content).map(Arc::clone);
        let content = kept.unwrap_or_else(|| Arc::clone(&file.content));
        let leaf = Leaf {
            subtree: id,
            identity,
            uid: file.uid,
            gid: file.gid,
            mode,
            modified_ns: file.modified_ns,
            standing: Standing::Current(content),
            opens: before.as_ref().map_or(0, |before| before.opens),
            is_paged: before.map_or_else(AtomicBool::default, |before| before.is_paged),
        };
        self.leaves.insert(ino, leaf);
        ino
    }

    /// Lets go of every leaf that no directory of the subtree shows.
    fn retire(&mut self, id: SubtreeId, objects: &BTreeSet<&str>, change: &mut Change) {
        let Some(subtree) = self.subtrees.get(&id) else { return };
        let is_granted = |leaf: &Leaf| objects.contains(leaf.identity.object.as_str());
        for ino in self.directories_below(subtree.previous.map(|previous| previous.directory)) {
            let Some(directory) = self.directories.get_mut(&ino) else { continue };
            let leaves = &self.leaves;
            let left = directory.listing.only(|ino| leaves.get(&ino).is_some_and(is_granted));
            directory.listing = Arc::new(left);
        }
        let sets = subtree.previous.iter().chain([&subtree.set]).map(|set| set.directory);
        let shown: BTreeSet<Ino> = self.files_below(sets.chain([subtree.top])).collect();
        let gone: Vec<Ino> = subtree.leaves.difference(&shown).copied().collect();
        let changes = subtree.changes;
        for ino in gone {
            match self.leaves.get_mut(&ino) {
                Some(leaf) if is_granted(leaf) && leaf.opens > 0 => leaf.supersede(changes),
                // Nothing to tell the kernel: its name leads elsewhere now, and attributes that
                // were forgotten could only be asked for in vain, in the middle of an open.
                Some(leaf) if is_granted(leaf) => self.remove_leaf(id, ino),
                Some(_) | None => self.take_away(id, ino, change),
            }
        }
    }

    /// Returns the open leaves that were superseded before the last change: when, and their sizes.
    fn old_leaves(&self, id: SubtreeId) -> impl Iterator<Item = (u64, Ino, u64)> {
        let subtree = self.subtrees.get(&id);
        let changes = subtree.map_or(0, |subtree| subtree.changes);
        subtree.into_iter().flat_map(|subtree| &subtree.leaves).filter_map(move |ino| {
            let leaf = self.leaves.get(ino)?;
            match leaf.standing {
                Standing::Superseded(_, at) if at < changes => Some((at, *ino, leaf.size())),
                Standing::Superseded(..) | Standing::Current(_) | Standing::Revoked => None,
            }
        })
    }

    pub(crate) fn old_bytes(&self, id: SubtreeId) -> usize {
        self.old_leaves(id).map(|(.., size)| in_pages(size.try_into().unwrap_or(0))).sum()
    }

    /// Takes the oldest versions from open descriptors, until the others fit. What the last change superseded stays: somebody
    /// may be half through it.
    fn end_oldest(&mut self, id: SubtreeId, change: &mut Change) {
        let mut newest_first: Vec<_> = self.old_leaves(id).collect();
        newest_first.sort_unstable_by(|a, b| b.cmp(a));
        let mut bytes: u64 = 0;
        for (_, ino, size) in newest_first {
            bytes = bytes.saturating_add(size);
            if bytes > OLD_BYTES_MAX {
                self.take_away(id, ino, change);
            }
        }
    }

    /// Ends a leaf, also for open descriptors, and keeps its id from being used under them.
    fn take_away(&mut self, id: SubtreeId, ino: Ino, change: &mut Change) {
        match self.leaves.get_mut(&ino) {
            Some(leaf) if leaf.opens > 0 => {
                leaf.standing = Standing::Revoked;
                change.pages.push(ino);
            }
            Some(leaf) => {
                leaf.standing = Standing::Revoked;
                self.remove_leaf(id, ino);
                change.attributes.push(ino);
            }
            None => {}
        }
    }

    pub(super) fn remove_leaf(&mut self, id: SubtreeId, ino: Ino) {
        let removed = self.leaves.remove(&ino);
        if let Some(attributes) = removed.and_then(|leaf| leaf.attributes(ino)) {
            self.former.add(id, attributes);
        }
        if let Some(subtree) = self.subtrees.get_mut(&id) {
            subtree.leaves.remove(&ino);
        }
    }

    /// The id for a leaf: that of the node that is the same already, else a free one.
    fn claim_leaf(&self, id: SubtreeId, identity: &Identity) -> Ino {
        let (domain, digest) = match identity.place {
            Place::Top => (Domain::TopFile, 0),
            Place::Set { digest } => (Domain::SetFile, digest),
        };
        let parts: [&[u8]; 6] = [
            &id.number().to_le_bytes(),
            &digest.to_le_bytes(),
            identity.name.as_str().as_bytes(),
            identity.object.as_bytes(),
            &identity.version.to_le_bytes(),
            &identity.blend.to_le_bytes(),
        ];
        self.claim(domain, &parts, |ino| {
            self.leaves.get(&ino).is_some_and(|leaf| {
                let is_alive = leaf.content().is_some();
                is_alive && leaf.subtree == id && leaf.identity == *identity
            })
        })
    }

    fn claim_directory(&self, domain: Domain, id: SubtreeId, digest: u64) -> Ino {
        self.claim(domain, &[&id.number().to_le_bytes(), &digest.to_le_bytes()], |_| false)
    }

    /// The first id of the series for these parts that is free or the same thing already.
    fn claim(&self, domain: Domain, parts: &[&[u8]], is_same: impl Fn(Ino) -> bool) -> Ino {
        let mut salt: u64 = 0;
        loop {
            let salt_bytes = salt.to_le_bytes();
            let mut salted = parts.to_vec();
            salted.push(&salt_bytes);
            let ino = Ino(self.ids.value(domain, &salted));
            let is_taken = self.is_file(ino) || self.directories.contains_key(&ino);
            if ino > ROOT && (!is_taken || is_same(ino)) {
                return ino;
            }
            salt = salt.wrapping_add(1);
        }
    }
}

impl Leaf {
    /// A version that was superseded before stays as old as it is.
    fn supersede(&mut self, changes: u64) {
        if let Standing::Current(content) = &self.standing {
            self.standing = Standing::Superseded(Arc::clone(content), changes);
        }
    }
}

fn by_name(files: Vec<File>) -> Result<Files, PublishError> {
    if files.len() > SUBTREE_FILES_MAX {
        return Err(PublishError::TooManyFiles { files: files.len() });
    }
    let mut sorted = Files::new();
    for file in files {
        let name = file.name.clone();
        if sorted.insert(name.clone(), file).is_some() {
            return Err(PublishError::NameTwice { name: name.as_str().to_owned() });
        }
    }
    let both =
        sorted.keys().flat_map(FileName::directories).find(|name| sorted.contains_key(*name));
    match both.map(str::to_owned) {
        Some(name) => Err(PublishError::FileAndDirectory { name }),
        None => Ok(sorted),
    }
}

/// The names of one directory. No name is both a file's and a directory's: [`by_name`] has seen to that.
fn by_first_part<'a>(files: Vec<(&'a str, &'a File)>) -> BTreeMap<&'a str, Named<'a>> {
    let mut names = BTreeMap::new();
    for (name, file) in files {
        let Some((first, rest)) = name.split_once('/') else {
            names.insert(name, Named::File(file));
            continue;
        };
        let named = names.entry(first).or_insert_with(|| Named::Directory(Vec::new()));
        if let Named::Directory(below) = named {
            below.push((rest, file));
        }
    }
    names
}

/// A number for the whole set: names, secrets and versions.
fn digest(ids: &NodeIds, files: &Files) -> u64 {
    let numbers = |file: &File| [file.version.to_le_bytes(), file.blend.to_le_bytes()].concat();
    let versions: Vec<_> = files.values().map(numbers).collect();
    let parts: Vec<&[u8]> = files
        .values()
        .zip(&versions)
        .flat_map(|(file, version)| {
            [file.name.as_str().as_bytes(), file.object.as_bytes(), version.as_slice()]
        })
        .collect();
    ids.value(Domain::Revision, &parts)
}
