//! Tests that the workers and containers that survive the loss of all managers also survive the
//! restore.

use std::fs;

use coffer_tests::engine::Engine;
use coffer_tests::{Daemon, Node, cluster, needs, wait_until};
use rustix::mount::{UnmountFlags, unmount};

use super::compose::{link_driver, node_for_engine};
use super::notifications::docker;
use super::{assert_refused, create_shop, load, reads, run, start_reader, try_run, warning, write};
use crate::backup::{IDENTITY, RECIPIENT};

const DORMANT: &str = "these workers have not returned since the restore";
const NEWER: &str = "these files are newer than the cluster's";

/// Extracts the arguments of the join command that a command printed.
pub(crate) fn join_command(output: &str) -> String {
    let line = output.lines().find(|line| line.contains("coffer cluster join --")).unwrap();
    line.trim().trim_start_matches("coffer ").to_owned()
}

/// Saves a backup, and returns the arguments of the command that restores it.
pub(crate) fn save(node: &Node) -> String {
    let path = node.scratch().path("backup.age");
    let key = node.scratch().file("key.txt", IDENTITY.as_bytes());
    run(node, &format!("backup save -r {RECIPIENT} {}", path.display()));
    format!("backup restore -i {} {}", key.display(), path.display())
}

pub(crate) fn rejoin(worker: &Node, command: &str) -> coffer_tests::Run {
    wait_until("the worker has lost its managers", || !cluster::has_session(worker));
    try_run(worker, command, "")
}

