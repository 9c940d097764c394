//! The Raft transport: gRPC over the peer link, with a separate connection for each purpose.

mod client;
mod envelope;
mod late;
mod server;
mod wire;

pub(super) use client::{ForwardError, Network, Peers};
pub(super) use envelope::Envelope;
pub(super) use late::LateResponses;
pub(super) use server::LastEventTime;
pub use server::RpcHandler;
pub use wire::{carried_from, carried_to};
