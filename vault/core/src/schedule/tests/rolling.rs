//! Tests of task placement and rolling updates across several nodes.

use super::*;
use crate::id::ObjectId;
use crate::node::{Engine, Role};
use crate::secret::Class;
use crate::service::task::HeldVersion;
use crate::service::tests::{grant, with};
use crate::service::{FailureAction, Placement, Progress, UpdateRules};
use crate::state::command::{
    DestroyVersion, NodeAction, NodeUpdate, SecretAction, ServiceAction, UpdateService,
};
use crate::state::tests::{create_secret, new_version, rotate};

/// Helpers that simulate nodes carrying out their assignments.
impl Bench {
    /// Has every reachable node start and stop its tasks as assigned, then runs the scheduler.
    pub(super) fn run_round(&mut self, ns: u64) -> Plan {
        let is_reachable = |task: &&Arc<Task>| {
            self.state.node(task.node).is_some_and(|node| node.status == NodeStatus::Ready)
        };
        let live = self.state.tasks().iter().filter(|task| !task.status.state.has_ended());
        let assigned = live.filter(is_reachable).filter_map(|task| {
            let state = task.status.state;
            let desired = task.desired;
            let next = if desired > TaskState::Running { TaskState::Shutdown } else { desired };
            (state != next).then_some((task.id, next))
        });
        for (task, next) in assigned.collect::<Vec<_>>() {
            self.report(ns, task, next);
        }
        self.settle(ns)
    }

    /// Repeats `run_round` without advancing time until the state stops changing.
    pub(super) fn converge(&mut self, ns: u64) -> Plan {
        for _ in 0..200 {
            let before = self.index;
            let plan = self.run_round(ns);
            if self.index == before {
                return plan;
            }
        }
        panic!("the cluster does not converge");
    }

    pub(super) fn update(&mut self, ns: u64, change: impl FnOnce(ServiceSpec) -> ServiceSpec) {
        let id = Self::service();
        let spec = self.state.services().get(id.object()).unwrap().spec.clone();
        let spec = Box::new(change(spec));
        let update = UpdateService { id, expected: None, spec };
        assert_eq!(self.apply(ns, Action::Service(ServiceAction::Update(update))), Outcome::Done);
    }

    pub(super) fn set_availability(&mut self, n: u8, availability: Availability) {
        let id = node_id(n);
        let availability = Some(availability);
        let update = NodeUpdate { id, expected: None, role: None, availability, labels: None };
        self.apply(0, Action::Node(NodeAction::Update(update)));
    }

    fn set_label(&mut self, n: u8, key: &str, value: &str) {
        let labels = Some(Labels::parse([(key.to_owned(), value.to_owned())].into()).unwrap());
        let id = node_id(n);
        let expected = None;
        let update = NodeUpdate { id, expected, role: None, availability: None, labels };
        self.apply(0, Action::Node(NodeAction::Update(update)));
    }

    pub(super) fn set_node_status(&mut self, ns: u64, n: u8, status: NodeStatus) {
        self.apply(ns, Action::Node(NodeAction::Report(vec![(node_id(n), status)])));
    }

    /// Returns the number of running tasks on each node.
    pub(super) fn spread(&self, nodes: u8) -> Vec<usize> {
        let is_running = |task: &&Arc<Task>| task.status.state == TaskState::Running;
        let count_on = |n| self.state.tasks().on_node(node_id(n)).filter(is_running).count();
        (0..nodes).map(count_on).collect()
    }

    /// Returns the numbers of running tasks with the current spec and with an older one.
    fn versions(&self) -> (usize, usize) {
        let current = self.state.services().get(Self::service().object()).unwrap().spec_index;
        let running =
            self.state.tasks().iter().filter(|task| task.status.state == TaskState::Running);
        let (new, old): (Vec<_>, Vec<_>) = running.partition(|task| task.spec_index == current);
        (new.len(), old.len())
    }

    pub(super) fn progress(&self) -> (Progress, String) {
        let service = self.state.services().get(Self::service().object()).unwrap();
        let update = service.update.clone().unwrap();
        (update.progress, update.message)
    }
}

pub(super) fn replicated(replicas: u64) -> ServiceSpec {
    ServiceSpec { replicas, ..spec("web") }
}

pub(super) fn placed(constraints: &[&str], preferences: &[&str]) -> Placement {
    let to_strings =
        |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    Placement::parse(&to_strings(constraints), &to_strings(preferences)).unwrap()
}

pub(super) fn with_command(spec: ServiceSpec, command: &str) -> ServiceSpec {
    with(spec, |task| task.command = vec![command.to_owned()])
}

