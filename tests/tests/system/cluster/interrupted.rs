//! Checks that multi-step calls finish even if the client disconnects or the daemon receives
//! SIGTERM.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use coffer_tests::cluster::{form, nodes, status};
use coffer_tests::processes::{Process, find_oldest_by_argument};
use coffer_tests::{Node, assert_holds_for, wait_for, wait_until};
use rustix::process::Signal;

/// Runs a command until it waits for the node's task to stop, then kills the client. Returns the
/// task, which runs until the test kills it.
fn interrupt(node: &Node, args: &[&str]) -> Process {
    let marker = format!("stubborn-{}", node.scratch().name());
    let script =
        format!("trap 'echo stopping' TERM; echo up; while :; do sleep 0.05; done # {marker}");
    let create_args = ["service", "create", "--name", "web", "--stop-grace-period", "1m"];
    node.coffer(&[&create_args[..], &["--", "sh", "-c", &script]].concat()).assert_ok();
    node.wait_for_logs("web", "up");
    let task = wait_for("the task runs", || find_oldest_by_argument(&marker));
    let mut client = node.coffer_command(args).stdout(Stdio::null()).spawn().unwrap();
    node.wait_for_logs("web", "stopping");
    client.kill().unwrap();
    client.wait().unwrap();
    // One round trip gives the daemon time to notice the disconnect.
    status(node);
    task
}

#[test]
#[ignore = "slow: run .ci/run"]
fn an_interrupted_force_new_cluster_finishes() {
    let [node] = nodes::<1>();
    let _daemon = node.start_cluster();
    let task = interrupt(&node, &["cluster", "init", "--force-new-cluster", "-y"]);
    task.signal(Signal::KILL).unwrap();
    wait_until("the new cluster runs the service", || {
        let marker = format!("stubborn-{}", node.scratch().name());
        !task.is_alive() && find_oldest_by_argument(&marker).is_some()
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn an_interrupted_leave_finishes_even_after_sigterm() {
    let [node] = nodes::<1>();
    let mut daemon = node.start_cluster();
    let task = interrupt(&node, &["cluster", "leave", "--force"]);
    daemon.signal(Signal::TERM);
    // At shutdown, ordinary calls are aborted after two seconds, but the daemon must wait for this
    // one.
    assert_holds_for("the daemon waits for the leave", Duration::from_secs(3), || {
        !daemon.has_exited()
    });
    task.signal(Signal::KILL).unwrap();
    daemon.stop();
    let _daemon = node.start();
    node.coffer(&["cluster", "leave"]).assert_refused("This node is not part of a cluster");
}

/// The handler takes two steps: it looks up the service, and then removes it.
#[test]
#[ignore = "slow: run .ci/run"]
fn an_interrupted_docker_request_finishes() {
    let nodes = nodes::<2>();
    let daemons = form(&nodes);
    let node = &nodes[0];
    node.create_service("web", &[], "exec sleep 1000");
    daemons[1].signal(Signal::STOP);
    let mut client = UnixStream::connect(node.socket()).unwrap();
    client.write_all(b"DELETE /services/web HTTP/1.1\r\nHost: d\r\n\r\n").unwrap();
    wait_until("reads wait for a majority", || node.coffer(&["status"]).code == Some(2));
    drop(client);
    // Wait long enough for the daemon to notice the disconnect, which it detects by polling.
    let has_no_majority = || node.coffer(&["status"]).code == Some(2);
    assert_holds_for("the request waits", Duration::from_secs(3), has_no_majority);
    daemons[1].signal(Signal::CONT);
    wait_until("the service is removed", || {
        let run = node.coffer(&["service", "ls", "-q"]);
        run.code == Some(0) && run.stdout.is_empty()
    });
}
