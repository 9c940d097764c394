//! DNS for the `consul` zone, with unmodified `dig` and HAProxy.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use coffer_tests::consul_api::{self, Client};
use coffer_tests::{Node, Run, cluster, programs, wait_until};
use serde_json::{Value, json};

const PORT: u16 = 8600;
const QUERY: &[u8] = b"id\0\0\0\x01\0\0\0\0\0\0\x04many\x07service\x06consul\0\0\x21\0\x01";

struct Dig<'a> {
    path: &'a str,
    server: SocketAddr,
}

impl<'a> Dig<'a> {
    fn at(node: &Node, path: &'a str) -> Self {
        Self { path, server: (ip(node), PORT).into() }
    }

    /// Returns the words that `dig` prints, separated by single spaces.
    fn query(&self, args: &str) -> String {
        let line = format!("-r @{} -p {} {args}", self.server.ip(), self.server.port());
        let run =
            Run::execute(Command::new("dig").env("PATH", self.path).args(line.split(' ')), b"");
        assert_eq!(run.stderr, "");
        run.stdout.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn expect(&self, args: &str, parts: &[&str]) {
        let output = self.query(args);
        assert!(parts.iter().all(|part| output.contains(part)), "expected {parts:?}: {output}");
    }
}

struct Haproxy(Child);

impl Drop for Haproxy {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn ip(node: &Node) -> Ipv4Addr {
    node.address().unwrap().split(':').next().unwrap().parse().unwrap()
}

#[track_caller]
fn coffer(node: &Node, line: &str) {
    let run = node.coffer(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(run.code, Some(0), "{run:?}");
}

/// Registers an instance with the ID `NAME-PORT`.
fn register(client: &Client, name: &str, port: u16, mut body: Value) {
    (body["Name"], body["Port"]) = (json!(name), json!(port));
    body["ID"] = json!(format!("{name}-{port}"));
    let reply = client.put("agent/service/register", body.to_string());
    assert_eq!(reply.status, 200, "{reply:?}");
}

fn with_status(status: &str) -> Value {
    json!({ "Check": { "TTL": "1h", "Status": status } })
}

#[test]
#[ignore = "needs dig: run .ci/run"]
fn dns_serves_only_its_zone_within_limits() {
    let [node] = cluster::nodes();
    let path = programs::install(node.scratch(), &["dig", "haproxy"]);
    let _daemon = node.start_cluster();
    let client = consul_api::enable(&node);
    let dig = Dig::at(&node, &path);
    assert!(TcpStream::connect(dig.server).is_err(), "DNS must be off by default");
    coffer(&node, "cluster update --dns-addr 8600");
    register(&client, "Web", 81, json!({ "Tags": ["V1.2"] }));
    register(&client, "Web", 82, with_status("warning"));
    register(&client, "Web", 83, with_status("critical"));
    register(&client, "six", 80, json!({ "Address": "2001:db8::1" }));
    (1..=40).for_each(|port| register(&client, "many", port, json!({})));
    check_records(&dig);
    check_missing_names(&dig);
    check_large_responses(&dig);
    check_haproxy(&node, &client, &dig);
    check_hostile_clients(&node, &dig);
    check_address_changes(&node, &dig);
}

fn check_records(dig: &Dig<'_>) {
    let v4_name = "7f000001.addr.dc1.consul.";
    let v6_hex = "20010db8000000000000000000000001";
    let address = format!("{v4_name} 0 IN A 127.0.0.1");
    let [first, second] = [81, 82].map(|port| format!("0 IN SRV 1 1 {port} {v4_name}"));
    dig.expect(
        "wEB.Service.consul",
        &["qr aa rd;", "ANSWER: 1,", "wEB.Service.consul. 0 IN A 127"],
    );
    dig.expect("+tcp web.service.dc1.consul SRV", &["ANSWER: 2,", &first, &second, &address]);
    dig.expect("_web._tcp.service.consul SRV", &["ANSWER: 2,", &first, &second, &address]);
    dig.expect("v1.2.web.service.consul SRV", &["ANSWER: 1,", &first]);
    dig.expect(v4_name, &[&address]);
    dig.expect("six.service.consul AAAA", &["0 IN AAAA 2001:db8::1"]);
    dig.expect("six.service.consul SRV", &[v6_hex, "0 IN AAAA 2001:db8::1"]);
    dig.expect(&format!("{v6_hex}.addr.dc1.consul AAAA"), &["0 IN AAAA 2001:db8::1"]);
    let node_query = format!("+short {}.node.consul", coffer_os::hostname());
    assert_eq!(dig.query(&node_query), dig.server.ip().to_string());
}

fn check_missing_names(dig: &Dig<'_>) {
    for (query, status) in [
        ("nothing.service.consul", "NXDOMAIN"),
        ("_web._v2.service.consul SRV", "NXDOMAIN"),
        ("web.service.dc2.consul", "NXDOMAIN"),
        ("7f.addr.dc1.consul", "NXDOMAIN"),
        ("web.service.consul AAAA", "NOERROR"),
        ("service.consul", "NOERROR"),
    ] {
        dig.expect(query, &[status, "ANSWER: 0,", " consul. 0 IN SOA ns.consul."]);
    }
    dig.expect("example.com", &["REFUSED", "qr rd;", "ANSWER: 0, AUTHORITY: 0,"]);
    dig.expect("+edns=1 +noednsnegotiation web.service.consul", &["BADVERS"]);
}

fn check_large_responses(dig: &Dig<'_>) {
    dig.expect("+noedns many.service.consul SRV", &["Truncated", "ANSWER: 40,", "(TCP)"]);
    dig.expect("+bufsize=4096 many.service.consul SRV", &["Truncated", "ANSWER: 40,", "(TCP)"]);
    let order = || dig.query("+short many.service.consul SRV");
    assert_ne!(order(), order());
}

fn check_haproxy(node: &Node, client: &Client, dig: &Dig<'_>) {
    let socket = node.scratch().path("haproxy.sock");
    let config = format!(
        "global\n maxconn 16\n stats socket {}\n\
         resolvers coffer\n nameserver one {}\n timeout resolve 100ms\n hold obsolete 100ms\n\
         backend web\n server-template web 4 _web._tcp.service.consul resolvers coffer \
         resolve-opts allow-dup-ip init-addr none\n",
        socket.display(),
        dig.server
    );

    let mut command = Command::new("haproxy");
    command.arg("-f").arg(node.scratch().file("haproxy.cfg", config.as_bytes()));
    let _haproxy = Haproxy(command.env("PATH", dig.path).stderr(Stdio::null()).spawn().unwrap());

    let active_ports = || -> Option<BTreeSet<u16>> {
        let mut stream = UnixStream::connect(&socket).ok()?;
        stream.write_all(b"show servers state web\n").ok()?;
        let text = std::io::read_to_string(stream).ok()?;
        let rows = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        // State 2 means that HAProxy sends requests to the server.
        let active = rows.filter(|row| row.get(4..6) == Some(&["127.0.0.1", "2"]));
        active.map(|row| row[18].parse().ok()).collect()
    };
    wait_until("HAProxy uses the healthy instances", || active_ports() == Some([81, 82].into()));

    for change in ["fail/service:Web-82", "pass/service:Web-83"] {
        assert_eq!(client.put(&format!("agent/check/{change}"), "").status, 200);
    }
    wait_until("HAProxy follows the checks", || active_ports() == Some([81, 83].into()));
}

fn check_hostile_clients(node: &Node, dig: &Dig<'_>) {
    let connect = || TcpStream::connect(dig.server).unwrap();
    let is_closed = |mut stream: &TcpStream| {
        stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        matches!(stream.read(&mut [0]), Ok(0))
    };
    let idle: Vec<_> = (0..65).map(|_| connect()).collect();
    wait_until("the oldest connection is evicted", || is_closed(&idle[0]));
    let mut oversized = connect();
    oversized.write_all(&[0xff; 2]).unwrap();
    wait_until("an oversized query is rejected", || is_closed(&oversized));
    assert!(!is_closed(&idle[64]));

    let flood = UdpSocket::bind("127.0.0.1:0").unwrap();
    std::thread::scope(|scope| {
        let other_clients = scope.spawn(|| {
            node.create_secret("during-flood", b"value");
            dig.expect("+tcp web.service.consul", &["ANSWER: 1,"]);
        });
        while !other_clients.is_finished() {
            flood.send_to(QUERY, dig.server).unwrap();
        }
    });
    wait_until("idle connections time out", || is_closed(&idle[64]));
}

fn check_address_changes(node: &Node, dig: &Dig<'_>) {
    let occupied = TcpListener::bind("0.0.0.0:0").unwrap();
    let wildcard = occupied.local_addr().unwrap();
    node.coffer(&["cluster", "update", "--dns-addr", &wildcard.to_string()]);
    let problem = format!("cannot listen on {wildcard}");
    wait_until("status warns", || node.coffer(&["status"]).stdout.contains(&problem));
    UdpSocket::bind(dig.server).expect("the previous port should be closed");
    drop(occupied);
    // By default the kernel would respond from 127.0.0.1, which `dig` would ignore.
    let moved_dig = Dig { server: (ip(node), wildcard.port()).into(), ..*dig };
    wait_until("the new port responds", || moved_dig.query("consul SOA").contains("ANSWER: 1,"));
    coffer(node, "cluster update --dns-addr none");
    wait_until("the port closes", || TcpStream::connect(moved_dig.server).is_err());
}

#[test]
#[ignore = "needs dig: run .ci/run"]
fn dns_lists_tasks_without_a_majority() {
    let nodes = cluster::nodes::<2>();
    let path = programs::install(nodes[0].scratch(), &["dig"]);
    let mut daemons = cluster::form(&nodes);
    coffer(&nodes[0], "cluster update --dns-addr 8600");
    let service = "--name web --mode global --label consul.port=80 -- sleep infinity";
    coffer(&nodes[0], &format!("service create -d {service}"));
    let dig = Dig::at(&nodes[1], &path);
    let lists_both = || {
        let output = dig.query("web.service.consul");
        nodes.iter().all(|node| output.contains(&format!("0 IN A {} ", ip(node))))
    };
    wait_until("the follower lists both tasks", lists_both);
    dig.expect("consul.port=80.web.service.consul", &["ANSWER: 2,"]);
    dig.expect("other.web.service.consul", &["NXDOMAIN"]);
    // The next entry carries the commit index to the disk.
    cluster::wait_for_write(&nodes[1]);
    daemons.remove(0).kill();
    assert!(lists_both());
    daemons.remove(0).kill();
    let _restarted = nodes[1].start();
    wait_until("the restarted manager lists both tasks", lists_both);
}
