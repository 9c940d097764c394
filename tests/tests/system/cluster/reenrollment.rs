//! Tests nodes that were offline while certificates expired and the root CA was rotated.

use coffer_tests::cluster::{
    cluster_time, form, id, join, leader, listed_status, status, text, token, voters,
    wait_for_write,
};
use coffer_tests::{Daemon, Node, faketime, wait_for, wait_until};

const DAY: i64 = 86_400;

fn try_write(node: &Node, name: &str) -> bool {
    node.coffer_with_input(&["secret", "create", name, "-"], b"value").code == Some(0)
}

fn certificate_expiry(node: &Node) -> i64 {
    status(node).and_then(|status| status["CertificateExpiry"].as_i64()).unwrap_or(0)
}

fn is_connected(worker: &Node) -> bool {
    status(worker).is_some_and(|status| !text(&status, "ConnectedManager").is_empty())
}

/// One manager misses a root rotation and has to catch up by asking the others. Then the whole
/// cluster is down for more than a year.
// Covers cases C54, C67 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn managers_recover_after_missed_rotation_and_a_year_offline() {
    let nodes = faketime::nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    let [manager, peer] = [1, 2].map(|step| &nodes[(offline + step) % 3]);
    daemons[offline].take().expect("the daemon is running").kill();
    let old_root = manager.coffer(&["cluster", "ca"]).assert_ok();
    // A rotation does not wait for a node that has been down this long.
    for node in &nodes {
        faketime::step(node, DAY / 2);
    }
    wait_until("the root CA is rotated", || {
        let run = manager.coffer(&["cluster", "ca", "--rotate"]);
        run.code == Some(0) && manager.coffer(&["cluster", "ca"]).assert_ok() != old_root
    });
    daemons[offline] = Some(nodes[offline].start());
    wait_until("the manager recovers automatically", || try_write(&nodes[offline], "back"));
    let node_id = id(&nodes[offline]);
    manager.coffer(&["node", "demote", &node_id]).assert_ok();
    wait_until("the node is a worker", || is_connected(&nodes[offline]));
    wait_until("the node is ready", || listed_status(peer, &node_id) == "Ready");
    assert_eq!(id(&nodes[offline]), node_id);
    daemons.into_iter().flatten().for_each(Daemon::stop);
    nodes.iter().for_each(|node| faketime::step(node, 400 * DAY));
    let starting = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let _daemons = starting.map(coffer_tests::daemon::StartingDaemon::wait_until_ready);
    wait_until("the managers find each other", || try_write(manager, "later") && voters(peer) == 2);
    for node in [manager, peer] {
        let time = wait_for("the cluster's time", || cluster_time(node));
        let ahead_secs = time.signed_since(coffer_os::clock::now()) / 1_000_000_000;
        assert!(ahead_secs.abs_diff(400 * DAY) < 3_600, "the time is {}", time.to_second());
    }
    wait_until("the worker finds the managers", || is_connected(&nodes[offline]));
    wait_until("the worker has a certificate again", || certificate_expiry(&nodes[offline]) > 0);
}

/// The worker first returns with an expired certificate after a root rotation, and then without its
/// files.
// Covers case C54 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn worker_reenrolls_with_its_key_or_a_token() {
    let nodes = faketime::nodes::<2>();
    let [first, worker] = &nodes;
    let manager = first.start_cluster();
    let daemon = worker.start();
    join(worker, first, &token(first, "worker")).assert_ok();
    wait_until("the worker has a session", || is_connected(worker));
    let worker_id = id(worker);
    let before = certificate_expiry(first);
    daemon.kill();
    wait_until("the worker is down", || listed_status(first, &worker_id) == "Down");
    manager.stop();
    // A rotation does not wait for a node that has been down this long. A jump of more than a day
    // would not count.
    faketime::step(first, DAY / 2);
    let manager = first.start();
    wait_for_write(first);
    manager.stop();
    faketime::step(first, 75 * DAY);
    let _manager = first.start();
    wait_until("the manager renews its certificate", || {
        certificate_expiry(first) > before + 10 * DAY
    });
    let rotated = first.coffer(&["cluster", "ca", "--rotate"]);
    assert_eq!(rotated.code, Some(0), "{rotated:?}");
    faketime::step(worker, 95 * DAY);
    faketime::step(first, 95 * DAY);
    let daemon = worker.start();
    wait_until("the worker recovers automatically", || is_connected(worker));
    assert!(daemon.log().contains("this worker has a new certificate"), "{}", daemon.log());
    daemon.stop();
    std::fs::remove_dir_all(worker.state_dir().join("cluster"))
        .expect("the cluster directory exists");
    let reenroll_token = first.coffer(&["node", "reenroll", "-q", &worker_id]).assert_ok_trimmed();
    let _daemon = worker.start();
    wait_until("the node joins", || join(worker, first, &reenroll_token).code == Some(0));
    wait_until("the worker has a session", || is_connected(worker));
    assert_eq!(id(worker), worker_id, "the node ID should be unchanged");
    let second_join = join(worker, first, &reenroll_token);
    assert_ne!(second_join.code, Some(0), "{second_join:?}");
}
