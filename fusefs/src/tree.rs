//! The file tree, which tracks the files in each subtree, their versions, and what open descriptors
//! may still read.
//!
//! The tree only answers queries about node IDs, and uses no system calls, threads or clocks. The
//! server identifies the caller before it queries the tree.

mod change;
mod listing;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use coffer_memory::Guarded;

use crate::name::{FileName, NAME_BYTES_MAX, SubtreeId};
use crate::namespace::AccessScope;
use crate::nodeid::{Ino, NodeIds, ROOT};
use crate::saturate;

pub(crate) use change::Change;
pub(crate) use listing::Listing;

/// The maximum number of files in a subtree. Each file takes two node IDs and, once looked up,
/// about as much kernel memory as a descriptor.
pub const SUBTREE_FILES_MAX: usize = 10_000;

/// The maximum total size of the old versions that a subtree keeps in locked memory for open
/// descriptors. Versions superseded by the latest change do not count. The limit is enough for
/// eight secrets of the maximum size.
const OLD_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of old revisions that a subtree keeps because their directories are open.
const OPEN_REVISIONS_MAX: usize = 16;

/// The open count of a node that may have been opened under the previous daemon.
const INHERITED_OPENS: u64 = u64::MAX / 2;

/// Returns the memory used by a file of this size, rounded up to at least one whole page.
pub(crate) fn round_up_to_pages(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(rustix::param::page_size())
}

/// Returns the part of a file of `len` bytes that a read request covers.
pub(crate) fn read_range(len: usize, offset: u64, size: u32) -> Range<usize> {
    let end = offset.saturating_add(size.into());
    len.min(saturate(offset))..len.min(saturate(end))
}

/// The directory whose files all belong to one revision, for readers that need a consistent set.
pub(crate) const SET_DIRECTORY: &str = "..data";

/// The file that lists the current versions. A process can `poll` it to wait for a change.
const EVENTS: &str = "..events";

/// A file in a subtree, with its name, owner and secret version.
#[derive(Clone)]
pub struct File {
    /// The file's name in the subtree.
    pub name: FileName,
    /// The owner's user ID on the host.
    pub uid: u32,
    /// The group ID on the host.
    pub gid: u32,
    /// The permission bits. Only the low nine are used.
    pub mode: u32,
    /// The secret's ID.
    pub object: String,
    /// The secret's version. Its contents never change unless `modified_ns` does.
    pub version: u64,
    /// A hash of any other inputs to the contents, such as the secrets that a template includes. It
    /// must differ whenever the same version produces different bytes.
    pub inputs_hash: u64,
    /// The version's creation time, in nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// The file's contents.
    pub content: Arc<Guarded>,
}

impl File {
    /// Returns whether a reader could not tell the two files apart.
    pub fn is_identical(&self, other: &Self) -> bool {
        (&self.name, self.uid, self.gid, self.mode, self.modified_ns)
            == (&other.name, other.uid, other.gid, other.mode, other.modified_ns)
            && self.content.expose() == other.content.expose()
    }
}

/// An error from publishing or replacing a set of files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The subtree already exists.
    #[error("subtree is already published")]
    AlreadyPublished,
    /// The subtree does not exist.
    #[error("subtree is not published")]
    NotPublished,
    /// Two files would have the same name.
    #[error("two files are named {name:?}")]
    DuplicateName {
        /// The duplicate name.
        name: String,
    },
    /// One file has the same name as another file's parent directory.
    #[error("{name:?} is both a file and a directory")]
    FileAndDirectory {
        /// The conflicting name.
        name: String,
    },
    /// The set exceeds the limit on files per subtree.
    #[error("subtree has {files} files; the limit is {SUBTREE_FILES_MAX}")]
    TooManyFiles {
        /// The number of files in the set.
        files: usize,
    },
}

/// The error returned for a subtree that is not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("subtree is not published")]
pub struct NoSuchSubtree;

