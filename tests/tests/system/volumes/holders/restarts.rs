//! Tests that what Coffer stops, it starts again, with a real engine. The simulation in the core
//! covers far more orders of events.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use coffer_tests::engine::Engine;
use coffer_tests::processes::find_by_argument;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Daemon, Node, cluster, wait_until, wait_until_none};
use rustix::process::{Pid, Signal, kill_process};

use super::{rotate, run_container, wait_for_change, wait_for_output};
use crate::access::people::{as_root, assert_refused, words};
use crate::volumes::compose::{link_driver, node_for_engine};
use crate::volumes::notifications::{docker, remove, remove_run_dir};
use crate::volumes::variables::set_up_runtime;

const RESTART: &str = "--label=coffer.on-rotation=restart";
/// A program that prints its password, and exits with 143 when it is stopped, as a JVM does.
const APP: &str = r#"trap 'exit 143' TERM; read -r pw </run/secrets/pw; echo "$pw"
while :; do sleep 1 & wait; done"#;

fn start_with_volume(node: &Node) -> Daemon<'_> {
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    as_root(node, "volume create shop --secret pw");
    daemon
}

/// Makes `node` the second manager of a cluster, so that it forwards its commands to the leader.
fn start_as_follower<'a>(node: &'a Node, leader: &'a Node) -> [Daemon<'a>; 2] {
    let daemons = [leader.start_cluster(), node.start()];
    cluster::join(node, leader, &cluster::token(leader, "manager")).assert_success();
    node.create_secret("pw", b"one");
    as_root(node, "volume create shop --secret pw --node self");
    daemons
}

/// Returns the lines that a container has printed in all of its runs, separated by spaces.
fn output(engine: &Engine, name: &str) -> String {
    docker(engine, &["logs", name]).stdout.lines().collect::<Vec<_>>().join(" ")
}

fn running(engine: &Engine) -> String {
    docker(engine, &words("ps --filter status=running --format {{.Names}}")).assert_ok()
}

