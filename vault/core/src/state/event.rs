//! Change events for watchers. Events never contain secret values.

use std::sync::Arc;

use crate::id::ObjectId;
use crate::node::{Availability, Node, NodeStatus, Role};
use crate::service::Service;
use crate::state::command::ObjectKind;
use crate::time::Timestamp;

/// The kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventAction {
    Create,
    Update,
    Remove,
}

/// A change to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The log index of the change. Events that happened together share an index.
    pub index: u64,
    pub at: Timestamp,
    pub kind: ObjectKind,
    pub action: EventAction,
    pub id: ObjectId,
    /// The object's name. The allocation is shared with the object to save memory, because a
    /// hundred thousand events are retained.
    pub name: Arc<str>,
    /// The changed attributes of a node or service, limited to those that Swarm reports.
    pub changes: Option<Arc<[Change]>>,
    /// Set if the caller was the root user on a manager. Root does not need a role binding.
    pub is_by_root: bool,
}

/// A changed attribute of an object. Attribute names match those in Swarm's events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub attribute: &'static str,
    pub old: String,
    pub new: String,
}

impl Change {
    /// The attribute name that an event uses to report the end of a canary.
    pub const CANARY: &str = "canary";
}

impl Event {
    /// Returns the total size in bytes of the old and new attribute values. The name is not
    /// counted, because it is shared with the object.
    pub fn text_bytes(&self) -> usize {
        let texts = self.changes.iter().flat_map(|changes| changes.iter());
        let bytes = texts.map(|change| change.old.len().saturating_add(change.new.len()));
        bytes.fold(0, usize::saturating_add)
    }
}

fn changes<const COUNT: usize>(
    attributes: [(&'static str, String, String); COUNT],
) -> Option<Arc<[Change]>> {
    let changed = attributes.into_iter().filter(|(_, old, new)| old != new);
    let changed: Arc<[Change]> =
        changed.map(|(attribute, old, new)| Change { attribute, old, new }).collect();
    Some(changed).filter(|changed| !changed.is_empty())
}

pub(crate) fn diff_node(before: &Node, after: &Node) -> Option<Arc<[Change]>> {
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

    changes([
        ("role", role(before).into(), role(after).into()),
        ("availability", availability(before).into(), availability(after).into()),
        ("state", state(before).into(), state(after).into()),
    ])
}

pub(crate) fn diff_service(before: &Service, after: &Service) -> Option<Arc<[Change]>> {
    let image = |service: &Service| {
        let image = service.spec.task.image.as_ref();
        image.map_or_else(String::new, |image| image.reference.to_string())
    };
    let replicas = |service: &Service| {
        if service.spec.is_global() { String::new() } else { service.spec.replicas.to_string() }
    };
    let state = |service: &Service| {
        service.update.as_ref().map_or_else(String::new, |update| update.state_name().to_owned())
    };
    changes([
        ("image", image(before), image(after)),
        ("replicas", replicas(before), replicas(after)),
        ("updatestate", state(before), state(after)),
    ])
}
