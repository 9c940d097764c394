//! Tests the Consul API port: configuration, tokens, rejected requests and blocking queries.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use coffer_tests::consul_api::{
    self, Client, Connection, addr, client, client_with_role, create_token_with_role,
};
use coffer_tests::stranger::raise_descriptor_limit;
use coffer_tests::{Node, cluster, wait_for, wait_until};

use crate::access::people::{as_root, assert_refused, words};

const WAITERS_MAX: usize = 2_048;

/// Starts a query that waits for the next change to the key `a`.
fn watch(client: &Client) -> Connection {
    let mut connection = client.connect().unwrap();
    let index = connection.send("GET", "kv/a", b"").unwrap().index();
    connection.start("GET", &format!("kv/a?index={index}"), b"");
    connection
}

/// Like `watch`, but returns a socket that does not block.
fn watch_on_socket(node: &Node, token: &str, index: u64) -> TcpStream {
    let mut socket = TcpStream::connect(addr(node)).unwrap();
    let request = format!("GET /v1/kv/a?index={index}&token={token} HTTP/1.1\r\nHost: a\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Returns the start of the response if it has arrived, or an empty string after a disconnect.
fn status_line(mut socket: &TcpStream) -> Option<String> {
    let mut buffer = [0; 12];
    let length = socket.read(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[test]
#[ignore = "slow: run .ci/run"]
fn consul_port_follows_its_setting() {
    let [node] = cluster::nodes();
    let daemon = node.start_cluster();
    let update =
        |address: &str| node.coffer(&words(&format!("cluster update --consul-addr {address}")));
    assert_refused(update("http://0.0.0.0:8500"), "only on loopback");
    let other_program = TcpListener::bind(addr(&node)).unwrap();
    assert_refused(update("8500"), "cannot listen");
    let has_warning =
        || cluster::status(&node).unwrap().to_string().contains("cannot serve Consul's");
    wait_until("the manager warns", has_warning);
    drop(other_program);
    wait_until("the port is bound", || !has_warning());
    assert!(as_root(&node, "cluster api").contains(&format!("https://{}", addr(&node))));

    let token = create_token_with_role(&node, "app", "reader", "consul/*");
    let tls = Client::consul_tls(&node).with_token(&token);
    assert_eq!(tls.get("agent/self").expect(200)["Config"]["Datacenter"], "dc1");
    // A failed move must not turn TLS off on the socket that stays open.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_refused(update(&format!("http://{}", listener.local_addr().unwrap())), "cannot listen");
    let plain = client(&node).with_token(&token);
    plain.get("agent/self").assert_failed(400, "requires TLS");

    as_root(&node, "cluster update --consul-addr http://8500");
    let _watcher = watch(&plain);
    daemon.stop();
    let _daemon = node.start();
    wait_for("the port opens", || plain.try_send("GET", "agent/self", b"")).expect(200);
    as_root(&node, "cluster update --consul-addr none");
    assert!(TcpStream::connect(addr(&node)).is_err());
}

#[test]
fn consul_port_needs_token_and_rejects_unsupported_features() {
    let [node] = cluster::nodes();
    let daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    let anonymous = client(&node);
    let token = admin.token().unwrap();
    let node_addr = node.address().unwrap();
    for path in ["status/leader", "kv/a", "sys/health", "kv/a?token=wrong"] {
        anonymous.get(path).assert_failed(403, "ACL not found");
    }
    let bearer = anonymous.with_header("Authorization", &format!("Bearer {token}"));
    assert_eq!(bearer.get("status/leader").expect(200), node_addr);
    assert_eq!(
        anonymous.get(&format!("status/peers?dc=dc1&token={token}")).expect(200)[0],
        node_addr
    );
    admin.get("status/leader?token=wrong").expect(403);
    anonymous.with_header("X-Vault-Token", token).get("status/leader").expect(403);
    admin.get("sys/mounts").assert_failed(404, "does not serve");

    for name in ["acquire", "release", "filter", "ns", "partition", "peer", "node-meta"] {
        admin.put(&format!("kv/a?{name}=x"), "1").assert_failed(400, name);
    }
    let paths = [("session/create", "sessions"), ("txn", "txn"), ("acl/token", "ACL")];
    for (path, name) in paths {
        admin.put(path, "{}").assert_failed(400, name);
    }
    admin.with_header("X-Consul-Namespace", "x").put("kv/a", "1").assert_failed(400, "namespace");
    admin.put("kv/a?dc=dc2", "1").assert_failed(500, "No path to datacenter");
    admin.get("kv/a?index=1&wait=5").assert_failed(400, "Invalid wait time");
    admin.get("kv/a?index=999999&wait=10ms").expect(404);
    let audit = wait_for("the refusals are audited", || {
        Some(as_root(&node, "audit --format json")).filter(|log| log.contains("Consul API: "))
    });
    assert!(!audit.contains(token) && !daemon.log().contains(token));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn blocking_queries_outlive_the_leader_but_not_their_permissions() {
    let nodes = cluster::nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let admin = consul_api::enable(&nodes[0]);
    let leader = cluster::leader(&nodes.each_ref());
    let follower = &nodes[(leader + 1) % 3];
    let other = (leader + 2) % 3;
    let admin_on = |node| client(node).with_token(admin.token().unwrap());
    let mut surviving_query = watch(&admin_on(follower));
    let mut demoted_query = watch(&admin_on(&nodes[leader]));
    for (name, change) in [
        ("ann", "access revoke ann reader consul/*"),
        ("bob", "access suspend bob"),
        ("cid", "access grant cid reader consul/* --for 1s"),
    ] {
        let mut query = watch(&client_with_role(follower, name, "reader", "consul/*"));
        as_root(follower, change);
        query.finish().unwrap().expect(403);
    }
    cluster::demote(follower, &cluster::id(&nodes[leader]));
    demoted_query.finish().unwrap().expect(503);
    cluster::wait_for_write(follower);
    admin_on(&nodes[other]).put("kv/a", "new").expect(200);
    assert_eq!(surviving_query.finish().unwrap().expect(200)[0]["Value"], "bmV3");

    daemons.remove(other).kill();
    assert_eq!(admin_on(follower).get("kv/a?stale&raw").text(), "new");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn blocking_queries_are_bounded_and_leave_room_for_writes() {
    let [node] = cluster::nodes();
    raise_descriptor_limit(8_192);
    let _daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    let token = admin.token().unwrap();
    let index = admin.get("kv/a").index();
    let mut neighbor = watch(&client_with_role(&node, "neighbor", "reader", "consul/*"));
    let abandoned = watch_on_socket(&node, token, index);
    abandoned.shutdown(Shutdown::Write).unwrap();
    assert_eq!(wait_for("the query ends", || status_line(&abandoned)), "");

    let mut sockets = Vec::new();
    for count in 0..=WAITERS_MAX {
        sockets.push(watch_on_socket(&node, token, index));
        if count % 100 == 0 {
            admin.put("kv/unrelated", count.to_string()).expect(200);
        }
    }
    let (oldest, status) = wait_for("one query is evicted", || {
        sockets.iter().enumerate().find_map(|(index, socket)| Some((index, status_line(socket)?)))
    });
    assert_eq!(status, "HTTP/1.1 429");
    sockets.remove(oldest);
    admin.put("kv/a", "new").expect(200);
    neighbor.finish().unwrap().expect(200);
    for socket in &sockets {
        assert_eq!(wait_for("the query wakes", || status_line(socket)), "HTTP/1.1 200");
    }
}
