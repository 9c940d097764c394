//! Which nodes run a service's tasks, and which of them gets the next one.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::rejected::{Rejecting, Row};
use super::room::{Lack, Taken, asks};
use crate::id::NodeId;
use crate::limits::NODE_LOST_SECS;
use crate::node::{Availability, Node, NodeStatus, Role};
use crate::service::{Order, Service, ServiceSpec};
use crate::state::State;
use crate::time::Timestamp;

/// Returns whether a node runs tasks at all. A Docker Engine does so only as a worker.
pub fn runs_tasks(node: &Node) -> bool {
    node.engine.is_none() || node.role == Role::Worker
}

/// What a node is to the tasks of one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It takes new ones.
    Takes,
    /// It keeps those that it has.
    Keeps,
    /// It no longer fits them: they are replaced by the rules for updates.
    Misfits,
    /// It has to let go of them.
    Releases,
    /// It is not heard of; they may still run there.
    Lost,
    /// Nobody will ever say how they ended.
    Gone,
}

/// What a node is to tasks of a service, or of one that is gone.
pub(super) fn standing(
    node: Option<&Node>,
    service: Option<&ServiceSpec>,
    now: Timestamp,
) -> Standing {
    let Some(node) = node else { return Standing::Gone };
    match (node.status, node.availability) {
        (NodeStatus::Down | NodeStatus::Unknown, _) => {
            let heard_secs = node.trust.heard_secs;
            let is_given_up =
                heard_secs > 0 && heard_secs.saturating_add(NODE_LOST_SECS) <= now.secs();
            if is_given_up { Standing::Gone } else { Standing::Lost }
        }
        // It speaks, and has none.
        (NodeStatus::Ready, _) if !runs_tasks(node) => Standing::Gone,
        (NodeStatus::Ready, Availability::Drain) => Standing::Releases,
        (NodeStatus::Ready, _) if service.is_some_and(|spec| !spec.admits(node)) => {
            Standing::Misfits
        }
        (NodeStatus::Ready, Availability::Pause) => Standing::Keeps,
        (NodeStatus::Ready, Availability::Active) => Standing::Takes,
    }
}

/// How many tasks a service is to have.
pub fn wanted_tasks(state: &State, service: &Service) -> u64 {
    if !service.spec.is_global() {
        return service.spec.replicas;
    }
    let (spec, now) = (Some(&service.spec), state.clock());
    let takes = |node: &&Arc<Node>| standing(Some(node), spec, now) == Standing::Takes;
    u64::try_from(state.nodes().filter(takes).count()).unwrap_or(u64::MAX)
}

/// Why a node does not take another task of a service. In the order in which it is told.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Closed,
    Misfits,
    Platform,
    Unconfirmed,
    Resources,
    Port,
    Full,
    NoEngine,
    SilentEngine,
}

impl Obstacle {
    /// Whether it keeps only a further task away, and not those that are there.
    fn is_for_next_task(self) -> bool {
        match self {
            Self::Resources | Self::Port | Self::Full | Self::SilentEngine => true,
            Self::Closed | Self::Misfits | Self::Platform | Self::Unconfirmed | Self::NoEngine => {
                false
            }
        }
    }

    /// Swarm's words, where it has some.
    fn told(self, count: usize) -> String {
        let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        match self {
            Self::Closed => format!("{nodes} not available for new tasks"),
            Self::Misfits => format!("scheduling constraints not satisfied on {nodes}"),
            Self::Platform => format!("unsupported platform on {nodes}"),
            Self::Unconfirmed => format!("host name or engine labels not confirmed on {nodes}"),
            Self::Resources => format!("insufficient resources on {nodes}"),
            Self::Port => format!("host-mode port already in use on {nodes}"),
            Self::Full => format!("max replicas per node limit exceed on {nodes}"),
            Self::NoEngine => {
                format!("no engine for images on {nodes}: set COFFERD_RUNNER=docker for cofferd")
            }
            Self::SilentEngine => format!("the Docker Engine does not answer on {nodes}"),
        }
    }
}

