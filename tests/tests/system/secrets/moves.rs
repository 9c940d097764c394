//! Tests for renaming and copying secrets.

use coffer_tests::{cluster, needs, wait_until};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::volumes::credentials::{read_credential, request_credential};

#[test]
fn grants_follow_a_rename_without_a_restart() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&[&nodes[0], &nodes[1]])];
    node.create_secret("db", b"one");
    let template = words("secret create --template-driver golang url -");
    node.coffer_with_input(&template, br#"<{{ secret "db" }}>"#).assert_success();
    let script = "cd /run/secrets; while :; do echo $(cat db url); sleep 0.2; done";
    node.create_service("web", &["db", "url"], script);
    node.wait_for_logs("web", "one<one>");
    let task = as_root(node, "service ps -q web");

    assert_eq!(as_root(node, "secret mv db prod/shop/pw"), "No one gains access.\nprod/shop/pw");
    node.create_secret("db", b"unrelated");
    as_root(node, "service update -d --label-add a=b web");
    node.coffer_with_input(&words("secret rotate --wait prod/shop/pw -"), b"two").assert_success();
    node.wait_for_logs("web", "two<two>");
    assert_eq!(as_root(node, "service ps -q web"), task);
    assert_refused(node.coffer(&words("secret rm prod/shop/pw")), "in use");
    for name in ["db", "prod/shop/pw"] {
        wait_until("both names lead to the whole history", || {
            let records = node.coffer(&["audit", "--object", name]).stdout;
            ["CreateService", "renamed to prod/shop/pw", "Rotate"]
                .iter()
                .all(|text| records.contains(text))
        });
    }
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn move_and_copy_first_show_who_gains_access() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let dev = Person::new("dev").invited(&node, "--role developer --names prod/*");
    as_root(&node, "access invite -q ann --role reader --names prod/a/*");
    as_root(&node, "access invite -q bob --role reader --names prod/b/*");
    let create_command =
        "secret create --json -l env=prod -l com.docker.stack.namespace=s prod/a/db -";
    node.coffer_with_input(&words(create_command), br#"{"user":"app"}"#).assert_success();

    let plan = as_root(&node, "secret mv --dry-run prod/a/db prod/b/db");
    assert_eq!(plan, "Gains see, read: bob\nLoses see, read: ann");
    let unconfirmed = dev.coffer("secret cp prod/a/db prod/b/db");
    assert!(unconfirmed.stdout.starts_with("Gains see, read: 1 identity"), "{unconfirmed:?}");
    assert_refused(unconfirmed, "pass --yes");
    assert_refused(dev.coffer("secret cp --dry-run prod/a/db test/db"), "may not write");
    dev.coffer("secret cp --yes prod/a/db prod/b/db").assert_success();
    assert_refused(dev.coffer("secret mv --yes prod/a/db prod/b/db"), "already exists");

    assert_eq!(as_root(&node, "secret ls prod/b/ --format {{.Labels}}"), "env=prod");
    node.create_service(
        "web",
        &["source=prod/b/db,field=user"],
        "echo $(cat /run/secrets/user); sleep 99",
    );
    node.wait_for_logs("web", "app");
    wait_until("the copy is listed with the reads", || {
        let reads = node.coffer(&words("audit reads prod/a/db --format {{.Reader}},{{.Access}}"));
        reads.stdout.contains("dev,copied")
    });
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unit_on_a_worker_keeps_its_credential_name() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    manager.create_secret("db", b"one");
    manager.coffer(&words("volume create shop --all-nodes --secret db")).assert_success();
    let read = || read_credential(request_credential(&worker, "shop.service", "db"));
    wait_until("the unit reads the secret", || read().as_deref() == Some("one"));
    as_root(&manager, "secret mv db prod/pw");
    assert_eq!(read().as_deref(), Some("one"));
    manager.coffer_with_input(&words("secret rotate prod/pw -"), b"two").assert_success();
    wait_until("the unit reads the new version", || read().as_deref() == Some("two"));
}