#[test]
fn tasks_spread_across_available_nodes() {
    let mut bench = Bench::with(3, replicated(6));
    bench.converge(0);
    assert_eq!(bench.spread(3), [2, 2, 2]);
    bench.set_availability(0, Availability::Pause);
    bench.update(1, |spec| ServiceSpec { replicas: 8, ..spec });
    bench.converge(1);
    assert_eq!(bench.spread(3), [2, 3, 3], "a paused node keeps its tasks");
    bench.set_availability(1, Availability::Drain);
    bench.converge(2);
    assert_eq!(bench.spread(3), [2, 0, 6], "a drained node loses all its tasks");
    bench.set_availability(0, Availability::Active);
    bench.set_availability(1, Availability::Active);
    bench.converge(3);
    assert_eq!(bench.spread(3), [2, 0, 6], "tasks are not moved unnecessarily");
}

#[test]
fn placement_follows_constraints_and_preferences() {
    let mut bench = Bench::with(4, replicated(0));
    for (n, rack) in [(0, "a"), (1, "a"), (2, "a"), (3, "b")] {
        bench.set_label(n, "rack", rack);
    }
    let preferred = placed(&[], &["spread=node.labels.rack"]);
    bench.update(0, |spec| ServiceSpec { replicas: 6, placement: preferred, ..spec });
    bench.converge(0);
    assert_eq!(bench.spread(4), [1, 1, 1, 3], "each rack has the same number of tasks");
    let constrained = placed(&["node.labels.rack!=b"], &[]);
    bench.update(1, |spec| ServiceSpec { placement: constrained, ..spec });
    bench.converge(1);
    assert_eq!(bench.spread(4), [2, 2, 2, 0], "a node that no longer matches loses its tasks");
    assert_eq!(bench.versions(), (6, 0), "the other tasks are untouched");
    bench.update(2, |spec| ServiceSpec { placement: placed(&["node.id==x"], &[]), ..spec });
    bench.converge(2);
    let running: usize = bench.spread(4).iter().sum();
    assert_eq!(running, 5, "with no suitable node, one slot waits and the others keep running");
}

#[test]
fn max_replicas_per_node_is_enforced() {
    let placement = Placement { max_per_node: 1, ..Placement::default() };
    let mut bench = Bench::with(2, ServiceSpec { placement, ..replicated(3) });
    bench.converge(0);
    assert_eq!(bench.spread(2), [1, 1]);
    let service = bench.state.services().iter().next().unwrap();
    let reason = placement_blocker(&bench.state, service);
    let expected = "no suitable node (max replicas per node limit exceed on 2 nodes)";
    assert_eq!(reason.as_deref(), Some(expected));
    bench.update(1, |spec| ServiceSpec { replicas: 2, ..spec });
    let service = bench.state.services().iter().next().unwrap();
    assert_eq!(placement_blocker(&bench.state, service), None);
}

#[test]
fn tasks_on_lost_nodes_are_replaced_and_later_stopped() {
    let mut bench = Bench::with(3, replicated(3));
    bench.converge(0);
    bench.set_node_status(SECOND, 1, NodeStatus::Down);
    bench.converge(15 * SECOND);
    assert_eq!(
        bench.spread(3).iter().sum::<usize>(),
        4,
        "the lost node's task may still be running"
    );
    assert_eq!(bench.live().len(), 3);
    bench.set_node_status(16 * SECOND, 1, NodeStatus::Ready);
    bench.converge(16 * SECOND);
    assert_eq!((bench.spread(3)[1], bench.live().len()), (0, 3));
    // A node that never comes back is abandoned after a day.
    bench.set_node_status(17 * SECOND, 0, NodeStatus::Down);
    bench.converge(17 * SECOND);
    let task_states = |bench: &Bench| {
        let tasks = bench.state.tasks().on_node(node_id(0));
        tasks.map(|task| task.status.state).collect::<Vec<_>>()
    };
    assert_eq!(task_states(&bench)[0], TaskState::Running);
    bench.converge((17 + 86_400) * SECOND);
    assert_eq!(task_states(&bench)[0], TaskState::Orphaned);
}

