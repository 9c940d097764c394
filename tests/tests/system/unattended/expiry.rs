//! Expiry dates and maximum ages.

use coffer_tests::vault_api::Client;
use coffer_tests::{Node, Run, cluster, wait_until};
use serde_json::json;

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};

const DATE: &str = "2100-01-31T00:00:00Z";

/// Runs a command that reads a value from standard input.
fn write(node: &Node, line: &str, value: &str) -> Run {
    node.coffer_with_input(&words(&format!("{line} -")), value.as_bytes())
}

fn expiry(node: &Node, name: &str, field: &str) -> String {
    as_root(node, &format!("secret inspect {name} --format {{{{.Expiry.{field}}}}}"))
}

fn list_secrets(node: &Node, filter: &str) -> String {
    as_root(node, &format!("secret ls -f expires={filter} --format {{{{.Name}}}}"))
}

#[test]
#[ignore = "slow: run .ci/run"]
fn expired_secret_is_listed_and_still_delivered() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("plain", b"x");
    assert!(!as_root(&node, "secret ls").contains("EXPIRES"));
    write(&node, "secret create --expires 10d near", "x").assert_success();
    write(&node, "secret create --max-age 90d far", "x").assert_success();
    write(&node, "secret create --max-age 1s old", "still-valid").assert_success();
    wait_until("the secret expires", || list_secrets(&node, "past") == "old");
    for (filter, names) in [("soon", "near\nold"), ("91d", "far\nnear\nold"), ("never", "plain")] {
        assert_eq!(list_secrets(&node, filter), names, "{filter}");
    }
    let table = as_root(&node, "secret ls");
    assert!(
        ["EXPIRES", "in 10 days", "expired "].iter().all(|text| table.contains(text)),
        "{table}"
    );
    assert!(as_root(&node, "secret inspect --pretty far").contains("Maximum age:       90d"));

    assert_eq!(as_root(&node, "secret read old"), "still-valid");
    Client::socket(&node).get("coffer/data/old").expect(200);
    node.create_service("web", &["old"], "echo $(cat /run/secrets/old); sleep 99");
    node.wait_for_logs("web", "still-valid");

    as_root(&node, "secret update --max-age none old");
    as_root(&node, "secret update --expires never near");
    assert_eq!(list_secrets(&node, "any"), "far");
    assert_refused(node.coffer(&words("secret ls -f expires=later")), "expected soon, past");
    assert_refused(write(&node, "config create --expires 1d site", "x"), "configs cannot expire");
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn expiry_date_stays_with_its_value() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&[&nodes[0], &nodes[1]])];
    write(node, "secret create --field a --expires 2099-01-01 key", "one").assert_success();
    assert_eq!(write(node, "secret rotate --field a --expires 2100-01-31 key", "two").stderr, "");
    assert_eq!(expiry(node, "key", "ExpiresAt"), DATE);
    wait_until("the date is audited", || {
        node.coffer(&words("audit --object key")).stdout.contains(&format!("expires {DATE}"))
    });

    let undated = write(node, "secret rotate key", "three");
    assert!(undated.stderr.contains("the new one has none"), "{undated:?}");
    assert_eq!(list_secrets(node, "any"), "");
    as_root(node, "secret rollback key");
    Client::socket(node).post("coffer/data/key", &json!({"data": {"a": "four"}})).expect(200);
    let patched = write(node, "secret rotate --field note key", "five");
    assert!(patched.stderr.contains("keeps the old expiry date"), "{patched:?}");
    assert_eq!(expiry(node, "key", "ExpiresAt"), DATE);
    write(node, "secret rotate --field a --expires never key", "six").assert_success();
    assert_eq!(list_secrets(node, "any"), "");
    as_root(node, "secret rollback key");
    assert_eq!(expiry(node, "key", "ExpiresAt"), DATE);
}

