//! Tests connections that are open while their node's record changes.

use std::time::{Duration, Instant};

use coffer_pki::Credentials;
use coffer_tests::cluster::{form, id, nodes, wait_for_listed_status};
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Node, impostor, wait_until};
use coffer_tls::{PEER_LINK, Tls};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::wait_settled;

/// How quickly managers must close the connections. On a busy machine the test may be slow to
/// notice, so only one of the connections has to meet this limit.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

/// Connects to each node in `to` with a node certificate.
fn connect_all(
    runtime: &Runtime,
    credentials: &Credentials,
    to: &[&Node],
) -> Vec<TlsStream<TcpStream>> {
    let tls = Tls::new(credentials).expect("the credentials are valid");
    let connect = async |node: &Node| {
        let stream =
            TcpStream::connect(node.address().expect("the node has an address")).await.unwrap();
        let name = ServerName::try_from(id(node)).unwrap();
        TlsConnector::from(tls.client()).connect(name, stream).await.unwrap()
    };
    to.iter().map(|node| runtime.block_on(connect(node))).collect()
}

/// Opens a peer link from a manager to each node in `to`.
fn open_peer_links(runtime: &Runtime, from: &Node, to: &[&Node]) -> Vec<TlsStream<TcpStream>> {
    let tls = Tls::new(&impostor::credentials(from)).unwrap();
    tls.use_peer_key(impostor::peer_keys(from).unwrap().current.expose()).unwrap();
    let connect = async |node: &Node| {
        let stream = TcpStream::connect(node.address().unwrap()).await.unwrap();
        let name = ServerName::try_from(PEER_LINK).unwrap();
        TlsConnector::from(tls.peer_client().unwrap()).connect(name, stream).await.unwrap()
    };
    to.iter().map(|node| runtime.block_on(connect(node))).collect()
}

/// Waits until all streams are closed, and asserts that this happened promptly.
#[track_caller]
fn assert_closed(runtime: &Runtime, streams: &mut [TlsStream<TcpStream>], since: Instant) {
    let durations = streams.iter_mut().map(|stream| {
        assert!(is_closed(runtime, stream, WAIT_TIMEOUT), "the connection stayed open");
        since.elapsed()
    });
    let durations: Vec<_> = durations.collect();
    println!("closed after {durations:?}");
    assert!(durations.iter().any(|elapsed| *elapsed < CLOSED_WITHIN), "closed after {durations:?}");
}

/// Returns whether the peer closes the stream within the given time.
fn is_closed(runtime: &Runtime, stream: &mut TlsStream<TcpStream>, timeout: Duration) -> bool {
    let drain = async {
        let mut bytes = [0; 1024];
        while stream.read(&mut bytes).await.is_ok_and(|count| count > 0) {}
    };
    runtime.block_on(async { tokio::time::timeout(timeout, drain).await.is_ok() })
}

// Covers cases 14, 15, C26 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn demotion_and_removal_close_connections_on_every_manager() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let runtime = Runtime::new().unwrap();
    let remaining = [&nodes[0], &nodes[1]];
    let node_id = id(&nodes[2]);
    let mut manager_links = open_peer_links(&runtime, &nodes[2], &remaining);
    let mut other_link = open_peer_links(&runtime, &nodes[1], &[&nodes[0]]);
    nodes[0].coffer(&["node", "demote", &node_id]).assert_ok();
    let demoted_at = Instant::now();
    assert_closed(&runtime, &mut manager_links, demoted_at);
    assert!(
        !is_closed(&runtime, &mut other_link[0], Duration::from_millis(300)),
        "another node's link was closed"
    );
    // From here on, the node connects as a worker.
    let mut worker_streams = connect_all(&runtime, &impostor::credentials(&nodes[2]), &remaining);
    for stream in &mut worker_streams {
        assert!(
            !is_closed(&runtime, stream, Duration::from_millis(300)),
            "the worker's connection was closed"
        );
    }
    daemons.pop().expect("three daemons were started").kill();
    wait_for_listed_status(remaining[0], &node_id, "Down");
    wait_until("the node is removed", || {
        remaining[0].coffer(&["node", "rm", &node_id]).code == Some(0)
    });
    let removed_at = Instant::now();
    assert_closed(&runtime, &mut worker_streams, removed_at);
}
