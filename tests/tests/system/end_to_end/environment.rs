//! Secrets in the environment of a command: there alone, and new after a rotation.

use std::fs;
use std::process::Command;

use coffer_tests::trace::may_read_memory_of;
use coffer_tests::{Daemon, Node, Run};
use serde_json::Value;

/// Says which value it has, and not the value.
const SAY: &str = "printf %s \"$DB\" | sha256sum";

/// What that says of a value.
fn digest(value: &str) -> String {
    Run::of(&mut Command::new("sha256sum"), value.as_bytes()).word()
}

/// Looks for a value in the environment and the arguments of the daemon and all that it started.
fn assert_in_the_environment_of_the_command_alone(daemon: &Daemon<'_>, value: &str) {
    let program = |pid: u32| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let holds = |pid: u32, what: &str| {
        let text = fs::read(format!("/proc/{pid}/{what}")).unwrap_or_default();
        String::from_utf8_lossy(&text).contains(value)
    };
    let own = program(daemon.pid()).expect("it runs");
    let pids: Vec<u32> = daemon.family().iter().map(|one| one.pid).collect();
    let named: Vec<_> = pids.iter().filter(|pid| holds(**pid, "cmdline")).collect();
    assert!(named.is_empty(), "it is an argument of {named:?}");
    let (ours, commands): (Vec<u32>, Vec<u32>) =
        pids.into_iter().partition(|pid| program(*pid).as_ref() == Some(&own));
    assert!(ours.len() > 2, "the daemon, and two helpers of the task: {ours:?}");
    let ours: Vec<_> = ours.into_iter().filter(|pid| holds(*pid, "environ")).collect();
    assert!(ours.is_empty(), "it is in the environment of {ours:?}");
    assert!(commands.into_iter().any(|pid| holds(pid, "environ")), "it is there to be found");
}

#[test]
fn a_command_finds_a_secret_in_its_environment_and_a_new_one_after_a_rotation() {
    let Some(node) = Node::for_test() else { return };
    let daemon = node.start_cluster();
    // As `echo` writes it. The newline is no part of the password.
    let made = node.coffer_reading(&["secret", "create", "pw", "-"], b"correct horse\n");
    assert_eq!(made.code, Some(0), "{made:?}");
    let create = ["service", "create", "-d", "--name", "web", "--secret", "source=pw,env=DB"];
    let script = format!("{SAY}; exec sleep 1000");
    node.coffer(&[&create[..], &["--", "sh", "-c", &script]].concat()).said();
    node.logs_with("web", &digest("correct horse"));
    if may_read_memory_of(daemon.pid()) {
        assert_in_the_environment_of_the_command_alone(&daemon, "correct horse");
    }
    let shown = node.coffer(&["service", "inspect", "--pretty", "web"]).said();
    assert!(shown.contains("Secrets       pw (env DB)\n"), "{shown}");
    let shown = node.coffer(&["service", "inspect", "web"]).said();
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let secret = shown.pointer("/0/Spec/TaskTemplate/ContainerSpec/Secrets/0/SecretEnv");
    assert_eq!(secret.and_then(Value::as_str), Some("DB"));
    node.coffer_reading(&["secret", "rotate", "pw", "-"], b"battery staple").said();
    node.logs_with("web", &digest("battery staple"));
    daemon.end();
}

#[test]
fn a_secret_that_cannot_be_in_an_environment_is_refused_with_the_reason() {
    let Some(node) = Node::for_test() else { return };
    let daemon = node.start_cluster();
    node.secret("pw", b"correct horse");
    node.secret("key", b"a\0b");
    for (more, expected) in [
        (
            &["nginx:1.27"][..],
            "only commands can have a secret in their environment, containers read /run/secrets/pw: leave out env=DB",
        ),
        (
            &["--secret-update", "live", "--", "true"],
            "the environment variable DB has a secret, and cannot change while the command runs: take --secret-update restart",
        ),
        (
            &["--env", "DB=x", "--", "true"],
            "the environment variable DB is given twice, and once by a secret: leave one of them out",
        ),
    ] {
        let create = ["service", "create", "-d", "--name", "web", "--secret", "source=pw,env=DB"];
        node.coffer(&[&create[..], more].concat()).refused_by_daemon(expected);
    }
    let run = |secret: &str| node.coffer(&["run", "--secret", secret, "--", "sh", "-c", SAY]);
    assert_eq!(run("source=pw,env=DB").word(), digest("correct horse"));
    let refused = run("source=key,env=DB");
    let why = "secret key cannot be an environment variable: it has a NUL byte";
    assert!(refused.code == Some(125) && refused.stderr.contains(why), "{refused:?}");
    daemon.end();
}
