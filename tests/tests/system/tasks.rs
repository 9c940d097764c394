//! Tests services and their tasks: replicas, logs, stopping, restarting, rejected tasks and access
//! to secrets.

mod audited_reads;
mod crash_loops;
mod delivery;
mod environment;
mod postgres;
pub(crate) mod run;
mod stacks;
mod supervisor;
mod templates;

use std::path::Path;

use coffer_tests::processes::{find_by_argument, find_oldest_by_argument};
use coffer_tests::{Daemon, Node, needs, wait_for, wait_until};
use rustix::process::Signal;

#[test]
fn two_replicas_run_and_each_reads_the_secret() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"forty-two");
    let script = format!("cat /run/secrets/pw; echo; exec sleep 1000; : {}", node.scratch().name());
    let create_args =
        ["service", "create", "-d", "--name", "web", "--replicas", "2", "--secret", "pw"];
    node.coffer(&[&create_args[..], &["--", "sh", "-c", &script]].concat()).assert_ok();
    wait_until("both replicas run", || {
        node.coffer(&["service", "ls", "--format", "{{.Replicas}}"]).assert_ok() == "2/2\n"
    });
    let tasks = node.coffer(&["service", "ps", "--format", "{{.Name}} {{.DesiredState}}", "web"]);
    assert_eq!(tasks.assert_ok(), "web.1 Running\nweb.2 Running\n");
    wait_until("both replicas have read the secret", || {
        let out = node.coffer(&["service", "logs", "web"]).assert_ok();
        out.contains("web.1.") && out.contains("web.2.") && out.matches("| forty-two").count() == 2
    });
    daemon.stop();
}

#[test]
fn service_logs_keep_stdout_and_stderr_separate() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let script = "echo to out; echo to err >&2; exec sleep 1000";
    node.create_service("web", &[], script);
    node.wait_for_logs("web", "to out");
    let (out, err) = node.wait_for_logs("web", "to err");
    assert!(out.contains("| to out\n") && !out.contains("to err"), "{out}");
    assert!(err.contains("| to err\n") && !err.contains("to out"), "{err}");
    daemon.stop();
}

#[test]
fn task_runs_with_its_service_settings() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"forty-two");
    node.coffer_with_input(&["config", "create", "app", "-"], b"level=info").assert_ok();
    let script = "cat /run/configs/app.conf; echo; ls /run; echo \"$(id -u):$(id -g) $(pwd) $(uname -n) $(stat -c %u:%g /run/secrets/pw)\"; \
               trap 'echo told; exit 3' USR1; while :; do sleep 0.05; done";
    let settings = "-w /usr --hostname box --stop-signal SIGUSR1 --restart-condition on-failure \
                    --restart-max-attempts 1 --restart-delay 10ms";
    let mut create_args = vec!["service", "create", "-d", "--name", "web", "--secret", "pw"];
    create_args.extend(["--config", "source=app,target=app.conf"]);
    create_args.extend(settings.split_whitespace());
    let user = ["--user", "61234:61235"];
    // In rootless mode, all tasks run as the same user.
    let (ids, user) =
        if coffer_tests::node::is_root() { ("61234:61235", &user[..]) } else { ("0:0", &[][..]) };
    create_args.extend(user);
    let command = [&create_args[..], &["--", "sh", "-c", script]].concat();
    wait_until("the cluster's feature level is raised", || node.coffer(&command).code == Some(0));
    let (out, _) = node.wait_for_logs("web", &format!("| {ids} /usr box {ids}"));
    assert!(
        ["| level=info", "| configs", "| secrets"].iter().all(|line| out.contains(line)),
        "{out}"
    );
    let message = "config 'app' is in use by the following service: web";
    node.coffer(&["config", "rm", "app"]).assert_refused(message);
    node.coffer(&["service", "rm", "web"]).assert_ok();
    let retry_flags = ["--name", "tries", "--restart-max-attempts", "1", "--restart-delay", "10ms"];
    let create_args = [&["service", "create", "-d"][..], &retry_flags, &["--", "false"]].concat();
    node.coffer(&create_args).assert_ok();
    let tasks =
        || node.coffer(&["service", "ps", "--format", "{{.CurrentState}}", "tries"]).assert_ok();
    wait_until("the only allowed restart has failed", || tasks().matches("Failed").count() == 2);
    daemon.stop();
}

