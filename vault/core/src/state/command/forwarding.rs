//! Decides which actions a follower may send to the leader.

use super::Action;
use crate::id::NodeId;
use crate::node::raft_peer::RaftPeerChange;
use crate::state::command::{KeysAction, NodeAction};

impl Action {
    /// Returns whether only the leader may propose this action. One such action is activating a new
    /// data key, because the manager that generated the key must send it to the other managers
    /// before the log entry. The others are the steps of a role change, which rely on the leader's
    /// heartbeats.
    pub fn is_leader_only(&self) -> bool {
        let Self::Node(NodeAction::ChangeRaftPeer(_, _, change)) = self else {
            return matches!(self, Self::Keys(KeysAction::UseEpoch(_)));
        };
        !matches!(
            change,
            RaftPeerChange::Admit { .. }
                | RaftPeerChange::AddKey { .. }
                | RaftPeerChange::UseKey(_)
        )
    }

    /// Returns whether the leader accepts this action from a follower. A Raft member may only
    /// replace its own peer key. Otherwise a manager could keep access after its removal by
    /// registering a key for another manager.
    pub fn may_come_from(&self, follower: NodeId, is_member: impl Fn(u64) -> bool) -> bool {
        if self.is_leader_only() {
            return false;
        }
        let Self::Node(NodeAction::ChangeRaftPeer(id, raft_id, change)) = self else { return true };
        if matches!(change, RaftPeerChange::Admit { .. }) {
            !is_member(*raft_id)
        } else {
            *id == follower
        }
    }
}
