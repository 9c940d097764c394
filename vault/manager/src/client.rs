//! The gRPC clients for calling other nodes.

pub mod audit;
pub mod ca;
pub mod certificate;
pub mod peers;
pub mod wire;