#[test]
#[cfg_attr(no_fuse, ignore = "needs FUSE: run 'sudo chmod 666 /dev/fuse'")]
fn service_is_updated_scaled_rolled_back_and_signaled() {
    needs::fuse();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let script = "echo \"$V: $(cat /run/secrets/pw)\"; trap 'echo \"got $(cat /run/secrets/pw)\"' HUP; \
               while :; do sleep 0.05; done";
    let monitor = ["--update-monitor", "300ms", "--rollback-monitor", "300ms"];
    let flags = ["-e", "V=first", "--secret", "pw", "--secret-signal", "SIGHUP", "--replicas", "2"];
    let create_args = [&["service", "create", "--name", "web"][..], &monitor, &flags].concat();
    let create_args = [&create_args[..], &["--", "sh", "-c", script]].concat();
    let mut output = String::new();
    wait_until("the cluster's feature level is raised", || {
        let run = node.coffer(&create_args);
        output = run.stdout;
        run.code == Some(0)
    });
    assert!(output.contains("overall progress: 2 out of 2 tasks"), "{output}");
    let format = ["--format", "{{.Name}} {{.DesiredState}}"];
    let running = || {
        let tasks = node.coffer(&[&["service", "ps", "web"][..], &format].concat()).assert_ok();
        tasks.matches("Running").count()
    };
    node.coffer(&["service", "update", "--env-add", "V=second", "web"]).assert_ok();
    wait_until("two new tasks print the new variable", || {
        let out = node.coffer(&["service", "logs", "web"]).stdout;
        (out.matches("second: one").count(), running()) == (2, 2)
    });
    let failing_update = ["service", "update", "--update-monitor", "30s", "web", "--", "false"];
    let run = node.coffer(&failing_update);
    let pause_message =
        "service update paused: update paused due to failure or early termination of task";
    assert!(run.code == Some(1) && run.stderr.starts_with(pause_message), "{run:?}");
    let output = node.coffer(&["service", "rollback", "web"]).assert_ok();
    assert!(output.contains("rollback: manually requested rollback"), "{output}");
    node.coffer(&["service", "scale", "web=1"]).assert_ok();
    wait_until("one task is left", || running() == 1);
    assert_eq!(node.coffer(&["node", "ps", "-q"]).code, Some(0));
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    node.wait_for_logs("web", "got two");
    let restart_flags = ["--secret-update", "restart", "--secret-signal", ""];
    node.coffer(&[&["service", "update"][..], &restart_flags, &["web"]].concat()).assert_ok();
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"three").assert_ok();
    node.wait_for_logs("web", "second: three");
    let logs = node.coffer(&["service", "logs", "--since", "2099-01-01", "web"]).assert_ok();
    assert_eq!(logs, "");
    daemon.stop();
}

#[test]
fn successful_rollback_is_not_shown_as_a_failure() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let rollback_flags = ["--update-failure-action", "rollback", "--rollback-monitor", "300ms"];
    let create_args = ["service", "create", "-d", "--name", "web", "--update-monitor", "30s"];
    node.coffer(&[&create_args[..], &rollback_flags, &["--", "sleep", "1000"]].concat())
        .assert_ok();
    let replicas = || node.coffer(&["service", "ls", "--format", "{{.Replicas}}"]).assert_ok();
    wait_until("the task is running", || replicas() == "1/1\n");
    node.coffer(&["service", "update", "web", "--", "false"]).assert_ok();
    let inspect = || node.coffer(&["service", "inspect", "--pretty", "web"]).assert_ok();
    wait_until("the rollback is over", || inspect().contains("Last update   rolled back "));
    assert!(!inspect().contains("fail"), "{}", inspect());
    assert_eq!(replicas(), "1/1\n");
    let format = "{{.Command}} {{.DesiredState}} {{.CurrentState}} {{.Error}}";
    let tasks = node.coffer(&["service", "ps", "--format", format, "web"]).assert_ok();
    let first = tasks.lines().next().unwrap_or_default();
    assert!(
        first.starts_with("\"sleep 1000\" Running Running ") && first.ends_with("ago "),
        "{tasks}"
    );
    daemon.stop();
}

