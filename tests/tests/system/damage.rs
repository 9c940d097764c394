//! Files of a real cluster, damaged or gone: the daemon names the file and the offset, and does not start. What a torn write
//! cannot be told from is cut and reported. Every single byte is tried beside the code that reads it, and in `crash/damage.rs`.

mod files;
mod lengths;

use std::fs;
use std::path::PathBuf;

use coffer_tests::Node;

/// A refusal names the file and where in it.
#[track_caller]
fn assert_names(refusal: &str, file: &str, case: &str) {
    assert!(refusal.contains(file), "{case}: the file is not named: {refusal}");
    assert!(refusal.contains("offset "), "{case}: no offset is named: {refusal}");
}

/// Where the cluster's files are.
fn cluster(node: &Node) -> PathBuf {
    node.state_dir().join("cluster")
}

/// A cluster that has ended, after three lives: its log has three segments.
fn ended_cluster() -> Option<Node> {
    // Small segments: each start reads them whole.
    let node = Node::for_test()?.with_log_segments_of(64 << 10);
    node.start_cluster().end();
    for life in 0..2 {
        let daemon = node.start();
        for count in 0..4 {
            node.secret(&format!("s-{life}-{count}"), &vec![b'v'; 1 + 900 * count]);
        }
        daemon.end();
    }
    Some(node)
}

fn read(node: &Node, name: &str) -> Vec<u8> {
    fs::read(cluster(node).join(name)).unwrap()
}
