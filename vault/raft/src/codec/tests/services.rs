//! Tests the encoding of services.

use coffer_core::limits::{COMMAND_BYTES_MAX, FORMER_SPECS_MAX, GRANTS_MAX, SERVICE_ENTRIES_MAX};
use coffer_core::name::{Target, VariableName};
use coffer_core::service::task::{Claim, ContainerStatus};
use coffer_core::service::{
    Attachment, Cause, ContainerOptions, Delivery, DnsConfig, FailureAction, Follow, Health,
    Hostname, Image, ImageRef, ImageUser, Limits, LogDriver, Mount, Network, Order, Platform, Port,
    Privileges, Progress, Protocol, Purpose, Reserved, RestartCondition, RunAs, Service, Signal,
    Source, Stop, Ulimit, Update, Volume, Workdir,
};
use coffer_core::state::command::{ServiceAction, UpdateService, UpdateTransition};

use super::*;

/// Returns a spec with all the basic service options set.
fn full_spec() -> ServiceSpec {
    let spec = spec();
    let secret = spec.task.grants[0].clone();
    let config = Grant { class: Class::Config, ..secret.clone() };
    let task = TaskSpec {
        grants: vec![secret, config],
        workdir: Workdir::parse("/srv").unwrap(),
        user: Some(RunAs { uid: 1000, gid: 50 }),
        hostname: Some(Hostname::parse("web").unwrap()),
        stop: Stop { signal: Signal::parse("SIGINT").unwrap(), grace_ns: 3_000_000_000 },
        follow: Follow::Live(Some(Signal::parse("SIGHUP").unwrap())),
        ..TaskSpec::clone(&spec.task)
    };
    let placement = Placement::parse(
        &["node.labels.disk==ssd".into(), "node.role!=worker".into()],
        &["spread=node.labels.rack".into()],
    );
    let update = UpdateRules {
        parallelism: 2,
        delay_ns: 4,
        monitor_ns: 5,
        failures_permille: 250,
        on_failure: FailureAction::Rollback,
        order: Order::StartFirst,
    };
    let restart = RestartPolicy {
        condition: RestartCondition::OnFailure,
        delay_ns: 1,
        attempts_max: 2,
        window_ns: 3,
    };
    let rollback = UpdateRules { parallelism: 0, ..UpdateRules::default() };
    let placement = placement.unwrap();
    ServiceSpec { task: Arc::new(task), placement, restart, update, rollback, ..spec }
}

/// Returns the full spec, plus a health check and strict delivery.
fn newest_spec() -> ServiceSpec {
    let spec = full_spec();
    let health = Health {
        interval_ns: 1_000_001,
        timeout_ns: 1_000_002,
        retries: 7,
        start_period_ns: 8,
        start_interval_ns: 1_000_009,
        ..Health::new(vec!["test".into(), "-e".into()])
    };
    let delivery = Delivery::Strict;
    let task = TaskSpec { health: Some(health), delivery, ..TaskSpec::clone(&spec.task) };
    ServiceSpec { task: Arc::new(task), ..spec }
}

/// Returns a command spec with a secret in an environment variable.
fn variable_spec() -> ServiceSpec {
    let spec = spec();
    let variable = Some(VariableName::parse("DB_PASSWORD").unwrap());
    let grants = vec![Grant { variable, ..spec.task.grants[0].clone() }];
    let task = TaskSpec { grants, follow: Follow::Restart, ..TaskSpec::clone(&spec.task) };
    ServiceSpec { task: Arc::new(task), ..spec }
}

/// Returns a spec with a secret in a subdirectory.
fn directory_spec() -> ServiceSpec {
    let spec = spec();
    let target = Target::parse("tls/key").unwrap();
    let grants = vec![Grant { target, ..spec.task.grants[0].clone() }];
    ServiceSpec { task: Arc::new(TaskSpec { grants, ..TaskSpec::clone(&spec.task) }), ..spec }
}

