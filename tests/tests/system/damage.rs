//! Damages or removes the files of a real cluster. The daemon must report the file and offset, and
//! refuse to start. Damage that is indistinguishable from a torn write is truncated and reported.
//! Byte-by-byte tests are next to each parser and in `crash/damage.rs`.

mod files;
mod lengths;

use std::fs;
use std::path::PathBuf;

use coffer_tests::Node;

/// Asserts that an error names the file and an offset.
#[track_caller]
fn assert_names_file_and_offset(refusal: &str, file: &str, case: &str) {
    assert!(refusal.contains(file), "{case}: the file is not named: {refusal}");
    assert!(refusal.contains("offset "), "{case}: no offset is named: {refusal}");
}

/// Returns the cluster directory.
fn cluster_dir(node: &Node) -> PathBuf {
    node.state_dir().join("cluster")
}

/// Returns a stopped node that has run three times, so that its log has three segments.
fn stopped_cluster() -> Node {
    // Keep segments small, because each start reads them in full.
    let node = Node::for_test().with_log_segment_size(64 << 10);
    node.start_cluster().stop();
    for run in 0..2 {
        let daemon = node.start();
        for count in 0..4 {
            node.create_secret(&format!("s-{run}-{count}"), &vec![b'v'; 1 + 900 * count]);
        }
        daemon.stop();
    }
    node
}

fn read(node: &Node, name: &str) -> Vec<u8> {
    fs::read(cluster_dir(node).join(name)).unwrap()
}
