//! Tests how containers that use a volume are notified of rotations, audited, and started after a
//! reboot.

use std::fs;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use coffer_tests::engine::Engine;
use coffer_tests::vault_api::create_token_with_role;
use coffer_tests::wait::{assert_holds_for, wait_until_none};
use coffer_tests::{Node, Run, cluster, needs, wait_for, wait_until};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;

use super::compose::{link_driver, node_for_engine};
use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};

/// A script that prints the password at startup and on each SIGHUP, and fails if it is "bad".
const PROGRAM: &str = r#"show() { echo "read $(cat /run/secrets/pw)"; }
trap show HUP; trap exit TERM; show
test "$(cat /run/secrets/pw)" != bad || exit 3
while :; do sleep 1 & wait; done"#;
const RESTART: &str = "--label=coffer.on-rotation=restart";

pub(crate) fn docker(engine: &Engine, args: &[&str]) -> Run {
    let host = format!("unix://{}", engine.socket().display());
    Run::execute(engine.client().args(["--host", &host]).args(args), b"")
}

fn start(engine: &Engine, name: &str, flags: &[&str]) {
    let mount = "type=volume,volume-driver=coffer,source=shop,target=/run/secrets";
    let run_args = ["run", "-d", "--network=none", "--name", name, "--mount", mount];
    docker(engine, &[&run_args, flags, &["box:1", "sh", "-c", PROGRAM]].concat()).assert_ok();
    wait_until("the container has started", || !reads(engine, name).is_empty());
}

/// Removes the named containers, and then removes the volume from the engine.
pub(crate) fn remove(engine: &Engine, names: &[&str]) {
    docker(engine, &[&["rm", "-f"], names].concat()).assert_ok();
    docker(engine, &["volume", "rm", "shop"]).assert_ok();
}

/// Returns the values that a container has read, separated by spaces.
fn reads(engine: &Engine, name: &str) -> String {
    let log = docker(engine, &["logs", name]).stdout;
    log.lines().filter_map(|line| line.strip_prefix("read ")).collect::<Vec<_>>().join(" ")
}

fn state(engine: &Engine, name: &str, field: &str) -> String {
    let format = format!("{{{{.State.{field}}}}}");
    docker(engine, &["inspect", "--format", &format, name]).assert_ok().trim_end().to_owned()
}

fn create_volume(node: &Node) {
    node.create_secret("pw", b"one");
    node.coffer(&words("volume create shop --secret pw --all-nodes")).assert_ok();
}

pub(crate) fn wait_for_holders(node: &Node, expected: &str) {
    let format = "{{.Name}} {{.Secrets}} {{.OnRotation}}";
    wait_until(expected, || node.coffer(&["volume", "ps", "--format", format]).stdout == expected);
}

fn rotate(node: &Node, value: &str) -> Run {
    node.coffer_with_input(&["secret", "rotate", "--wait", "pw", "-"], value.as_bytes())
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn only_containers_that_opt_in_are_restarted_or_signaled() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    create_volume(&node);
    start(&engine, "plain", &[]);
    start(&engine, "restarted", &[RESTART]);
    start(&engine, "signaled", &["--label=coffer.on-rotation=SIGHUP"]);
    wait_for_holders(&node, "plain pw@1 nothing\nrestarted pw@1 restart\nsignaled pw@1 signal\n");
    let holders = node.coffer(&["secret", "versions", "--format", "{{.Holders}}", "pw"]);
    assert_eq!(holders.assert_ok(), "3\n", "the volume's copy is not a holder");
    let names = ["plain", "restarted", "signaled"];
    let start_times = || names.map(|name| state(&engine, name, "StartedAt"));
    let before = start_times();

    let run = rotate(&node, "two");
    assert_eq!(run.code, Some(0), "{run:?}\n{}", daemon.log());
    assert_eq!(reads(&engine, "restarted"), "one two", "--wait returns after the restart");
    wait_until("the container has handled the signal", || reads(&engine, "signaled") == "one two");
    assert_eq!(reads(&engine, "plain"), "one");
    let after = start_times();
    assert_eq!([0, 1, 2].map(|i| after[i] == before[i]), [true, false, true]);

    let format = "{{.Reader}} {{.Version}}";
    wait_until_none("containers that the audit does not name", || {
        let readers = node.coffer(&["audit", "reads", "--format", format, "pw"]).stdout;
        let mut missing = vec!["plain 1", "restarted 1", "restarted 2", "signaled 1", "signaled 2"];
        missing.retain(|reader| !readers.contains(&format!("container {reader}\n")));
        missing
    });

    assert_eq!(node.coffer(&["service", "ls", "-q"]).assert_ok(), "", "a volume is not listed");
    let refused = node.coffer(&["volume", "rm", "shop"]);
    assert!(refused.stderr.contains("volume shop is in use by container"), "{refused:?}");
    remove(&engine, &names);
    wait_until("the volume can be removed", || {
        node.coffer(&["volume", "rm", "shop"]).code == Some(0)
    });
    daemon.stop();
}

