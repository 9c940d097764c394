//! Operator actions on nodes.

use coffer_core::labels::Labels;
use coffer_core::node::{Availability, Node, Role};
use coffer_core::state::command::{Action, NodeAction, NodeUpdate, Refusal};
use coffer_manager::{Changed, RequestContext};

use super::roles::RoleChange;
use super::{CallError, Daemon};

/// The changes to apply to a node.
#[derive(Clone, Debug, Default)]
pub struct NodeChange {
    pub role: Option<Role>,
    pub availability: Option<Availability>,
    pub label_add: std::collections::BTreeMap<String, String>,
    pub label_rm: Vec<String>,
    pub expected: Option<u64>,
}

/// The number of attempts when the update conflicts with another change to the same node.
const ATTEMPTS_MAX: usize = 10;

impl Daemon {
    /// Updates a node. For a role change, waits until Raft's membership reflects it. If
    /// another change to the node gets in first, the update is rebuilt from the new record, unless
    /// the caller named a version or a request ID.
    pub async fn update_node(
        &self,
        context: RequestContext,
        reference: &str,
        change: NodeChange,
    ) -> Result<Changed, CallError> {
        for tries_left in (0..ATTEMPTS_MAX).rev() {
            let (manager, view) = self.view().await?;
            let node = view.state.find_node(reference).map_err(coffer_manager::CallError::from)?;
            let update = Action::Node(NodeAction::Update(build_node_update(node, &change)?));
            manager.check_permission(&context, &update).await?;

            // A caller that names a version or a request ID has to see a conflict itself.
            let may_retry =
                change.expected.is_none() && context.request.is_none() && tries_left > 0;

            match change.role {
                // A new demotion must leave the other managers with a majority.
                Some(Role::Worker) if node.raft_peer.demotion.is_none() => {
                    let quorum_check = manager.require_quorum_without(node.id).await;
                    quorum_check.map_err(coffer_manager::CallError::from)?;
                }
                // Let a demotion that can no longer be canceled finish, and then promote the node.
                Some(Role::Manager) if may_retry && view.state.must_finish_demotion(node) => {
                    drop(manager);
                    self.await_role(RoleChange::new(node, Role::Worker, view.state.index()))
                        .await?;
                    continue;
                }
                _ => {}
            }

            let changed = match manager.act_for(context.clone(), update).await {
                Err(coffer_manager::CallError::Refused(
                    Refusal::OutOfSequence | Refusal::DemotionInProgress { .. },
                )) if may_retry => continue,
                result => result?,
            };

            // Release the manager before waiting, because it may be the one that is being demoted.
            let role_change = change.role.map(|role| RoleChange::new(node, role, changed.index));
            drop((manager, view));
            if let Some(role_change) = role_change {
                self.await_role(role_change).await?;
            }
            return Ok(changed);
        }

        Err(coffer_manager::CallError::Refused(Refusal::OutOfSequence).into())
    }

    /// Demotes unreachable voters, and returns their names. Peer keys cannot be rotated while a
    /// voter is down, so stolen copies of the managers' keys would otherwise stay valid.
    pub(crate) async fn demote_silent_voters(
        &self,
        context: &RequestContext,
    ) -> Result<Vec<String>, CallError> {
        let (manager, view) = self.view().await?;
        let voters = manager.voters();
        let reachable = manager.reachable_managers(&voters, |count| count == voters.len()).await;
        let mut names = Vec::new();
        for id in voters.iter().filter(|id| !reachable.contains(id)) {
            let change = NodeChange { role: Some(Role::Worker), ..NodeChange::default() };
            self.update_node(context.clone(), id.as_str(), change).await?;
            names.extend(view.state.node(*id).map(|node| node.name().to_owned()));
        }
        Ok(names)
    }

    /// Removes a node permanently.
    pub async fn remove_node(
        &self,
        context: RequestContext,
        reference: &str,
        is_forced: bool,
    ) -> Result<Changed, CallError> {
        let (manager, view) = self.view().await?;
        let node = view.state.find_node_or_dormant(reference);
        let id = node.map_err(coffer_manager::CallError::from)?;
        Ok(manager.act_for(context, Action::Node(NodeAction::Remove(id, is_forced))).await?)
    }
}

fn build_node_update(
    node: &Node,
    change: &NodeChange,
) -> Result<NodeUpdate, coffer_manager::CallError> {
    let mut labels = node.labels.as_map().clone();
    for key in &change.label_rm {
        if labels.remove(key).is_none() {
            return Err(Refusal::NoLabel { key: key.clone() }.into());
        }
    }
    labels.extend(change.label_add.clone());
    let labels = Labels::parse(labels).map_err(coffer_manager::CallError::Labels)?;
    let is_changed = labels != node.labels;
    Ok(NodeUpdate {
        id: node.id,
        // The new labels are based on the version that was read, so require that version.
        expected: change.expected.or_else(|| is_changed.then_some(node.meta.version_index)),
        role: change.role,
        availability: change.availability,
        labels: is_changed.then_some(labels),
    })
}
