//! The `standby` label, and rounds that wait for holders.

use std::time::Duration;

use coffer_tests::engine::Engine;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Node, Run, cluster, wait_until};

use crate::packaging::clean_root::Machine;
use crate::volumes::compose::node_for_engine;
use crate::volumes::notifications::{docker, remove, wait_for_holders};

const BOTH: &str = "--secret source=key,target=current --secret source=key@standby,target=standby";
const SCHEDULED: &str = "secret create key --generate --rotate-every 30d";
const START: &str = "secret rotate key --generate";

/// A script that prints `current` and `standby` at startup and on each SIGHUP.
const SHOW: &str = r#"show() { read -r a </run/secrets/current; read -r b </run/secrets/standby; echo "has $a $b"; }
trap show HUP; trap exit TERM; show
while :; do sleep 1 & wait; done"#;

/// A host on which a test can run `coffer`.
trait Host {
    fn attempt(&self, line: &str) -> Run;

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let run = self.attempt(line);
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run.stdout
    }

    /// Returns the number of finished rounds, the step and any problem.
    fn progress(&self) -> String {
        let format = "{{.Rotation.Rounds}}/{{.Rotation.Step}}/{{.Rotation.WaitsFor}}";
        self.attempt(&format!("secret inspect key --format {format}")).stdout
    }

    #[track_caller]
    fn reaches(&self, progress: &str) {
        wait_until(progress, || self.progress().starts_with(progress));
    }

    fn labels(&self) -> String {
        self.ok("secret versions --format {{.Version}}:{{.Labels}} key")
    }
}

impl Host for Node {
    fn attempt(&self, line: &str) -> Run {
        self.coffer(&line.split(' ').collect::<Vec<_>>())
    }
}

impl Host for Machine {
    fn attempt(&self, line: &str) -> Run {
        self.try_run(&format!("coffer {line}"))
    }
}

/// Creates a service that has both labels, and waits until it has printed them.
fn create_verifier_service(node: &Node, name: &str, flags: &str) {
    let command = format!("service create -d --name {name} --update-monitor 100ms {BOTH} {flags}");
    let args: Vec<_> = command.split(' ').chain(["--", "sh", "-c", SHOW]).collect();
    node.coffer(&args).assert_ok();
    node.wait_for_logs(name, "has ");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn tasks_notice_when_current_and_standby_swap() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("key", b"one");
    create_verifier_service(&node, "live", "--secret-signal SIGHUP");
    create_verifier_service(&node, "restarted", "--secret-update restart");
    let wait_for_pair = |pair| ["live", "restarted"].map(|name| node.wait_for_logs(name, pair));
    wait_for_pair("has one one");
    assert_eq!(node.ok("secret versions --format {{.Holders}} key"), "2\n");
    node.coffer_with_input(&["secret", "rotate", "--activate=false", "key", "-"], b"two")
        .assert_ok();
    wait_for_pair("has one two");
    assert_eq!(node.labels(), "2:pending,standby\n1:current\n");
    assert!(node.attempt("secret activate --canary 1 key@1").stderr.contains("not pending"));
    let activated = node.attempt("secret activate --canary 1 key");
    assert!(activated.stdout.contains("the canary passed; v2 is current"), "{activated:?}");
    wait_for_pair("has two one");
    assert_eq!(node.ok("secret read key@standby"), "one");
    let rollback = node.attempt("secret rollback --wait key");
    assert!(rollback.stdout.contains("v1 delivered to 2"), "{rollback:?}");
    node.ok("secret destroy -y --version 2 key");
    assert_eq!(node.labels(), "1:current,standby\n");
    daemon.stop();
}

