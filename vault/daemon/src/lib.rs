//! The daemon's top layer: startup, the APIs, and node role changes.

mod api;
pub mod args;
mod logging;
pub mod metrics;
pub mod node;
#[cfg(feature = "planted")]
mod planted;
pub mod start;
mod webhook;
