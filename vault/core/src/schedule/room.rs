//! Tracks the CPU, memory and host ports that containers reserve. A node accepts no more containers
//! if it lacks these or its engine is not responding.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::node::Node;
use crate::service::task::Claim;
use crate::service::{Protocol, TaskSpec};
use crate::state::State;

/// The resources reserved on each node by running or pending tasks.
#[derive(Default)]
pub(super) struct Taken(BTreeMap<NodeId, Share>);

#[derive(Default)]
struct Share {
    nano_cpus: u64,
    memory_bytes: u64,
    ports: BTreeSet<(Protocol, u16)>,
}

/// A resource that a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    Resources,
    Port,
    Engine,
}

pub(super) fn asks(task: &TaskSpec) -> bool {
    task.claim().is_some()
}

fn ports(claim: &Claim) -> impl Iterator<Item = (Protocol, u16)> {
    claim.ports.iter().map(|port| (port.protocol, port.published))
}

impl Taken {
    /// Sums the reservations of all tasks that have not exited.
    pub(super) fn of(state: &State) -> Self {
        let mut taken = Self::default();
        for task in state.tasks().iter().filter(|task| !task.status.state.has_ended()) {
            task.claim.iter().for_each(|claim| taken.add_claim(task.node, claim));
        }
        taken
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

    /// Returns what a node lacks to run another such task. A node that never reported its capacity
    /// is assumed to have enough.
    pub(super) fn lack(&self, node: &Node, task: &TaskSpec) -> Option<Lack> {
        if task.image.is_some() && node.machine.engine_silent_since.is_some() {
            return Some(Lack::Engine);
        }
        let claim = task.claim()?;
        let none = Share::default();
        let share = self.0.get(&node.id).unwrap_or(&none);
        let is_short = |has: u64, taken: u64, wanted: u64| {
            has > 0 && wanted > 0 && taken.saturating_add(wanted) > has
        };
        let (machine, reserved) = (&node.machine, &claim.reserved);
        if is_short(machine.nano_cpus, share.nano_cpus, reserved.nano_cpus)
            || is_short(machine.memory_bytes, share.memory_bytes, reserved.memory_bytes)
        {
            return Some(Lack::Resources);
        }
        ports(&claim).any(|port| share.ports.contains(&port)).then_some(Lack::Port)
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
        let silent = Node { machine: Machine::default(), ..node.clone() };
        let asks = |nano_cpus, memory_bytes, port: u16| {
            let spec = with(image(), |task| {
                let options = &mut task.image.as_mut().unwrap().options;
                options.reserved = Reserved { nano_cpus, memory_bytes };
                let (protocol, target) = (Protocol::Tcp, 1);
                options.ports = vec![Port { protocol, target, published: port, is_mesh: false }];
            });
            spec.task
        };
        let mut taken = Taken::default();
        taken.add(node.id, &asks(2, 60, 80));
        for (task, expected) in [
            (asks(0, 0, 0), None),
            (asks(2, 40, 81), None),
            (asks(3, 0, 0), Some(Lack::Resources)),
            (asks(0, 41, 0), Some(Lack::Resources)),
            (asks(0, 0, 80), Some(Lack::Port)),
        ] {
            assert_eq!(taken.lack(&node, &task), expected, "{task:?}");
        }
        assert_eq!(taken.lack(&silent, &asks(9, 900, 0)), None);
        let machine =
            Machine { engine_silent_since: Some(Timestamp::default()), ..Machine::default() };
        let without_engine = Node { machine, ..silent };
        assert_eq!(taken.lack(&without_engine, &asks(0, 0, 0)), Some(Lack::Engine));
        assert_eq!(taken.lack(&without_engine, &spec("command").task), None);
        assert_eq!(Taken::default().lack(&node, &asks(5, 0, 0)), Some(Lack::Resources));
    }
}