/// The task's SIGTERM handler starts a process that the test can see, which proves that the task
/// received the signal.
#[test]
fn stopped_task_receives_sigterm_first() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let name = node.scratch().name();
    let script = format!(
        "told=told-; trap 'exec sh -c \"sleep 1000; : ${{told}}{name}\"' TERM; echo ready; \
         while :; do sleep 0.05; done"
    );
    node.create_service("web", &[], &script);
    node.wait_for_logs("web", "ready");
    let signal_marker = format!("told-{name}");
    assert!(find_by_argument(&signal_marker).is_empty());
    node.coffer(&["service", "rm", "web"]).assert_ok();
    let handler = wait_for("the task was told to stop", || find_oldest_by_argument(&signal_marker));
    handler.signal(Signal::KILL).unwrap();
    wait_until("the task is gone", || {
        find_by_argument(name).iter().all(|pid| *pid == daemon.pid())
    });
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn failed_task_stays_listed_and_is_replaced() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let script = "echo once; exit 3";
    node.create_service("web", &[], script);
    let format = "{{.Name}} {{.DesiredState}} {{.CurrentState}} {{.Error}}";
    let tasks =
        || node.coffer(&["service", "ps", "--no-trunc", "--format", format, "web"]).assert_ok();
    let is_failed = |line: &str| {
        line.starts_with("web.1 Shutdown Failed ") && line.ends_with("\"task: non-zero exit (3)\"")
    };
    wait_until("the task has failed", || tasks().lines().any(is_failed));
    // The replacement starts after the same default delay as in Swarm.
    wait_until("a replacement task exists", || tasks().lines().count() >= 2);
    assert!(tasks().lines().any(is_failed), "{}", tasks());
    node.wait_for_logs("web", "once");
    daemon.stop();
}

#[test]
fn unschedulable_task_is_listed_with_the_reason() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let create_args = ["service", "create", "-d", "--name", "web", "--constraint"];
    node.coffer(&[&create_args[..], &["node.labels.disk==ssd", "--", "sleep", "1000"]].concat())
        .assert_ok();
    let format = "{{.Name}} {{.Command}} {{.CurrentState}} {{.Error}}";
    let tasks = || node.coffer(&["service", "ps", "--format", format, "web"]).assert_ok();
    let reason = "no suitable node (scheduling constraints not satisfied on 1 node)";
    let expected = format!("web.1 \"sleep 1000\" Pending \"{reason}\"\n");
    wait_until("the task is pending", || tasks() == expected);
    assert_eq!(
        node.coffer(&["service", "ps", "-q", "web"]).assert_ok(),
        "",
        "a pending task has no ID yet"
    );
    let node_id = coffer_tests::cluster::id(&node);
    node.coffer(&["node", "update", "--label-add", "disk=ssd", &node_id]).assert_ok();
    wait_until("the task is running", || tasks().contains(" Running "));
    assert_eq!(tasks().lines().count(), 1);
    daemon.stop();
}

#[test]
fn missing_command_is_reported_in_the_task_list() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.coffer(&["service", "create", "-d", "--name", "web", "--", "no-such-command"]).assert_ok();
    wait_until("the task is rejected", || {
        let tasks = node.coffer(&["service", "ps", "--no-trunc", "web"]).assert_ok();
        tasks.contains("Rejected") && tasks.contains("exec: \"no-such-command\": not found")
    });
    daemon.stop();
}

/// Follows the instructions in `docs/how-to/tasks.md` for listening on port 80.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_binds_only_low_ports_that_the_node_allows() {
    needs::root();
    needs::programs(&["python3", "ip"]);
    let node = Node::for_test();
    let daemon = node.cofferd();
    // Use a separate network namespace, because the sysctl is per namespace and the host's ports
    // may be in use.
    let mut shell = coffer_tests::node::clean_command(Path::new("unshare"));
    let setup = "echo 80 > /proc/sys/net/ipv4/ip_unprivileged_port_start && ip link set lo up && \
                 exec \"$0\" \"$@\"";
    shell.args(["--net", "sh", "-c", setup]).arg(daemon.get_program()).args(daemon.get_args());
    let daemon = Daemon::start(&node, shell);
    node.coffer(&["cluster", "init"]).assert_ok();
    let script = "import socket\n\
                  for port in 79, 80:\n\
                  \x20 try: socket.create_server(('', port)); print(port, 'listens', flush=True)\n\
                  \x20 except PermissionError: print(port, 'is refused', flush=True)";
    let create_args = ["service", "create", "-d", "--name", "web", "--restart-condition", "none"];
    node.coffer(&[&create_args[..], &["--", "python3", "-c", script]].concat()).assert_ok();
    let (out, _) = node.wait_for_logs("web", "| 80 ");
    assert!(out.contains("| 79 is refused\n") && out.contains("| 80 listens\n"), "{out}");
    daemon.stop();
}

