//! Which addresses belong to nodes, so that strangers do not compete with them for a connection. An address proves nothing:
//! it only decides with whom a connection shares its places.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::limits::{NODES_MAX, STRANGER_STAYS_MAX};

/// What a connection counts as, the least first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Stranger,
    Node,
    Manager,
}

/// Where a connection comes from, and what it counts as until it has proved something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub address: IpAddr,
    pub rank: Rank,
}

/// How a connection came here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    /// Another manager forwarded it from this address.
    HandedOn(IpAddr),
}

/// Addresses of nodes.
#[derive(Default)]
pub struct KnownAddresses {
    /// By their records.
    managers: BTreeSet<IpAddr>,
    /// From where nodes proved who they are. Their records do not say.
    nodes: BTreeSet<IpAddr>,
    /// The same, the oldest first.
    proven: VecDeque<IpAddr>,
}

impl KnownAddresses {
    /// Takes the managers' addresses ("IP:PORT") from their records.
    pub fn record<'a>(&mut self, managers: impl Iterator<Item = &'a str>) {
        let addresses = managers.filter_map(|addr| addr.parse::<SocketAddr>().ok());
        self.managers = addresses.map(|addr| addr.ip().to_canonical()).collect();
    }

    /// A node proved who it is from this address. The oldest ones are forgotten.
    pub fn prove(&mut self, from: IpAddr) {
        let from = from.to_canonical();
        if self.nodes.insert(from) {
            self.proven.push_back(from);
        }
        if self.proven.len() > NODES_MAX
            && let Some(oldest) = self.proven.pop_front()
        {
            self.nodes.remove(&oldest);
        }
    }

    /// What a connection from `peer` counts as. Only a manager is believed about a connection that it handed on: else
    /// strangers could count as anybody.
    pub fn origin(&self, peer: IpAddr, route: Route) -> Origin {
        let peer = peer.to_canonical();
        match route {
            Route::Direct => Origin { address: peer, rank: self.rank(peer) },
            Route::HandedOn(told) if self.managers.contains(&peer) => {
                let address = told.to_canonical();
                Origin { address, rank: self.rank(address) }
            }
            Route::HandedOn(_) => Origin { address: peer, rank: Rank::Stranger },
        }
    }

    fn rank(&self, address: IpAddr) -> Rank {
        if self.managers.contains(&address) {
            Rank::Manager
        } else if self.nodes.contains(&address) {
            Rank::Node
        } else {
            Rank::Stranger
        }
    }
}

/// Whether a connection that was handed on for so long was a node's. The leader closes a stranger's some time after its
/// handshake, and the one that hands on counts from before.
pub fn is_a_nodes(stayed: Duration) -> bool {
    stayed > STRANGER_STAYS_MAX.saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{HANDSHAKE_MS_MAX, SPLICE_STALLS_MAX};

    #[test]
    fn a_stranger_that_stays_as_long_as_it_may_is_no_node() {
        let handshake = Duration::from_millis(HANDSHAKE_MS_MAX);
        assert!(!is_a_nodes(handshake + STRANGER_STAYS_MAX + SPLICE_STALLS_MAX));
        assert!(is_a_nodes(3 * STRANGER_STAYS_MAX));
    }

    fn address(n: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + n).into())
    }

    /// 1 and 2 are managers, 3 is a worker, 9 is nobody known.
    fn known() -> KnownAddresses {
        let mut known = KnownAddresses::default();
        known.record(["10.0.0.1:2377", "[::ffff:10.0.0.2]:2377", "", "manager:2377"].into_iter());
        known.prove(address(3));
        known
    }

    // Case 50.
    #[test]
    fn a_connection_counts_for_its_address_and_managers_alone_tell_another_one() {
        use Rank::{Manager, Node, Stranger};
        use Route::{Direct, HandedOn};
        let known = known();
        let told = |n| HandedOn(address(n));
        for (peer, route, expected) in [
            (1, Direct, (1, Manager)),
            (2, Direct, (2, Manager)),
            (3, Direct, (3, Node)),
            (9, Direct, (9, Stranger)),
            (1, told(3), (3, Node)),
            (1, told(2), (2, Manager)),
            (1, told(9), (9, Stranger)),
            // Whoever is no manager wins nothing by what it tells.
            (9, told(1), (9, Stranger)),
            (3, told(1), (3, Stranger)),
        ] {
            let origin = known.origin(address(peer), route);
            assert_eq!(origin, Origin { address: address(expected.0), rank: expected.1 }, "{peer}");
        }
    }

    #[test]
    fn addresses_of_nodes_are_bounded_in_number() {
        let (mut known, last) = (known(), u32::try_from(NODES_MAX).unwrap() + 99);
        (100..=last).for_each(|n| known.prove(address(n)));
        (100..=last).for_each(|n| known.prove(address(n)));
        let rank = |n| known.origin(address(n), Route::Direct).rank;
        assert_eq!((rank(3), rank(100), rank(last)), (Rank::Stranger, Rank::Node, Rank::Node));
        assert_eq!(known.nodes.len(), NODES_MAX);
    }
}
