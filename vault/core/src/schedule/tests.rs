//! Scheduler tests on small cluster states.

use super::*;
use crate::cluster::settings::SettingsChange;
use crate::feature::Level;
use crate::id::{ObjectId, ServiceId};
use crate::labels::Labels;
use crate::limits::TASK_HISTORY;
use crate::name::ServiceName;
use crate::node::{KeyPin, Machine, Role};
use crate::service::task::{ContainerStatus, TaskStatus};
use crate::service::tests::{grant, image, spec, spec_with_grants, with};
use crate::service::{
    Attachment, CertificateGrant, Mode, Placement, Platform, Port, Protocol, Service, ServiceSpec,
};
use crate::state::State;
use crate::state::command::{
    Action, ClusterAction, ManagerDescription, NodeAction, NodeUpdate, Outcome, ServiceAction,
    TaskReport, UpdateService,
};

mod catalog;
mod exact;
mod jobs;
mod rejecting;
mod rolling;
mod simulation;
mod spread;
mod trouble;

pub(super) const SECOND: u64 = 1_000_000_000;

/// A test harness that runs the scheduler on a state with some nodes and the service "web".
pub(super) struct Bench {
    pub(super) state: State,
    index: u64,
    next_id: u64,
    drains: DrainTimers,
}

fn task_id(number: u64) -> TaskId {
    let mut entropy = [0; 17];
    entropy[1..9].copy_from_slice(&number.to_le_bytes());
    TaskId::from_entropy(entropy)
}

pub(super) fn node_id(n: u8) -> NodeId {
    NodeId::from_entropy([n + 2; 17])
}

impl Bench {
    fn with_replicas(replicas: u64) -> Self {
        Self::with(1, ServiceSpec { replicas, ..spec("web") })
    }

    /// Creates a cluster with the given number of nodes and one service.
    pub(super) fn with(nodes: u8, service: ServiceSpec) -> Self {
        let mut bench = Self {
            state: State::default(),
            index: 0,
            next_id: 100,
            drains: DrainTimers::default(),
        };
        bench.apply(0, crate::state::tests::create_cluster());
        let first = Node::clone(bench.state.nodes().next().unwrap());
        for n in 1..nodes {
            let id = node_id(n);
            let hostname = format!("host-{n}");
            let node = Node { id, hostname, pins: vec![KeyPin([n + 1; 32])], ..first.clone() };
            bench.apply(0, Action::Node(NodeAction::Admit(Box::new(node))));
        }
        bench.apply(0, Action::Service(ServiceAction::Create(Self::service(), Box::new(service))));
        bench
    }

    pub(super) fn service() -> ServiceId {
        ServiceId::from_entropy([9; 17])
    }

    pub(super) fn apply(&mut self, ns: u64, action: Action) -> Outcome {
        self.index += 1;
        self.state.apply(self.index, crate::state::tests::at(ns, action)).outcome
    }

    fn plan(&mut self, ns: u64) -> Plan {
        let next = &mut self.next_id;
        let mut new_id = || {
            *next += 1;
            task_id(*next)
        };
        let now = Timestamp::from_nanos(ns);
        let mut plan = plan(&self.state, now, &mut new_id);
        self.drains.extend_plan(&self.state, now, &mut plan);
        plan
    }

    /// Plans and applies until nothing is left to change; returns the last plan.
    pub(super) fn settle(&mut self, ns: u64) -> Plan {
        for _ in 0..100 {
            let plan = self.plan(ns);
            if plan.changes.is_empty() {
                return plan;
            }
            self.apply(ns, Action::Service(ServiceAction::ChangeTasks(plan.changes)));
        }
        panic!("the scheduler does not converge: {:?}", self.plan(ns));
    }

    pub(super) fn report(&mut self, ns: u64, task: TaskId, state: TaskState) {
        self.report_all(ns, &[task], state);
    }

