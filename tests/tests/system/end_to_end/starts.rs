//! A daemon that dies again and again: its state directory does not grow by that.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use coffer_tests::Node;
use rustix::fs::{FallocateFlags, fallocate};

const STARTS: u64 = 30;
/// What one start may leave for good: what it wrote, in blocks.
const LEFT_BYTES_MAX: u64 = 256 << 10;

/// What a directory takes of the disk: by blocks, for files may have holes.
fn taken(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).unwrap().flatten();
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(known) if known.is_dir() => taken(&entry.path()),
        Ok(known) => known.blocks() * 512,
        // It was a draft.
        Err(_) => 0,
    };
    entries.map(of_entry).sum()
}

/// Gives each segment in a directory its full size on the disk, as a copy that does not keep holes would.
fn fill(directory: &Path) {
    for file in fs::read_dir(directory).unwrap().flatten().map(|entry| entry.path()) {
        if file.is_dir() {
            fill(&file);
            continue;
        }
        let file = fs::File::options().write(true).open(file).unwrap();
        let length = file.metadata().unwrap().len();
        fallocate(&file, FallocateFlags::empty(), 0, length).unwrap();
    }
}

#[test]
fn a_daemon_that_is_killed_after_each_start_fills_no_disk() {
    let Some(node) = Node::for_test() else { return };
    let start = |round: u64| {
        let daemon = node.start();
        node.secret(&format!("round-{round}"), b"value");
        daemon.kill();
        taken(&node.state_dir())
    };
    node.start_cluster().kill();
    // Log and audit have a file each that is written to, and the log may have spare ones.
    let first = (0..5).map(start).max().unwrap();
    let mut last = first;
    for round in 5..STARTS {
        last = start(round);
    }
    assert!(last < first + STARTS * LEFT_BYTES_MAX, "{first} bytes became {last}");
    for _ in 0..3 {
        let daemon = node.start();
        node.coffer(&["secret", "ls"]).said();
        // What a clean end leaves holds a record.
        daemon.end();
    }
    fill(&node.state_dir().join("cluster/audit"));
    let before = taken(&node.state_dir());
    let after = start(STARTS);
    assert!(after + (16 << 20) <= before, "{before} bytes became {after}");
    let daemon = node.start();
    let said = node.coffer(&["audit", "verify"]).said();
    assert!(said.contains("chain whole"), "{said}");
    daemon.end();
}
