//! Tests of nodes that reject containers or whose Docker Engine is not responding.

use super::rolling::placed;
use super::*;
use crate::state::command::{NodeAction, ServiceAction};

const NODES: u8 = 3;

impl Bench {
    /// Creates a cluster with a Docker Engine on each node, and a container service.
    pub(super) fn with_engines(nodes: u8, spec: ServiceSpec) -> Self {
        let mut bench = Self::with(nodes, spec);
        (0..nodes).for_each(|n| bench.set_engine(n, None));
        bench
    }

    /// Gives a node an engine, optionally one that has been unresponsive since the given time.
    fn set_engine(&mut self, n: u8, engine_silent_since: Option<Timestamp>) {
        let Node { id, addr, hostname, engine_version, .. } =
            Node::clone(self.state.node(node_id(n)).unwrap());
        let machine = Machine { runs_images: true, engine_silent_since, ..Machine::default() };
        let level = Level::max_supported();
        let machine = Some(machine);
        let description = ManagerDescription { addr, hostname, engine_version, level, machine };
        self.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));
    }

    /// Returns the service's newest task and the number of its node.
    fn newest(&self) -> (TaskId, u8) {
        let tasks = self.state.tasks().of_service(Self::service());
        let task = tasks.max_by_key(|task| (task.created_index, task.id)).unwrap();
        let node = (0..NODES).find(|n| node_id(*n) == task.node).unwrap();
        (task.id, node)
    }

    fn blocker(&self) -> Option<String> {
        placement_blocker(&self.state, self.state.services().get(Self::service().object()).unwrap())
    }
}

/// Rejects every attempt immediately. Returns each attempt's node and the delay before it in
/// seconds.
fn reject_all(mut bench: Bench, count: usize) -> Vec<(u8, u64)> {
    let mut now = 0;
    let mut delay_ns = 0;
    let mut attempts = Vec::new();
    for _ in 0..count {
        bench.settle(now);
        let (task, node) = bench.newest();
        attempts.push((node, delay_ns / SECOND));
        bench.report(now, task, TaskState::Rejected);
        let next = bench.settle(now).wake_at.unwrap().nanos();
        (now, delay_ns) = (next, next - now);
    }
    attempts
}

#[test]
fn rejected_task_tries_other_nodes_with_backoff() {
    let constrained =
        |constraints: &[&str]| ServiceSpec { placement: placed(constraints, &[]), ..image() };
    for (nodes, spec, expected) in [
        (1, image(), &[(0, 0), (0, 5), (0, 10), (0, 20), (0, 40), (0, 80), (0, 80)][..]),
        (3, image(), &[(0, 0), (1, 5), (2, 10), (0, 20), (1, 40)]),
        (3, constrained(&["node.hostname==host-1"]), &[(1, 0), (1, 5), (1, 10)]),
        (3, constrained(&["node.hostname!=host-1"]), &[(0, 0), (2, 5), (0, 10)]),
    ] {
        let mut actual = reject_all(Bench::with_engines(nodes, spec.clone()), expected.len());
        // The order among equivalent nodes does not matter here.
        let order: Vec<_> = actual.iter().map(|(node, _)| *node).collect();
        if nodes > 1 && spec.placement.constraints.is_empty() {
            for (node, _) in &mut actual {
                *node =
                    u8::try_from(order.iter().position(|other| other == node).unwrap()).unwrap();
            }
        }
        assert_eq!(actual, expected, "{nodes} nodes, {:?}", spec.placement.constraints);
    }
}

