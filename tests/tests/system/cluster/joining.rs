//! Tests joining a cluster with different tokens and through different managers.

use coffer_pki::token::{JoinToken, RootDigest};
use coffer_tests::cluster::{form, join, nodes, token, voters};
use coffer_tests::proxy::proxy;
use coffer_tests::{Node, faketime, wait_until};

const HOUR: i64 = 3_600;
const NO_TOKEN: &str = "A valid join token is necessary to join this cluster";

#[test]
fn three_nodes_become_voting_managers() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
        let format = "{{.Status}} {{.ManagerStatus}}";
        wait_until("all nodes are ready", || {
            let mut lines = node.coffer(&["node", "ls", "--format", format]).assert_ok();
            lines = lines.lines().map(str::trim).collect::<Vec<_>>().join(",");
            let mut states: Vec<_> = lines.split(',').collect();
            states.sort_unstable();
            states == ["Ready Leader", "Ready Reachable", "Ready Reachable"]
        });
        assert_eq!(node.coffer(&["status"]).code, Some(0));
    }
    let text = "This node is already part of a cluster. Use \"coffer cluster leave\" to leave this cluster and join another one.";
    let root = nodes[0].coffer(&["cluster", "ca"]).assert_ok();
    let token = token(&nodes[0], "manager");
    let digest = JoinToken::parse(&token).expect("the token is valid").root;
    assert!(RootDigest::of(&root) == digest, "the root CA should match the token's digest: {root}");
    assert_eq!(nodes[2].coffer(&["cluster", "ca"]).assert_ok(), root);
    join(&nodes[1], &nodes[0], &token).assert_refused(text);
    nodes[1].coffer(&["cluster", "init"]).assert_refused(text);
    for daemon in daemons {
        daemon.stop();
    }
}

/// A rejected node stays outside the cluster, and can still join with the right token.
// Covers cases 21, C47 in docs/attacks.md.
#[test]
fn join_with_wrong_token_is_rejected() {
    let nodes = nodes::<3>();
    let [first, other, new] = &nodes;
    let _daemons = [first.start_cluster(), other.start_cluster(), new.start()];
    let assert_refused = |token: &str, text: &str| {
        let run = join(new, first, token);
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{run:?}");
        assert!(run.stderr.contains(text), "expected {text:?}: {run:?}");
        assert!(new.coffer(&["node", "ls"]).stderr.contains("not in a cluster"));
        assert!(!new.state_dir().join("cluster").exists());
    };
    let valid_token = token(first, "manager");
    assert_refused("SWMTKN-1-nonsense", "join token");
    assert_refused(&token(other, "manager"), "remote CA does not match fingerprint");
    assert_eq!(
        first.coffer(&["node", "ls", "-q"]).assert_ok().lines().count(),
        1,
        "no node record should be created"
    );
    // Change the last character, so that the root digest matches but the secret does not.
    let last_char = if valid_token.ends_with('0') { "1" } else { "0" };
    assert_refused(&format!("{}{last_char}", &valid_token[..valid_token.len() - 1]), NO_TOKEN);
    first.coffer(&["cluster", "join-token", "--rotate", "manager"]).assert_ok();
    assert_refused(&valid_token, NO_TOKEN);
    let offline_node = Node::for_test().with_address();
    let run = join(new, &offline_node, &valid_token);
    assert!(run.stderr.contains("cannot reach a manager at"), "{run:?}");
    let output = join(new, first, &token(first, "manager")).assert_ok_trimmed();
    assert_eq!(output, "This node joined a cluster as a manager.");
    wait_until("both managers are voters", || voters(first) == 2);
}

