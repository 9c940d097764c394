//! Tests registration through Consul's API: permissions, ownership, TTL checks and probes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use coffer_tests::consul_api::{self, Client, Reply, client_with_role, create_token_with_role};
use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, cluster, wait_until};
use serde_json::{Value, json};

use crate::access::people::as_root;
use crate::backup::{IDENTITY, save};

fn register(client: &Client, definition: &Value) -> Reply {
    client.put("agent/service/register", definition.to_string())
}

#[track_caller]
fn assert_succeeded(reply: &Reply) {
    assert_eq!((reply.status, reply.text().as_str()), (200, ""));
}

fn status(client: &Client, check: &str) -> Value {
    client.get("agent/checks").expect(200)[check]["Status"].clone()
}

fn count(client: &Client, query: &str) -> usize {
    client.get(&format!("health/service/{query}")).expect(200).as_array().unwrap().len()
}

#[test]
fn instances_belong_to_the_identity_that_registered_them() {
    let [node] = cluster::nodes();
    let _daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    let [shop, bank] = ["shop", "bank"]
        .map(|team| client_with_role(&node, team, "registrar", &format!("{team}-*")));
    let definition = |name: &str| json!({ "name": name, "id": "a/1", "check": { "ttl": "1h" } });
    register(&client_with_role(&node, "dev", "developer", "*"), &definition("shop-db"))
        .assert_failed(403, "register");
    register(&bank, &definition("shop-db")).assert_failed(403, "may not register service/shop-db");
    shop.put("kv/shop-db", "value").assert_failed(403, "Permission denied");
    assert_invalid_definitions_are_refused(&shop);

    assert_succeeded(&register(&shop, &definition("shop-db")));
    let instances = admin.get("catalog/service/shop-db").expect(200);
    let deregister_path =
        format!("agent/service/deregister/a/1?node={}", instances[0]["Address"].as_str().unwrap());
    assert_eq!(bank.get("agent/services").expect(200), json!({}));
    for path in ["agent/check/pass/service:a/1", &deregister_path] {
        bank.put(path, "").assert_failed(404, "Unknown");
    }
    assert_succeeded(&register(&bank, &definition("bank-db")));
    let host = admin.get(&format!("catalog/node/{}", instances[0]["Node"].as_str().unwrap()));
    assert_eq!(host.expect(200)["Services"].as_object().unwrap().len(), 2);
    bank.get("agent/service/a/1").assert_failed(400, "one instance");
    assert_succeeded(&bank.put("agent/service/deregister/a/1", ""));
    assert_eq!([count(&admin, "shop-db"), count(&admin, "bank-db")], [1, 0]);
    assert_succeeded(&admin.put(&deregister_path, ""));
    assert_eq!(count(&admin, "shop-db"), 0);

    assert_succeeded(&register(&shop, &definition("shop-WEB")));
    as_root(&node, "service create -d --name shop-web --replicas 0 -- true");
    assert_eq!(shop.get("agent/services").expect(200), json!({}));
    register(&shop, &definition("shop-WEB")).assert_failed(400, "one of Coffer's services");

    assert_succeeded(&register(&shop, &definition("shop-last")));
    as_root(&node, "access revoke shop registrar shop-*");
    wait_until("the instance is removed with the permission", || count(&admin, "shop-last") == 0);
    wait_until("both changes are audited", || {
        let details = as_root(&node, "audit --format {{.Detail}}");
        details.matches("registered instance of shop-last").count() == 2
    });
}

