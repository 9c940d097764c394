//! Runner tests for a rootless daemon, which is root in a single-user namespace and unprivileged
//! outside it.

use std::time::Duration;

use coffer_runner::{LaunchError, LaunchSpec, TaskExit, TaskUser, launch};

use crate::cases::cases;
use crate::fixture::{
    Case, DYNAMIC, REFUSED, ROOT, SECRET, program, run_task, secrets, shell, spec, start,
    task_stdout, unique_sleep_duration,
};
use crate::inspect::{
    child_count, descriptor_count, field, kill, parent_of, poll_until, processes_with,
};

const USER: TaskUser = TaskUser::Rootless;

pub(crate) const CASES: &[(&str, Case)] = cases![
    task_exits_with_its_commands_status,
    task_has_no_privileges,
    run_contains_only_secrets,
    nothing_can_be_unmounted,
    the_daemons_directories_are_hidden,
    task_cannot_reach_the_daemon,
    stop_signal_reaches_the_task,
    task_is_lost_when_its_helper_is_killed,
    rootless_daemon_cannot_run_tasks_as_other_users,
    many_tasks_leave_nothing_behind,
];

pub(crate) const WITHOUT_PRIVILEGE: &[(&str, Case)] =
    cases![unprivileged_daemon_gets_a_clear_error];

async fn task_exits_with_its_commands_status() {
    assert_eq!(run_task(shell(USER, "exit 7")).await.exit, TaskExit::Exited(7));
    assert_eq!(run_task(shell(USER, "kill -9 $$")).await.exit, TaskExit::Signalled(9));
}

async fn task_has_no_privileges() {
    let status = task_stdout(spec(USER, &["cat", "/proc/self/status"])).await;
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(field(&status, set), "0000000000000000", "{set}");
    }
    assert_eq!(field(&status, "NoNewPrivs"), "1");
    let map = task_stdout(spec(USER, &["cat", "/proc/self/uid_map"])).await;
    let numbers: Vec<&str> = map.split_whitespace().collect();
    assert_eq!(numbers[0], "0");
    assert_eq!(numbers[2], "1");
    let daemon_ns = std::fs::read_link("/proc/self/ns/user").unwrap();
    let task_ns = task_stdout(spec(USER, &["readlink", "/proc/self/ns/user"])).await;
    assert_ne!(task_ns.trim_end(), daemon_ns.to_str().unwrap());
}

// Covers case 4 in docs/attacks.md.
async fn run_contains_only_secrets() {
    let out = task_stdout(shell(USER, "ls -A /run; cat /run/secrets/s")).await;
    assert_eq!(out, format!("secrets\n{SECRET}"));
}

async fn nothing_can_be_unmounted() {
    let attempts = [
        "umount /run/secrets",
        "umount -l /run",
        "umount /tmp",
        "mount -o remount,bind,rw /run/secrets",
        "touch /run/secrets/x",
        "chmod 777 /run/secrets/s",
    ];
    for attempt in attempts {
        let finished = run_task(shell(USER, attempt)).await;
        assert!(!matches!(finished.exit, TaskExit::Exited(0 | 127)), "{attempt}");
    }
    assert_eq!(task_stdout(spec(USER, &[program(), "attack"])).await, REFUSED);
}

async fn the_daemons_directories_are_hidden() {
    // Any non-empty directory will do, regardless of its owner.
    let path = "/usr/share";
    let hide = vec![path.into()];
    let listing = task_stdout(LaunchSpec { hide, ..spec(USER, &["ls", "-A", path]) }).await;
    assert_eq!(listing, "");
    let hide = vec![path.into()];
    let out = task_stdout(LaunchSpec { hide, ..spec(USER, &[program(), "attack", path]) }).await;
    assert_eq!(out, format!("{REFUSED}umount {path}: 22\n"));
}

async fn task_cannot_reach_the_daemon() {
    let out = task_stdout(shell(
        USER,
        "ls /proc > /tmp/p; grep -cE '^[0-9]+$' /tmp/p; kill -9 1; echo here",
    ))
    .await;
    assert_eq!(out, "3\nhere\n");
    for file in ["environ", "maps", "exe", "fd/0", "mem", "root/etc/passwd"] {
        for prefix in ["", "unshare -Ur "] {
            let finished = run_task(shell(USER, &format!("{prefix}head -c1 /proc/1/{file}"))).await;
            assert_eq!(finished.exit, TaskExit::Exited(1), "{file}: {}", finished.err);
        }
    }
}

async fn stop_signal_reaches_the_task() {
    let mut task = start(&spec(USER, &["sleep", "1000"])).await.unwrap();
    task.stop_handle().stop(15, Duration::from_secs(9)).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Signalled(15));
}

async fn task_is_lost_when_its_helper_is_killed() {
    let mark = unique_sleep_duration();
    let mut task = start(&shell(USER, &format!("sleep {mark} & wait"))).await.unwrap();
    kill(parent_of(task.init_pid()));
    assert!(matches!(task.wait().await, TaskExit::Lost(_)));
    poll_until("all processes have exited", || processes_with(&mark).is_empty()).await;
}

async fn rootless_daemon_cannot_run_tasks_as_other_users() {
    let mut other_spec = spec(USER, &["true"]);
    other_spec.user = DYNAMIC;
    let secrets = secrets(USER);
    let error = launch(&other_spec, secrets).await.err().unwrap();
    assert!(matches!(error, LaunchError::LaunchStep { .. }), "{error}");
}

// Covers case 68 in docs/attacks.md.
async fn many_tasks_leave_nothing_behind() {
    drop(run_task(shell(USER, "true")).await);
    let before = descriptor_count();
    for _ in 0..20 {
        assert_eq!(task_stdout(shell(USER, "echo x")).await, "x\n");
    }
    poll_until("all children are reaped", || child_count() == 0).await;
    poll_until("all descriptors are closed", || descriptor_count() <= before).await;
}

async fn unprivileged_daemon_gets_a_clear_error() {
    for user in [USER, DYNAMIC, ROOT] {
        let empty_file = rustix::fs::memfd_create("x", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let error = launch(&spec(user, &["true"]), empty_file).await.err().unwrap();
        assert_eq!(
            error.to_string(),
            "creating PID and IPC namespaces: unshare: Operation not permitted (os error 1)"
        );
    }
    poll_until("all children are reaped", || child_count() == 0).await;
}