/// An expected request failure, which maps to an error number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FsError {
    NoEntry,
    NameTooLong,
    NotADirectory,
    IsADirectory,
    Stale,
    Revoked,
    AccessDenied,
    ReadOnly,
    NoAttribute,
    BufferTooSmall,
    Unrecorded,
    NotSupported,
    UnknownIoctl,
    TooManyOpen,
}

/// A node's attributes, as reported by `stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) ino: Ino,
    pub(crate) is_directory: bool,
    /// The number of subdirectories, which determines the link count. Programs such as `find` rely
    /// on it.
    pub(crate) subdirectories: u32,
    pub(crate) size: u64,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) modified_ns: i64,
}

/// The result of a lookup. The kernel may cache it only if `cacheable` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LookupResult {
    pub(crate) attributes: Attributes,
    pub(crate) cacheable: bool,
}

/// The information needed to authorize and audit an open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OpenTarget {
    pub(crate) subtree: SubtreeId,
    pub(crate) scope: Option<AccessScope>,
    pub(crate) name: FileName,
    pub(crate) object: String,
    pub(crate) version: u64,
    pub(crate) inputs_hash: u64,
}

/// The totals reported by `statfs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceUsage {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

/// All subtrees of one superblock.
pub(crate) struct Tree {
    ids: NodeIds,
    subtrees: BTreeMap<SubtreeId, Subtree>,
    directories: BTreeMap<Ino, Directory>,
    /// The [`EVENTS`] node of each subtree.
    events: BTreeMap<Ino, SubtreeId>,
    leaves: BTreeMap<Ino, Leaf>,
    superseded: SupersededAttributes,
}

/// The number of times that a subtree has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeCount {
    pub(crate) subtree: SubtreeId,
    pub(crate) changes: u64,
}

/// The attributes of recently superseded nodes. The kernel may request them in the middle of an
/// open, and replying with `ESTALE` would use up the single retry that the open itself needs.
#[derive(Default)]
struct SupersededAttributes {
    attributes: BTreeMap<Ino, (SubtreeId, Attributes)>,
    order: VecDeque<Ino>,
}

impl SupersededAttributes {
    fn add(&mut self, id: SubtreeId, attributes: Attributes) {
        if self.attributes.insert(attributes.ino, (id, attributes)).is_none() {
            self.order.push_back(attributes.ino);
        }
        if self.order.len() > SUPERSEDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.attributes.remove(&oldest);
        }
    }
}

struct Subtree {
    top: Ino,
    events: Ino,
    changes: u64,
    set: Revision,
    /// The previous revision, kept for processes that are still in its directory.
    previous: Option<Revision>,
    /// Earlier revisions whose directories are open, oldest first. Their files are superseded, so
    /// that they count toward [`OLD_BYTES_MAX`], but can still be opened.
    older: Vec<Revision>,
    scope: Option<AccessScope>,
    /// All leaves in the subtree, including those kept only for an open descriptor.
    leaves: BTreeSet<Ino>,
    /// The summary is cached until the next change, so that a task cannot slow other tasks down by
    /// requesting it repeatedly.
    summary: OnceLock<Summary>,
}

impl Subtree {
    fn revisions(&self) -> impl Iterator<Item = &Revision> {
        self.older.iter().chain(&self.previous).chain([&self.set])
    }

    fn revisions_mut(&mut self) -> impl Iterator<Item = &mut Revision> {
        self.older.iter_mut().chain(&mut self.previous).chain([&mut self.set])
    }

    /// Returns the position in `older` of the revision that contains a leaf.
    fn older_revision_of(&self, leaf: &Leaf) -> Option<usize> {
        let LeafLocation::Set { digest } = leaf.identity.location else { return None };
        self.older.iter().position(|revision| revision.digest == digest)
    }
}

/// A summary of a subtree's files, for `..events` and `statfs`.
struct Summary {
    versions: Arc<str>,
    bytes: u64,
    files: u64,
}

#[derive(Clone, Copy)]
struct Revision {
    digest: u64,
    directory: Ino,
    opens: u64,
}

