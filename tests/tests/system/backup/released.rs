//! Restores the backups that Coffer 0.10 and 0.11 saved. The script `make` next to each shows what
//! it contains.
//!
//! When a command or its output changes, update the expectations here, but never the backups.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;

use coffer_backup::{Key, Reader};
use coffer_tests::binaries::source_tree;
use coffer_tests::golden::golden_dir;
use coffer_tests::vault_api::Client;
use coffer_tests::{Daemon, Node, consul_api, faketime, wait_for};
use prost::encoding::{decode_key, decode_varint};
use serde_json::json;
use zeroize::Zeroizing;

use super::{IDENTITY, text, write_file};
use crate::access::people::{as_root, words};

/// Ten minutes after the backup was saved.
const SOON_AFTER_SECS: i64 = 1_741_003_926;

fn fixture(version: &str, name: &str) -> PathBuf {
    golden_dir(&format!("backup-{version}")).join(name)
}

/// Restores a backup, which must have these contents. The node needs an address of its own, because
/// the backup has fixed ports.
///
/// The restore looks like a long outage, which starts a hold. The trash and the records of expired
/// tokens and certificates are therefore kept, whatever today's date is.
fn restore<'a>(node: &'a Node, version: &str, contents: &str) -> Daemon<'a> {
    let daemon = node.start();
    let key = write_file(node, "key", IDENTITY.as_bytes());
    let backup = text(&fixture(version, "backup.age"));

    let output = node.coffer(&["backup", "restore", "-i", &key, &backup]).assert_ok();
    for expected in [contents, "SWMKEY-1-"] {
        assert!(output.contains(expected), "{output}");
    }
    daemon
}

fn restore_0_10(node: &Node) -> Daemon<'_> {
    restore(node, "0.10", "19 secrets, 3 configs, 2 volumes, 7 services, 2 nodes")
}

/// Asserts that a command prints each of the texts, ignoring line breaks and alignment.
#[track_caller]
pub(crate) fn assert_prints(node: &Node, command: &str, expected: &[&str]) {
    let run = node.coffer(&words(command));
    let output = words(&run.stdout).join(" ");
    for text in expected {
        assert!(output.contains(text), "'{command}' should print '{text}': {run:?}");
    }
}

/// Returns a node whose clock is set to a date, in seconds since the Unix epoch.
fn node_at(date_secs: i64) -> Node {
    let [node] = faketime::nodes();
    faketime::step(&node, date_secs - coffer_os::clock::now().secs().cast_signed());
    node
}

#[test]
fn backup_from_0_10_restores_all_of_its_objects() {
    let node = &Node::for_test().with_address();
    let _daemon = restore_0_10(node);

    assert_secrets_and_configs(node);
    assert_access_and_cases(node);
    assert_workloads_and_settings(node);

    assert_eq!(as_root(node, "secret read driven"), "from the plugin");
    let metadata = Client::socket(node).get("kv/metadata/app").data();
    assert_eq!(metadata["versions"]["2"]["deletion_time"], "2025-03-03T12:00:17.499021934Z");
    assert_prints(node, "cluster join-token ls", &["worker revoked 0/3"]);
    assert_prints(node, "access export", &["grant local:coffer operator *"]);
    assert_prints(node, "access token ls", &["8aaa29115dd7 app 2025-12-26"]);
    assert_prints(node, "cert ca", &["Coffer workload root 1da1e7516816"]);
    assert_prints(node, "status", &["since the restore: worker, dormant"]);

    let items = [
        "developer over bob-* from 2025-03-03T12:00:40Z to 2025-03-03T12:00:57Z",
        "replaced bob-key v1",
        // Version 0.10 did not see that his variables could have taken the replacements.
        "exposed prod/shop/SMS_KEY v1-v2",
        "exposed prod/shop/MAIL_KEY v1-v2",
    ];
    assert_prints(node, "exposure case:1", &items);
}

#[test]
fn backup_from_0_11_restores_all_of_its_objects() {
    let node = &Node::for_test().with_address();
    let _daemon = restore(node, "0.11", "18 secrets, 3 configs, 3 volumes, 7 services, 2 nodes");

    assert_secrets_and_configs(node);
    assert_access_and_cases(node);
    assert_workloads_and_settings(node);
}

