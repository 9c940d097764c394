//! Tests secret versions, including across `kill -9`, and how running tasks see them.

use coffer_tests::{Node, needs, wait_until};

use super::{lines, pair, version_holders, versions_of};

#[test]
fn version_lifecycle_survives_a_kill() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    let rotate = |args: &[&str], value: &[u8]| {
        node.coffer_with_input(&[&["secret", "rotate"], args].concat(), value).assert_ok_trimmed()
    };
    assert_eq!(rotate(&["db", "-"], b"two"), "db version 2");
    assert_eq!(
        rotate(&["--activate=false", "--label", "blue", "db", "-"], b"three"),
        "db version 3"
    );
    let expected = [pair("3", "blue,pending"), pair("2", "current"), pair("1", "previous")];
    assert_eq!(versions_of(&node, "db"), expected);
    daemon.kill();

    let daemon = node.start();
    assert_eq!(versions_of(&node, "db"), expected);
    node.coffer(&["secret", "activate", "db"]).assert_ok();
    let activated = [pair("3", "blue,current"), pair("2", "previous"), pair("1", "")];
    assert_eq!(versions_of(&node, "db"), activated);
    node.coffer(&["secret", "rollback", "db"]).assert_ok();
    let rolled_back = [pair("3", "blue,previous"), pair("2", "current"), pair("1", "")];
    assert_eq!(versions_of(&node, "db"), rolled_back);
    node.coffer(&["secret", "destroy", "-f", "--version", "2", "db"]).assert_refused(
        "version 2 of secret 'db' is the current version: activate another version first",
    );
    node.coffer(&["secret", "destroy", "-f", "--version", "1", "db"]).assert_ok();
    assert_eq!(versions_of(&node, "db"), rolled_back[..2]);
    daemon.stop();
}

#[test]
fn unchanged_value_creates_no_version_unless_forced() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("a", b"one");
    node.create_secret("b", b"one");
    let rotate = |args: &[&str], value: &[u8]| {
        node.coffer_with_input(&[&["secret", "rotate"], args].concat(), value).assert_ok_trimmed()
    };
    let unchanged = "a already has this value: nothing was changed";
    assert_eq!(rotate(&["a", "-"], b"one"), unchanged);
    let b_assignment = format!("b={}", node.scratch().file("other", b"two").display());
    assert_eq!(rotate(&["a=-", &b_assignment], b"one"), format!("{unchanged}\nb version 2"));
    assert_eq!(versions_of(&node, "a"), [pair("1", "current")]);
    assert_eq!(rotate(&["--force", "a", "-"], b"one"), "a version 2");
    assert_eq!(versions_of(&node, "a"), [pair("2", "current"), pair("1", "previous")]);
    daemon.stop();
}

#[test]
#[cfg_attr(no_fuse, ignore = "needs FUSE: run 'sudo chmod 666 /dev/fuse'")]
fn multi_secret_rotation_reaches_a_task_atomically() {
    needs::fuse();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("user", b"u1");
    node.create_secret("pass", b"p1");
    // The script repeatedly reads both secrets from one revision, and prints each new pair.
    let script = "old=; while :; do cd /run/secrets/..data/ 2>/dev/null || continue; \
                  new=$(cat user)/$(cat pass); cd /; \
                  [ \"$new\" = \"$old\" ] || { echo \"$new\"; old=$new; }; done";
    node.create_service("web", &["user", "pass"], script);
    node.wait_for_logs("web", "u1/p1");
    let user = node.scratch().path("u");
    let pass = node.scratch().path("p");
    for round in 2..6 {
        std::fs::write(&user, format!("u{round}")).unwrap();
        std::fs::write(&pass, format!("p{round}")).unwrap();
        let assignments = [format!("user={}", user.display()), format!("pass={}", pass.display())];
        node.coffer(&["secret", "rotate", &assignments[0], &assignments[1]]).assert_ok();
        node.wait_for_logs("web", &format!("u{round}/p{round}"));
        // The task has switched, and holds only the new versions.
        let newest = format!("{round} web 1");
        for secret in ["user", "pass"] {
            wait_until("the task reports the new version", || {
                version_holders(&node, secret)[0] == newest
            });
            let older = &version_holders(&node, secret)[1..];
            assert!(older.iter().all(|line| line.ends_with("  0")), "{older:?}");
        }
    }
    // No task holds the older versions, so they can be destroyed.
    node.coffer(&["secret", "destroy", "-y", "--version", "4", "user"]).assert_ok();
    let (logs, _) = node.wait_for_logs("web", "u5/p5");
    for line in logs.lines() {
        let (user, pass) = line.rsplit_once('u').unwrap().1.split_once("/p").unwrap();
        assert_eq!(user, pass, "one new and one old in {line}");
    }
    daemon.stop();
}