struct Directory {
    subtree: SubtreeId,
    listing: Arc<Listing>,
    modified_ns: i64,
}

/// A file node, which holds one version of a secret at one path.
struct Leaf {
    subtree: SubtreeId,
    identity: LeafIdentity,
    uid: u32,
    gid: u32,
    mode: u32,
    state: LeafState,
    opens: u64,
    /// True once a read has filled the kernel's page cache.
    is_paged: AtomicBool,
}

/// The inputs that determine a leaf's node ID. Leaves with equal identities have equal contents.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LeafIdentity {
    location: LeafLocation,
    name: FileName,
    object: String,
    version: u64,
    inputs_hash: u64,
    /// Tells two versions apart if a cluster that lost writes has used a number twice.
    modified_ns: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LeafLocation {
    Top,
    Set { digest: u64 },
}

enum LeafState {
    /// The file can be opened.
    Current(Arc<Guarded>),
    /// The file is readable only through open descriptors of it or of its revision. The second
    /// field is the subtree's change count at the time the file was superseded.
    Superseded(Arc<Guarded>, u64),
    /// The file is unreadable. The node is kept so that its ID is not reused while descriptors are
    /// open.
    Revoked,
}

impl Leaf {
    fn content(&self) -> Option<&Arc<Guarded>> {
        match &self.state {
            LeafState::Current(content) | LeafState::Superseded(content, _) => Some(content),
            LeafState::Revoked => None,
        }
    }

    fn attributes(&self, ino: Ino) -> Option<Attributes> {
        self.content().map(|_| Attributes {
            ino,
            is_directory: false,
            subdirectories: 0,
            size: self.size(),
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            modified_ns: self.identity.modified_ns,
        })
    }

    fn size(&self) -> u64 {
        self.content().map_or(0, |content| saturate(content.len()))
    }
}

impl Tree {
    pub(crate) fn new(ids: NodeIds) -> Self {
        Self {
            ids,
            subtrees: BTreeMap::new(),
            directories: BTreeMap::new(),
            events: BTreeMap::new(),
            leaves: BTreeMap::new(),
            superseded: SupersededAttributes::default(),
        }
    }

    /// Returns whether the subtree is published.
    pub(crate) fn has(&self, id: SubtreeId) -> bool {
        self.subtrees.contains_key(&id)
    }

    /// Returns a subtree's top-level directory.
    pub(crate) fn top_directory(&self, id: SubtreeId) -> Option<Ino> {
        self.subtrees.get(&id).map(|subtree| subtree.top)
    }

    /// Looks up a subtree by its name under the hidden root. Only the daemon may see the result.
    pub(crate) fn lookup_subtree(&self, segment: &[u8]) -> Result<LookupResult, FsError> {
        let id = SubtreeId::from_segment(segment).ok_or(FsError::NoEntry)?;
        let subtree = self.subtrees.get(&id).ok_or(FsError::NoEntry)?;
        Ok(LookupResult { attributes: self.attributes(subtree.top)?, cacheable: false })
    }

    /// Looks up a name in one of a subtree's directories.
    pub(crate) fn lookup(&self, parent: Ino, name: &[u8]) -> Result<LookupResult, FsError> {
        if name.len() > NAME_BYTES_MAX {
            return Err(FsError::NameTooLong);
        }
        let Some(directory) = self.directories.get(&parent) else {
            let is_file = self.is_file(parent);
            return Err(if is_file { FsError::NotADirectory } else { FsError::NoEntry });
        };
        let name = str::from_utf8(name).map_err(|_| FsError::NoEntry)?;

        if name == SET_DIRECTORY {
            return self.lookup_revision_directory(parent, directory.subtree);
        }

        let ino = if name == EVENTS {
            let subtree = self.subtrees.get(&directory.subtree);
            subtree.filter(|subtree| subtree.top == parent).ok_or(FsError::NoEntry)?.events
        } else {
            directory.listing.get(name).ok_or(FsError::NoEntry)?.ino
        };
        Ok(LookupResult { attributes: self.attributes(ino)?, cacheable: true })
    }

