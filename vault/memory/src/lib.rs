//! Memory protection for secrets: guarded pages, an allocator that wipes freed memory, and core
//! dump prevention.
//!
//! This is the only crate with unsafe code. It makes no policy decisions, and anything that the
//! platform refuses is reported to the caller instead of being silently skipped.

mod allocator;
mod guarded;
mod harden;

pub mod filters;
pub mod memfd_secret;
pub mod sys;

pub use allocator::WipingAllocator;
pub use guarded::{GuardError, Guarded, unlocked_bytes};
pub use harden::{Hardening, Shortfall, harden};