    fn report_all(&mut self, ns: u64, tasks: &[TaskId], state: TaskState) {
        let at = Timestamp::from_nanos(ns);
        let status =
            TaskStatus { state, at, error: String::new(), exit_code: None, container: None };
        let report =
            |task: &TaskId| TaskReport { task: *task, status: status.clone(), held: None, seen: 0 };
        let node = self.state.tasks().get(tasks[0]).unwrap().node;
        self.apply(
            ns,
            Action::Service(ServiceAction::ReportTasks(node, tasks.iter().map(report).collect())),
        );
    }

    pub(super) fn live(&self) -> Vec<TaskId> {
        let tasks = self.state.tasks().iter();
        tasks.filter(|task| task.desired == TaskState::Running).map(|task| task.id).collect()
    }
}

#[test]
fn every_slot_gets_one_task() {
    let mut bench = Bench::with_replicas(3);
    bench.settle(0);
    let mut slots: Vec<_> = bench.state.tasks().iter().map(|task| task.slot).collect();
    slots.sort_unstable();
    assert_eq!(slots, [1, 2, 3]);
}

#[test]
fn drained_or_down_node_gets_no_task() {
    let mut bench = Bench::with_replicas(1);
    let id = bench.state.nodes().next().unwrap().id;
    let drained = Some(Availability::Drain);
    for (availability, status, tasks) in [
        (drained, NodeStatus::Ready, 0),
        (Some(Availability::Active), NodeStatus::Down, 0),
        (None, NodeStatus::Ready, 1),
    ] {
        let update = NodeUpdate { id, expected: None, role: None, availability, labels: None };
        bench.apply(0, Action::Node(NodeAction::Update(update)));
        bench.apply(0, Action::Node(NodeAction::Report(vec![(id, status)])));
        assert_eq!(bench.plan(0).changes.len(), tasks, "{availability:?} {status:?}");
    }
}

#[test]
fn manager_keeps_its_tasks_through_a_short_outage() {
    for (mode, replicas) in [(Mode::Replicated, 2), (Mode::Global, 0)] {
        let mut bench = Bench::with(2, ServiceSpec { replicas, mode, ..spec("web") });
        bench.settle(0);
        let before = bench.live();
        bench.set_node_status(SECOND, 1, NodeStatus::Down);
        assert_eq!(bench.settle(14 * SECOND).wake_at, Some(Timestamp::from_nanos(15 * SECOND)));
        assert_eq!(bench.live(), before);
        bench.settle(15 * SECOND);
        assert_ne!(bench.live(), before);
    }
}

#[test]
fn unschedulable_service_reports_the_reason() {
    let reason = |constraint: Option<&str>, is_drained| {
        let constraints: Vec<_> = constraint.into_iter().map(str::to_owned).collect();
        let placement = Placement::parse(&constraints, &[]).unwrap();
        let mut bench = Bench::with(3, ServiceSpec { placement, ..spec("web") });
        let id = bench.state.nodes().next().unwrap().id;
        let availability = if is_drained { Availability::Drain } else { Availability::Active };
        let availability = Some(availability);
        let update = NodeUpdate { id, expected: None, role: None, availability, labels: None };
        bench.apply(0, Action::Node(NodeAction::Update(update)));
        placement_blocker(&bench.state, bench.state.services().iter().next().unwrap())
    };
    assert_eq!((reason(None, false), reason(None, true)), (None, None), "other nodes can run it");
    let unsatisfiable = Some("node.labels.disk==ssd");
    for (is_drained, expected) in [
        (false, "no suitable node (scheduling constraints not satisfied on 3 nodes)"),
        (
            true,
            "no suitable node (1 node not available for new tasks; scheduling constraints not satisfied on 2 nodes)",
        ),
    ] {
        assert_eq!(reason(unsatisfiable, is_drained).as_deref(), Some(expected));
    }
}

