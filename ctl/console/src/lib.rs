//! The web console. It renders pages from ordinary `coffer.v1` calls, and has no rights or state of
//! its own.
//!
//! All pages are directly below one random path and take their parameters from the query string, so
//! every link is relative.

mod cluster;
mod error;
mod input;
mod live;
mod page;
mod screens;
mod show;
pub mod wording;

pub use cluster::{Channel, Environment};