/// Returns a command spec with resource limits.
fn limited_spec() -> ServiceSpec {
    let spec = spec();
    let limits = Limits { nano_cpus: 2_000_000, memory_bytes: 8 << 20, pids: 9 };
    ServiceSpec { task: Arc::new(TaskSpec { limits, ..TaskSpec::clone(&spec.task) }), ..spec }
}

/// Returns a spec that runs a container image.
fn image_spec() -> ServiceSpec {
    let spec = spec();
    let image = Image {
        reference: ImageRef::parse("nginx:1.27").unwrap(),
        entrypoint: vec!["nginx".into()],
        user: ImageUser::parse("www").unwrap(),
        options: ContainerOptions::default(),
    };
    let task = TaskSpec { image: Some(image), ..TaskSpec::clone(&spec.task) };
    ServiceSpec { task: Arc::new(task), ..spec }
}

/// Returns an image spec with the container engine's options set.
fn spec_with_options() -> ServiceSpec {
    let texts = |text: &str| vec![text.to_owned()];
    let pairs = |key: &str| BTreeMap::from([(key.to_owned(), "b".to_owned())]);
    let labels = || Labels::parse(pairs("a")).unwrap();
    let bind = Source::Bind { path: "/srv".into(), propagation: "rslave".into() };
    let volume = Source::Volume(Volume {
        name: "data".into(),
        skips_copy: true,
        labels: labels(),
        driver: "local".into(),
        options: pairs("type"),
    });
    let mounts = [bind, volume, Source::Tmpfs { bytes: 4096, mode: 0o1777 }];
    let mounts = mounts.into_iter().enumerate().map(|(index, source)| Mount {
        target: format!("/m{index}"),
        is_read_only: index == 0,
        source,
    });
    let options = ContainerOptions {
        labels: labels(),
        mounts: mounts.collect(),
        network: Network::None,
        ports: vec![Port { protocol: Protocol::Udp, target: 53, published: 5353, is_mesh: true }],
        limits: Limits { nano_cpus: 2_000_000, memory_bytes: 8 << 20, pids: 9 },
        reserved: Reserved { nano_cpus: 1_000_000, memory_bytes: 4 << 20 },
        privileges: Privileges { added: texts("A"), dropped: texts("B"), groups: texts("3") },
        dns: DnsConfig {
            hosts: texts("db:10.0.0.1"),
            servers: texts("10.0.0.2"),
            search: texts("internal"),
            options: texts("ndots:1"),
        },
        sysctls: pairs("net.core.somaxconn"),
        ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: -1 }],
        is_read_only: true,
        init: Some(true),
        has_no_health_check: true,
        ..ContainerOptions::default()
    };
    let spec = image_spec();
    let mut task = TaskSpec::clone(&spec.task);
    task.image = task.image.map(|image| Image { options, ..image });
    let first = task.grants[0].clone();
    task.grants.push(Grant { purpose: Purpose::Registry, ..first });
    let placement = Placement { max_per_node: 2, ..spec.placement.clone() };
    ServiceSpec { task: Arc::new(task), placement, ..spec }
}

/// Returns an image spec with networks, a log driver and platforms.
fn networked_spec() -> ServiceSpec {
    let mut spec = image_spec();
    let options = &mut Arc::make_mut(&mut spec.task).image.as_mut().unwrap().options;
    options.networks = vec![Attachment::parse("shop_default".into(), vec!["db".into()]).unwrap()];
    options.log = LogDriver { name: "local".into(), options: [("a".into(), "b".into())].into() };
    (options.has_tty, options.is_stdin_open) = (true, true);
    spec.placement.platforms = vec![Platform { os: "linux".into(), architecture: "arm64".into() }];
    spec
}

