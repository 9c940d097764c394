//! Writes and reads backups. A backup is a single file that contains the cluster state and its data
//! keys, encrypted to age recipients or with a passphrase. It is taken from a running manager, can
//! be verified without restoring it, and is restored onto an empty node.

mod contents;
mod encryption;
mod format;

pub use contents::{Contents, OpenError, SaveError, open, read_header, save, write};
pub use encryption::{Key, KeyError, Lock, LockError, UnlockError};
pub use format::{FormatError, Header};

#[cfg(test)]
mod tests;
