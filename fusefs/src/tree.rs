//! The pure tree: which files a subtree shows, which version is behind each, and what an open
//! descriptor may still read.
//!
//! It answers questions about node ids and does nothing else: no kernel, no thread, no clock. Who
//! the caller is has been decided before it is asked.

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
use crate::namespace::Inside;
use crate::nodeid::{Ino, NodeIds, ROOT};

pub(crate) use change::Change;
pub(crate) use listing::Listing;

/// The most files that one subtree shows. Each costs two node ids and one descriptor's worth of
/// kernel memory when it is looked up.
pub const SUBTREE_FILES_MAX: usize = 10_000;

/// Bytes of old versions that a subtree keeps for open descriptors, beside those that the last change superseded: eight of
/// the largest secrets. They are in locked memory.
const OLD_BYTES_MAX: u64 = 4 << 20;

/// Returns the memory that a file of this size takes: whole pages, and one at least.
pub(crate) fn in_pages(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(4096)
}

/// The directory whose files are of one revision, for a set that must be read whole.
pub(crate) const SET_DIRECTORY: &str = "..data";

/// The file that tells which versions are shown. Whoever waits for it by `poll` is woken when that changes.
const EVENTS: &str = "..events";

/// One file of a subtree: where it appears, who owns it, and the version behind it.
#[derive(Clone)]
pub struct File {
    /// The file's name in the subtree.
    pub name: FileName,
    /// The owner, as the host numbers users.
    pub uid: u32,
    /// The group, as the host numbers groups.
    pub gid: u32,
    /// The permission bits; only the low nine count.
    pub mode: u32,
    /// The identity of the secret.
    pub object: String,
    /// The version of the secret. A version never changes its content.
    pub version: u64,
    /// What else its bytes are made of, as a number: another one wherever the same version gives other bytes.
    pub blend: u64,
    /// When the version was made, in nanoseconds since 1970.
    pub modified_ns: i64,
    /// The bytes.
    pub content: Arc<Guarded>,
}

/// Why a set of files was not taken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The subtree is there already.
    #[error("subtree is published already")]
    AlreadyPlanted,
    /// The subtree is not there.
    #[error("subtree is not published")]
    NotPlanted,
    /// Two files would have the same name.
    #[error("two files are named {name:?}")]
    NameTwice {
        /// The name.
        name: String,
    },
    /// A file would have the name of a directory that another one is in.
    #[error("{name:?} is both a file and a directory")]
    FileAndDirectory {
        /// The name.
        name: String,
    },
    /// More than a subtree shows.
    #[error("subtree has {files} files, at most {SUBTREE_FILES_MAX} are allowed")]
    TooManyFiles {
        /// Files that were asked for.
        files: usize,
    },
}

/// The subtree that was named is not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("subtree is not published")]
pub struct NoSuchSubtree;

/// A lawful no, to be turned into an error number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoEntry,
    NameTooLong,
    NotADirectory,
    IsADirectory,
    Stale,
    Revoked,
    Stranger,
    ReadOnly,
    NoAttribute,
    BufferTooSmall,
    Unrecorded,
    NotOffered,
    NoSuchControl,
    TooManyOpen,
}

/// What `stat` tells of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) ino: Ino,
    pub(crate) is_directory: bool,
    /// Programs such as `find` go by their number.
    pub(crate) subdirectories: u32,
    pub(crate) size: u64,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) modified_ns: i64,
}

/// A name that was found. The kernel may remember it only if it is lasting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) attributes: Attributes,
    pub(crate) lasting: bool,
}

/// What is needed to decide whether a caller may open a node, and to write it down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Door {
    pub(crate) subtree: SubtreeId,
    pub(crate) admitted: Option<Inside>,
    pub(crate) name: FileName,
    pub(crate) object: String,
    pub(crate) version: u64,
}

/// The sizes that `statfs` tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

/// All subtrees of one superblock.
pub(crate) struct Tree {
    ids: NodeIds,
    subtrees: BTreeMap<SubtreeId, Subtree>,
    directories: BTreeMap<Ino, Directory>,
    /// The nodes of [`EVENTS`].
    events: BTreeMap<Ino, SubtreeId>,
    leaves: BTreeMap<Ino, Leaf>,
    former: Former,
}

/// What is shown now, and how often that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct News {
    pub(crate) subtree: SubtreeId,
    pub(crate) changes: u64,
}

/// The attributes of nodes that were superseded a while ago. The kernel may ask for them in the
/// middle of an open; a stale answer would use up the one repetition that the open itself needs.
#[derive(Default)]
struct Former {
    attributes: BTreeMap<Ino, (SubtreeId, Attributes)>,
    order: VecDeque<Ino>,
}

