//! Leak checks for rotated values, rejected values, tokens and keys.

use std::sync::atomic::AtomicBool;
use std::{fs, thread};

use coffer_tests::{KeyFiles, Node, Scratch, wait_until};

use super::search::{self, Marker};
use super::{StopWatcher, assert_no_leaks, start_with_trace_logs};

// Covers case 57 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn rotated_and_rejected_values_do_not_leak() {
    let node = Node::for_test();
    let markers: Vec<Marker> = (0..6).map(|_| Marker::new()).collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let watcher = scope.spawn(|| search::watch_processes(&markers, &is_over));
        let guard = StopWatcher(&is_over);
        rotate_and_refuse(&node, &markers);
        drop(guard);
        assert_eq!(watcher.join().unwrap(), Vec::<String>::new());
    });
}

fn rotate_and_refuse(node: &Node, markers: &[Marker]) {
    let daemon = start_with_trace_logs(node, "text");
    node.coffer(&["cluster", "init"]).assert_ok();

    let value = |index: usize| markers[index].text().as_bytes();
    let mut output = Vec::new();
    let mut run = |args: &[&str], index: usize| {
        let run = node.coffer_with_input(args, value(index));
        output.push(run.stdout);
        output.push(run.stderr);
        run.code
    };

    assert_eq!(run(&["secret", "create", "db", "-"], 0), Some(0));
    assert_eq!(run(&["secret", "rotate", "db", "-"], 1), Some(0));
    assert_eq!(run(&["secret", "rotate", "--activate=false", "db", "-"], 2), Some(0));

    for args in [
        &["secret", "create", "DB", "-"][..],
        &["secret", "create", "no//name", "-"],
        &["secret", "rotate", "missing", "-"],
        &["secret", "rotate", "--label", "current", "db", "-"],
    ] {
        assert_eq!(run(args, 3), Some(1), "{args:?}");
    }

    // Put the input file in a separate directory, which is not searched for leaks.
    let input_dir = Scratch::new();
    let file = format!("db={}", input_dir.file("value", value(4)).display());
    assert_eq!(run(&["secret", "rotate", &file], 4), Some(0));

    // A value passed as an argument is treated as a file name and echoed in the error, but only to
    // the user who typed it.
    assert_eq!(run(&["secret", "rotate", "db", "no-such-file"], 5), Some(1));

    for args in [&["secret", "inspect", "db"][..], &["secret", "versions", "db"], &["secret", "ls"]]
    {
        assert_eq!(run(args, 5), Some(0));
    }

    let audit = node.coffer(&["audit", "tail", "--format", "json"]).assert_ok();
    let combined = format!("{audit}{}{}", output.concat(), daemon.log());
    assert!(audit.contains("Secrets/Rotate"), "the audit log should not be empty");
    assert!(markers.iter().all(|marker| !marker.is_in(combined.as_bytes())));
    assert_no_leaks(node, markers, "after rotating");

    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    let keyring = || KeyFiles::read(node).keyring;
    wait_until("one epoch is left", || keyring().epochs().map(|epoch| epoch.0).eq([2]));
    node.coffer(&["secret", "destroy", "-f", "--version", "1", "db"]).assert_ok();
    assert_no_leaks(node, markers, "after all values were re-encrypted");

    daemon.kill();
    assert_no_leaks(node, markers, "after a kill");
}

// Covers case 57 in docs/attacks.md.
#[test]
fn tokens_and_keys_do_not_leak() {
    let node = Node::for_test();
    let daemon = start_with_trace_logs(&node, "json");
    node.coffer(&["cluster", "init"]).assert_ok();
    let token = |role| node.coffer(&["cluster", "join-token", "-q", role]).assert_ok_trimmed();
    let secret =
        |token: &str| token.rsplit('-').next().map(str::as_bytes).map(Marker::from_bytes).unwrap();
    let mut markers = vec![secret(&token("worker")), secret(&token("manager"))];
    let before = KeyFiles::read(&node);
    markers.push(Marker::from_bytes(before.keyring.newest().bytes));
    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    wait_until("one epoch is left", || {
        KeyFiles::read(&node).keyring.epochs().map(|epoch| epoch.0).eq([2])
    });
    markers.push(Marker::from_bytes(KeyFiles::read(&node).keyring.newest().bytes));
    let audit = node.coffer(&["audit", "tail", "--format", "json"]).assert_ok();
    assert!(audit.contains("Cluster/JoinTokens"), "the audit log should not be empty");
    assert!(markers.iter().all(|marker| !marker.is_in(audit.as_bytes())));
    assert_no_leaks(&node, &markers, "after tokens were shown and the data key rotated");
    // The disk key is stored unencrypted in exactly one file.
    let disk_key = [Marker::from_bytes(before.disk_key.expose())];
    let (files, _) = search::files_with(&disk_key, node.scratch().dir());
    let key_path = node.state_dir().join("cluster/disk.key");
    assert_eq!(files, [key_path.display().to_string()]);
    assert!(disk_key[0].is_in(&fs::read(key_path).unwrap()));
    assert!(!disk_key[0].is_in(daemon.log().as_bytes()));
    daemon.stop();
    assert_no_leaks(&node, &markers, "after shutdown");
}