    fn is_file(&self, ino: Ino) -> bool {
        self.leaves.contains_key(&ino) || self.events.contains_key(&ino)
    }

    fn lookup_revision_directory(
        &self,
        parent: Ino,
        id: SubtreeId,
    ) -> Result<LookupResult, FsError> {
        let subtree = self.subtrees.get(&id).filter(|subtree| subtree.top == parent);
        let set = subtree.ok_or(FsError::NoEntry)?.set;
        // Disable caching, so that paths through this directory always reach the newest revision.
        Ok(LookupResult { attributes: self.attributes(set.directory)?, cacheable: false })
    }

    /// Returns a node's attributes for `stat`, or `Stale` if the node was revoked or is unknown.
    pub(crate) fn attributes(&self, ino: Ino) -> Result<Attributes, FsError> {
        let empty_directory = Attributes {
            ino,
            is_directory: true,
            subdirectories: 0,
            size: 0,
            mode: 0o555,
            uid: 0,
            gid: 0,
            modified_ns: 0,
        };

        if ino == ROOT {
            return Ok(empty_directory);
        }
        if let Some(Directory { listing, modified_ns, .. }) = self.directories.get(&ino) {
            let subdirectories = saturate(listing.directories().count());
            return Ok(Attributes { subdirectories, modified_ns: *modified_ns, ..empty_directory });
        }
        if self.events.contains_key(&ino) {
            // As with files in `/proc`, the size is unknown until the file is read.
            return Ok(Attributes { is_directory: false, mode: 0o444, ..empty_directory });
        }
        if let Some(leaf) = self.leaves.get(&ino) {
            return leaf.attributes(ino).ok_or(FsError::Stale);
        }

        // The kernel may ask about a version that was replaced in the middle of an open. Keep
        // answering while its subtree is published, or the open would use up its only retry.
        match self.superseded.attributes.get(&ino) {
            Some((id, attributes)) if self.has(*id) => Ok(*attributes),
            Some(_) | None => Err(FsError::Stale),
        }
    }

    /// Returns a directory's entries and the processes allowed to list them. The hidden root's
    /// listing is always empty.
    pub(crate) fn listing(&self, ino: Ino) -> Result<(Arc<Listing>, Option<AccessScope>), FsError> {
        if ino == ROOT {
            return Ok((Arc::default(), None));
        }
        let Some(directory) = self.directories.get(&ino) else {
            return Err(if self.is_file(ino) { FsError::NotADirectory } else { FsError::Stale });
        };
        let subtree = self.subtrees.get(&directory.subtree).ok_or(FsError::Stale)?;
        Ok((Arc::clone(&directory.listing), subtree.scope.clone()))
    }

    /// If `ino` is an `..events` node, returns its subtree's change count and access scope.
    pub(crate) fn change_count(&self, ino: Ino) -> Option<(ChangeCount, Option<AccessScope>)> {
        let id = *self.events.get(&ino)?;
        let subtree = self.subtrees.get(&id)?;
        Some((ChangeCount { subtree: id, changes: subtree.changes }, subtree.scope.clone()))
    }

    /// Returns the name and version of each file in a subtree, one per line.
    pub(crate) fn versions(&self, id: SubtreeId) -> Arc<str> {
        self.summary(id).map_or_default(|summary| Arc::clone(&summary.versions))
    }

    fn summary(&self, id: SubtreeId) -> Option<&Summary> {
        Some(self.subtrees.get(&id)?.summary.get_or_init(|| {
            let files =
                self.current_files(id).map(|leaf| (&leaf.identity.name, leaf.identity.version));
            let sorted: BTreeMap<_, _> = files.collect();
            let to_line =
                |(name, version): (&FileName, u64)| format!("{} {version}\n", name.as_str());
            Summary {
                files: saturate(sorted.len()),
                bytes: self.current_files(id).map(Leaf::size).fold(0, u64::saturating_add),
                versions: sorted.into_iter().map(to_line).collect::<String>().into(),
            }
        }))
    }

