//! Tests of task startup, the task's environment, and the reporting of its exit status and output.

use std::time::Duration;

use coffer_runner::{LaunchError, LaunchSpec, SecretVariable, StopError, TaskExit, launch};

use crate::fixture::{Case, DYNAMIC, ROOT, SECRET, run_task, shell, spec, start, task_stdout};
use crate::inspect::{child_count, is_alive, poll_until};

/// Builds a table of named test cases.
macro_rules! cases {
    ($($name:ident),* $(,)?) => {
        &[$((stringify!($name), || Box::pin($name()))),*]
    };
}
pub(crate) use cases;

pub(crate) const CASES: &[(&str, Case)] = cases![
    task_reports_the_command_exit_status,
    init_process_exits_with_the_command,
    only_three_descriptors_are_inherited,
    daemon_process_state_is_not_inherited,
    environment_matches_the_spec,
    secret_is_available_as_variable_and_file,
    task_can_have_its_own_hostname,
    exec_failures_are_reported,
    missing_directory_is_reported,
    large_output_is_delivered,
    attached_task_waits_for_a_slow_reader,
    large_environment_is_passed,
];

async fn task_reports_the_command_exit_status() {
    let rows = [
        ("exit 0", TaskExit::Exited(0)),
        ("exit 7", TaskExit::Exited(7)),
        ("exit 255", TaskExit::Exited(255)),
        ("kill -TERM $$", TaskExit::Signalled(15)),
        ("kill -KILL $$", TaskExit::Signalled(9)),
    ];
    for user in [DYNAMIC, ROOT] {
        for (script, expected) in &rows {
            assert_eq!(&run_task(shell(user, script)).await.exit, expected, "{script}");
        }
    }
}

async fn init_process_exits_with_the_command() {
    let mut task = start(&shell(DYNAMIC, "exit 3")).await.unwrap();
    let handle = task.stop_handle();
    assert_eq!(task.wait().await, TaskExit::Exited(3));
    assert_eq!(task.wait().await, TaskExit::Exited(3));
    assert_eq!(handle.signal(1).await, Err(StopError::Ended));
    assert!(!is_alive(task.init_pid()));
}

async fn only_three_descriptors_are_inherited() {
    // Deliberately omit `O_CLOEXEC`, as a careless library might.
    let flags = rustix::fs::OFlags::RDONLY;
    let leaked = rustix::fs::open("/etc/passwd", flags, rustix::fs::Mode::empty()).unwrap();
    for user in [DYNAMIC, ROOT] {
        let listing = task_stdout(shell(user, "ls -l /proc/self/fd | grep -v /proc/")).await;
        let targets: Vec<&str> =
            listing.lines().filter_map(|line| line.split(' ').next_back()).collect();
        assert_eq!(targets.len(), 4, "{listing}");
        assert!(targets[1] == "/dev/null" && targets[2].starts_with("pipe:"), "{listing}");
    }
    drop(leaked);
}

async fn daemon_process_state_is_not_inherited() {
    let script = "umask; ulimit -c; ulimit -Hc; pwd; cat /proc/self/oom_score_adj; \
                  cut -d ' ' -f 6 /proc/$$/stat; grep -E 'Sig(Blk|Ign)' /proc/self/status";
    let out = task_stdout(LaunchSpec { workdir: "/usr".into(), ..shell(DYNAMIC, script) }).await;
    let empty_mask = "0000000000000000";
    assert_eq!(
        out,
        format!("0022\n0\n0\n/usr\n0\n1\nSigBlk:\t{empty_mask}\nSigIgn:\t{empty_mask}\n")
    );
    // If the kernel supports keyrings, the task must hold only its own session keyring.
    let keyrings = task_stdout(shell(DYNAMIC, "cat /proc/keys || true")).await;
    assert!(!keyrings.contains("_uid"), "{keyrings}");
}

async fn environment_matches_the_spec() {
    let env = ["A=1", "B=x=y", "A=2"].map(str::to_owned).to_vec();
    let out = task_stdout(LaunchSpec { env, ..spec(DYNAMIC, &["env"]) }).await;
    let mut lines: Vec<&str> = out.lines().collect();
    lines.sort_unstable();
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    assert_eq!(lines, ["A=2", "B=x=y", "HOME=/", path]);
    let env = ["PATH=/bin", "HOME=/tmp"].map(str::to_owned).to_vec();
    let out = task_stdout(LaunchSpec { env, ..shell(DYNAMIC, "echo $PATH $HOME") }).await;
    assert_eq!(out, "/bin /tmp\n");
}

async fn secret_is_available_as_variable_and_file() {
    let with_variable = |file: &str, spec: LaunchSpec| {
        let name = "PW".to_owned();
        let secret = "pw".to_owned();
        let variables =
            vec![SecretVariable { name, secret, file: file.to_owned(), keeps_newlines: false }];
        LaunchSpec { variables, ..spec }
    };
    for user in [DYNAMIC, ROOT] {
        let out =
            task_stdout(with_variable("s", shell(user, "echo $PW; cat /run/secrets/s"))).await;
        assert_eq!(out, format!("{SECRET}\n{SECRET}"));
    }
    let error = start(&with_variable("none", spec(DYNAMIC, &["true"]))).await.err().unwrap();
    assert_eq!(
        error.to_string(),
        "secret pw cannot be an environment variable: its file cannot be read: No such file or directory (os error 2)"
    );
}