fn read_file(engine: &Engine, file: &str) -> String {
    docker(engine, &["exec", "shop", "cat", &format!("/run/secrets/{file}")]).stdout
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_on_a_worker_survives_a_restore() {
    let mut engine = Engine::for_test();
    let [managers @ .., restored] = &cluster::nodes::<4>();
    let manager = &managers[0];
    let worker = &node_for_engine(&engine).with_address();
    let daemons = cluster::form(managers);
    let daemon = worker.start();
    let id = cluster::add_worker(worker, manager);
    run(manager, &format!("node update --label-add app=shop {id}"));
    manager.create_secret("other", b"old");
    create_shop(manager, "--secret other --constraint node.labels.app==shop");
    run(manager, &format!("volume create unused --secret pw --node {id}"));
    start_reader(&engine, "unused", "--restart=no");
    let restore = save(manager);
    for value in ["two", "three"] {
        write(manager, "secret rotate pw -", value);
    }
    manager.create_secret("added", b"added");
    run(manager, "volume update shop --secret-add added");
    run(manager, &format!("volume create late --secret pw --node {id}"));
    start_reader(&engine, "shop", "--restart=always --label=coffer.on-rotation=restart");
    start_reader(&engine, "late", "--restart=no");
    wait_until("all are reported", || run(manager, "volume ps").lines().count() == 4);
    drop(daemons);
    daemon.stop();
    let daemon = worker.start();

    let _restored_daemon = restored.start();
    let output = run(restored, &restore);
    assert!(output.contains(&id) && output.contains("coffer backup confirm"), "{output}");
    run(restored, "cluster ca --rotate");
    run(restored, "volume rm unused");
    rejoin(worker, &join_command(&run(restored, "backup confirm --yes"))).assert_success();
    assert_eq!(cluster::id(worker), id);
    let lists = |files: &[&str]| {
        warning(restored, NEWER).is_some_and(|text| {
            text.matches('/').count() == files.len() && files.iter().all(|file| text.contains(file))
        })
    };
    wait_until("the newer files are listed", || lists(&["shop/pw", "shop/added", "late/*"]));
    assert_eq!(warning(restored, DORMANT), None);

    // Neither a label nor another secret's rotation rolls the password back.
    run(restored, "secret update --label-add a=b pw");
    assert_eq!(reads(&engine, "shop"), "started three");
    write(restored, "secret rotate --wait other -", "new");
    assert_eq!(
        ["app", "other", "added"].map(|file| read_file(&engine, file)),
        ["pw=three", "new", "added"]
    );
    assert_eq!(reads(&engine, "shop"), "started three started three");
    write(restored, "secret rotate --wait pw -", "four");
    wait_until("the password is no longer listed", || lists(&["shop/added", "late/*"]));
    assert_eq!(reads(&engine, "late"), "started three");

    // A new volume takes over the lost one's files.
    run(restored, &format!("volume create late --secret other --node {id}"));
    wait_until("the lost file is listed", || lists(&["shop/added", "late/pw"]));
    assert_eq!(reads(&engine, "late"), "started three");
    assert!(reads(&engine, "unused").ends_with("failed"));

    docker(&engine, &["rm", "-f", "late", "unused"]).assert_ok();
    let before = reads(&engine, "shop");
    assert!(before.ends_with("started four") && !before.contains("failed"), "{before}");
    engine.shut_down();
    daemon.stop();
    unmount(worker.run_dir().join("volumes"), UnmountFlags::DETACH).unwrap();
    fs::remove_file(worker.run_dir().join("consumers.json")).unwrap();
    let _daemon = worker.start();
    engine.boot(&link_driver(worker));
    wait_until("the container is back after a reboot", || {
        reads(&engine, "shop") == format!("{before} started four")
    });
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn restore_can_serve_volumes_and_a_mount_says_how_to_place_one() {
    let original = &Node::for_test();
    let _original_daemon = original.start_cluster();
    create_shop(original, "--constraint node.labels.none==none");
    let restore = save(original);

    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let mut command = node.cofferd();
    command.env_remove("COFFERD_VOLUMES");
    let _daemon = Daemon::start(node, command);
    run(node, &format!("{restore} --volumes"));
    run(node, "volume create here --secret pw");

    let mount = |volume: &str| {
        let mount = format!("--mount=volume-driver=coffer,src={volume},dst=/in");
        docker(engine, &["run", "--rm", "--network=none", &mount, "box:1", "cat", "/in/pw"])
    };
    assert_eq!(mount("here").assert_ok(), "one");
    let advice = format!("`coffer volume update --node-add {} shop`", coffer_os::hostname());
    assert!(mount("shop").stderr.contains(&advice));
    docker(engine, &["volume", "rm", "here"]).assert_ok();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn only_node_is_restored_under_its_container() {
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let daemon = node.start_cluster();
    create_shop(node, "");
    start_reader(engine, "shop", "--restart=no");
    wait_until("the container is reported", || run(node, "volume ps").lines().count() == 2);
    let restore = save(node);
    write(node, "secret rotate --wait pw -", "two");
    daemon.stop();
    assert!(run(node, &restore.replace("restore", "verify")).contains("2 values decrypted"));
    fs::remove_dir_all(node.state_dir()).unwrap();

    let mut command = node.cofferd();
    command.env_remove("COFFERD_VOLUMES");
    let _daemon = Daemon::start(node, command);
    run(node, &restore);
    wait_until("the newer file is listed", || {
        warning(node, NEWER).is_some_and(|text| text.contains("shop/pw"))
    });
    wait_until("the volume shows it too", || {
        run(node, "volume inspect --pretty shop").contains("values that the cluster has lost")
    });
    docker(engine, &["restart", "shop"]).assert_ok();
    wait_until("the container is back", || reads(engine, "shop") == "started one two started two");
    assert_refused(&try_run(node, "backup accept", ""), "--yes");
    run(node, "backup accept --yes");
    wait_until("the backup's version arrives", || read_file(engine, "app") == "pw=one");
    wait_until("the warning ends", || warning(node, NEWER).is_none());
}

#[test]
#[ignore = "slow: run .ci/run"]
fn record_is_claimed_once_and_only_after_confirmation() {
    const TWICE: &str = "a second machine has the key of these restored nodes";
    let [manager, restored, worker, removed, late] = &cluster::nodes();
    let old_daemon = manager.start_cluster();
    let daemon = worker.start();
    let _daemons = [removed.start(), late.start()];
    let id = cluster::add_worker(worker, manager);
    let removed_id = cluster::add_worker(removed, manager);
    create_shop(manager, "--node self");
    let restore = format!("{} --replace {}", save(manager), cluster::id(manager));
    cluster::add_worker(late, manager);
    // The backup does not list the worker's present key.
    run(manager, &format!("node renew {id}"));
    old_daemon.stop();
    daemon.stop();
    let copy = worker.copy_disk();
    let daemon = worker.start();

    let restored_daemon = restored.start();
    run(restored, &restore);
    wait_until("the volume has moved", || {
        run(restored, "volume ls --format {{.State}}") == "ready\n"
    });
    assert!(warning(restored, DORMANT).is_some());
    assert_eq!(run(restored, "node ls -q").lines().count(), 1);
    let join = join_command(&run(restored, "cluster join-token worker"));
    assert_refused(&rejoin(worker, &join), "coffer backup confirm");
    run(restored, &format!("node rm {removed_id}"));
    let advice = run(restored, "backup confirm --yes");
    assert!(advice.contains("coffer node reenroll NODE"), "{advice}");
    restored_daemon.stop();
    let _restored_daemon = restored.start();
    assert_refused(&rejoin(removed, &join), "was removed");
    assert_refused(
        &rejoin(worker, &join_command(&run(restored, "cluster join-token manager"))),
        "worker token",
    );
    rejoin(late, &join).assert_success();
    rejoin(worker, &join).assert_success();
    assert_eq!(cluster::id(worker), id);

    daemon.stop();
    worker.restore_disk(&copy);
    let _daemon = worker.start();
    assert_refused(&rejoin(worker, &join), "already been claimed");
    assert!(warning(restored, TWICE).is_some());
    rejoin(worker, &join_command(&run(restored, &format!("node reenroll {id}")))).assert_success();
    assert_eq!((cluster::id(worker), warning(restored, TWICE)), (id, None));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn file_that_was_removed_after_the_restore_is_not_kept() {
    needs::root();
    let [manager, restored, worker] = &cluster::nodes();
    let old_daemon = manager.start_cluster();
    let _daemon = worker.start();
    cluster::add_worker(worker, manager);
    create_shop(manager, "--all-nodes");
    let restore = save(manager);
    write(manager, "secret rotate --wait pw -", "two");
    assert_eq!(load(worker, "app").unwrap(), "pw=two");
    old_daemon.stop();

    let _restored_daemon = restored.start();
    run(restored, &restore);
    run(restored, "volume update shop --config-rm app");
    rejoin(worker, &join_command(&run(restored, "backup confirm --yes"))).assert_success();
    wait_until("the file is removed", || load(worker, "app").is_none());
    assert_eq!(load(worker, "pw").unwrap(), "two");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_that_missed_its_demotion_cannot_return() {
    let [managers @ .., restored] = &cluster::nodes::<4>();
    let mut daemons = cluster::form(managers);
    let id = cluster::id(&managers[2]);
    daemons.pop();
    cluster::wait_for_write(&managers[0]);
    run(&managers[0], &format!("node demote {id}"));
    let restore = save(&managers[0]);
    drop(daemons);
    let _daemon = restored.start();
    run(restored, &restore);
    assert_eq!(run(restored, "backup confirm --yes"), "No worker is waiting to return.\n");
}
