//! Memory protection for secrets: guarded pages, an allocator that wipes freed memory, and core
//! dump prevention.
//!
//! This is the only crate with unsafe code. It makes no policy decisions, and anything that the
//! platform refuses is reported to the caller instead of being silently skipped.

mod allocator;
#[cfg(target_os = "linux")]
mod guarded;
#[cfg(target_os = "linux")]
mod harden;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "linux")]
mod wipe;

#[cfg(target_os = "linux")]
pub mod filters;
#[cfg(target_os = "linux")]
pub mod memfd_secret;
#[cfg(target_os = "linux")]
pub mod sys;

pub use allocator::WipingAllocator;
#[cfg(target_os = "linux")]
pub use guarded::{GuardError, Guarded};
#[cfg(target_os = "linux")]
pub use harden::{Hardening, Shortfall, harden};
#[cfg(target_os = "macos")]
pub use macos::harden;
#[cfg(target_os = "macos")]
use macos::wipe;
#[cfg(target_os = "linux")]
use wipe::wipe;
