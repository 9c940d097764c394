//! The top of the daemon: how it starts, what it serves, and how a node changes its role.

mod api;
pub mod args;
mod logging;
pub mod metrics;
pub mod node;
#[cfg(debug_assertions)]
mod planted;
pub mod start;
