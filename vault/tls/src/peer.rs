//! The identity of the peer on a node port connection.

use coffer_core::node::KeyPin;
use coffer_pki::identity::Claim;

/// The identity that a peer proved in the handshake.
#[derive(Clone, Debug)]
pub enum ProvenIdentity {
    /// The peer presented no certificate.
    Nothing,
    /// The peer has a valid certificate for this node.
    Node(Claim),
    /// The peer has the key of a certificate that is no longer valid. The node's record may still
    /// list that key.
    Key(Claim),
    /// The peer has this peer link key. Raft's membership determines which manager, if any, it
    /// belongs to.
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

    /// Returns the key that was proved on the peer link.
    pub fn peer_key(&self) -> Option<KeyPin> {
        match self {
            Self::Peer(key) => Some(*key),
            Self::Nothing | Self::Node(_) | Self::Key(_) => None,
        }
    }
}