#[test]
fn global_service_runs_one_task_per_suitable_node() {
    let placement = placed(&["node.hostname!=host-2"], &[]);
    let mut bench = Bench::with(4, ServiceSpec { mode: Mode::Global, placement, ..replicated(0) });
    bench.converge(0);
    assert_eq!(bench.spread(4), [1, 1, 0, 1]);
    bench.set_availability(3, Availability::Pause);
    bench.set_availability(1, Availability::Drain);
    bench.converge(1);
    assert_eq!(bench.spread(4), [1, 0, 0, 1]);
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    assert_eq!(desired_tasks(&bench.state, service), 1);
    bench.set_availability(1, Availability::Active);
    bench.update(2, |spec| with_command(spec, "other"));
    bench.converge(2);
    bench.converge(9 * SECOND);
    assert_eq!((bench.spread(4), bench.progress().0), (vec![1, 1, 0, 0], Progress::Running));
    bench.set_availability(3, Availability::Active);
    bench.converge(9 * SECOND);
    bench.converge(20 * SECOND);
    assert_eq!((bench.spread(4), bench.progress().0), (vec![1, 1, 0, 1], Progress::Done));
}

/// Returns the numbers of new and old running tasks after each turn.
fn versions_per_round(bench: &mut Bench, ns: u64) -> Vec<(usize, usize)> {
    let mut counts = Vec::new();
    loop {
        let before = bench.index;
        bench.run_round(ns);
        if bench.index == before {
            return counts;
        }
        counts.push(bench.versions());
    }
}

#[test]
fn update_respects_parallelism_and_order() {
    for (parallelism, order, expected) in [
        (1, Order::StopFirst, &[(0, 2), (1, 2), (1, 1), (2, 1), (2, 0), (3, 0)][..]),
        (2, Order::StopFirst, &[(0, 1), (2, 1), (2, 0), (3, 0)]),
        (0, Order::StopFirst, &[(0, 0), (3, 0)]),
        (1, Order::StartFirst, &[(1, 3), (2, 2), (3, 1), (3, 0)]),
        (0, Order::StartFirst, &[(3, 3), (3, 0)]),
    ] {
        let update = UpdateRules { parallelism, order, ..UpdateRules::default() };
        let mut bench = Bench::with(2, ServiceSpec { update, ..replicated(3) });
        bench.converge(0);
        bench.update(1, |spec| with_command(spec, "other"));
        bench.settle(1);
        let mut counts = versions_per_round(&mut bench, 2);
        counts.dedup();
        assert_eq!(counts, expected, "{parallelism} {order:?}");
        assert_eq!(
            bench.progress().0,
            Progress::Running,
            "the last tasks are still being monitored"
        );
        bench.converge(10 * SECOND);
        assert_eq!(bench.progress(), (Progress::Done, "update completed".to_owned()));
    }
}

#[test]
fn update_waits_for_its_delay_between_slots() {
    let update = UpdateRules { delay_ns: 10 * SECOND, ..UpdateRules::default() };
    let mut bench = Bench::with(1, ServiceSpec { update, ..replicated(2) });
    bench.converge(0);
    bench.update(1, |spec| with_command(spec, "other"));
    let waiting = bench.converge(SECOND);
    assert_eq!(bench.versions(), (1, 1));
    assert_eq!(waiting.wake_at, Some(Timestamp::from_nanos(11 * SECOND)));
    bench.converge(11 * SECOND);
    assert_eq!(bench.versions(), (2, 0));
}

#[test]
fn failed_task_triggers_the_update_failure_action() {
    use FailureAction::{Continue, Pause, Rollback};
    let paused = "update paused due to failure or early termination of task ";
    let rolled_back = "update rolled back due to failure or early termination of task ";
    for (on_failure, permille, progress, message, versions) in [
        (Pause, 0, Progress::Paused, paused, (0, 3)),
        (Rollback, 0, Progress::Running, rolled_back, (3, 0)),
        (Continue, 0, Progress::Running, "", (0, 3)),
        (Pause, 250, Progress::Running, "", (0, 3)),
    ] {
        let update =
            UpdateRules { on_failure, failures_permille: permille, ..UpdateRules::default() };
        let mut bench = Bench::with(1, ServiceSpec { update, ..replicated(4) });
        bench.converge(0);
        bench.update(1, |spec| with_command(spec, "broken"));
        bench.settle(1);
        bench.run_round(2);
        let new = bench.state.tasks().iter().find(|task| task.spec_index > 0).unwrap().id;
        bench.report(3, new, TaskState::Failed);
        bench.settle(3);
        let actual = bench.progress();
        assert_eq!(actual.0, progress, "{on_failure:?}");
        assert!(actual.1.starts_with(message), "{on_failure:?}: {actual:?}");
        assert_eq!(bench.versions(), versions, "{on_failure:?} {permille}");
        if on_failure == Rollback {
            bench.converge(10 * SECOND);
            bench.converge(20 * SECOND);
            assert_eq!(bench.versions(), (4, 0));
            assert_eq!(bench.progress(), (Progress::Done, "rollback completed".to_owned()));
        }
    }
}

