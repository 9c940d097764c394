//! Calls to other nodes.

pub(crate) mod audit;
pub(crate) mod ca;
pub(crate) mod certificate;
pub(crate) mod peers;
pub(crate) mod wire;
