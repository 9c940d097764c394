//! Unauthenticated clients that try to exhaust the node port's connection slots, memory and time.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use coffer_core::limits::{
    HANDSHAKE_MS_MAX, HANDSHAKE_PATIENCE, STRANGER_BYTES_MAX, STRANGER_CONNECTION_TTL,
    STRANGER_HANDSHAKES_MAX, STRANGERS_MAX,
};
use coffer_tests::cluster::{form, id, join, leader, nodes, token, wait_for_listed_status};
use coffer_tests::http2::{calls, flood_with_data};
use coffer_tests::stranger::{
    ISSUE, Stranger, UNAUTHENTICATED_CALLS, node_port_addr, raise_descriptor_limit,
};
use coffer_tests::{Daemon, needs, wait_until};
use coffer_tls::first_contact_config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::ClientConnection;

use super::listeners::proc_status_kib;
use super::wait_settled;

/// The maximum growth of a manager's memory during all the attacks.
const GROWTH_KIB: u64 = 32 << 10;
/// The number of silent connections to keep open.
const HALF_OPEN: usize = 3_000;
/// The number of large calls per connection, and their total size in bytes. A manager without
/// limits would buffer all of it.
const LARGE: (usize, usize) = (16, 64 << 20);

fn descriptor_count(daemon: &Daemon) -> usize {
    fs::read_dir(format!("/proc/{}/fd", daemon.pid())).map_or(0, Iterator::count)
}

/// Returns a manager's resident memory and descriptor count, and resets its peak memory counter.
fn baseline_usage(daemon: &Daemon) -> (u64, usize) {
    fs::write(format!("/proc/{}/clear_refs", daemon.pid()), "5")
        .expect("the test owns the process");
    (proc_status_kib(daemon, "VmRSS"), descriptor_count(daemon))
}

/// Opens three connections, each with many concurrent calls as large as a manager may send.
async fn send_large_calls(addr: SocketAddr) {
    let flood = async |number| {
        let stream = Stranger::new(number)
            .handshake(addr)
            .await
            .expect("unauthenticated clients may connect");
        flood_with_data(stream, ISSUE, LARGE.0, 16 << 20, LARGE.1).await
    };
    let accepted_bytes = tokio::join!(flood(1), flood(2), flood(3));
    println!("bytes accepted from the largest calls: {accepted_bytes:?}");
}

/// Opens more idle unauthenticated connections than there are slots, and checks that the oldest is
/// closed.
async fn open_idle_connections(addr: SocketAddr) {
    let mut idle_streams = Vec::new();
    for _ in 0..STRANGERS_MAX + 64 {
        idle_streams.push(
            Stranger::new(4).handshake(addr).await.expect("unauthenticated clients may connect"),
        );
    }
    let mut first = idle_streams.swap_remove(0);
    let result = timeout(Duration::from_secs(10), first.read_u8()).await;
    assert!(result.expect("the oldest connection is evicted").is_err());
}

/// Fills every slot and sends requests up to the unauthenticated byte limit, without reading any
/// response until the server hangs up.
async fn send_without_reading(addr: SocketAddr) {
    let requests = calls(2_000, UNAUTHENTICATED_CALLS[0]);
    assert!(requests.len() > STRANGER_BYTES_MAX);
    let mut unread_streams = Vec::new();
    for _ in 0..STRANGERS_MAX {
        let mut stream =
            Stranger::new(6).handshake(addr).await.expect("unauthenticated clients may connect");
        // The server may hang up before everything is sent.
        stream.write_all(&requests).await.ok();
        unread_streams.push(stream);
    }
    for mut stream in unread_streams {
        let result =
            timeout(2 * STRANGER_CONNECTION_TTL, stream.read_to_end(&mut Vec::new())).await;
        assert!(result.is_ok(), "the server should close the connection");
    }
}

/// Keeps thousands of silent connections open from one address, and reopens any that are closed.
async fn flood_with_connections(addr: SocketAddr) {
    let mut clients = JoinSet::new();
    for _ in 0..HALF_OPEN {
        clients.spawn(reconnect_forever(addr));
    }
    clients.join_all().await;
}

async fn reconnect_forever(addr: SocketAddr) {
    loop {
        if let Ok(mut stream) = Stranger::new(5).connect(addr).await {
            stream.read_u8().await.ok();
        }
        sleep(Duration::from_secs(2)).await;
    }
}