impl Former {
    fn add(&mut self, id: SubtreeId, attributes: Attributes) {
        if self.attributes.insert(attributes.ino, (id, attributes)).is_none() {
            self.order.push_back(attributes.ino);
        }
        if self.order.len() > FORMER_MAX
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
    /// The revision before, for whoever is in its directory.
    previous: Option<Revision>,
    admitted: Option<Inside>,
    /// Every leaf of the subtree, also those that only an open descriptor holds.
    leaves: BTreeSet<Ino>,
    /// Computed once after each change, so that a task cannot make others wait by asking often.
    summary: OnceLock<Summary>,
}

/// What a subtree shows, as `..events` and `statfs` report it.
struct Summary {
    versions: Arc<str>,
    bytes: u64,
    files: u64,
}

#[derive(Clone, Copy)]
struct Revision {
    digest: u64,
    directory: Ino,
}

struct Directory {
    subtree: SubtreeId,
    listing: Arc<Listing>,
    modified_ns: i64,
}

/// One version of one secret at one place.
struct Leaf {
    subtree: SubtreeId,
    identity: Identity,
    uid: u32,
    gid: u32,
    mode: u32,
    modified_ns: i64,
    standing: Standing,
    opens: u64,
    /// True once a read has filled the kernel's page cache.
    is_paged: AtomicBool,
}

/// What a node id stands for. Equal identities have equal bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    place: Place,
    name: FileName,
    object: String,
    version: u64,
    blend: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Top,
    Set { digest: u64 },
}

enum Standing {
    /// May be opened.
    Current(Arc<Guarded>),
    /// Only descriptors that are open already read it. With the number of the change that superseded it.
    Superseded(Arc<Guarded>, u64),
    /// Nobody reads it; the node is kept so that its id is not used again under open descriptors.
    Revoked,
}

