//! Tests the warnings of clusters with one or two managers. A shifted clock stands in for
//! conditions that take weeks to arise.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::root::{RootPlan, issue_root};
use coffer_tests::cluster::{join, nodes, token};
use coffer_tests::{Authority, Node, faketime, wait_until};

use super::{WatchedNode, wait_for_warning, wait_until_cleared};

const DAY: i64 = 86_400;

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn two_managers_warn_about_their_count_and_clock_skew() {
    let nodes = faketime::nodes::<2>();
    let managers = nodes.each_ref().map(|node| WatchedNode::start(node, &[]));
    let authority = Authority::start();
    let external_ca = format!("{},cacert={}", authority.spec("sign"), authority.root().display());
    nodes[0].coffer(&["cluster", "init", "--external-ca", &external_ca]).assert_success();
    join(&nodes[1], &nodes[0], &token(&nodes[0], "manager")).assert_ok();
    let watched = managers.each_ref();
    wait_for_warning("two managers are no safer than one", &watched);
    faketime::step(&nodes[1], 20);
    wait_for_warning("the clocks of managers", &watched);
    // Without their CA, the managers cannot renew their certificates.
    drop(authority);
    nodes.iter().for_each(|node| faketime::step(node, 80 * DAY));
    wait_until_cleared("the clocks of managers", &watched);
    wait_for_warning("the certificate of manager {name} expires in {time_left}", &watched);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn different_election_timeouts_are_reported() {
    const WARNING: &str = "the managers have different election timeouts";
    let nodes = nodes::<2>();
    let first = WatchedNode::start(&nodes[0], &[]);
    let second = WatchedNode::start(&nodes[1], &["--election-timeout", "2500ms"]);
    nodes[0].coffer(&["cluster", "init"]).assert_ok();
    join(&nodes[1], &nodes[0], &token(&nodes[0], "manager")).assert_ok();

    wait_for_warning(WARNING, &[&first, &second]);
    let status = nodes[0].coffer(&["status"]).stdout;
    assert!(status.contains("1s on ") && status.contains("2500ms"), "{status}");

    second.stop();
    second.restart(&[]);
    wait_until_cleared(WARNING, &[&first, &second]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn single_manager_warns_about_memory_and_key_rotation() {
    let [node] = nodes::<1>();
    let manager = WatchedNode::start(&node, &["--memory-budget", "100000"]);
    node.coffer(&["cluster", "init"]).assert_ok();

    node.create_secret("large", &[b'v'; 90_000]);
    wait_for_warning(
        "secrets, configs and services use {percent}% of the memory budget",
        &[&manager],
    );
    manager.stop();
    manager.restart(&["--memory-budget", "50000"]);
    wait_for_warning("secrets, configs and services fill the memory budget", &[&manager]);
    node.coffer(&["secret", "rm", "--purge", "large"]).assert_ok();
    wait_until_cleared("secrets, configs and services fill the memory budget", &[&manager]);

    // A directory in place of the temporary file keeps the new key from being stored.
    let blocker = node.state_dir().join("cluster/keyring.new");
    fs::create_dir(&blocker).unwrap();
    node.create_secret("small", b"value");
    node.coffer(&["cluster", "rotate-keys", "--detach"]).assert_ok();
    wait_for_warning("values are being re-encrypted under a new data key", &[&manager]);
    fs::remove_dir(&blocker).unwrap();
    wait_until_cleared("values are being re-encrypted under a new data key", &[&manager]);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn single_manager_warns_about_backups_and_root_expiry() {
    let [node] = faketime::nodes::<1>();
    let manager = WatchedNode::start(&node, &[]);
    node.coffer(&["cluster", "init"]).assert_ok();
    faketime::step(&node, DAY + 60);
    wait_for_warning("no backups are scheduled", &[&manager]);
    let dir = node.scratch().path("backups");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
    let recipient = "age1zwlyl6h27gzv0lfntr7fcqrjrzqazap8sy5zylkxwneh7llf0dksu37mwt";
    let schedule_args =
        ["cluster", "update", "--backup-every", "2s", "--backup-recipient", recipient];
    node.coffer(&[&schedule_args[..], &["--backup-dir", dir.to_str().unwrap()]].concat())
        .assert_ok();
    wait_for_warning("the last backup failed on {host}", &[&manager]);
    wait_until_cleared("no backups are scheduled", &[&manager]);
    faketime::step(&node, DAY + 3_600);
    wait_for_warning("the next backup is {} minutes late", &[&manager]);
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).unwrap();
    wait_until_cleared("the next backup is {} minutes late", &[&manager]);
    wait_until_cleared("the last backup failed on {host}", &[&manager]);

    // Use 400 days, because a root CA that expires within a year would be rejected.
    install_root_expiring_in(&node, 400);
    faketime::step(&node, 100 * DAY);
    wait_for_warning("the root certificate expires in {}", &[&manager]);
    faketime::step(&node, 450 * DAY);
    wait_for_warning("the root certificate has expired", &[&manager]);
    wait_for_warning("the certificate of manager {name} has expired", &[&manager]);
    // Follow the warning's advice.
    let advice = ["cluster", "ca", "--rotate", "--compromised"];
    assert!(node.coffer(&["status"]).stdout.contains(&advice.join(" ")));
    node.coffer(&advice).assert_success();
    wait_until_cleared("the root certificate has expired", &[&manager]);
}

/// Rotates the cluster to a test root CA that expires in `days`.
#[track_caller]
fn install_root_expiring_in(node: &Node, days: u64) {
    let random = coffer_os::entropy::source();
    let document = KeyDocument::generate(&random).unwrap();
    let key = SigningKey::parse(document.expose(), &random).unwrap();
    let now_secs = coffer_os::clock::now().secs() - (3_650 - days) * 86_400;
    let plan = RootPlan { cluster: "ours", generation: 1, now_secs, serial: [7; 20] };
    let certificate = node.scratch().path("root.pem");
    let key_path = node.scratch().path("root.key");
    fs::write(&certificate, issue_root(&plan, &key).unwrap()).unwrap();
    let base64 =
        coffer_tests::Run::execute(Command::new("base64").arg("-w0"), document.expose()).stdout;
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n");
    fs::write(&key_path, pem).unwrap();
    let [certificate, key_path] = [&certificate, &key_path].map(|path| path.to_str().unwrap());
    let args = ["cluster", "ca", "--rotate", "--ca-cert", certificate, "--ca-key", key_path];
    let run = node.coffer(&args);
    assert_eq!(run.code, Some(0), "{run:?}");
}

#[test]
fn crash_looping_and_locked_managers_raise_alerts() {
    let [node] = nodes::<1>();
    let manager = WatchedNode::start(&node, &[]);
    node.coffer(&["cluster", "init"]).assert_ok();
    for _ in 0..6 {
        assert_eq!(manager.relevant_alerts(), Vec::<String>::new());
        manager.kill();
        manager.restart(&[]);
    }
    wait_until("the election alert fires", || {
        manager.alerts().contains(&"CofferElections".to_owned())
    });
    // Check only the exit code, because the daemon's notes go to stderr.
    assert_eq!(node.coffer(&["cluster", "update", "--autolock=true"]).code, Some(0));
    manager.stop();
    manager.restart(&[]);
    assert!(manager.alerts().contains(&"CofferLocked".to_owned()));
    assert_eq!(manager.warnings(), [("this manager is locked".to_owned(), true)]);
}
