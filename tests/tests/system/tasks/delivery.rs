//! Tests secret delivery in each isolation mode, and task health checks.

use std::collections::BTreeSet;
use std::fs;

use coffer_tests::processes::find_oldest_by_argument;
use coffer_tests::{Node, needs, wait_for, wait_until};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::Value;

/// Returns a node that delivers secrets through FUSE and whose tasks this process can inspect.
fn node() -> Node {
    let node = Node::for_test();
    needs::root();
    needs::fuse();
    node
}

const READER: &str = "while :; do now=$(cat /run/secrets/pw) || echo failed; \
     [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; sleep 0.05; done";

/// Starts a service that prints what it reads, and returns the PID of one of its processes.
fn start_reader(node: &Node, name: &str, isolation: &str) -> u32 {
    let marker = format!("{name}-of-{}", node.scratch().name());
    let script = format!("{READER} # {marker}");
    let create_args = ["service", "create", "-d", "--name", name, "--secret", "pw", "--isolation"];
    node.coffer_with_input(
        &[&create_args[..], &[isolation, "--", "sh", "-c", &script]].concat(),
        b"",
    )
    .assert_ok();
    wait_for("the task", || find_oldest_by_argument(&marker)).pid
}

// Covers cases 62, D45 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn fuse_hides_secrets_from_root_and_all_modes_rotate() {
    let node = node();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let read_from_host = |pid: u32| fs::read(format!("/proc/{pid}/root/run/secrets/pw")).ok();
    for (isolation, expected) in
        [("strict", None), ("shared", None), ("memory", Some(b"one".to_vec()))]
    {
        let pid = start_reader(&node, isolation, isolation);
        node.wait_for_logs(isolation, "reads one");
        assert_eq!(read_from_host(pid), expected, "{isolation}");
        let names = fs::read_dir(format!("/proc/{pid}/root/run/secrets")).map(Iterator::count);
        assert_eq!(names.is_ok(), isolation == "memory", "{isolation}");
    }
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    for isolation in ["strict", "shared", "memory"] {
        let (output, _) = node.wait_for_logs(isolation, "reads two");
        assert!(!output.contains("failed"), "{isolation}: {output}");
    }
    let versions = || node.coffer(&["secret", "versions", "pw"]).assert_ok();
    wait_until("all services are listed as holding version 2", || {
        let listing = versions();
        ["strict", "shared", "memory"]
            .iter()
            .all(|name| listing.lines().any(|line| line.starts_with('2') && line.contains(name)))
    });
    daemon.stop();
    node.assert_nothing_runs();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn allowed_and_denied_opens_are_audited() {
    let node = node();
    let daemon = node.start_cluster();
    let verify = || node.coffer(&["audit", "verify", "--opens"]).assert_ok();
    assert!(verify().ends_with(" opens: 0 records, chain intact\n"));
    let secret = node.create_secret("pw", b"one");
    let pid = start_reader(&node, "web", "shared");
    node.wait_for_logs("web", "reads one");
    assert!(fs::read(format!("/proc/{pid}/root/run/secrets/pw")).is_err());
    let records = || -> Vec<Value> {
        let output = node.coffer(&["audit", "opens", "-n", "1000", "--format", "json"]).assert_ok();
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let wait_for_record = |outcome: &str| {
        wait_for(outcome, || records().into_iter().find(|record| record["Outcome"] == outcome))
    };
    let record = wait_for_record("OK");
    assert_eq!((record["Object"].as_str(), record["Version"].as_u64()), (Some(&*secret), Some(1)));
    assert!(record["Program"].as_str().unwrap().contains("cat"), "{record}");
    let service = node.coffer(&["service", "inspect", "-f", "{{.ID}}", "web"]).assert_ok_trimmed();
    assert_eq!(record["Service"].as_str(), Some(&*service));
    assert_eq!(wait_for_record("PermissionDenied")["UID"], 0);
    let verdict = verify();
    assert!(verdict.contains("chain intact"), "{verdict}");
    let file = fs::read_to_string(node.state_dir().join("opens/opens.jsonl")).unwrap();
    assert!(!file.contains("\"pw") && file.contains(&*secret), "expected IDs and no names: {file}");
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn task_runs_when_healthy_and_is_replaced_when_unhealthy() {
    let node = node();
    let daemon = node.start_cluster();
    let states = |name: &str| {
        let format = "{{.CurrentState}}|{{.Error}}";
        node.coffer(&["service", "ps", "--no-trunc", "--format", format, name]).assert_ok()
    };
    let health_flags = ["--health-interval", "100ms", "--health-retries", "2", "--health-cmd"];
    let create = |name: &'static str, health_cmd: &'static str, command: &'static str| {
        let create_args = ["service", "create", "-d", "--restart-delay", "0s", "--name", name];
        let args =
            [&create_args[..], &health_flags, &[health_cmd, "--", "sh", "-c", command]].concat();
        node.coffer_with_input(&args, b"").assert_ok();
    };
    create("late", "test -e /tmp/up", "sleep 0.1; echo soon; touch /tmp/up; sleep 1000");
    create("never", "false", "sleep 1000");
    create("once", "test ! -e /tmp/ill", "sleep 1; touch /tmp/ill; sleep 1000");
    wait_until("the task is healthy", || states("late").contains("Running"));
    node.wait_for_logs("late", "soon");
    for name in ["never", "once"] {
        wait_until("the unhealthy task is replaced", || {
            let listing = states(name);
            listing
                .contains("unhealthy: 2 health checks in a row failed; the last exited with code 1")
                && listing.lines().count() > 1
        });
    }
    assert!(!states("never").contains("Running"), "{}", states("never"));
    node.coffer(&["service", "update", "-d", "--no-healthcheck", "never"]).assert_ok();
    wait_until("the task runs without a health check", || states("never").contains("Running"));
    daemon.stop();
    node.assert_nothing_runs();
}

// Covers case D11 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_without_free_descriptors_is_rejected_cleanly() {
    let node = node();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let pid = Pid::from_raw(daemon.pid().try_into().unwrap());
    let descriptors = || -> BTreeSet<u64> {
        let entries = fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap();
        entries.map(|entry| entry.unwrap().file_name().to_str().unwrap().parse().unwrap()).collect()
    };
    let set_limit = |current: Option<u64>| {
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(pid, Resource::Nofile, Rlimit { current, maximum }).unwrap();
    };
    let before = descriptors();
    let max_limit = getrlimit(Resource::Nofile).maximum;
    let create_args =
        ["service", "create", "-d", "--secret", "pw", "--restart-delay", "100ms", "--name", "web"];
    let create_args = [&create_args[..], &["--", "sh", "-c", READER]].concat();
    let tasks = || {
        let flags = ["--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", "web"];
        node.coffer(&[&["service", "ps"], &flags[..]].concat()).stdout
    };
    // Find a limit that lets the daemon accept the request but not start the task. It depends on
    // what else the daemon is doing.
    let is_refused = (2..20).rev().any(|spare| {
        let used_fds = descriptors();
        set_limit((0..).filter(|number| !used_fds.contains(number)).nth(spare));
        let is_accepted = node.coffer(&create_args).code == Some(0);
        let has_started = || ["Rejected", "Running"].iter().any(|state| tasks().contains(state));
        if is_accepted {
            wait_until("the task is running or rejected", has_started);
        }
        let listing = tasks();
        set_limit(max_limit);
        let is_refused = listing.contains("Rejected") && listing.contains("open files");
        if !is_refused {
            node.coffer(&["service", "rm", "web"]);
            wait_until("the previous task is gone", || descriptors().len() <= before.len() + 2);
        }
        is_refused
    });
    assert!(is_refused, "no descriptor limit caused a rejection");
    node.wait_for_logs("web", "reads one");
    node.coffer(&["service", "rm", "web"]).assert_ok();
    wait_until("nothing is left open", || descriptors().len() <= before.len() + 2);
    daemon.stop();
    node.assert_nothing_runs();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn nested_secrets_rotate_atomically_in_every_mode() {
    let node = node();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let script = "echo variable $PW; while :; do now=$(cd -P /run/secrets/..data && cat pw tls/a/key); \
        [ \"$now\" = \"$old\" ] || echo reads $now $(find /run/secrets/tls/ -type f); old=$now; sleep 0.05; done";
    let create = |name: &str, flags: &str| {
        let line = format!("service create -d --name {name} --secret pw {flags} -- sh -c");
        node.coffer(&line.split(' ').chain([script]).collect::<Vec<_>>()).assert_ok();
    };
    let modes = ["strict", "shared", "memory"];
    for mode in modes {
        create(mode, &format!("--isolation {mode} --secret source=pw,target=tls/a/key"));
    }
    create("variable", "--secret source=pw,target=/run/secrets/tls/a/key,env=PW");
    node.wait_for_logs("variable", "variable one");
    for mode in modes {
        node.wait_for_logs(mode, "reads oneone /run/secrets/tls/a/key");
    }
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    for mode in modes {
        let (output, errors) = node.wait_for_logs(mode, "reads twotwo /run/secrets/tls/a/key");
        assert!(
            output.matches("reads").count() == 2 && errors.is_empty(),
            "{mode}: {output}{errors}"
        );
    }
    daemon.stop();
}
