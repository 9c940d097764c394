//! Tests that the gate rejects and audits unknown calls and unknown callers.

use std::future::ready;
use std::sync::atomic::AtomicBool;

use coffer_agent::Delivery;
use coffer_audit::{Filter, Span};
use coffer_core::access::{Binding, Policy, PolicyChange, Role};
use coffer_core::node::election::ElectionTimeout;
use coffer_core::state::command::Action;
use coffer_manager::Limits;
use coffer_os::disk_space::Space;
use coffer_storage::log;
use coffer_testkit::TestDir;
use tower::{ServiceExt, service_fn};

use super::*;
use crate::node::{Config, Inheritance};

const PEER: Peer = Peer {
    uid: 1000,
    pid: Some(77),
    counted_as: LimitKey::User(1000),
    proof: None,
    source: None,
    login_user: None,
};

async fn daemon() -> (TestDir, Arc<Daemon>) {
    let dir = coffer_testkit::temp_dir();
    let space = Space::watch(dir.path().to_owned()).unwrap();
    let log = log::Options { segment_bytes: 1 << 20, ..log::Options::default() };
    let config = Config {
        task_data_bytes: 1 << 30,
        starts_tasks: true,
        confiner: coffer_runner::Confiner::default(),
        network_pool: coffer_runner::NetworkPool::parse("10.213.0.0/16").unwrap(),
        state_dir: dir.path().to_owned(),
        run_dir: dir.path().to_owned(),
        listen: random_loopback(),
        advertise: None,
        managers: coffer_os::host_port::ResolvedHosts::default(),
        limits: Limits {
            memory_budget: 1 << 20,
            prefix_share: 100,
            election_timeout: ElectionTimeout::default(),
            space,
            log,
            meters: Arc::default(),
            unlock_command: None,
            audit: coffer_audit::Settings::default(),
        },
        is_rootless: false,
        is_dedicated: false,
        engine: None,
        docker_host: None,
        inheritance: Inheritance::default(),
        volumes: None,
        serve_nodes: crate::api::serve_nodes,
    };
    let daemon = Daemon::start(config, Delivery::in_memory()).await.unwrap();
    let settings = coffer_core::cluster::settings::SettingsChange::default();
    daemon.init(crate::node::port::Addresses::default(), false, settings).await.map(drop).unwrap();
    (dir, daemon)
}

/// Returns a random loopback address, so that tests can run side by side.
fn random_loopback() -> std::net::SocketAddr {
    let [a, b, c] = coffer_os::entropy::random();
    ([127, a | 1, b, c.clamp(1, 254)], 2377).into()
}

async fn wait_on_barrier_twice(
    barrier: Arc<tokio::sync::Barrier>,
) -> Result<Response<Body>, Infallible> {
    barrier.wait().await;
    barrier.wait().await;
    Ok(Response::new(Body::empty()))
}

/// Makes a call, and returns its status code and whether it passed the gate.
async fn call(daemon: &Arc<Daemon>, path: &str, peer: Option<Peer>) -> (Code, bool) {
    let has_passed = Arc::new(AtomicBool::new(false));
    let handler_flag = Arc::clone(&has_passed);
    let inner = service_fn(move |_: Request<Body>| {
        handler_flag.store(true, Ordering::Relaxed);
        ready(Ok::<_, Infallible>(Response::new(Body::empty())))
    });
    let mut request = Request::builder().uri(path).body(Body::empty()).unwrap();
    if let Some(peer) = peer {
        request.extensions_mut().insert(peer);
    }
    let gate = GateLayer::new(Arc::clone(daemon)).layer(inner);
    let response = gate.oneshot(request).await.unwrap();
    (code_of(&response), has_passed.load(Ordering::Relaxed))
}