#[test]
fn repeatedly_rejecting_node_is_temporarily_avoided() {
    for (rejected, started_since, wait_secs, is_avoided) in
        [(2, false, 0, false), (3, false, 0, true), (3, true, 0, false), (3, false, 301, false)]
    {
        let placement = placed(&["node.hostname==host-1"], &[]);
        let spec = ServiceSpec { replicas: rejected, placement, ..image() };
        let mut bench = Bench::with_engines(2, spec);
        bench.settle(0);
        let tasks = bench.live();
        for task in &tasks {
            bench.report(SECOND, *task, TaskState::Rejected);
        }
        if started_since {
            bench.settle(10 * SECOND);
            bench.report(11 * SECOND, bench.newest().0, TaskState::Running);
        }
        // Make the other node busier.
        let name = |name| ServiceName::parse(name).unwrap();
        let next = ServiceSpec { name: name("next"), replicas: 1, ..image() };
        let busy = ServiceSpec {
            name: name("busy"),
            placement: placed(&["node.hostname!=host-1"], &[]),
            replicas: 9,
            ..image()
        };
        let now = (12 + wait_secs) * SECOND;
        for (id, spec) in [(7, busy), (8, next)] {
            let id = ServiceId::from_entropy([id; 17]);
            bench.apply(now, Action::Service(ServiceAction::Create(id, Box::new(spec))));
            bench.settle(now);
        }
        let next = bench.state.tasks().of_service(ServiceId::from_entropy([8; 17])).next().unwrap();
        let expected = if is_avoided { node_id(0) } else { node_id(1) };
        assert_eq!(next.node, expected, "{rejected} {started_since} {wait_secs}");
    }
}

#[test]
fn unresponsive_engine_keeps_existing_tasks_but_blocks_new_ones() {
    let since = Some(Timestamp::from_nanos(SECOND));
    let mut bench = Bench::with_engines(2, ServiceSpec { replicas: 2, ..image() });
    bench.converge(0);
    assert_eq!(bench.spread(2), [1, 1]);
    bench.set_engine(0, since);
    bench.converge(2 * SECOND);
    assert_eq!(
        (bench.spread(2), bench.blocker()),
        (vec![1, 1], None),
        "existing containers are kept"
    );
    bench.update(3 * SECOND, |spec| ServiceSpec { replicas: 4, ..spec });
    bench.converge(3 * SECOND);
    assert_eq!(bench.spread(2), [1, 3]);
    bench.set_engine(1, since);
    bench.update(4 * SECOND, |spec| ServiceSpec { replicas: 5, ..spec });
    bench.converge(4 * SECOND);
    let reason = "no suitable node (the Docker Engine is not responding on 2 nodes)";
    assert_eq!(bench.blocker().as_deref(), Some(reason));
    // A service that runs a command does not need a Docker Engine.
    let id = ServiceId::from_entropy([8; 17]);
    let command = ServiceSpec { replicas: 2, ..spec("command") };
    bench.apply(5 * SECOND, Action::Service(ServiceAction::Create(id, Box::new(command))));
    bench.converge(5 * SECOND);
    assert_eq!(bench.spread(2), [2, 4]);
    bench.set_engine(0, None);
    bench.converge(6 * SECOND);
    assert_eq!((bench.spread(2), bench.blocker()), (vec![3, 4], None));
}

#[test]
fn global_service_reports_waiting_for_an_engine() {
    let mut bench = Bench::with_engines(NODES, ServiceSpec { mode: Mode::Global, ..image() });
    bench.converge(0);
    assert_eq!((bench.spread(NODES), bench.blocker()), (vec![1, 1, 1], None));
    bench.set_engine(1, Some(Timestamp::from_nanos(SECOND)));
    assert_eq!(bench.blocker(), None, "the existing task keeps running");
    let task = bench.state.tasks().on_node(node_id(1)).next().unwrap().id;
    bench.report(2 * SECOND, task, TaskState::Failed);
    bench.converge(60 * SECOND);
    assert_eq!(bench.spread(NODES), [1, 0, 1]);
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    assert_eq!(desired_tasks(&bench.state, service), 3);
    let reason = "no suitable node (the Docker Engine is not responding on 1 node)";
    assert_eq!(bench.blocker().as_deref(), Some(reason));
    bench.set_engine(1, None);
    bench.converge(61 * SECOND);
    assert_eq!((bench.spread(NODES), bench.blocker()), (vec![1, 1, 1], None));
}