#[test]
fn secret_expires_with_its_certificate() {
    const CERTIFICATE: &str = include_str!("../../../../pki/vectors/authority-p384.pem");
    const NOT_AFTER: &str = "2046-12-12T16:54:41Z";
    let node = Node::for_test();
    let daemon = node.start_cluster();

    let put =
        |data| Client::socket(&node).post("coffer/data/tls", &json!({ "data": data })).expect(200);
    put(json!({ "cert": CERTIFICATE, "key": "k" }));
    assert_eq!(expiry(&node, "tls", "ExpiresAt"), NOT_AFTER);
    as_root(&node, "secret cp tls copy");
    put(json!({ "cert": "-----BEGIN CERTIFICATE-----\nnone\n-----END CERTIFICATE-----" }));
    write(&node, "secret rotate --field cert copy", "gone").assert_success();
    assert_eq!(list_secrets(&node, "any"), "");

    // An object keeps its date, unless a new certificate expires sooner.
    as_root(&node, "secret update --expires 2100-01-31 tls");
    put(json!({ "cert": CERTIFICATE }));
    assert_eq!(expiry(&node, "tls", "ExpiresAt"), NOT_AFTER);
    as_root(&node, "secret update --expires 2100-01-31 tls");
    put(json!({ "cert": CERTIFICATE, "note": "n" }));
    assert_eq!(expiry(&node, "tls", "ExpiresAt"), DATE);
    as_root(&node, "secret rm tls");

    write(&node, "secret create --warn-before 9999d pem", CERTIFICATE).assert_success();
    daemon.kill();
    let _daemon = node.start();
    assert!(as_root(&node, "status").contains("pem on 2046-12-12"));

    as_root(&node, "secret update --expires 2100-01-31 pem");
    assert_eq!(expiry(&node, "pem", "ExpiresAt"), DATE);
    as_root(&node, "secret update --expires never pem");
    assert_eq!(list_secrets(&node, "any"), "");

    // The override belongs to one version.
    write(&node, "secret rotate pem", &format!("\n{CERTIFICATE}")).assert_success();
    assert_eq!(expiry(&node, "pem", "ExpiresAt"), NOT_AFTER);
}

#[test]
fn expiry_survives_copy_rename_undelete_and_restart() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    write(&node, "secret create --max-age 30d key", "x").assert_success();
    let deadline = expiry(&node, "key", "ExpiresAt");
    for line in ["update --warn-before 40d key", "cp key copy", "mv key moved", "rm copy"] {
        as_root(&node, &format!("secret {line}"));
    }
    assert_eq!(as_root(&node, "secret ls --deleted -q -f expires=never"), "");
    as_root(&node, "secret undelete copy");
    daemon.kill();
    let daemon = node.start();
    assert_eq!(expiry(&node, "copy", "Date"), deadline);
    assert_eq!(expiry(&node, "copy", "MaxAge"), "30d");
    let status = as_root(&node, "status --format json");
    let is_mentioned = ["copy on ", "moved on ", "key on "].map(|name| status.contains(name));
    assert_eq!(is_mentioned, [true, true, false], "{status}");
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn expiry_is_hidden_from_other_teams() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let ann = Person::new("ann").invited(&node, "--role deployer --names shop-*");
    for (name, date) in [("shop-key", "1d"), ("bank-key", "1d"), ("bank-old", "2001-01-01")] {
        write(&node, &format!("secret create --expires {date} {name}"), "x").assert_success();
    }
    for line in ["status", "secret ls -f expires=soon"] {
        let output = ann.coffer(line).assert_ok();
        assert!(output.contains("shop-key") && !output.contains("bank-"), "{output}");
    }
    assert_refused(ann.coffer("secret update --expires never shop-key"), "may not");
    daemon.stop();
}

#[test]
fn unchanged_value_warns_that_its_date_was_kept() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("key", b"same");
    let file = node.scratch().file("value", b"same");
    let run = node.coffer(&["secret", "rotate", "--expires", "90d", "key", file.to_str().unwrap()]);
    assert!(run.stderr.contains("coffer secret update --expires"), "{run:?}");
}