/// A worker joins with the self-reported hostname `db-1`, which an operator later confirms.
#[test]
fn placing_tasks_with_secrets_needs_confirmed_attributes() {
    let secret = grant(ObjectId::from_entropy([5; 17]), "a", "x");
    for (constraint, reads_secrets, is_placed) in [
        ("node.hostname==db-1", true, false),
        ("node.hostname==db-1", false, true),
        // Negative constraints also need a confirmed hostname.
        ("node.hostname!=host", true, false),
        ("engine.labels.zone!=a", true, false),
        ("node.role==worker", true, true),
        ("node.platform.os==linux", true, true),
    ] {
        let mut bench = Bench::with(1, spec("other"));
        bench.apply(0, crate::state::tests::create_secret(5, "a"));
        let first = Node::clone(bench.state.nodes().next().unwrap());
        let id = node_id(1);
        let hostname = "db-1".to_owned();
        let pins = vec![KeyPin([2; 32])];
        let level = Level::max_supported();
        let worker = Node { id, hostname, pins, role: Role::Worker, level, ..first.clone() };
        let attributes = worker.reported();
        bench.apply(0, Action::Node(NodeAction::Admit(Box::new(worker))));
        let drain = Some(Availability::Drain);
        let expected = None;
        let role = None;
        let labels = None;
        let update = NodeUpdate { id: first.id, expected, role, availability: drain, labels };
        bench.apply(0, Action::Node(NodeAction::Update(update)));
        let grants = reads_secrets.then(|| secret.clone()).into_iter().collect();
        let placement = Placement::parse(&[constraint.to_owned()], &[]).unwrap();
        let service = ServiceSpec { placement, ..spec_with_grants("web", grants) };
        let web = ServiceId::from_entropy([7; 17]);
        bench.apply(0, Action::Service(ServiceAction::Create(web, Box::new(service))));
        let reason = |bench: &Bench| {
            placement_blocker(&bench.state, bench.state.services().get(web.object()).unwrap())
        };
        let hint = format!("run: coffer node confirm {id}");
        let message = reason(&bench);
        assert_eq!(message.is_none(), is_placed, "{constraint}: {message:?}");
        assert!(message.is_none_or(|message| message.ends_with(&hint)), "{constraint}");
        bench.apply(0, Action::Node(NodeAction::Confirm(id, attributes)));
        assert_eq!(reason(&bench), None, "{constraint}, confirmed");
    }
}

#[test]
fn images_run_only_on_nodes_with_an_engine() {
    let mut bench = Bench::with(2, image());
    let reason = |bench: &Bench| {
        placement_blocker(&bench.state, bench.state.services().iter().next().unwrap())
    };
    let no_engine =
        "no suitable node (no engine for images on 2 nodes: set COFFERD_RUNNER=docker for cofferd)";
    assert_eq!(reason(&bench).as_deref(), Some(no_engine));
    let Node { id, addr, hostname, engine_version, .. } =
        Node::clone(bench.state.nodes().next().unwrap());
    let machine = Some(Machine { runs_images: true, ..Machine::default() });
    let description =
        ManagerDescription { addr, hostname, engine_version, level: Level::FIRST, machine };
    bench.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));
    assert_eq!(reason(&bench), None);
    bench.settle(0);
    let [task] = bench.live()[..] else { panic!("expected exactly one task") };
    assert_eq!(bench.state.tasks().get(task).unwrap().node, id);
}

#[test]
fn dedicated_manager_gets_no_work() {
    let mut bench = Bench::with(1, spec("web"));
    let Node { id, addr, hostname, engine_version, .. } =
        Node::clone(bench.state.nodes().next().unwrap());
    let machine = Some(Machine { is_dedicated: true, ..Machine::default() });
    let description =
        ManagerDescription { addr, hostname, engine_version, level: Level::FIRST, machine };
    bench.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));

    bench.settle(0);
    assert!(bench.live().is_empty());
    let service = bench.state.services().iter().next().unwrap();
    let reason = placement_blocker(&bench.state, service).unwrap();
    assert!(reason.contains("1 node dedicated"), "{reason}");

    // A service that already exists can still be changed.
    let spec = Box::new(ServiceSpec { replicas: 0, ..service.spec.clone() });
    let update = UpdateService { id: service.id, expected: None, spec };
    assert_eq!(bench.apply(0, Action::Service(ServiceAction::Update(update))), Outcome::Done);

    let create =
        ServiceAction::Create(ServiceId::from_entropy([8; 17]), Box::new(self::spec("new")));
    let outcome = format!("{:?}", bench.apply(0, Action::Service(create)));
    assert!(outcome.contains("only dedicated managers match new"), "{outcome}");
}

