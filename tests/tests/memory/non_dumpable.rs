//! Tests that neither core dumps nor other processes of the same user can expose the daemon's
//! memory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use coffer_tests::node::{clean_command, is_root};
use coffer_tests::{Daemon, Node, Run, binaries, needs, wait_until};
use rustix::process::Signal;

/// An unprivileged UID, which does not need an account.
const UNPRIVILEGED_UID: u32 = 61_238;

/// Wraps `command` in a shell that runs `setup` before it.
fn with_setup(setup: &str, command: &Command) -> Command {
    let mut shell = clean_command(Path::new("sh"));
    shell.args(["-c", &format!("{setup}; exec \"$0\" \"$@\"")]);
    shell.arg(command.get_program()).args(command.get_args());
    shell
}

// Covers case 37 in docs/attacks.md.
#[test]
fn crashing_daemon_never_dumps_core() {
    let node = Node::for_test();
    let raise_limit = "ulimit -c unlimited 2>/dev/null || ulimit -c $(ulimit -Hc)";
    let mut command = with_setup(raise_limit, &node.cofferd());
    // With a plain core pattern, a dump would be written to the working directory.
    command.current_dir(node.scratch().dir());
    let daemon = Daemon::start(&node, command);
    node.coffer(&["cluster", "init"]).assert_ok();
    let limits = fs::read_to_string(format!("/proc/{}/limits", daemon.pid())).unwrap();
    let core = limits.lines().find(|line| line.starts_with("Max core file size")).unwrap();
    let fields: Vec<&str> = core.split_whitespace().collect();
    assert_eq!(fields[4..6], ["0", "0"], "both the soft and hard limits should be 0: {core}");
    let exited = daemon.stop_with(Signal::ABORT);
    assert_eq!(exited.status.signal(), Some(Signal::ABORT.as_raw()));
    assert!(!exited.status.core_dumped());
    let entries = fs::read_dir(node.scratch().dir()).unwrap().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    assert_eq!(names.filter(|name| name.starts_with("core")).collect::<Vec<_>>(), [""; 0]);
}

/// A rootless daemon. Only its non-dumpable flag protects it from other processes of the same user.
struct RootlessDaemon {
    child: Child,
}

impl Drop for RootlessDaemon {
    fn drop(&mut self) {
        // Killing the daemon is enough, since it has no tasks or mounts.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn as_user(command: &mut Command) -> &mut Command {
    if is_root() { command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID) } else { command }
}

fn start_rootless_daemon(node: &Node) -> RootlessDaemon {
    let (_, cofferd) = binaries::install_binaries(node.scratch());
    let mut command = node.cofferd_at(&cofferd);
    if is_root() {
        command.arg("--rootless");
        let dir = node.scratch().dir();
        std::os::unix::fs::chown(dir, Some(UNPRIVILEGED_UID), Some(UNPRIVILEGED_UID)).unwrap();
    }
    let log = fs::File::create(node.scratch().path("log")).unwrap();
    command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    let child = as_user(&mut command).spawn().unwrap();
    let daemon = RootlessDaemon { child };
    wait_until("the daemon is ready", || {
        fs::read_to_string(node.scratch().path("log")).unwrap().contains("serving")
    });
    daemon
}

/// Tries to read one of a process's `/proc` files as the same user.
fn read_proc_file(pid: u32, file: &str) -> Run {
    let mut command = clean_command(Path::new("head"));
    command.args(["-c", "1", &format!("/proc/{pid}/{file}")]).env("LC_ALL", "C");
    Run::execute(as_user(&mut command), b"")
}

// Covers case 37 in docs/attacks.md.
#[test]
fn same_user_cannot_read_daemon_memory() {
    let node = Node::for_test();
    needs::user_namespaces(|command| {
        as_user(command);
    });
    let daemon = start_rootless_daemon(&node);
    for file in ["mem", "maps", "environ", "auxv", "io", "syscall", "stack"] {
        let run = read_proc_file(daemon.child.id(), file);
        assert!(run.code == Some(1) && run.stdout.is_empty(), "{file}: {run:?}");
        let refusals = ["Permission denied", "Operation not permitted"];
        assert!(refusals.iter().any(|text| run.stderr.contains(text)), "{file}: {run:?}");
    }
    let descriptors = read_proc_file(daemon.child.id(), "fd/0");
    assert_eq!(descriptors.code, Some(1), "{descriptors:?}");
    // As a control, check that an ordinary dumpable process can be read in the same way.
    let mut control = clean_command(Path::new("sleep"));
    let mut control = as_user(control.arg("1000")).spawn().unwrap();
    wait_until("an ordinary process of the same user is readable", || {
        read_proc_file(control.id(), "maps").code == Some(0)
    });
    control.kill().unwrap();
    control.wait().unwrap();
    let mode = fs::metadata(node.state_dir()).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o700);
}
