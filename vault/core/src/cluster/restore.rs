//! What a restored cluster remembers of its backup, so that the workers that survived can return.

use imbl::OrdMap;

use crate::id::NodeId;
use crate::node::{Node, Role};
use crate::time::Timestamp;

/// The last restore. The default value stands for a cluster that was never restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restore {
    /// The recovery epoch, which tells a node that it has not seen this restore before.
    pub epoch: u32,
    /// The backup's last log index, and its time.
    pub index: u64,
    pub at: Timestamp,
    /// Whether an admin has checked the dormant nodes, which include those removed since the backup.
    pub is_confirmed: bool,
    /// Whether an admin has chosen the backup's versions over the newer ones on the nodes.
    pub is_accepted: bool,
    /// The backup's nodes. They are kept apart from the cluster's, so they grant and block nothing.
    pub nodes: OrdMap<NodeId, RestoredNode>,
}

/// A node's record as it was in the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredNode {
    pub node: Box<Node>,
    /// How often a machine has proved that it is this node. Only the first claim succeeds.
    pub claims: u32,
}

/// A change to the record of the last restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreChange {
    ConfirmNodes,
    AcceptVersions,
    ReportSecondClaim(NodeId),
}

/// The reason that a worker cannot take its record back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error(
        "an admin has not confirmed the restored nodes yet. Run this on a manager, and then join again: coffer backup confirm"
    )]
    Unconfirmed,
    #[error(
        "this machine cannot prove that it is node {0} of a restored cluster. If it is that node, run this on a manager, and join with the token that it prints: coffer node reenroll {0}"
    )]
    NoProof(NodeId),
    #[error(
        "node {0} has already been claimed, by an interrupted attempt or by a copy of this machine. To take it over, run this on a manager: coffer node reenroll {0}"
    )]
    Claimed(NodeId),
    #[error("node {0} was removed. To join as a new node, first run: coffer cluster leave")]
    Removed(NodeId),
    #[error("a worker returns with a worker token. You can promote it afterward")]
    ManagerToken,
}

impl Restore {
    /// Returns the records that no machine has claimed.
    pub fn dormant_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|record| record.claims == 0).map(|record| record.node.as_ref())
    }

    pub fn dormant_workers(&self) -> impl Iterator<Item = &Node> {
        self.dormant_nodes().filter(|node| node.role == Role::Worker)
    }

    pub fn is_dormant(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|record| record.claims == 0)
    }
}
