//! The identifier for a public key in node records and Raft memberships.

/// The SHA-256 digest of a node's public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPin(pub [u8; 32]);