#[test]
fn round_waits_for_a_pinned_service_without_tasks() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.ok(SCHEDULED);
    node.ok(
        "service create -d --name old --replicas 0 --secret key --secret-update pinned -- true",
    );
    node.ok(START);
    node.reaches("1/idle");
    node.ok(START);
    node.reaches("1/waiting/service old is pinned to @1");
    assert_eq!(node.labels(), "2:current\n1:previous,standby\n");
    node.ok("service update -d --secret-rm key --secret-add key old");
    node.reaches("2/idle");
    assert_eq!(node.labels(), "3:current\n2:previous,standby\n");
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn round_waits_for_a_node_that_is_down() {
    let [manager, worker] = cluster::nodes();
    let daemon = manager.start_cluster();
    let worker_daemon = worker.start();
    let id = cluster::add_worker(&worker, &manager);
    manager.ok(SCHEDULED);
    create_verifier_service(
        &manager,
        "web",
        &format!("--secret-signal SIGHUP --constraint node.id=={id}"),
    );
    manager.ok(START);
    manager.reaches("1/idle");
    let read = |name| manager.ok(&format!("secret read {name}"));
    manager.wait_for_logs("web", &format!("has {} {}", read("key@2"), read("key@1")));

    // The task keeps both versions, but misses that they are swapped again.
    worker_daemon.kill();
    manager.ok("secret rollback key");
    manager.ok(START);
    manager.reaches("1/waiting/a task of web on ");
    wait_until("the node is reported as down", || {
        manager.ok("secret inspect key --format {{.Rotation.Trouble}}").contains("coffer node rm")
    });
    let worker_daemon = worker.start();
    manager.reaches("2/idle");
    worker_daemon.stop();
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn round_waits_for_a_container_to_be_signaled() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    node.ok(SCHEDULED);
    node.ok(&format!("volume create shop {BOTH}"));
    let mount = "--mount=type=volume,volume-driver=coffer,source=shop,target=/run/secrets";
    let run_args =
        ["run", "-d", "--network=none", "--name=web", "--label=coffer.on-rotation=SIGHUP"];
    docker(&engine, &[&run_args[..], &[mount, "box:1", "sh", "-c", SHOW]].concat()).assert_ok();
    wait_for_holders(&node, "web key@1 signal\n");
    wait_until("the container handles signals", || {
        !docker(&engine, &["logs", "web"]).stdout.is_empty()
    });
    node.ok(&format!("{START} --wait"));
    let pair = format!("has {} {}", node.ok("secret read key@2"), node.ok("secret read key@1"));
    wait_until("the swap is signaled", || docker(&engine, &["logs", "web"]).stdout.contains(&pair));

    docker(&engine, &["pause", "web"]).assert_ok();
    node.ok("secret rollback key");
    node.ok(START);
    node.reaches("1/waiting");
    wait_until("the container lags", || node.ok("secret inspect key").contains("container web on"));
    assert_holds_for("the round waits", Duration::from_secs(2), || {
        node.progress().starts_with("1/wait")
    });
    docker(&engine, &["unpause", "web"]).assert_ok();
    node.reaches("2/idle");
    remove(&engine, &["web"]);
    daemon.stop();
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn round_waits_for_a_unit_at_both_steps() {
    let machine = Machine::for_test();
    machine.run("apt-get install -y /media/coffer.deb && coffer cluster init");
    machine.ok(SCHEDULED);
    machine.ok(&format!("volume create shop {BOTH}"));
    let credentials = ["current", "standby"]
        .map(|id| format!("-p LoadCredential={id}:/run/coffer/credentials.sock"));
    machine.run(&format!(
        "systemd-run --unit=shop -p Type=exec {} sleep infinity",
        credentials.join(" ")
    ));
    let restart = || {
        wait_until("the volume is up to date", || {
            !machine.ok("secret inspect key").contains("volume shop on")
        });
        machine.run("systemctl restart shop");
    };
    machine.ok(START);
    machine.reaches("0/testing/unit shop.service on ");
    restart();
    machine.reaches("1/idle");
    machine.ok(START);
    machine.reaches("1/waiting/unit shop.service on ");
    restart();
    machine.reaches("1/testing/unit shop.service on ");
    machine.run("systemctl stop shop");
    machine.reaches("2/idle");
}
