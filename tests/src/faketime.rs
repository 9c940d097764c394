//! Shifts one process's wall clock using Debian's `libfaketime`. The library comes from the host,
//! or is downloaded once into cargo's target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::node::Node;
use crate::packages::debian;

/// The library's possible paths, relative to the host's root or the unpacked package.
const LIBRARY_PATHS: [&str; 2] = [
    "usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
];
/// The file from which a node's process reads its clock offset.
const OFFSET: &str = "clock-offset";

/// Returns the library's path, or `None` if it is unavailable.
pub fn library() -> Option<PathBuf> {
    static LIBRARY: OnceLock<Option<PathBuf>> = OnceLock::new();
    LIBRARY.get_or_init(find).clone()
}

fn below(root: &Path) -> Option<PathBuf> {
    LIBRARY_PATHS.iter().map(|place| root.join(place)).find(|path| path.exists())
}

fn find() -> Option<PathBuf> {
    below(Path::new("/")).or_else(|| below(&debian("faketime", &["libfaketime"])?))
}

/// Returns the environment variables that let `step` control a node's clock.
pub fn environment(node: &Node) -> Option<Vec<(String, String)>> {
    step(node, 0);
    let file = node.scratch().path(OFFSET);
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    Some(vec![
        ("LD_PRELOAD".to_owned(), text(&library()?)),
        ("FAKETIME_TIMESTAMP_FILE".to_owned(), text(&file)),
        ("FAKETIME_CACHE_DURATION".to_owned(), "1".to_owned()),
        // Fake only the wall clock, since the monotonic clock cannot be set on a real machine
        // either.
        ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".to_owned()),
    ])
}

/// Offsets a node's clock from the real time by `seconds`. The change takes effect within a second.
pub fn step(node: &Node, seconds: i64) {
    let (draft, file) = (node.scratch().path("clock-draft"), node.scratch().path(OFFSET));
    fs::write(&draft, format!("{seconds:+}s\n")).expect("the scratch directory should be writable");
    fs::rename(&draft, &file).expect("the scratch directory should be writable");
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