    /// Returns a subtree's current files.
    fn current_files(&self, id: SubtreeId) -> impl Iterator<Item = &Leaf> {
        self.files_below(self.top_directory(id)).filter_map(|ino| self.leaves.get(&ino))
    }

    /// Returns the given directories and all their subdirectories, recursively.
    fn directories_below(&self, roots: impl IntoIterator<Item = Ino>) -> Vec<Ino> {
        let mut directories: Vec<Ino> = roots.into_iter().collect();
        let mut next = 0;
        while let Some(ino) = directories.get(next).copied() {
            if let Some(directory) = self.directories.get(&ino) {
                directories.extend(directory.listing.directories());
            }
            next += 1;
        }
        directories
    }

    /// Returns all files under the given directories, recursively.
    fn files_below(&self, roots: impl IntoIterator<Item = Ino>) -> impl Iterator<Item = Ino> {
        let directories = self.directories_below(roots).into_iter();
        directories
            .filter_map(|ino| self.directories.get(&ino))
            .flat_map(|directory| directory.listing.files())
    }

    /// Returns the information needed to authorize an open. A superseded node is stale unless it is
    /// pinned for the caller, so the kernel repeats the lookup and opens the new version.
    pub(crate) fn open_target(&self, ino: Ino, is_pinned: bool) -> Result<OpenTarget, FsError> {
        let leaf = self.openable_leaf(ino, is_pinned)?;
        let subtree = self.subtrees.get(&leaf.subtree).ok_or(FsError::Stale)?;
        Ok(OpenTarget {
            subtree: leaf.subtree,
            scope: subtree.scope.clone(),
            name: leaf.identity.name.clone(),
            object: leaf.identity.object.clone(),
            version: leaf.identity.version,
            inputs_hash: leaf.identity.inputs_hash,
        })
    }

    fn openable_leaf(&self, ino: Ino, is_pinned: bool) -> Result<&Leaf, FsError> {
        if ino == ROOT || self.directories.contains_key(&ino) {
            return Err(FsError::IsADirectory);
        }
        let leaf = self.leaves.get(&ino).ok_or(FsError::Stale)?;
        let revision = || self.subtrees.get(&leaf.subtree)?.older_revision_of(leaf);
        match leaf.state {
            LeafState::Current(_) => Ok(leaf),
            LeafState::Superseded(..) if is_pinned || revision().is_some() => Ok(leaf),
            LeafState::Superseded(..) | LeafState::Revoked => Err(FsError::Stale),
        }
    }

    /// Increments a node's open count, so that its version stays readable after being superseded.
    pub(crate) fn open(&mut self, ino: Ino) -> Result<(), FsError> {
        self.openable_leaf(ino, false)?;
        if let Some(leaf) = self.leaves.get_mut(&ino) {
            leaf.opens = leaf.opens.saturating_add(1);
        }
        Ok(())
    }

    /// Treats every file in a subtree as open for as long as it is published. This is used after a
    /// restart, when the tree cannot know which files were opened under the previous daemon.
    pub(crate) fn hold_open(&mut self, id: SubtreeId) {
        let Some(subtree) = self.subtrees.get_mut(&id) else { return };
        subtree.set.opens = INHERITED_OPENS;
        for ino in &subtree.leaves {
            if let Some(leaf) = self.leaves.get_mut(ino) {
                leaf.opens = INHERITED_OPENS;
            }
        }
    }

    /// Decrements a node's open count. Returns `true` if the kernel may still cache pages that are
    /// no longer in use.
    pub(crate) fn release(&mut self, ino: Ino) -> bool {
        let Some(leaf) = self.leaves.get_mut(&ino) else { return false };
        leaf.opens = leaf.opens.saturating_sub(1);
        if leaf.opens > 0 {
            return false;
        }
        let is_paged = leaf.is_paged.swap(false, Ordering::Relaxed);
        let id = leaf.subtree;
        if self.openable_leaf(ino, false).is_err() {
            self.remove_leaf(id, ino);
        }
        is_paged
    }

