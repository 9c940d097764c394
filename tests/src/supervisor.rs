//! Helpers for a node whose daemon runs under a supervisor.

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::node::Node;
use crate::processes::{self, Process, find_by_argument, process_tree};
use crate::wait::{wait_for, wait_until, wait_until_none};

/// Returns the supervised daemon, if one is running.
fn supervised_daemon(node: &Node) -> Option<Process> {
    let supervised_pids = find_by_argument("--held");
    let node_pids = find_by_argument(node.scratch().name());
    processes::oldest(node_pids.into_iter().filter(|pid| supervised_pids.contains(pid)).collect())
}

/// Waits for the supervised daemon and returns it.
#[track_caller]
pub fn wait_for_daemon(node: &Node) -> Process {
    wait_for("a daemon", || supervised_daemon(node))
}

/// Waits until a daemon other than `before` is serving requests.
#[track_caller]
pub fn wait_for_new_daemon(node: &Node, before: Process) {
    wait_until("a new daemon is ready", || {
        supervised_daemon(node).is_some_and(|current| current != before)
            && node.coffer(&["service", "ls"]).code == Some(0)
    });
}

/// Kills the daemon, and waits until its replacement is ready.
#[track_caller]
pub fn kill_daemon(node: &Node) {
    let before = wait_for_daemon(node);
    before.signal(Signal::KILL).expect("the daemon should be running");
    wait_for_new_daemon(node, before);
}

/// Kills a daemon whose supervisor is gone, and waits for its descendants to exit.
#[track_caller]
pub fn kill_orphan(node: &Node) {
    let supervised_pids = find_by_argument("--held");
    let node_pids = || {
        find_by_argument(node.scratch().name())
            .into_iter()
            .filter(|pid| supervised_pids.contains(pid))
    };
    let family: Vec<_> = node_pids().flat_map(process_tree).collect();
    for pid in node_pids() {
        let pid = Pid::from_raw(pid.try_into().expect("the PID should be valid"));
        kill_process(pid.expect("the PID should be valid"), Signal::KILL).ok();
    }
    wait_until_none("the daemon's processes", || {
        family.iter().filter(|process| process.is_alive()).collect::<Vec<_>>()
    });
}

/// Checks a task's logs for failed reads, after its daemon was killed `kills` times.
///
/// If the kernel can resend FUSE requests, no read may fail. Otherwise, each kill may abort one
/// read.
#[track_caller]
pub fn assert_reads_survived(
    supervisor: &Daemon<'_>,
    (output, errors): (String, String),
    kills: usize,
) {
    let allowed = if supervisor.log().contains("cannot resend FUSE requests") { kills } else { 0 };
    assert!(output.matches("failed").count() <= allowed, "{output}{errors}");
    assert!(errors.lines().all(|line| line.contains("connection abort")), "{errors}");
}
