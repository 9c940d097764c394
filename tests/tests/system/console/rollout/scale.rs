//! Tests the panel with 1,000 tasks. The test reports them in a worker's place, so none has to run.

use std::time::{Duration, Instant};

use coffer_proto::{stored, swarmkit, v1};
use coffer_tests::console::Console;
use coffer_tests::{Impostor, Node, cluster, wait_for};
use prost::Message as _;

use super::{FEED, PAGE, create_service, wait_for_texts};
use crate::access::people::{assert_refused, words};

const TASKS: usize = 1_000;
const BATCH: usize = 250;
const FRAGMENT_BYTES_MAX: usize = 200 << 10;
/// Enforced only in an optimized build.
const LOAD_TIME_MAX: Duration = Duration::from_millis(300);

struct Worker<'a> {
    manager: &'a Node,
    /// The session lasts as long as its stream.
    _session: tonic::Streaming<Vec<u8>>,
    identity: Impostor,
    session_id: String,
    secret: String,
}

impl<'a> Worker<'a> {
    fn replacing(worker: &Node, manager: &'a Node, secret: String) -> Self {
        let daemon = worker.start();
        cluster::add_worker(worker, manager);
        daemon.kill();
        let identity = Impostor::from_node(worker);
        let hostname = "host-2".to_owned();
        let description =
            Some(swarmkit::NodeDescription { hostname, coffer_level: 1, ..Default::default() });
        let request = swarmkit::SessionRequest { description, session_id: String::new() };
        let path = "/docker.swarmkit.v1.Dispatcher/Session";
        let (first, session) =
            identity.open_stream(manager, path, request.encode_to_vec()).unwrap();
        let session_id = swarmkit::SessionMessage::decode(first.as_slice()).unwrap().session_id;
        Self { manager, _session: session, identity, session_id, secret }
    }

    /// Sends a report, which also counts as a heartbeat.
    fn send(&self, updates: Vec<swarmkit::TaskStatusUpdate>, coffer_holders: Option<Vec<u8>>) {
        let session_id = self.session_id.clone();
        let request = swarmkit::UpdateTaskStatusRequest { session_id, updates, coffer_holders };
        let path = "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus";
        self.identity.call(self.manager, path, &request).unwrap();
    }

    fn wait_for_tasks(&self, name: &str, count: usize) -> Vec<swarmkit::Task> {
        let request = swarmkit::AssignmentsRequest { session_id: self.session_id.clone() };
        let path = "/docker.swarmkit.v1.Dispatcher/Assignments";
        let to_task = |change: swarmkit::AssignmentChange| match change.assignment?.item? {
            swarmkit::assignment::Item::Task(task)
                if task.service_annotations.as_ref()?.name == name =>
            {
                Some(task)
            }
            _ => None,
        };
        wait_for("the tasks are assigned", || {
            self.send(Vec::new(), None);
            let (first, _) =
                self.identity.open_stream(self.manager, path, request.encode_to_vec()).ok()?;
            let changes = swarmkit::AssignmentsMessage::decode(first.as_slice()).unwrap().changes;
            let tasks: Vec<_> = changes.into_iter().filter_map(to_task).collect();
            (tasks.len() == count).then_some(tasks)
        })
    }

    fn report_tasks(&self, tasks: &[swarmkit::Task], version: u32) {
        let held_version =
            swarmkit::HeldVersion { object: self.secret.clone(), version, is_standby: false };
        let state = v1::TaskState::Running.into();
        let update = |task: &swarmkit::Task| swarmkit::TaskStatusUpdate {
            task_id: task.id.clone(),
            status: Some(swarmkit::TaskStatus { state, ..Default::default() }),
            coffer_held: vec![held_version.clone()],
            coffer_seen: task.coffer_seen,
        };
        for batch in tasks.chunks(BATCH) {
            self.send(batch.iter().map(update).collect(), None);
        }
    }

