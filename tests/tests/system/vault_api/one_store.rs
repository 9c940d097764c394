//! Vault's API and `coffer` act on the same secrets.

use std::thread;

use coffer_tests::cluster;
use coffer_tests::vault_api::{self, Client};
use serde_json::{Value, json};

const DB: &str = "secret/data/shop/db";

fn password(text: &str) -> Value {
    json!({"data": {"password": text, "user": "shop"}})
}

#[test]
fn write_reaches_tasks_and_rollback_reaches_clients() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let vault = Client::admin(&node);
    vault.post(DB, &password("one")).expect(200);
    let script = "while sleep 0.05; do echo \"reads $(cat /run/secrets/password)\"; done";
    node.create_service("web", &["source=secret/shop/db,field=password"], script);
    node.wait_for_logs("web", "reads one");
    vault.patch(DB, &json!({"data": {"password": "two"}})).expect(200);
    node.wait_for_logs("web", "reads two");

    vault.post(DB, &json!({"data": {"user": "shop"}})).assert_refused(400, "web");
    vault.patch(DB, &json!({"data": {"password": null}})).assert_refused(400, "web");
    for path in [DB, "secret/metadata/shop/db", "sys/mounts/secret"] {
        vault.delete(path).assert_refused(400, "web");
    }

    node.coffer(&["secret", "rollback", "secret/shop/db"]).assert_ok();
    assert_eq!(vault.get(DB).data()["data"], password("one")["data"]);
    assert_eq!(vault.get("secret/metadata/shop/db").data()["current_version"], 1);
    let next = json!({"data": {"password": "three"}, "options": {"cas": 1}});
    assert_eq!(vault.post(DB, &next).data()["version"], 3);
    node.wait_for_logs("web", "reads three");
}

#[test]
fn plain_names_are_raw_values_under_their_own_mount() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let id = node.create_secret("shop-key", b"\xff\x00");
    node.create_secret("bank-key", b"other");
    let vault = Client::for_node(&node).with_token(&vault_api::create_token_with_role(
        &node,
        "dev",
        "developer",
        "shop-*",
    ));
    assert_eq!(vault.get("coffer/data/SHOP-key").data()["data"], json!({"value_base64": "/wA="}));
    for name in ["shop-key", "shop-new"] {
        vault.post(&format!("coffer/data/{name}"), &json!({"data": {"value": "text"}})).expect(200);
        assert_eq!(node.coffer(&["secret", "read", name]).assert_ok(), "text");
    }
    assert_eq!(vault.list("coffer/metadata").data()["keys"], json!(["shop-key", "shop-new"]));
    for name in ["bank-key", "bank-none", &id] {
        vault.get(&format!("coffer/data/{name}")).expect(403);
    }
    vault.get("shop-a/data/key").expect(403);
    Client::admin(&node).delete("sys/mounts/coffer").assert_refused(400, "cannot unmount");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn deletion_and_settings_apply_to_both_apis() {
    let [node] = vault_api::nodes();
    let daemon = node.start_cluster();
    let vault = Client::admin(&node);
    let name = "secret/shop/db";
    let read = || node.coffer(&["secret", "read", "--field", "password", name]);
    vault.post(DB, &password("one")).expect(200);
    vault.post(DB, &password("two")).expect(200);
    assert_eq!(read().assert_ok(), "two");
    vault.delete(DB).expect(204);
    vault.get(DB).expect(404);
    let deleted_error = format!(
        "version 2 of secret '{name}' is deleted. To restore it: coffer secret undelete --version 2 '{name}'"
    );
    read().assert_refused(&deleted_error);
    node.coffer(&["secret", "rotate", "--field-rm", "user", name]).assert_refused(&deleted_error);
    node.coffer(&["secret", "cp", "-y", name, "copy"]).assert_refused(&deleted_error);
    assert!(node.coffer(&["secret", "versions", name]).assert_ok().contains("current,(deleted)"));
    vault.post("secret/config", &json!({"cas_required": true})).expect(204);

    daemon.kill();
    let _daemon = node.start();
    let vault = Client::socket(&node);
    read().assert_refused(&deleted_error);
    node.coffer(&["secret", "undelete", "--version", "2", name]).assert_ok();
    let cas_error = format!(
        "secret '{name}' requires check-and-set: pass --if-version with the Version.Index from 'coffer secret inspect'"
    );
    node.coffer_with_input(&["secret", "rotate", name, "-"], b"{}").assert_refused(&cas_error);
    node.coffer(&["secret", "rotate", "--field-rm", "user", name]).assert_refused(&cas_error);
    node.coffer(&["secret", "undelete", "--version", "9", name]).assert_refused(&format!(
        "secret '{name}' has no version 9; see: coffer secret versions '{name}'"
    ));
    for path in ["secret/metadata/shop/db", "sys/mounts/secret"] {
        vault.delete(path).expect(204);
        read().assert_refused("secret secret/shop/db not found");
        node.coffer(&["secret", "undelete", name]).assert_ok();
        assert_eq!(vault.get(DB).data()["data"]["password"], "two");
    }
}

#[test]
fn concurrent_writes_through_all_managers_lose_nothing() {
    let nodes = vault_api::nodes::<3>();
    let _daemons = cluster::form(&nodes);
    let race = |request: &(dyn Fn(&Client, usize) -> u16 + Sync)| {
        thread::scope(|scope| {
            let clients = nodes.iter().cycle().map(Client::socket).take(18).enumerate();
            let handles: Vec<_> = clients
                .map(|(index, client)| scope.spawn(move || request(&client, index)))
                .collect();
            handles
                .into_iter()
                .map(|handle| handle.join().unwrap())
                .filter(|status| *status == 200)
                .count()
        })
    };
    assert_eq!(
        race(&|vault, _| vault.post(DB, &json!({"data": {}, "options": {"cas": 0}})).status),
        1
    );
    assert_eq!(
        race(&|vault, index| vault.patch(DB, &json!({"data": {index.to_string(): index}})).status),
        18
    );
    let secret = Client::socket(&nodes[2]).get(DB).data();
    assert_eq!(secret["data"].as_object().unwrap().len(), 18);
    assert_eq!(secret["metadata"]["version"], 19);
}
