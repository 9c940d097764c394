//! Tests one daemon from cluster creation to clean shutdown, with `kill -9` in between.

mod file_modes;
mod kills;

use std::collections::BTreeSet;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;

use coffer_tests::{Daemon, Node, Run, needs, wait_until};
use rustix::process::Signal;
use serde_json::Value;

const ID_CHARS: usize = 25;
/// A user and group ID that does not exist on the host.
const UNPRIVILEGED_UID: u32 = 61_241;

/// Follows a secret through its usual lifecycle.
#[test]
fn secret_lifecycle_survives_a_daemon_kill() {
    let node = Node::for_test();
    let daemon = node.start();
    let output = node.coffer(&["cluster", "init"]).assert_ok();
    assert!(output.starts_with("Cluster initialized: current node ("), "{output}");
    let ids = create_two_secrets(&node);
    list_secrets(&node, &ids);
    daemon.kill();

    let daemon = node.start();
    list_secrets(&node, &ids);
    read_secrets_in_task(&node);
    assert_used_secrets_cannot_be_removed(&node);
    remove_service_and_secrets(&node);
    daemon.stop();
}

fn create_two_secrets(node: &Node) -> [String; 2] {
    let file = node.scratch().file("value", b"from a file").display().to_string();
    let file_id =
        node.coffer(&["secret", "create", "-l", "env=prod", "by-file", &file]).assert_ok_trimmed();
    let stdin_id = node.create_secret("by-stdin", b"from standard input");
    let ids = [file_id, stdin_id];
    for id in &ids {
        let is_id = id.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
        assert!(id.len() == ID_CHARS && is_id, "{id}");
    }
    ids
}

fn list_secrets(node: &Node, ids: &[String; 2]) {
    let listing = node.coffer(&["secret", "ls", "--format", "{{.ID}} {{.Name}}"]).assert_ok();
    assert_eq!(listing, format!("{} by-file\n{} by-stdin\n", ids[0], ids[1]));
    let output = node.coffer(&["secret", "inspect", "by-file"]).assert_ok();
    let json: Value = serde_json::from_str(&output).unwrap();
    let field = |pointer| json.pointer(pointer).unwrap().as_str().unwrap();
    assert_eq!(field("/0/ID"), ids[0]);
    assert_eq!(field("/0/Spec/Name"), "by-file");
    assert_eq!(field("/0/Spec/Labels/env"), "prod");
    let nodes = node.coffer(&["node", "ls"]).assert_ok();
    assert!(nodes.contains("Ready") && nodes.contains("Leader"), "{nodes}");
}

fn read_secrets_in_task(node: &Node) {
    let script = format!(
        "ls /run/secrets; cat /run/secrets/by-file; echo; cat /run/secrets/pw; echo; stat -Lc %a /run/secrets/pw; \
         echo done; exec sleep 1000; : {}",
        node.scratch().name()
    );

    // Without `--detach`, the command waits until the service is stable.
    let secret = "source=by-stdin,target=pw,mode=0404";
    let create_args =
        ["service", "create", "--name", "web", "--secret", "by-file", "--secret", secret];
    let output =
        node.coffer(&[&create_args[..], &["--", "sh", "-c", &script]].concat()).assert_ok();
    assert!(output.contains("overall progress: 1 out of 1 tasks"), "{output}");
    assert!(output.trim_end().ends_with("converged"), "{output}");

    let (out, err) = node.wait_for_logs("web", "done");
    let texts: Vec<&str> =
        out.lines().filter_map(|line| Some(line.split_once("    | ")?.1)).collect();
    let expected = ["by-file", "pw", "from a file", "from standard input", "404", "done"];
    assert_eq!((texts.as_slice(), err.as_str()), (&expected[..], ""));

    let services =
        node.coffer(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]).assert_ok();
    assert_eq!(services, "web 1/1\n");
    let tasks = node.coffer(&["service", "ps", "web"]).assert_ok();
    assert!(tasks.contains("web.1") && tasks.contains("Running"), "{tasks}");
}

fn assert_used_secrets_cannot_be_removed(node: &Node) {
    for name in ["by-file", "by-stdin"] {
        let text = format!("secret '{name}' is in use by the following service: web");
        node.coffer(&["secret", "rm", name]).assert_refused(&text);
    }
    assert_eq!(node.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count(), 2);
}

fn remove_service_and_secrets(node: &Node) {
    assert_eq!(node.coffer(&["service", "rm", "web"]).assert_ok_trimmed(), "web");
    node.coffer(&["service", "ps", "web"]).assert_refused("service web not found");
    let name = node.scratch().name();
    let task_pids =
        || coffer_tests::processes::find_by_argument(&format!("exec sleep 1000; : {name}"));
    wait_until("the task is gone", || task_pids().is_empty());
    assert_eq!(
        node.coffer(&["secret", "rm", "by-file", "by-stdin"]).assert_ok(),
        "by-file\nby-stdin\n"
    );
    assert_eq!(node.coffer(&["secret", "ls", "-q"]).assert_ok(), "");
}

