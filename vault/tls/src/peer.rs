//! The identity of the peer on a node port connection.

use coffer_core::node::KeyPin;
use coffer_pki::identity::Claim;

/// The identity that a peer proved in the handshake.
#[derive(Clone, Debug)]
pub enum ProvenIdentity {
    /// The peer presented no certificate.
    Nothing,
    /// The peer has a valid node certificate with this identity.
    Node(Claim),
    /// The peer has the key of a certificate that is no longer valid. The node's record may still
    /// list that key.
    Key(Claim),
    /// The peer authenticated with this key on the peer link. Raft's membership determines which
    /// manager, if any, the key belongs to.
    Peer(KeyPin),
}

impl ProvenIdentity {
    /// Returns the node identity from a valid certificate.
    pub fn node(&self) -> Option<&Claim> {
        match self {
            Self::Node(claim) => Some(claim),
            Self::Nothing | Self::Key(_) | Self::Peer(_) => None,
        }
    }

    /// Returns the key that the peer authenticated with, if it used the peer link.
    pub fn peer_key(&self) -> Option<KeyPin> {
        match self {
            Self::Peer(key) => Some(*key),
            Self::Nothing | Self::Node(_) | Self::Key(_) => None,
        }
    }
}
