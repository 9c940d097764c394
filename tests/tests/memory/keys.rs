//! Tests that keys are kept in locked pages, and are erased from memory when destroyed.

use std::fs;

use coffer_tests::trace::regions;
use coffer_tests::{KeyFiles, Node, Trace, wait_until, wait_until_none};

use super::scan::{find_traces, start_readable_daemon};

// Covers case 38 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn keys_are_locked_and_excluded_from_dumps() {
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    assert!(!daemon.log().contains("memory cannot be locked"), "raise the limit with ulimit -l");
    let keys = KeyFiles::read(&node);
    for (name, key) in [("disk", keys.disk_key.expose()), ("data", keys.keyring.newest().bytes)] {
        let matches = Trace::from_bytes(key).matches_in(daemon.pid()).unwrap();
        assert!(matches.iter().any(|hit| hit.is_guarded), "the {name} key: {matches:?}");
    }
    for region in regions(daemon.pid()).unwrap() {
        let has_flag = |name: &str| region.flags.iter().any(|flag| flag == name);
        assert_eq!(
            has_flag("wf"),
            has_flag("lo"),
            "guarded pages should be locked: {}",
            region.line
        );
        assert_eq!(
            has_flag("wf"),
            has_flag("dd"),
            "guarded pages should be excluded from dumps: {}",
            region.line
        );
    }
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
    assert_ne!(locked.trim(), "0 kB");
    daemon.stop();
}

// Covers case 37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn destroyed_data_key_is_erased_from_memory() {
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    node.create_secret("db", b"value");
    let old = Trace::from_bytes(KeyFiles::read(&node).keyring.newest().bytes);
    assert!(
        !find_traces(&daemon, &old).is_empty(),
        "the scan should find the key while it is in use"
    );
    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    wait_until("one epoch is left", || {
        let keyring = KeyFiles::read(&node).keyring;
        keyring.newest().epoch.0 == 2 && keyring.epochs().count() == 1
    });
    wait_until_none("traces of the old data key", || find_traces(&daemon, &old));
    daemon.stop();
}
