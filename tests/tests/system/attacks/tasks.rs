//! Tests hostile tasks that try to exhaust processes, memory or CPU, make dangerous system calls,
//! or reach the node port. Other tasks and the daemon must keep running.

use std::net::TcpListener;
use std::process::Command;
use std::{fs, thread};

use coffer_tests::{Daemon, Node, needs, wait_for, wait_until};
use rustix::thread::{CapabilitySet, capabilities};

/// A script that evaluates each argument and prints `ok` or the errno name.
const TRY_EACH: &str = r#"
import ctypes, errno, os, socket, sys, threading, time
from socket import *
libc = ctypes.CDLL(None, use_errno=True)
def call(answer):
    if answer < 0: raise OSError(ctypes.get_errno(), "")
for attempt in sys.argv[1:]:
    try: eval(attempt); print("ok")
    except OSError as error: print(errno.errorcode[error.errno])
"#;

const THREADS: &str = r#"
import _thread, time
_thread.stack_size(1 << 16)
count = 1
try:
    while count < 5000: _thread.start_new_thread(time.sleep, (1000,)); count += 1
except RuntimeError: pass
print("threads:", count, flush=True)
"#;

/// Returns a node that runs as root, so that it has cgroups, and that has Python for its tasks.
fn node_with(environment: &[(&str, &str)]) -> Node {
    needs::root();
    needs::programs(&["/usr/bin/python3"]);
    let variables =
        environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Node::for_test().with_address().with_environment(variables.collect())
}

/// Starts the daemon, and checks that its log does not contain `warning`.
fn start_without_warning<'a>(node: &'a Node, warning: &str) -> Daemon<'a> {
    let daemon = node.start_cluster();
    assert!(!daemon.log().contains(warning), "this machine lacks a feature:\n{}", daemon.log());
    daemon
}

fn start_once(node: &Node, name: &str, flags: &str, command: &[&str]) {
    let line = format!("service create -d --restart-condition none --name {name} {flags} --");
    node.coffer(&[&line.split_whitespace().collect::<Vec<_>>(), command].concat()).assert_ok();
}

