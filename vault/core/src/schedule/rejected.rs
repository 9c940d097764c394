//! Handles tasks that their nodes rejected. The next attempt goes to another node if a suitable one
//! exists, or else to the same node. The delay grows with each attempt.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::id::NodeId;
use crate::limits::{NODE_AVOIDED_NS, REJECTED_IN_A_ROW};
use crate::node::Node;
use crate::service::task::{Task, TaskState};
use crate::state::State;
use crate::time::Timestamp;

fn is_rejected(task: &Task) -> bool {
    task.status.state == TaskState::Rejected
}

/// The nodes that recently rejected several containers in a row.
pub(super) struct RejectingNodes(BTreeSet<NodeId>);

impl RejectingNodes {
    pub(super) fn of(state: &State, now: Timestamp) -> Self {
        let is_recent = |task: &&Arc<Task>| task.status.at.plus(NODE_AVOIDED_NS) > now;
        let rejected = state.tasks().iter().filter(|task| is_rejected(task)).filter(is_recent);
        let mut nodes: BTreeSet<NodeId> = rejected.map(|task| task.node).collect();
        nodes.retain(|node| count_recent_rejections(state, *node) >= REJECTED_IN_A_ROW);
        Self(nodes)
    }
}

/// Returns how many containers a node has rejected since it last started one.
fn count_recent_rejections(state: &State, node: NodeId) -> usize {
    let has_image =
        |task: &&Arc<Task>| state.task_spec(task).is_some_and(|spec| spec.image.is_some());
    let is_decided = |task: &&Arc<Task>| is_rejected(task) || task.started.is_some();
    let mut tasks: Vec<_> =
        state.tasks().on_node(node).filter(is_decided).filter(has_image).collect();
    tasks.sort_by_key(|task| (task.created_index, task.id));
    tasks.iter().rev().take_while(|task| is_rejected(task)).count()
}

/// The nodes that rejected a slot's latest tasks. Only consecutive rejections of the same spec are
/// included.
pub(super) struct RejectionStreak(Vec<NodeId>);

impl RejectionStreak {
    /// Finds the latest run of consecutive rejections. `tasks` must be ordered from oldest to
    /// newest.
    pub(super) fn of(tasks: &[&Arc<Task>]) -> Self {
        let newest = tasks.last().map(|task| task.spec_index);
        let is_in_streak =
            |task: &&&Arc<Task>| is_rejected(task) && Some(task.spec_index) == newest;
        Self(tasks.iter().rev().take_while(is_in_streak).map(|task| task.node).collect())
    }

    /// Returns the number of rejected tasks.
    pub(super) fn length(&self) -> usize {
        self.0.len()
    }

    /// Narrows `nodes` to the best candidates for the next attempt.
    pub(super) fn narrow(&self, rejecting: &RejectingNodes, nodes: &mut Vec<&&Arc<Node>>) {
        let rank = |node: &Node| {
            let rejections = self.0.iter().filter(|id| **id == node.id).count();
            (rejections, rejecting.0.contains(&node.id))
        };
        let best = nodes.iter().map(|node| rank(node)).min();
        nodes.retain(|node| Some(rank(node)) == best);
    }
}
