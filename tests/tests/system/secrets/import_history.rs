//! Tests that `coffer import vault` keeps the history of secrets from a real OpenBao.

use coffer_tests::vault_api::{Client, OpenBao};
use coffer_tests::{Node, Run, cluster};
use serde_json::json;

const DATA: &str = "secret/data/App/a%20b";
const METADATA: &str = "secret/metadata/App/a%20b";

fn import(node: &Node, source: &Client, flags: &[&str]) -> String {
    let mut command = node.coffer_command(&["import", "vault", "--format", "{{.Result}}", "/"]);
    command.args(flags).env("VAULT_ADDR", source.url()).env("VAULT_TOKEN", "root");
    Run::execute(&mut command, b"").assert_ok_trimmed()
}

fn write(client: &Client, number: u32) {
    let body = json!({"data": {"n": number, "list": ["\u{e4}"]}, "options": {"cas": number - 1}});
    client.post(DATA, &body).expect(200);
}

fn mark(client: &Client, verb: &str, number: u32) {
    client.post(&DATA.replace("data", verb), &json!({"versions": [number]})).expect(204);
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn import_keeps_numbers_times_deletions_and_settings() {
    let bao = OpenBao::for_test();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let source = &bao.client;
    let copy = &Client::socket(&node);
    let settings = json!({"max_versions": 4, "cas_required": true, "delete_version_after": "90h", "custom_metadata": {"a": "b"}});
    source.post(METADATA, &settings).expect(204);
    source.post("secret/metadata/empty", &settings).expect(204);
    (1..=6).for_each(|number| write(source, number));
    mark(source, "destroy", 4);
    mark(source, "delete", 6);
    assert_eq!(import(&node, source, &[]), "created\ncreated");
    daemon.stop();
    let daemon = node.start();
    cluster::wait_for_write(&node);
    for path in [METADATA, "secret/metadata/empty"] {
        let mut expected = source.get(path).data();
        let actual = copy.get(path).data();
        if let Some(deleted) = expected["versions"].get_mut("6") {
            // The source does not return the value of a deleted version.
            deleted["destroyed"] = true.into();
        }
        let keys = settings.as_object().unwrap().keys().map(String::as_str);
        for key in keys.chain(["versions", "current_version", "oldest_version"]) {
            assert_eq!(actual[key], expected[key], "{path} {key}");
        }
    }
    let version_3_path = format!("{DATA}?version=3");
    assert_eq!(copy.get(&version_3_path).data(), source.get(&version_3_path).data());
    copy.get(DATA).expect(404);
    assert_eq!(import(&node, source, &["--rotate"]), "same\nsame");
    daemon.stop();
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn repeated_import_follows_the_source_only_with_rotate() {
    let bao = OpenBao::for_test();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let source = &bao.client;
    let copy = &Client::socket(&node);
    source.post("secret/config", &json!({"max_versions": 20})).expect(204);
    write(source, 1);
    assert_eq!(import(&node, source, &[]), "created");
    assert_eq!(copy.get(METADATA).data()["max_versions"], 20);
    node.coffer(&["volume", "create", "shop", "--secret", "secret/App/a b"]).assert_success();
    (2..=3).for_each(|number| write(source, number));
    mark(source, "delete", 1);
    mark(source, "destroy", 2);
    assert_eq!(import(&node, source, &[]), "exists");
    assert_eq!(import(&node, source, &["--rotate", "--dry-run"]), "exists");
    assert_eq!(import(&node, source, &["--rotate"]), "rotated");
    assert_eq!(copy.get(DATA).data(), source.get(DATA).data());
    copy.get(&format!("{DATA}?version=1")).expect(404);
    // Once the histories differ, only the current value can follow.
    write(copy, 4);
    assert_eq!(import(&node, source, &["--rotate"]), "rotated");
    assert_eq!(copy.get(DATA).data()["data"]["n"], 3);
    assert_eq!(import(&node, source, &["--rotate"]), "same");
    daemon.stop();
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn import_spares_running_programs_and_unrelated_history() {
    let bao = OpenBao::for_test();
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let source = &bao.client;
    let copy = &Client::socket(&node);
    source.post("secret/config", &json!({"cas_required": true})).expect(204);
    write(source, 1);
    assert_eq!(import(&node, source, &[]), "created");
    node.create_service("web", &["secret/App/a b"], "echo started; sleep 1000");
    node.wait_for_logs("web", "started");
    (2..=3).for_each(|number| write(source, number));
    assert_eq!(import(&node, source, &["--rotate"]), "rotated");
    copy.get(&format!("{DATA}?version=2")).expect(404);
    // The source prunes version 4, so nothing shows that the two histories are the same.
    write(copy, 4);
    (4..=20).for_each(|number| write(source, number));
    assert_eq!(import(&node, source, &["--rotate"]), "rotated");
    let current = copy.get(DATA).data();
    assert_eq!([&current["data"]["n"], &current["metadata"]["version"]], [20, 5]);
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn import_offers_a_new_name_for_one_that_cannot_be_stored() {
    let bao = OpenBao::for_test();
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    bao.client.post("secret/data/R%26D/db", &json!({"data": {"user": "a"}})).expect(200);
    let mut command = node.coffer_command(&["import", "vault", "/"]);
    command.env("VAULT_ADDR", bao.client.url()).env("VAULT_TOKEN", "root");
    let run = Run::execute(&mut command, b"");
    assert!(
        run.code == Some(1) && run.stdout.contains("'secret/R~26D/db', add --escape-names"),
        "{run:?}"
    );
    assert_eq!(import(&node, &bao.client, &["--escape-names"]), "created");
    let copy = Client::socket(&node);
    assert_eq!(copy.get("secret/data/R~26D/db").data()["data"], json!({"user": "a"}));
    for path in
        ["secret/data/R%26D/db", "secret/metadata/R%26D/db", "secret/metadata/R%26D?list=true"]
    {
        copy.get(path).expect(404);
    }
    copy.post("secret/data/R%26D/db", &json!({"data": {}})).expect(400);
}