    fn report_unit(&self, volume: &str, version: u32) {
        let held = vec![stored::Held { object: self.secret.clone(), version, is_standby: false }];
        let volume = volume.to_owned();
        let name = "<b>.service".to_owned();
        let holders = vec![stored::Consumer {
            is_unit: true,
            name,
            opened: held.clone(),
            held,
            ..Default::default()
        }];
        let volumes = vec![stored::VolumeUse { volume, consumers: holders, ..Default::default() }];
        let volumes = Some(stored::VolumeReport { volumes, ..Default::default() });
        let report = stored::HolderReport { volumes, tasks: Vec::new() };
        self.send(Vec::new(), Some(report.encode_to_vec()));
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn panel_keeps_up_with_a_thousand_tasks() {
    let [node, worker] = cluster::nodes();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    let worker = Worker::replacing(&worker, &node, node.create_secret("shop-db", b"one"));
    let flags = "--secret shop-db --constraint node.role==worker";
    create_service(&node, "web", &format!("--replicas {TASKS} {flags}"));
    let tasks = worker.wait_for_tasks("web", TASKS);
    worker.report_tasks(&tasks, 1);
    node.coffer_with_input(&words("secret rotate shop-db -"), b"two").assert_success();

    for page in [PAGE, "service?name=web"] {
        let start = Instant::now();
        let status = console.get(page).status;
        let elapsed = start.elapsed();
        println!("{page} loaded in {elapsed:?}");
        assert!(status == 200 && (cfg!(debug_assertions) || elapsed < LOAD_TIME_MAX), "{status}");
    }
    let mut stream = console.stream(FEED);
    stream.wait_for("and 997 more: the new version has not reached it yet");
    for (batch, reached) in tasks.chunks(BATCH).zip(["250", "500", "750", "1,000"]) {
        let start = Instant::now();
        worker.report_tasks(batch, 2);
        let panel = stream.wait_for(&format!("{reached} of 1,000 tasks have version 2"));
        println!("{} bytes arrived after {:?}", panel.len(), start.elapsed());
        assert!(cfg!(debug_assertions) || start.elapsed() < Duration::from_secs(2));
        assert_eq!(panel.matches("title=\"web.").count(), TASKS);
        assert!(panel.len() < FRAGMENT_BYTES_MAX);
    }

    let by_name = node.coffer(&words("volume create shop --secret shop-db --node host-2"));
    assert_refused(by_name, "coffer node confirm");
    std::thread::scope(|scope| {
        scope
            .spawn(|| node.coffer(&words(&format!("volume create shop {flags}"))).assert_success());
        worker.report_tasks(&worker.wait_for_tasks("shop", 1), 2);
    });
    worker.report_unit("shop", 1);
    let panel = stream.wait_for("unit <b>.service on host-2: it has not opened the new version");
    assert!(panel.contains("1,000 of 1,001 holders") && !panel.contains("<b>"));
    wait_for_texts(&console, "volume?name=shop", &["<b>.service unit on host-2 shop-db v1"]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_thousand_opens_add_few_log_entries() {
    const NODES: usize = 10;
    let [node, workers @ ..] = &cluster::nodes::<{ NODES + 1 }>();
    let _daemon = node.start_cluster();
    let secret = node.create_secret("shop-db", b"one");
    let mut sessions = Vec::new();
    let keep_alive =
        |sessions: &[Worker<'_>]| sessions.iter().for_each(|worker| worker.send(Vec::new(), None));
    for worker in workers {
        sessions.push(Worker::replacing(worker, node, secret.clone()));
        keep_alive(&sessions);
    }
    create_service(
        node,
        "web",
        &format!("--replicas {TASKS} --secret shop-db --constraint node.role==worker"),
    );
    let mut reports = Vec::new();
    for worker in &sessions {
        let tasks = worker.wait_for_tasks("web", TASKS / NODES);
        worker.report_tasks(&tasks, 1);
        keep_alive(&sessions);
        reports.push((&worker.identity, &worker.session_id, tasks));
    }
    let last_index = || {
        let status = node.coffer(&words("status --format json")).stdout;
        serde_json::from_str::<serde_json::Value>(&status).unwrap()["LastIndex"].as_u64().unwrap()
    };
    let opens = |task: &swarmkit::Task| stored::TaskOpens {
        task: task.id.clone(),
        opened: vec![stored::Held { object: secret.clone(), version: 1, is_standby: false }],
    };
    // Each node sends twenty reports, one after the other.
    let report_all = |(identity, session_id, tasks): (&Impostor, &String, Vec<_>)| {
        for tasks in tasks.chunks(5) {
            let report =
                stored::HolderReport { volumes: None, tasks: tasks.iter().map(opens).collect() };
            let request = swarmkit::UpdateTaskStatusRequest {
                session_id: session_id.clone(),
                updates: Vec::new(),
                coffer_holders: Some(report.encode_to_vec()),
            };
            identity
                .call(node, "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus", &request)
                .unwrap();
        }
    };
    let before = last_index();
    std::thread::scope(|scope| {
        for report in reports {
            scope.spawn(|| report_all(report));
        }
    });
    let entries = last_index() - before;
    println!("{TASKS} opens added {entries} log entries");
    assert!(entries <= 100, "{entries}");
    assert!(node.coffer(&words("secret versions shop-db")).stdout.contains("1000 opened"));
}