/// Uses two services, each pinned to its own version and with a task that is slow to stop.
#[test]
#[ignore = "slow: run .ci/run"]
fn held_version_can_only_be_destroyed_by_force() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    for value in [&b"two"[..], b"three"] {
        node.coffer_with_input(&["secret", "rotate", "db", "-"], value).assert_ok();
    }
    let script = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let mut ids = vec![];
    for (name, grant) in [("one", "db@1"), ("two", "db@2")] {
        ids.push(node.create_service(name, &[grant], script));
        node.wait_for_logs(name, "ready");
    }
    assert_eq!(version_holders(&node, "db"), ["3  0", "2 two 1", "1 one 1"]);
    let listing = node.coffer(&["secret", "ls", "--format", "{{.HeldBy}}"]).assert_ok();
    assert_eq!(listing, "2: two (1); 1: one (1)\n");
    node.coffer(&["secret", "destroy", "-f", "--version", "1", "db"])
        .assert_refused("version 1 of secret 'db' is granted to a service by number or label");
    // Stopping tasks outlive their service, and keep holding their versions.
    node.coffer(&["service", "rm", "one", "two"]).assert_ok();
    let destroy = |confirm_flag: &str, version: &str| {
        node.coffer(&["secret", "destroy", confirm_flag, "--version", version, "db"])
    };
    destroy("-y", "1").assert_refused(&format!(
        "version 1 of secret 'db' is held by 1 task: {} (1). Wait until the tasks switch to another version, or destroy it with --force (they keep their copy)",
        ids[0]
    ));
    destroy("-f", "1").assert_ok();
    wait_until("the tasks have exited", || version_holders(&node, "db") == ["3  0", "2  0"]);
    destroy("-y", "2").assert_ok();
    assert_eq!(version_holders(&node, "db"), ["3  0"]);
    daemon.stop();
}

/// The node reports which version a task holds, whether the task switches versions (with FUSE) or
/// keeps its original one (with in-memory files).
#[test]
fn superseded_version_is_destroyable_once_reported_unused() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    let script = "echo ready; while :; do sleep 0.05; done";
    node.create_service("web", &["db"], script);
    node.wait_for_logs("web", "ready");
    let rotate =
        |value| drop(node.coffer_with_input(&["secret", "rotate", "db", "-"], value).assert_ok());
    let destroy = |version| {
        wait_until("no task holds the version", || {
            node.coffer(&["secret", "destroy", "-y", "--version", version, "db"]).code == Some(0)
        });
    };
    rotate(b"two");
    rotate(b"three");
    destroy("2");
    // Rotate and roll back, so that the task ends up with the version it had.
    rotate(b"four");
    node.coffer(&["secret", "rollback", "db"]).assert_ok();
    destroy("4");
    daemon.stop();
}

// Covers case 9 in docs/attacks.md.
#[test]
fn batch_create_is_atomic() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("many");
    std::fs::create_dir(&dir).unwrap();
    for count in 0..300 {
        std::fs::write(dir.join(format!("s{count}")), format!("value {count}")).unwrap();
    }
    let dir_arg = dir.to_str().unwrap();
    assert_eq!(lines(&node, &["secret", "create", "--from-dir", dir_arg]).len(), 300);
    assert_eq!(lines(&node, &["secret", "ls", "-q"]).len(), 300);
    std::fs::write(dir.join("new"), "value").unwrap();
    let refused = node.coffer(&["secret", "create", "--from-dir", dir_arg]);
    assert!(refused.stderr.contains("already exists"), "{refused:?}");
    assert_eq!(lines(&node, &["secret", "ls", "-q"]).len(), 300);
    let matching = lines(&node, &["secret", "ls", "-q", "-f", "name=S29"]);
    assert_eq!(matching.len(), 11, "s29 and s290 to s299");
    daemon.stop();
}

#[test]
fn inspect_shows_config_values_but_not_secret_values() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("s", b"hidden");
    node.coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let config = node.coffer(&["config", "inspect", "c"]).assert_ok();
    assert!(config.contains("\"Data\": \"c2hvd24=\""), "{config}");
    let secret = node.coffer(&["secret", "inspect", "s"]).assert_ok();
    assert!(!secret.contains("Data") && !secret.contains("aGlkZGVu"), "{secret}");
    daemon.stop();
}

#[test]
fn events_are_replayed_from_an_index() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    node.coffer_with_input(&["secret", "rotate", "db", "-"], b"two").assert_ok();
    node.coffer(&["secret", "rm", "db"]).assert_ok();
    let mut actions = vec![];
    wait_until("all three events are listed", || {
        let output =
            lines(&node, &["events", "--since", "0", "--no-follow", "--filter", "type=secret"]);
        actions =
            output.iter().map(|line| line.split(' ').nth(2).unwrap_or("").to_owned()).collect();
        assert!(output.iter().all(|line| line.ends_with("(by=root, name=db)")), "{output:?}");
        actions.len() == 3
    });
    assert_eq!(actions, ["create", "update", "remove"]);
    daemon.stop();
}

#[test]
fn events_command_warns_when_requested_history_was_discarded() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"value");
    let args = ["events", "--since", "1h", "--no-follow", "--filter", "type=secret"];
    wait_until("the event is listed", || node.coffer(&args).assert_ok().contains("secret create"));
    // A key rotation purges the log up to the newest snapshot, which is where a restart begins.
    node.coffer(&["cluster", "rotate-keys"]).assert_ok();
    daemon.stop();
    let daemon = node.start();
    let run = node.coffer(&args);
    assert_eq!((run.code, run.stdout.as_str()), (Some(0), ""), "{run:?}");
    assert!(run.stderr.contains("has discarded events up to"), "{run:?}");
    daemon.stop();
}
