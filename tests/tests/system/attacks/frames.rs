//! Malformed frames and messages sent to the node port after a valid handshake, both without a
//! certificate and with a manager's.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{CALLS, CallRule};
use coffer_core::id::NodeId;
use coffer_core::limits::PEER_MESSAGE_BYTES_MAX;
use coffer_tests::cluster::{form, join, nodes, token};
use coffer_tests::http2::{Frames, PREFACE, flood_with_data, floods, frame};
use coffer_tests::impostor::{credentials, membership};
use coffer_tests::wire::{field, varint, varint_field};
use coffer_tests::{Daemon, Impostor, Node, StolenRoot};
use coffer_tls::Tls;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::Code;

use super::listeners::proc_status_kib;
use super::{assert_serving, wait_settled};

/// The number of frames in one flood.
const FLOOD: u32 = 20_000;
/// The most memory that a manager may use for floods or maximum-size messages.
const MEMORY_KIB: u64 = 96 << 10;

async fn connect_tls(node: &Node, config: Arc<ClientConfig>) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(node.address().unwrap()).await.unwrap();
    let name = ServerName::try_from("swarm-manager").unwrap();
    TlsConnector::from(config).connect(name, stream).await.unwrap()
}

/// The calls that are also sent maximum-size messages: an unauthenticated one, a manager-only one,
/// and one that carries a command.
const WITH_LARGE: [&str; 3] = [
    "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate",
    "/coffer.v1.Managers/Admit",
    "/coffer.v1.Raft/Propose",
];
/// Test messages of up to this size are sent to every RPC.
const SMALL_BYTES: usize = 64 << 10;

/// Sends a flood, and returns how many frames were accepted before the server closed the connection
/// or stopped reading.
async fn send_flood(node: &Node, config: Arc<ClientConfig>, first: &[u8], next: &Frames) -> u32 {
    let mut stream = connect_tls(node, config).await;
    stream.write_all(&[PREFACE, &frame(4, 0, 0, &[]), first].concat()).await.unwrap();
    for count in 0..FLOOD {
        let frames = next(count);
        let result = timeout(Duration::from_secs(2), stream.write_all(&frames)).await;
        if !result.is_ok_and(|written| written.is_ok()) {
            return count;
        }
    }
    FLOOD
}

// Covers case 51 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn frame_floods_use_little_memory_and_block_no_one() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let credentials = credentials(&nodes[2]);
    let configs = [
        coffer_tls::joining_client_config(&credentials.roots).expect("the root CA is valid"),
        Tls::new(&credentials).expect("the credentials are valid").client(),
    ];
    let before = proc_status_kib(&daemons[0], "VmHWM");
    for (attacker, config) in ["an unauthenticated client", "a manager"].into_iter().zip(configs) {
        for (label, first, next) in floods() {
            let flood = send_flood(&nodes[0], Arc::clone(&config), &first, &next);
            let accepted = runtime.block_on(flood);
            println!("{label} from {attacker}: {accepted} accepted");
        }
        // A client that never opens its flow-control window must stall only its own responses.
        let stalled = runtime.block_on(async {
            let mut stream = connect_tls(&nodes[0], Arc::clone(&config)).await;
            let zero_window = frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]);
            let calls =
                (0..1_000).flat_map(|count| frame(1, 5, count * 2 + 1, &[0x83, 0x86, 0x84]));
            let calls: Vec<u8> = calls.collect();
            let bytes = [PREFACE, &zero_window, &calls].concat();
            timeout(Duration::from_secs(2), stream.write_all(&bytes)).await.ok();
            stream
        });
        assert_serving(&nodes.each_ref(), &mut daemons.iter_mut().collect::<Vec<_>>(), "during");
        drop(stalled);
    }
    let growth_kib = proc_status_kib(&daemons[0], "VmHWM").saturating_sub(before);
    println!("peak memory growth: {growth_kib} KiB");
    assert!(growth_kib < MEMORY_KIB, "{growth_kib} KiB");
    assert_serving(&nodes.each_ref(), &mut daemons.iter_mut().collect::<Vec<_>>(), "after");
    assert_no_panics(&daemons);
}

fn assert_no_panics(daemons: &[Daemon]) {
    for daemon in daemons {
        assert!(!daemon.log().contains("panicked"), "{}", daemon.log());
    }
}

/// A call that waits indefinitely for events if its request is valid.
const LISTEN_SUBSCRIPTIONS: &str = "/docker.swarmkit.v1.LogBroker/ListenSubscriptions";
/// A call that responds to a valid request immediately, and then stays open.
const SESSION: &str = "/docker.swarmkit.v1.Dispatcher/Session";

