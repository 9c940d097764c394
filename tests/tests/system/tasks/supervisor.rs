//! Checks that supervised tasks are unaffected when the daemon dies or is replaced.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use coffer_tests::processes::{find_by_argument, find_oldest_by_argument};
use coffer_tests::supervisor::{
    assert_reads_survived, kill_daemon, wait_for_daemon, wait_for_new_daemon,
};
use coffer_tests::{Daemon, Node, binaries, needs, wait_for, wait_until};
use rustix::process::Signal;

/// Returns a node that can run a supervisor.
fn node() -> Node {
    let node = Node::for_test();
    needs::root();
    node
}

/// Starts a supervised daemon with a cluster that has the secret `pw`.
fn start_supervised(node: &Node) -> Daemon<'_> {
    let supervisor = Daemon::start(node, node.supervisor());
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"one");
    supervisor
}

// Covers cases 60, D1, D2, D6 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn supervised_task_survives_a_daemon_kill() {
    let node = node();
    let supervisor = start_supervised(&node);
    let marker = format!("reader-of-{}", node.scratch().name());
    let script = format!(
        "while :; do now=$(cat /run/secrets/pw) || echo failed; [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; done # {marker}"
    );
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "reads one");
    let find_task = || find_oldest_by_argument(&marker);
    let before = find_task();
    for round in 0..3 {
        kill_daemon(&node);
        let value = format!("value-{round}");
        node.coffer_with_input(&["secret", "rotate", "pw", "-"], value.as_bytes()).assert_ok();
        let logs = node.wait_for_logs("web", &format!("reads {value}"));
        assert_reads_survived(&supervisor, logs, round + 1);
        assert_eq!(find_task(), before, "the task should not restart");
    }
    let tasks = node.coffer(&["service", "ps", "--format", "{{.DesiredState}}", "web"]).assert_ok();
    assert_eq!(tasks, "Running\n");
    supervisor.stop();
    node.assert_nothing_runs();
}

/// Debian 12's kernel does not provide `memfd_secret`.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_survives_daemon_kill_without_memfd_secret() {
    let node = node();
    let instruction =
        |code: u32, jf, k| libc::sock_filter { code: code.try_into().unwrap(), jt: 0, jf, k };
    let filter = [
        instruction(libc::BPF_LD | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, libc::SYS_memfd_secret.try_into().unwrap()),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned()),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    // The filter applies only to this thread and the processes that it starts.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            coffer_memory::filters::install_seccomp(&filter).unwrap();
            let supervisor = start_supervised(&node);
            node.create_service(
                "web",
                &["pw"],
                "while sleep 0.1; do cat /run/secrets/pw; echo; done",
            );
            node.wait_for_logs("web", "one");
            kill_daemon(&node);
            node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
            node.wait_for_logs("web", "two");
            let tasks = node.coffer(&["service", "ps", "--format", "{{.DesiredState}}", "web"]);
            assert_eq!(tasks.assert_ok(), "Running\n");
            supervisor.stop();
        });
    });
}

/// A newer daemon sends fields that the node's other processes do not know, and may run under a
/// supervisor of a different version.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_survives_upgrade_and_downgrade() {
    const LATER: &str = "COFFER_PLANTED_FIELD";
    needs::planted_bugs();
    for supervisor_env in [&[][..], &[(LATER, "1")]] {
        let node = node();
        let (_, program) = binaries::install_binaries(node.scratch());
        let node = node.with_program(program.clone(), supervisor_env);
        let supervisor = start_supervised(&node);
        let marker = format!("reader-of-{}", node.scratch().name());
        let script = format!(
            "while now=$(cat /run/secrets/pw); do [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; done # {marker}"
        );
        let create_args = ["service", "create", "-d", "--name", "web", "--secret", "pw"];
        let health_flags = ["--health-cmd", "true", "--health-interval", "100ms", "--"];
        node.coffer(&[&create_args[..], &health_flags, &["sh", "-c", &script]].concat())
            .assert_ok();
        node.wait_for_logs("web", "reads one");
        let before = find_oldest_by_argument(&marker);
        for (version, environment) in [("later", "LATER=1"), ("former", "-u LATER")] {
            let environment = environment.replace("LATER", LATER);
            let real_daemon = binaries::cofferd();
            let text =
                format!("#!/bin/sh\nexec env {environment} {} \"$@\"\n", real_daemon.display());
            let wrapper = node.scratch().path("new");
            fs::write(&wrapper, text).unwrap();
            fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
            fs::rename(&wrapper, &program).unwrap();
            let old_daemon = wait_for_daemon(&node);
            supervisor.signal(Signal::HUP);
            wait_for_new_daemon(&node, old_daemon);
            node.coffer_with_input(&["secret", "rotate", "pw", "-"], version.as_bytes())
                .assert_ok();
            node.wait_for_logs("web", &format!("reads {version}"));
            assert_eq!(
                find_oldest_by_argument(&marker),
                before,
                "{version}: the task should not restart"
            );
        }
        let log = supervisor.log();
        assert!(
            !log.contains("the daemon died"),
            "the daemon should be replaced without dying: {log}"
        );
        supervisor.stop();
        node.assert_nothing_runs();
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn exit_status_is_kept_while_the_daemon_is_down() {
    let node = node();
    let supervisor = Daemon::start(&node, node.supervisor());
    node.coffer(&["cluster", "init"]).assert_ok();
    let marker = format!("brief-{}", node.scratch().name());
    let script = format!(
        "echo begun; until [ -e /tmp/go ]; do sleep 0.02; done; echo late; exit 7 # {marker}"
    );
    let create_args =
        ["service", "create", "-d", "--name", "web", "--restart-condition", "none", "--"];
    node.coffer(&[&create_args[..], &["sh", "-c", &script]].concat()).assert_ok();
    node.wait_for_logs("web", "begun");
    wait_for_daemon(&node).suspend();
    let pid = find_oldest_by_argument(&marker).unwrap().pid;
    fs::write(format!("/proc/{pid}/root/tmp/go"), "").unwrap();
    wait_until("the command has exited", || find_by_argument(&marker).is_empty());
    kill_daemon(&node);
    node.wait_for_logs("web", "late");
    wait_until("the exit status is reported", || {
        let listing =
            node.coffer(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "web"]);
        listing.stdout.contains("non-zero exit (7)")
    });
    supervisor.stop();
    node.assert_nothing_runs();
}

