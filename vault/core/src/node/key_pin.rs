//! How records and memberships name a public key.

/// The SHA-256 digest of a node's public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPin(pub [u8; 32]);