    /// Counts an open of a directory. A revision stays readable while its directory is open.
    pub(crate) fn open_directory(&mut self, ino: Ino) -> Result<(), FsError> {
        self.listing(ino)?;
        if let Some((_, revision)) = self.revision_mut(ino) {
            revision.opens = revision.opens.saturating_add(1);
        }
        Ok(())
    }

    pub(crate) fn release_directory(&mut self, ino: Ino) {
        if let Some((id, revision)) = self.revision_mut(ino) {
            revision.opens = revision.opens.saturating_sub(1);
            self.drop_closed_revisions(id);
        }
    }

    fn revision_mut(&mut self, directory: Ino) -> Option<(SubtreeId, &mut Revision)> {
        let id = self.directories.get(&directory)?.subtree;
        let mut revisions = self.subtrees.get_mut(&id)?.revisions_mut();
        Some((id, revisions.find(|revision| revision.directory == directory)?))
    }

    /// Returns the contents of this node's exact version and the range to read. Reads that fill the
    /// page cache are recorded, so that the pages can be dropped later.
    pub(crate) fn read(
        &self,
        ino: Ino,
        offset: u64,
        size: u32,
        is_for_pages: bool,
    ) -> Result<(Arc<Guarded>, Range<usize>), FsError> {
        if ino == ROOT || self.directories.contains_key(&ino) {
            return Err(FsError::IsADirectory);
        }
        // Reads come only from open descriptors, so a missing node must have been revoked.
        let leaf = self.leaves.get(&ino).ok_or(FsError::Revoked)?;
        let content = leaf.content().ok_or(FsError::Revoked)?;
        if is_for_pages {
            leaf.is_paged.store(true, Ordering::Relaxed);
        }
        Ok((Arc::clone(content), read_range(content.len(), offset, size)))
    }

    /// Returns the value of an extended attribute as text.
    pub(crate) fn attribute(&self, ino: Ino, attribute: &[u8]) -> Result<String, FsError> {
        let is_directory = ino == ROOT || self.directories.contains_key(&ino);
        if is_directory || self.events.contains_key(&ino) {
            return Err(FsError::NoAttribute);
        }
        let leaf = self.leaves.get(&ino).ok_or(FsError::Stale)?;
        match attribute {
            ATTRIBUTE_ID => Ok(leaf.identity.object.clone()),
            ATTRIBUTE_VERSION => Ok(leaf.identity.version.to_string()),
            _ => Err(FsError::NoAttribute),
        }
    }

    /// Returns the NUL-terminated names of the extended attributes.
    pub(crate) fn attribute_names(&self, ino: Ino) -> Result<Vec<u8>, FsError> {
        let has_no_xattrs = self.attributes(ino)?.is_directory || self.events.contains_key(&ino);
        let names: &[&[u8]] = if has_no_xattrs { &[] } else { &[ATTRIBUTE_ID, ATTRIBUTE_VERSION] };
        Ok(names.iter().flat_map(|name| [*name, b"\0"]).flatten().copied().collect())
    }

    /// Returns the total size and file count of a node's subtree.
    pub(crate) fn usage(&self, ino: Ino) -> SpaceUsage {
        let id = match (self.directories.get(&ino), self.events.get(&ino)) {
            (Some(directory), _) => Some(directory.subtree),
            (None, Some(id)) => Some(*id),
            (None, None) => self.leaves.get(&ino).map(|leaf| leaf.subtree),
        };
        let summary = id.and_then(|id| self.summary(id));
        let (bytes, files) = summary.map_or((0, 0), |summary| (summary.bytes, summary.files));
        SpaceUsage { bytes, files }
    }
}

/// The maximum number of superseded nodes whose attributes are kept.
const SUPERSEDED_MAX: usize = 4096;

const ATTRIBUTE_ID: &[u8] = b"user.secret.id";
const ATTRIBUTE_VERSION: &[u8] = b"user.secret.version";