fn wait_for_task_error(node: &Node, service: &str) -> String {
    wait_for("the task fails", || {
        let error = node
            .coffer(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", service])
            .assert_ok();
        (!error.trim().is_empty()).then_some(error)
    })
}

fn assert_outcomes(node: &Node, attempts: &[(String, &str)]) {
    let mut args = vec!["run", "--", "python3", "-c", TRY_EACH];
    args.extend(attempts.iter().map(|(attempt, _)| attempt.as_str()));
    let output = node.coffer(&args).assert_ok();
    let outcomes: Vec<_> =
        attempts.iter().map(|(attempt, _)| attempt.clone()).zip(output.lines()).collect();
    assert_eq!(outcomes, attempts);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn task_cannot_use_namespaces_raw_sockets_or_dangerous_syscalls() {
    let node = node_with(&[]);
    let _daemon = start_without_warning(&node, "no seccomp filter");
    let syscall = |number, arg: i32| format!("call(libc.syscall({number}, {arg}, 0, 0, 0, 0))");
    assert_outcomes(
        &node,
        &[
            (syscall(libc::SYS_unshare, libc::CLONE_NEWUSER), "EPERM"),
            (syscall(libc::SYS_clone, libc::CLONE_NEWUSER | libc::SIGCHLD), "EPERM"),
            (syscall(libc::SYS_clone3, 0), "ENOSYS"),
            (syscall(libc::SYS_io_uring_setup, 1), "EPERM"),
            (syscall(libc::SYS_keyctl, 0), "EPERM"),
            (syscall(libc::SYS_bpf, 0), "EPERM"),
            (syscall(libc::SYS_personality, libc::ADDR_NO_RANDOMIZE), "EPERM"),
            (syscall(libc::SYS_personality, 0), "ok"),
            (syscall(libc::SYS_getpid | 0x4000_0000, 0), "ENOSYS"),
            ("socket(AF_INET, SOCK_RAW, IPPROTO_TCP)".into(), "EPERM"),
            ("socket(AF_PACKET, SOCK_RAW)".into(), "EAFNOSUPPORT"),
            ("socket(AF_VSOCK, SOCK_STREAM)".into(), "EAFNOSUPPORT"),
            ("socket(AF_INET, SOCK_STREAM, 262)".into(), "EPROTONOSUPPORT"),
            ("socket(AF_INET, SOCK_DGRAM), socketpair(), if_nameindex()".into(), "ok"),
            ("threading.Thread().start(), os.system('true')".into(), "ok"),
        ],
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn task_is_blocked_from_node_port_but_not_others() {
    let api = coffer_tests::node::unique_address();
    let api = api.rsplit_once(':').unwrap().0;
    let node = node_with(&[("COFFERD_API_ADDR", &format!("{api}:2376"))]);
    let _daemon = start_without_warning(&node, "can reach the node port");
    // The daemon's own flag takes precedence, but the cluster's port is reserved as well.
    node.coffer(&["cluster", "update", "--api-addr", "2375"]).assert_ok();
    let (host, port) = node.address().unwrap().rsplit_once(':').unwrap();
    let listener = TcpListener::bind((host, 0)).unwrap();
    let other_port = listener.local_addr().unwrap().port();
    assert_outcomes(
        &node,
        &[
            (format!("socket().connect(('{host}', {port}))"), "EPERM"),
            (format!("socket(AF_INET6).connect(('::ffff:{host}', {port}))"), "EPERM"),
            (format!("socket().sendto(b'x', MSG_FASTOPEN, ('{host}', {port}))"), "EPERM"),
            // Binding is blocked too, or a task could take over the port while the daemon is down.
            (format!("socket().bind(('127.0.0.77', {port}))"), "EPERM"),
            ("socket().bind(('127.0.0.77', 2376))".into(), "EPERM"),
            ("socket().bind(('127.0.0.77', 2375))".into(), "EPERM"),
            (format!("socket().connect(('{api}', 2376))"), "ok"),
            (format!("socket().connect(('{host}', {other_port}))"), "ok"),
            ("create_server(('', 0))".into(), "ok"),
        ],
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn fork_bomb_and_memory_hog_are_contained() {
    let node = node_with(&[("COFFERD_TASKS_MEMORY", "268435456")]);
    let daemon = start_without_warning(&node, "tasks are not limited");
    node.create_secret("pw", b"before");
    let reader = ["sh", "-c", "while sleep 0.2; do cat /run/secrets/pw; echo; done"];
    start_once(&node, "neighbour", "--secret pw", &reader);
    node.wait_for_logs("neighbour", "before");

    let bomb = "import os\nwhile True:\n try: os.fork()\n except OSError: os.write(1, b'full\\n'); os.execlp('sleep', 'sleep', '1000')";
    start_once(&node, "bomb", "--limit-pids 20", &["python3", "-c", bomb]);
    node.wait_for_logs("bomb", "full");
    let hog = |mib| format!("all = [b'x' * (1 << 20) for _ in range({mib})]");
    for (name, flags, mib, limit) in [
        ("bounded", "--limit-memory 32m", 100, "its --limit-memory"),
        ("generous", "--limit-memory 2g", 1_000, "--tasks-memory"),
        ("unbounded", "", 1_000, "--tasks-memory"),
    ] {
        start_once(&node, name, flags, &["python3", "-c", &hog(mib)]);
        let error = wait_for_task_error(&node, name);
        assert!(error.contains("out of memory") && error.contains(limit), "{name}: {error}");
    }

    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"after").assert_ok();
    node.wait_for_logs("neighbour", "after");
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn process_and_cpu_limits_apply_and_cgroups_are_removed() {
    let node = node_with(&[]);
    let _daemon = start_without_warning(&node, "tasks are not limited");
    for (name, flags, expected) in
        [("usual", "", "threads: 4096"), ("few", "--limit-pids 7", "threads: 7")]
    {
        start_once(&node, name, flags, &["python3", "-c", THREADS]);
        assert!(node.wait_for_logs(name, "threads:").0.contains(expected), "{name}");
    }
    // Check only a lower bound on the elapsed time, which also holds on a busy machine.
    let script = "import time\nbegan, end = time.time(), time.process_time() + 0.3\n\
                 while time.process_time() < end: pass\nprint('is slowed:', time.time() - began > 0.8)";
    start_once(&node, "slow", "--limit-cpu 0.25", &["python3", "-c", script]);
    assert!(node.wait_for_logs("slow", "is slowed:").0.contains("True"));
    let limits = node.coffer(&["service", "inspect", "slow"]).assert_ok();
    assert!(limits.contains("\"NanoCPUs\": 250000000"), "{limits}");
    let limits = node.coffer(&["service", "inspect", "--pretty", "slow"]).assert_ok();
    assert!(limits.contains("Limits        0.25 CPUs\n"), "{limits}");

    let cgroup = node.coffer(&["run", "--", "cat", "/proc/self/cgroup"]).assert_ok();
    let parent_cgroup = cgroup.split('/').find(|part| part.starts_with("coffer-tasks-")).unwrap();
    wait_until("no cgroup is left", || {
        let mut find = Command::new("find");
        find.args(["/sys/fs/cgroup", "-name", parent_cgroup]).output().unwrap().stdout.is_empty()
    });
}

#[test]
#[ignore = "needs Linux 6.1: run .ci/run"]
fn oom_protection_covers_the_daemon_but_not_tasks() {
    needs::root();
    // Root in a container usually lacks this capability.
    if !capabilities(None).unwrap().effective.contains(CapabilitySet::SYS_RESOURCE) {
        return crate::kernels::run_in_guest(thread::current().name().unwrap());
    }
    let node = Node::for_test();
    let daemon = start_without_warning(&node, "may kill cofferd");
    let score = fs::read_to_string(format!("/proc/{}/oom_score_adj", daemon.pid())).unwrap();
    assert!(score.starts_with('-'), "{score}");
    assert_eq!(
        node.coffer(&["run", "--", "cat", "/proc/self/oom_score_adj"]).assert_ok_trimmed(),
        "0"
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn task_holding_its_pipe_lock_does_not_block_daemon() {
    let node = node_with(&[]);
    let daemon = node.start_cluster();
    // Each line wakes the daemon's reader, which then finds the pipe locked by the next `splice`.
    let script = "import os, socket, threading\n\
                 def hold(out):\n\
                 \x20a, b = socket.socketpair(); b.send(b'x\\n')\n\
                 \x20while True: os.splice(a.fileno(), out, 10)\n\
                 for out in 1, 2: threading.Thread(target=hold, args=[out]).start()";
    start_once(&node, "holder", "--replicas 4", &["python3", "-c", script]);
    let threads = |pid: u32| fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    wait_until("all tasks hold their locks", || {
        daemon
            .process_tree()
            .iter()
            .filter(|process| is_python(process.pid) && threads(process.pid) == 3)
            .count()
            == 4
    });
    node.create_secret("pw", b"the daemon answers");
    node.coffer(&["service", "rm", "holder"]).assert_ok();
    daemon.stop();
}

fn is_python(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("python"))
}