#[test]
fn task_sees_only_its_granted_secrets() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("mine", b"1");
    node.create_secret("other", b"2");
    let script = "ls -A /run /run/secrets; (echo x > /run/secrets/mine) 2> /dev/null || echo kept";
    node.create_service("web", &["mine"], script);
    let (out, _) = node.wait_for_logs("web", "kept");
    let texts: Vec<&str> =
        out.lines().filter_map(|line| Some(line.split_once("    | ")?.1)).collect();
    // Without FUSE, the files are symlinks into a directory that is swapped atomically.
    let hidden: &[&str] = if needs::has_fuse() { &[] } else { &["..1", "..data"] };
    let expected = [&["/run:", "secrets", "", "/run/secrets:"], hidden, &["mine", "kept"]].concat();
    assert_eq!(texts[..expected.len().min(texts.len())], expected);
    daemon.stop();
}

// Covers cases D3, D5 in docs/attacks.md.
#[test]
fn unsupervised_task_dies_and_restarts_with_the_daemon() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"forty-two");
    let script = format!("cat /run/secrets/pw; echo; exec sleep 1000; : {}", node.scratch().name());
    node.create_service("web", &["pw"], &script);
    node.wait_for_logs("web", "forty-two");
    daemon.kill();
    let daemon = node.start();
    node.wait_for_logs("web", "forty-two");
    daemon.stop();
}

#[test]
fn logs_mark_where_lines_were_dropped() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_service("web", &[], "seq 20000; exec sleep 1000");
    node.wait_for_logs("web", "| 20000");

    let logs = node.coffer(&["service", "logs", "web"]).assert_ok();
    assert!(logs.lines().next().unwrap().ends_with("| [coffer: lines were dropped here]"));
    assert_eq!(logs.matches("dropped").count(), 1);
    assert!(
        !node.coffer(&["service", "logs", "--tail", "10", "web"]).assert_ok().contains("dropped")
    );
}

#[test]
fn new_cluster_starts_at_the_highest_feature_level() {
    let node = Node::for_test();
    let daemon = node.start();
    node.coffer(&["cluster", "init"]).assert_ok();
    let status = node.coffer(&["status", "--format", "json"]).stdout;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["FeatureLevel"], coffer_core::feature::Level::max_supported().0);
    daemon.stop();
}

#[test]
fn job_create_waits_and_fails_if_the_job_fails() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let job = |name: &str, command: &str| {
        let flags = ["--mode", "replicated-job", "--replicas", "2", "--restart-condition", "none"];
        node.coffer(
            &[&["service", "create", "--name", name], &flags[..], &["--", command]].concat(),
        )
    };
    let output = job("good", "true").assert_ok();
    assert!(output.ends_with("2 out of 2 tasks completed\njob complete\n"), "{output}");
    assert!(!output.contains("exited with code"), "{output}");
    let failed = job("bad", "false");
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stderr.contains("job bad failed: 2 of 2 tasks did not complete"), "{failed:?}");
    let listing =
        node.coffer(&["service", "ls", "--format", "{{.Mode}} {{.Replicas}}"]).assert_ok();
    let expected =
        "replicated-job 0/2 (0/2 completed, 2 failed)\nreplicated-job 0/2 (2/2 completed)\n";
    assert_eq!(listing, expected);
    node.coffer(&["service", "update", "--force", "good"]).assert_ok();
    let tasks =
        node.coffer(&["service", "ps", "--format", "{{.CurrentState}}", "good"]).assert_ok();
    assert_eq!(tasks.matches("Complete").count(), 4, "{tasks}");
    daemon.stop();
}
