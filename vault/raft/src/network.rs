//! The Raft transport, which uses gRPC between managers, with a separate connection for each kind
//! of traffic.

mod client;
mod envelope;
mod last_event;
mod server;
mod wire;

pub(super) use client::{ForwardError, Network, Peers};
pub(super) use envelope::Envelope;
pub(super) use last_event::LastEventTime;
pub use server::RpcHandler;
pub use wire::{decode_data_keys, decode_tip, encode_data_keys, encode_tip};

#[cfg(test)]
mod tests;
