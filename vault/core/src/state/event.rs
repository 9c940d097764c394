//! What happened to objects, for those who watch. Names no value.

use std::sync::Arc;

use crate::id::ObjectId;
use crate::node::{Availability, Node, NodeStatus, Role};
use crate::service::Service;
use crate::state::command::ObjectKind;
use crate::time::Timestamp;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventAction {
    Create,
    Update,
    Remove,
}

/// One change of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The log index of the change. Several events may share one: they happened together.
    pub index: u64,
    pub at: Timestamp,
    pub kind: ObjectKind,
    pub action: EventAction,
    pub id: ObjectId,
    /// The text that the object itself has: a hundred thousand events are remembered.
    pub name: Arc<str>,
    /// What is otherwise now about a node or a service, as far as Swarm tells it.
    pub changes: Option<Arc<[Change]>>,
    /// Root on a manager asked for it, who needs no binding.
    pub is_by_root: bool,
}

/// One thing that is otherwise, in Swarm's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub what: &'static str,
    pub old: String,
    pub new: String,
}

impl Change {
    /// The name of the change that ends a canary.
    pub const CANARY: &str = "canary";
}

impl Event {
    /// Of texts that it has for itself.
    pub fn text_bytes(&self) -> usize {
        let texts = self.changes.iter().flat_map(|changes| changes.iter());
        let bytes = texts.map(|change| change.old.len().saturating_add(change.new.len()));
        bytes.fold(0, usize::saturating_add)
    }
}

fn changes<const COUNT: usize>(
    said: [(&'static str, String, String); COUNT],
) -> Option<Arc<[Change]>> {
    let changed = said.into_iter().filter(|(_, old, new)| old != new);
    let changed: Arc<[Change]> =
        changed.map(|(what, old, new)| Change { what, old, new }).collect();
    Some(changed).filter(|changed| !changed.is_empty())
}

pub(crate) fn changes_of_node(before: &Node, after: &Node) -> Option<Arc<[Change]>> {
    let role = |node: &Node| match node.role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    };
    let availability = |node: &Node| match node.availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    };
    let state = |node: &Node| match node.status {
        NodeStatus::Unknown => "unknown",
        NodeStatus::Down => "down",
        NodeStatus::Ready => "ready",
    };
    let both = |word: &dyn Fn(&Node) -> &'static str| (word(before).into(), word(after).into());
    let ((old_role, new_role), (old_state, new_state)) = (both(&role), both(&state));
    let (old, new) = both(&availability);
    changes([
        ("role", old_role, new_role),
        ("availability", old, new),
        ("state", old_state, new_state),
    ])
}

pub(crate) fn changes_of_service(before: &Service, after: &Service) -> Option<Arc<[Change]>> {
    let image = |service: &Service| {
        let image = service.spec.task.image.as_ref();
        image.map_or_else(String::new, |image| image.reference.to_string())
    };
    let replicas = |service: &Service| {
        if service.spec.is_global() { String::new() } else { service.spec.replicas.to_string() }
    };
    let state = |service: &Service| {
        service.update.as_ref().map_or_else(String::new, |update| update.state_word().to_owned())
    };
    changes([
        ("image", image(before), image(after)),
        ("replicas", replicas(before), replicas(after)),
        ("updatestate", state(before), state(after)),
    ])
}