pub(super) fn actions() -> Vec<(&'static str, Action)> {
    let id = TaskId::from_entropy([6; 17]);
    let service = ServiceId::from_entropy([5; 17]);
    let node = NodeId::from_entropy([2; 17]);
    let new_task = NewTask { id, service, slot: 1, node, attempt: 2, beside: vec![id] };
    let spec = Box::new(ServiceSpec { mode: Mode::Global, replicas: 0, ..spec() });
    let update = UpdateService { id: service, expected: Some(4), spec };
    let job = ServiceSpec { mode: Mode::ReplicatedJob, max_concurrent: 2, ..super::spec() };
    let ports = vec![Port { protocol: Protocol::Udp, target: 53, published: 5353, is_mesh: false }];
    let container = Some(Arc::new(ContainerStatus { id: "c".repeat(64), ports }));
    let status = TaskStatus { container, ..status() };
    let report = TaskReport { task: id, status, held: None, seen: 0 };
    let to_change = |transition| TaskChange::UpdateTransition(service, 3, transition);
    let mut changes =
        vec![TaskChange::Create(new_task), TaskChange::Orphan(id), TaskChange::EndDrain(id)];
    changes.extend(
        [
            UpdateTransition::Begin,
            UpdateTransition::Finish,
            UpdateTransition::Pause(id),
            UpdateTransition::RollBack(id),
        ]
        .map(to_change),
    );
    vec![
        (
            "create-service-whole",
            Action::Service(ServiceAction::Create(service, Box::new(full_spec()))),
        ),
        (
            "create-service-newest",
            Action::Service(ServiceAction::Create(service, Box::new(newest_spec()))),
        ),
        (
            "create-service-variable",
            Action::Service(ServiceAction::Create(service, Box::new(variable_spec()))),
        ),
        (
            "create-service-directories",
            Action::Service(ServiceAction::Create(service, Box::new(directory_spec()))),
        ),
        (
            "create-service-image",
            Action::Service(ServiceAction::Create(service, Box::new(image_spec()))),
        ),
        (
            "create-service-setup",
            Action::Service(ServiceAction::Create(service, Box::new(spec_with_options()))),
        ),
        (
            "create-service-limits",
            Action::Service(ServiceAction::Create(service, Box::new(limited_spec()))),
        ),
        ("create-service-job", Action::Service(ServiceAction::Create(service, Box::new(job)))),
        (
            "create-service-networks",
            Action::Service(ServiceAction::Create(service, Box::new(networked_spec()))),
        ),
        ("report-container", Action::Service(ServiceAction::ReportTasks(node, vec![report]))),
        ("change-tasks-beside", Action::Service(ServiceAction::ChangeTasks(changes))),
        ("update-service", Action::Service(ServiceAction::Update(update))),
        ("rollback-service", Action::Service(ServiceAction::Rollback(service, None))),
    ]
}

#[test]
fn updated_service_round_trips_with_its_history() {
    let meta = create_cluster().node.meta;
    let pinned = TaskSpec { follow: Follow::Pinned, ..TaskSpec::clone(&spec().task) };
    let service = Service {
        spec_index: 9,
        earlier_specs: [(0, Arc::new(pinned)), (7, Arc::clone(&spec().task))].into(),
        previous: Some(Arc::new(spec())),
        update: Some(Update {
            since: 9,
            cause: Cause::Rollback,
            progress: Progress::Paused,
            started_at: Timestamp::from_nanos(3),
            ended_at: Some(Timestamp::from_nanos(4)),
            message: "rollback paused".into(),
        }),
        ..Service::first(ServiceId::from_entropy([5; 17]), meta, full_spec())
    };
    let stored = service::encode_service(&service);
    let record = stored::snapshot_record::Record::Service(stored.clone());
    let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
    assert_golden("snapshot-service-changed", &record);
    assert_eq!(service::decode_service(stored).unwrap(), service);
}

