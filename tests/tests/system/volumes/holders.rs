//! Tests that Coffer reports what programs really have.

mod containers;
mod records;
mod restarts;
mod servers;
mod units;
mod wrong_values;

use std::time::{Duration, Instant};

use coffer_tests::console::Console;
use coffer_tests::engine::Engine;
use coffer_tests::http::http_get;
use coffer_tests::node::unique_address;
use coffer_tests::wait::{assert_holds_for, wait_until_none};
use coffer_tests::{Daemon, Node, Run, cluster, needs, wait_until};
use rustix::process::Signal;

use super::compose::node_for_engine;
use super::notifications::{docker, remove};
use crate::access::people::{as_root, assert_refused, words};
use crate::cli::screens::type_in_terminal;

/// The start of a status that has only the note about backups, which always comes last.
const NO_OTHER_NOTE: &str = "Healthy.\n\n-  this cluster has secrets";

/// A program that reads the password once, and exits if it is wrong.
const APP: &str = r#"read -r pw </run/secrets/pw; echo "read $pw"
case $pw in bad*) exit 3; esac
trap exit TERM; while :; do sleep 1 & wait; done"#;

/// Starts a container with the volume. In `flags`, a `+` stands for a space within an argument.
fn run_container(engine: &Engine, flags: &str, script: &str) {
    let line = format!(
        "run -d --network=host --mount=type=volume,volume-driver=coffer,source=shop,target=/run/secrets {flags} box:1 sh -c"
    );
    let args: Vec<_> = line.split_whitespace().map(|word| word.replace('+', " ")).collect();
    docker(engine, &args.iter().map(String::as_str).chain([script]).collect::<Vec<_>>())
        .assert_ok();
}

fn rotate(node: &Node, flags: &str, value: &str) -> Run {
    node.coffer_with_input(&words(&format!("secret rotate {flags} pw -")), value.as_bytes())
}

/// Runs a command that may show progress, and returns its output.
#[track_caller]
fn wait_for_change(node: &Node, command: &str) -> String {
    let run = node.coffer(&words(command));
    assert_eq!(run.code, Some(0), "{run:?}");
    run.stdout.trim_end().to_owned()
}

