//! Tests stopping tasks, and that nothing is left behind no matter how a task or the daemon exits.

use coffer_tests::needs;

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use coffer_runner::{
    LaunchError, LaunchSpec, Notification, ProbeOutcome, StopError, TaskExit, launch,
};
use tokio::io::AsyncReadExt;

use crate::cases::cases;
use crate::fixture::{
    Case, DYNAMIC, ROOT, program, run_task, secrets, shell, spec, start, task_stdout,
    unique_sleep_duration,
};
use crate::inspect::{
    child_count, descriptor_count, is_alive, kill, parent_of, poll_until, processes_with,
};

/// The ID of an unprivileged user, which does not need an account.
const UNPRIVILEGED_UID: u32 = 61_236;

pub(crate) const CASES: &[(&str, Case)] = cases![
    orphans_are_reaped,
    grandchildren_exit_with_the_command,
    stop_signals_the_task_before_killing_it,
    stop_kills_after_the_grace_period,
    stopping_a_task_as_it_exits_is_safe,
    handled_signal_does_not_stop_the_task,
    dropped_task_is_killed,
    dropped_prepared_task_is_killed,
    canceled_launch_leaves_no_processes,
    task_is_lost_when_its_helper_is_killed,
    killed_init_process_is_reported,
    killing_the_daemon_kills_its_tasks,
    many_tasks_leave_nothing_behind,
    health_check_stops_on_timeout_or_task_exit,
    reload_command_is_killed_on_timeout,
    rootless_cases_pass,
];

async fn orphans_are_reaped() {
    let script = "for i in 1 2 3 4 5; do (sleep 0.01 &) ; done; sleep 0.3; \
                  cat /proc/[0-9]*/status | grep -c '^State:.Z'";
    assert_eq!(run_task(shell(DYNAMIC, script)).await.out, "0\n");
}

async fn grandchildren_exit_with_the_command() {
    let mark = unique_sleep_duration();
    let script = format!(
        "trap 'exit 0' USR1; sleep {mark} & \
         (setsid nohup sh -c 'trap \"\" TERM HUP; sleep {mark}; true' > /dev/null 2>&1 &); \
         while :; do sleep 0.01; done"
    );
    let mut task = start(&shell(DYNAMIC, &script)).await.unwrap();
    poll_until("the shells and their children are running", || processes_with(&mark).len() >= 4)
        .await;
    task.stop_handle().signal(10).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Exited(0));
    assert!(processes_with(&mark).is_empty());
}

async fn start_until_ready(
    script: &str,
) -> (coffer_runner::RunningTask, coffer_runner::TaskOutput) {
    let mut task = start(&shell(DYNAMIC, script)).await.unwrap();
    let mut output = task.take_output().unwrap();
    let mut line = [0; 6];
    output.stdout.read_exact(&mut line).await.unwrap();
    assert_eq!(&line, b"ready\n");
    (task, output)
}

async fn stop_signals_the_task_before_killing_it() {
    let script = "trap 'exit 3' TERM; echo ready; while :; do sleep 0.01; done";
    let (mut task, _output) = start_until_ready(script).await;
    let grace = Duration::from_secs(30);
    task.stop_handle().stop(15, grace).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Exited(3));
}

async fn stop_kills_after_the_grace_period() {
    let script = "trap '' TERM; echo ready; while :; do sleep 0.01; done";
    let (mut task, _output) = start_until_ready(script).await;
    let start = Instant::now();
    task.stop_handle().stop(15, Duration::from_secs(30)).await.unwrap();
    task.stop_handle().stop(15, Duration::from_millis(200)).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Signalled(9));
    let elapsed = start.elapsed();
    // The second, shorter grace period applies. The upper bound is loose because the machine may be
    // busy.
    assert!((200..25_000).contains(&elapsed.as_millis()), "{elapsed:?}");
}

async fn stopping_a_task_as_it_exits_is_safe() {
    for micros in (0..1500).step_by(50) {
        let mut task = start(&shell(DYNAMIC, "trap '' TERM; exit 4")).await.unwrap();
        tokio::time::sleep(Duration::from_micros(micros)).await;
        let stopped = task.stop_handle().stop(15, Duration::from_secs(5)).await;
        let exit = task.wait().await;
        let expected = [TaskExit::Exited(4), TaskExit::Signalled(15)];
        assert!(expected.contains(&exit), "{micros} us: {exit:?}, {stopped:?}");
    }
}

