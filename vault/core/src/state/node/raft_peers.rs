//! Applies role changes, and changes to each manager's Raft membership state (its `RaftPeer`).

use crate::cluster::root::NodeTrust;
use crate::id::NodeId;
use crate::node::membership::RecordedManager;
use crate::node::raft_peer::{Demotion, RaftPeer, RaftPeerChange};
use crate::node::{Node, Role};
use crate::state::command::{Outcome, Refusal};
use crate::state::{ActionResult, Stamp, State};

impl State {
    /// Returns whether it is too late to cancel a node's demotion, because the leader may be
    /// removing it from Raft. That is impossible if no other manager has a peer key, and the
    /// demotion could then wait forever for a successor.
    pub fn must_finish_demotion(&self, node: &Node) -> bool {
        let may_vote = |other: &Node| other.id != node.id && other.raft_peer.peer_key.is_some();
        node.raft_peer.demotion == Some(Demotion::Started)
            && self.managers().any(|other| may_vote(other))
    }

    /// Returns a node's record, updated to reflect an operator's request to give the node this
    /// role.
    pub(in crate::state) fn with_desired_role(
        &self,
        stamp: &Stamp,
        node: Node,
        role: Role,
    ) -> Result<Node, Refusal> {
        let id = node.id;
        let demotion = match (node.role, node.raft_peer.demotion, role) {
            (Role::Worker, _, Role::Manager) if node.engine.is_some() => {
                return Err(Refusal::NodeIsEngine { id });
            }
            // A promoted node's attributes need no confirmation, because a manager receives every
            // secret anyway. The same applies to a node that joins as a manager.
            (Role::Worker, _, Role::Manager) => {
                return Ok(Node { role, raft_id: Some(stamp.index), confirmed: None, ..node });
            }
            (Role::Manager, None, Role::Worker) => {
                let stays_manager =
                    |other: &Node| other.id != id && other.raft_peer.demotion.is_none();
                if !self.managers().any(|other| stays_manager(other)) {
                    return Err(Refusal::LastManager);
                }
                Some(Demotion::Requested)
            }
            (Role::Manager, _, Role::Manager) if self.must_finish_demotion(&node) => {
                return Err(Refusal::DemotionInProgress { id });
            }
            (Role::Manager, _, Role::Manager) => None,
            (_, demotion, Role::Worker) => demotion,
        };
        Ok(Node { raft_peer: RaftPeer { demotion, ..node.raft_peer }, ..node })
    }

    pub(in crate::state) fn change_raft_peer(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        raft_id: u64,
        change: RaftPeerChange,
    ) -> ActionResult {
        let node = self.require_node(id)?;
        let raft_peer =
            node.raft_peer.with_change(change).filter(|_| node.raft_id == Some(raft_id));
        let node = Node { raft_peer: raft_peer.ok_or(Refusal::OutOfSequence)?, ..node };
        if change == RaftPeerChange::FinishDemotion {
            self.finish_demotion(stamp, node);
        } else {
            self.nodes.insert(node);
        }
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Completes a manager's demotion to worker, and schedules the rotation of the keys and tokens
    /// that it had access to.
    fn finish_demotion(&mut self, stamp: &mut Stamp, node: Node) {
        self.handle_manager_loss(stamp.index);
        self.tokens.revoke_all(stamp.at, Some(Role::Manager));
        self.revoke_certificates(stamp.at, node.id, Some(Role::Manager));
        // The node's certificate is now revoked, so it needs a new one even if it is promoted again
        // immediately.
        let trust = NodeTrust { renewal_requested_secs: Some(stamp.at.secs()), ..node.trust };
        self.change_node(stamp, Node { role: Role::Worker, raft_id: None, trust, ..node });
        let admitted = self.managers().filter(|other| other.raft_peer.peer_key.is_some());
        for other in admitted.cloned().collect::<Vec<_>>() {
            let raft_peer = RaftPeer { unseen_removal: Some(stamp.index), ..other.raft_peer };
            self.nodes.insert(Node { raft_peer, ..Node::clone(&other) });
        }
    }

    /// Returns each manager's node ID, Raft ID, name, address and recorded membership state, so
    /// that they can be compared with the actual Raft membership.
    pub fn recorded_managers(&self) -> Vec<RecordedManager> {
        let recorded = self.managers().filter_map(|node| {
            let name = node.name().to_owned();
            let addr = node.addr.clone();
            Some(RecordedManager {
                raft_id: node.raft_id?,
                id: node.id,
                name,
                addr,
                raft_peer: node.raft_peer,
            })
        });
        recorded.collect()
    }

    /// Returns whether this state has applied a manager's removal. A Raft ID is the index of the
    /// entry that assigned it, so the manager was removed if the state is past that index and the
    /// node no longer has the ID.
    pub fn has_removed(&self, id: NodeId, raft_id: u64) -> bool {
        self.index >= raft_id && self.node(id).is_none_or(|node| node.raft_id != Some(raft_id))
    }
}