fn wait_until_opened(node: &Node, count: usize) {
    wait_for_output(node, "volume ps --format {{.State}} shop", &"opened\n".repeat(count));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_that_cannot_start_again_stops_the_change() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    let data = node.scratch().path("data");
    fs::create_dir(&data).unwrap();
    let device = format!("device={}", data.display());
    docker(
        &engine,
        &[words("volume create data -o type=none -o o=bind -o"), vec![&device]].concat(),
    )
    .assert_ok();

    let flags = format!("--restart=unless-stopped {RESTART}");
    run_container(&engine, &format!("--name=web1 -v data:/data {flags}"), APP);
    run_container(&engine, &format!("--name=web2 {flags}"), APP);
    wait_until_opened(node, 2);

    // Docker can no longer mount the first container's other volume.
    fs::remove_dir(&data).unwrap();
    assert_refused(rotate(node, "--wait", "two"), "Coffer cannot start it");
    assert_holds_for("the failure is not taken for a manual stop", Duration::from_secs(11), || {
        let status = node.coffer(&["status"]).stdout;
        running(&engine) == "web2\n" && status.contains("--leave-stopped")
    });
    assert_eq!(output(&engine, "web2"), "one");

    fs::create_dir(&data).unwrap();
    wait_for_change(node, "secret rollback pw");
    wait_until("the container runs again", || output(&engine, "web1") == "one one");
    remove(&engine, &["web1", "web2"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn reboot_during_a_restart_loses_no_container() {
    let mut engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    // Only its first run is slow to stop. The second signal may come as soon as the line is printed.
    let slow = APP.replace(
        r#"echo "$pw""#,
        r#"[ "$pw" != one ] || trap "trap exit TERM; echo stopping" TERM; echo "$pw""#,
    );
    run_container(
        &engine,
        &format!("--name=web --restart=unless-stopped --stop-timeout=100 {RESTART}"),
        &slow,
    );
    run_container(&engine, &format!("--name=stopped --restart=unless-stopped {RESTART}"), APP);
    wait_until_opened(node, 2);
    docker(&engine, &words("stop stopped")).assert_ok();

    rotate(node, "", "two").assert_success();
    wait_until("the restart has begun", || output(&engine, "web") == "one stopping");
    engine.shut_down();
    wait_for_output(node, "status", "cannot tell whether containers and units are running");
    daemon.stop_with(Signal::KILL);
    remove_run_dir(node);

    let _daemon = node.start();
    engine.boot(&link_driver(node));

    // Docker may finish the restart while it shuts down, which adds a run with the new value.
    wait_until_none("the container does not run with the new value", || {
        let names = running(&engine);
        let log = output(&engine, "web");

        let has_started = ["one stopping two", "one stopping two two"].contains(&log.as_str());
        if has_started && names == "web\n" { Vec::new() } else { vec![names, log] }
    });
    remove(&engine, &["web", "stopped"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_is_not_restarted_while_the_driver_is_off() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    run_container(&engine, &format!("--name=web {RESTART}"), APP);
    wait_until_opened(node, 1);
    daemon.stop();

    let mut without_driver = node.cofferd();
    without_driver.env_remove("COFFERD_VOLUMES");
    let daemon = Daemon::start(node, without_driver);
    cluster::wait_for_write(node);
    wait_for_output(node, "status", "the volume driver is off");
    assert_refused(rotate(node, "--wait", "two"), "could not start again without volume shop");
    assert_eq!(running(&engine), "web\n");
    daemon.stop();

    let _daemon = node.start();
    wait_until("the container is restarted", || output(&engine, "web") == "one two");
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn refused_container_is_reported_without_a_label_or_policy() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    run_container(&engine, "--name=web", APP);
    wait_until_opened(node, 1);
    docker(&engine, &words("stop web")).assert_ok();
    daemon.stop();

    assert_ne!(docker(&engine, &words("start web")).code, Some(0));

    let _daemon = node.start();
    wait_for_output(node, "status", "failing: container web on");
    wait_for_output(node, "volume ps shop", "docker start web");
    assert_eq!(running(&engine), "");

    docker(&engine, &words("start web")).assert_ok();
    wait_for_output(node, "status", "Healthy");
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn start_waits_for_a_daemon_that_is_reloading() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = node.start_cluster();
    node.create_secret("PW", b"one");
    as_root(node, "volume create shop --secret source=PW,env=PW --env");
    set_up_runtime(&engine, node);

    // The mount succeeds, and then the runtime finds no daemon.
    let socket = node.run_dir().join(coffer_core::environment::SOCKET);
    fs::remove_file(&socket).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| run_container(&engine, "--name=web --runtime=coffer", "echo $PW"));
        let runtime = format!("oci-runtime\0{}", node.run_dir().display());
        wait_until("the runtime is waiting", || !find_by_argument(&runtime).is_empty());
        daemon.stop_with(Signal::TERM);
        let _daemon = node.start();
        wait_until("the container has its variable", || output(&engine, "web") == "one");
        remove(&engine, &["web"]);
    });
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn on_failure_container_returns_if_docker_boots_first() {
    let mut engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let daemon = start_with_volume(node);
    run_container(&engine, &format!("--name=web --restart=on-failure {RESTART}"), APP);
    wait_until_opened(node, 1);

    engine.shut_down();
    daemon.stop_with(Signal::TERM);
    remove_run_dir(node);
    engine.boot(&link_driver(node));
    assert_eq!(running(&engine), "");

    // The change is not done while the container has yet to start with it.
    engine.signal(Signal::STOP);
    let _daemon = node.start();
    cluster::wait_for_write(node);
    assert_refused(rotate(node, "--wait --timeout 7s", "two"), "container web on");

    engine.signal(Signal::CONT);
    assert_eq!(rotate(node, "--wait", "two").code, Some(0));
    assert_eq!(output(&engine, "web"), "one two");
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn server_restarts_before_the_client_that_depends_on_it() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine).with_address();
    let [leader] = &cluster::nodes();
    let _daemons = start_as_follower(node, leader);
    let shared = node.scratch().path("shared");
    fs::create_dir(&shared).unwrap();
    let flags = |name: &str| {
        format!(
            "--name={name} -v {}:/shared {RESTART} --label=com.docker.compose.project=shop \
            --label=com.docker.compose.service={name}",
            shared.display()
        )
    };

    // The client exits as soon as the server has another password than its own.
    run_container(&engine, &flags("redis"), &APP.replace("echo \"$pw\"", "echo $pw >/shared/pw"));
    wait_until_opened(node, 1);
    let client = APP.replace(
        "while :; do sleep 1 & wait; done",
        "while test \"$(cat /shared/pw)\" = $pw; do sleep 0.1; done; exit 1",
    );
    let dependency = "--label=com.docker.compose.depends_on=redis:service_started:false";
    run_container(&engine, &format!("{} {dependency}", flags("client")), &client);
    wait_until_opened(node, 2);

    let run = rotate(node, "--wait", "two");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_eq!(output(&engine, "client"), "one two");
    assert_eq!(running(&engine).lines().count(), 2);
    remove(&engine, &["client", "redis"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn status_names_containers_that_need_attention() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine).with_address();
    let [leader] = &cluster::nodes();
    let _daemons = start_as_follower(node, leader);
    as_root(node, "volume create bank --secret pw --node self");
    run_container(&engine, "--name=typo --label=coffer.on-rotation=restrat", APP);
    wait_for_output(node, "status", "(coffer.on-rotation=restrat)");

    run_container(&engine, &format!("--name=broken {RESTART}"), "exit 3");
    wait_for_output(node, "status", "failing: container broken on");
    assert_refused(
        node.coffer(&words("volume update --leave-stopped typo shop")),
        "no stopped container",
    );
    wait_for_change(node, "volume update --leave-stopped broken shop");
    wait_until("the failure is forgotten", || !node.coffer(&["status"]).stdout.contains("failing"));

    let bank = "--mount=type=volume,volume-driver=coffer,source=bank,target=/bank";
    run_container(&engine, &format!("--name=web {bank} {RESTART}"), APP);
    wait_until_opened(node, 2);
    as_root(node, "volume rm --force bank");
    wait_until("the volume is gone", || {
        docker(&engine, &words("exec web cat /bank/pw")).code != Some(0)
    });
    assert_refused(rotate(node, "--wait", "two"), "could not start again without volume bank");
    wait_for_output(node, "status", "because they would lack a volume");
    assert_eq!(output(&engine, "web"), "one");

    docker(&engine, &words("rm -f web")).assert_ok();
    docker(&engine, &words("volume rm bank")).assert_ok();
    remove(&engine, &["typo", "broken"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn interrupted_wait_says_that_the_change_continues() {
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = start_with_volume(node);
    run_container(&engine, &format!("--name=web {RESTART}"), APP);
    wait_until_opened(node, 1);

    let mut command = node.coffer_command(&words("secret rotate --generate --wait pw"));
    let mut client = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stderr.take().unwrap()).lines().map_while(Result::ok);
    lines.find(|line| line.contains("waiting")).unwrap();
    kill_process(Pid::from_child(&client), Signal::INT).unwrap();

    let last = lines.last().unwrap();
    assert_eq!(last, "The change continues. To watch it, run: coffer secret versions pw");
    assert_eq!(client.wait().unwrap().code(), Some(130));
    wait_until("the container has restarted", || output(&engine, "web").contains(' '));
    remove(&engine, &["web"]);
}
