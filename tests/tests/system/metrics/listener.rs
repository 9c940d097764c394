//! Tests where the metrics listener may bind, and how it handles hostile clients.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use coffer_tests::http::{exchange, http_get};
use coffer_tests::{Daemon, Node, Run};

use crate::metrics::start;

#[test]
fn non_loopback_metrics_address_is_rejected() {
    let node = Node::for_test();
    for addr in ["0.0.0.0:0", "[::]:0", "192.0.2.1:9238"] {
        let mut command = node.cofferd();
        command.args(["--metrics-addr", addr]);
        let run = Run::execute(&mut command, b"");
        assert_eq!(run.code, Some(125), "{run:?}");
        assert!(run.stderr.contains("not a loopback address"), "{run:?}");
    }
}

#[test]
fn metrics_address_in_use_is_reported() {
    let node = Node::for_test();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let mut command = node.cofferd();
    command.args(["--metrics-addr", &addr]);
    let exit = Daemon::try_start(&node, command).map(drop).unwrap_err();
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
    assert!(exit.log.contains(&format!("cannot serve metrics at {addr}")), "{exit:?}");
}

#[test]
fn malformed_or_idle_clients_do_not_block_others() {
    let node = Node::for_test();
    let (daemon, addr) = start(&node);
    for (request, expected) in [
        (b"POST /metrics HTTP/1.1\r\n\r\n".to_vec(), "HTTP/1.1 405 "),
        (b"\x16\x03\x01 hello\r\n\r\n".to_vec(), "HTTP/1.1 400 "),
        (
            [b"GET /metrics HTTP/1.1\r\nX: ", &[b'x'; 9_000][..], b"\r\n\r\n"].concat(),
            "HTTP/1.1 431 ",
        ),
    ] {
        // The response may be lost if the connection is closed with unread bytes.
        let response = exchange(&addr, &request).unwrap_or_default();
        assert!(response.is_empty() || response.starts_with(expected), "{expected}: {response}");
    }
    // Exceed the connection limit. A client that sends its request promptly must still be served.
    let mut idle_streams: Vec<_> = (0..400).map(|_| TcpStream::connect(&addr).unwrap()).collect();
    for stream in &mut idle_streams {
        // This connection may have been evicted for a newer one.
        stream.write_all(b"GET /metrics HTTP/1.1\r\n").ok();
    }
    let start = Instant::now();
    assert_eq!(http_get(&addr, "/healthz").status, 200);
    assert!(
        start.elapsed() < Duration::from_secs(9),
        "the response should not wait for idle connections to time out"
    );
    drop(idle_streams);
    assert_eq!(http_get(&addr, "/healthz").status, 200);
    daemon.stop();
}
