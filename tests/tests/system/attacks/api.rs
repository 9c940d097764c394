//! Sends calls that no legitimate client makes. The daemon must reject them in bounded memory,
//! audit those that are recognizable as calls, and keep serving other clients.

mod connections;
mod http;
mod many;
mod messages;
mod records;
mod remote;

use std::fs;

use coffer_tests::{Daemon, Node};

/// Returns a field of `/proc/PID/status`, in KiB.
pub(crate) fn proc_status_kib(daemon: &Daemon<'_>, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let line =
        status.lines().find_map(|line| line.strip_prefix(field)).expect("the field is present");
    line.trim_matches([':', ' ', '\t']).trim_end_matches(" kB").trim().parse().unwrap()
}

/// Asserts that the daemon still accepts writes and has not panicked.
#[track_caller]
fn assert_still_serving(node: &Node, daemon: &Daemon<'_>, name: &str) {
    node.create_secret(name, b"value");
    assert!(!daemon.log().contains("panicked"), "{}", daemon.log());
}
