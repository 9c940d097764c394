//! Tests how tasks appear in the catalog, and how they drain before they stop.

use super::*;
use crate::catalog::{Health, Instance, listing, worker_address};
use crate::cluster::api_port::ApiAddr;
use crate::service::Network;

fn labeled(spec: ServiceSpec, pairs: &[(&str, &str)]) -> ServiceSpec {
    let pairs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    ServiceSpec { labels: Labels::parse(pairs.collect()).unwrap(), ..spec }
}

const PORT: (&str, &str) = ("consul.port", "80");

impl Bench {
    fn serving(labels: &[(&str, &str)], dns_addr: &str) -> Self {
        let mut bench = Self::with(1, labeled(spec("web"), labels));
        let mut change = SettingsChange::default();
        change.api.dns = Some(ApiAddr::parse(dns_addr).unwrap());
        bench.apply(0, Action::Cluster(ClusterAction::Configure(change)));
        bench.converge(0);
        bench
    }

    /// Runs one task and then scales its service to zero.
    fn stopping(labels: &[(&str, &str)], dns_addr: &str) -> (Self, TaskId) {
        let mut bench = Self::serving(labels, dns_addr);
        let task = bench.live()[0];
        bench.update(SECOND, |spec| ServiceSpec { replicas: 0, ..spec });
        bench.settle(SECOND);
        (bench, task)
    }

    fn assigned_state(&self, task: TaskId) -> TaskState {
        self.state.assignments(node_id(0))[&task].desired
    }

    fn health(&self) -> Vec<Health> {
        self.state.instances("WEB").iter().map(Instance::health).collect()
    }
}

#[test]
fn listed_task_drains_before_its_node_stops_it() {
    let (mut bench, task) = Bench::stopping(&[PORT], "8600");
    assert_eq!(bench.health(), [Health::Critical]);
    assert_eq!(bench.state.healthy_addresses("web", None), []);
    assert_eq!(bench.settle(5 * SECOND).wake_at, Some(Timestamp::from_nanos(6 * SECOND)));
    assert_eq!(bench.assigned_state(task), TaskState::Running);
    bench.settle(6 * SECOND);
    assert_eq!(bench.assigned_state(task), TaskState::Remove);
}

#[test]
fn slow_commit_does_not_shorten_a_drain() {
    let mut bench = Bench::serving(&[PORT], "8600");
    let task = bench.live()[0];
    let stop = vec![TaskChange::Desire(task, TaskState::Shutdown)];
    bench.apply(SECOND, Action::Service(ServiceAction::ChangeTasks(stop)));
    for (secs, expected) in
        [(7, TaskState::Running), (11, TaskState::Running), (12, TaskState::Shutdown)]
    {
        bench.settle(secs * SECOND);
        assert_eq!(bench.assigned_state(task), expected, "{secs} s");
    }
}

#[test]
fn task_drains_if_its_node_is_briefly_down() {
    let mut bench = Bench::serving(&[PORT], "8600");
    let task = bench.live()[0];
    bench.set_node_status(0, 0, NodeStatus::Down);
    bench.settle(SECOND);
    assert!(bench.state.tasks().get(task).unwrap().is_draining);
}

#[test]
fn scaling_down_keeps_the_last_serving_task_briefly() {
    let mut bench = Bench::serving(&[PORT], "8600");
    let stop = vec![TaskChange::Desire(bench.live()[0], TaskState::Shutdown)];
    bench.update(0, |spec| ServiceSpec { replicas: 3, ..spec });
    bench.converge(0);
    bench.apply(0, Action::Service(ServiceAction::ChangeTasks(stop)));
    bench.update(SECOND, |spec| ServiceSpec { replicas: 1, ..spec });
    for (secs, passing) in [(1, 1), (30, 1), (31, 0)] {
        bench.settle(secs * SECOND);
        assert_eq!(bench.state.healthy_addresses("web", None).len(), passing, "{secs} s");
    }
}

#[test]
fn unlisted_and_killed_tasks_do_not_drain() {
    for (labels, addr) in
        [(&[][..], "8600"), (&[PORT], "none"), (&[PORT, ("consul.drain", "0s")], "8600")]
    {
        let (bench, task) = Bench::stopping(labels, addr);
        assert_eq!(bench.assigned_state(task), TaskState::Remove, "{labels:?} {addr}");
    }
    let (mut bench, task) = Bench::stopping(&[PORT], "8600");
    let kill = vec![TaskChange::Desire(task, TaskState::KILL)];
    bench.apply(SECOND, Action::Service(ServiceAction::ChangeTasks(kill)));
    assert_eq!(bench.assigned_state(task), TaskState::KILL);
}

