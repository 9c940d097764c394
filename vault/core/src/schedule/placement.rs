//! Task placement: which nodes can run a service's tasks, and which one gets the next task.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Planner;
use super::rejected::RejectionStreak;
use super::resources::{Reservations, Shortage, has_claim};
use crate::id::NodeId;
use crate::limits::NODE_LOST_SECS;
use crate::node::{Availability, Node, NodeStatus, Role};
use crate::number::saturate;
use crate::service::{Order, Service, ServiceSpec};
use crate::state::State;
use crate::time::Timestamp;

/// Returns whether a node can run tasks. A stock Docker Engine can run them only if it is a worker.
pub fn runs_tasks(node: &Node) -> bool {
    node.engine.is_none() || node.role == Role::Worker
}

/// A node's eligibility to run a service's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeEligibility {
    /// The node accepts new tasks.
    Accepts,
    /// The node keeps its existing tasks, but accepts no new ones.
    Keeps,
    /// The node no longer meets the service's requirements. Its tasks are replaced according to the
    /// update policy.
    Unsuitable,
    /// The node is draining and must stop its tasks.
    Draining,
    /// The node is unreachable, but its tasks may still be running.
    Lost,
    /// The node will never report how its tasks exited.
    Gone,
}

/// Returns the time until which a manager that is down keeps its tasks.
///
/// Raft notices a silent manager much sooner than heartbeats reveal a silent worker. Without this
/// delay, a manager's tasks would be replaced whenever its daemon is slow to restart or unlock.
pub(super) fn grace_deadline(node: &Node) -> Option<Timestamp> {
    const GRACE_NS: u64 = 14_000_000_000;
    let is_expected_back = node.role == Role::Manager
        && node.raft_peer.demotion.is_none()
        && node.availability != Availability::Drain;
    let down_secs = node.trust.last_seen_secs;
    (node.status == NodeStatus::Down && is_expected_back && down_secs > 0)
        .then(|| Timestamp::from_secs(down_secs).plus(GRACE_NS))
}

/// Returns a node's eligibility for a service's tasks. `node` or `spec` is `None` if the node or
/// the service has been removed.
pub(super) fn eligibility(
    node: Option<&Node>,
    spec: Option<&ServiceSpec>,
    now: Timestamp,
) -> NodeEligibility {
    let Some(node) = node else { return NodeEligibility::Gone };
    if grace_deadline(node).is_some_and(|deadline| now < deadline) {
        return NodeEligibility::Keeps;
    }

    match (node.status, node.availability) {
        (NodeStatus::Down | NodeStatus::Unknown, _) => {
            // A time of 0 means that none has been recorded.
            let seen_secs = node.trust.last_seen_secs;
            let has_timed_out =
                seen_secs > 0 && now.secs().saturating_sub(seen_secs) >= NODE_LOST_SECS;
            if has_timed_out { NodeEligibility::Gone } else { NodeEligibility::Lost }
        }
        // The node is reachable, but no longer runs tasks.
        (NodeStatus::Ready, _) if !runs_tasks(node) => NodeEligibility::Gone,
        (NodeStatus::Ready, Availability::Drain) => NodeEligibility::Draining,
        (NodeStatus::Ready, _) if spec.is_some_and(|spec| !spec.admits(node)) => {
            NodeEligibility::Unsuitable
        }
        (NodeStatus::Ready, Availability::Pause) => NodeEligibility::Keeps,
        (NodeStatus::Ready, Availability::Active) => NodeEligibility::Accepts,
    }
}

/// Returns how many tasks a service should have.
pub fn desired_tasks(state: &State, service: &Service) -> u64 {
    if !service.spec.is_global() {
        return service.spec.replicas;
    }
    let spec = Some(&service.spec);
    let now = state.clock();
    let accepts_tasks =
        |node: &&Arc<Node>| eligibility(Some(node), spec, now) == NodeEligibility::Accepts;
    saturate::<u64>(state.nodes().filter(accepts_tasks).count())
}

/// A reason that a node cannot accept another task. Reasons are reported in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Blocker {
    Closed,
    Dedicated,
    Unsuitable,
    Platform,
    Unconfirmed,
    Resources,
    Port,
    Full,
    NoEngine,
    NoCertificates,
    SilentEngine,
}

impl Blocker {
    /// Returns the reason that a node does not meet a service's requirements.
    fn of_unsuitable(node: &Node, spec: &ServiceSpec) -> Self {
        if node.machine.is_dedicated {
            Self::Dedicated
        } else if node.engine.is_some() && !spec.task.certificates.is_empty() {
            Self::NoCertificates
        } else if !spec.has_runner_on(node) {
            Self::NoEngine
        } else if spec.placement.admits(node) && !spec.trusts(node) {
            Self::Unconfirmed
        } else if !spec.placement.admits_platform(node) {
            Self::Platform
        } else {
            Self::Unsuitable
        }
    }

