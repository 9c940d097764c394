//! Shifts one process's wall clock using Debian's `libfaketime`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::node::Node;
use crate::packages::debian;

/// The file from which a node's process reads its clock offset.
const OFFSET: &str = "clock-offset";

/// Returns the path of the library, which is downloaded on first use.
pub fn library() -> PathBuf {
    let arch = std::env::consts::ARCH;
    debian("libfaketime", &["libfaketime"])
        .join(format!("usr/lib/{arch}-linux-gnu/faketime/libfaketime.so.1"))
}

/// Returns the environment variables that let `step` control a node's clock.
pub fn environment(node: &Node) -> Vec<(String, String)> {
    step(node, 0);
    variables(&library(), &node.scratch().path(OFFSET))
}

/// Returns the environment variables that make a process read its clock offset from a file.
pub fn variables(library: &Path, offset_file: &Path) -> Vec<(String, String)> {
    let to_string = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    vec![
        ("LD_PRELOAD".to_owned(), to_string(library)),
        ("FAKETIME_TIMESTAMP_FILE".to_owned(), to_string(offset_file)),
        ("FAKETIME_CACHE_DURATION".to_owned(), "1".to_owned()),
        // Fake only the wall clock, since the monotonic clock cannot be set on a real machine
        // either.
        ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".to_owned()),
    ]
}

/// Offsets a node's clock from the real time by `seconds`. The change takes effect within a second.
pub fn step(node: &Node, seconds: i64) {
    let temp_file = node.scratch().path("clock-draft");
    let file = node.scratch().path(OFFSET);
    fs::write(&temp_file, format!("{seconds:+}s\n"))
        .expect("the scratch directory should be writable");
    fs::rename(&temp_file, &file).expect("the scratch directory should be writable");
}

/// Returns a node's wall clock time, in seconds since the Unix epoch.
pub fn now(node: &Node) -> f64 {
    let offset = fs::read_to_string(node.scratch().path(OFFSET)).unwrap_or_default();
    let offset: f64 = offset.trim().trim_end_matches('s').parse().unwrap_or_default();
    f64::from(
        u32::try_from(coffer_os::clock::now().secs())
            .expect("the timestamp fits in u32 until 2106"),
    ) + offset
}

/// Returns nodes that can form a cluster, and whose clocks `step` controls.
pub fn nodes<const COUNT: usize>() -> [Node; COUNT] {
    crate::cluster::nodes::<COUNT>().map(|node| {
        let environment = environment(&node);
        node.with_environment(environment)
    })
}