// Covers cases 8, 58, 70 in docs/attacks.md.
#[tokio::test(flavor = "multi_thread")]
async fn disallowed_calls_are_rejected_and_audited() {
    let (_dir, daemon) = daemon().await;
    let path = Call::SecretsCreate.path();
    let viewer = Policy::default().bindings().next().unwrap().clone();
    let grant = PolicyChange::Grant(Binding { role: Role::Developer, ..viewer });
    daemon.manager().unwrap().act(Action::Access(grant)).await.unwrap();

    let unknown_paths = [
        "/coffer.v1.Secrets/Reveal",
        "/coffer.v1.Secrets/create",
        "/coffer.v1.Secrets/Create/",
        "//coffer.v1.Secrets/Create",
        "/coffer.v1.Secrets%2fCreate",
        "/coffer.v1.Secrets/../Secrets/Create",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/",
    ];
    let mut expected_records = Vec::new();
    for unknown_path in unknown_paths {
        assert_eq!(call(&daemon, unknown_path, Some(PEER)).await, (Code::Unimplemented, false));
        expected_records.push((1000, 77, 0, 12));
    }
    // Without peer credentials from the kernel, the caller is unknown.
    for (known_call, _, path, _) in coffer_core::access::CALLS {
        assert_eq!(call(&daemon, path, None).await, (Code::PermissionDenied, false), "{path}");
        expected_records.push((u32::MAX, 0, known_call.number(), 7));
    }
    assert_eq!(call(&daemon, path, Some(PEER)).await, (Code::Ok, true));
    expected_records.push((1000, 77, Call::SecretsCreate.number(), 0));
    // The daemon's own user counts as root, but members of the socket's group do not.
    let daemon_uid = rustix::process::geteuid().as_raw();
    for (uid, expected) in [
        (daemon_uid, (Code::Ok, true)),
        (daemon_uid.wrapping_add(1), (Code::PermissionDenied, false)),
    ] {
        let peer = Peer {
            login_user: None,
            uid,
            pid: Some(77),
            counted_as: LimitKey::User(uid),
            proof: None,
            source: None,
        };
        assert_eq!(call(&daemon, Call::BackupSave.path(), Some(peer)).await, expected);
        let outcome = if expected.1 { 0 } else { 7 };
        expected_records.push((uid, 77, Call::BackupSave.number(), outcome));
    }
    let audit = daemon.manager().unwrap().audit().clone();
    audit.flush().unwrap();
    let records = records_of(&audit);
    let mut actual: Vec<_> = records
        .iter()
        .filter(|record| record.index == 0)
        .flat_map(|record| {
            (0..record.times)
                .map(|_| (record.actor.uid, record.actor.pid, record.actor.call, record.outcome))
        })
        .collect();
    actual.sort_unstable();
    expected_records.sort_unstable();
    assert_eq!(actual, expected_records);
    daemon.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_change_finishes_and_is_audited() {
    let (_dir, daemon) = daemon().await;
    let uid = rustix::process::geteuid().as_raw();
    let changes = [
        Call::ClusterInit,
        Call::ClusterJoin,
        Call::ClusterLeave,
        Call::ClusterUnlock,
        Call::ClusterUpdate,
        Call::ClusterUnlockKey,
        Call::BackupRestore,
        Call::SecretsPurge,
        Call::NodesUpdate,
        Call::NodesReenroll,
        Call::RootsRotate,
        Call::AccessInvite,
        Call::PolicyApply,
    ];
    for call in changes.into_iter().chain([Call::NodesList, Call::SecretsCreate]) {
        // The handler waits at the barrier twice: when it starts, and before it finishes.
        let barrier = Arc::new(tokio::sync::Barrier::new(2));
        let handler_barrier = Arc::clone(&barrier);
        let inner =
            service_fn(move |_: Request<Body>| wait_on_barrier_twice(Arc::clone(&handler_barrier)));
        let request = Request::builder().uri(call.path()).extension(Peer { uid, ..PEER });
        let gate = GateLayer::new(Arc::clone(&daemon)).layer(inner);
        let client = tokio::spawn(gate.oneshot(request.body(Body::empty()).unwrap()));
        barrier.wait().await;
        client.abort();
        client.await.unwrap_err();
        let is_running = Arc::strong_count(&barrier) > 1;
        assert_eq!(is_running, changes.contains(&call), "{call:?}");
        if is_running {
            barrier.wait().await;
        }
        daemon.completions.finished().await;
    }
    let audit = daemon.manager().unwrap().audit().clone();
    audit.flush().unwrap();
    let records = records_of(&audit);
    for call in changes {
        assert!(records.iter().any(|record| record.actor.call == call.number()), "{call:?}");
    }
    daemon.shutdown().await;
}

/// A task that outlived the daemon would panic when it polled one of the main runtime's timers.
#[tokio::test(flavor = "multi_thread")]
async fn shutdown_cancels_low_priority_tasks() {
    let (_dir, daemon) = daemon().await;
    let task_daemon = Arc::clone(&daemon);
    let connection = daemon.node_runtime.spawn(async move {
        let _daemon = task_daemon;
        std::future::pending::<()>().await;
    });
    daemon.shutdown().await;
    assert!(connection.is_finished());
}

/// Returns the records of all audit logs, one log after another.
fn records_of(audit: &coffer_audit::Audit) -> Vec<Record> {
    audit.flush().unwrap();
    let filter = Filter::default();
    let span = Span { from: 0, is_backwards: false, limit: 10_000 };
    let page = |log| audit.chain(log).unwrap().page(&filter, span).unwrap().records;
    coffer_core::audit::Log::ALL.into_iter().flat_map(page).collect()
}

#[test]
fn successful_polls_have_their_own_audit_limit() {
    let id = ObjectId::from_entropy([1; _]);
    let key = LimitKey::Identity(id);
    let poll = Some(Call::ConsulStatusDescribe);
    assert_eq!(audit_key(key, poll, Code::Ok), LimitKey::Polls(id));
    assert_eq!(audit_key(key, poll, Code::PermissionDenied), key);
    assert_eq!(audit_key(key, Some(Call::ConfigsInspect), Code::Ok), key);
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_read_never_reaches_its_handler() {
    let (_dir, daemon) = daemon().await;
    let peer = Peer { uid: rustix::process::geteuid().as_raw().wrapping_add(1), ..PEER };
    for read in [Call::SecretsRead, Call::KvGet] {
        assert_eq!(
            call(&daemon, read.path(), Some(peer.clone())).await,
            (Code::PermissionDenied, false)
        );
    }
}