#[test]
fn certificates_keep_tasks_off_stock_engines() {
    let mut bench = Bench::with(1, image());
    let first = Node::clone(bench.state.nodes().next().unwrap());
    let id = node_id(1);
    let pins = vec![KeyPin([2; 32])];
    let level = Level::max_supported();
    let engine = Some(crate::node::Engine { request: vec![1] });
    let worker = Node { id, pins, role: Role::Worker, level, engine, ..first };
    bench.apply(0, Action::Node(NodeAction::Admit(Box::new(worker))));
    let mut service = Service::clone(bench.state.services().iter().next().unwrap());
    assert_eq!(placement_blocker(&bench.state, &service), None);
    service.spec = with(image(), |task| task.certificates = vec![CertificateGrant::new("web")]);
    let reason = placement_blocker(&bench.state, &service).unwrap();
    assert!(reason.contains("need cofferd, but only Docker Engine runs on 1 node"), "{reason}");
}

#[test]
fn host_port_is_exclusive_to_one_task() {
    let spec = with(image(), |task| {
        let port = Port { protocol: Protocol::Tcp, target: 80, published: 8080, is_mesh: false };
        task.image.as_mut().unwrap().options.ports = vec![port];
    });
    let mut bench = Bench::with(2, ServiceSpec { replicas: 3, ..spec });
    let nodes: Vec<_> = bench.state.nodes().map(|node| Node::clone(node)).collect();
    for Node { id, addr, hostname, engine_version, .. } in nodes {
        let machine = Some(Machine { runs_images: true, ..Machine::default() });
        let description =
            ManagerDescription { addr, hostname, engine_version, level: Level::FIRST, machine };
        bench.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));
    }
    bench.settle(0);
    assert_eq!(bench.live().len(), 2, "one on each node");
    let service = bench.state.services().iter().next().unwrap();
    let reason = "no suitable node (host-mode port already in use on 2 nodes)";
    assert_eq!(placement_blocker(&bench.state, service).as_deref(), Some(reason));
    let id = service.id;
    let fewer = ServiceSpec { replicas: 2, ..service.spec.clone() };
    let update = UpdateService { id, expected: None, spec: Box::new(fewer) };
    bench.apply(0, Action::Service(ServiceAction::Update(update)));
    let service = bench.state.services().iter().next().unwrap();
    assert_eq!(placement_blocker(&bench.state, service), None, "the service has all its replicas");
    // A start-first update would need the port for both the old and the new task.
    let mut start_first = with(service.spec.clone(), |task| task.env.push("A=1".into()));
    start_first.update.order = Order::StartFirst;
    let update = UpdateService { id, expected: None, spec: Box::new(start_first) };
    bench.apply(0, Action::Service(ServiceAction::Update(update)));
    bench.settle(0);
    let service = bench.state.services().iter().next().unwrap();
    assert_eq!(placement_blocker(&bench.state, service).as_deref(), Some(reason));
    // A removed service's task holds its port until it exits.
    let next = ServiceSpec { name: ServiceName::parse("next").unwrap(), ..service.spec.clone() };
    bench.apply(0, Action::Service(ServiceAction::Remove(id)));
    let next_id = ServiceId::from_entropy([8; 17]);
    bench.apply(0, Action::Service(ServiceAction::Create(next_id, Box::new(next))));
    bench.settle(0);
    assert_eq!(bench.state.tasks().iter().count(), 2, "the old tasks are still stopping");
}

