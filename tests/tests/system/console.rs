//! The web console.

mod access;
mod audit;
pub(crate) mod browser;
mod certificates;
pub(crate) mod folder;
mod list;
mod live;
mod rollout;
mod security;
mod services;
mod value;
