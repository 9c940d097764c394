//! Tests three wrong values in a row on three hosts, and the way back.

use coffer_tests::engine::Engine;
use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, Run, cluster, needs, wait_until};

use super::{APP, rotate, run_container, wait_for_output};
use crate::access::people::{assert_refused, words};
use crate::packaging::clean_root::Machine;
use crate::volumes::compose::node_for_engine;
use crate::volumes::notifications::{docker, remove};

/// `coffer` runs a command with an input, and `log` returns the output of the app on one host.
fn assert_only_one_host_goes_down(
    coffer: impl Fn(&str, &str) -> Run,
    log: impl Fn(usize) -> String,
) {
    let states = || coffer("volume ps --format {{.State}}", "").stdout;
    wait_until("every app has the password", || states() == "opened\n".repeat(3));
    let assert_one_has = |value: &str| {
        let mut logs = [0, 1, 2].map(&log);
        logs.sort();
        assert_eq!(logs[..2], ["read good\n"; 2], "a second host was restarted");
        assert!(logs[2].ends_with(&format!("read {value}\n")), "{logs:?}");
    };
    let assert_fails = |command, value| {
        let error = assert_refused(coffer(command, value), "a holder is failing");
        assert!(error.contains("rollback --wait --to 1 pw"), "only v1 has worked: {error}");
        assert_one_has(value);
        assert_eq!(states().matches("failing").count(), 1);
        let status = coffer("status", "").stdout;
        assert!(status.starts_with("!  these containers or units are failing"), "{status}");
    };
    for value in ["bad2", "bad3", "bad4"] {
        assert_fails("secret rotate --wait pw -", value);
    }
    assert_fails("secret rollback --wait pw", "bad3");
    assert_refused(coffer("secret rollback --wait pw", ""), "rollback --to 2 pw");
    assert_fails("secret rollback --wait --to v2 pw", "bad2");
    let last = coffer("secret rollback --wait=opened --to 1 pw", "");
    assert!(
        last.code == Some(0) && last.stdout.ends_with("v1 delivered to 3, opened by 3\n"),
        "{last:?}"
    );
    assert_one_has("good");
    assert!(coffer("status", "").stdout.starts_with("Healthy."));

    // All three are healthy again, so any of them may go first.
    assert_refused(coffer("secret rotate --wait pw -", "bad5"), "a holder is failing");
    assert_eq!((0..3).filter(|host| log(*host).contains("bad5")).count(), 1);
    coffer("volume update --skip-failing shop", "").assert_success();
    wait_until("the next host is tried", || states().matches("failing").count() == 2);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn wrong_values_take_down_only_one_container() {
    let engines = Engine::start_many(3);
    let nodes: Vec<_> =
        engines.iter().map(|engine| node_for_engine(engine).with_address()).collect();
    let _daemons = cluster::form(&nodes);
    let coffer =
        |command: &str, input: &str| nodes[1].coffer_with_input(&words(command), input.as_bytes());
    nodes[0].create_secret("pw", b"good");
    coffer("volume create shop --secret pw --all-nodes", "").assert_success();
    for engine in &engines {
        run_container(
            engine,
            "--name=web --restart=unless-stopped --label=coffer.on-rotation=restart \
            --label=coffer.watch-for=0",
            APP,
        );
    }
    assert_only_one_host_goes_down(coffer, |host| docker(&engines[host], &["logs", "web"]).stdout);
    for engine in &engines {
        remove(engine, &["web"]);
    }
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn wrong_values_take_down_only_one_unit() {
    let hosts = Hosts::for_test(3);
    let machines = [0, 1, 2].map(|index| {
        let machine = Machine::for_test();
        machine.connect(&hosts, index);
        machine.run("dpkg --install /media/coffer.deb");
        machine
    });
    let [manager, workers @ ..] = &machines;
    let address = hosts.address(0);
    manager.run(&format!("coffer cluster init --advertise-addr {address}"));
    let token = manager.run("coffer cluster join-token -q worker");
    for worker in workers {
        worker.run(&format!("coffer cluster join --token {} {address}:2377", token.trim_end()));
    }
    let coffer = |command: &str, input: &str| {
        manager.try_run(&format!("printf '{input}' | coffer {command}"))
    };
    coffer("secret create pw -", "good").assert_success();
    coffer("volume create shop --secret pw --all-nodes", "").assert_success();
    for machine in &machines {
        let app = APP.replace("/run/secrets", "$CREDENTIALS_DIRECTORY");
        machine.run(&format!(
            "echo '{app}' >/run/app
            echo '[Service]
            LoadCredential=pw:/run/coffer/credentials.sock
            Environment=COFFER_ON_ROTATION=restart COFFER_WATCH_FOR=0
            Restart=on-failure
            RestartSec=2
            StandardOutput=append:/run/app.log
            ExecStart=/bin/sh /run/app' >/etc/systemd/system/shop.service
            systemctl start shop"
        ));
    }
    assert_only_one_host_goes_down(coffer, |host| machines[host].run("grep ^read /run/app.log"));
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn unit_that_exits_after_settling_is_failing() {
    let machine = Machine::for_test();
    machine.run(
        "dpkg --install /media/coffer.deb && coffer cluster init
        printf one | coffer secret create pw -
        coffer volume create shop --secret pw
        echo '[Service]
        LoadCredential=pw:/run/coffer/credentials.sock
        Environment=COFFER_ON_ROTATION=restart
        ExecStart=/bin/sh -c \"until test -e /run/crash; do sleep 0.1; done; exit 3\"' >/etc/systemd/system/shop.service
        systemctl start shop",
    );
    let state = || machine.run("coffer volume ps --format {{.State}}");
    wait_until("the unit has the password", || state() == "opened\n");
    machine.run("printf two | coffer secret rotate --wait=opened pw - && touch /run/crash");
    wait_until("the unit is failing", || state() == "failing\n");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn wrong_values_take_down_only_one_task() {
    needs::root();
    needs::fuse();
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"good");
    let create = words(
        "service create --name web --replicas 3 --secret pw --secret-update restart -- sh -c",
    );
    let script = format!("sleep 1; {APP}");
    node.coffer(&[&create[..], &[&script]].concat()).assert_success();
    wait_for_output(node, "secret versions pw", "3 opened");
    for value in ["bad2", "bad3"] {
        assert_refused(rotate(node, "--wait", value), "a holder is failing");
        wait_for_output(node, "secret versions pw", "2 behind");
    }
    let last = rotate(node, "--wait=opened", "better");
    assert!(last.stdout.ends_with("v4 delivered to 3, opened by 3\n"), "{last:?}");
}
