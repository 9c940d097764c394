//! Connection slots on the node port. Connections are grouped by address during the handshake, and
//! by authenticated identity afterward.

use std::net::IpAddr;
use std::sync::Arc;

use coffer_core::access::Caller;
use coffer_core::id::NodeId;
use coffer_core::limits::{
    MANAGER_CONNECTIONS_MAX, MANAGER_HANDSHAKES_MAX, NODE_CONNECTIONS_MAX,
    NODE_HANDSHAKES_EACH_MAX, NODE_HANDSHAKES_MAX, STRANGER_HANDSHAKES_MAX, STRANGERS_MAX,
};
use coffer_core::node::addresses::{KnownAddresses, Origin, Rank, Route};
use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use coffer_core::state::State;
use parking_lot::Mutex;

use super::connection_slots::{ConnectionSlot, ConnectionSlots, StallTime};

/// Up to this many connections are served on the main runtime, because switching threads would cost
/// more than the load they add.
const FEW_CONNECTIONS: usize = 256;
/// Up to this many concurrent handshakes run on the main runtime.
const FEW_HANDSHAKES: usize = 16;

/// All handshake and connection slots on the node port.
pub(super) struct NodePortSlots {
    addresses: Mutex<KnownAddresses>,
    handshakes: SlotsByRank,
    connections: SlotsByRank,
}

/// Returns the rank and limit key that a connection counts against, based on its peer.
pub(super) fn limit_class(caller: Caller, node: Option<NodeId>, from: IpAddr) -> (Rank, LimitKey) {
    let node = node.map_or_else(|| from.into(), LimitKey::Node);
    match caller {
        Caller::Manager => (Rank::Manager, node),
        Caller::Worker => (Rank::Node, node),
        // The record of a manager that is joining may not have arrived here yet.
        Caller::Certified => (Rank::Node, LimitKey::Certified),
        Caller::Stranger | Caller::Root | Caller::Owner | Caller::Operator | Caller::Remote => {
            (Rank::Stranger, from.into())
        }
    }
}

struct SlotsByRank {
    strangers: Arc<ConnectionSlots>,
    nodes: Arc<ConnectionSlots>,
    managers: Arc<ConnectionSlots>,
}

impl SlotsByRank {
    fn for_rank(&self, rank: Rank) -> &Arc<ConnectionSlots> {
        match rank {
            Rank::Stranger => &self.strangers,
            Rank::Node => &self.nodes,
            Rank::Manager => &self.managers,
        }
    }

    fn used_count(&self) -> usize {
        self.strangers.used_count() + self.nodes.used_count() + self.managers.used_count()
    }
}

impl Default for NodePortSlots {
    fn default() -> Self {
        let new_slots = |total| ConnectionSlots::new(ConnectionLimits { total, per_key: total });
        let node_share =
            ConnectionLimits { total: NODE_HANDSHAKES_MAX, per_key: NODE_HANDSHAKES_EACH_MAX };
        Self {
            addresses: Mutex::default(),
            handshakes: SlotsByRank {
                strangers: new_slots(STRANGER_HANDSHAKES_MAX),
                nodes: ConnectionSlots::new(node_share),
                managers: new_slots(MANAGER_HANDSHAKES_MAX),
            },
            connections: SlotsByRank {
                strangers: new_slots(STRANGERS_MAX),
                nodes: new_slots(NODE_CONNECTIONS_MAX),
                managers: new_slots(MANAGER_CONNECTIONS_MAX),
            },
        }
    }
}

impl NodePortSlots {
    /// Updates the nodes' addresses from their records.
    pub(super) fn update_addresses(&self, state: &State) {
        let mut addresses = self.addresses.lock();
        addresses.set_managers(state.managers().map(|node| node.addr.as_str()));
        addresses.set_workers(state.nodes().filter_map(|node| node.machine.address));
    }

    /// Classifies a connection before its handshake.
    pub(super) fn origin(&self, peer: IpAddr, route: Route) -> Origin {
        self.addresses.lock().origin(peer, route)
    }

    /// Takes a slot for a handshake, or returns `None` if the connection has to be refused.
    pub(super) fn handshake_slot(
        &self,
        origin: Origin,
        stall: &StallTime,
    ) -> Option<ConnectionSlot> {
        self.handshakes.for_rank(origin.rank).try_acquire(origin.address.into(), Arc::clone(stall))
    }

    /// Takes a slot for a connection, from the share for its authenticated rank and key.
    pub(super) fn connection_slot(
        &self,
        from: IpAddr,
        (rank, key): (Rank, LimitKey),
    ) -> ConnectionSlot {
        if matches!(key, LimitKey::Node(_)) {
            self.mark_authenticated(from);
        }
        self.connections.for_rank(rank).acquire(key)
    }

    /// Takes a slot for a forwarded connection, whose authentication is not visible to this node.
    pub(super) fn forwarded_slot(&self, from: IpAddr) -> ConnectionSlot {
        self.connections.nodes.acquire(from)
    }

    /// Records that a node has authenticated from this address.
    pub(super) fn mark_authenticated(&self, from: IpAddr) {
        self.addresses.lock().record_authenticated(from);
    }

    /// Returns whether there are enough connections or handshakes to slow down other work.
    pub(super) fn is_busy(&self) -> bool {
        self.connections.used_count() > FEW_CONNECTIONS
            || self.handshakes.used_count() > FEW_HANDSHAKES
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::task::{Context, Waker};

    use coffer_core::id::ENTROPY_BYTES;
    use coffer_core::limits::{NODES_FOR_MANAGERS, NODES_MAX};

    use super::*;

    #[test]
    fn every_worker_can_hold_its_two_connections() {
        let slots = NodePortSlots::default();
        let addresses = (0..).take(NODES_MAX - NODES_FOR_MANAGERS).map(Ipv4Addr::from_bits);
        let connect = |address: Ipv4Addr| [0; 2].map(|_| slots.forwarded_slot(address.into()));
        let connections = addresses.flat_map(connect).collect::<Vec<_>>();
        assert_eq!(slots.connections.used_count(), connections.len());
    }

    // Covers case 52 in docs/attacks.md.
    #[test]
    fn forged_certificates_cannot_evict_node_connections() {
        let slots = NodePortSlots::default();
        // Each host has its own address and node ID.
        let connect = |caller, host: u16| {
            let [high, low] = host.to_be_bytes();
            let from = Ipv4Addr::new(10, 0, high, low).into();
            let mut entropy = [0; ENTROPY_BYTES];
            entropy[..2].copy_from_slice(&[high, low]);
            let node = NodeId::from_entropy(entropy);
            slots.connection_slot(from, limit_class(caller, Some(node), from))
        };
        let mut worker_slots = [0; 2].map(|host| connect(Caller::Worker, host));
        let forged = (1_u16..).take(NODE_CONNECTIONS_MAX);
        let forged: Vec<_> = forged.map(|host| connect(Caller::Certified, host)).collect();
        let mut context = Context::from_waker(Waker::noop());
        for slot in &mut worker_slots {
            slot.poll(&mut context).unwrap();
        }
        assert_eq!(slots.connections.used_count(), NODE_CONNECTIONS_MAX);
        drop((worker_slots, forged));
    }
}