/// Why no node takes another task of a service; `None` if one does, or if it has all of them.
pub(super) fn obstacle(state: &State, service: &Service, wanted: u64) -> Option<String> {
    let (spec, now) = (Some(&service.spec), state.clock());
    let taken = if asks(&service.spec.task) { Taken::of(state) } else { Taken::default() };
    let tasks = state.tasks().of_service(service.id);
    let own = Load::of(tasks.filter(|task| !task.status.state.has_ended()).map(|task| task.node));
    let mut counts: BTreeMap<Obstacle, usize> = BTreeMap::new();
    let mut is_taken = false;
    let mut unconfirmed = None;
    for node in state.nodes() {
        let is_full = own.is_full(node.id, service.spec.placement.max_per_node);
        let why = match standing(Some(node), spec, now) {
            Standing::Takes if is_full => Obstacle::Full,
            Standing::Takes => match taken.lack(node, &service.spec.task) {
                None if service.spec.is_global() => {
                    is_taken = true;
                    continue;
                }
                None => return None,
                Some(Lack::Resources) => Obstacle::Resources,
                Some(Lack::Port) => Obstacle::Port,
                Some(Lack::Engine) => Obstacle::SilentEngine,
            },
            Standing::Misfits if !service.spec.has_runner_on(node) => Obstacle::NoEngine,
            Standing::Misfits
                if service.spec.placement.admits(node) && !service.spec.trusts(node) =>
            {
                unconfirmed = unconfirmed.or(Some(node.id));
                Obstacle::Unconfirmed
            }
            Standing::Misfits if !service.spec.placement.admits_platform(node) => {
                Obstacle::Platform
            }
            Standing::Misfits => Obstacle::Misfits,
            Standing::Keeps | Standing::Releases | Standing::Lost | Standing::Gone => {
                Obstacle::Closed
            }
        };
        let count = counts.entry(why).or_default();
        *count = count.saturating_add(1);
    }
    if is_taken {
        // A task of one node does not go to another: it waits for that node's engine.
        counts.retain(|why, _| *why == Obstacle::SilentEngine);
        unconfirmed = None;
    }
    // Where new tasks come beside the old ones, those say nothing.
    let is_beside = service.spec.update.order == Order::StartFirst;
    let live = state.tasks().of_service(service.id).filter(|task| {
        !task.status.state.has_ended() && (!is_beside || task.spec_index == service.spec_index)
    });
    let has_all = u64::try_from(live.count()).unwrap_or(u64::MAX) >= wanted;
    // Its own tasks may be what takes all the room, and those that run need no engine to start them.
    if counts.is_empty() || has_all && counts.keys().any(|why| why.is_for_next_task()) {
        return None;
    }
    let why: Vec<_> = counts.into_iter().map(|(why, count)| why.told(count)).collect();
    let why = format!("no suitable node ({})", why.join("; "));
    Some(match unconfirmed {
        Some(id) => format!(
            "{why}. Its tasks read secrets: if you know that the node is what it says, run: coffer node confirm {id}"
        ),
        None => why,
    })
}

/// Tasks that run or are to run, by node.
#[derive(Default)]
pub(super) struct Load(BTreeMap<NodeId, usize>);

impl Load {
    /// Of all services, or of one.
    pub(super) fn of(nodes: impl Iterator<Item = NodeId>) -> Self {
        let mut load = Self::default();
        nodes.for_each(|node| load.add(node));
        load
    }

    pub(super) fn add(&mut self, node: NodeId) {
        let count = self.0.entry(node).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether a node has so many; 0 is any number.
    fn is_full(&self, node: NodeId, most: u64) -> bool {
        most > 0 && u64::try_from(self.on(node)).unwrap_or(u64::MAX) >= most
    }

    fn on(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }
}

/// The node for the next task: in the group with the fewest of the service's tasks, by one preference after
/// the other; there the node with the fewest of them, and then with the fewest of all. Where tasks read secrets, a group
/// that is a node's own word counts for nothing: the node competes in every group.
pub(super) fn choose(
    nodes: &[&Arc<Node>],
    service: &ServiceSpec,
    own: &Load,
    all: &Load,
    taken: &Taken,
    (row, rejecting): (&Row, &Rejecting),
) -> Option<NodeId> {
    let takes = |node: &&&Arc<Node>| {
        service.admits(node)
            && !own.is_full(node.id, service.placement.max_per_node)
            && taken.lack(node, &service.task).is_none()
    };
    let mut left: Vec<_> = nodes.iter().filter(takes).collect();
    row.narrow(rejecting, &mut left);
    for preference in &service.placement.preferences {
        let has_group =
            |node: &Node| !service.task.reads_secrets() || preference.is_confirmed_of(node);
        let mut groups: BTreeMap<&str, usize> = BTreeMap::new();
        for node in left.iter().filter(|node| has_group(node)) {
            let count = groups.entry(preference.group(node)).or_default();
            *count = count.saturating_add(own.on(node.id));
        }
        let least = groups.into_iter().min_by_key(|(group, count)| (*count, *group));
        let Some((least, _)) = least else { continue };
        left.retain(|node| !has_group(node) || preference.group(node) == least);
    }
    let busy = |node: &&&&Arc<Node>| (own.on(node.id), all.on(node.id), node.id);
    left.iter().min_by_key(busy).map(|node| node.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Engine;
    use crate::state::tests::cluster;

    fn node() -> Node {
        Node::clone(cluster().nodes().next().unwrap())
    }

    fn standing_at(node: &Node, secs: u64) -> Standing {
        let now = Timestamp::from_nanos(secs * 1_000_000_000);
        standing(Some(node), None, now)
    }

    #[test]
    fn every_node_runs_tasks_except_an_engine_that_is_a_manager() {
        let engine = Some(Engine::default());
        for (role, engine, expected) in [
            (Role::Manager, None, Standing::Takes),
            (Role::Worker, None, Standing::Takes),
            (Role::Worker, engine.clone(), Standing::Takes),
            (Role::Manager, engine, Standing::Gone),
        ] {
            assert_eq!(standing_at(&Node { role, engine, ..node() }, 0), expected, "{role:?}");
        }
    }

    #[test]
    fn a_node_is_given_up_a_day_after_it_was_heard_of() {
        for (heard_secs, expected) in
            [(10, Standing::Gone), (11, Standing::Lost), (0, Standing::Lost)]
        {
            let mut node = Node { status: NodeStatus::Down, ..node() };
            node.trust.heard_secs = heard_secs;
            assert_eq!(standing_at(&node, 10 + NODE_LOST_SECS), expected, "{heard_secs}");
        }
    }
}
