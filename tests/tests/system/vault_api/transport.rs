//! Tests how Vault's API identifies and limits its callers, and how repeated reads are audited.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::thread;

use coffer_tests::http::http_get;
use coffer_tests::vault_api::{Client, api_addr, create_token_with_role, nodes};
use coffer_tests::{Daemon, Node, Run, cluster, consul_api, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::access::people::{Person, as_root, assert_refused};

const PATH: &str = "coffer/data/shop-db";

/// Creates the secret at `PATH`, and returns a client that may only read it.
fn reader(node: &Node) -> Client {
    node.create_secret("shop-db", b"value");
    Client::for_node(node).with_token(&create_token_with_role(node, "app", "reader", "shop-*"))
}

/// Returns the count in each of a caller's records in the log of reads.
fn read_counts(node: &Node, caller: &str) -> Vec<u64> {
    let lines = as_root(node, &format!("audit --who {caller} -n 1000 --format json"));
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    records
        .filter(|record| record["Log"] == "reads")
        .map(|record| record["Times"].as_u64().unwrap())
        .collect()
}

#[test]
fn token_replaces_the_permissions_of_the_connection() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let app = reader(&node);
    let root = Client::socket(&node);
    node.create_secret("bank-db", b"other");
    let command = "access token create -qy far --role reader --names shop-* --from 192.0.2.0/24";
    let far = as_root(&node, command);
    for (client, default_status) in [(root, 200), (app.without_token(), 403)] {
        let mut connection = client.connect().unwrap();
        for (token, path, status) in [
            (app.token(), PATH, 200),
            (app.token(), "coffer/data/bank-db", 403),
            (None, PATH, default_status),
            (Some("wrong"), PATH, 403),
            (Some("wr\u{f6}ng"), PATH, 403),
            (Some(far.trim()), PATH, 403),
            (Some("wrong"), "sys/health", 200),
        ] {
            connection.client = token.map_or(client.clone(), |token| client.with_token(token));
            let reply = connection.send("GET", path, b"").unwrap();
            assert_eq!(reply.status, status, "{} {token:?} {path}: {reply:?}", client.url());
        }
    }
    let records = as_root(&node, "audit --who far --format json");
    assert!(records.contains("may not be used from") && !records.contains(far.trim()), "{records}");
    let response = http_get(&api_addr(&node), &format!("/v1/{PATH}"));
    assert!(response.status == 400 && response.body.contains("requires TLS"), "{response:?}");
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn go_client_with_an_unrelated_certificate_uses_its_token() {
    let [node] = nodes();
    let bao = coffer_tests::programs::bao();
    let _daemon = node.start_cluster();
    let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let mut command = reader(&node).command(bao);
    for (name, pem) in [("CERT", pair.cert.pem()), ("KEY", pair.signing_key.serialize_pem())] {
        command.env(format!("VAULT_CLIENT_{name}"), node.scratch().file(name, pem.as_bytes()));
    }
    command.args(["kv", "get", "-field=value", "coffer/shop-db"]);
    assert_eq!(Run::execute(&mut command, b"").assert_ok(), "value");
}

// Covers case 53 in docs/attacks.md.
#[test]
fn only_a_valid_token_allows_a_large_body() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let admin = Client::admin(&node);
    let body = json!({ "data": { "a": "x".repeat(400_000) } });
    admin.post("secret/data/large", &body).expect(200);
    assert_eq!(admin.get("secret/data/large").data()["data"], body["data"]);
    admin.with_token("wrong").post("secret/data/large", &body).expect(403);
    admin.post("auth/approle/login", &body).assert_refused(413, "request body too large");
}

// Covers case 53 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn anonymous_clients_cannot_evict_authenticated_connections() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let mut connection = reader(&node).connect().unwrap();
    let mut strangers = Vec::new();
    for _ in 0..300 {
        connection.send("GET", PATH, b"").unwrap().expect(200);
        let mut stranger = TcpStream::connect(api_addr(&node)).unwrap();
        stranger.write_all(b"GET /").and(stranger.set_nonblocking(true)).unwrap();
        strangers.push(stranger);
    }
    wait_until("the oldest stranger is evicted", || {
        !strangers[0].read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    });
    connection.send("GET", PATH, b"").unwrap().expect(200);
}