#[test]
fn only_visible_changes_raise_the_index() {
    let mut bench = Bench::with(1, labeled(spec("web"), &[PORT]));
    let mut last = bench.state.catalog_index();
    let mut expect = |bench: &Bench, is_raised, health: &[Health]| {
        let before = std::mem::replace(&mut last, bench.state.catalog_index());
        assert_eq!((last > before, &bench.health()[..]), (is_raised, health), "{}", bench.index);
    };
    bench.settle(0);
    expect(&bench, true, &[Health::Critical]);
    let task = bench.live()[0];
    bench.report(0, task, TaskState::Starting);
    bench.apply(0, crate::state::tests::create_secret(5, "a"));
    bench.set_availability(0, Availability::Pause);
    expect(&bench, false, &[Health::Critical]);
    bench.report(0, task, TaskState::Running);
    expect(&bench, true, &[Health::Passing]);
    bench.update(0, |spec| labeled(spec, &[]));
    expect(&bench, true, &[]);
    bench.update(0, |spec| labeled(spec, &[PORT]));
    expect(&bench, true, &[Health::Passing]);
    bench.set_node_status(0, 0, NodeStatus::Down);
    expect(&bench, true, &[Health::Critical]);
    bench.apply(0, Action::Service(ServiceAction::Remove(Bench::service())));
    expect(&bench, true, &[]);
}

#[test]
fn container_is_listed_at_a_published_port() {
    let port =
        |target, published| Port { protocol: Protocol::Tcp, target, published, is_mesh: false };
    for (label, network, expected) in [
        (None, Network::Runner, Some(32_768)),
        (Some("90"), Network::Runner, Some(9_090)),
        (Some("9090"), Network::Runner, Some(9_090)),
        (Some("22"), Network::Runner, None),
        (Some("22"), Network::Host, Some(22)),
    ] {
        let spec = with(image(), |task| {
            let options = &mut task.image.as_mut().unwrap().options;
            (options.ports, options.network) = (vec![port(80, 0), port(90, 9_090)], network);
        });
        let mut bench = Bench::with(1, labeled(spec, label.map(|text| (PORT.0, text)).as_slice()));
        let id = task_id(1);
        let service = Bench::service();
        let node = node_id(0);
        let new = NewTask { id, service, slot: 1, node, attempt: 0, beside: Vec::new() };
        bench.apply(0, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)])));
        let ports = vec![port(90, 9_090), port(80, 32_768)];
        let mut status = bench.state.tasks().get(id).unwrap().status.clone();
        status.state = TaskState::Running;
        status.container = Some(Arc::new(ContainerStatus { id: "c".repeat(64), ports }));
        let report = TaskReport { task: id, status, held: None, seen: 0 };
        bench.apply(0, Action::Service(ServiceAction::ReportTasks(node, vec![report])));
        assert_eq!(
            bench.state.instances("web").first().map(|instance| instance.port),
            expected,
            "{label:?}"
        );
    }
}

#[test]
fn worker_cannot_claim_local_addresses_or_confirmed_names() {
    let manager = "10.0.0.1".parse().ok();
    for text in ["127.0.0.1", "::ffff:127.0.0.1", "169.254.169.254", "fe80::1", "0.0.0.0"] {
        assert_eq!(worker_address(text.parse().unwrap(), manager), None, "{text}");
    }
    let mut bench = Bench::with_replicas(0);
    let first = Node::clone(bench.state.nodes().next().unwrap());
    let id = node_id(1);
    let pins = vec![KeyPin([2; 32])];
    let confirmed = Some(crate::node::ConfirmedAttributes::default());
    let worker = Node { id, pins, confirmed, role: Role::Worker, ..first.clone() };
    bench.apply(0, Action::Node(NodeAction::Admit(Box::new(worker))));
    assert_eq!(bench.state.catalog_node(&first.hostname).unwrap().id, Some(first.id));
    assert_eq!(bench.state.catalog_node(id.as_str()).unwrap().id, Some(id));
}

#[test]
fn oversized_tags_do_not_hide_other_services() {
    let large = labeled(spec("web"), &[PORT, ("large", &"x".repeat(200_000))]);
    let mut bench = Bench::with(1, ServiceSpec { replicas: 50, ..large });
    bench.settle(0);
    let mut instances = bench.state.instances("web");
    let mut truncated = instances.clone();
    truncated[49].checks[0].status = Health::Passing;
    listing::truncate(&mut truncated);
    assert_eq!((truncated.len(), truncated[0].health()), (41, Health::Passing));
    instances[49].service = "other".to_owned();
    listing::shrink(&mut instances);
    assert!(instances[48].tags.is_empty() && instances[49].has_tag("consul.port=80"));
}
