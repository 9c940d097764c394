//! Tracks which addresses belong to nodes, so that unknown clients do not compete with nodes for
//! connections. The address does not authenticate a connection. It only determines which pool of
//! connection slots is used.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::limits::{NODES_MAX, STRANGER_CONNECTION_TTL};

/// A connection's priority class, from lowest to highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Stranger,
    Node,
    Manager,
}

/// A connection's source address, and the priority class that applies until the connection is
/// authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub address: IpAddr,
    pub rank: Rank,
}

/// The path by which a connection arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    /// Another manager forwarded the connection. The address is that of the original client.
    Forwarded(IpAddr),
}

/// The addresses that are known to belong to nodes.
#[derive(Default)]
pub struct KnownAddresses {
    /// The addresses in the managers' records.
    managers: BTreeSet<IpAddr>,
    /// The addresses in the workers' records. A new leader has not seen most workers yet.
    workers: BTreeSet<IpAddr>,
    /// The addresses that nodes have authenticated from, which may not be the advertised ones.
    nodes: BTreeSet<IpAddr>,
    /// The entries of `nodes`, oldest first.
    proven: VecDeque<IpAddr>,
}

impl KnownAddresses {
    /// Sets the managers' addresses ("IP:PORT") from their records.
    pub fn set_managers<'a>(&mut self, managers: impl Iterator<Item = &'a str>) {
        let addresses = managers.filter_map(|addr| addr.parse::<SocketAddr>().ok());
        self.managers = addresses.map(|addr| addr.ip().to_canonical()).collect();
    }

    /// Sets the workers' addresses from their records.
    pub fn set_workers(&mut self, workers: impl Iterator<Item = IpAddr>) {
        self.workers = workers.map(|address| address.to_canonical()).collect();
    }

    /// Records that a node authenticated from this address, evicting the oldest address if
    /// necessary.
    pub fn record_authenticated(&mut self, address: IpAddr) {
        let address = address.to_canonical();
        if self.nodes.insert(address) {
            self.proven.push_back(address);
        }
        if self.proven.len() > NODES_MAX
            && let Some(oldest) = self.proven.pop_front()
        {
            self.nodes.remove(&oldest);
        }
    }

    /// Classifies a connection from `peer`. Only managers are trusted to report a forwarded
    /// connection's source. Otherwise, any client could claim any address.
    pub fn origin(&self, peer: IpAddr, route: Route) -> Origin {
        let peer = peer.to_canonical();
        match route {
            Route::Direct => Origin { address: peer, rank: self.rank(peer) },
            Route::Forwarded(forwarded) if self.managers.contains(&peer) => {
                let address = forwarded.to_canonical();
                Origin { address, rank: self.rank(address) }
            }
            Route::Forwarded(_) => Origin { address: peer, rank: Rank::Stranger },
        }
    }

    fn rank(&self, address: IpAddr) -> Rank {
        if self.managers.contains(&address) {
            Rank::Manager
        } else if self.workers.contains(&address) || self.nodes.contains(&address) {
            Rank::Node
        } else {
            Rank::Stranger
        }
    }
}

/// Returns whether a forwarded connection lasted so long that it must be a node's. The leader
/// closes unauthenticated connections a fixed time after the handshake. The margin is needed
/// because the forwarding manager starts timing earlier.
pub fn is_node_connection(duration: Duration) -> bool {
    duration > STRANGER_CONNECTION_TTL.saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{HANDSHAKE_MS_MAX, SPLICE_STALLS_MAX};

    #[test]
    fn longest_unauthenticated_connection_is_not_mistaken_for_a_node() {
        let handshake = Duration::from_millis(HANDSHAKE_MS_MAX);
        assert!(!is_node_connection(handshake + STRANGER_CONNECTION_TTL + SPLICE_STALLS_MAX));
        assert!(is_node_connection(3 * STRANGER_CONNECTION_TTL));
    }

    fn address(n: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + n).into())
    }

    /// Addresses 1 and 2 are managers, 3 and 4 are workers, and 9 is unknown.
    fn known() -> KnownAddresses {
        let mut addresses = KnownAddresses::default();
        addresses.set_managers(
            ["10.0.0.1:2377", "[::ffff:10.0.0.2]:2377", "", "manager:2377"].into_iter(),
        );
        addresses.record_authenticated(address(3));
        addresses.set_workers([address(4)].into_iter());
        addresses
    }

    // Covers case 50 in docs/attacks.md.
    #[test]
    fn only_managers_can_report_a_forwarded_address() {
        use Rank::{Manager, Node, Stranger};
        use Route::{Direct, Forwarded};
        let addresses = known();
        let forwarded = |n| Forwarded(address(n));
        for (peer, route, expected) in [
            (1, Direct, (1, Manager)),
            (2, Direct, (2, Manager)),
            (3, Direct, (3, Node)),
            (4, Direct, (4, Node)),
            (9, Direct, (9, Stranger)),
            (1, forwarded(3), (3, Node)),
            (1, forwarded(2), (2, Manager)),
            (1, forwarded(9), (9, Stranger)),
            // A forwarded address from a non-manager is ignored.
            (9, forwarded(1), (9, Stranger)),
            (3, forwarded(1), (3, Stranger)),
        ] {
            let origin = addresses.origin(address(peer), route);
            assert_eq!(origin, Origin { address: address(expected.0), rank: expected.1 }, "{peer}");
        }
    }

    #[test]
    fn number_of_node_addresses_is_bounded() {
        let mut addresses = known();
        let last = u32::try_from(NODES_MAX).unwrap() + 99;
        (100..=last).for_each(|n| addresses.record_authenticated(address(n)));
        (100..=last).for_each(|n| addresses.record_authenticated(address(n)));
        let rank = |n| addresses.origin(address(n), Route::Direct).rank;
        assert_eq!((rank(3), rank(100), rank(last)), (Rank::Stranger, Rank::Node, Rank::Node));
        assert_eq!(addresses.nodes.len(), NODES_MAX);
    }
}
