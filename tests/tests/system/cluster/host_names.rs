//! Tests managers' addresses that have a host name, or no port.

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use coffer_tests::cluster::{add_worker, has_session, nodes, status, text, token};
use coffer_tests::node::{clean_command, unique_address};
use coffer_tests::{Daemon, Node, Run, needs, wait_until};
use serde_json::json;

use crate::access::people::serving_nodes;

fn join(node: &Node, token: &str, remote: &str) -> Run {
    node.coffer(&["cluster", "join", "--token", token, remote])
}

fn ip_of(address: &str) -> &str {
    address.strip_suffix(":2377").unwrap()
}

fn connected_manager(worker: &Node) -> String {
    text(&status(worker).unwrap(), "ConnectedManager").to_string()
}

/// Returns an unused port of `localhost`, as `IP:PORT` and as `NAME:PORT`.
fn localhost_addresses() -> (String, String) {
    let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    (addr.to_string(), format!("localhost:{}", addr.port()))
}

/// Returns a daemon's command, changed so that it sees this file as `/etc/hosts`.
fn with_hosts_file(daemon: &Command, hosts: &Path) -> Command {
    let mut command = clean_command(Path::new("unshare"));
    command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#]);
    command.arg(hosts).arg(daemon.get_program()).args(daemon.get_args());
    // Without this, glibc may return only the first line that has a name.
    command.env("RESOLV_MULTI", "on");
    command
}

#[test]
fn join_accepts_a_name_and_keeps_the_ip() {
    let (addr, name) = localhost_addresses();
    let manager = Node::for_test().listening_at(&addr);
    let worker = Node::for_test();
    let _daemons = [manager.start_cluster(), worker.start()];

    join(&worker, &token(&manager, "worker"), &name).assert_ok();
    assert_eq!(connected_manager(&worker), addr);
}

#[test]
fn join_accepts_an_address_without_a_port() {
    let [manager, worker] = nodes::<2>();
    let _daemons = [manager.start_cluster(), worker.start()];
    let token = token(&manager, "worker");

    // Port 1 is unused, and a mistaken argument is not repeated.
    let run = join(&worker, &token, "localhost:1");
    assert!(run.stderr.contains("cannot reach a manager at localhost:1 ("), "{run:?}");
    let run = join(&worker, &token, &token);
    assert!(run.stderr.contains("expected a host name or an IP address"), "{run:?}");
    assert!(!run.stderr.contains(&token), "{run:?}");

    join(&worker, &token, ip_of(manager.address().unwrap())).assert_ok();
}

#[test]
fn docker_join_accepts_a_name() {
    let (addr, name) = localhost_addresses();
    let manager = Node::for_test().listening_at(&addr);
    let worker = Node::for_test();
    let _daemons = [manager.start_cluster(), worker.start()];

    let body = json!({ "RemoteAddrs": [name], "JoinToken": token(&manager, "worker") }).to_string();
    let mut socket = UnixStream::connect(worker.socket()).unwrap();
    write!(socket, "POST /swarm/join HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let response = std::io::read_to_string(socket).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
}

#[test]
fn worker_finds_a_moved_manager_by_name() {
    let [manager, worker] = nodes::<2>();
    let daemons = [manager.start_cluster(), worker.start()];
    add_worker(&worker, &manager);
    daemons.into_iter().for_each(Daemon::kill);

    // The advertised address takes its port from the listen address.
    let (addr, name) = localhost_addresses();
    let manager = manager.listening_at(&addr).behind_proxy("127.0.0.1");
    let _manager = manager.start();
    let mut command = worker.cofferd();
    command.args(["--manager-addr", &name]);
    let _worker = Daemon::start(&worker, command);
    wait_until("the worker has a session", || has_session(&worker));
    assert_eq!(connected_manager(&worker), addr);
}

#[test]
fn login_line_gets_the_api_port_by_default() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let default_line = node.coffer(&["access", "login-line"]).assert_ok();
    let (_, port_and_root) = default_line.trim().rsplit_once(':').unwrap();

    for (requested, host) in [("vault.example", "vault.example"), ("fd00::1", "[fd00::1]")] {
        let line = node.coffer(&["access", "login-line", "--addr", requested]).assert_ok();
        assert!(line.contains(&format!("coffer://{host}:{port_and_root}")), "{line}");
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn join_tries_every_address_of_a_name() {
    needs::root();
    needs::programs(&["unshare", "mount"]);
    let [manager, other_cluster, new] = nodes::<3>();
    let hosts = new.scratch().file("hosts", b"");
    let _daemons = [
        manager.start_cluster(),
        other_cluster.start_cluster(),
        Daemon::start(&new, with_hosts_file(&new.cofferd(), &hosts)),
    ];
    let token = token(&manager, "manager");

    let run = join(&new, &token, "managers.invalid");
    assert!(run.stderr.contains("cannot resolve the host name managers.invalid"), "{run:?}");

    // One address refuses the connection, one never responds, and one has another root CA.
    let [closed, silent] = [unique_address(), unique_address()];
    let _silent = TcpListener::bind(&silent).unwrap();
    let addrs = [&closed, &silent, other_cluster.address().unwrap(), manager.address().unwrap()];
    fs::write(&hosts, addrs.map(|addr| format!("{} managers.invalid\n", ip_of(addr))).concat())
        .unwrap();
    let output = join(&new, &token, "managers.invalid").assert_ok_trimmed();
    assert_eq!(output, "This node joined a cluster as a manager.");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn manager_addr_is_resolved_once_dns_returns() {
    needs::root();
    needs::programs(&["unshare", "mount"]);
    let [manager, worker] = nodes::<2>();
    let daemons = [manager.start_cluster(), worker.start()];
    add_worker(&worker, &manager);
    daemons.into_iter().for_each(Daemon::kill);
    let new_addr = unique_address();
    let _manager = Daemon::start(&manager, manager.cofferd_moved_to(&new_addr));

    let hosts = worker.scratch().file("hosts", b"");
    let mut command = with_hosts_file(&worker.cofferd(), &hosts);
    command.args(["--manager-addr", "manager.invalid"]);
    let daemon = Daemon::start(&worker, command);
    wait_until("the failure is logged", || daemon.log().contains("cannot resolve the host name"));

    fs::write(&hosts, format!("{} manager.invalid\n", ip_of(&new_addr))).unwrap();
    wait_until("the worker has a session", || has_session(&worker));
}
