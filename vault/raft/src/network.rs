//! The Raft transport: gRPC over the peer link, with a separate connection for each purpose.

mod client;
mod envelope;
mod late;
mod server;
mod wire;

pub(super) use client::{ForwardError, Network, Peers};
pub(super) use envelope::Envelope;
pub(super) use late::Late;
pub use server::Door;
pub(super) use server::Heard;
pub use wire::{carried_from, carried_to};
