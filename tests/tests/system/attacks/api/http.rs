//! Tests malformed and unusual HTTP/1 requests on the socket.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Node, needs, wait_until};

use super::{assert_still_serving, proc_status_kib};

/// Sends a request, and returns all that the daemon sends before it hangs up or the read times out.
fn send_request(node: &Node, request: &[u8]) -> String {
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    connection.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    // The daemon may hang up before everything is sent.
    connection.write_all(request).ok();
    connection.shutdown(std::net::Shutdown::Write).ok();
    let mut response = Vec::new();
    connection.read_to_end(&mut response).ok();
    String::from_utf8_lossy(&response).into_owned()
}

fn post(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn disconnected_client_frees_its_connection_slot() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let open_fds = || std::fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap().count();
    let before = open_fds();
    // No event matches this filter, so the daemon never writes. It also never reads the extra
    // trailing byte.
    let request =
        b"GET /events?filters=%7B%22type%22%3A%5B%22image%22%5D%7D HTTP/1.1\r\nHost: x\r\n\r\n!";
    let mut connections = Vec::new();
    for _ in 0..20 {
        let mut connection = UnixStream::connect(node.socket()).unwrap();
        connection.write_all(request).unwrap();
        assert_eq!(connection.read(&mut [0; 12]).unwrap(), 12, "the daemon should respond");
        connections.push(connection);
    }
    assert!(open_fds() >= before + 20);
    drop(connections);
    wait_until("the connections are released", || open_fds() <= before + 2);
    daemon.stop();
}

// Covers case 52 in docs/attacks.md.
#[test]
fn malformed_http1_requests_get_clear_errors() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = proc_status_kib(&daemon, "VmHWM");
    let create_path = "/v1.51/secrets/create";
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").into_bytes();
    let smuggled = b"POST /secrets/create HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\
        Transfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /secrets HTTP/1.1\r\nHost: x\r\n\r\n";
    for (case, request, status) in [
        ("no such path", get("/v1.51/nothing"), "404"),
        ("path traversal", get("/v1.51/secrets/../nodes"), "404"),
        ("API version too new", get("/v1.999/secrets"), "400"),
        ("API version too old", get("/v1.12/secrets"), "400"),
        ("invalid UTF-8 in the path", get("/secrets/%ff%fe"), "400"),
        ("invalid filters", get("/secrets?filters=%5B1"), "400"),
        ("unknown method", b"BREW /secrets HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), "404"),
        ("endless headers", [&b"GET / HTTP/1.1\r\nX: "[..], &[b'a'; 200_000]].concat(), "431"),
        ("invalid JSON", post(create_path, "", b"{\"Name\":"), "400"),
        ("two values", post(create_path, "", b"{} {}"), "400"),
        ("wrong content type", post(create_path, "Content-Type: text/plain\r\n", b"{}"), "400"),
        ("wrong types", post(create_path, "", br#"{"Name":{"x":1},"Labels":[]}"#), "400"),
        ("a list", post(create_path, "", b"[]"), "400"),
        ("deep nesting", post(create_path, "", &b"[".repeat(1 << 20)), "400"),
        ("invalid UTF-8", post(create_path, "", b"{\"Name\":\"\xff\xfe\"}"), "400"),
        ("invalid base64", post(create_path, "", br#"{"Name":"x","Data":"%%"}"#), "400"),
        (
            "a million values",
            post(create_path, "", &[&b"["[..], &b"0,".repeat(1 << 20)].concat()),
            "400",
        ),
        ("5 MiB", post(create_path, "", &vec![b' '; 5 << 20]), "413"),
        ("a Docker Engine endpoint", get("/containers/json"), "501"),
    ] {
        let response = send_request(&node, &request);
        let line = response.lines().next().unwrap_or_default().to_owned();
        assert_eq!(line.split(' ').nth(1), Some(status), "{case}: {response:.300}");
    }
    // The daemon may honor either length header, but must never serve a smuggled request.
    let response = send_request(&node, smuggled);
    assert!(
        response.matches("HTTP/1.1").count() <= 2 && !response.contains("200 OK"),
        "{response}"
    );
    let growth_kib = proc_status_kib(&daemon, "VmHWM") - before;
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB");
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}