#[test]
fn sigint_and_sigterm_both_shut_down_cleanly() {
    let node = Node::for_test();
    for signal in [Signal::INT, Signal::TERM] {
        let exit = node.start().stop_with(signal);
        assert!(exit.status.success(), "{signal:?}: {}", exit.log);
        node.assert_nothing_runs();
    }
}

#[test]
fn daemon_flags_can_be_set_in_the_environment() {
    let node = Node::for_test();
    let mut command = coffer_tests::node::clean_command(&coffer_tests::binaries::cofferd());
    let address = coffer_tests::node::unique_address();
    command.env("COFFERD_STATE_DIR", node.state_dir()).env("COFFERD_RUN_DIR", node.run_dir());
    command.env("COFFERD_LISTEN_ADDR", address);
    command.env("COFFERD_ADVERTISE_ADDR", "192.0.2.1:2377");
    command.env("COFFERD_LOG_FORMAT", "json").env("COFFERD_LOG_LEVEL", "debug");
    command.env("COFFERD_ROOTLESS", if coffer_tests::node::is_root() { "false" } else { "true" });
    let daemon = Daemon::start(&node, command);
    let output = node.coffer(&["cluster", "init"]).assert_ok();
    assert!(output.contains(" 192.0.2.1:2377\n"), "{output}");
    let log = daemon.log();
    // The last line may be incomplete.
    let (lines, _) = log.rsplit_once('\n').unwrap();
    for line in lines.lines() {
        assert!(serde_json::from_str::<Value>(line).is_ok(), "not JSON: {line}");
    }
    daemon.stop();
}

// Covers case D10 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn failure_to_lock_memory_is_logged() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.cofferd();
    let mut shell = coffer_tests::node::clean_command(Path::new("sh"));
    let script =
        "ulimit -l 0 && exec setpriv --bounding-set -ipc_lock --inh-caps -ipc_lock \"$0\" \"$@\"";
    shell.args(["-c", script]).arg(daemon.get_program()).args(daemon.get_args());
    let daemon = Daemon::start(&node, shell);
    assert!(daemon.log().contains("memory cannot be locked"), "{}", daemon.log());
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"value");
    assert_eq!(daemon.log().matches("the memlock limit is used up").count(), 1);
    daemon.stop();
}

/// An operator may create the group only after starting the daemon.
#[test]
#[ignore = "needs root: run .ci/run"]
fn group_created_after_startup_gets_socket_access() {
    needs::root();
    let node = Node::for_test();
    let groups = node.scratch().file("group", b"root:x:0:\n");
    let daemon = node.cofferd();
    let mut shell = coffer_tests::node::clean_command(Path::new("unshare"));
    let script = "mount --bind \"$0\" /etc/group && exec \"$@\"";
    shell.args(["--mount", "sh", "-c", script]).arg(&groups);
    shell.arg(daemon.get_program()).args(daemon.get_args());
    let daemon = Daemon::start(&node, shell);
    let (coffer, _) = coffer_tests::binaries::install_binaries(node.scratch());
    let status_error = || {
        let mut command = node.coffer_at(&coffer, &["status"]);
        Run::execute(command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID), b"").stderr
    };
    assert!(status_error().contains("permission denied"), "{}", status_error());
    std::fs::write(&groups, format!("root:x:0:\ncoffer:x:{UNPRIVILEGED_UID}:\n")).unwrap();
    wait_until("the group's members can connect", || status_error().contains("not in a cluster"));
    daemon.stop();
}

#[test]
fn leave_keeps_only_the_files_listed_in_help() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    node.coffer(&["cluster", "leave", "--force"]).assert_ok();
    let entries = std::fs::read_dir(node.state_dir()).unwrap().flatten();
    let remaining = entries.map(|entry| entry.file_name().into_string().unwrap());
    let remaining: BTreeSet<String> = remaining.collect();
    assert_eq!(remaining, BTreeSet::from(["lock", "opens"].map(str::to_owned)));
    let help = node.coffer(&["cluster", "leave", "--help"]).assert_ok();
    assert!(remaining.iter().all(|name| help.contains(name)), "{help}");
    daemon.stop();
}

#[test]
fn stale_socket_is_replaced() {
    let node = Node::for_test();
    node.start_cluster().kill();
    assert!(node.socket().exists());
    let daemon = node.start();
    assert!(node.coffer(&["node", "ls"]).assert_ok().contains("Ready"));
    daemon.stop();
    drop(UnixListener::bind(node.socket()).unwrap());
    node.start().stop();
}
