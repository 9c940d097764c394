//! Tests the rotation panel, and the stream behind it.

mod scale;

use coffer_proto::v1;
use coffer_tests::console::Console;
use coffer_tests::wire::field;
use coffer_tests::{Node, cluster, wait_for};
use prost::Message as _;
use tonic::Code;

use crate::access::people::{Person, as_root, serving_nodes, words};

const PAGE: &str = "secret?name=shop-db";
const FEED: &str = "live-value?kind=secret&name=shop-db";
const WATCH: &str = "/coffer.v1.Rollouts/WatchSecret";

/// Waits until a page shows all of these strings.
#[track_caller]
pub(super) fn wait_for_texts(console: &Console, page: &str, texts: &[&str]) -> String {
    let mut body = String::new();
    coffer_tests::wait::wait_until_none("texts are missing from the page", || {
        let response = console.get(page);
        let page_text = response.text();
        body = response.body;
        let missing = texts.iter().find(|text| !page_text.contains(**text));
        missing.map(|text| (text, page_text)).into_iter().collect()
    });
    body
}

/// Creates a service whose tasks exit once the secret is `bad`.
fn create_service(node: &Node, name: &str, flags: &str) {
    let create_command =
        format!("service create -d --name {name} --update-monitor 1h {flags} -- sh -c");
    let script = "while ! grep -qs bad /run/secrets/shop-db; do sleep 0.3; done; exit 7";
    node.coffer(&[&words(&create_command)[..], &[script]].concat()).assert_ok();
}

fn rotate(node: &Node, value: &str) {
    let args = words("secret rotate --activate=false shop-db -");
    node.coffer_with_input(&args, value.as_bytes()).assert_success();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn panel_follows_canaries_pins_and_lost_nodes() {
    let [node, worker] = cluster::nodes();
    let _daemon = node.start_cluster();
    let worker_daemon = worker.start();
    node.create_secret("shop-db", b"one");
    let console = Console::start(&node);
    wait_for_texts(&console, PAGE, &["Nothing holds it"]);
    create_service(&node, "web", "--replicas 2 --secret shop-db --restart-delay 1h");
    create_service(&node, "old", "--secret shop-db --secret-update pinned");
    let mut stream = console.stream(FEED);
    stream.wait_for("3 of 3 tasks have version 1 Complete");

    rotate(&node, "two");
    node.coffer(&words("secret activate -d --canary 1 shop-db")).assert_success();
    let panel = stream.wait_for("1 of 3 tasks has version 2 Canary running");
    assert_eq!(panel.matches("<li class=\"info reached canary\"").count(), 1, "{panel}");
    assert!(panel.contains("Waiting for the canary") && !panel.contains("lagging"), "{panel}");
    node.coffer(&words("secret activate shop-db@2")).assert_success();
    let panel = stream.wait_for("2 of 3 tasks have version 2 Complete 1 pinned");
    assert!(panel.contains("it is pinned to version 1"), "{panel}");

    rotate(&node, "bad");
    node.coffer(&words("secret activate -d --canary 1 shop-db")).assert_success();
    let panel = stream.wait_for("The canary of version 3 failed");
    assert!(panel.contains("task web.1 on ") && panel.contains("1 failing"), "{panel}");

    cluster::add_worker(&worker, &node);
    create_service(&node, "far", "--secret shop-db --constraint node.role==worker");
    stream.wait_for("2 of 4 tasks have version 2 Needs attention");
    worker_daemon.kill();
    let panel = stream.wait_for("its node is down");
    assert!(panel.contains("Needs attention") && panel.contains("may be incomplete"), "{panel}");

    node.coffer(&words("secret update shop-db --rotate-every 30d")).assert_success();
    node.coffer(&words("secret rotate --generate shop-db")).assert_success();
    stream.wait_for("The scheduled rotation is waiting to create the next version service old is");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn stream_hides_other_teams_and_ends_on_revocation() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let wire = Person::new("dev").invited(&node, "--role developer --names shop-*").wire(&node);
    node.create_secret("shop-db", b"tell-tale");
    node.create_secret("bank-db", b"tell-tale");
    node.coffer_with_input(&words("config create shop-conf -"), b"tell-tale").assert_ok();
    let mut config =
        wire.stream("/coffer.v1.Rollouts/WatchConfig", field(1, b"shop-conf")).unwrap();
    assert!(decode(&config.message().unwrap().unwrap()).groups.is_empty());

    let mut changes = wire.stream(WATCH, field(1, b"shop-db")).unwrap();
    for name in ["shop-web", "bank-web", "bank-api"] {
        create_service(&node, name, "--secret shop-db");
    }
    let rollout = wait_for("all tasks have the secret", || {
        let rollout = decode(&changes.message().unwrap().unwrap());
        (rollout.tally?.reached == 3).then_some(rollout)
    });
    let groups = rollout.groups.iter().map(|group| (group.name.as_str(), group.holders.len()));
    assert_eq!(groups.collect::<Vec<_>>(), [("shop-web", 1), ("", 2)]);
    let records = wait_for("the call appears in the audit log", || {
        let calls = as_root(&node, "audit tail --format {{.Call}}");
        Some(calls.matches(WATCH).count()).filter(|count| *count > 0)
    });
    assert_eq!(records, 1);
    assert!(wire.stream(WATCH, field(1, b"bank-db")).is_err());

    as_root(&node, "access revoke dev developer shop-*");
    let error = wait_for("the stream fails", || changes.message().err());
    assert_eq!(error.code(), Code::PermissionDenied);
}

/// Decodes a message, which must contain neither a value nor another team's name.
fn decode(bytes: &[u8]) -> v1::Rollout {
    let text = String::from_utf8_lossy(bytes);
    assert!(!text.contains("bank-") && !text.contains("tell-tale"), "{text}");
    v1::Rollout::decode(bytes).unwrap()
}
