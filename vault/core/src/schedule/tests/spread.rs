//! Tests of scheduling fairness. A worker must not attract extra tasks by reporting its own rack
//! label, and a large service must not starve the others.

use super::rolling::placed;
use super::*;
use crate::state::command::{NodeAction, SecretAction, ServiceAction};

fn machine(rack: &str) -> Machine {
    let labels = Labels::parse([("rack".to_owned(), rack.to_owned())].into()).unwrap();
    let os = "linux".to_owned();
    let architecture = "x86_64".to_owned();
    Machine { os, architecture, labels, ..Machine::default() }
}

fn with_secret_grant(spec: ServiceSpec) -> ServiceSpec {
    with(spec, |task| task.grants = vec![grant(ObjectId::from_entropy([5; 17]), "a", "x")])
}

/// Sets up a manager without an engine in rack `b`, a worker that reports `claimed`, and a service.
fn bench(claimed: Machine, service: ServiceSpec) -> (Bench, NodeId) {
    let mut bench = Bench::with(1, spec("other"));
    bench.apply(0, crate::state::tests::create_secret(5, "a"));
    let first = Node::clone(bench.state.nodes().next().unwrap());
    let Node { id, addr, hostname, engine_version, .. } = first.clone();
    let machine = Some(machine("b"));
    let description =
        ManagerDescription { addr, hostname, engine_version, level: Level::FIRST, machine };
    bench.apply(0, Action::Node(NodeAction::DescribeManager(id, description)));
    let worker = node_id(1);
    let pins = vec![KeyPin([2; 32])];
    let machine = claimed;
    let id = worker;
    let level = Level::max_supported();
    let node = Node { id, pins, role: Role::Worker, level, machine, ..first };
    bench.apply(0, Action::Node(NodeAction::Admit(Box::new(node))));
    bench.apply(0, Action::Service(ServiceAction::Remove(Bench::service())));
    bench.apply(0, Action::Service(ServiceAction::Create(web(0), Box::new(service))));
    bench.settle(0);
    (bench, worker)
}

fn web(n: u8) -> ServiceId {
    ServiceId::from_entropy([20 + n; 17])
}

#[test]
fn worker_cannot_attract_secrets_with_self_reported_labels() {
    let spread = placed(&[], &["spread=engine.labels.rack"]);
    let service = with_secret_grant(ServiceSpec { placement: spread, ..spec("web") });
    let worker_tasks = |rack: &str| {
        let (mut bench, worker) = bench(machine(rack), service.clone());
        for n in 1..8 {
            let name = ServiceName::parse(&format!("web-{n}")).unwrap();
            let next = Box::new(ServiceSpec { name, ..service.clone() });
            bench.apply(0, Action::Service(ServiceAction::Create(web(n), next)));
            bench.settle(0);
        }
        assert_eq!(bench.live().len(), 8);
        bench.state.tasks().on_node(worker).count()
    };
    // `a` sorts before the manager's rack, and `c` after it.
    assert_eq!(["a", "b", "c"].map(worker_tasks), [4; 3]);
}

#[test]
fn large_service_does_not_starve_another() {
    let mut bench = Bench::with_replicas(10_000);
    let small = ServiceSpec { name: ServiceName::parse("worker").unwrap(), ..spec("web") };
    bench.apply(0, Action::Service(ServiceAction::Create(web(0), Box::new(small))));
    for _ in 0..10 {
        let changes = bench.plan(0).changes;
        assert_eq!(changes.len(), TASK_CHANGES_MAX);
        bench.apply(0, Action::Service(ServiceAction::ChangeTasks(changes)));
    }
    assert_eq!(bench.state.tasks().of_service(web(0)).count(), 1);
}

#[test]
fn stuck_removed_task_does_not_block_its_node() {
    let mut bench = Bench::with_replicas(1);
    bench.settle(0);
    bench.apply(0, Action::Service(ServiceAction::Remove(Bench::service())));
    let reserving =
        with(image(), |task| task.image.as_mut().unwrap().options.reserved.nano_cpus = 1);
    bench.apply(0, Action::Service(ServiceAction::Create(web(0), Box::new(reserving.clone()))));
    let node = bench.state.nodes().next().unwrap();
    assert_eq!(Reservations::of(&bench.state).shortage(node, &reserving.task), None);
}

/// This took minutes when every grant of every task iterated over all tasks. The core cannot read a
/// clock, so `.config/nextest.toml` limits this test's time.
#[test]
fn canary_reaches_one_task_of_a_large_service() {
    let object = ObjectId::from_entropy([5; 17]);
    let mut bench = Bench::with_replicas(0);
    bench.apply(0, crate::state::tests::create_secret(5, "a"));
    let grants = (0..20).map(|number| grant(object, "a", &format!("f{number}"))).collect();
    let spec = ServiceSpec { replicas: 2_000, ..spec_with_grants("wide", grants) };
    bench.apply(0, Action::Service(ServiceAction::Create(web(0), Box::new(spec))));
    bench.settle(0);
    let version = crate::state::tests::new_version(5, 2);
    let version = crate::state::command::NewVersion { activate: false, canary: 1, ..version };
    bench.apply(
        0,
        Action::Secret(SecretAction::Rotate(crate::secret::Class::Secret, vec![version])),
    );
    let assignments = bench.state.assignments(node_id(0));
    assert_eq!(assignments.values().filter(|task| task.versions[0] == Some(2)).count(), 1);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test compares two durations")]
fn canary_decisions_do_not_take_quadratic_time() {
    use crate::secret::Class;
    use crate::state::command::{NewObject, NewVersion};
    use crate::state::tests::{new_secret, new_version};
    let id = |number: u16| ObjectId::parse(&format!("{number:025}")).unwrap();
    let measure = |canaries: u16, services: u8| {
        let mut bench = Bench::with_replicas(0);
        let secret = |number| NewObject { id: id(number), ..new_secret(0, &format!("s{number}")) };
        bench.apply(
            0,
            Action::Secret(SecretAction::Create(
                Class::Secret,
                (0..=canaries).map(secret).collect(),
            )),
        );
        for number in 0..services {
            let grants = (0..1_000).map(|file| grant(id(0), "s0", &format!("f{file}"))).collect();
            let spec =
                ServiceSpec { replicas: 0, ..spec_with_grants(&format!("w{number}"), grants) };
            bench.apply(0, Action::Service(ServiceAction::Create(web(number), Box::new(spec))));
        }
        let canary =
            |number| NewVersion { id: id(number), activate: false, canary: 1, ..new_version(0, 2) };
        bench.apply(
            0,
            Action::Secret(SecretAction::Rotate(
                Class::Secret,
                (1..=canaries).map(canary).collect(),
            )),
        );
        assert_eq!(bench.state.canaries(Class::Secret).count(), usize::from(canaries));
        assert_eq!(bench.state.services().iter().count(), usize::from(services) + 1);
        let run_once = |_| {
            let start = std::time::Instant::now();
            crate::secret::canary_timers::decide(
                &bench.state,
                Timestamp::default(),
                &mut <_>::default(),
            );
            start.elapsed()
        };
        (0..5).map(run_once).min().unwrap()
    };
    let separate = measure(2_000, 0) + measure(1, 8);
    let combined = measure(2_000, 8);
    assert!(combined < 10 * separate, "{combined:?} combined, {separate:?} separately");
}
