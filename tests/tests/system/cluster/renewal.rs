//! Tests certificate renewal. Certificates expire after 90 days, and managers renew their own well
//! before that.

use coffer_tests::cluster::{form, id, join, listed_status, nodes, status, token};
use coffer_tests::{Daemon, Node, faketime, wait_until};

const DAY: i64 = 86_400;

/// Returns the expiry of a manager's certificate, in Unix seconds.
fn certificate_expiry(node: &Node) -> Option<i64> {
    status(node)?["CertificateExpiry"].as_i64()
}

/// Returns the date on a manager's clock, taken from a fresh audit record.
fn day(node: &Node) -> String {
    node.coffer(&["config", "ls", "--stale"]).assert_ok();
    let newest = node.coffer(&["audit", "tail", "-n", "1", "--format", "{{.Time}}"]).assert_ok();
    newest.chars().take_while(|c| *c != 'T').collect()
}

fn try_write(node: &Node, name: &str) -> bool {
    node.coffer_with_input(&["secret", "create", name, "-"], b"value").code == Some(0)
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn managers_renew_certificates_before_they_expire() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| {
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    });
    let daemons = form(&nodes);
    let old_expiries = nodes
        .each_ref()
        .map(|node| certificate_expiry(node).expect("the manager has a certificate"));
    daemons.into_iter().for_each(Daemon::stop);
    // After four fifths of 90 days, every certificate is due for renewal.
    nodes.iter().for_each(|node| faketime::step(node, 75 * DAY));
    let starting = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let daemons = starting.map(coffer_tests::daemon::StartingDaemon::wait_until_ready);
    for (node, old_expiry) in nodes.iter().zip(old_expiries) {
        wait_until("the certificate is renewed", || {
            certificate_expiry(node)
                .is_some_and(|certificate_expiry| certificate_expiry > old_expiry + 70 * DAY)
        });
    }
    // Move past the expiry of the original certificates, and of all connections made with them.
    let before = nodes.each_ref().map(day);
    nodes.iter().for_each(|node| faketime::step(node, 100 * DAY));
    for (node, before) in nodes.iter().zip(before) {
        wait_until("the manager's clock has advanced", || day(node) != before);
    }
    for (index, node) in nodes.iter().enumerate() {
        wait_until("a write succeeds", || try_write(node, &format!("later{index}")));
        wait_until("a read succeeds", || node.coffer(&["secret", "ls"]).code == Some(0));
    }
    daemons.into_iter().for_each(Daemon::stop);
    let starting = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let _daemons = starting.map(coffer_tests::daemon::StartingDaemon::wait_until_ready);
    wait_until("the managers reconnect", || try_write(&nodes[0], "again"));
    for node in &nodes {
        let log =
            std::fs::read_to_string(node.scratch().path("cofferd.err")).expect("the log exists");
        assert!(log.contains("this manager has a new certificate"), "{log}");
    }
}

/// A node's record holds at most two keys, so failed renewals must not evict the key that is in
/// use.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn failed_certificate_write_is_retried_without_lockout() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| {
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    });
    form(&nodes).into_iter().for_each(Daemon::stop);
    nodes.iter().for_each(|node| faketime::step(node, 75 * DAY));
    let blocker = nodes[1].state_dir().join("cluster/identity.new");
    std::fs::create_dir(&blocker).expect("the directory can be created");
    let starting = nodes.each_ref().map(|node| Daemon::spawn(node, node.cofferd()));
    let daemons = starting.map(coffer_tests::daemon::StartingDaemon::wait_until_ready);
    let failure_count = || daemons[1].log().matches("certificate could not be renewed").count();
    wait_until("the renewal has failed three times", || failure_count() >= 3);
    assert!(try_write(&nodes[1], "meanwhile"), "{}", daemons[1].log());
    std::fs::remove_dir(&blocker).expect("the directory is empty");
    wait_until("the certificate is renewed", || {
        daemons[1].log().contains("this manager has a new certificate")
    });
    assert!(try_write(&nodes[1], "afterwards"), "{}", daemons[1].log());
}

#[test]
fn node_renew_rotates_one_certificate_on_demand() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes[..2]);
    let _worker = nodes[2].start();
    join(&nodes[2], &nodes[0], &token(&nodes[0], "worker")).assert_ok();
    let ids = nodes.each_ref().map(id);
    let manager = &nodes[1];
    let issuance_log =
        || manager.coffer(&["cluster", "ca", "log", "--format", "{{.Kind}}"]).assert_ok();
    let identity = |node: &Node| std::fs::read(node.state_dir().join("cluster/identity")).unwrap();
    for (node, id) in nodes.iter().zip(&ids) {
        let old_count = issuance_log().lines().count();
        let old_identity = identity(node);
        let output = manager.coffer(&["node", "renew", id]).assert_ok();
        assert!(output.ends_with(&format!("Node {id} has a new certificate.\n")), "{output}");
        assert!(issuance_log().lines().count() > old_count);
        wait_until("the node has stored its new key", || identity(node) != old_identity);
    }
    let audit = manager.coffer(&["audit", "tail", "-n", "1000"]).assert_ok();
    assert!(audit.contains("Renew"), "{audit}");
    assert!(try_write(manager, "after"));

    // Promote a third manager, so that the cluster keeps its quorum when one is stopped.
    manager.coffer(&["node", "promote", &ids[2]]).assert_ok();
    wait_until("three managers vote", || coffer_tests::cluster::voters(manager) == 3);
    daemons.remove(0).stop();
    wait_until("the manager is down", || listed_status(manager, &ids[0]).starts_with("Down"));
    manager.coffer(&["node", "renew", "-d", &ids[0]]).assert_ok();
    let run = manager.coffer(&["node", "renew", &ids[0]]);
    assert!(run.code == Some(1) && run.stderr.contains("when it returns"), "{run:?}");
    let _restarted = nodes[0].start();
    wait_until("the manager has renewed its certificate", || {
        let inspect_args = ["node", "inspect", "-f", "{{.RenewalPending}}", &ids[0]];
        manager.coffer(&inspect_args).stdout == "false\n"
    });
}