async fn task_can_have_its_own_hostname() {
    let hostname = Some("web-1.example".to_owned());
    for user in [DYNAMIC, ROOT] {
        let with_hostname =
            LaunchSpec { hostname: hostname.clone(), ..spec(user, &["uname", "-n"]) };
        assert_eq!(task_stdout(with_hostname).await, "web-1.example\n");
    }
    let nodename = rustix::system::uname().nodename().to_string_lossy().into_owned();
    assert_eq!(task_stdout(spec(DYNAMIC, &["uname", "-n"])).await, format!("{nodename}\n"));
}

async fn exec_failures_are_reported() {
    let rows = [
        ("no-such-thing", 127, "exec: \"no-such-thing\": not found in the task's PATH"),
        ("/no/such", 127, "exec: \"/no/such\": no such file, or its interpreter is missing"),
        (
            "/etc/passwd/x",
            127,
            "exec: \"/etc/passwd/x\": no such file, or its interpreter is missing",
        ),
        ("/usr", 126, "exec: \"/usr\": not an executable file, or not accessible to the task"),
        (
            "/etc/passwd",
            126,
            "exec: \"/etc/passwd\": not an executable file, or not accessible to the task",
        ),
    ];
    for (command, code, text) in rows {
        let error = start(&spec(DYNAMIC, &[command])).await.err().unwrap();
        assert_eq!((error.exit_code(), error.to_string().as_str()), (code, text));
    }

    let with_path = LaunchSpec { env: vec!["PATH=/nowhere".into()], ..spec(DYNAMIC, &["true"]) };
    assert!(matches!(start(&with_path).await, Err(LaunchError::CommandNotFound { .. })));
    poll_until("the helpers are reaped", || child_count() == 0).await;
}

async fn missing_directory_is_reported() {
    let missing = LaunchSpec { workdir: "/no/such".into(), ..spec(DYNAMIC, &["true"]) };
    let error = start(&missing).await.err().unwrap();
    assert_eq!(
        error.to_string(),
        "working directory \"/no/such\": No such file or directory (os error 2)"
    );
    let forbidden = LaunchSpec { workdir: "/root".into(), ..spec(DYNAMIC, &["true"]) };
    let error = start(&forbidden).await.err().unwrap();
    assert!(matches!(error, LaunchError::WorkingDirectory { .. }), "{error}");
    let file = rustix::fs::memfd_create("x", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
    let error = launch(&spec(DYNAMIC, &["true"]), file).await.err().unwrap();
    assert!(error.to_string().starts_with("mounting the secrets: /run/secrets:"), "{error}");
}

async fn large_output_is_delivered() {
    let script = "head -c 1048576 /dev/zero; head -c 1048576 /dev/zero >&2";
    let finished = run_task(shell(DYNAMIC, script)).await;
    assert_eq!((finished.out.len(), finished.err.len()), (1 << 20, 1 << 20));
    // A task that blocks on a full output pipe can still be stopped.
    let mut task = start(&spec(DYNAMIC, &["yes"])).await.unwrap();
    task.stop_handle().stop(15, Duration::from_secs(9)).await.unwrap();
    assert_eq!(task.wait().await, TaskExit::Signalled(15));
    let mut task = start(&spec(DYNAMIC, &["yes"])).await.unwrap();
    drop(task.take_output());
    assert_eq!(task.wait().await, TaskExit::Signalled(13), "the task should be killed by SIGPIPE");
}

async fn attached_task_waits_for_a_slow_reader() {
    // This much fits into the task's pipe and the daemon's together, so the command exits at once.
    let spec = shell(DYNAMIC, "head -c 120000 /dev/zero");
    let mut task = start(&LaunchSpec { is_attached: true, ..spec }).await.unwrap();
    let mut output = task.take_output().unwrap();

    let exit = tokio::time::timeout(Duration::from_secs(7), task.wait()).await;
    assert!(exit.is_err(), "the helper should outlast its usual timeout");
    let length = tokio::io::copy(&mut output.stdout, &mut tokio::io::sink()).await.unwrap();
    assert_eq!((length, task.wait().await), (120_000, TaskExit::Exited(0)));
}

async fn large_environment_is_passed() {
    let env: Vec<String> = (0..20).map(|n| format!("V{n}={}", "x".repeat(50_000))).collect();
    let out = task_stdout(LaunchSpec { env, ..shell(DYNAMIC, "env | wc -c") }).await;
    assert!(out.trim().parse::<usize>().unwrap() > 1_000_000, "{out}");
    let too_long =
        LaunchSpec { env: vec![format!("A={}", "x".repeat(300_000))], ..spec(DYNAMIC, &["true"]) };
    let error = start(&too_long).await.err().unwrap();
    assert_eq!(
        error.to_string(),
        "starting the command: true: Argument list too long (os error 7)"
    );
}
