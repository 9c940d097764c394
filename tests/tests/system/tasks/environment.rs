//! Tests secrets in a command's environment. They must appear only there, and be updated by a
//! rotation.

use std::fs;
use std::process::Command;

use coffer_tests::{Daemon, Node, Run, needs};
use serde_json::Value;

/// A script that prints the value's digest instead of the value.
const PRINT_DIGEST: &str = "printf %s \"$DB\" | sha256sum";

/// Returns the digest that the script prints for a value.
fn digest(value: &str) -> String {
    Run::execute(&mut Command::new("sha256sum"), value.as_bytes()).assert_ok_trimmed()
}

/// Searches for a value in the environment and arguments of the daemon and all its descendants.
fn assert_only_in_command_environment(daemon: &Daemon<'_>, value: &str) {
    let program = |pid: u32| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let contains_value = |pid: u32, file: &str| {
        let text = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        String::from_utf8_lossy(&text).contains(value)
    };

    let daemon_exe = program(daemon.pid()).expect("the daemon is running");
    let pids: Vec<u32> = daemon.process_tree().iter().map(|process| process.pid).collect();
    let leaking: Vec<_> = pids.iter().filter(|pid| contains_value(**pid, "cmdline")).collect();
    assert!(leaking.is_empty(), "the value is in the arguments of {leaking:?}");

    let (coffer_pids, commands): (Vec<u32>, Vec<u32>) =
        pids.into_iter().partition(|pid| program(*pid).as_ref() == Some(&daemon_exe));
    assert!(
        coffer_pids.len() > 2,
        "expected the daemon and the task's two helpers: {coffer_pids:?}"
    );

    let leaking: Vec<_> =
        coffer_pids.into_iter().filter(|pid| contains_value(*pid, "environ")).collect();
    assert!(leaking.is_empty(), "the value is in the environment of {leaking:?}");
    assert!(
        commands.into_iter().any(|pid| contains_value(pid, "environ")),
        "the command's environment should contain the value"
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn environment_secret_is_delivered_and_rotated() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    // The value ends in a newline, as from `echo`. The newline is not part of the password.
    let run = node.coffer_with_input(&["secret", "create", "pw", "-"], b"correct horse\n");
    assert_eq!(run.code, Some(0), "{run:?}");
    let create_args = ["service", "create", "-d", "--name", "web", "--secret", "source=pw,env=DB"];
    let script = format!("{PRINT_DIGEST}; exec sleep 1000");
    node.coffer(&[&create_args[..], &["--", "sh", "-c", &script]].concat()).assert_ok();
    node.wait_for_logs("web", &digest("correct horse"));
    assert_only_in_command_environment(&daemon, "correct horse");
    let output = node.coffer(&["service", "inspect", "--pretty", "web"]).assert_ok();
    assert!(output.contains("Secrets       pw (env DB)\n"), "{output}");
    let output = node.coffer(&["service", "inspect", "web"]).assert_ok();
    let json: Value = serde_json::from_str(&output).unwrap();
    let secret = json.pointer("/0/Spec/TaskTemplate/ContainerSpec/Secrets/0/SecretEnv");
    assert_eq!(secret.and_then(Value::as_str), Some("DB"));
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"battery staple").assert_ok();
    node.wait_for_logs("web", &digest("battery staple"));
    daemon.stop();
}

#[test]
fn unusable_environment_secret_is_rejected_with_a_reason() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"correct horse");
    node.create_secret("key", b"a\0b");
    for (extra_args, expected) in [
        (
            &["nginx:1.27"][..],
            "only commands can receive a secret in their environment: remove env=DB and have the container read /run/secrets/pw",
        ),
        (
            &["--secret-update", "live", "--", "true"],
            "the environment variable DB holds a secret and cannot change while the command runs: use --secret-update restart",
        ),
        (
            &["--env", "DB=x", "--", "true"],
            "the environment variable DB is set twice, at least once from a secret: remove one of them",
        ),
    ] {
        let create_args =
            ["service", "create", "-d", "--name", "web", "--secret", "source=pw,env=DB"];
        node.coffer(&[&create_args[..], extra_args].concat()).assert_refused(expected);
    }
    let run =
        |secret: &str| node.coffer(&["run", "--secret", secret, "--", "sh", "-c", PRINT_DIGEST]);
    assert_eq!(run("source=pw,env=DB").assert_ok_trimmed(), digest("correct horse"));
    let refused = run("source=key,env=DB");
    let reason = "secret key cannot be an environment variable: it contains a NUL byte";
    assert!(refused.code == Some(125) && refused.stderr.contains(reason), "{refused:?}");
    daemon.stop();
}
