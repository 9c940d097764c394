//! Tests that `cofferd` keeps no copy of a value after a call, and keeps it only in guarded pages
//! while a task uses it.
//!
//! The tests read the daemon's memory as root. `docs/keys.md` describes what they cannot see,
//! namely kernel buffers and unsaved registers.

mod keys;
mod non_dumpable;
mod scan;
