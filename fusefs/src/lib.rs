//! Exposes secrets as files. The crate has an I/O-free tree of subtrees, files and versions, a FUSE
//! server on top of it, and detached mounts that each expose one subtree to one task.
//!
//! The crate does not know where values come from. Attaching a mount is also left to the caller,
//! using the descriptor from [`FileSystem::mount_subtree`] or [`ram::RamFiles::tree`].

mod audit;
mod errno;
mod mount;
mod name;
mod namespace;
mod nodeid;
mod notifications;
mod opener;
mod probe;
pub mod ram;
mod server;
mod system;
mod tree;

pub use audit::{OpenObserver, OpenOutcome, OpenRecord, RecordStatus};
pub use name::{FileName, FileNameError, SubtreeId};
pub use namespace::{AccessScope, PidNamespace};
pub use probe::{NoFuse, probe};
pub use system::{
    ExclusiveOwner, FileSystem, Options, PublishedSubtree, SavedFileSystem, StartError, StopError,
};
pub use tree::{File, NoSuchSubtree, PublishError, SUBTREE_FILES_MAX};

/// Converts between unsigned integer types. A value that does not fit becomes the type's largest,
/// which has all bits set.
fn saturate<T: Default + std::ops::Not<Output = T>>(value: impl TryInto<T>) -> T {
    value.try_into().unwrap_or_else(|_| !T::default())
}