// Covers case 55 in docs/attacks.md.
#[test]
fn repeated_reads_are_counted_and_still_authorized() {
    let [node] = nodes();
    let daemon = node.start_cluster();
    let app = reader(&node);
    let poll = || {
        let mut connection = app.connect().unwrap();
        (0..5).for_each(|_| drop(connection.send("GET", PATH, b"").unwrap().data()));
    };
    thread::scope(|scope| (0..64).for_each(|_| drop(scope.spawn(poll))));
    // Signing the log's head also writes the count so far, so there can be a few records.
    let counts = read_counts(&node, "app");
    assert!(counts.len() < 6 && counts.iter().sum::<u64>() == 320, "{counts:?}");
    let readers = as_root(&node, "audit reads shop-db");
    assert!(
        readers.lines().any(|line| line.contains("app") && line.contains(" 320 ")),
        "{readers}"
    );

    Client::socket(&node).post(PATH, &json!({ "data": { "value": "new" } })).expect(200);
    assert_eq!(app.get(PATH).data()["data"]["value"], "new");
    as_root(&node, "access revoke app reader shop-*");
    app.get(PATH).expect(403);

    (0..6).for_each(|_| drop(as_root(&node, "secret read shop-db")));
    daemon.stop();
    let _daemon = node.start();
    let counts = read_counts(&node, "root");
    assert!(counts.len() < 6 && counts.iter().sum::<u64>() == 6, "{counts:?}");
}

// Covers case 55 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn follower_never_checks_tokens_against_stale_state() {
    let nodes = nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let follower = (leader + 1) % 3;
    let app = reader(&nodes[follower]);
    let daemon = daemons.remove(follower);
    let mut connection = app.connect().unwrap();
    connection.send("GET", PATH, b"").unwrap().expect(200);

    daemon.signal(Signal::STOP);
    connection.client =
        app.with_token(&create_token_with_role(&nodes[leader], "late", "reader", "shop-*"));
    daemon.signal(Signal::CONT);
    connection.send("GET", PATH, b"").unwrap().expect(200);
    daemon.signal(Signal::STOP);
    as_root(&nodes[leader], "access suspend late");
    daemon.signal(Signal::CONT);
    connection.send("GET", PATH, b"").unwrap().expect(403);

    daemons.into_iter().for_each(Daemon::kill);
    let suspended = connection.client;
    thread::scope(|scope| {
        for (client, path) in [(&app, PATH), (&app, "coffer/data/shop-none"), (&suspended, PATH)] {
            scope.spawn(move || client.get(path).expect(503));
        }
    });
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn repeats_are_free_but_need_the_permission_to_read() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    node.create_secret("shop-db", b"value");
    // These bindings pass the gate and show the secret, so only the check on the read can refuse.
    let dana = Person::new("dana").invited(&node, "--role auditor --names *");
    as_root(&node, "access grant dana reader other-*");
    as_root(&node, "access grant dana reader shop-*");
    (0..10).for_each(|_| drop(dana.coffer("secret read shop-db").assert_ok()));
    let whoami = dana.coffer("whoami --format json").assert_ok();
    let reads = &serde_json::from_str::<Value>(&whoami).unwrap()["Limits"][0];
    assert!(reads["Remaining"].as_u64() >= Some(9_999), "{reads}");
    as_root(&node, "access revoke dana reader shop-*");
    assert_refused(dana.coffer("secret read shop-db"), "may not read secret/shop-db");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn unread_responses_count_against_their_identity() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    // JSON escapes each of these bytes as six, so 23 responses exceed the quota.
    node.create_secret("shop-db", &vec![1; 500_000]);
    let request = |token: &str| {
        let mut stream = UnixStream::connect(node.socket()).unwrap();
        let mut status = [0; 12];
        write!(stream, "GET /v1/{PATH} HTTP/1.1\r\nX-Vault-Token: {token}\r\n\r\n").unwrap();
        stream.read_exact(&mut status).unwrap();
        (stream, String::from_utf8_lossy(&status[9..]).into_owned())
    };
    let [slow, other] =
        ["slow", "other"].map(|name| create_token_with_role(&node, name, "reader", "shop-*"));
    let unread: Vec<_> = (0..22).map(|_| request(&slow)).collect();
    assert_eq!([request(&slow).1, request(&other).1], ["429", "200"]);

    // The same quota covers the other APIs.
    let consul = consul_api::enable(&node);
    for number in 0..4 {
        consul.put(&format!("kv/{number}"), vec![1; 500_000]).expect(200);
    }
    node.coffer(&["access", "grant", "slow", "reader", "consul/*"]).assert_success();
    assert_eq!(consul.with_token(&slow).get("kv/?recurse").status, 429);
    drop(unread);
    wait_until("the quota is released", || request(&slow).1 == "200");
}

#[test]
fn address_with_a_trailing_slash_gets_a_hint() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let mut stream = TcpStream::connect(api_addr(&node)).unwrap();
    stream.write_all(b"GET //v1/sys/health HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(stream).unwrap().contains("VAULT_ADDR"));
}
