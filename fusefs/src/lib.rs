//! Secrets as files: a pure tree of subtrees, files and versions, a FUSE server over it, and the
//! detached mounts that carry one subtree into one task.
//!
//! It does not know where values come from, and it never attaches a mount anywhere: that is the
//! caller's business, with the descriptor that [`FileSystem::tree_of`] or [`ram::RamFiles::tree`] give.

mod audit;
mod errno;
mod mount;
mod name;
mod namespace;
mod nodeid;
mod notice;
mod opener;
mod probe;
pub mod ram;
mod server;
mod system;
mod tree;

pub use audit::{OpenOutcome, OpenRecord, Opens, Recorded};
pub use name::{FileName, FileNameError, SubtreeId};
pub use namespace::{Inside, PidNamespace};
pub use probe::{NoFuse, probe};
pub use system::{Alone, FileSystem, Options, Published, SavedFileSystem, StartError, StopError};
pub use tree::{File, NoSuchSubtree, PublishError, SUBTREE_FILES_MAX};
