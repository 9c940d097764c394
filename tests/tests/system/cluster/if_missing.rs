//! Tests the commands that a playbook repeats: `--if-missing`, `--if-exists` and the node's state.

use coffer_tests::cluster::{self, nodes, token};
use coffer_tests::vault_api::Client;
use coffer_tests::{Node, Run};
use serde_json::Value;

use crate::access::people::{as_root, assert_refused, serving_nodes, words};

fn run(node: &Node, line: &str, input: &str) -> Run {
    node.coffer_with_input(&words(line), input.as_bytes())
}

/// Runs a command that must succeed and say `Created:` or the like. Returns its standard output.
#[track_caller]
fn assert_says(run: Run, word: &str) -> String {
    let has_line = run.stderr.lines().any(|line| line.starts_with(word));
    assert!(run.code == Some(0) && has_line, "expected {word}: {run:?}");
    run.stdout
}

fn state(node: &Node) -> (String, Option<i32>) {
    let run = node.coffer(&words("status --format json"));
    let status: Value = serde_json::from_str(&run.stdout).unwrap();
    (cluster::text(&status, "State"), run.code)
}

#[test]
fn repeated_create_changes_nothing_and_other_settings_fail() {
    // The commands go through the follower.
    let nodes = serving_nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let [_, node] = &nodes;
    node.create_secret("prod/A", b"1");
    for name in ["env", "base"] {
        assert_says(
            run(node, &format!("secret create --if-missing --json {name} -"), "{}"),
            "Created:",
        );
    }

    // Each row has a command, and a change to it that must be refused.
    for (line, from, to) in [
        ("secret create --if-missing --max-age 90d -l a=1 pw -", "a=1", "a=2"),
        ("secret create --if-missing --generate 20 --rotate-every 9d key", "9d", "8d"),
        ("secret create --if-missing --generate 20 raw", "raw", "raw --field a"),
        (
            "volume create --if-missing -d two --node self --env --secret base --secret env",
            "base --secret env",
            "env --secret base",
        ),
        ("config create --if-missing --version-limit 3 site -", "3", "4"),
        ("volume create --if-missing -d v --secret pw --node self", "pw", "key"),
        ("volume create --if-missing -d all --secret pw --all-nodes", "--all-nodes", "--node self"),
        (
            "volume create --if-missing -d e --node self --env --folder prod/ --secret pw --secret env --fixed-names",
            " --fixed-names",
            "",
        ),
        (
            "service create --if-missing -d --name s --replicas 0 --secret-update pinned --secret pw -- true",
            "true",
            "false",
        ),
        ("cert profile create --if-missing shop --dns .shop.example", ".shop.", ".bank."),
        ("cert acme create --if-missing --profile shop --dns a.shop.example --uses 2", "2", "3"),
        ("access token create --if-missing ci --role reader --names shop-*", "reader", "developer"),
        ("cert acme create --if-missing --profile shop --dns b.shop.example --ttl 9d", "9d", "8d"),
        ("access token create --if-missing deploy --for 9d", "9d", "8d"),
    ] {
        assert_says(run(node, line, "first"), "Created:");
        assert_says(run(node, line, "second"), "Unchanged:");
        assert_refused(run(node, &line.replace(from, to), "third"), "already exists, but differs");
    }

    Client::socket(node).delete("coffer/data/raw").expect(204);
    assert_refused(run(node, "secret create --if-missing raw -", "x"), "no current value");

    assert_eq!(as_root(node, "secret read pw"), "first");
    assert_eq!(as_root(node, "access token ls -q").lines().count(), 2);
    assert_eq!(as_root(node, "cert acme ls -q").lines().count(), 2);
}

#[test]
fn join_token_is_created_again_once_it_is_unusable() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let create = || run(&node, "cluster join-token create --if-missing --role worker -q", "");

    assert!(assert_says(create(), "Created:").starts_with("SWMTKN"));
    assert_eq!(assert_says(create(), "Unchanged:"), "");

    as_root(
        &node,
        &format!("cluster join-token revoke {}", as_root(&node, "cluster join-token ls -q")),
    );
    assert_says(create(), "Created:");
}

#[test]
fn missing_binding_is_an_error_unless_allowed() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let revoke = "access revoke --if-exists local:coffer viewer *";

    assert_says(run(&node, revoke, ""), "Revoked:");
    assert_says(run(&node, revoke, ""), "Unchanged:");
    assert_refused(run(&node, "access revoke local:coffer viewer *", ""), "no direct binding");
}

#[test]
fn repeated_init_and_join_check_the_cluster_and_role() {
    let nodes = nodes::<3>();
    let [manager, worker, stranger] = &nodes;
    let _daemons = [manager.start(), worker.start(), stranger.start_cluster()];
    assert_eq!(state(manager), ("none".to_owned(), Some(1)));

    let init = "cluster init --if-missing --task-history-limit 5";
    assert_says(run(manager, init, ""), "Created:");
    assert_eq!(assert_says(run(manager, init, ""), "Unchanged:"), "");
    for (flags, difference) in [
        ("--task-history-limit 6", "task history"),
        ("--api-addr 127.0.0.1:9", "API ports"),
        ("--advertise-addr 192.0.2.9", "with the address"),
        ("--availability drain", "another availability"),
    ] {
        assert_refused(run(manager, &format!("cluster init --if-missing {flags}"), ""), difference);
    }

    let join = |other: &Node, token: &str| {
        run(
            worker,
            &format!("cluster join --if-missing --token - {}", other.address().unwrap()),
            token,
        )
    };
    let single_use = as_root(manager, "cluster join-token create --role worker --uses 1 -q");
    assert_says(join(manager, &single_use), "Created:");
    assert_says(join(manager, &single_use), "Unchanged:");
    assert_refused(join(manager, &token(manager, "manager")), "as a worker");
    assert_refused(join(stranger, &token(stranger, "worker")), "not in the one at");
    assert_refused(run(worker, init, ""), "as a worker");

    let address = manager.address().unwrap();
    let join = format!("cluster join --if-missing --token - {address} --availability");
    assert_says(run(worker, &format!("{join} active"), &single_use), "Unchanged:");
    assert_refused(run(worker, &format!("{join} pause"), &single_use), "another availability");

    assert_eq!(as_root(manager, "node ls -q").lines().count(), 2);
    assert_eq!([state(manager).0, state(worker).0], ["manager", "worker"]);
}

#[test]
fn status_is_json_when_locked_or_unreachable() {
    let node = Node::for_test();
    assert_eq!(state(&node), ("unknown".to_owned(), Some(1)));

    let daemon = node.start();
    as_root(&node, "cluster init --autolock");
    daemon.stop();

    let _daemon = node.start();
    assert_eq!(state(&node), ("locked".to_owned(), Some(2)));
    assert_refused(run(&node, "cluster init --if-missing", ""), "locked");
}