    /// Returns whether this obstacle only prevents new tasks, without affecting existing ones.
    fn is_for_next_task(self) -> bool {
        match self {
            Self::Resources | Self::Port | Self::Full | Self::SilentEngine => true,
            Self::Closed
            | Self::Dedicated
            | Self::Unsuitable
            | Self::Platform
            | Self::Unconfirmed
            | Self::NoEngine
            | Self::NoCertificates => false,
        }
    }

    /// Describes the obstacle, using Swarm's wording where there is one.
    fn describe(self, count: usize) -> String {
        let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
        match self {
            Self::Closed => format!("{nodes} not available for new tasks"),
            Self::Dedicated => format!("{nodes} dedicated to managing the cluster"),
            Self::Unsuitable => format!("scheduling constraints not satisfied on {nodes}"),
            Self::Platform => format!("unsupported platform on {nodes}"),
            Self::Unconfirmed => format!("host name or engine labels not confirmed on {nodes}"),
            Self::Resources => format!("insufficient resources on {nodes}"),
            Self::Port => format!("host-mode port already in use on {nodes}"),
            Self::Full => format!("max replicas per node limit exceed on {nodes}"),
            Self::NoCertificates => {
                format!("certificates need cofferd, but only Docker Engine runs on {nodes}")
            }
            Self::NoEngine => {
                format!("no engine for images on {nodes}: set COFFERD_RUNNER=docker for cofferd")
            }
            Self::SilentEngine => format!("the Docker Engine is not responding on {nodes}"),
        }
    }
}

/// Returns why no node can accept another task of a service, or `None` if one can or the service
/// has all its tasks.
pub(super) fn describe_blockers(state: &State, service: &Service, desired: u64) -> Option<String> {
    let blocked = blocked_nodes(state, service)?;

    // Report nothing if the service has all its tasks and the blocker affects only new ones. Its
    // own tasks may be what is using up the resources, and running tasks do not need a responsive
    // engine.
    let affects_only_new = blocked.keys().any(|blocker| blocker.is_for_next_task());
    if blocked.is_empty() || (affects_only_new && current_tasks(state, service) >= desired) {
        return None;
    }

    let reasons: Vec<_> =
        blocked.iter().map(|(blocker, nodes)| blocker.describe(nodes.len())).collect();
    let message = format!("no suitable node ({})", reasons.join("; "));
    Some(match blocked.get(&Blocker::Unconfirmed).and_then(|nodes| nodes.first()) {
        Some(id) => format!(
            "{message}. This service's tasks read secrets. If you have verified the node's hostname and labels, run: coffer node confirm {id}"
        ),
        None => message,
    })
}

/// Groups the nodes by what keeps a service's next task off them. Returns `None` if the service is
/// replicated and a node can take that task.
fn blocked_nodes(state: &State, service: &Service) -> Option<BTreeMap<Blocker, Vec<NodeId>>> {
    let spec = &service.spec;
    // Adding up the reservations visits every task, so skip it if this service reserves nothing.
    let reservations =
        if has_claim(&spec.task) { Reservations::of(state) } else { Reservations::default() };
    let live = state.tasks().of_service(service.id).filter(|task| !task.status.state.has_ended());
    let service_load = Load::of(live.map(|task| task.node));

    let mut blocked = BTreeMap::<_, Vec<_>>::new();
    let mut is_placeable = false;
    for node in state.nodes() {
        let is_full = service_load.is_full(node.id, spec.placement.max_per_node);
        let blocker = match eligibility(Some(node), Some(spec), state.clock()) {
            NodeEligibility::Accepts if is_full => Blocker::Full,
            NodeEligibility::Accepts => match reservations.shortage(node, &spec.task) {
                // A global service needs a task on every node, so the others still matter.
                None if spec.is_global() => {
                    is_placeable = true;
                    continue;
                }
                None => return None,
                Some(Shortage::Resources) => Blocker::Resources,
                Some(Shortage::Port) => Blocker::Port,
                Some(Shortage::Engine) => Blocker::SilentEngine,
            },
            NodeEligibility::Unsuitable => Blocker::of_unsuitable(node, spec),
            NodeEligibility::Keeps
            | NodeEligibility::Draining
            | NodeEligibility::Lost
            | NodeEligibility::Gone => Blocker::Closed,
        };
        blocked.entry(blocker).or_default().push(node.id);
    }

    if is_placeable {
        // This global service can run on at least one node, so report only the nodes whose engine
        // is not responding. Those matter because a global service's tasks cannot move to another
        // node.
        blocked.retain(|blocker, _| *blocker == Blocker::SilentEngine);
    }
    Some(blocked)
}