#[track_caller]
fn wait_for_output(node: &Node, command: &str, text: &str) {
    wait_until_none(&format!("'{command}' does not print {text}"), || {
        let output = node.coffer(&words(command)).stdout;
        Vec::from_iter((!output.contains(text)).then_some(output))
    });
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn all_screens_agree_in_every_state() {
    let engine = Engine::for_test();
    let [manager] = &cluster::nodes();
    let metrics = unique_address();
    let mut command = manager.cofferd();
    command.args(["--metrics-addr", &metrics]);
    let _daemon = Daemon::start(manager, command);
    as_root(manager, "cluster init");
    let worker = node_for_engine(&engine).with_address();
    let worker_daemon = worker.start();
    cluster::add_worker(&worker, manager);
    let console = Console::start(manager);
    manager.create_secret("pw", b"one");
    as_root(manager, "volume create shop --secret pw --constraint node.role==worker");
    let assert_shown = |count, state: &str, badge, status| {
        wait_for_output(manager, "volume ps --format {{.State}}", state);
        wait_for_output(manager, "status", status);
        let summary = format!("{count} {state}");
        wait_for_output(manager, "secret versions pw", &summary);
        let panel = console.get("secret?name=pw").text();
        assert!(panel.contains(&summary) && panel.contains(badge), "{state}: {panel}");
        let gauge = format!("coffer_holders{{state=\"{state}\"}} {count}\n");
        wait_until(&gauge, || http_get(&metrics, "/metrics").body.contains(&gauge));
    };

    run_container(
        &engine,
        "--name=web --restart=always",
        &format!("until test -e /go; do sleep 0.1; done; {APP}"),
    );
    assert_shown(1, "delivered", "Complete", NO_OTHER_NOTE);
    let mut feed = console.stream("live-value?kind=secret&name=pw");
    feed.wait_for("1 delivered");
    let start = Instant::now();
    docker(&engine, &words("exec web touch /go")).assert_ok();
    feed.wait_for("1 opened");
    println!("the console showed the open after {:?}", start.elapsed());
    assert_shown(1, "opened", "Complete", NO_OTHER_NOTE);

    assert_refused(rotate(manager, "--canary 1", "bad"), "the canary tested nothing");
    let activated = wait_for_change(manager, "secret activate --wait pw");
    assert!(
        activated.contains("docker restart web")
            && activated.ends_with("delivered to 1, opened by 0; 1 still uses v1"),
        "{activated}"
    );
    assert_refused(rotate(manager, "--wait=opened --timeout 1s", "bad"), "(stale, v1)");
    assert_shown(
        1,
        "stale",
        "Old version in use",
        "stale programs still use an old version: secret pw",
    );
    wait_until("the overview has the note", || {
        console.get("overview").text().contains("stale programs")
    });
    let list = type_in_terminal(manager, "NO_COLOR=1", "secret ls", b"");
    assert!(list.lines().count() == 2 && list.contains("shop (v2, v1)"), "{list}");

    docker(&engine, &words("restart web")).assert_ok();
    assert_shown(1, "failing", "Needs attention", "are failing: container web on");

    worker_daemon.stop_with(Signal::TERM);
    as_root(manager, "secret rollback pw");
    assert_shown(1, "behind", "Needs attention", "old versions are still in use");
    let _worker_daemon = worker.start();
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn stale_task_holds_up_a_round_until_it_is_forced() {
    needs::root();
    needs::fuse();
    let node = &Node::for_test();
    let daemon = Daemon::start(node, node.supervisor());
    as_root(node, "cluster init");
    node.create_secret("pw", b"one");
    node.create_secret("unused", b"one");
    node.coffer_with_input(
        &words("config create --template-driver golang url -"),
        br#"{{ secret "pw" }}"#,
    )
    .assert_ok();
    let create = words(
        "service create --name web --secret pw --secret unused --config url --health-interval 200ms --health-cmd",
    );
    let rest = ["cat /run/configs/url", "--", "sh", "-c", "cat /run/configs/url; exec sleep 1000"];
    node.coffer(&[&create[..], &rest].concat()).assert_success();
    node.create_service("exempt", &["source=pw,wait-for=delivery"], APP);
    wait_for_output(node, "secret versions pw", "2 opened");
    wait_for_output(node, "secret versions unused", "1 delivered");

    as_root(node, "secret update --rotate-every 1d pw");
    let round = wait_for_change(node, "secret rotate --generate --wait pw");
    assert!(round.ends_with("delivered to 2, opened by 0; 1 still uses v1"), "{round}");
    as_root(node, "secret rotate --generate pw");
    daemon.signal(Signal::HUP);
    wait_until("the next daemon has the tasks", || {
        daemon.log().matches("adopted a running task").count() == 2
    });
    let waiting = "the scheduled rotation of pw is waiting: task web.1 on";
    wait_for_output(node, "status", waiting);
    assert_holds_for("the health check clears nothing", Duration::from_secs(2), || {
        as_root(node, "status").contains(waiting)
    });

    let forced = node.coffer(&words("secret rotate --generate --force --wait pw"));
    assert!(
        forced.code == Some(0) && forced.stderr.contains("may break:\n  task web.1"),
        "{forced:?}"
    );
    assert_eq!(as_root(node, "secret versions -q pw"), "3\n2");
    wait_for_output(node, "audit", "forced; holders that may break: 1");
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn opens_that_trickle_in_share_log_entries() {
    needs::root();
    needs::fuse();
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let create = words(
        "service create --name web --replicas 70 -e SLOT={{.Task.Slot}} --secret pw --secret-signal SIGHUP -- sh -c",
    );
    let script = "trap 'sleep $((SLOT * 6))e-1' HUP; while :; do : </run/secrets/pw; sleep 1000 & wait; done";
    node.coffer(&[&create[..], &[script]].concat()).assert_success();
    wait_for_output(node, "secret versions pw", "70 opened");
    let last_index = || {
        let status: serde_json::Value = as_root(node, "status --format json").parse().unwrap();
        status["LastIndex"].as_u64().unwrap()
    };
    rotate(node, "--wait", "two").assert_success();
    let before = last_index();
    wait_for_output(node, "secret versions pw", "70 opened");
    let entries = last_index() - before;
    assert!(entries <= 55, "{entries}");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn status_warns_about_untested_canaries_and_failing_tasks() {
    needs::root();
    needs::fuse();
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    node.create_service("idle", &["pw"], "exec sleep 1000");
    as_root(node, "secret update --rotate-every 1d --rotate-canary 1 pw");
    let round = wait_for_change(node, "secret rotate --generate --wait pw");
    assert!(round.contains("the canary tested nothing; v2 delivered to 1"), "{round}");
    wait_for_output(node, "status", "the last canary tested nothing");

    let create = words(
        "service create --name web --secret pw --secret-signal SIGHUP --restart-delay 1h -- sh -c",
    );
    node.coffer(&[&create[..], &[APP]].concat()).assert_success();
    node.wait_for_logs("web", "read ");
    assert_refused(rotate(node, "--wait", "three"), "a holder is failing");
    wait_for_output(node, "status", "tasks that use these rotated values are failing");
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn second_rollback_names_its_target_and_asks() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"good");
    for value in ["bad", "worse"] {
        rotate(node, "--wait", value).assert_success();
    }
    as_root(node, "secret rollback pw");
    for (input, value) in [(b"n\n", "bad"), (b"y\n", "good")] {
        let screen = type_in_terminal(node, "", "secret rollback pw", input);
        assert!(screen.contains("Roll back pw from v2 to v1?"), "{screen}");
        assert_eq!(screen.contains("nothing was changed"), input == b"n\n", "{screen}");
        assert_eq!(as_root(node, "secret read pw"), value);
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn case_offers_to_force_a_round_that_waits() {
    needs::root();
    needs::fuse();
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    as_root(node, "secret create pw --generate --rotate-every 1d");
    node.create_service("web", &["pw"], "cat /run/secrets/pw >/dev/null; exec sleep 1000");
    wait_for_output(node, "secret versions pw", "1 opened");
    as_root(node, "exposure open pw@1");
    let screen = type_in_terminal(node, "", "exposure rotate pw@1", b"y\n");
    for text in ["task web.1", "Go on without waiting?", "Forced", "Open items: 1 of 1"] {
        assert!(screen.contains(text), "{screen}");
    }
    assert_eq!(as_root(node, "secret versions -q pw"), "3\n2");
}
