//! Who is at the other end of a connection to the node port.

use coffer_core::node::KeyPin;
use coffer_pki::identity::Claim;

/// What the other side proved.
#[derive(Clone, Debug)]
pub enum Proven {
    /// It showed no certificate.
    Nothing,
    /// That it is this node, by a certificate that holds.
    Node(Claim),
    /// That it has the key of a certificate that holds no more. Its record may still know it.
    Key(Claim),
    /// That it has this key, on the peer link. Raft's membership says whose it is, if anyone's.
    Peer(KeyPin),
}

impl Proven {
    /// The node that it is, as far as certificates tell.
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