// Covers cases 22, 50, 52 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn unauthenticated_floods_neither_exhaust_memory_nor_block_joins() {
    needs::root();
    let nodes = nodes::<4>();
    raise_descriptor_limit(u64::try_from(2 * HALF_OPEN).unwrap());
    let mut daemons = form(&nodes[..3]);
    wait_settled(&nodes[..3]);
    let leader = leader(&[&nodes[0], &nodes[1], &nodes[2]]);
    let follower = (leader + 1) % 3;
    let targets = [leader, follower];
    let before = targets.map(|index| baseline_usage(&daemons[index]));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("the runtime starts");
    for index in targets {
        runtime.block_on(send_large_calls(node_port_addr(&nodes[index])));
        runtime.block_on(send_without_reading(node_port_addr(&nodes[index])));
        runtime.block_on(open_idle_connections(node_port_addr(&nodes[index])));
    }
    // When the leader closes a forwarded connection, the follower must close its side too.
    wait_until("the follower hangs up", || {
        descriptor_count(&daemons[follower]) < before[1].1 + 2 * STRANGERS_MAX
    });
    let storm_task = runtime.spawn(flood_with_connections(node_port_addr(&nodes[leader])));
    wait_until("the flood is under way", || descriptor_count(&daemons[leader]) > before[0].1 + 200);
    let _fourth = nodes[3].start();
    let token = token(&nodes[leader], "manager");
    let joined = join(&nodes[3], &nodes[leader], &token);
    assert_eq!(joined.code, Some(0), "the first join attempt should succeed: {joined:?}");
    let growth_kib = [0, 1].map(|index| {
        proc_status_kib(&daemons[targets[index]], "VmHWM").saturating_sub(before[index].0)
    });
    println!("leader and follower grew by {growth_kib:?} KiB");
    assert!(growth_kib.into_iter().all(|growth| growth < GROWTH_KIB), "{growth_kib:?} KiB");
    // A restarted manager can also reconnect.
    let follower_id = id(&nodes[follower]);
    daemons.remove(follower).kill();
    wait_for_listed_status(&nodes[leader], &follower_id, "Down Unreachable");
    let _restarted = nodes[follower].start();
    wait_for_listed_status(&nodes[leader], &follower_id, "Ready Reachable");
    storm_task.abort();
}

/// Begins a handshake, and never finishes it. Returns how long the manager kept the connection
/// open, or `None` if it did not answer.
async fn stall_handshake(stranger: Stranger, addr: SocketAddr, hello: Vec<u8>) -> Option<Duration> {
    let start = Instant::now();
    let mut stream = stranger.connect(addr).await.ok()?;
    stream.write_all(&hello).await.ok()?;
    stream.read_u8().await.ok()?;
    stream.read_to_end(&mut Vec::new()).await.ok();
    Some(start.elapsed())
}

// Covers case 50 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn answered_handshake_is_evicted_only_after_it_stalls() {
    let [node] = nodes::<1>();
    raise_descriptor_limit(4_096);
    let _daemon = node.start_cluster();
    let addr = node_port_addr(&node);

    let mut hello = Vec::new();
    let name = "swarm-ca".try_into().unwrap();
    let mut client = ClientConnection::new(first_contact_config().unwrap(), name).unwrap();
    client.write_tls(&mut hello).unwrap();

    // Newcomers, each with its own address, keep arriving until some have taken the slots of others.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let lifetimes = runtime.block_on(async {
        let mut handshakes = JoinSet::new();
        for number in 1..=8 * STRANGER_HANDSHAKES_MAX {
            let stranger = Stranger::new(u16::try_from(255 + number).unwrap());
            handshakes.spawn(stall_handshake(stranger, addr, hello.clone()));
            // This paces the load, and waits for nothing.
            sleep(Duration::from_millis(1)).await;
        }
        handshakes.join_all().await
    });

    let shortest = lifetimes.into_iter().flatten().min().expect("some are answered");
    assert!(shortest >= HANDSHAKE_PATIENCE, "one was cut off after {shortest:?}");
    assert!(shortest < Duration::from_millis(HANDSHAKE_MS_MAX), "none was evicted");
}
