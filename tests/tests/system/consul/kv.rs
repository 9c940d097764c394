//! Tests Consul's key-value store. `compare` checks its responses against a real Consul.

use std::{fs, thread};

use coffer_tests::consul_api::{self, Client, Connection};
use coffer_tests::engine::Engine;
use coffer_tests::wire::field;
use coffer_tests::{Node, Wire, cluster, needs, wait_for, wait_until};
use serde_json::{Value, json};

use crate::access::people::{as_root, assert_refused, words};
use crate::backup::{IDENTITY, RECIPIENT};
use crate::volumes::compose::node_for_engine;
use crate::volumes::credentials::{read_credential, request_credential};
use crate::volumes::notifications::{docker, remove};

#[track_caller]
fn put(client: &Client, key: &str, value: &str) -> bool {
    client.put(&format!("kv/{key}"), value).expect(200).as_bool().unwrap()
}

#[track_caller]
fn entry(client: &Client, key: &str) -> Value {
    client.get(&format!("kv/{key}")).expect(200)[0].take()
}

/// Starts a query that waits for the next change to the result of `path`, which has a query string.
fn watch(client: &Client, path: &str) -> (u64, Connection) {
    let index = client.get(path).index();
    let mut connection = client.connect().unwrap();
    connection.start("GET", &format!("{path}&index={index}"), b"");
    (index, connection)
}

#[test]
#[ignore = "slow: run .ci/run"]
fn consul_keys_are_configs_with_indexes() {
    let [node, restored] = cluster::nodes();
    let daemon = node.start_cluster();
    let client = consul_api::enable(&node);
    writes_follow_the_index_rules(&client);
    config_commands_wake_watchers(&node, &client);
    folder_key_does_not_hide_its_folder(&node, &client);

    let before = client.get("kv/?recurse");
    let assert_unchanged = |client: &Client| {
        let fetch =
            || client.try_send("GET", "kv/?recurse", b"").filter(|reply| reply.status == 200);
        let after = wait_for("the keys are served", fetch);
        assert_eq!((after.index(), &after.json), (before.index(), &before.json));
    };
    node.coffer(&words("swarm rotate-keys")).assert_success();
    daemon.stop();
    let _daemons = [node.start(), restored.start()];
    assert_unchanged(&client);
    let [backup, key] = ["backup", "key"].map(|name| node.scratch().path(name));
    fs::write(&key, IDENTITY).unwrap();
    as_root(&node, &format!("backup save -r {RECIPIENT} {}", backup.display()));
    as_root(&restored, &format!("backup restore -i {} {}", key.display(), backup.display()));
    assert_unchanged(&consul_api::enable(&restored));
}

fn writes_follow_the_index_rules(client: &Client) {
    assert_eq!(client.get("kv/app/a").index(), 1);
    assert!(put(client, "app/a?cas=0", "one") && !put(client, "app/a?cas=0", "two"));
    let first = entry(client, "app/a");
    assert!(put(client, "app/a", "one"));
    assert_eq!(entry(client, "app/a"), first, "an identical write changes nothing");
    let cas = format!("app/a?cas={}", first["ModifyIndex"]);
    assert!(put(client, &format!("{cas}&flags={}", u64::MAX), "one") && !put(client, &cas, "two"));
    assert_eq!(client.delete(&format!("kv/{cas}")).expect(200), false);
    let second = entry(client, "app/a");
    assert_eq!(second["Flags"], u64::MAX);
    assert_eq!(second["CreateIndex"], first["ModifyIndex"]);
    client.put("kv/large", vec![0; 512_000]).assert_failed(413, "511999");
    assert!(put(client, "app/", "") && put(client, "app/b/c", "") && put(client, "apple", ""));
    assert_eq!(entry(client, "app/")["Value"], Value::Null);
}

fn config_commands_wake_watchers(node: &Node, client: &Client) {
    for (command, expected) in [("create", "create"), ("rotate", "rotate"), ("rm", "")] {
        let watchers = ["kv/app/cli?raw", "kv/app?keys"].map(|path| watch(client, path));
        let input = if command == "rm" { "" } else { " -" };
        let line = format!("config {command} consul/app/cli{input}");
        node.coffer_with_input(&words(&line), expected.as_bytes()).assert_success();
        let [value, _] = watchers.map(|(index, mut connection)| {
            let reply = connection.finish().unwrap();
            assert!(reply.index() > index, "{command}: {reply:?}");
            reply.text()
        });
        assert_eq!(value, expected);
    }
    let rollback = node.coffer(&words("config rollback consul/app/a"));
    assert!(rollback.stderr.contains("no previous version"), "{rollback:?}");
}

fn folder_key_does_not_hide_its_folder(node: &Node, client: &Client) {
    assert_eq!(client.get("kv/?keys&separator=/").json, json!(["app/", "apple"]));
    assert_eq!(client.get("kv/app/?keys&separator=/").json, json!(["app/", "app/a", "app/b/"]));
    assert!(as_root(node, "config ls --format {{.Name}}").starts_with("consul/app/\n"));
    as_root(node, "config inspect consul/app/");
    // Field 370 is `folder` in the request, and `folders` at the end of the response.
    let response = Wire::of(node).call("/coffer.v1.Configs/List", field(370, b"consul/")).unwrap();
    assert!(response.ends_with(&field(370, b"consul/app/")));
}