#[test]
fn exited_task_is_replaced_only_after_the_delay() {
    let mut bench = Bench::with_replicas(1);
    bench.settle(0);
    let first = bench.live()[0];
    bench.report(SECOND, first, TaskState::Failed);
    let waiting = bench.settle(2 * SECOND);
    assert_eq!(waiting.wake_at, Some(Timestamp::from_nanos(6 * SECOND)));
    assert_eq!(bench.live(), []);
    bench.settle(6 * SECOND);
    assert_eq!(bench.live().len(), 1);
    assert_ne!(bench.live()[0], first);
}

/// Creates a slot with the given history limit and ten tasks that exited in state `exit_state`. The
/// next task starts running at 100 s.
fn with_history(task_history: Option<u32>, exit_state: TaskState) -> Bench {
    let mut bench = Bench::with_replicas(1);
    bench.apply(
        0,
        Action::Cluster(ClusterAction::Configure(SettingsChange {
            task_history,
            ..SettingsChange::default()
        })),
    );
    for round in 0..=10 {
        let now = round * 10 * SECOND;
        bench.settle(now);
        let task = bench.live()[0];
        bench.report(now, task, if round < 10 { exit_state } else { TaskState::Running });
    }
    bench
}

#[test]
fn slot_history_follows_the_cluster_limit() {
    for (limit, expected) in [(None, TASK_HISTORY), (Some(8), 8), (Some(2), 2), (Some(0), 1)] {
        let mut bench = with_history(limit, TaskState::Complete);
        bench.settle(100 * SECOND);
        assert_eq!(bench.state.tasks().len(), expected, "{limit:?}");
    }
}

#[test]
fn failures_are_kept_until_a_task_is_stable() {
    let mut bench = with_history(Some(1), TaskState::Failed);
    let stable_at = bench.settle(100 * SECOND).wake_at.unwrap();
    assert_eq!(bench.state.tasks().len(), TASK_HISTORY);
    bench.settle(stable_at.nanos());
    assert_eq!(bench.state.tasks().len(), 1);
}

#[test]
fn tasks_of_removed_services_are_stopped_then_deleted() {
    let mut bench = Bench::with_replicas(2);
    bench.settle(0);
    let tasks = bench.live();
    bench.apply(1, Action::Service(ServiceAction::Remove(Bench::service())));
    bench.settle(1);
    assert!(bench.state.tasks().iter().all(|task| task.desired == TaskState::Remove));
    for task in tasks {
        bench.report(2, task, TaskState::Shutdown);
    }
    bench.settle(2);
    assert!(bench.state.tasks().is_empty());
}