async fn handled_signal_does_not_stop_the_task() {
    let script = "trap 'echo hangup' HUP; trap 'exit 5' USR1; echo ready; \
                  while :; do sleep 0.01; done";
    let (mut task, mut output) = start_until_ready(script).await;
    let handle = task.stop_handle();
    assert_eq!(handle.signal(0).await, Err(StopError::NoSuchSignal(0)));
    assert_eq!(handle.signal(65).await, Err(StopError::NoSuchSignal(65)));
    handle.signal(1).await.unwrap();
    let mut line = [0; 7];
    output.stdout.read_exact(&mut line).await.unwrap();
    assert_eq!(&line, b"hangup\n");
    handle.signal(10).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Exited(5));
    let (mut task, _output) = start_until_ready("echo ready; exec sleep 100").await;
    task.stop_handle().signal(37).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Signalled(37), "a real-time signal");
}

async fn dropped_task_is_killed() {
    let mark = unique_sleep_duration();
    let task = start(&shell(DYNAMIC, &format!("sleep {mark} & wait"))).await.unwrap();
    let handle = task.stop_handle();
    poll_until("the command is running", || processes_with(&mark).len() >= 2).await;
    drop(task);
    poll_until("all processes have exited", || {
        processes_with(&mark).is_empty() && child_count() == 0
    })
    .await;
    assert_eq!(handle.signal(1).await, Err(StopError::Ended));
}

// Covers case D12 in docs/attacks.md.
async fn dropped_prepared_task_is_killed() {
    let prepared = launch(&spec(DYNAMIC, &["true"]), secrets(DYNAMIC)).await.unwrap();
    let init = prepared.init_pid();
    assert!(is_alive(init));
    drop(prepared);
    poll_until("all processes have exited", || !is_alive(init) && child_count() == 0).await;
}

async fn canceled_launch_leaves_no_processes() {
    let mark = unique_sleep_duration();
    for micros in [0, 200, 500, 1000, 1500, 2000, 3000] {
        let spec = shell(DYNAMIC, &format!("sleep {mark}"));
        let started = tokio::time::timeout(Duration::from_micros(micros), start(&spec)).await;
        drop(started);
    }
    poll_until("all processes have exited", || {
        child_count() == 0 && processes_with(&mark).is_empty()
    })
    .await;
}

async fn task_is_lost_when_its_helper_is_killed() {
    let mark = unique_sleep_duration();
    for user in [DYNAMIC, ROOT] {
        let mut task = start(&shell(user, &format!("sleep {mark} & wait"))).await.unwrap();
        poll_until("the command is running", || processes_with(&mark).len() >= 2).await;
        kill(parent_of(task.init_pid()));
        assert!(matches!(task.wait().await, TaskExit::Lost(_)));
        poll_until("all processes have exited", || processes_with(&mark).is_empty()).await;
        poll_until("the helper is reaped", || child_count() == 0).await;
    }
    let prepared = launch(&spec(DYNAMIC, &["true"]), secrets(DYNAMIC)).await.unwrap();
    let init = prepared.init_pid();
    kill(parent_of(init));
    assert_eq!(prepared.start().await.err(), Some(LaunchError::HelperLost));
    poll_until("the init process has exited", || !is_alive(init)).await;
}

async fn killed_init_process_is_reported() {
    let mark = unique_sleep_duration();
    let mut task = start(&shell(DYNAMIC, &format!("sleep {mark} & wait"))).await.unwrap();
    kill(task.init_pid());
    assert_eq!(task.wait().await, TaskExit::Signalled(9));
    assert!(processes_with(&mark).is_empty());
    let prepared = launch(&spec(DYNAMIC, &["true"]), secrets(DYNAMIC)).await.unwrap();
    kill(prepared.init_pid());
    // The init process dies either before or during `start`.
    assert!(prepared.start().await.is_err());
}