#[test]
fn consul_keys_follow_permissions_and_never_reach_secrets() {
    let [node] = cluster::nodes();
    let _daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    let id = node.create_secret("db", b"hidden");
    for line in ["create --generate consul/db", "cp -y db consul/db", "mv -y db consul/db"] {
        assert_refused(
            node.coffer(&words(&format!("secret {line}"))),
            "reserved for Consul's keys",
        );
    }
    Client::socket(&node)
        .post("consul/data/db", &json!({"data": {"a": "b"}}))
        .assert_refused(400, "reserved");
    for (key, status) in [("db", 404), (id.as_str(), 404), ("?recurse", 404), ("%2e%2e/db", 400)] {
        assert_eq!(admin.get(&format!("kv/{key}")).status, status, "{key}");
    }
    for flag in ["--template-driver golang", "--version-limit 2"] {
        let run = node.coffer_with_input(&words(&format!("config create {flag} consul/t -")), b"x");
        assert!(run.stderr.contains("is a Consul key"), "{run:?}");
    }

    let shop = consul_api::client_with_role(&node, "shop", "deployer", "consul/shop/*");
    assert!(put(&shop, "shop/a", "1") && put(&admin, "bank/a", "2") && put(&admin, "ads/a", "3"));
    as_root(&node, "access grant shop auditor consul/ads/*");
    assert_eq!(shop.get("kv/?keys").json, json!(["ads/a", "shop/a"]));
    assert_eq!(shop.get("kv/?recurse").json, json!([entry(&shop, "shop/a")]));
    for path in ["kv/bank/a", "kv/bank/missing", "kv/bank/?recurse", "kv/ads/a"] {
        for method in ["GET", "PUT", "DELETE"] {
            shop.send(method, path, b"").assert_failed(403, "Permission denied");
        }
    }
    let (_, mut watcher) = watch(&shop, "kv/shop/?keys");
    as_root(&node, "access revoke shop deployer consul/shop/*");
    watcher.finish().unwrap().assert_failed(403, "Permission denied");

    admin.delete("kv/?recurse").expect(200);
    as_root(&node, "secret inspect db");
    wait_until("the audit finds the deleted key by name", || {
        let calls = node.coffer(&words("audit --object consul/shop/a --format {{.Call}}")).stdout;
        ["ConsulKv/Put", "ConsulKv/Get", "ConsulKv/Delete"].iter().all(|call| calls.contains(call))
    });
    assert!(!as_root(&node, "audit --changes --format {{.Call}}").contains("ConsulKv"));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn granted_key_is_live_and_cannot_be_deleted() {
    needs::root();
    let [node, worker] = cluster::nodes();
    let _daemons = [node.start_cluster(), worker.start()];
    let id = cluster::add_worker(&worker, &node);
    let client = consul_api::enable(&node);
    assert!(put(&client, "app/a", "") && put(&client, "app/mode", "one"));
    node.coffer(&words("volume create shop --all-nodes --config consul/app/mode")).assert_success();
    let create_command =
        format!("service create -d --name web --constraint node.id=={id} --config consul/app/mode");
    let script = "while :; do mode=$(cat /run/configs/mode) && echo \"<$mode>\"; sleep 0.1; done";
    node.coffer(&[&words(&create_command)[..], &["--", "sh", "-c", script]].concat())
        .assert_success();
    for value in ["one", "", "two"] {
        assert!(put(&client, "app/mode", value));
        node.wait_for_logs("web", &format!("<{value}>"));
        wait_until("units read the value from the volume", || {
            let read = |node| read_credential(request_credential(node, "shop.service", "mode"));
            [&node, &worker].into_iter().all(|node| read(node).as_deref() == Some(value))
        });
    }
    for path in ["kv/app/mode", "kv/app?recurse"] {
        client.delete(path).assert_failed(409, "volume shop, the following service: web");
    }
    assert_eq!(client.get("kv/?keys").json, json!(["app/a", "app/mode"]));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn key_changes_inside_a_running_container() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine).with_address();
    let _daemon = node.start_cluster();
    let client = consul_api::enable(&node);
    assert!(put(&client, "app/mode", "one"));
    node.coffer(&words("volume create shop --all-nodes --config consul/app/mode")).assert_success();
    let run_command =
        "run -d --network=none --name web --volume-driver coffer -v shop:/in box:1 sleep 1000";
    docker(&engine, &words(run_command)).assert_ok();
    let read = || docker(&engine, &words("exec web cat /in/mode")).assert_ok();
    assert_eq!(read(), "one");
    assert!(put(&client, "app/mode", "two"));
    wait_until("the container reads the new value", || read() == "two");
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn concurrent_writers_on_two_managers_all_succeed() {
    const ROUNDS: usize = 5;
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let first = consul_api::enable(&nodes[0]);
    let second = consul_api::client(&nodes[1]).with_token(first.token().unwrap());
    wait_until("the follower listens", || second.connect().is_some());
    let write = |writer: usize, client: &Client| {
        let wins = (0..ROUNDS).filter(|round| {
            assert!(put(client, "shared", &format!("{writer} {round}")));
            put(client, &format!("once/{round}?cas=0"), "")
        });
        wins.count()
    };
    let created: usize = thread::scope(|scope| {
        let clients = [&first, &second].into_iter().cycle().take(8).enumerate();
        let writers: Vec<_> =
            clients.map(|(index, client)| scope.spawn(move || write(index, client))).collect();
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    assert_eq!(created, ROUNDS, "each check-and-set has exactly one winner");
    assert_eq!(entry(&first, "shared"), entry(&second, "shared"));
}