#[test]
fn update_monitoring_continues_after_task_failure_and_scaling() {
    let mut bench = Bench::with(1, replicated(1));
    bench.settle(0);
    let first = bench.live()[0];
    bench.report(SECOND, first, TaskState::Failed);
    bench.update(2 * SECOND, |spec| with_command(spec, "other"));
    assert_eq!(bench.progress().0, Progress::Running);
    bench.converge(2 * SECOND);
    bench.update(3 * SECOND, |spec| ServiceSpec { replicas: 2, ..spec });
    assert_eq!(bench.progress().0, Progress::Running, "the last tasks are still being monitored");
    bench.converge(3 * SECOND);
    let newest = bench.state.tasks().iter().max_by_key(|task| task.created_index).unwrap().id;
    bench.report(4 * SECOND, newest, TaskState::Failed);
    bench.settle(4 * SECOND);
    assert_eq!(bench.progress().0, Progress::Paused);
    bench.update(5 * SECOND, |spec| ServiceSpec { replicas: 1, ..spec });
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    assert_eq!(service.update, None, "nothing is left to be replaced");
}

/// Returns a service that has just been told to restart its tasks for version 2 of a secret.
fn restarting_after_rotation(replicas: u64) -> Bench {
    let mut bench = Bench::with(1, replicated(replicas));
    bench.apply(0, create_secret(5, "a"));
    let secret = grant(ObjectId::from_entropy([5; 17]), "a", "x");
    bench.update(0, |spec| {
        with(spec, |task| (task.grants, task.follow) = (vec![secret], Follow::Restart))
    });
    bench.converge(0);
    bench.converge(10 * SECOND);
    bench.apply(11 * SECOND, rotate(vec![new_version(5, 2)]));
    bench.settle(11 * SECOND);
    bench
}

#[test]
fn holder_is_pending_between_its_stop_and_its_replacement() {
    let mut bench = restarting_after_rotation(1);
    let pending = |bench: &Bench| -> Vec<bool> {
        let secret = bench.state.any_value(ObjectId::from_entropy([5; 17])).unwrap();
        let groups = bench.state.holders(secret).into_values();
        groups.flat_map(|group| group.holders).map(|holder| holder.is_pending()).collect()
    };
    let stopping = bench.state.tasks().iter().max_by_key(|task| task.created_index).unwrap().id;
    bench.report(11 * SECOND, stopping, TaskState::Shutdown);
    assert_eq!(pending(&bench), [true]);
    bench.converge(11 * SECOND);
    bench.converge(20 * SECOND);
    assert_eq!(pending(&bench), [false]);
}

#[test]
fn new_secret_version_resumes_a_paused_update() {
    let mut bench = restarting_after_rotation(2);
    bench.run_round(11 * SECOND);
    let newest = bench.state.tasks().iter().max_by_key(|task| task.created_index).unwrap().id;
    bench.report(11 * SECOND, newest, TaskState::Failed);
    bench.converge(11 * SECOND);
    bench.converge(20 * SECOND);
    let versions = |bench: &Bench| {
        let live = bench.live().into_iter().map(|id| bench.state.tasks().get(id).unwrap());
        let mut versions: Vec<_> = live.map(|task| task.held[0].version).collect();
        versions.sort_unstable();
        versions
    };
    assert_eq!((bench.progress().0, versions(&bench)), (Progress::Paused, vec![1, 2]));
    bench.apply(21 * SECOND, rotate(vec![new_version(5, 3)]));
    bench.converge(21 * SECOND);
    assert_eq!(versions(&bench), [1, 3], "the slot that failed goes first, and alone");
    bench.converge(30 * SECOND);
    bench.converge(40 * SECOND);
    assert_eq!((bench.progress().0, versions(&bench)), (Progress::Done, vec![3, 3]));
}

#[test]
fn manual_rollback_toggles_specs_without_needless_restarts() {
    let mut bench = Bench::with(1, replicated(2));
    bench.converge(0);
    let first = bench.live();
    let rollback = || Action::Service(ServiceAction::Rollback(Bench::service(), None));
    let refused = bench.apply(1, rollback());
    let name = "web".to_owned();
    assert_eq!(refused, Outcome::Refused(crate::state::command::Refusal::NoPreviousSpec { name }));
    bench.update(1, |spec| with_command(spec, "other"));
    assert_eq!(bench.apply(2, rollback()), Outcome::Done);
    bench.converge(3);
    assert_eq!(bench.live(), first, "the tasks already match the restored spec");
    bench.apply(4, rollback());
    bench.converge(5);
    bench.converge(20 * SECOND);
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    assert_eq!((service.spec.task.command[0].as_str(), bench.versions()), ("other", (2, 0)));
    bench.update(21 * SECOND, |spec| ServiceSpec { replicas: 3, ..spec });
    bench.converge(21 * SECOND);
    assert_eq!(bench.versions(), (3, 0));
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    assert_eq!(service.previous.as_ref().unwrap().replicas, 2);
}