/// A record that can be written but not read back would make the whole snapshot unusable.
#[test]
fn largest_valid_service_round_trips() {
    let base = full_spec();
    let grant = |n: usize| Grant {
        target: Target::parse(&n.to_string()).unwrap(),
        ..base.task.grants[0].clone()
    };
    let mut command = vec!["a".to_owned(); SERVICE_ENTRIES_MAX];
    let env = vec!["A=".to_owned(); SERVICE_ENTRIES_MAX];
    command[0] = "a".repeat(COMMAND_BYTES_MAX - 3 * SERVICE_ENTRIES_MAX + 1);
    let grants = (0..GRANTS_MAX).map(grant).collect();
    let task = Arc::new(TaskSpec { command, env, grants, ..TaskSpec::clone(&base.task) });
    let labels = (0..SERVICE_ENTRIES_MAX).map(|n| (n.to_string(), "x".to_owned())).collect();
    let labels = Labels::parse(labels).unwrap();
    let largest = ServiceSpec { task: Arc::clone(&task), labels, ..base }.checked().unwrap();
    let previous_tasks = (0..).take(FORMER_SPECS_MAX).map(|index| (index, Arc::clone(&task)));
    let meta = create_cluster().node.meta;
    let service = Service {
        spec_index: 99,
        earlier_specs: previous_tasks.collect(),
        previous: Some(Arc::new(largest.clone())),
        team: coffer_core::access::Names::parse("shop-*").ok(),
        approver: None,
        is_incomplete: false,
        changed_by: coffer_core::access::Approver::parse_stored("alice"),
        ..Service::first(ServiceId::from_entropy([5; 17]), meta, largest)
    };
    let record = stored::snapshot_record::Record::Service(service::encode_service(&service));
    let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
    let mut builder = StateBuilder::default();
    restore(decode_record(&record).unwrap(), &mut builder).unwrap();
    assert_eq!(builder.finish().services().get(service.id.object()).unwrap().as_ref(), &service);
}

#[test]
fn task_seen_index_is_restored() {
    let task = |seen| Task {
        opened: held_versions(),
        id: TaskId::from_entropy([7; 17]),
        service: ServiceId::from_entropy([5; 17]),
        created_index: 9,
        created_at: Timestamp::from_nanos(99),
        slot: 2,
        node: NodeId::from_entropy([2; 17]),
        spec_index: 0,
        status: TaskStatus { state: TaskState::Running, ..status() },
        started: None,
        attempt: 0,
        desired: TaskState::Running,
        stopping_since: None,
        is_draining: false,
        claim: None,
        held: held_versions(),
        seen,
    };
    let port = Port { protocol: Protocol::Udp, target: 1, published: 2, is_mesh: false };
    let claim = Claim { reserved: Reserved { nano_cpus: 3, memory_bytes: 4 }, ports: vec![port] };
    let stopping_since = Some(Timestamp::from_nanos(100));
    let stopping =
        Task { stopping_since, is_draining: true, claim: Some(Arc::new(claim)), ..task(9) };
    for task in [task(9), task(12), stopping] {
        let record = stored::snapshot_record::Record::Task(object::encode_task(&task));
        let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        let mut builder = StateBuilder::default();
        restore(decode_record(&record).unwrap(), &mut builder).unwrap();
        let state = builder.finish();
        assert_eq!(state.tasks().iter().next().unwrap().as_ref(), &task);
        if task.seen == 12 {
            assert_golden("snapshot-tasks-seen", &record);
        }
    }
}

#[test]
fn canary_author_is_restored() {
    let id = ObjectId::from_entropy([7; 17]).to_string();
    let subject = format!("alice#{id}");
    let record =
        stored::snapshot_record::Record::CanaryAuthor(stored::CanaryAuthor { id, subject });
    let mut builder = StateBuilder::default();
    restore(record.clone(), &mut builder).unwrap();
    assert_eq!(snapshot_records(&builder.finish()).collect::<Vec<_>>(), [record]);
}
