//! Tests connections that stay silent, speak another protocol, or never finish a request.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{add_worker, nodes};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::http2::{PREFACE, flood_with_data, frame};
use coffer_tests::stranger::raise_descriptor_limit;
use coffer_tests::{Node, Operator, Wire, needs, wait_for, wait_until};

use super::{assert_still_serving, proc_status_kib};

/// A number of connections that exceeds the daemon's limit.
const TOO_MANY: usize = 1_100;
/// The environment variable that overrides the connection count.
const STORM_VARIABLE: &str = "COFFER_TEST_CONNECTIONS";

/// A function that generates the next frames of a flood, given the number already sent.
type Frames = Box<dyn Fn(u32) -> Vec<u8>>;

/// Reads from a connection until the daemon closes it.
fn read_until_closed(mut connection: UnixStream) -> Vec<u8> {
    connection.set_read_timeout(Some(coffer_tests::wait::WAIT_TIMEOUT)).unwrap();
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        match connection.read(&mut buffer) {
            Ok(0) => return received,
            Ok(count) => received.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("the daemon did not close the connection")
            }
            Err(_) => return received,
        }
    }
}

// Covers case 52 in docs/attacks.md.
#[test]
fn invalid_http2_closes_the_connection() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let mut rng = SeededRng::new(SeededRng::seed());
    let settings = frame(4, 0, 0, &[]);
    let noise: Vec<u8> = (0..1000).map(|_| u8::try_from(rng.below(256)).unwrap()).collect();
    let huge_frame = [PREFACE, &settings, &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]].concat();
    for (case, bytes) in [
        ("HTTP/1", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("noise", noise.clone()),
        ("noise after the preface", [PREFACE, &noise].concat()),
        ("a frame of 16 MiB", huge_frame),
        ("data without a call", [PREFACE, &settings, &frame(0, 0, 1, b"data")].concat()),
        ("settings of odd length", [PREFACE, &frame(4, 0, 0, b"odd")].concat()),
        ("a window that overflows", {
            let window = frame(8, 0, 0, &0x7fff_ffff_u32.to_be_bytes());
            [PREFACE, &settings, &window, &window].concat()
        }),
        (
            "headers that cannot be decompressed",
            [PREFACE, &settings, &frame(1, 5, 1, &[0xff; 64])].concat(),
        ),
    ] {
        let mut connection = UnixStream::connect(node.socket()).unwrap();
        // The daemon may hang up before everything is sent.
        connection.write_all(&bytes).ok();
        connection.shutdown(std::net::Shutdown::Write).ok();
        let received = read_until_closed(connection);
        assert!(received.len() < 10_000, "{case}: {} bytes", received.len());
    }
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

/// Sends endless headers, and calls that are reset as soon as they are opened.
// Covers cases 51, 52 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn frame_floods_on_the_socket_use_little_memory() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = proc_status_kib(&daemon, "VmHWM");
    let settings = frame(4, 0, 0, &[]);
    // The indexed header ":method: POST", and a never-indexed header with a 100-byte value.
    let header = [&[0x10, 1, b'x', 100][..], &[b'y'; 100]].concat();
    let start = frame(1, 0, 1, &[0x83]);
    let continuation = frame(9, 0, 1, &header.repeat(100));
    let floods: [(&str, Vec<u8>, Frames); 3] = [
        ("continuations", start, Box::new(move |_| continuation.clone())),
        (
            "resets",
            vec![],
            Box::new(|count| {
                let stream = count * 2 + 1;
                let headers = frame(1, 4, stream, &[0x83, 0x86, 0x84]);
                [headers, frame(3, 0, stream, &8_u32.to_be_bytes())].concat()
            }),
        ),
        ("pings", vec![], Box::new(|_| frame(6, 0, 0, &[7; 8]))),
    ];
    for (case, first_frame, next_frames) in floods {
        let mut connection = UnixStream::connect(node.socket()).unwrap();
        connection.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
        connection.write_all(&[PREFACE, &settings, &first_frame].concat()).unwrap();
        let accepted =
            (0..100_000).take_while(|count| connection.write_all(&next_frames(*count)).is_ok());
        println!("{case}: {} accepted", accepted.count());
    }
    let growth_kib = proc_status_kib(&daemon, "VmHWM") - before;
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB");
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

// Covers cases 22, 50, 52 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn idle_connections_are_evicted_for_active_clients() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = proc_status_kib(&daemon, "VmRSS");
    raise_descriptor_limit(4_096);
    let mut idle_connections = Vec::new();
    let mut slow_connection = None;
    let count_override =
        std::env::var(STORM_VARIABLE).ok().map(|count| count.parse::<usize>().unwrap());
    for count in 0..count_override.unwrap_or(TOO_MANY) {
        let connection = wait_for("room in the backlog", || connect_nonblocking(&node).ok());
        match count % 3 {
            1 => (&connection).write_all(&PREFACE[..10]).unwrap(),
            2 => (&connection).write_all(b"GET /info HTTP/1.1\r\nHost: x\r\n").unwrap(),
            _ => {}
        }
        if idle_connections.len() > 4 * TOO_MANY {
            // Drop the oldest connections, which the daemon has already closed.
            idle_connections.drain(..TOO_MANY);
        }
        if count == 0 {
            slow_connection = connection.try_clone().ok();
        }
        idle_connections.push(connection);
    }
    println!("{} silent connections", idle_connections.len());
    let mut slow_connection = slow_connection.expect("at least one connection was opened");
    let mut bytes = PREFACE.iter();
    // A connection that trickles single bytes gets no more time than the others.
    wait_until("the first connection is closed", || {
        let is_closed =
            bytes.next().is_some_and(|byte| slow_connection.write_all(&[*byte]).is_err());
        std::thread::sleep(Duration::from_millis(400));
        is_closed
    });
    assert_still_serving(&node, &daemon, "after");
    let growth_kib = proc_status_kib(&daemon, "VmRSS").saturating_sub(before);
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB");
    drop(idle_connections);
    daemon.stop();
}

