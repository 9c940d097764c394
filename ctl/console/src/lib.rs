//! The web console. It renders pages from ordinary `coffer.v1` calls, and has no permissions of its
//! own. It remembers only the names and version numbers of its last changes, so that it can undo
//! them.
//!
//! All pages are directly below one random path and take their parameters from the query string, so
//! every link is relative.

mod assets;
mod changes;
mod cluster;
mod error;
mod guard;
mod input;
mod links;
mod live;
mod monitor;
mod page;
mod permissions;
mod screens;
mod server;
mod show;

pub use cluster::{Channel, Environment};
pub use links::Delivery;
pub use server::{LinkReused, Server};
