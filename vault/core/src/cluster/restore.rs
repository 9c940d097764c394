//! What a restored cluster remembers of its backup, so that the workers that survived can return.

use std::collections::BTreeSet;

use imbl::OrdMap;

use crate::id::{NodeId, ServiceId};
use crate::node::{Node, Role};
use crate::service::{Service, ServiceSpec};
use crate::time::Timestamp;

/// The number of removed paths that are remembered for one volume.
const REMOVED_PATHS_MAX: usize = 256;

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
    /// The paths that the backup's volumes have lost since, which a returning node would otherwise
    /// take for newer files. A volume that was removed has an entry too.
    pub removed_paths: OrdMap<ServiceId, Vec<String>>,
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

impl RestoredNode {
    /// A manager that was demoted while it was down still has its key, so it counts as a manager.
    pub(crate) fn dormant(node: &Node) -> Self {
        let role = if node.has_manager_certificate() { Role::Manager } else { node.role };
        Self { node: Box::new(Node { role, ..node.clone() }), claims: 0 }
    }
}

impl Restore {
    /// Returns whether nodes keep the files that are newer than the backup.
    pub(crate) fn keeps_newer(&self) -> bool {
        self.epoch > 0 && !self.is_accepted
    }

    /// Notes that a volume is replaced by `next`, or else removed.
    pub(crate) fn record_removals(&mut self, volume: &Service, next: Option<&ServiceSpec>) {
        if !volume.spec.is_volume()
            || volume.meta.created_at > self.at
            || self.dormant_workers().next().is_none()
        {
            return;
        }
        let removed = self.removed_paths.entry(volume.id).or_default();
        let Some(next) = next else { return removed.clear() };
        let kept: BTreeSet<_> = next.paths().collect();
        removed.retain(|path| !kept.contains(path.as_str()));
        removed.extend(volume.spec.paths().filter(|path| !kept.contains(path)).map(str::to_owned));
        removed.truncate(REMOVED_PATHS_MAX);
    }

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
