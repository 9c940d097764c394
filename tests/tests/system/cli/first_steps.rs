//! Tests the words and flags that people try before they have read anything.

use coffer_tests::{Node, cluster};

use crate::access::people::{as_root, assert_refused, words};
use crate::tasks::run::shell;

#[test]
fn verbs_of_other_tools_work_or_name_ours() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");

    assert_eq!(as_root(node, "secret list --format {{.Name}}"), "pw");
    assert_eq!(as_root(node, "secret get pw"), "one");
    for (line, commands) in [
        ("secrets set pw=hunter2", &["coffer secret create", "coffer secret rotate"][..]),
        ("config put pw", &["coffer config create", "coffer config rotate"]),
        ("config get pw", &["coffer config inspect"]),
        ("get pw", &["coffer secret read"]),
        ("kv put pw", &["coffer secret --help"]),
    ] {
        let error = node.coffer(&words(line)).stderr;
        assert!(commands.iter().all(|command| error.contains(command)), "{line}: {error}");
        assert!(!error.contains("edit") && !error.contains("hunter2"), "{line}: {error}");
    }

    as_root(node, "secret delete pw");
    assert_eq!(as_root(node, "secret ls -q"), "");
}

#[test]
fn removal_says_how_long_it_can_be_undone() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    node.create_secret("shop/key", b"one");

    let output = shell(node, "coffer secret rm pw 2>&1").assert_ok();
    assert_eq!(output, "pw\nYou can undo this for 7 days: coffer secret undelete pw\n");
    as_root(node, "secret undelete pw");

    as_root(node, "cluster update --keep-deleted 2h");
    let output = shell(node, "coffer secret rm --yes shop/ 2>&1").assert_ok();
    assert!(output.ends_with(" key@1\nYou can undo this for 2 hours.\n"), "{output}");
    assert_eq!(shell(node, "coffer secret rm --purge pw 2>&1").assert_ok(), "pw\n");
}

#[test]
fn wait_takes_its_goal_as_a_separate_word() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");

    assert!(as_root(node, "secret rotate --wait opened --generate pw").contains("v2 is current"));
    assert!(as_root(node, "secret rollback pw --wait opened").contains("v1 is current"));
    assert_eq!(as_root(node, "run echo x --wait opened"), "x --wait opened");
}

#[test]
fn first_node_can_start_drained() {
    let node = &Node::for_test();
    let _daemon = node.start();

    assert_refused(node.coffer(&words("cluster init --availability off")), "invalid availability");
    as_root(node, "cluster init --availability drain");
    assert_eq!(as_root(node, "node ls --format {{.Availability}}"), "Drain");
}

#[test]
fn volume_gains_and_loses_single_nodes() {
    let [manager, worker] = &cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    let worker_id = cluster::add_worker(worker, manager);
    manager.create_secret("pw", b"one");

    let update = |flags: &str| manager.coffer(&words(&format!("volume update -d {flags} shop")));
    let placement = || as_root(manager, "volume inspect --format {{.Placement}} shop");
    manager.coffer(&words("volume create -d shop --secret pw --node self")).assert_success();

    update(&format!("--node-add {worker_id}")).assert_success();
    assert!(placement().contains(&worker_id) && placement().contains(&cluster::id(manager)));
    update("--node-rm self").assert_success();
    assert!(placement().contains(&worker_id) && !placement().contains(&cluster::id(manager)));

    // An empty list would put the volume on every node.
    assert_refused(update(&format!("--node-rm {worker_id}")), "would have no node left");
    assert_refused(update("--node-rm self"), "is not on self");
    update("--all-nodes").assert_success();
    assert_refused(update("--node-add self"), "has no list of nodes");
}
