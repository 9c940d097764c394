//! Tests the webhook against a real HTTPS receiver.

use std::collections::BTreeSet;

use coffer_tests::cluster::{form, leader, nodes, wait_for_write};
use coffer_tests::receiver::{KEY, PATH, Receiver};
use coffer_tests::{Node, wait_until};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::backup;

fn inspect(node: &Node, field: &str) -> String {
    node.coffer(&["webhook", "inspect", "--format", &format!("{{{{json .{field}}}}}")]).stdout
}

#[test]
#[ignore = "slow: run .ci/run"]
fn warning_is_reported_once_across_a_leader_change() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let receiver = Receiver::start();
    let first = leader(&nodes.each_ref());
    let follower = &nodes[(first + 1) % 3];
    receiver.subscribe(follower);
    follower.coffer(&words("secret create blog --generate --max-age 1s")).assert_success();
    receiver.wait_for("warning.began", "secrets-expired");
    wait_until("the delivery is replicated", || {
        inspect(follower, "Warnings").contains("secrets-expired")
    });

    daemons.remove(first).kill();
    let warning = receiver.wait_for("warning.began", "manager-unreachable/");
    assert_eq!(warning.body["data"]["urgent"], true);
    wait_for_write(follower);
    follower.coffer(&words("secret create shop --generate --max-age 1s")).assert_success();
    receiver.wait_for("warning.changed", "shop");
    follower.coffer(&words("secret rm blog shop")).assert_success();
    receiver.wait_for("warning.ended", "secrets-expired");
    let attempts = receiver.attempts("warning.began", "secrets-expired");
    assert_eq!(
        attempts.iter().map(|attempt| &attempt.id).collect::<BTreeSet<_>>().len(),
        1,
        "{attempts:?}"
    );

    daemons.remove(0).kill();
    receiver.wait_for("warning.began", "no-leader/");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn hanging_receiver_blocks_nothing_and_loses_nothing() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let receiver = Receiver::start();
    receiver.subscribe(&node);
    receiver.respond_with(None);
    let dana = Person::new("dana").invited(&node, "");
    let id = dana
        .coffer("access request -q reader shop-* --for 1h --reason <!channel>")
        .assert_ok_trimmed();
    let attempts = || receiver.attempts("access.requested", &id);
    wait_until("the receiver hangs", || !attempts().is_empty());
    node.create_secret("db", b"value");
    assert_refused(node.coffer(&["webhook", "test"]), "no response within 5 s");
    // This also writes a snapshot, from which the daemon restarts.
    node.coffer(&words("cluster rotate-keys")).assert_success();
    daemon.stop();

    receiver.respond_with(Some(200));
    let _daemon = node.start();
    let delivery = receiver.wait_for("access.requested", &id);
    assert_eq!(delivery.id, attempts()[0].id);
    assert_eq!(delivery.body["data"]["reason"], "<!channel>");
    assert!(delivery.body["text"].as_str().unwrap().contains("Reason: &lt;!channel&gt;"));
    wait_until("the queue is empty", || inspect(&node, "Queued") == "0\n");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn failed_rotation_is_reported_once_without_its_value() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let receiver = Receiver::start();
    as_root(&node, "secret create db --generate");
    let mut job = words(
        "service create -d --name job --mode replicated-job --restart-condition none --secret source=db@standby,target=standby -- sh -c",
    );
    job.push("cat /run/secrets/standby >&2; exit 3");
    node.coffer(&job).assert_ok();
    receiver.subscribe(&node);
    node.coffer(&words("secret update db --rotate-every 1s --rotate-job job")).assert_success();
    let failure = receiver.wait_for("rotation.failed", "job");
    assert_eq!(failure.body["data"]["secret"], "db");
    // The job is retried before the warning has lasted long enough to be sent.
    let warning = receiver.wait_for("warning.began", "rotation");
    assert!(
        receiver.attempts("rotation.failed", "").iter().all(|attempt| attempt.id == failure.id)
    );
    let password = node.coffer(&["secret", "read", "db@pending"]).assert_ok();
    assert!(!format!("{failure:?}{warning:?}").contains(password.trim()));
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn webhook_needs_an_admin_and_hides_its_credentials() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let receiver = Receiver::start();
    let url = format!("{}{PATH}", receiver.origin);
    let dana = Person::new("dana").invited(&node, "--role admin --names shop-*");
    for verb in ["set -", "inspect", "test", "rm"] {
        assert_refused(
            dana.coffer_with_input(&format!("webhook {verb}"), url.as_bytes()),
            "whole cluster",
        );
    }
    as_root(&node, "access grant dana admin *");
    let mut output =
        assert_refused(node.coffer(&["webhook", "set", &url]), "not accepted as an argument");
    assert_refused(dana.coffer_with_input("webhook set -", b"http://10.0.0.1:80/"), "use https://");
    assert!(dana.coffer_with_input("webhook set -", url.as_bytes()).assert_ok().contains("whsec_"));
    // The receiver's certificate is not trusted without --ca.
    output += &assert_refused(dana.coffer("webhook test"), "certificate");

    output += &receiver.subscribe(&node);
    receiver.respond_with(Some(307));
    output += &assert_refused(dana.coffer("webhook test"), "status 307");
    assert_eq!(receiver.attempts("test", "").len(), 1, "the redirect was followed");
    output.extend(["webhook inspect", "status", "audit"].map(|line| as_root(&node, line)));
    assert!(output.contains(&receiver.origin), "{output}");
    output += &daemon.log();
    assert!(!output.contains(PATH) && !output.contains(KEY), "{output}");
    dana.coffer("webhook rm").assert_ok();
    assert_refused(dana.coffer("webhook test"), "no webhook is set");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restore_keeps_the_webhook_but_not_its_queue() {
    let [old, new] = nodes();
    let daemon = old.start_cluster();
    let receiver = Receiver::start();
    receiver.subscribe(&old);
    receiver.respond_with(Some(503));
    old.coffer(&words("secret create early --generate --rotate-every 1d --rotate-job later"))
        .assert_success();
    old.coffer(&words("secret create db --generate --rotate-every 1s --rotate-job missing"))
        .assert_success();
    wait_until("a delivery fails", || !receiver.attempts("rotation.failed", "").is_empty());
    assert!(receiver.attempts("rotation.failed", "early").is_empty(), "no round is due");
    let file = backup::save(&old, "backup");
    daemon.stop();

    receiver.respond_with(Some(200));
    let _daemon = new.start();
    let key = new.scratch().file("identity", backup::IDENTITY.as_bytes());
    as_root(&new, &format!("backup restore -i {} {}", key.display(), file.display()));
    as_root(&new, "webhook test");
    wait_until("the queue is empty", || inspect(&new, "Queued") == "0\n");
    let attempts = receiver.attempts("rotation.failed", "missing");
    assert!(attempts.iter().all(|attempt| attempt.status == Some(503)), "{attempts:?}");
}