/// This and the next two functions check what every golden backup and state directory has.
pub(crate) fn assert_secrets_and_configs(node: &Node) {
    as_root(node, "secret undelete trashed");
    for (secret, value) in [
        ("db", "third"),
        ("db@1", "first"),
        ("db@stable", "second"),
        ("db@pending", "fourth"),
        ("--field password login", "hunter2"),
        ("rolled-back", "good"),
        ("tested", "passed its canary"),
        ("testing@pending", "still in its canary"),
        ("staging/shop/API_KEY", "sk_live_first"),
        ("trashed", "from the trash"),
    ] {
        assert_eq!(as_root(node, &format!("secret read {secret}")), value, "{secret}");
    }

    assert_prints(node, "secret inspect --pretty db", &["team=shop", "2 (previous, stable)"]);
    assert_prints(node, "secret inspect --pretty tested testing", &["v2 passed", "v2 running"]);
    assert_prints(node, "secret inspect --pretty queue", &["Every: 30d Job: rotator"]);
    assert_prints(node, "secret inspect license aging", &["2200-01-01T00:00:00Z", "2025-05-30"]);
    assert_prints(node, "config inspect --pretty motd url", &["welcome", r#"{{ secret "db" }}"#]);

    let vault = Client::socket(node);
    assert_eq!(vault.get("kv/data/app").data()["data"], json!({"number": "three"}));
    let metadata = vault.get("kv/metadata/app").data();
    assert_eq!(metadata["custom_metadata"], json!({"owner": "shop"}));
    assert_eq!(metadata["cas_required"], true);
    assert_eq!(metadata["versions"]["1"]["destroyed"], true);
    assert_ne!(metadata["versions"]["2"]["deletion_time"], "");
}

pub(crate) fn assert_access_and_cases(node: &Node) {
    let policy = as_root(node, "access export");
    let roles = "viewer auditor reader registrar certifier deployer operator developer admin";
    for role in words(roles) {
        assert!(policy.contains(&format!("grant {role}s {role} {role}-*\n")), "{role}: {policy}");
        assert!(policy.contains(&format!("group {role}s member\n")), "{role}: {policy}");
    }
    for line in [
        "grant alice developer shop-*",
        "issuer hub github https://hub.example keys=",
        "issuer lab gitlab https://lab.example keys=",
        "issuer k8s kubernetes https://k8s.example audience=vault keys=",
        "issuer nomad jwt https://nomad.example id-claim=job require-claim=region",
        "session-lifetime=30m",
        "issuer corp oidc https://corp.example client-id=coffer client-secret-name=sso-secret",
        "scope=groups groups-claim=teams redirect=localhost:8250 ca=",
        "device-flow private",
        "jwt hub repository_id=456 environment=prod",
        "jwt k8s sub=system:serviceaccount:shop:web renewable",
    ] {
        assert!(policy.contains(line), "{line}: {policy}");
    }
    assert_prints(node, "access ls", &["suspended identity suspended", "carol identity active"]);
    assert_prints(node, "access token ls", &["app 2025-12-26", "10.0.0.0/8"]);
    assert_prints(node, "cluster join-token ls", &["0/3"]);

    assert_prints(node, "exposure ls", &["case:1 bob", "case:2 leaked@1 closed", "node:removed"]);
    let items = [
        "adopted service:bob-adopted",
        "frozen service:bob-frozen",
        "removed service:bob-removed",
        "developer over bob-* from 2025-03-03T",
        "exposed prod/shop/API_KEY v1",
        "active variables:prod/shop/*",
        "bob-key v1",
        "accepted prod/shop/LOG_LEVEL v1",
        "certs:service:bob-removed",
    ];
    assert_prints(node, "exposure case:1", &items);
    assert_prints(node, "exposure case:2", &["confirmed leaked v1", "root confirmed"]);
    assert_prints(node, "exposure case:4", &["exposed cluster:root-ca", "active cluster:nodes"]);
    let items = ["adopted binding:alice:reader:team-a-*", "active binding:member:reader:team-b-*"];
    assert_prints(node, "exposure case:5", &items);
}

pub(crate) fn assert_workloads_and_settings(node: &Node) {
    let web = [
        "Placement node.hostname==worker",
        "Secrets db, login (field password) (env PASSWORD), db@stable Configs url",
        "Certificate client,use=client,per=task",
    ];
    assert_prints(node, "service inspect --pretty web", &web);
    assert_prints(node, "service inspect web", &["MODE=updated", "MODE=live"]);
    assert_prints(node, "service inspect --pretty image", &["nginx:1.27 Ports 8080:80/udp"]);
    assert_prints(node, "service ls", &["rotator replicated-job 0/1 (1/1 completed)"]);
    assert_prints(node, "volume ls", &["files db", "shop 5 files"]);

    let certificates = ["www.shop.example, 10.0.0.5 user root shop", "service web", "task web.1"];
    assert_prints(node, "cert ls --all", &certificates);
    assert_prints(node, "cert ls --all --filter name=leaked.shop.example", &["revoked"]);
    assert_prints(node, "cert profile ls", &["shop .shop.example, 10.0.0.0/24 server"]);
    assert_prints(node, "cert acme ls", &["shop acme.shop.example 1/1"]);
    assert_prints(node, "cert ca", &["Coffer workload root"]);
    assert_prints(node, "cluster ca log --verify", &["chain intact"]);

    let api = ["Minimum TLS: 1.3", "192.0.2.0/24=proxy-protocol", "DNS: 8600"];
    assert_prints(node, "cluster api", &api);
    assert_prints(node, "webhook inspect", &["http://127.0.0.1:9"]);
    assert_prints(node, "status", &["/dev/null/backups"]);

    let consul = consul_api::client_with_role(node, "new-admin", "admin", "*");
    let keys =
        wait_for("Consul's API", || consul.try_send("GET", "kv/shop/color", b"")).expect(200);
    assert_eq!((&keys[0]["Value"], &keys[0]["Flags"]), (&json!("Ymx1ZQ=="), &json!(42)));
    let instances = consul.get("catalog/service/proxy").expect(200);
    assert_eq!(instances[0]["ServiceTags"], json!(["edge"]));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn token_from_0_10_works_until_it_expires() {
    let token = fs::read_to_string(fixture("0.10", "token.txt")).unwrap();

    for (years, status) in [(0, 200), (100, 403)] {
        let node = node_at(SOON_AFTER_SECS + years * 365 * 86_400);
        let _daemon = restore_0_10(&node);
        assert_eq!(as_root(&node, "secret read db"), "third");
        Client::socket(&node).with_token(token.trim()).get("coffer/data/db").expect(status);
    }
}

#[test]
fn backups_have_every_kind_of_record() {
    // Links are merged only once a team has 8,192 of them, and are then stored like other links.
    // Only 0.10 had drivers. Add the kinds that are newer than a release to its list.
    assert_eq!(absent_kinds("0.10"), ["former_login", "merged_link", "joined_with"]);
    assert_eq!(absent_kinds("0.11"), ["driver", "merged_link"]);
}

/// Returns the kinds of record that this build knows, but that a release's backup does not have.
fn absent_kinds(version: &str) -> Vec<String> {
    // The records that consist of parts, by their numbers in `SnapshotRecord`.
    const PARTS: [(u32, &str); 3] =
        [(165, "AcmePart"), (180, "WorkloadPart"), (880, "ExposurePart")];

    let key = Key::new(&Zeroizing::new(IDENTITY.into()), &Zeroizing::default()).unwrap();
    let file = File::open(fixture(version, "backup.age")).unwrap();
    let (mut reader, _) = Reader::start(key.open(file).unwrap()).unwrap();
    reader.read_keyring().unwrap();

    // Each record and each part has a single field, whose number tells its kind.
    let mut present = BTreeSet::new();
    while let Some(record) = reader.read_record().unwrap() {
        let mut bytes = record.as_slice();
        let (number, _) = decode_key(&mut bytes).unwrap();
        present.insert(("SnapshotRecord", number));

        if let Some((_, message)) = PARTS.iter().find(|(part, _)| *part == number) {
            let _length = decode_varint(&mut bytes).unwrap();
            present.insert((*message, decode_key(&mut bytes).unwrap().0));
        }
    }

    let schema = source_tree().join("proto/proto/coffer/v1/stored.proto");
    let schema = fs::read_to_string(schema).unwrap();
    let mut message = "";
    let mut absent = Vec::new();
    for line in schema.lines() {
        match words(line)[..] {
            ["message", name, _] => message = name,
            [_, field, "=", number] if message == "SnapshotRecord" || message.ends_with("Part") => {
                let number = number.trim_end_matches(';').parse().unwrap();
                absent.extend((!present.contains(&(message, number))).then(|| field.to_owned()));
            }
            _ => {}
        }
    }
    absent
}

#[test]
fn secret_with_a_driver_is_restored_as_ordinary() {
    let node = Node::for_test().with_address();
    let _daemon = restore_0_10(&node);
    as_root(&node, "secret undelete driven-trashed");

    // 0.10 refused to rename or schedule these secrets.
    for name in ["driven", "driven-trashed"] {
        as_root(&node, &format!("secret mv {name} new-{name}"));
        assert_eq!(as_root(&node, &format!("secret read new-{name}")), "from the plugin");
        as_root(&node, &format!("secret update --rotate-every 30d new-{name}"));
    }

    // If the driver returned no value, 0.10 did not create the secret at all.
    assert!(!as_root(&node, "secret ls").contains("driven-failed"));
}