#[test]
fn repeated_update_preserves_the_previous_spec() {
    let mut bench = Bench::with(1, replicated(1));
    let command = |bench: &Bench| {
        let service = bench.state.services().get(Bench::service().object()).unwrap();
        let previous = service.previous.as_ref().unwrap();
        (service.spec.task.command[0].clone(), previous.task.command[0].clone())
    };
    bench.update(0, |spec| with(spec, |task| task.command = vec!["second".to_owned()]));
    let before = command(&bench);
    bench.update(SECOND, |spec| spec);
    assert_eq!(command(&bench), before);
    assert_ne!(before.0, before.1);
}

#[test]
fn rotation_replaces_only_tasks_on_stock_engines() {
    let mut bench = Bench::with(1, replicated(1));
    let first = Node::clone(bench.state.nodes().next().unwrap());
    let engine = Some(Engine::default());
    let pins = vec![KeyPin([9; 32])];
    let worker = Node {
        id: node_id(7),
        role: Role::Worker,
        raft_id: None,
        hostname: "engine".to_owned(),
        engine,
        pins,
        ..first.clone()
    };
    bench.apply(0, Action::Node(NodeAction::Admit(Box::new(worker))));
    bench.apply(0, Action::Node(NodeAction::Report(vec![(node_id(7), NodeStatus::Ready)])));
    let Node { id, addr, hostname, engine_version, .. } = first;
    let machine = Some(Machine { runs_images: true, ..Machine::default() });
    let description = ManagerDescription {
        addr,
        hostname,
        engine_version,
        level: Level::max_supported(),
        machine,
    };
    bench.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));
    bench.apply(0, create_secret(5, "a"));
    let secret = grant(ObjectId::from_entropy([5; 17]), "a", "x");
    bench.update(0, |spec| {
        let image = image().task.image.clone();
        let spec = with(spec, |task| (task.grants, task.image) = (vec![secret], image));
        ServiceSpec { replicas: 2, ..spec }
    });
    bench.converge(0);
    bench.converge(10 * SECOND);
    let tasks = |bench: &Bench| {
        let live =
            bench.live().into_iter().map(|id| Arc::clone(bench.state.tasks().get(id).unwrap()));
        let (engines, native): (Vec<_>, Vec<_>) = live.partition(|task| task.node == node_id(7));
        let [on_engine, on_native] =
            [&engines[..], &native[..]].map(|tasks| (tasks[0].id, tasks.len()));
        (on_engine, on_native, engines[0].held[0].version)
    };
    let before = tasks(&bench);
    assert!(depends_on_values(&bench.state), "the scheduler must react to new values");
    bench.apply(11 * SECOND, rotate(vec![new_version(5, 2)]));
    // The engine's existing task is still assigned the old version.
    let assigned = &bench.state.assignments(node_id(7))[&before.0.0];
    assert_eq!(assigned.versions, [Some(1)]);
    bench.converge(11 * SECOND);
    bench.converge(20 * SECOND);
    let after = tasks(&bench);
    assert_eq!((before.2, after.2), (1, 2));
    assert_ne!(before.0, after.0, "the engine's task was replaced");
    assert_eq!(before.1, after.1, "our own task gets the new value in place");
    // An engine's task holds only the version it was created with, even if a label briefly pointed
    // to another.
    bench.apply(21 * SECOND, rotate(vec![new_version(5, 3)]));
    let object = ObjectId::from_entropy([5; 17]);
    let rollback = Action::Secret(SecretAction::Rollback(Class::Secret, vec![object], vec![]));
    bench.apply(22 * SECOND, rollback);
    let native_task = after.1.0;
    let seen = 1_000;
    let at = Timestamp::from_nanos(23 * SECOND);
    let status = TaskStatus {
        state: TaskState::Running,
        at,
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let held = Some(vec![HeldVersion::new(object, 2)]);
    let reports = vec![TaskReport { task: native_task, status, held, seen }];
    bench.apply(23 * SECOND, Action::Service(ServiceAction::ReportTasks(id, reports)));
    let destroy_args = DestroyVersion { id: object, number: 3, is_forced: false };
    let destroyed = bench.apply(
        24 * SECOND,
        Action::Secret(SecretAction::DestroyVersion(Class::Secret, destroy_args)),
    );
    assert_eq!(destroyed, Outcome::Done);
}
