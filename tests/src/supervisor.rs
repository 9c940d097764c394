//! A node whose daemon is below a supervisor.

use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::node::Node;
use crate::processes::{self, Process, family, with_argument};
use crate::wait::{wait_for, wait_until, wait_until_none};

/// The daemon that runs now, if one does.
fn held(node: &Node) -> Option<Process> {
    let held = with_argument("--held");
    let own = with_argument(node.scratch().name());
    processes::first(own.into_iter().filter(|pid| held.contains(pid)).collect())
}

/// The daemon that runs now.
#[track_caller]
pub fn daemon(node: &Node) -> Process {
    wait_for("a daemon", || held(node))
}

/// Waits until another daemon than this one serves.
#[track_caller]
pub fn wait_for_another(node: &Node, before: Process) {
    wait_until("another daemon serves", || {
        held(node).is_some_and(|now| now != before)
            && node.coffer(&["service", "ls"]).code == Some(0)
    });
}

/// Kills the daemon, and waits until another one serves.
#[track_caller]
pub fn kill_daemon(node: &Node) {
    let before = daemon(node);
    before.signal(Signal::KILL).expect("it runs");
    wait_for_another(node, before);
}

/// Ends a daemon whose supervisor is gone, and all that it started.
#[track_caller]
pub fn kill_orphan(node: &Node) {
    let held = with_argument("--held");
    let own = || with_argument(node.scratch().name()).into_iter().filter(|pid| held.contains(pid));
    let family: Vec<_> = own().flat_map(family).collect();
    for pid in own() {
        let pid = Pid::from_raw(pid.try_into().expect("it is a process"));
        kill_process(pid.expect("it is a process"), Signal::KILL).ok();
    }
    wait_until_none("processes of the daemon", || {
        family.iter().filter(|one| one.lives()).collect::<Vec<_>>()
    });
}

/// Checks a task's output (`logs_with`) for failed reads, after its daemon was killed `kills` times.
///
/// No read may fail where the kernel resends FUSE requests. Elsewhere each kill may abort one.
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
