//! What an operator does to nodes.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use vault_core::command::{Action, NodeUpdate, Refusal};
use vault_core::id::NodeId;
use vault_core::labels::Labels;
use vault_core::node::{Availability, Node, Role};

use super::{CallError, Daemon};
use crate::manager::{self, Changed, Manager, RequestContext};

/// What changes about a node.
#[derive(Clone, Debug, Default)]
pub struct NodeChange {
    pub role: Option<Role>,
    pub availability: Option<Availability>,
    pub label_add: std::collections::BTreeMap<String, String>,
    pub label_rm: Vec<String>,
    pub expected: Option<u64>,
}

/// How long somebody who demoted a manager waits for it to be out of Raft, and how often it is looked at.
const OUT_PATIENCE: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Another change of the same node came in between so often.
const TRIES: usize = 10;

impl Daemon {
    /// Changes a node.
    pub async fn update_node(
        &self,
        context: RequestContext,
        reference: &str,
        change: NodeChange,
    ) -> Result<Changed, CallError> {
        for tries_left in (0..TRIES).rev() {
            let (manager, view) = self.view().await?;
            let node = view.state.find_node(reference).map_err(manager::CallError::from)?;
            let update = Action::UpdateNode(update(node, &change)?);
            let is_demotion = node.role == Role::Manager && change.role == Some(Role::Worker);
            // Before this manager gives up its office for it.
            manager.judge(&context, &update).await?;
            if is_demotion && node.id == manager.node_id() && view.state.may_lose(node.id) {
                // Whoever is to go does not lead while it is taken out.
                manager.consensus().hand_over().await;
            }
            let may_try = change.expected.is_none() && context.request.is_none() && tries_left > 0;
            let changed = match manager.act_for(context.clone(), update).await {
                Err(manager::CallError::Refused(Refusal::OutOfSequence)) if may_try => continue,
                changed => changed?,
            };
            // What a former manager knows is made worthless by the leader, once it is out of Raft.
            if is_demotion {
                wait_until_out(&manager, node.id).await;
            }
            return Ok(changed);
        }
        Err(manager::CallError::Refused(Refusal::OutOfSequence).into())
    }

    /// Removes a node for good.
    pub async fn remove_node(
        &self,
        context: RequestContext,
        reference: &str,
        is_forced: bool,
    ) -> Result<Changed, CallError> {
        let (manager, view) = self.view().await?;
        let found = view.state.find_node(reference);
        let id = found.map_err(manager::CallError::from)?.id;
        let changed = manager.act_for(context, Action::RemoveNode(id, is_forced)).await?;
        manager.dialer().keep(|node_id| NodeId::parse(node_id).is_ok_and(|other| other != id));
        Ok(changed)
    }
}

/// A demoted manager still has its vote for a moment, and nobody elects it: were the leader lost just then, and the
/// newest entry on the demoted one alone, nobody could be elected. So whoever demoted it hears of it once it is out.
async fn wait_until_out(manager: &Manager, id: NodeId) {
    if id == manager.node_id() {
        // Nobody tells it that it is out.
        return;
    }
    let id = id.to_string();
    let votes = || {
        let members = manager.consensus().standing().members;
        members.iter().any(|member| member.node_id == id && member.is_voter)
    };
    let out = async {
        while votes() {
            sleep(LOOK_EVERY).await;
        }
    };
    // Past that it goes on by itself.
    timeout(OUT_PATIENCE, out).await.ok();
}

fn update(node: &Node, change: &NodeChange) -> Result<NodeUpdate, manager::CallError> {
    let mut labels = node.labels.as_map().clone();
    for key in &change.label_rm {
        if labels.remove(key).is_none() {
            return Err(Refusal::NoLabel { key: key.clone() }.into());
        }
    }
    labels.extend(change.label_add.clone());
    let labels = Labels::parse(labels).map_err(manager::CallError::Labels)?;
    let is_changed = labels != node.labels;
    Ok(NodeUpdate {
        id: node.id,
        // Labels are changed as they were read.
        expected: change.expected.or_else(|| is_changed.then_some(node.meta.version_index)),
        role: change.role,
        availability: change.availability,
        labels: is_changed.then_some(labels),
    })
}
