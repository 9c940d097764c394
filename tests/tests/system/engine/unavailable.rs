//! Tests container nodes whose Docker Engine is unavailable.

use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::thread;

use coffer_tests::{Node, cluster, needs, wait_until};

const NOT_RESPONDING: &str = "(Docker not responding)";

/// Starts a fake engine that answers pings and fails all other requests, until the test process
/// exits.
fn serve(socket: &Path) {
    let listener = UnixListener::bind(socket).unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The request line is short enough to arrive in one read.
            let mut request = [0; 4096];
            let Ok(length @ 1..) = stream.read(&mut request) else { continue };
            let is_ping = request[..length].starts_with(b"GET /_ping ");
            let status = if is_ping { "200 OK" } else { "500 Internal Server Error" };
            let response =
                format!("HTTP/1.1 {status}\r\nContent-Length: 2\r\nConnection: close\r\n\r\nOK");
            stream.write_all(response.as_bytes()).ok();
        }
    });
}

fn with_engine(node: Node) -> Node {
    let host = format!("unix://{}", node.scratch().path("docker.sock").display());
    let environment = [("COFFERD_RUNNER", "docker".to_owned()), ("COFFERD_DOCKER_HOST", host)];
    node.with_environment(environment.map(|(name, value)| (name.to_owned(), value)).into())
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn node_with_unreachable_engine_is_reported_and_not_scheduled() {
    needs::root();
    let nodes = cluster::nodes::<2>();
    let [manager, worker] = nodes.map(with_engine);
    let daemon = manager.start_cluster();
    let worker_daemon = worker.start();
    cluster::join(&worker, &manager, &cluster::token(&manager, "worker")).assert_ok();
    let count_unresponsive = || {
        let versions = manager.coffer(&["node", "ls", "--format", "{{.EngineVersion}}"]).stdout;
        versions.matches(NOT_RESPONDING).count()
    };
    wait_until("both nodes report the unreachable engine", || count_unresponsive() == 2);
    let status = manager.coffer(&["status"]);
    assert_eq!(status.code, Some(2), "{status:?}");
    assert!(status.stdout.contains("the Docker Engine is not responding on "), "{status:?}");
    // The nodes share a hostname, so they are identified by ID.
    let names = [&manager, &worker].map(|node| format!("{} (", cluster::id(node)));
    assert!(names.iter().all(|name| status.stdout.contains(name)), "{status:?}");
    let output = manager.coffer(&["node", "inspect", "self"]).assert_ok();
    assert!(output.contains("the Docker Engine has not responded since 20"), "{output}");
    manager
        .coffer(&["service", "create", "-d", "--mode", "global", "--name", "web", "x/y"])
        .assert_ok();
    // Plain commands still run on these nodes.
    let command = ["service", "create", "-d", "--mode", "global", "--name", "command", "--"];
    manager.coffer(&[&command[..], &["sleep", "1000"]].concat()).assert_ok();
    let services =
        || manager.coffer(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]).assert_ok();
    wait_until("the command runs on both", || services().contains("command 2/2"));
    assert!(services().contains("web 0/2"), "{}", services());
    let tasks = || manager.coffer(&["service", "ps", "-q", "web"]).stdout;
    assert_eq!(tasks(), "", "no task should be created only to be rejected");
    // Scheduling resumes automatically once the engine responds.
    serve(&worker.scratch().path("docker.sock"));
    wait_until("the worker gets a task", || !tasks().is_empty());
    assert_eq!(count_unresponsive(), 1);
    worker_daemon.stop();
    daemon.stop();
}