/// On an overloaded host, a client may not be scheduled for seconds after it connects.
#[test]
#[ignore = "slow: run .ci/run"]
fn local_client_may_stall_before_its_first_request() {
    let node = Node::for_test();
    let daemon = node.start();
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    connection.set_read_timeout(Some(Duration::from_secs(8))).unwrap();
    connection.read(&mut [0]).expect_err("the connection stays open");
    connection.write_all(b"GET /_ping HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    assert!(read_until_closed(connection).starts_with(b"HTTP/1.1 200"));
    daemon.stop();
}

/// The user sends the HTTP/2 preface or one complete request and then goes idle, or sends huge
/// messages that never finish.
// Covers cases 50, 52 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn authorized_user_cannot_exhaust_memory_or_connection_slots() {
    needs::root();
    let node = Node::for_test();
    raise_descriptor_limit(4_096);
    let daemon = node.start_cluster();
    let operator = Operator::new(&node).with_roles();
    let before = proc_status_kib(&daemon, "VmRSS");
    let greetings = [
        [PREFACE, &frame(4, 0, 0, &[])].concat(),
        b"GET /_ping HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
    ];
    for greeting in &greetings {
        let idle_connections = operator.run_as(|node| {
            let connect = |_| {
                let mut connection = UnixStream::connect(node.socket()).unwrap();
                // Ignore errors. The daemon evicts the oldest connection of the user who has the
                // most, which may be this one.
                connection.write_all(greeting).ok();
                connection
            };
            (0..TOO_MANY).map(connect).collect::<Vec<_>>()
        });
        let start = Instant::now();
        node.coffer(&["secret", "ls"]).assert_ok();
        println!("root was answered after {:?}", start.elapsed());
        operator.coffer(&["secret", "ls"]).assert_ok();
        drop(idle_connections);
    }
    let accepted_bytes = operator.run_as(|node| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let stream = tokio::net::UnixStream::connect(node.socket()).await.unwrap();
            let flood = flood_with_data(stream, "/coffer.v1.Secrets/List", 60, 4 << 20, 240 << 20);
            tokio::time::timeout(Duration::from_secs(5), flood).await
        })
    });
    let growth_kib = proc_status_kib(&daemon, "VmHWM").saturating_sub(before);
    println!("{accepted_bytes:?} bytes accepted, memory grew by {growth_kib} KiB");
    assert!(growth_kib < 128 << 10, "{growth_kib} KiB");
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

#[test]
fn ping_reports_the_node_state_without_an_api_call() {
    let [manager, worker] = nodes();
    let daemon = manager.start();
    let _worker = worker.start();
    assert_eq!(ping(&manager), "inactive");
    manager.coffer(&["cluster", "init", "--autolock"]).assert_success();
    add_worker(&worker, &manager);
    assert_eq!(ping(&worker), "active/worker");

    // The CLI may make status calls of its own, so look only for this process.
    assert_eq!(ping(&manager), "active/manager");
    Wire::of(&manager).call("/coffer.v1.Secrets/List", Vec::new()).unwrap();
    let mut calls = Vec::new();
    wait_until("the call after the ping is in the audit log", || {
        calls = calls_by_this_process(&manager);
        calls.iter().any(|call| call.contains("List"))
    });
    assert_eq!(calls.len(), 1, "{calls:?}");

    daemon.stop();
    let _daemon = manager.start();
    assert_eq!(ping(&manager), "locked");
}

/// Returns the `Swarm` header of a ping's response.
fn ping(node: &Node) -> String {
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    connection.write_all(b"GET /_ping HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    let state = response.lines().find_map(|line| line.strip_prefix("swarm: "));
    state.unwrap_or(&response).to_owned()
}

fn calls_by_this_process(node: &Node) -> Vec<String> {
    let records = node.coffer(&["audit", "--format", "{{.PID}} {{.Call}}"]).assert_ok();
    let pid_prefix = format!("{} ", std::process::id());
    records.lines().filter_map(|line| line.strip_prefix(&pid_prefix)).map(str::to_owned).collect()
}

/// Connects without waiting for room in the socket's backlog.
fn connect_nonblocking(node: &Node) -> std::io::Result<UnixStream> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(node.socket())?)?;
    let stream = UnixStream::from(socket);
    stream.set_nonblocking(false)?;
    Ok(stream)
}
