//! Overload tests for the node port and the socket.

use std::fs;
use std::io::Write;
use std::net::{SocketAddrV4, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;

use coffer_tests::cluster::{form, join, nodes, token};
use coffer_tests::stranger::raise_descriptor_limit;
use coffer_tests::{Daemon, Node, needs, wait_until};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};

use super::{assert_serving, wait_settled};

/// The default number of connections. It is several times a manager's limit on concurrent
/// handshakes.
const STORM: usize = 800;
/// The environment variable that overrides the connection count, for example with 10,000.
const STORM_VARIABLE: &str = "COFFER_TEST_CONNECTIONS";
/// The daemon's file descriptor limit, far below its number of connection slots.
const DESCRIPTORS: usize = 96;

/// Returns a field of `/proc/PID/status`, in KiB.
pub(crate) fn proc_status_kib(daemon: &Daemon, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid()))
        .expect("the daemon is running");
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        .expect("the field is present")
}

/// Returns the number of connections to open, and raises the descriptor limit for the test and its
/// daemons to match.
fn prepare_flood_size() -> usize {
    let Some(count) = std::env::var(STORM_VARIABLE).ok() else { return STORM };
    let count: usize = count.parse().expect("a number of connections");
    raise_descriptor_limit(u64::try_from(count).expect("the count fits in u64") + 1_000);
    count
}

/// Starts a connection without blocking. It may wait in the port's backlog until a slot is free.
fn connect_nonblocking(address: SocketAddrV4) -> TcpStream {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None);
    let socket = socket.expect("a file descriptor is available");
    match connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => TcpStream::from(socket),
        Err(error) => panic!("{error}"),
    }
}

/// Opens connections that send either nothing or only part of a TLS hello.
// Covers cases 22, 50 in docs/attacks.md.
#[test]
fn half_open_connections_exhaust_neither_memory_nor_slots() {
    let nodes = nodes::<4>();
    let connections = prepare_flood_size();
    let mut daemons = form(&nodes[..3]);
    wait_settled(&nodes[..3]);
    let address =
        nodes[0].address().expect("the node has an address").parse().expect("the address is valid");
    let before = proc_status_kib(&daemons[0], "VmRSS");
    let streams: Vec<_> = (0..connections).map(|_| connect_nonblocking(address)).collect();
    for (index, stream) in streams.iter().enumerate() {
        if index % 2 == 1 {
            // Send a truncated handshake record. Connections that are still in the backlog never
            // send it.
            (&*stream).write_all(&[0x16, 3, 1, 2, 0, 1, 0]).ok();
        }
    }
    println!("{} half-open connections", streams.len());
    let growth_kib = proc_status_kib(&daemons[0], "VmRSS").saturating_sub(before);
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB");
    // Connected managers are unaffected, and a new one can join.
    let managers = [&nodes[0], &nodes[1], &nodes[2]];
    assert_serving(&managers, &mut daemons.iter_mut().collect::<Vec<_>>(), "during");
    let _fourth = nodes[3].start();
    let token = token(&nodes[0], "manager");
    wait_until("a fourth manager joins", || join(&nodes[3], &nodes[0], &token).code == Some(0));
    drop(streams);
    assert_serving(&managers, &mut daemons.iter_mut().collect::<Vec<_>>(), "after");
}

/// A daemon with no free file descriptors cannot accept connections, but must recover when some are
/// released.
// Covers case 53 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn daemon_recovers_from_descriptor_exhaustion() {
    needs::root();
    let node = Node::for_test();
    let plain = node.cofferd();
    let mut limited = Command::new("prlimit");
    limited.arg(format!("--nofile={DESCRIPTORS}:{DESCRIPTORS}")).arg(plain.get_program());
    limited.args(plain.get_args());
    for (name, value) in plain.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    let daemon = Daemon::start(&node, limited);
    node.coffer(&["cluster", "init"]).assert_ok();
    let open_descriptors =
        || fs::read_dir(format!("/proc/{}/fd", daemon.pid())).map_or(0, Iterator::count);
    let mut connections = Vec::new();
    wait_until("there are no descriptors left", || {
        connections.extend(UnixStream::connect(node.socket()));
        open_descriptors() >= DESCRIPTORS
    });
    // Keep connecting. The last connection may have taken the final descriptor, in which case only
    // the next accept fails.
    wait_until("the daemon logs the failed accept", || {
        let is_logged = daemon.log().contains("cannot accept a connection");
        if !is_logged {
            connections.extend(UnixStream::connect(node.socket()));
        }
        is_logged
    });
    drop(connections);
    wait_until("the daemon serves requests again", || {
        node.coffer(&["config", "ls"]).code == Some(0)
    });
    node.create_secret("after", b"value");
    daemon.stop();
}