#[test]
fn outdated_reports_and_reports_from_other_nodes_are_ignored() {
    let mut bench = Bench::with_replicas(1);
    bench.settle(0);
    let task = bench.live()[0];
    bench.report(1, task, TaskState::Running);
    bench.report(2, task, TaskState::Starting);
    assert_eq!(bench.state.tasks().get(task).unwrap().status.state, TaskState::Running);
    let stranger = NodeId::from_entropy([77; 17]);
    let status = TaskStatus {
        state: TaskState::Failed,
        at: Timestamp::default(),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    bench.apply(
        3,
        Action::Service(ServiceAction::ReportTasks(
            stranger,
            vec![TaskReport { task, status, held: None, seen: 0 }],
        )),
    );
    assert_eq!(bench.state.tasks().get(task).unwrap().status.state, TaskState::Running);
}

#[test]
fn plan_size_is_bounded() {
    let replicas = u64::try_from(TASK_CHANGES_MAX).unwrap() + 7;
    let mut bench = Bench::with_replicas(replicas);
    assert_eq!(bench.plan(0).changes.len(), TASK_CHANGES_MAX);
}

/// All tasks fail at the same instant, so their restart delays also expire together.
// Covers case 54 in docs/attacks.md.
#[test]
fn many_failed_tasks_are_replaced_in_full_batches() {
    let commands = 5;
    let mut bench = Bench::with_replicas(u64::try_from(commands * TASK_CHANGES_MAX).unwrap());
    bench.settle(0);
    let first = bench.live();
    assert_eq!(first.len(), commands * TASK_CHANGES_MAX);
    bench.report_all(SECOND, &first, TaskState::Failed);
    let waiting = bench.settle(2 * SECOND);
    assert_eq!((bench.live().len(), waiting.wake_at), (0, Some(Timestamp::from_nanos(6 * SECOND))));
    let mut sizes = Vec::new();
    loop {
        let plan = bench.plan(6 * SECOND);
        if plan.changes.is_empty() {
            break;
        }
        sizes.push(plan.changes.len());
        bench.apply(6 * SECOND, Action::Service(ServiceAction::ChangeTasks(plan.changes)));
    }
    assert_eq!(sizes, [TASK_CHANGES_MAX; 5], "every command is exactly full");
    assert_eq!(bench.live().len(), first.len());
}

#[test]
fn container_status_survives_reports_that_omit_it() {
    let mut bench = Bench::with_engines(1, image());
    bench.settle(0);
    let task = bench.live()[0];
    let container = Some(Arc::new(ContainerStatus { id: "c".repeat(64), ports: Vec::new() }));
    let stored = Task::clone(bench.state.tasks().get(task).unwrap());
    let status =
        TaskStatus { state: TaskState::Running, container: container.clone(), ..stored.status };
    let report = TaskReport { task, status, held: None, seen: 0 };
    bench.apply(0, Action::Service(ServiceAction::ReportTasks(stored.node, vec![report])));
    bench.report(SECOND, task, TaskState::Failed);
    assert_eq!(bench.state.tasks().get(task).unwrap().status.container, container);
}

#[test]
fn tasks_run_only_on_matching_platforms() {
    let unsupported = Some("no suitable node (unsupported platform on 1 node)");
    for (os, architecture, expected) in [
        ("linux", "amd64", None),
        ("", "", None),
        ("linux", "arm64", unsupported),
        ("windows", "", unsupported),
    ] {
        let platform = Platform { os: os.to_owned(), architecture: architecture.to_owned() };
        let placement = Placement::default().with_platforms(vec![platform]).unwrap();
        let mut bench = Bench::with(1, ServiceSpec { placement, ..spec("web") });
        let node = Node::clone(bench.state.nodes().next().unwrap());
        let machine = Machine { architecture: "x86_64".to_owned(), ..Machine::default() };
        bench.state = bench.state.clone().into_single_node(Node { machine, ..node });
        assert_eq!(bench.plan(0).changes.is_empty(), expected.is_some(), "{os}/{architecture}");
        let reason = placement_blocker(&bench.state, bench.state.services().iter().next().unwrap());
        assert_eq!(reason.as_deref(), expected, "{os}/{architecture}");
    }
}

#[test]
fn network_permission_is_needed_to_join_or_change_aliases() {
    let in_shop = |alias: &str, command: &str| {
        Box::new(with(image(), |task| {
            let shop = Attachment::parse("shop_default".to_owned(), vec![alias.to_owned()]);
            task.image.as_mut().unwrap().options.networks = vec![shop.unwrap()];
            task.command = vec![command.to_owned()];
        }))
    };
    let bench = Bench::with(1, *in_shop("web", "old"));
    let id = Bench::service();
    let update =
        |spec| Action::Service(ServiceAction::Update(UpdateService { id, expected: None, spec }));
    for (action, right_count) in [
        (Action::Service(ServiceAction::Create(id, in_shop("web", "old"))), 2),
        (update(in_shop("web", "new")), 1),
        (update(in_shop("db", "old")), 2),
        (
            update(Box::new(with(*in_shop("web", "old"), |task| {
                task.hostname = crate::service::Hostname::parse("db").ok();
            }))),
            2,
        ),
    ] {
        assert_eq!(
            bench.state.required_permissions(&action, Timestamp::default()).len(),
            right_count,
            "{action:?}"
        );
    }
}
