//! Tests individual files that are damaged, torn or missing.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use coffer_storage::log::BATCH_ALIGN;
use coffer_storage::{disk_key, keyring, node};
use coffer_tests::{Daemon, Node};

use crate::damage::{assert_names_file_and_offset, cluster_dir, stopped_cluster};

#[test]
fn damaged_file_prevents_startup_and_is_reported() {
    let node = stopped_cluster();
    let first_segment = "log/0000000000000001.seg";
    for (name, offset) in [
        (disk_key::NAME, 40),
        (disk_key::NAME, 0),
        (node::NAME, 8),
        (node::NAME, 50),
        (keyring::NAME, 60),
        (first_segment, 20),
        (first_segment, 4096 + 100),
        ("log/0000000000000002.seg", 2 * 4096 + 70),
        ("log.mark", 20),
        ("log.mark", 100),
    ] {
        let path = cluster_dir(&node).join(name);
        flip_in_file(&path, offset);
        assert_start_fails(&node, name, offset);
        flip_in_file(&path, offset);
    }
    // With the damage undone the daemon starts, so the failed starts changed nothing.
    let daemon = node.start();
    assert_eq!(node.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count(), 8);
    daemon.stop();
}

#[test]
fn torn_last_batch_is_truncated_and_reported() {
    let node = stopped_cluster();
    let name = "0000000000000003.seg";
    let path = cluster_dir(&node).join("log").join(name);
    let bytes = fs::read(&path).unwrap();
    // Each batch starts on a block boundary with the same magic bytes.
    let mut blocks = (0..bytes.len()).step_by(BATCH_ALIGN);
    let last = blocks.rfind(|block| bytes[*block..].starts_with(b"CBT1")).unwrap();
    flip_in_file(&path, last + 66);
    let daemon = node.start();
    assert_eq!(node.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count(), 8);
    let log = daemon.log();
    let warning = log
        .lines()
        .find(|line| line.contains("it was discarded"))
        .expect("the torn batch is reported");
    assert!(warning.contains("WARN"), "{warning}");
    assert_names_file_and_offset(&warning.replace("offset=", "offset "), name, "the warning");
    daemon.stop();
}

#[test]
fn missing_file_prevents_startup() {
    let node = stopped_cluster();
    for (name, text) in [
        (disk_key::NAME, "cannot open disk.key"),
        (node::NAME, "cannot open node"),
        (keyring::NAME, "cannot open keyring"),
        ("log/0000000000000002.seg", "segment 2 is missing"),
        ("log/0000000000000001.seg", "entries before index"),
        ("log/0000000000000003.seg", "log/0000000000000003.seg is missing"),
        ("log.mark", "reading log.mark failed"),
        ("audit.mark", "reading audit.mark failed"),
        ("audit/0000000000000003.seg", "log/0000000000000003.seg is missing"),
    ] {
        let path = cluster_dir(&node).join(name);
        let moved_path = node.scratch().path("aside");
        fs::rename(&path, &moved_path).unwrap();
        let exit = Daemon::try_start(&node, node.cofferd()).err().expect("a file is missing");
        assert_eq!(exit.status.code(), Some(1), "{name}: {}", exit.log);
        assert!(exit.log.contains(text), "{name}: {}", exit.log);
        fs::rename(&moved_path, &path).unwrap();
    }
    node.start().stop();
}

#[track_caller]
fn assert_start_fails(node: &Node, name: &str, offset: usize) {
    let case = format!("{name}, byte {offset}");
    let exit = Daemon::try_start(node, node.cofferd()).err();
    let exit = exit.unwrap_or_else(|| panic!("{case}: the daemon started unexpectedly"));
    assert_eq!(exit.status.code(), Some(1), "{case}: {}", exit.log);
    let output = exit.log.lines().rfind(|line| line.contains("ERROR")).unwrap_or_default();
    assert_names_file_and_offset(output, name, &case);
    assert!(!node.socket().exists(), "{case}: the socket should not exist");
}

fn flip_in_file(path: &Path, offset: usize) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let offset = u64::try_from(offset).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
}