// Covers case C52 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn join_with_skewed_clock_reports_the_offset() {
    let [first, second] = nodes::<2>();
    let environment = faketime::environment(&second);
    let second = second.with_environment(environment);
    faketime::step(&second, 2 * HOUR);
    let _daemons = [first.start_cluster(), second.start()];
    let token = token(&first, "manager");
    for (offset, text) in [
        (2 * HOUR, "ahead of the manager's: correct whichever clock is wrong"),
        (-2 * HOUR, "behind the manager's"),
        (48 * HOUR, "ahead of"),
        (-48 * HOUR, "behind"),
    ] {
        faketime::step(&second, offset);
        // The reported offset is approximate, because the clocks keep running.
        let exact = format!("clock is {}", offset.unsigned_abs() / 100);
        let off_by_one = format!("clock is {}", offset.unsigned_abs() / 100 - 1);
        wait_until("the error reports the offset", || {
            let run = join(&second, &first, &token);
            let shows_offset = run.stderr.contains(&exact) || run.stderr.contains(&off_by_one);
            run.code == Some(1) && shows_offset && run.stderr.contains(text)
        });
        assert_eq!(first.coffer(&["node", "ls", "-q"]).assert_ok().lines().count(), 1, "{offset}");
    }
    faketime::step(&second, 0);
    wait_until("the node joins", || join(&second, &first, &token).code == Some(0));
}

/// Uses a single-use token created on the leader, and a one-hour token created on a follower.
#[test]
fn managers_join_with_limited_tokens() {
    let nodes = nodes::<3>();
    let [first, second, third] = &nodes;
    let _daemons = [first.start_cluster(), second.start(), third.start()];
    let create = |node: &Node, extra_args: &[&str]| {
        let args = ["cluster", "join-token", "create", "-q"];
        node.coffer(&[&args[..], extra_args].concat()).assert_ok_trimmed()
    };
    let single_use = create(first, &["--role", "manager", "--uses", "1"]);
    assert_eq!(
        join(second, first, &single_use).assert_ok_trimmed(),
        "This node joined a cluster as a manager."
    );
    assert!(join(third, first, &single_use).stderr.contains(NO_TOKEN));
    create(second, &["--role", "worker", "--uses", "1"]);
    let hour_token = create(second, &["--role", "manager", "--ttl", "1h"]);
    assert_eq!(
        join(third, second, &hour_token).assert_ok_trimmed(),
        "This node joined a cluster as a manager."
    );
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
        let format = "{{.Role}} {{.Status}} {{.Uses}}";
        let listing = node.coffer(&["cluster", "join-token", "ls", "--format", format]).assert_ok();
        let expected = "manager good 1\nworker good 0/1\nmanager used up 1/1\n";
        assert_eq!(listing, expected, "tokens should be listed newest first");
    }
    let id = coffer_tests::cluster::id(third);
    wait_until("the manager is demoted", || first.coffer(&["node", "demote", &id]).code == Some(0));
    let statuses =
        second.coffer(&["cluster", "join-token", "ls", "--format", "{{.Status}}"]).assert_ok();
    assert_eq!(
        statuses, "revoked\ngood\nrevoked\n",
        "tokens that the demoted manager may have seen should be revoked"
    );
}

/// Joins through a follower, and reads the token from a pipe to keep it out of the arguments.
#[test]
fn nodes_can_join_through_any_manager() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes[..2]);
    let _third = nodes[2].start();
    let token = token(&nodes[1], "manager");
    let args = ["cluster", "join", "--token", "-", nodes[1].address().unwrap()];
    nodes[2].coffer_with_input(&args, token.as_bytes()).assert_ok();
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn join_retries_when_the_first_connection_hangs() {
    let [manager, node] = nodes::<2>();
    let _daemons = [manager.start_cluster(), node.start()];
    let silent_listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let targets =
        [silent_listener.local_addr().unwrap().to_string(), manager.address().unwrap().to_owned()];
    let proxy_addr = proxy(move |number| targets[number.min(1)].clone()).unwrap();
    node.coffer(&["cluster", "join", "--token", &token(&manager, "worker"), &proxy_addr])
        .assert_ok();
}
