//! Tests secret delivery on the kernels of long-term-support distributions, using `tests/vm/run`.

use std::fs;

use coffer_tests::processes::find_oldest_by_argument;
use coffer_tests::supervisor::kill_daemon;
use coffer_tests::{Daemon, Node, binaries, needs, packages, wait_for, wait_until};

const ISOLATIONS: [&str; 3] = ["shared", "strict", "memory"];
/// A script that prints the secret whenever it changes.
const READER: &str = "while sleep 0.2; do read now </run/secrets/pw; \
    [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; done";

#[test]
#[ignore = "needs Linux 6.1: run .ci/run"]
fn secrets_are_delivered_on_linux_6_1() {
    run_in_guest("kernels::opens_are_authorized_across_rotation_and_daemon_restart");
}

/// Runs one of this program's tests as root in a virtual machine with Linux 6.1.
pub(crate) fn run_in_guest(test: &str) {
    needs::ignored_by_default("QEMU");
    // The guest's root must be able to read this host's files.
    needs::root();
    let mut guest = packages::command_with_network(&binaries::source_tree().join("tests/vm/run"));
    guest.env("COFFER_VM_CACHE", packages::downloads()).env("COFFER_VM_CLOCK", "instructions");
    guest.arg("6.1").arg(std::env::current_exe().unwrap());
    let output = guest.args(["--include-ignored", "--exact", test]).output().unwrap();
    let log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && log.contains(" 1 passed"), "{log}");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn opens_are_authorized_across_rotation_and_daemon_restart() {
    needs::root();
    needs::fuse();
    let node = Node::for_test();
    let supervisor = Daemon::start(&node, node.supervisor());
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"one");
    let tasks = ISOLATIONS.map(|isolation| start_reader(&node, isolation, isolation, "one"));
    let readable = tasks.map(|pid| fs::read(format!("/proc/{pid}/root/run/secrets/pw")).is_ok());
    assert_eq!(readable, [false, false, true], "the host's root, in {ISOLATIONS:?}");
    wait_until("admitted and refused opens are audited", || {
        let opens = node.coffer(&["audit", "opens", "-n", "1000", "--format", "json"]).assert_ok();
        opens.contains("\"OK\"") && opens.contains("\"PermissionDenied\"")
    });
    for _ in 0..100 {
        fs::read(format!("/proc/{}/root/run/secrets/pw", tasks[0])).unwrap_err();
    }

    kill_daemon(&node);
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    for (service, pid) in ISOLATIONS.into_iter().zip(tasks) {
        node.wait_for_logs(service, "reads two");
        assert_eq!(reader(&node, service), pid, "{service} was restarted:\n{}", supervisor.log());
    }
    wait_until("the audit says that the crash may have lost records", || {
        node.coffer(&["audit", "reads", "pw"]).stderr.contains("cofferd was killed")
    });
    assert!(supervisor.log().matches("open refused").count() < 100, "refusals flood the log");
    start_reader(&node, "later", "shared", "two");
    supervisor.stop();
    node.assert_nothing_runs();
}

/// Starts a service, waits until it reads `value`, and returns its process ID.
fn start_reader(node: &Node, name: &str, isolation: &str, value: &str) -> u32 {
    let script = format!("{READER} # {}", marker(node, name));
    let create_args = ["service", "create", "-d", "--name", name, "--secret", "pw", "--isolation"];
    node.coffer(&[&create_args[..], &[isolation, "--", "sh", "-c", &script]].concat()).assert_ok();
    node.wait_for_logs(name, &format!("reads {value}"));
    reader(node, name)
}

fn reader(node: &Node, service: &str) -> u32 {
    wait_for("the task", || find_oldest_by_argument(&marker(node, service))).pid
}

fn marker(node: &Node, service: &str) -> String {
    format!("{service}-of-{}", node.scratch().name())
}