/// A locked daemon cannot take over the task, but the task keeps running under the supervisor.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_keeps_running_until_its_locked_manager_leaves() {
    let node = node();
    let supervisor = Daemon::start(&node, node.supervisor());
    node.coffer(&["cluster", "init", "--autolock"]).assert_ok();
    node.create_secret("pw", b"one");
    let marker = format!("reader-of-{}", node.scratch().name());
    // The script exits on the first failed read.
    let script =
        format!("echo begun; while cat /run/secrets/pw > /dev/null; do :; done # {marker}");
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "begun");
    let find_task = || find_oldest_by_argument(&marker);
    let before = find_task();
    wait_for_daemon(&node).signal(Signal::KILL).unwrap();
    wait_until("the manager is locked", || {
        node.coffer(&["service", "ls"]).stderr.contains("this manager is locked")
    });
    let after = find_task();
    let listing = || {
        let tasks = node.coffer(&["service", "ps", "--no-trunc", "web"]).stdout;
        format!("{tasks}{:?}", node.coffer(&["service", "logs", "web"]))
    };
    assert!(
        before.is_some() && after == before,
        "the task changed from {before:?} to {after:?}: {}",
        listing()
    );
    let leave = node.coffer(&["cluster", "leave", "--force"]);
    assert!(leave.code == Some(0) && leave.stderr.contains("No other manager was"), "{leave:?}");
    wait_until("the task has exited", || find_task().is_none());
    supervisor.stop();
    node.assert_nothing_runs();
}

// Covers case D41 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn pollers_are_woken_after_a_daemon_restart() {
    needs::programs(&["python3"]);
    let node = node();
    let supervisor = start_supervised(&node);
    let program = "import os,select\n\
        f=os.open('/run/secrets/..events',os.O_RDONLY)\n\
        p=select.poll(); p.register(f,select.POLLIN)\n\
        print('waits',flush=True)\n\
        while p.poll(): print('now '+os.pread(f,99,0).decode().strip(),flush=True)";
    let create_args = ["service", "create", "-d", "--name", "web", "--secret", "pw", "--"];
    node.coffer(&[&create_args[..], &["python3", "-c", program]].concat()).assert_ok();
    node.wait_for_logs("web", "waits");
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    node.wait_for_logs("web", "now pw 2");
    kill_daemon(&node);
    // The new daemon wakes all pollers once, in case they missed a change.
    node.wait_for_logs("web", "now pw 2");
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"three").assert_ok();
    node.wait_for_logs("web", "now pw 3");
    supervisor.stop();
}

// Covers case D41 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn open_version_stays_readable_across_daemon_restarts() {
    let node = node();
    let supervisor = start_supervised(&node);
    node.create_secret("beside", b"1");
    let marker = format!("reader-of-{}", node.scratch().name());
    let script = format!(
        "exec 3< /run/secrets/pw; echo begun; until [ -e /tmp/go ]; do sleep 0.02; done; \
         echo \"had $(cat <&3), has $(cat /run/secrets/pw)\"; sleep 1000; : # {marker}"
    );
    node.create_service("web", &["pw", "beside"], &script);
    node.wait_for_logs("web", "begun");
    for (name, value) in [("pw", "two"), ("beside", "2")] {
        let run =
            node.coffer_with_input(&["secret", "rotate", "--wait", name, "-"], value.as_bytes());
        assert!(run.stdout.contains("v2 delivered to 1"), "{run:?}");
    }
    // The second daemon must pass the versions that it restored on to the third.
    kill_daemon(&node);
    kill_daemon(&node);
    let pid = find_oldest_by_argument(&marker).unwrap().pid;
    fs::write(format!("/proc/{pid}/root/tmp/go"), "").unwrap();
    let (output, errors) = node.wait_for_logs("web", "has");
    assert_eq!((output.contains("had one, has two"), errors.as_str()), (true, ""), "{output}");
    supervisor.stop();
    node.assert_nothing_runs();
}

