//! Requests of HTTP/1 that no Docker client makes.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use coffer_tests::wait::PATIENCE;
use coffer_tests::{Node, wait_until};

use super::{goes_on, kib};

/// What comes back before the daemon hangs up, or is silent because it waits for more.
fn told(node: &Node, request: &[u8]) -> String {
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    // It may have hung up before all was said.
    connection.write_all(request).ok();
    connection.shutdown(std::net::Shutdown::Write).ok();
    let mut answer = Vec::new();
    connection.read_to_end(&mut answer).ok();
    String::from_utf8_lossy(&answer).into_owned()
}

fn post(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

#[test]
fn a_client_that_is_gone_leaves_its_place() {
    if !crate::can_inspect_daemons() {
        return;
    }
    let Some(node) = Node::for_test() else { return };
    let daemon = node.start_cluster();
    let open = || std::fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap().count();
    let before = open();
    // Nothing is ever written of these: there are no such events. One byte more is never read.
    let follow =
        b"GET /events?filters=%7B%22type%22%3A%5B%22image%22%5D%7D HTTP/1.1\r\nHost: x\r\n\r\n!";
    let mut connections = Vec::new();
    for _ in 0..20 {
        let mut connection = UnixStream::connect(node.socket()).unwrap();
        connection.write_all(follow).unwrap();
        assert_eq!(connection.read(&mut [0; 12]).unwrap(), 12, "it is answered");
        connections.push(connection);
    }
    assert!(open() >= before + 20);
    drop(connections);
    wait_until("their places are free", || open() <= before + 2);
    daemon.end();
}

// Case 52.
#[test]
fn requests_of_http_1_are_refused_clearly_whatever_they_are() {
    let Some(node) = Node::for_test() else { return };
    let daemon = node.start_cluster();
    let before = kib(&daemon, "VmHWM");
    let create = "/v1.51/secrets/create";
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").into_bytes();
    let smuggled = b"POST /secrets/create HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\
        Transfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /secrets HTTP/1.1\r\nHost: x\r\n\r\n";
    for (what, request, status) in [
        ("no such path", get("/v1.51/nothing"), "404"),
        ("a climbing path", get("/v1.51/secrets/../nodes"), "404"),
        ("a version from the future", get("/v1.999/secrets"), "400"),
        ("a version of old", get("/v1.12/secrets"), "400"),
        ("a path that is no text", get("/secrets/%ff%fe"), "400"),
        ("filters that are none", get("/secrets?filters=%5B1"), "400"),
        ("a method of its own", b"BREW /secrets HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), "404"),
        ("headers without end", [&b"GET / HTTP/1.1\r\nX: "[..], &[b'a'; 200_000]].concat(), "431"),
        ("no JSON", post(create, "", b"{\"Name\":"), "400"),
        ("two values", post(create, "", b"{} {}"), "400"),
        ("another type", post(create, "Content-Type: text/plain\r\n", b"{}"), "400"),
        ("wrong types", post(create, "", br#"{"Name":{"x":1},"Labels":[]}"#), "400"),
        ("a list", post(create, "", b"[]"), "400"),
        ("deep nesting", post(create, "", &b"[".repeat(1 << 20)), "400"),
        ("no text", post(create, "", b"{\"Name\":\"\xff\xfe\"}"), "400"),
        ("a value that is no base64", post(create, "", br#"{"Name":"x","Data":"%%"}"#), "400"),
        (
            "a million values",
            post(create, "", &[&b"["[..], &b"0,".repeat(1 << 20)].concat()),
            "400",
        ),
        ("5 MiB", post(create, "", &vec![b' '; 5 << 20]), "413"),
        ("an engine's business", get("/containers/json"), "501"),
    ] {
        let answer = told(&node, &request);
        let line = answer.lines().next().unwrap_or_default().to_owned();
        assert_eq!(line.split(' ').nth(1), Some(status), "{what}: {answer:.300}");
    }
    // One length or the other: never a second request within the first.
    let answer = told(&node, smuggled);
    assert!(answer.matches("HTTP/1.1").count() <= 2 && !answer.contains("200 OK"), "{answer}");
    let taken = kib(&daemon, "VmHWM") - before;
    assert!(taken < 64 << 10, "{taken} KiB");
    goes_on(&node, &daemon, "after");
    daemon.end();
}
