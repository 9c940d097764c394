//! Tests which versions containers are taken to hold.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use coffer_tests::engine::Engine;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Daemon, Node, cluster, wait_for, wait_until};
use rustix::process::Signal;

use super::{APP, rotate, run_container, wait_for_change, wait_for_output};
use crate::access::people::{as_root, assert_refused, words};
use crate::volumes::compose::node_for_engine;
use crate::volumes::notifications::{docker, remove};

const STATES: &str = "volume ps --format {{.Name}}:{{.State}}";

/// Starts a cluster with a volume. Each value of its secret is meant to be its version number.
fn start_with_volume(node: &Node) -> Daemon<'_> {
    let daemon = node.start_cluster();
    node.create_secret("pw", b"1");
    as_root(node, "volume create shop --secret pw");
    daemon
}

/// Returns the value that a container has read last.
fn last_read(engine: &Engine, name: &str) -> String {
    wait_for("the app has read its password", || {
        let log = docker(engine, &["logs", name]).stdout;
        Some(log.lines().last()?.strip_prefix("read ")?.to_owned())
    })
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn containers_that_start_during_activations_are_not_missed() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    let names = ["web1", "web2", "web3", "web4", "restarted"];
    let labels = ["a", "b", "c", "d", "coffer.on-rotation=restart"];
    let mut version = 1;
    thread::scope(|scope| {
        let starter = scope.spawn(|| {
            for (name, label) in names.iter().zip(labels) {
                run_container(&engine, &format!("--name={name} --label={label}"), APP);
            }
        });
        while !starter.is_finished() {
            version += 1;
            rotate(node, "", &version.to_string()).assert_success();
        }
    });
    let newest = (version + 1).to_string();
    rotate(node, "--wait", &newest).assert_success();
    let listed = as_root(node, "volume ps --format {{.Name}}:{{.Secrets}}");
    let actual = names.map(|name| format!("{name}:pw@{}", last_read(&engine, name)));
    assert_eq!(listed.lines().map(str::to_owned).collect::<BTreeSet<_>>(), actual.into());
    assert_eq!(last_read(&engine, "restarted"), newest);
    remove(&engine, &names);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn open_during_a_gap_is_assumed_unless_only_delivery_counts() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    run_container(&engine, "--name=exempt --label=coffer.wait-for=delivery", APP);
    run_container(&engine, "--name=web", &format!("until test -e /go; do sleep 0.1; done; {APP}"));
    wait_for_output(node, STATES, "exempt:opened");
    daemon.stop_with(Signal::KILL);
    docker(&engine, &words("exec web touch /go")).assert_ok();
    assert_eq!(last_read(&engine, "web"), "1");

    let _daemon = node.start();
    cluster::wait_for_write(node);
    let run = rotate(node, "--wait", "2");
    assert!(
        run.stdout.contains("while cofferd was not watching")
            && run.stdout.contains("1 still uses v1"),
        "{run:?}"
    );
    docker(&engine, &words("restart web")).assert_ok();
    rotate(node, "--wait=opened", "2").assert_success();
    assert_eq!(last_read(&engine, "exempt"), "1");
    remove(&engine, &["exempt", "web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn earlier_failure_does_not_hold_back_an_urgent_certificate() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    node.coffer(&words("volume update shop --cert-add tls")).assert_success();
    let flags = "--restart=always --label=coffer.on-rotation=restart";
    run_container(&engine, &format!("--name=broken {flags}"), "exit 3");
    wait_for_output(node, STATES, "broken:failing");
    run_container(
        &engine,
        &format!("--name=web {flags}"),
        &format!(": </run/secrets/tls/cert.pem; {APP}"),
    );
    wait_for_output(node, STATES, "web:opened");
    assert_refused(rotate(node, "--wait", "2"), "a holder is failing");
    assert_eq!(last_read(&engine, "web"), "1");

    node.coffer(&["cert", "revoke", &as_root(node, "cert ls -q")]).assert_success();
    wait_until("the healthy container is restarted", || last_read(&engine, "web") == "2");
    remove(&engine, &["broken", "web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn slow_or_self_removing_container_still_spares_the_next() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    for (flag, delay) in [("--restart=no", 8), ("--rm", 0)] {
        for name in ["web1", "web2"] {
            let flags = format!("--name={name} {flag} --label=coffer.on-rotation=restart");
            run_container(&engine, &flags, &format!("sleep {delay}; {APP}"));
        }
        wait_for_output(node, "volume ps --format {{.State}}", "opened\nopened\n");
        assert_refused(rotate(node, "--wait", "bad"), "rollback --wait --to 1 pw");
        assert_holds_for("one container runs on", Duration::from_secs(12), || {
            let running = docker(&engine, &words("ps -q")).stdout;
            running.lines().count() == 1 && last_read(&engine, running.trim_end()) == "1"
        });
        wait_for_change(node, "secret rollback --wait pw");
        let remaining = docker(&engine, &words("ps -aq")).stdout;
        remove(&engine, &remaining.lines().collect::<Vec<_>>());
        wait_until("no container is listed", || as_root(node, STATES).is_empty());
    }
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn next_daemon_still_waits_for_a_slow_container() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    let names = ["web1", "web2"];
    let script = format!("echo started; test ! -e /ran || sleep 15; touch /ran; {APP}");
    for name in names {
        run_container(
            &engine,
            &format!("--name={name} --label=coffer.on-rotation=restart"),
            &script,
        );
    }
    wait_for_output(node, "volume ps --format {{.State}}", "opened\nopened\n");
    let starts = || {
        names
            .map(|name| docker(&engine, &["logs", name]).stdout)
            .concat()
            .matches("started")
            .count()
    };
    rotate(node, "", "bad").assert_success();
    wait_until("one container has restarted", || starts() == 3);
    daemon.stop_with(Signal::KILL);
    let _daemon = node.start();
    wait_for_output(node, STATES, ":failing");
    assert_eq!(starts(), 3, "the second container was restarted");
    remove(&engine, &names);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn reload_counts_only_once_the_program_has_run_with_it() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    run_container(
        &engine,
        "--name=web --health-cmd=sh+/check --health-interval=4s --health-retries=2",
        r#"while read -r pw </run/secrets/pw; sleep 0.2; do
        echo "test $pw != sick" >>/check; test $pw != fatal || exit 3; done"#,
    );
    wait_until("the container is healthy", || {
        docker(&engine, &["ps"]).stdout.contains("(healthy)")
    });
    assert_refused(rotate(node, "--canary 1", "sick"), "it is unhealthy");
    wait_for_output(node, STATES, "web:opened");
    assert_refused(rotate(node, "--wait=opened", "fatal"), "docker start web");
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn paused_container_is_signaled_and_keeps_a_removed_secret() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    run_container(&engine, "--name=web --label=coffer.on-rotation=SIGHUP", APP);
    wait_for_output(node, STATES, "web:opened");
    docker(&engine, &words("pause web")).assert_ok();
    rotate(node, "--wait", "2").assert_success();
    docker(&engine, &words("unpause web")).assert_ok();

    node.create_secret("next", b"1");
    wait_for_change(
        node,
        "volume update shop --secret-rm pw --secret-add source=next,target=pw --force",
    );
    wait_for_output(node, "volume ps", "next@1");
    assert!(as_root(node, "volume ps").contains("pw@1"));
    wait_for_output(node, STATES, "web:stale");
    remove(&engine, &["web"]);
}