/// Every call on the node port must finish in time regardless of the message, and undecodable
/// messages must be rejected.
// Covers case 52 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn malformed_node_port_messages_are_rejected_in_bounded_memory() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let impostor = Impostor::from_node(&nodes[2]);
    let before = proc_status_kib(&daemons[0], "VmHWM");
    let start = varint(1000 << 3 | 3);
    let end = varint(1000 << 3 | 4);
    let nested_groups = |depth| [start.repeat(depth), end.repeat(depth)].concat();
    let invalid_utf8: &[u8] = &[b'a', 0xff, 0xfe, 0xc0, 0x80];
    let text = [1, 2, 3].map(|tag| field(tag, invalid_utf8)).concat();
    let messages = [
        ("deep", true, nested_groups(10_000)),
        ("deeper", true, nested_groups(PEER_MESSAGE_BYTES_MAX / start.len() / 2 - 1)),
        ("invalid UTF-8", false, text),
        ("many fields", false, field(3, b"").repeat(30_000)),
        ("a million fields", false, field(3, b"").repeat(1 << 20)),
        ("a million numbers", false, varint_field(99, 1).repeat(1 << 20)),
        ("noise", true, vec![0xff; 4096]),
        ("too long", true, vec![0x78; PEER_MESSAGE_BYTES_MAX + 1]),
    ];
    let is_for_nodes =
        |rule: &CallRule| matches!(rule, CallRule::Managers | CallRule::Nodes | CallRule::AnyPeer);
    for (_, _, path, _) in CALLS.iter().filter(|(.., rule)| is_for_nodes(rule)) {
        let is_large = WITH_LARGE.contains(path);
        let is_within_limit = |message: &[u8]| is_large || message.len() <= SMALL_BYTES;
        for (label, is_broken, message) in
            messages.iter().filter(|(.., message)| is_within_limit(message))
        {
            if *path == LISTEN_SUBSCRIPTIONS && !is_broken {
                continue;
            }
            let response = if *path == SESSION && !is_broken {
                impostor.first_response(&nodes[0], path, message.clone())
            } else {
                impostor.send(&nodes[0], path, vec![message.clone()])
            };
            // Unknown fields are ignored, so a message that decodes may be accepted.
            let code = response.map_or_else(|status| status.code(), |_| Code::Ok);
            assert_ne!(code, Code::DeadlineExceeded, "{path}, {label}");
            assert!(!is_broken || code != Code::Ok, "{path}, {label}");
        }
    }
    let growth_kib = proc_status_kib(&daemons[0], "VmHWM").saturating_sub(before);
    println!("peak memory growth: {growth_kib} KiB");
    assert!(growth_kib < MEMORY_KIB, "{growth_kib} KiB");
    assert_serving(&nodes.each_ref(), &mut daemons.iter_mut().collect::<Vec<_>>(), "after");
    assert_no_panics(&daemons);
}

/// The label of the attacker whose certificate expires after it connects but before it sends data.
const EXPIRED: &str = "the root CA key, with an expired certificate";
const EXPIRES_AFTER: Duration = Duration::from_secs(4);

/// Sends unfinished 16 MiB messages on as many calls as one connection allows.
// Covers cases 52, C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn worker_or_stolen_root_key_cannot_exhaust_manager_memory() {
    let nodes = nodes::<2>();
    let [manager, worker] = &nodes;
    let daemon = manager.start_cluster();
    let _worker_daemon = worker.start();
    join(worker, manager, &token(manager, "worker")).assert_ok();
    let membership = membership(manager);
    let unknown_node = NodeId::from_entropy([9; 17]);
    let stolen = StolenRoot::install(manager);
    let cluster = membership.cluster.as_str();
    let forged = || stolen.forge_manager(cluster, unknown_node.as_str());
    let short_lived =
        || stolen.forge_expiring_manager(cluster, unknown_node.as_str(), EXPIRES_AFTER.as_secs());
    let worker_credentials = || credentials(worker);
    let admit_path = "/coffer.v1.Managers/Admit";
    let issue_path = "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate";
    let status_path = "/docker.swarmkit.v1.Dispatcher/UpdateTaskStatus";
    let attacks: [(_, &dyn Fn() -> _, _, _, _); 3] = [
        ("the root CA key", &forged, admit_path, 16 << 20, 32 << 10),
        (EXPIRED, &short_lived, issue_path, 16 << 20, 32 << 10),
        ("a worker", &worker_credentials, status_path, 4 << 20, MEMORY_KIB),
    ];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (attacker, create_credentials, path, length, max_kib) in attacks {
        let before = proc_status_kib(&daemon, "VmRSS");
        let config = Tls::new(&create_credentials()).expect("the credentials are valid").client();
        let accepted = runtime.block_on(async {
            let stream = connect_tls(manager, config).await;
            if attacker == EXPIRED {
                tokio::time::sleep(2 * EXPIRES_AFTER).await;
            }
            timeout(Duration::from_secs(5), flood_with_data(stream, path, 150, length, 600 << 20))
                .await
        });
        let growth_kib = proc_status_kib(&daemon, "VmHWM").saturating_sub(before);
        println!("{attacker}: {accepted:?} bytes accepted, memory grew by {growth_kib} KiB");
        assert!(growth_kib < max_kib, "{attacker}: {growth_kib} KiB");
    }
    manager.create_secret("after", b"value");
    assert_no_panics(&[daemon]);
}