impl Leaf {
    fn content(&self) -> Option<&Arc<Guarded>> {
        match &self.standing {
            Standing::Current(content) | Standing::Superseded(content, _) => Some(content),
            Standing::Revoked => None,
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
            modified_ns: self.modified_ns,
        })
    }

    fn size(&self) -> u64 {
        self.content().map_or(0, |content| u64::try_from(content.len()).unwrap_or(u64::MAX))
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
            former: Former::default(),
        }
    }

    /// True if the subtree is published.
    pub(crate) fn has(&self, id: SubtreeId) -> bool {
        self.subtrees.contains_key(&id)
    }

    /// The directory that a subtree shows.
    pub(crate) fn top(&self, id: SubtreeId) -> Option<Ino> {
        self.subtrees.get(&id).map(|subtree| subtree.top)
    }

    /// The subtree of a name below the hidden root. Only the daemon may be given the answer.
    pub(crate) fn subtree_named(&self, segment: &[u8]) -> Result<Found, Refusal> {
        let id = SubtreeId::of_segment(segment).ok_or(Refusal::NoEntry)?;
        let subtree = self.subtrees.get(&id).ok_or(Refusal::NoEntry)?;
        Ok(Found { attributes: self.attributes(subtree.top)?, lasting: false })
    }

    /// A name in a directory of a subtree.
    pub(crate) fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Found, Refusal> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Refusal::NameTooLong);
        }
        let Some(directory) = self.directories.get(&parent) else {
            return Err(if self.is_file(parent) {
                Refusal::NotADirectory
            } else {
                Refusal::NoEntry
            });
        };
        let name = str::from_utf8(name).map_err(|_| Refusal::NoEntry)?;
        if name == SET_DIRECTORY {
            return self.set_directory(parent, directory.subtree);
        }
        if name == EVENTS {
            let subtree = self.subtrees.get(&directory.subtree);
            let subtree = subtree.filter(|subtree| subtree.top == parent);
            let ino = subtree.ok_or(Refusal::NoEntry)?.events;
            return Ok(Found { attributes: self.attributes(ino)?, lasting: true });
        }
        let ino = directory.listing.get(name).ok_or(Refusal::NoEntry)?.ino;
        Ok(Found { attributes: self.attributes(ino)?, lasting: true })
    }

    fn is_file(&self, ino: Ino) -> bool {
        self.leaves.contains_key(&ino) || self.events.contains_key(&ino)
    }

    fn set_directory(&self, parent: Ino, id: SubtreeId) -> Result<Found, Refusal> {
        let subtree = self.subtrees.get(&id).filter(|subtree| subtree.top == parent);
        let set = subtree.ok_or(Refusal::NoEntry)?.set;
        // Not lasting, so that each path through it is of the newest revision.
        Ok(Found { attributes: self.attributes(set.directory)?, lasting: false })
    }

    /// What `stat` tells.
    pub(crate) fn attributes(&self, ino: Ino) -> Result<Attributes, Refusal> {
        let of_directory = |modified_ns, mode| Attributes {
            ino,
            is_directory: true,
            subdirectories: 0,
            size: 0,
            mode,
            uid: 0,
            gid: 0,
            modified_ns,
        };
        if ino == ROOT {
            return Ok(of_directory(0, 0o555));
        }
        if let Some(directory) = self.directories.get(&ino) {
            let subdirectories = directory.listing.directories().count();
            let subdirectories = u32::try_from(subdirectories).unwrap_or(u32::MAX);
            return Ok(Attributes { subdirectories, ..of_directory(directory.modified_ns, 0o555) });
        }
        if self.events.contains_key(&ino) {
            // Like a file of `/proc`: its size is known when it is read.
            return Ok(Attributes { is_directory: false, ..of_directory(0, 0o444) });
        }
        match self.leaves.get(&ino) {
            Some(leaf) => leaf.attributes(ino).ok_or(Refusal::Stale),
            None => match self.former.attributes.get(&ino) {
                Some((id, attributes)) if self.has(*id) => Ok(*attributes),
                Some(_) | None => Err(Refusal::Stale),
            },
        }
    }

    /// The names and nodes of a directory, and who may list it. The hidden root lists nothing.
    pub(crate) fn listing(&self, ino: Ino) -> Result<(Arc<Listing>, Option<Inside>), Refusal> {
        if ino == ROOT {
            return Ok((Arc::default(), None));
        }
        let Some(directory) = self.directories.get(&ino) else {
            return Err(if self.is_file(ino) { Refusal::NotADirectory } else { Refusal::Stale });
        };
        let subtree = self.subtrees.get(&directory.subtree).ok_or(Refusal::Stale)?;
        Ok((Arc::clone(&directory.listing), subtree.admitted.clone()))
    }

    /// How often what a subtree shows has changed, if this is the node that tells it, and who may ask.
    pub(crate) fn news(&self, ino: Ino) -> Option<(News, Option<Inside>)> {
        let id = *self.events.get(&ino)?;
        let subtree = self.subtrees.get(&id)?;
        Some((News { subtree: id, changes: subtree.changes }, subtree.admitted.clone()))
    }

    /// The names and versions that a subtree shows, each in a line.
    pub(crate) fn versions(&self, id: SubtreeId) -> Arc<str> {
        self.summary(id).map(|summary| Arc::clone(&summary.versions)).unwrap_or_default()
    }

    fn summary(&self, id: SubtreeId) -> Option<&Summary> {
        Some(self.subtrees.get(&id)?.summary.get_or_init(|| {
            let shown = self.shown(id).map(|leaf| (&leaf.identity.name, leaf.identity.version));
            let sorted: BTreeMap<_, _> = shown.collect();
            let line = |(name, version): (&FileName, u64)| format!("{} {version}\n", name.as_str());
            Summary {
                files: u64::try_from(sorted.len()).unwrap_or(u64::MAX),
                bytes: self.shown(id).map(Leaf::size).fold(0, u64::saturating_add),
                versions: sorted.into_iter().map(line).collect::<String>().into(),
            }
        }))
    }

    /// The files that a subtree shows now.
    fn shown(&self, id: SubtreeId) -> impl Iterator<Item = &Leaf> {
        self.files_below(self.top(id)).filter_map(|ino| self.leaves.get(&ino))
    }

    /// These directories, and all that are in them, however deep.
    fn directories_below(&self, outermost: impl IntoIterator<Item = Ino>) -> Vec<Ino> {
        let mut all: Vec<Ino> = outermost.into_iter().collect();
        let mut next = 0;
        while let Some(ino) = all.get(next).copied() {
            all.extend(self.directories.get(&ino).iter().flat_map(|one| one.listing.directories()));
            next += 1;
        }
        all
    }

    /// The files in these directories, however deep.
    fn files_below(&self, outermost: impl IntoIterator<Item = Ino>) -> impl Iterator<Item = Ino> {
        let all = self.directories_below(outermost).into_iter();
        all.filter_map(|ino| self.directories.get(&ino)).flat_map(|one| one.listing.files())
    }

    /// What must be known before a node is opened. A superseded one is stale: the kernel looks the
    /// name up again and comes back with the new version. One that is held for the caller is not.
    pub(crate) fn door(&self, ino: Ino, is_held: bool) -> Result<Door, Refusal> {
        let leaf = self.openable(ino, is_held)?;
        let subtree = self.subtrees.get(&leaf.subtree).ok_or(Refusal::Stale)?;
        Ok(Door {
            subtree: leaf.subtree,
            admitted: subtree.admitted.clone(),
            name: leaf.identity.name.clone(),
            object: leaf.identity.object.clone(),
            version: leaf.identity.version,
        })
    }

    fn openable(&self, ino: Ino, is_held: bool) -> Result<&Leaf, Refusal> {
        if ino == ROOT || self.directories.contains_key(&ino) {
            return Err(Refusal::IsADirectory);
        }
        let leaf = self.leaves.get(&ino).ok_or(Refusal::Stale)?;
        match leaf.standing {
            Standing::Current(_) => Ok(leaf),
            Standing::Superseded(..) if is_held => Ok(leaf),
            Standing::Superseded(..) | Standing::Revoked => Err(Refusal::Stale),
        }
    }

    /// Counts a descriptor in, so that its version stays readable after it is superseded.
    pub(crate) fn open(&mut self, ino: Ino) -> Result<(), Refusal> {
        self.openable(ino, false)?;
        if let Some(leaf) = self.leaves.get_mut(&ino) {
            leaf.opens = leaf.opens.saturating_add(1);
        }
        Ok(())
    }

    /// Counts every file of a subtree as open for as long as it is published: who opened it before this tree was made is
    /// not known.
    pub(crate) fn hold_open(&mut self, id: SubtreeId) {
        let leaves = self.subtrees.get(&id).map(|subtree| &subtree.leaves);
        for ino in leaves.into_iter().flatten() {
            if let Some(leaf) = self.leaves.get_mut(ino) {
                leaf.opens = u64::MAX / 2;
            }
        }
    }

    /// Counts a descriptor out. True if the kernel may hold pages of the node that nobody uses now.
    pub(crate) fn release(&mut self, ino: Ino) -> bool {
        let Some(leaf) = self.leaves.get_mut(&ino) else { return false };
        leaf.opens = leaf.opens.saturating_sub(1);
        if leaf.opens > 0 {
            return false;
        }
        let is_paged = leaf.is_paged.swap(false, Ordering::Relaxed);
        let id = leaf.subtree;
        if !matches!(leaf.standing, Standing::Current(_)) {
            self.remove_leaf(id, ino);
        }
        is_paged
    }

    /// The bytes of a version and the part of them that a read is for. Never another version's. A
    /// read that fills the kernel's page cache is remembered, so that the pages are dropped.
    pub(crate) fn read(
        &self,
        ino: Ino,
        offset: u64,
        size: u32,
        is_for_pages: bool,
    ) -> Result<(Arc<Guarded>, Range<usize>), Refusal> {
        if ino == ROOT || self.directories.contains_key(&ino) {
            return Err(Refusal::IsADirectory);
        }
        // Only open descriptors read, so a node that is not there has been taken from one.
        let leaf = self.leaves.get(&ino).ok_or(Refusal::Revoked)?;
        let content = leaf.content().ok_or(Refusal::Revoked)?;
        if is_for_pages {
            leaf.is_paged.store(true, Ordering::Relaxed);
        }
        let len = content.len();
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(len);
        let until = from.saturating_add(usize::try_from(size).unwrap_or(usize::MAX)).min(len);
        Ok((Arc::clone(content), from..until))
    }

    /// The value of an extended attribute, as text.
    pub(crate) fn attribute(&self, ino: Ino, attribute: &[u8]) -> Result<String, Refusal> {
        let is_directory = ino == ROOT || self.directories.contains_key(&ino);
        if is_directory || self.events.contains_key(&ino) {
            return Err(Refusal::NoAttribute);
        }
        let leaf = self.leaves.get(&ino).ok_or(Refusal::Stale)?;
        match attribute {
            ATTRIBUTE_ID => Ok(leaf.identity.object.clone()),
            ATTRIBUTE_VERSION => Ok(leaf.identity.version.to_string()),
            _ => Err(Refusal::NoAttribute),
        }
    }

    /// The names of the extended attributes, each closed by a NUL.
    pub(crate) fn attribute_names(&self, ino: Ino) -> Result<Vec<u8>, Refusal> {
        let has_none = self.attributes(ino)?.is_directory || self.events.contains_key(&ino);
        let names: &[&[u8]] = if has_none { &[] } else { &[ATTRIBUTE_ID, ATTRIBUTE_VERSION] };
        Ok(names.iter().flat_map(|name| [*name, b"\0"]).flatten().copied().collect())
    }

    /// The size of what the subtree of a node shows.
    pub(crate) fn room(&self, ino: Ino) -> Room {
        let id = match (self.directories.get(&ino), self.events.get(&ino)) {
            (Some(directory), _) => Some(directory.subtree),
            (None, Some(id)) => Some(*id),
            (None, None) => self.leaves.get(&ino).map(|leaf| leaf.subtree),
        };
        let summary = id.and_then(|id| self.summary(id));
        let (bytes, files) = summary.map_or((0, 0), |summary| (summary.bytes, summary.files));
        Room { bytes, files }
    }
}

/// The most nodes whose attributes are kept after they were superseded.
const FORMER_MAX: usize = 4096;

const ATTRIBUTE_ID: &[u8] = b"user.secret.id";
const ATTRIBUTE_VERSION: &[u8] = b"user.secret.version";