/// A command whose process exits before the daemon can inspect it.
const BRIEF_READ: &str = "(: </run/secrets/pw);";

/// Waits until the audit log has `opens` opens of the password. Returns `TIMES:READER` lines.
fn wait_for_audited_opens(node: &Node, opens: u32) -> String {
    wait_for("every open is audited", || {
        let readers = as_root(node, "audit reads --format {{.Times}}:{{.Reader}} pw");
        let lines = readers.lines().filter(|line| !line.ends_with("to volume/shop"));
        let counts = lines.filter_map(|line| line.split(':').next()?.parse().ok());
        (counts.fold(0, u32::saturating_add) >= opens).then_some(readers)
    })
}

/// A wrapper for `runc` that reports the start of a container late, as on a busy host. Until then,
/// the engine lists a restarted container as exited.
const SLOW_RUNC: &str = r#"#!/bin/sh
PATH=${PATH#*:} runc "$@" || exit
case " $* " in *" start "*) sleep 2 ;; esac"#;

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn audit_names_a_container_that_is_still_restarting() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_volume(&node);
    let wrapper = node.scratch().file("runc", SLOW_RUNC.as_bytes());
    let runc = engine.socket();
    let runc = runc.with_file_name("bin/runc");
    engine.run_inside(&format!("install {} {}", wrapper.display(), runc.display()));
    let script = format!("{} exec sleep 1000", BRIEF_READ.repeat(50));
    let run_args = words("run -d --network=none --name brief --volume-driver coffer");
    let rest = ["-v", "shop:/run/secrets", "box:1", "sh", "-c", &script];
    for (args, opens) in [([&run_args[..], &rest].concat(), 50), (words("restart -t 0 brief"), 100)]
    {
        docker(&engine, &args).assert_ok();
        let readers = wait_for_audited_opens(&node, opens);
        assert!(readers.contains(&format!("{opens}:container brief\n")), "{readers}");
    }
    remove(&engine, &["brief"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn audit_names_brief_readers_just_before_a_rotation_restart() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_volume(&node);
    start(&engine, "web", &[RESTART]);
    wait_for_holders(&node, "web pw@1 restart\n");

    // The daemon records the first opens at once, and the later ones only after a pause.
    let script = format!("{0} sleep 0.1; {0}", BRIEF_READ.repeat(50));
    docker(&engine, &["exec", "web", "sh", "-c", &script]).assert_ok();
    assert_eq!(rotate(&node, "two").code, Some(0));

    // The program itself opens the file twice at each start.
    let readers = wait_for_audited_opens(&node, 104);
    assert!(readers.contains("102:container web\n"), "{readers}");
    remove(&engine, &["web"]);
}

/// A script that takes a lease on a file while the daemon's fanotify observer still has queued
/// events for it. The script then prints a line, and holds the lease until stdin closes.
const LEASE: &str = "import fcntl, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
while True:
    for _ in range(500): file = open(sys.argv[1])
    try: fcntl.fcntl(file, fcntl.F_SETLEASE, getattr(fcntl, sys.argv[2])); break
    except BlockingIOError: pass
print(flush=True)
sys.stdin.read()";
/// How long the kernel blocks other opens of a leased file before it breaks the lease.
const LEASE_BREAK: Duration = Duration::from_secs(45);

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn hostile_reader_cannot_block_daemon_or_hide_audit_gaps() {
    needs::programs(&["python3"]);
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    create_volume(&node);
    start(&engine, "web", &[]);
    let path = format!("/proc/{}/root/run/secrets/pw", state(&engine, "web", "Pid"));

    let old_fd = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    for round in 0..20 {
        assert_eq!(rotate(&node, &round.to_string()).code, Some(0));
    }
    fs::read(format!("/proc/self/fd/{}", old_fd.as_raw_fd())).unwrap();
    drop(old_fd);
    wait_until("the open of a forgotten revision is reported as a gap", || {
        node.coffer(&["audit", "reads", "pw"]).stderr.contains("a file of an earlier revision")
    });

    let take_lease = |kind| {
        let mut python = Command::new("python3");
        python.args(["-c", LEASE, &path, kind]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = python.spawn().unwrap();
        holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        (holder, Instant::now())
    };
    let (mut holder, started_at) = take_lease("F_WRLCK");
    assert_eq!(rotate(&node, "last").code, Some(0));
    fs::read(&path).unwrap();
    wait_until("other opens are recorded", || {
        let format = "{{.Reader}} {{.Version}}";
        node.coffer(&["audit", "reads", "--format", format, "pw"]).stdout.contains("process 22\n")
    });
    assert!(started_at.elapsed() < LEASE_BREAK, "the observer waited for the lease");
    holder.wait().unwrap();

    let (mut holder, started_at) = take_lease("F_RDLCK");
    node.coffer(&["cluster", "leave", "--force", "--yes"]).assert_success();
    wait_until("the volume is emptied", || fs::metadata(&path).is_err());
    assert!(started_at.elapsed() < LEASE_BREAK, "the daemon waited for the lease");
    holder.wait().unwrap();
    remove(&engine, &["web"]);
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn restarts_roll_node_by_node_and_stop_on_failure() {
    let engines = Engine::start_many(2);
    let manager = node_for_engine(&engines[0]).with_address();
    let worker = node_for_engine(&engines[1]).with_address();
    let daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    create_volume(&manager);
    for engine in &engines {
        start(engine, "web", &[RESTART, "--label=coffer.watch-for=8s"]);
    }
    wait_for_holders(&manager, &"web pw@1 restart\n".repeat(2));

    assert_eq!(rotate(&manager, "two").code, Some(0));
    let [first, second] = [0, 1].map(|i| {
        let mut date = Command::new("date");
        date.args(["+%s", "-d", &state(&engines[i], "web", "StartedAt")]);
        Run::execute(&mut date, b"").assert_ok_trimmed().parse::<u64>().unwrap()
    });
    assert!(
        first.abs_diff(second) >= 8,
        "the second restart should wait until the first container has stayed up"
    );

    let run = rotate(&manager, "bad");
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("(failing, v3): after its restart, it exited"), "{run:?}");
    assert_holds_for("the other node is spared", Duration::from_secs(3), || {
        let mut values = [0, 1].map(|i| reads(&engines[i], "web"));
        values.sort();
        values == ["one two", "one two bad"]
    });
    let has_warning = || manager.coffer(&["status"]).stdout.contains("restarts after a rotation");
    assert!(has_warning());
    let rollback = manager.coffer(&["secret", "rollback", "--wait", "pw"]);
    assert!(
        rollback.code == Some(0) && rollback.stdout.starts_with("pw: v3 -> v2\n"),
        "{rollback:?}"
    );
    assert!(!has_warning());
    let mut values = [0, 1].map(|i| reads(&engines[i], "web"));
    values.sort();
    assert_eq!(values, ["one two", "one two bad two"], "the failed container is started again");
    for engine in &engines {
        remove(engine, &["web"]);
    }
    for daemon in daemons {
        daemon.kill();
    }
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn containers_restart_after_reboot_once_their_volume_is_ready() {
    reboot_with_autolock(true);
}

#[test]
#[ignore = "takes minutes: run .ci/long docker-states"]
fn only_stranded_containers_start_if_docker_boots_first() {
    reboot_with_autolock(false);
}

fn reboot_with_autolock(is_daemon_first: bool) {
    let mut engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    create_volume(&node);
    node.coffer(&["cluster", "update", "--autolock=true"]).assert_success();
    let key = node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok();
    // Signal this container once. If the daemon sent the signal through the engine, Docker would
    // treat it as a manual stop and not restart the container after the reboot.
    start(&engine, "web", &["--restart=unless-stopped", "--label=coffer.on-rotation=SIGHUP"]);
    wait_for_holders(&node, "web pw@1 signal\n");
    assert_eq!(rotate(&node, "two").code, Some(0));
    wait_until("the container has handled the signal", || reads(&engine, "web") == "one two");
    start(&engine, "stopped", &["--restart=unless-stopped"]);
    start(&engine, "once", &[]);
    docker(&engine, &["stop", "stopped"]).assert_ok();

    engine.shut_down();
    daemon.stop_with(Signal::TERM);
    remove_run_dir(&node);
    let early_daemon = is_daemon_first.then(|| node.start());
    engine.boot(&link_driver(&node));
    assert_eq!(state(&engine, "web", "Status"), "exited");
    let error = state(&engine, "web", "Error");
    assert_eq!(error.contains("the node is locked"), is_daemon_first, "{error}");

    let daemon = early_daemon.unwrap_or_else(|| node.start());
    node.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok();
    wait_until("the container is started", || reads(&engine, "web") == "one two two");
    let others = ["stopped", "once"].map(|name| state(&engine, name, "Status"));
    assert_eq!(others, ["exited", "exited"]);
    remove(&engine, &["web", "stopped", "once"]);
    daemon.stop();
}

/// Removes what a reboot removes: the run directory and the mounts in it.
pub(crate) fn remove_run_dir(node: &Node) {
    let mut unmount = Command::new("umount");
    Run::execute(unmount.args(["--recursive", "--lazy"]).arg(node.run_dir().join("volumes")), b"");
    fs::remove_dir_all(node.run_dir()).unwrap();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_restarts_when_a_lost_version_number_is_reused() {
    let engine = Engine::for_test();
    let [manager] = &cluster::nodes::<1>();
    let worker = node_for_engine(&engine).with_address();
    let daemon = manager.start_cluster();
    let _worker_daemon = worker.start();
    cluster::add_worker(&worker, manager);
    manager.create_secret("pw", b"one");
    manager
        .coffer(&words("volume create shop --secret pw --constraint node.role==worker"))
        .assert_ok();
    start(&engine, "app", &[RESTART]);
    wait_for_holders(manager, "app pw@1 restart\n");
    daemon.stop();
    let copy = manager.copy_disk();
    let daemon = manager.start();
    rotate(manager, "lost").assert_success();
    wait_until("the container has restarted", || reads(&engine, "app") == "one lost");
    daemon.stop();
    manager.restore_disk(&copy);
    let _daemon = manager.start();
    wait_for_holders(manager, "app pw@lost restart\n");

    rotate(manager, "two").assert_success();
    assert_eq!(reads(&engine, "app"), "one lost two");
    remove(&engine, &["app"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn thiefs_container_is_cut_off_with_a_manager_down() {
    let engine = Engine::for_test();
    let nodes = serving_nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let worker = node_for_engine(&engine).with_address();
    let _worker_daemon = worker.start();
    cluster::add_worker(&worker, &nodes[0]);
    nodes[0].create_secret("pw", b"one");
    let token = create_token_with_role(&nodes[0], "ci", "deployer", "*");
    let thief = Person::without_key("ci").with_token(&nodes[1], &token);
    thief.coffer("volume create shop --secret pw --constraint node.role==worker").assert_success();
    start(&engine, "loot", &[]);
    wait_for_holders(&nodes[0], "loot pw@1 nothing\n");

    daemons.remove(0).kill();
    let survivors = [&nodes[1], &nodes[2]];
    let follower = survivors[1 - cluster::leader(&survivors)];
    cluster::wait_for_write(follower);
    let token_id = as_root(follower, "access token ls -q");
    let leftovers = as_root(follower, &format!("access token rm {token_id}"));
    assert!(leftovers.contains("coffer volume rm shop"), "{leftovers}");
    assert_eq!(thief.coffer("volume ls").code, Some(4), "the login has ended");
    assert_refused(follower.coffer(&words("volume rm shop")), "coffer volume rm --force shop");
    follower.coffer(&words("volume rm --force shop")).assert_success();
    follower.coffer_with_input(&words("secret rotate pw -"), b"two").assert_success();
    wait_until("the container has lost the file", || {
        let read = docker(&engine, &words("exec loot cat /run/secrets/pw"));
        assert_ne!(read.stdout, "two");
        read.stderr.contains("No such file")
    });
    remove(&engine, &["loot"]);
}