fn assert_invalid_definitions_are_refused(client: &Client) {
    for (field, value, error) in [
        ("Check", json!({ "Args": ["id"], "Interval": "1s" }), "Args"),
        ("Check", json!({ "GRPC": "10.0.0.1:1", "Interval": "1s" }), "GRPC"),
        ("Check", json!({ "TCP": "127.0.0.1:80", "Interval": "1s" }), "loopback"),
        ("Check", json!({ "HTTP": "http://localhost/", "Interval": "1s" }), "host names"),
        ("Check", json!({ "TCP": "10.0.0.1:80" }), "Interval"),
        ("Checks", json!(vec![json!({ "TTL": "1s" }); 9]), "at most 8 checks"),
        ("Checks", json!(vec![json!({ "TTL": "1s", "CheckID": "a" }); 2]), "already in use"),
        ("Connect", json!({ "SidecarService": {} }), "Connect"),
        ("Tags", json!(vec![""; 1_000]), "at most 8192 bytes"),
        ("ID", json!("a\nb"), "printable"),
        ("Address", json!("169.254.169.254"), "invalid Address"),
        ("Address", json!("fd00:ec2::254"), "invalid Address"),
        ("Tags", json!(["\u{1}".repeat(2_000)]), "at most 8192 bytes"),
        ("Check", json!({ "TTL": "1s", "Name": "x".repeat(257) }), "at most 256 bytes"),
        ("Check", json!({ "TTL": "1s", "CheckID": "serfHealth" }), "does not reserve"),
        ("Check", json!({ "TCP": "10.0.0.1:80", "Interval": "1s" }), "never a loopback"),
        ("Port", json!(65_536), "Port"),
    ] {
        register(client, &json!({ "Name": "shop-bad", field: value })).assert_failed(400, error);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restore_keeps_instances_and_resumes_their_checks() {
    let [old, new] = cluster::nodes();
    let daemon = old.start_cluster();
    let _new_daemon = new.start();
    consul_api::enable(&old);
    let app = client_with_role(&old, "app", "registrar", "*");
    for (name, ttl) in [("web", "1h"), ("brief", "3s")] {
        let check = json!({ "TTL": ttl, "Status": "passing" });
        assert_succeeded(&register(&app, &json!({ "Name": name, "Port": 80, "Check": check })));
    }
    let before = app.get("health/service/web?passing");
    let backup = save(&old, "backup");
    let key = new.scratch().file("key", IDENTITY.as_bytes());
    daemon.stop();
    as_root(&new, &format!("backup restore -i {} {}", key.display(), backup.display()));
    let admin = consul_api::enable(&new);
    let after = admin.get("health/service/web?passing");
    assert_eq!(after.json[0]["Service"]["Port"], 80, "{after:?}");
    assert_eq!(after.json[0]["Service"], before.json[0]["Service"]);
    assert!(after.index() >= before.index());
    wait_until("the TTL expires", || count(&admin, "brief?passing") == 0);
    assert_eq!(count(&admin, "brief"), 1);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn ttl_checks_work_through_followers_and_leader_changes() {
    let nodes = cluster::nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let follower = &nodes[(leader + 1) % 3];
    consul_api::enable(follower);
    let app = client_with_role(follower, "app", "registrar", "*");
    let mut web = json!({ "Name": "web", "Check": { "TTL": "1h" }, "Checks": null });
    assert_succeeded(&register(&app, &web));
    assert_eq!(status(&app, "service:web"), "critical");
    for (verb, expected) in
        [("warn", "warning"), ("update", "passing"), ("fail", "critical"), ("pass", "passing")]
    {
        assert_succeeded(
            &app.put(&format!("agent/check/{verb}/service%3Aweb"), r#"{"Status":"passing"}"#),
        );
        assert_eq!(status(&app, "service:web"), expected);
    }
    let index = app.get("health/service/web").index();
    assert_succeeded(&app.put("agent/check/pass/service:web", ""));
    assert_succeeded(&register(&app, &web));
    assert_eq!(app.get("health/service/web").index(), index, "nothing has changed");

    daemons.remove(leader).stop();
    cluster::wait_for_write(follower);
    web["Port"] = json!(80);
    assert_succeeded(&register(&app, &web));
    assert_eq!(count(&app, "web?passing"), 1);
    web["Check"]["TTL"] = json!("100ms");
    assert_succeeded(&register(&app, &web));
    wait_until("the TTL expires", || status(&app, "service:web") == "critical");
    web["Check"]["DeregisterCriticalServiceAfter"] = json!("100ms");
    assert_succeeded(&register(&app, &web));
    wait_until("the instance is removed", || count(&app, "web") == 0);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn probes_reach_only_the_callers_own_address() {
    let hosts = Hosts::for_test(1);
    let metrics = vec![("COFFERD_METRICS_ADDR".to_owned(), "127.0.0.1:9323".to_owned())];
    let node = Node::for_test().on_host(&hosts, 0).with_environment(metrics);
    let daemon = node.start_cluster();
    as_root(&node, "cluster update --consul-addr 8500 --dns-addr 8600 --api-addr 2376");
    let app = Client::consul_tls(&node).with_token(&create_token_with_role(
        &node,
        "app",
        "registrar",
        "*",
    ));
    let caller_ip = hosts.outside_address();
    let node_ip = hosts.address(0);
    let probe = |name: &str, kind: &str, target: String, status: &str| {
        let check = json!({ kind: target, "Interval": "1s", "Timeout": "1s", "Status": status });
        register(&app, &json!({ "Name": name, "Address": node_ip, "Check": check }))
    };
    probe("bad", "TCP", format!("{node_ip}:80"), "").assert_failed(400, "own address");
    for port in [2376, 2377, 8500, 8600, 9323] {
        probe("bad", "TCP", format!("{caller_ip}:{port}"), "").assert_failed(400, "Coffer uses it");
    }

    let listeners = [(); 2].map(|()| TcpListener::bind((caller_ip.as_str(), 0)).unwrap());
    let [http, tcp] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let [server, silent_listener] = listeners;
    thread::spawn(move || respond_with_path_as_status(&server));
    let rows = [
        ("ok", "HTTP", format!("http://{http}/200"), "critical", "passing"),
        ("busy", "HTTP", format!("http://{http}/429"), "critical", "warning"),
        ("moved", "HTTP", format!("http://{http}/302"), "passing", "critical"),
        ("chatty", "HTTP", format!("http://{http}/202"), "passing", "critical"),
        ("hung", "HTTP", format!("http://{tcp}"), "passing", "critical"),
        ("open", "TCP", tcp.to_string(), "critical", "passing"),
    ];
    for (name, kind, target, initial, _) in rows.clone() {
        assert_succeeded(&probe(name, kind, target, initial));
    }
    for (name, .., expected) in rows {
        wait_until(name, || status(&app, &format!("service:{name}")) == expected);
    }
    app.put("agent/check/pass/service:hung", "").assert_failed(404, "no such TTL check");

    daemon.stop();
    drop(silent_listener);
    let _daemon = node.start();
    wait_until("the API", || {
        app.try_send("GET", "agent/checks", b"").is_some_and(|reply| reply.status == 200)
    });
    wait_until("probes resume after a restart", || status(&app, "service:open") == "critical");
}

/// Serves `GET /STATUS`. Each response announces a body that never arrives.
fn respond_with_path_as_status(listener: &TcpListener) {
    for mut stream in listener.incoming().flatten() {
        let line = BufReader::new(&stream).lines().next().and_then(Result::ok).unwrap_or_default();
        let status = line.split(['/', ' ']).nth(2).unwrap_or_default();
        if status == "202" {
            stream.write_all(&b"HTTP/1.1 100 Continue\r\n\r\n".repeat(1_500)).ok();
        }
        write!(stream, "HTTP/1.1 {status} X\r\nLocation: /200\r\nContent-Length: 9\r\n\r\n").ok();
    }
}
