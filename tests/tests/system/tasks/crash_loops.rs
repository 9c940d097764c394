//! Checks that a crash loop does not grow the state directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use coffer_tests::Node;
use rustix::fs::{FallocateFlags, fallocate};

const STARTS: u64 = 30;
/// The maximum disk space that each start may leave in use: the data it writes, rounded up to whole
/// blocks.
const LEFT_BYTES_MAX: u64 = 256 << 10;

/// Returns a directory's disk usage. It counts blocks because files may be sparse.
fn disk_usage(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).unwrap().flatten();
    let entry_usage = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        // A temporary file was removed in the meantime.
        Err(_) => 0,
    };
    entries.map(entry_usage).sum()
}

/// Fully allocates each segment in a directory, as a non-sparse copy would.
fn allocate_segments(directory: &Path) {
    for file in fs::read_dir(directory).unwrap().flatten().map(|entry| entry.path()) {
        if file.is_dir() {
            allocate_segments(&file);
            continue;
        }
        let file = fs::File::options().write(true).open(file).unwrap();
        let length = file.metadata().unwrap().len();
        fallocate(&file, FallocateFlags::empty(), 0, length).unwrap();
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn crash_loop_does_not_fill_the_disk() {
    let node = Node::for_test();
    let start = |round: u64| {
        let daemon = node.start();
        node.create_secret(&format!("round-{round}"), b"value");
        daemon.kill();
        disk_usage(&node.state_dir())
    };
    node.start_cluster().kill();
    // Measure the baseline over several starts. The Raft log and the audit log each have one active
    // file, and the Raft log may also have spare files.
    let baseline = (0..5).map(start).max().unwrap();
    let mut last = baseline;
    for round in 5..STARTS {
        last = start(round);
    }
    assert!(last < baseline + STARTS * LEFT_BYTES_MAX, "{baseline} bytes became {last}");
    for _ in 0..3 {
        let daemon = node.start();
        node.coffer(&["secret", "ls"]).assert_ok();
        // A clean shutdown leaves a segment that contains a record.
        daemon.stop();
    }
    allocate_segments(&node.state_dir().join("cluster/audit"));
    let before = disk_usage(&node.state_dir());
    let after = start(STARTS);
    assert!(after + (16 << 20) <= before, "{before} bytes became {after}");
    let daemon = node.start();
    let output = node.coffer(&["audit", "verify"]).assert_ok();
    assert!(output.contains("chain intact"), "{output}");
    daemon.stop();
}
