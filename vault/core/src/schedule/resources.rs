//! Tracks the CPU, memory and host ports that containers reserve. A node accepts no more containers
//! if it runs out of these resources or its engine is not responding.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::node::Node;
use crate::service::task::Claim;
use crate::service::{Protocol, TaskSpec};
use crate::state::State;

/// The resources reserved on each node by running or pending tasks.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<NodeId, NodeReservation>);

#[derive(Default)]
struct NodeReservation {
    nano_cpus: u64,
    memory_bytes: u64,
    ports: BTreeSet<(Protocol, u16)>,
}

/// A resource that a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    Resources,
    Port,
    Engine,
}

pub(super) fn has_claim(task: &TaskSpec) -> bool {
    task.claim().is_some()
}

fn ports(claim: &Claim) -> impl Iterator<Item = (Protocol, u16)> {
    claim.ports.iter().map(|port| (port.protocol, port.published))
}

impl Reservations {
    /// Sums the reservations of all tasks that have not exited.
    pub(super) fn of(state: &State) -> Self {
        let mut reservations = Self::default();
        for task in state.tasks().iter().filter(|task| !task.status.state.has_ended()) {
            task.claim.iter().for_each(|claim| reservations.add_claim(task.node, claim));
        }
        reservations
    }

    pub(super) fn add(&mut self, node: NodeId, task: &TaskSpec) {
        if let Some(claim) = task.claim() {
            self.add_claim(node, &claim);
        }
    }

    fn add_claim(&mut self, node: NodeId, claim: &Claim) {
        let share = self.0.entry(node).or_default();
        share.nano_cpus = share.nano_cpus.saturating_add(claim.reserved.nano_cpus);
        share.memory_bytes = share.memory_bytes.saturating_add(claim.reserved.memory_bytes);
        share.ports.extend(ports(claim));
    }

    /// Returns the resource that a node lacks to run another task with this spec, if any. A node
    /// that never reported its capacity is assumed to have enough.
    pub(super) fn shortage(&self, node: &Node, task: &TaskSpec) -> Option<Shortage> {
        if task.image.is_some() && node.machine.engine_silent_since.is_some() {
            return Some(Shortage::Engine);
        }
        let claim = task.claim()?;
        let empty = NodeReservation::default();
        let share = self.0.get(&node.id).unwrap_or(&empty);
        let is_short = |capacity: u64, used: u64, requested: u64| {
            capacity > 0 && requested > 0 && used.saturating_add(requested) > capacity
        };
        let machine = &node.machine;
        let reserved = &claim.reserved;
        if is_short(machine.nano_cpus, share.nano_cpus, reserved.nano_cpus)
            || is_short(machine.memory_bytes, share.memory_bytes, reserved.memory_bytes)
        {
            return Some(Shortage::Resources);
        }
        ports(&claim).any(|port| share.ports.contains(&port)).then_some(Shortage::Port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Machine;
    use crate::service::tests::{image, spec, with};
    use crate::service::{Port, Reserved};
    use crate::state::tests::cluster;
    use crate::time::Timestamp;

    #[test]
    fn node_accepts_tasks_up_to_its_capacity() {
        let machine = Machine { nano_cpus: 4, memory_bytes: 100, ..Machine::default() };
        let node = Node { machine, ..Node::clone(cluster().nodes().next().unwrap()) };
        let unreported = Node { machine: Machine::default(), ..node.clone() };
        let claiming = |nano_cpus, memory_bytes, port: u16| {
            let spec = with(image(), |task| {
                let options = &mut task.image.as_mut().unwrap().options;
                options.reserved = Reserved { nano_cpus, memory_bytes };
                let protocol = Protocol::Tcp;
                let target = 1;
                options.ports = vec![Port { protocol, target, published: port, is_mesh: false }];
            });
            spec.task
        };
        let mut reservations = Reservations::default();
        reservations.add(node.id, &claiming(2, 60, 80));
        for (task, expected) in [
            (claiming(0, 0, 0), None),
            (claiming(2, 40, 81), None),
            (claiming(3, 0, 0), Some(Shortage::Resources)),
            (claiming(0, 41, 0), Some(Shortage::Resources)),
            (claiming(0, 0, 80), Some(Shortage::Port)),
        ] {
            assert_eq!(reservations.shortage(&node, &task), expected, "{task:?}");
        }
        assert_eq!(reservations.shortage(&unreported, &claiming(9, 900, 0)), None);
        let machine =
            Machine { engine_silent_since: Some(Timestamp::default()), ..Machine::default() };
        let without_engine = Node { machine, ..unreported };
        assert_eq!(
            reservations.shortage(&without_engine, &claiming(0, 0, 0)),
            Some(Shortage::Engine)
        );
        assert_eq!(reservations.shortage(&without_engine, &spec("command").task), None);
        assert_eq!(
            Reservations::default().shortage(&node, &claiming(5, 0, 0)),
            Some(Shortage::Resources)
        );
    }
}