// Covers cases D7, D40 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn hung_daemon_is_replaced_and_tasks_keep_running() {
    let node = node();
    let supervisor = start_supervised(&node);
    let marker = format!("reader-of-{}", node.scratch().name());
    let script =
        format!("echo begun; while cat /run/secrets/pw > /dev/null; do :; done # {marker}");
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "begun");
    // This task keeps a secret open, and spawns short-lived processes that inherit the descriptor.
    let fork_script = format!(
        "exec 3< /run/secrets/pw; while :; do touch /tmp/now; sleep 0.01; done # forks-{marker}"
    );
    node.create_service("forks", &["pw"], &fork_script);
    let forking_pid =
        wait_for("the second task", || find_oldest_by_argument(&format!("forks-{marker}"))).pid;
    let modified_at = || {
        let file = fs::metadata(format!("/proc/{forking_pid}/root/tmp/now"));
        file.and_then(|file| file.modified()).ok()
    };
    wait_until("the second task is running", || modified_at().is_some());
    let find_task = || find_oldest_by_argument(&marker);
    let before = find_task();
    let hung = wait_for_daemon(&node);
    hung.signal(Signal::STOP).unwrap();
    let last_touch = modified_at();
    wait_until("the task that is not reading makes progress", || modified_at() > last_touch);
    wait_for_new_daemon(&node, hung);
    let after = find_task();
    assert!(
        before.is_some() && after == before,
        "the task should not restart: {before:?}, {after:?}"
    );
    supervisor.stop();
    node.assert_nothing_runs();
}

// Covers case D4 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn daemon_survives_its_supervisor_and_leaves_nothing_behind() {
    let node = node();
    let mut supervisor = start_supervised(&node);
    let marker = format!("reader-of-{}", node.scratch().name());
    let script = format!(
        "while :; do now=$(cat /run/secrets/pw); [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; sleep 0.05; done # {marker}"
    );
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "reads one");
    let orphan = wait_for_daemon(&node);
    supervisor.signal(Signal::KILL);
    wait_until("the supervisor is gone", || supervisor.has_exited());
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    node.wait_for_logs("web", "reads two");
    orphan.signal(Signal::KILL).unwrap();
    wait_until("all of the task's processes have exited", || find_by_argument(&marker).is_empty());
    node.assert_no_mount();
    // The daemon's tasks can exit before its last thread does.
    let lock = fs::File::open(node.state_dir().join("lock")).unwrap();
    wait_until("the killed daemon has released its directory", || lock.try_lock().is_ok());
    lock.unlock().unwrap();
    let daemon = node.start();
    node.wait_for_logs("web", "reads two");
    daemon.stop();
    node.assert_nothing_runs();
}

// Covers case D15 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_is_replaced_when_its_fuse_connection_is_aborted() {
    let node = node();
    let supervisor = start_supervised(&node);
    let marker = format!("reader-of-{}", node.scratch().name());
    let script = format!("cat /run/secrets/pw; echo; sleep 1000; : # {marker}");
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "one");
    let mount_dir = node.scratch().path("connections");
    fs::create_dir(&mount_dir).unwrap();
    let mounts = |pid: u32| fs::read_to_string(format!("/proc/{pid}/mountinfo")).ok();
    let connection_id = find_by_argument(&marker).into_iter().find_map(|pid| {
        let mounts = mounts(pid)?;
        let line = mounts.lines().find(|line| line.contains(" /run/secrets "))?.to_owned();
        Some(line.split(' ').nth(2)?.split_once(':')?.1.to_owned())
    });
    let abort = format!(
        "mount -t fusectl none {0} && echo 1 > {0}/{1}/abort",
        mount_dir.display(),
        connection_id.expect("the task has its secrets mounted")
    );
    // Use a separate mount namespace, so that the mount does not outlive the command.
    let exit_status =
        Command::new("unshare").args(["--mount", "sh", "-c", &abort]).status().unwrap();
    assert!(exit_status.success());
    wait_until("a replacement task is running", || {
        let tasks = node.coffer(&["service", "ps", "--format", "{{.CurrentState}}", "web"]);
        tasks.stdout.lines().count() > 1 && tasks.stdout.contains("Running")
    });
    supervisor.stop();
    node.assert_nothing_runs();
}