async fn killing_the_daemon_kills_its_tasks() {
    let mark = unique_sleep_duration();
    let mut daemon = Command::new("/proc/self/exe")
        .args(["daemon-to-kill", &mark])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(daemon.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let init = line.trim().parse().unwrap();
    let helper = parent_of(init);
    poll_until("the command is running", || processes_with(&mark).len() >= 3).await;
    daemon.kill().unwrap();
    daemon.wait().unwrap();
    poll_until("all processes have exited", || processes_with(&mark).is_empty()).await;
    poll_until("the helpers are gone", || !is_alive(init) && !is_alive(helper)).await;
}

// Covers case 68 in docs/attacks.md.
async fn many_tasks_leave_nothing_behind() {
    drop(run_task(shell(DYNAMIC, "true")).await);
    let before = descriptor_count();
    for _ in 0..4 {
        let tasks =
            (0..10).map(|_| tokio::spawn(async { task_stdout(shell(DYNAMIC, "echo x")).await }));
        for task in tasks.collect::<Vec<_>>() {
            assert_eq!(task.await.unwrap(), "x\n");
        }
    }
    assert!(start(&spec(DYNAMIC, &["no-such-thing"])).await.is_err());
    poll_until("all children are reaped", || child_count() == 0).await;
    poll_until("all descriptors are closed", || descriptor_count() <= before).await;
}

async fn rootless_cases_pass() {
    let drop_privileges = |command: &mut Command| {
        command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID);
    };
    needs::user_namespaces(drop_privileges);
    let uid = UNPRIVILEGED_UID.to_string();
    let namespaces: &[&str] = &["unshare", "--user", "--map-root-user", "--mount"];
    for (prefix, mode) in [(namespaces, "inside-user-namespace"), (&[], "without-privilege")] {
        let output = Command::new("setpriv")
            .args(["--reuid", &uid, "--regid", &uid, "--clear-groups"])
            .args(prefix)
            .args([program(), mode])
            .current_dir("/")
            .output()
            .unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

async fn health_check_stops_on_timeout_or_task_exit() {
    let script = "trap 'touch /tmp/well' USR1; trap 'exit 6' USR2; echo ready; \
                  while :; do sleep 0.01; done";
    let test = ["sh", "-c", "test -e /tmp/well"].map(str::to_owned).to_vec();
    let mut task = start(&LaunchSpec { test, ..shell(DYNAMIC, script) }).await.unwrap();
    let mut output = task.take_output().unwrap();
    output.stdout.read_exact(&mut [0; 6]).await.unwrap();
    let mut prober = task.prober();
    let probe_timeout = Duration::from_secs(10);
    assert_eq!(prober.probe(probe_timeout).await, Ok(ProbeOutcome::Exited(1)));
    task.stop_handle().signal(10).await.unwrap();
    while prober.probe(probe_timeout).await != Ok(ProbeOutcome::Exited(0)) {}
    task.stop_handle().signal(12).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Exited(6));
    assert_eq!(prober.probe(probe_timeout).await, Err(StopError::Ended));

    let test = ["sleep", "1000"].map(str::to_owned).to_vec();
    let mut task = start(&LaunchSpec { test, ..spec(DYNAMIC, &["sleep", "1000"]) }).await.unwrap();
    let mut prober = task.prober();
    assert_eq!(prober.probe(Duration::from_millis(50)).await, Ok(ProbeOutcome::Late));
    let handle = task.stop_handle();
    let (probe_result, stop_result) = tokio::join!(prober.probe(probe_timeout), handle.signal(9));
    assert_eq!(
        (probe_result, stop_result),
        (Err(StopError::Ended), Ok(())),
        "the probe should stop with the task"
    );
    assert_eq!(task.wait().await, TaskExit::Signalled(9));
}

async fn reload_command_is_killed_on_timeout() {
    let mut task = start(&spec(DYNAMIC, &["sleep", "1000"])).await.unwrap();
    let mut prober = task.prober();
    let mark = unique_sleep_duration();
    let command = Notification::Command(format!("sleep 1000; : {mark}"));
    assert_eq!(prober.notify(command, Duration::from_millis(50)).await, Ok(ProbeOutcome::Late));
    poll_until("the command has exited", || processes_with(&mark).is_empty()).await;
    task.stop_handle().signal(9).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Signalled(9));
}
