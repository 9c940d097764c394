//! Places volumes. A node's availability does not matter, and a copy on a node that is down stays
//! until the node is removed, because the node still has the files.

use std::collections::BTreeSet;

use super::Planner;
use crate::node::NodeStatus;
use crate::service::Service;
use crate::service::task::TaskState;
use crate::state::command::{NewTask, TaskChange};

impl Planner<'_> {
    /// Creates a copy on each node that lacks one, and retires the copies that are displaced.
    pub(super) fn plan_volume(&mut self, volume: &Service) {
        let state = self.state;
        let ready = state.nodes().filter(|node| node.status == NodeStatus::Ready);
        let placed = ready.filter(|node| volume.spec.admits(node));
        let mut missing: BTreeSet<_> = placed.map(|node| node.id).collect();

        for copy in state.tasks().of_service(volume.id) {
            // The copy was told to shut down, but the placement now includes its node again.
            let is_placed_again =
                copy.desired == TaskState::Shutdown && missing.contains(&copy.node);
            if copy.status.state.has_ended() {
                self.push(TaskChange::Forget(copy.id));
            } else if is_placed_again || state.node(copy.node).is_none() {
                // The next copy takes over the files, since the node was not told to remove them.
                self.push(TaskChange::Orphan(copy.id));
            } else if missing.contains(&copy.node) {
                // The node already has its copy.
                missing.remove(&copy.node);
            } else if state.is_displaced(copy) {
                self.set_desired_state(copy, TaskState::Shutdown);
            }
        }

        // Like a global service's tasks, copies are told apart by node, and all use slot 0.
        for node in missing {
            let id = (self.new_id)();
            let copy =
                NewTask { id, service: volume.id, slot: 0, node, attempt: 0, beside: Vec::new() };
            self.push(TaskChange::Create(copy));
        }
    }
}
