//! The web console. It renders pages from ordinary `coffer.v1` calls, and has no rights or state of
//! its own.
//!
//! All pages are directly below one random path and take their parameters from the query string, so
//! every link is relative.

mod assets;
mod cluster;
mod error;
mod guard;
mod input;
mod links;
mod live;
mod monitor;
mod page;
mod screens;
mod server;
mod show;
pub mod wording;

pub use cluster::{Channel, Environment};
pub use links::Delivery;
pub use server::{LinkReused, Server};
