//! The files in a manager's state directory: keys, the log and snapshots.
//! `docs/reference/formats.md` specifies their formats.

pub mod dir;
pub mod disk_key;
pub mod home;
pub mod identity;
pub mod keyring;
pub mod keys;
pub mod log;
pub mod managers;
pub mod node;
pub mod peer;
mod rate_limiter;
pub mod rollovers;
pub mod seal;
pub mod snapshot;
pub mod unlock_copies;
pub mod watch;
pub mod worker;
