//! Tests scheduled backups: which manager takes them, how many are kept, and how failures are
//! reported.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use coffer_tests::cluster::{form, id, leader, nodes, status, text};
use coffer_tests::{Node, faketime, wait_for, wait_until};
use serde_json::Value;

use super::{IDENTITY, OTHER_IDENTITY, RECIPIENT, write_file};

const UPDATE: [&str; 6] =
    ["cluster", "update", "--backup-every", "2s", "--backup-recipient", RECIPIENT];

fn backups(node: &Node) -> Value {
    status(node).map_or(Value::Null, |status| status["Backups"].clone())
}

/// Returns the names of the backups in a directory, oldest first.
fn files(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).map(|entries| entries.flatten().collect::<Vec<_>>());
    let names = entries.unwrap_or_default().into_iter();
    let mut names: Vec<_> = names.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    names
}

fn has_warning(node: &Node, text: &str) -> bool {
    let status = status(node).unwrap_or_default();
    let warnings = status["Warnings"].as_array().cloned().unwrap_or_default();
    warnings.iter().any(|warning| warning["Text"].as_str().unwrap_or_default().contains(text))
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn missing_backup_schedule_warns_after_a_day() {
    let node = Node::for_test();
    let environment = faketime::environment(&node);
    let node = node.with_environment(environment);
    let _daemon = node.start_cluster();
    assert!(!has_warning(&node, "no backups are scheduled"));
    faketime::step(&node, 86_400);
    wait_until("the warning appears", || has_warning(&node, "no backups are scheduled"));
    let status = node.coffer(&["status"]);
    assert_eq!(status.code, Some(0), "the cluster should still be healthy: {status:?}");
    let dir = node.scratch().path("backups");
    let dir_args = ["--backup-dir", dir.to_str().unwrap()];
    node.coffer(&[&UPDATE[..], &dir_args[..]].concat()).assert_ok();
    wait_until("the warning clears", || !has_warning(&node, "no backups are scheduled"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn follower_takes_backups_and_keeps_the_newest() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    let dir = nodes[0].scratch().path("backups");
    let dir_arg = dir.to_str().unwrap();
    nodes[0].create_secret("pw", b"a secret that is saved");
    let flags = ["--backup-keep", "2", "--backup-dir", dir_arg];
    nodes[1].coffer(&[&UPDATE[..], &flags[..]].concat()).assert_ok();
    let leader_index = leader(&[&nodes[0], &nodes[1]]);
    let report = wait_for("a backup is verified", || {
        let backups = backups(&nodes[0]);
        (backups["LastVerifiedAt"].as_i64()? > 0).then_some(backups)
    });
    assert_eq!(text(&report, "LastVerifiedNodeID"), id(&nodes[1 - leader_index]), "{report}");
    assert_eq!((&report["IntervalSecs"], &report["Keep"]), (&2.into(), &2.into()), "{report}");
    let first = files(&dir).first().cloned().expect("a backup exists");
    wait_until("the oldest backup is pruned", || {
        let files = files(&dir);
        files.len() <= 3 && !files.contains(&first)
    });
    nodes[0].coffer(&["cluster", "update", "--backup-every", "0"]).assert_ok();
    wait_until("the schedule is disabled", || backups(&nodes[1])["IntervalSecs"] == 0);
    wait_until("two backups and no partial file remain", || {
        let count = fs::read_dir(&dir).unwrap().count();
        count == 2 && files(&dir).len() == 2
    });
    // Each file is an ordinary backup with mode 0600, and only the recipient's key opens it.
    let newest = dir.join(files(&dir).last().unwrap());
    assert_eq!(fs::metadata(&newest).unwrap().permissions().mode() & 0o777, 0o600);
    let key = write_file(&nodes[0], "key.txt", IDENTITY.as_bytes());
    let other_key = write_file(&nodes[0], "other.txt", OTHER_IDENTITY.as_bytes());
    let newest = newest.to_str().unwrap();
    let output = nodes[0].coffer(&["backup", "verify", "-i", &key, newest]).assert_ok();
    assert!(output.contains("1 secret,"), "{output}");
    assert_ne!(nodes[0].coffer(&["backup", "verify", "-i", &other_key, newest]).code, Some(0));
    let bytes = fs::read(newest).unwrap();
    assert!(!bytes.windows(22).any(|window| window == b"a secret that is saved"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn failed_backup_is_reported_and_retried() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("backups");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
    let dir_arg = dir.to_str().unwrap();
    node.coffer(&[&UPDATE[..], &["--backup-dir", dir_arg]].concat()).assert_ok();
    wait_until("the failure is reported", || has_warning(&node, "the last backup failed"));
    let report = backups(&node);
    assert!(text(&report, "Failure").contains("chmod go-w"), "{report}");
    assert!(report["ConsecutiveFailures"].as_u64() >= Some(1), "{report}");
    assert!(files(&dir).is_empty(), "a failed backup should leave no file");
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).unwrap();
    wait_until("a backup succeeds", || backups(&node)["LastVerifiedAt"].as_i64() > Some(0));
    wait_until("the warning clears", || !has_warning(&node, "the last backup failed"));
    // The schedule survives a restart.
    let before = backups(&node)["LastVerifiedIndex"].as_u64();
    daemon.stop();
    let daemon = node.start();
    wait_until("the next backup is taken", || {
        backups(&node)["LastVerifiedIndex"].as_u64() > before
    });
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restore_drill_leaves_the_shared_directory_alone() {
    let [production, drill] = &nodes();
    let _production = production.start_cluster();
    let dir = production.scratch().path("backups");
    let flags = ["--backup-keep", "1", "--backup-dir", dir.to_str().unwrap()];
    production.coffer(&[&UPDATE[..], &flags].concat()).assert_ok();
    wait_until("a backup exists", || !files(&dir).is_empty());

    // Stop production's schedule, so that only the drill could change the directory.
    production.coffer(&["cluster", "update", "--backup-every", "1d"]).assert_ok();
    let saved = production.scratch().path("saved").display().to_string();
    production.coffer(&["backup", "save", "-r", RECIPIENT, &saved]).assert_ok();

    let _drill = drill.start();
    let key = write_file(drill, "key.txt", IDENTITY.as_bytes());
    let restored = drill.coffer(&["backup", "restore", "-i", &key, &saved]);
    assert!(restored.stdout.contains("coffer cluster update --backup-every 1d"), "{restored:?}");
    assert!(has_warning(drill, "no backups are taken"));
    let unconfirmed = drill.coffer(&["cluster", "update", "--backup-keep", "2"]);
    assert!(unconfirmed.stderr.contains("add --backup-every"), "{unconfirmed:?}");

    drill.coffer(&["cluster", "update", "--backup-every", "2s"]).assert_ok();
    let is_drills = |name: &String| name.contains(&id(drill));
    let first = wait_for("the drill takes a backup", || files(&dir).into_iter().find(is_drills));
    wait_until("the drill prunes its own", || !files(&dir).contains(&first));
    assert!(!files(&dir).iter().all(is_drills), "production's backup should remain");
}

#[test]
fn invalid_backup_schedule_is_rejected() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    for (args, expected) in [
        (&["--backup-keep", "3"][..], "set an interval with --backup-every"),
        (&["--backup-every", "6h"], "Specify each with --backup-recipient"),
        (&["--backup-every", "6h", "--backup-recipient", RECIPIENT], "must be an absolute path"),
        (
            &["--backup-every", "6h", "--backup-recipient", "age1no", "--backup-dir", "/b"],
            "recipient 1 is not an age public key",
        ),
        (
            &["--backup-every", "1s", "--backup-recipient", RECIPIENT, "--backup-dir", "/b"],
            "invalid backup interval of 1 s",
        ),
    ] {
        let run = node.coffer(&[&["cluster", "update"], args].concat());
        assert_eq!(run.code, Some(1), "{run:?}");
        assert!(run.stderr.contains(expected), "{expected}: {run:?}");
    }
    assert_eq!(backups(&node)["IntervalSecs"], 0);
    daemon.stop();
}