/// Counts a service's live tasks. With start-first updates, new tasks run alongside the old ones,
/// so the old ones do not count.
fn current_tasks(state: &State, service: &Service) -> u64 {
    let counts_old = service.spec.update.order != Order::StartFirst;
    let live = state.tasks().of_service(service.id).filter(|task| !task.status.state.has_ended());
    saturate(live.filter(|task| counts_old || task.spec_index == service.spec_index).count())
}

/// The number of running or pending tasks on each node.
#[derive(Default)]
pub(super) struct Load(BTreeMap<NodeId, usize>);

impl Load {
    /// Counts tasks, given the node of each.
    pub(super) fn of(nodes: impl Iterator<Item = NodeId>) -> Self {
        let mut load = Self::default();
        nodes.for_each(|node| load.add(node));
        load
    }

    pub(super) fn add(&mut self, node: NodeId) {
        let count = self.0.entry(node).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns whether a node has at least `max` tasks. 0 means no limit.
    fn is_full(&self, node: NodeId, max: u64) -> bool {
        max > 0 && saturate::<u64>(self.tasks_on(node)) >= max
    }

    fn tasks_on(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }
}

impl Planner<'_> {
    /// Chooses the node for the next task. Each placement preference in turn narrows the candidates
    /// to the group of nodes that runs the fewest of the service's tasks. Within that group, the
    /// node with the fewest of those tasks is chosen, with total load as the tie-breaker.
    ///
    /// If the tasks read secrets, unconfirmed engine labels are ignored, so that a node cannot
    /// attract secrets by choosing its own group. Such a node is a candidate in every group.
    pub(super) fn choose_node(
        &self,
        spec: &ServiceSpec,
        service_load: &Load,
        streak: &RejectionStreak,
    ) -> Option<NodeId> {
        let mut candidates: Vec<_> = self.nodes.iter().collect();
        candidates.retain(|node| {
            self.fits(node, spec) && !service_load.is_full(node.id, spec.placement.max_per_node)
        });
        // Avoid the nodes that have been rejecting tasks, if there are others.
        streak.narrow(&self.rejecting, &mut candidates);

        for preference in &spec.placement.preferences {
            let has_group =
                |node: &Node| !spec.task.reads_secrets() || preference.is_confirmed_for(node);
            let mut groups: BTreeMap<&str, usize> = BTreeMap::new();
            for node in candidates.iter().filter(|node| has_group(node)) {
                let count = groups.entry(preference.group(node)).or_default();
                *count = count.saturating_add(service_load.tasks_on(node.id));
            }

            let minimum = groups.into_iter().min_by_key(|(group, count)| (*count, *group));
            let Some((least_loaded, _)) = minimum else { continue };
            candidates.retain(|node| !has_group(node) || preference.group(node) == least_loaded);
        }

        let ids = candidates.iter().map(|node| node.id);
        ids.min_by_key(|id| (service_load.tasks_on(*id), self.load.tasks_on(*id), *id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Engine;
    use crate::state::tests::cluster;

    fn node() -> Node {
        Node::clone(cluster().nodes().next().unwrap())
    }

    fn eligibility_at(node: &Node, secs: u64) -> NodeEligibility {
        let now = Timestamp::from_nanos(secs * 1_000_000_000);
        eligibility(Some(node), None, now)
    }

    #[test]
    fn all_nodes_run_tasks_except_engine_managers() {
        let engine = Some(Engine::default());
        for (role, engine, expected) in [
            (Role::Manager, None, NodeEligibility::Accepts),
            (Role::Worker, None, NodeEligibility::Accepts),
            (Role::Worker, engine.clone(), NodeEligibility::Accepts),
            (Role::Manager, engine, NodeEligibility::Gone),
        ] {
            assert_eq!(eligibility_at(&Node { role, engine, ..node() }, 0), expected, "{role:?}");
        }
    }

    #[test]
    fn node_is_considered_gone_after_a_day_offline() {
        for (heard_secs, expected) in
            [(10, NodeEligibility::Gone), (11, NodeEligibility::Lost), (0, NodeEligibility::Lost)]
        {
            let mut node = Node { status: NodeStatus::Down, ..node() };
            node.trust.last_seen_secs = heard_secs;
            assert_eq!(eligibility_at(&node, 10 + NODE_LOST_SECS), expected, "{heard_secs}");
        }
    }
}
