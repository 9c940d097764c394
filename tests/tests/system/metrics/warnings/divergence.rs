//! Tests managers whose data differs from the others', or that cannot receive it.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{
    add_worker, has_session, id, join, leader, listed_status, nodes, status, token, voters,
    wait_for_write,
};
use coffer_tests::supervisor::wait_for_daemon;
use coffer_tests::wait::{assert_holds_for, wait_for, wait_until};
use coffer_tests::warnings::Warning;
use coffer_tests::{Daemon, Node};
use rustix::process::Signal;

use super::{WatchedNode, form_cluster, wait_for_warning, wait_until_cleared};
use crate::access::people::words;
use crate::backup::{IDENTITY, RECIPIENT};
use crate::cluster::offline::write_past;

const DNS_PORT: &str = "8600";

fn has_secret(node: &Node, name: &str) -> bool {
    node.coffer(&["secret", "inspect", name]).code == Some(0)
}

/// Creates a secret and reads it back. A follower relays the leader's reply to a write, and may
/// learn only later that its own copy is committed.
fn commit_secret(node: &Node, name: &str) {
    node.create_secret(name, b"value");
    assert!(has_secret(node, name));
}

/// Copies a secret that only `source` has to the cluster of `working`, through a backup.
fn recover_secret(source: &Node, working: &Node, name: &str) {
    let backup = source.scratch().path("backup").display().to_string();
    let key = source.scratch().file("key", IDENTITY.as_bytes()).display().to_string();
    source.coffer(&["backup", "save", "--stale", "-r", RECIPIENT, &backup]).assert_success();
    assert!(!has_secret(working, name));
    working.coffer(&["backup", "restore", "-i", &key, "--only", name, &backup]).assert_success();
}

/// Returns whether a node responds to a DNS query. Over TCP, it refuses by closing the connection.
fn answers_dns(node: &Node) -> bool {
    // The length, the header, and a question about the SOA record of `consul`.
    const QUERY: &[u8] = b"\0\x18id\0\0\0\x01\0\0\0\0\0\0\x06consul\0\0\x06\0\x01";
    let (host, _) = node.address().unwrap().rsplit_once(':').unwrap();
    let Ok(mut stream) = TcpStream::connect(format!("{host}:{DNS_PORT}")) else { return false };
    stream.write_all(QUERY).is_ok() && stream.read_exact(&mut [0; 2]).is_ok()
}

/// Starts two stopped managers several times, so that their term is higher than the third
/// manager's.
fn elect_several_times(managers: [&WatchedNode<'_>; 2]) {
    for round in 0..4 {
        if round > 0 {
            managers.iter().for_each(|manager| manager.kill());
        }
        managers.iter().for_each(|manager| manager.restart(&[]));
        wait_for_write(managers[0].node);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_stops_when_a_restored_disk_loses_its_writes() {
    const STOPPED: &str = "has stopped serving";
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [witness, restored, absent] = [&managers[0], &managers[1], &managers[2]];
    let witness_id = id(witness.node);
    let constraint = format!("node.id=={witness_id}");
    let service_args =
        ["service", "create", "--name", "app", "--constraint", &constraint, "--", "sleep", "1000"];
    witness.node.coffer(&service_args).assert_success();
    witness.node.coffer(&["cert", "roots"]).assert_success();
    witness.node.coffer(&["cluster", "update", "--dns-addr", DNS_PORT]).assert_success();
    wait_until("the witness answers DNS queries", || answers_dns(witness.node));
    nodes.iter().for_each(wait_for_write);
    restored.kill();
    let copy = restored.node.copy_disk();
    absent.kill();
    restored.restart(&[]);
    wait_for_write(witness.node);
    commit_secret(witness.node, "lost");
    // The witness is paused, so that its task keeps running.
    witness.signal(Signal::STOP);
    restored.kill();
    restored.node.restore_disk(&copy);
    elect_several_times([restored, absent]);
    let processes = witness.daemon.borrow().as_ref().unwrap().process_tree();
    witness.signal(Signal::CONT);

    wait_for_warning(STOPPED, &[witness, restored, absent]);
    assert_eq!(witness.daemon.borrow().as_ref().unwrap().process_tree(), processes);
    assert!(!answers_dns(witness.node));
    for should_restart in [false, true] {
        if should_restart {
            witness.kill();
            witness.restart(&[]);
        }
        for args in [
            &["secret", "ls"][..],
            &["secret", "ls", "--stale"],
            &["cluster", "rotate-keys"],
            &["cert", "roots", "--crl"],
        ] {
            witness.node.coffer(args).assert_refused("this manager has stopped serving because its data conflicts with the leader's: use another manager, and run coffer status here");
        }
    }
    // The witness neither votes nor acknowledges, so the third manager alone has no majority.
    restored.kill();
    wait_until("there is no leader", || absent.reports(Warning::find("changes fail")));
    restored.restart(&[]);
    wait_for_write(absent.node);

    // Follow the warning's advice.
    recover_secret(witness.node, absent.node, "lost");
    absent.node.coffer(&["node", "demote", &witness_id]).assert_success();
    wait_until("the witness is a worker", || has_session(witness.node));
    absent.node.coffer(&["node", "promote", &witness_id]).assert_success();
    wait_until_cleared(STOPPED, &[witness, restored, absent]);
    assert!(has_secret(witness.node, "lost"));
}

/// Leaves the witness stopped, with the only copy of the secret `lost`.
fn lose_last_write([witness, restored, absent]: [&WatchedNode<'_>; 3]) {
    [witness.node, restored.node, absent.node].into_iter().for_each(wait_for_write);
    restored.kill();
    let copy = restored.node.copy_disk();
    absent.kill();
    restored.restart(&[]);
    commit_secret(witness.node, "lost");
    witness.stop();
    restored.kill();
    restored.node.restore_disk(&copy);
    elect_several_times([restored, absent]);
}

/// Checks that a manager stops and says to rejoin, and that later probes do not make it a worker.
fn assert_stays_stopped(manager: &WatchedNode<'_>) {
    let has_stopped = || manager.reports(Warning::find("has stopped serving"));
    wait_until("the manager stops, and says to rejoin", || {
        has_stopped() && manager.node.coffer(&["status"]).stdout.contains("leave --force")
    });
    assert_holds_for("it remains a stopped manager", Duration::from_secs(4), has_stopped);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restarted_manager_notices_the_loss_of_its_last_write() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [witness, restored, absent] = [&managers[0], &managers[1], &managers[2]];
    let witness_id = id(witness.node);
    lose_last_write([witness, restored, absent]);
    witness.restart(&[]);
    wait_until("the witness stops", || witness.reports(Warning::find("has stopped serving")));

    // A demotion after the warning takes effect, even if the witness is down at the time.
    witness.stop();
    absent.node.coffer(&["node", "demote", &witness_id]).assert_success();
    witness.restart(&[]);
    wait_until("the witness is a worker", || has_session(witness.node));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_demoted_before_the_conflict_keeps_its_lost_writes() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [witness, restored, absent] = [&managers[0], &managers[1], &managers[2]];
    let witness_id = id(witness.node);
    lose_last_write([witness, restored, absent]);
    absent.node.coffer(&["node", "demote", &witness_id]).assert_success();
    wait_for_write(restored.node);
    witness.restart(&[]);
    assert_stays_stopped(witness);
    save_and_rejoin(witness.node, absent.node, "lost");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn demoted_manager_keeps_lost_writes_that_precede_a_reused_term() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let leader_index = leader(&nodes.each_ref());
    let [witness, restored, absent] = [0, 1, 2].map(|step| &managers[(leader_index + step) % 3]);
    let witness_id = id(witness.node);
    absent.kill();
    wait_for_write(witness.node);
    restored.signal(Signal::STOP);
    let copy = restored.node.copy_disk();
    restored.signal(Signal::CONT);
    commit_secret(witness.node, "lost");
    // The witness hands over, and then applies the entry that begins the next term.
    witness.stop();
    witness.restart(&[]);
    wait_until("the witness has a leader", || has_secret(witness.node, "lost"));
    witness.stop();

    // The same manager leads that term again, and its first write gets the ID of that entry.
    restored.kill();
    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    absent.restart(&[]);
    wait_for_write(restored.node);
    absent.node.coffer(&["node", "demote", &witness_id]).assert_success();
    witness.restart(&[]);
    assert_stays_stopped(witness);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_with_lost_writes_cannot_win_an_election() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [witness, restored, absent] = [&managers[0], &managers[1], &managers[2]];
    nodes.iter().for_each(wait_for_write);
    managers.iter().for_each(WatchedNode::kill);
    let copy = restored.node.copy_disk();
    elect_several_times([witness, restored]);
    commit_secret(witness.node, "lost");
    witness.stop();
    restored.kill();
    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    absent.restart(&[]);
    wait_for_write(absent.node);
    absent.node.create_secret("replacement", b"value");
    restored.stop();

    // The witness's last entry has the higher term, so Raft alone would elect it.
    witness.restart(&[]);
    assert_holds_for("no manager stops", Duration::from_secs(5), || {
        !absent.reports(Warning::find("has stopped serving"))
    });
    restored.restart(&[]);
    wait_until("the witness stops", || witness.reports(Warning::find("has stopped serving")));
    wait_for_write(absent.node);
    assert!(has_secret(absent.node, "replacement") && has_secret(restored.node, "replacement"));
}

/// Saves a manager's data, recovers one secret from it, and rejoins the manager, as `status` says.
fn save_and_rejoin(manager: &Node, working: &Node, secret: &str) {
    let manager_id = id(manager);
    recover_secret(manager, working, secret);
    working.coffer(&["node", "demote", &manager_id]).assert_success();
    wait_until("the node is down", || listed_status(working, &manager_id) == "Down");
    working.coffer(&["node", "rm", &manager_id]).assert_success();
    manager.coffer(&["cluster", "leave", "--force"]).assert_success();
    join(manager, working, &token(working, "manager")).assert_ok();
    assert_eq!(voters(working), 3);
    assert!(has_secret(manager, secret));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn majority_keeps_serving_beside_a_manager_restored_to_leading_alone() {
    const OTHER_HISTORY: &str = "has a different history";
    let nodes = nodes::<3>();
    let restored = WatchedNode::start(&nodes[0], &[]);
    restored.node.coffer(&["cluster", "init"]).assert_ok();
    restored.stop();
    let copy = restored.node.copy_disk();
    restored.restart(&[]);
    let others = [&nodes[1], &nodes[2]].map(|node| WatchedNode::start(node, &[]));
    for other in &others {
        join(other.node, restored.node, &token(restored.node, "manager")).assert_ok();
    }
    wait_until("all managers are voters", || voters(restored.node) == 3);
    restored.node.create_secret("kept", b"value");
    let last_index = status(restored.node).unwrap()["AppliedIndex"].as_u64().unwrap();
    restored.kill();
    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    // The restored log passes the indexes at which the others joined, so they appear removed.
    (0..last_index).for_each(|_| wait_for_write(restored.node));
    restored.node.create_secret("stray", b"value");

    others.iter().for_each(WatchedNode::kill);
    others.iter().for_each(|other| other.restart(&[]));
    wait_for_write(others[0].node);
    wait_for_warning(OTHER_HISTORY, &[&others[0], &others[1]]);
    assert!(!others[0].reports(Warning::find("manager {name} is unreachable")));
    wait_for_write(others[1].node);

    save_and_rejoin(restored.node, others[0].node, "stray");
    wait_until_cleared(OTHER_HISTORY, &[&others[0], &others[1]]);
    assert!(has_secret(restored.node, "kept"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_stops_when_the_leaders_demotion_was_lost() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [witness, restored, demoted] = [&managers[0], &managers[1], &managers[2]];
    let demoted_id = id(demoted.node);
    nodes.iter().for_each(wait_for_write);
    restored.kill();
    let copy = restored.node.copy_disk();
    // Only the manager with the longer log can win the later election.
    wait_for_write(demoted.node);
    demoted.kill();
    restored.restart(&[]);
    wait_for_write(witness.node);
    witness.node.coffer(&["node", "demote", &demoted_id]).assert_success();
    commit_secret(witness.node, "lost");
    witness.stop();
    restored.kill();
    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    demoted.restart(&[]);
    wait_for_write(restored.node);
    assert_eq!(leader(&[restored.node, demoted.node]), 1);

    witness.restart(&[]);
    wait_for_warning("has stopped serving", &[witness, restored]);
    assert!(witness.node.coffer(&["status"]).stdout.contains("leave --force"));
    wait_for_warning("has a different history", &[demoted]);
    // A restarting manager asks the witness who was removed.
    restored.kill();
    restored.restart(&[]);
    wait_for_write(restored.node);
    save_and_rejoin(witness.node, restored.node, "lost");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_keeps_its_data_when_its_promotion_was_lost() {
    let nodes = nodes::<3>();
    let restored = form_cluster(&nodes[..2], &[]);
    let promoted = WatchedNode::start(&nodes[2], &[]);
    add_worker(promoted.node, &nodes[0]);
    restored.iter().for_each(WatchedNode::kill);
    let copies = [nodes[0].copy_disk(), nodes[1].copy_disk()];
    restored.iter().for_each(|manager| manager.restart(&[]));
    // The restored log will end before the promotion at first.
    (0..20).for_each(|_| wait_for_write(&nodes[0]));
    nodes[0].coffer(&["node", "promote", &id(promoted.node)]).assert_success();
    wait_for_write(promoted.node);
    commit_secret(promoted.node, "lost");
    let last_index = status(promoted.node).unwrap()["AppliedIndex"].as_u64().unwrap();
    promoted.stop();
    restored.iter().for_each(WatchedNode::kill);
    for (manager, copy) in restored.iter().zip(&copies) {
        manager.node.restore_disk(copy);
        manager.restart(&[]);
    }
    wait_for_write(&nodes[0]);
    promoted.restart(&[]);
    assert_stays_stopped(&promoted);

    // The restored log passes the index of the promotion, so the third manager appears demoted.
    promoted.kill();
    (0..last_index).for_each(|_| wait_for_write(&nodes[0]));
    promoted.restart(&[]);
    assert_stays_stopped(&promoted);
    save_and_rejoin(promoted.node, &nodes[0], "lost");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn forced_recovery_and_rejoining_cause_no_conflict() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [forced, ahead, other] = [&managers[0], &managers[1], &managers[2]];
    nodes.iter().for_each(wait_for_write);
    forced.kill();
    wait_for_write(ahead.node);
    ahead.node.create_secret("lost", b"value");
    ahead.stop();
    other.stop();
    forced.restart(&[]);
    forced.node.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_success();
    forced.node.create_secret("replacement", b"value");

    // The old managers have committed other entries at the same indexes.
    ahead.restart(&[]);
    wait_for_warning("the other managers continued without this one", &[ahead]);
    assert!(!ahead.reports(Warning::find("has stopped serving")));
    other.restart(&[]);
    for manager in [ahead, other] {
        manager.node.coffer(&["cluster", "leave", "--force"]).assert_success();
        join(manager.node, forced.node, &token(forced.node, "manager")).assert_ok();
    }
    for manager in &managers {
        wait_for_write(manager.node);
        assert!(has_secret(manager.node, "replacement") && !has_secret(manager.node, "lost"));
        assert!(!manager.reports(Warning::find("has stopped serving")));
    }
}

/// Starts a task on a worker. It keeps printing the secret `pw` and a checksum of its certificate.
fn start_reader(manager: &Node) {
    manager.create_secret("pw", b"old");
    let script =
        "cd /run/secrets; while :; do echo $(cat pw) $(cksum <tls/cert.pem); sleep 0.2; done";
    let create_command =
        "service create --name app --secret pw --cert tls --constraint node.role==worker -- sh -c";
    manager.coffer(&[words(create_command), vec![script]].concat()).assert_success();
}

fn last_line(manager: &Node) -> String {
    manager.coffer(&words("service logs --tail 1 app")).stdout
}

fn rotate(manager: &Node, value: &str) {
    manager.coffer_with_input(&words("secret rotate pw -"), value.as_bytes()).assert_success();
    wait_until(&format!("the task reads {value}"), || last_line(manager).contains(value));
}

fn renew(manager: &Node) {
    let before =
        wait_for("the output", || Some(last_line(manager)).filter(|line| !line.is_empty()));
    manager.coffer(&words("cert renew -d app")).assert_success();
    wait_until("the task has a new certificate", || !["", &before].contains(&&*last_line(manager)));
}

fn wait_for_lost_version(manager: &Node, value: &str) {
    wait_until("the lost version is listed", || {
        let versions = manager.coffer(&words("secret versions pw")).stdout;
        versions.contains("the cluster has lost its version")
    });
    wait_until("the task still has its value", || last_line(manager).contains(value));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn changes_reach_a_task_that_holds_lost_writes() {
    let [manager, worker] = &nodes::<2>();
    let daemon = manager.start_cluster();
    let _worker_daemon = worker.start();
    add_worker(worker, manager);
    start_reader(manager);
    daemon.stop();
    let copy = manager.copy_disk();
    let daemon = manager.start();
    // The restored log will not reach these indexes again.
    (0..50).for_each(|_| wait_for_write(manager));
    rotate(manager, "lost-2");
    rotate(manager, "lost-3");
    renew(manager);
    daemon.stop();
    manager.restore_disk(&copy);
    let _daemon = manager.start();

    wait_for_lost_version(manager, "lost-3");
    wait_until("status warns", || {
        manager.coffer(&["status"]).stdout.contains("old versions are still in use: secret pw")
    });
    rotate(manager, "new-2");
    rotate(manager, "new-3");
    renew(manager);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn task_outlasts_repeated_losses_and_restarts_of_its_daemon() {
    let [manager, worker] = &nodes::<2>();
    let mut daemon = manager.start_cluster();
    let supervisor = Daemon::start(worker, worker.supervisor());
    add_worker(worker, manager);
    start_reader(manager);
    // Each of these values is version 2.
    for value in ["first-loss", "second-loss"] {
        daemon.stop();
        let copy = manager.copy_disk();
        daemon = manager.start();
        rotate(manager, value);
        daemon.stop();
        manager.restore_disk(&copy);
        wait_for_daemon(worker).signal(Signal::KILL).unwrap();
        daemon = manager.start();
        wait_for_lost_version(manager, value);
    }
    rotate(manager, "kept");
    supervisor.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn rotation_replaces_a_version_that_a_forced_recovery_lost() {
    let nodes = nodes::<4>();
    let managers = form_cluster(&nodes[..3], &[]);
    let [forced, ahead, other] = [&managers[0], &managers[1], &managers[2]];
    let _worker_daemon = nodes[3].start();
    add_worker(&nodes[3], forced.node);
    start_reader(forced.node);
    forced.kill();
    wait_for_write(ahead.node);
    rotate(ahead.node, "lost");
    ahead.kill();
    other.kill();
    forced.restart(&[]);
    forced.node.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_success();
    wait_for_lost_version(forced.node, "lost");
    rotate(forced.node, "kept");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_with_different_data_is_reported_and_keeps_serving() {
    coffer_tests::needs::planted_bugs();
    let [first, second, faulty] = nodes::<3>();
    let bug = vec![("COFFER_PLANTED".to_owned(), "apply-differs-by-node".to_owned())];
    let nodes = [first, second, faulty.with_environment(bug)];
    let managers = form_cluster(&nodes, &[]);
    wait_for_warning(
        "the data of manager {name} differs",
        &[&managers[0], &managers[1], &managers[2]],
    );
    wait_for_write(&nodes[2]);
    managers[0].kill();
    wait_for_warning("and no majority agrees", &[&managers[1], &managers[2]]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_restored_to_an_old_key_is_told_to_rejoin() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let restored = &managers[2];
    let restored_id = id(restored.node);
    restored.kill();
    let copy = restored.node.copy_disk();
    restored.restart(&[]);
    wait_for_write(restored.node);
    nodes[0].coffer(&["cluster", "ca", "--rotate"]).assert_success();
    restored.kill();
    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    wait_for_warning("this manager has to rejoin", &[restored]);
    assert!(!restored.node.coffer(&["status"]).stdout.contains("force-new-cluster"));
    assert!(!managers[0].reports(Warning::find("this manager has to rejoin")));

    nodes[0].coffer(&["node", "demote", &restored_id]).assert_success();
    wait_until("the node is down", || listed_status(&nodes[0], &restored_id) == "Down");
    nodes[0].coffer(&["node", "rm", &restored_id]).assert_success();
    restored.node.coffer(&["cluster", "leave", "--force"]).assert_success();
    let token = token(&nodes[0], "manager");
    join(restored.node, &nodes[0], &token).assert_ok();
    assert_eq!(voters(&nodes[0]), 3);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_restored_to_before_the_leader_joined_must_rejoin() {
    let nodes = nodes::<4>();
    let managers = form_cluster(&nodes[..3], &[]);
    let [restored, follower, replaced] = [&managers[0], &managers[1], &managers[2]];
    restored.kill();
    let copy = restored.node.copy_disk();
    restored.restart(&[]);
    wait_for_write(restored.node);
    let newcomer = WatchedNode::start(&nodes[3], &[]);
    join(newcomer.node, follower.node, &token(follower.node, "manager")).assert_ok();
    follower.node.coffer(&["node", "demote", &id(replaced.node)]).assert_success();
    // Only the manager with the longer log can win the later election.
    follower.kill();
    wait_for_write(newcomer.node);
    restored.kill();
    newcomer.kill();
    newcomer.restart(&[]);
    follower.restart(&[]);
    assert_eq!(leader(&[follower.node, newcomer.node]), 1);

    restored.node.restore_disk(&copy);
    restored.restart(&[]);
    wait_for_warning("this manager has to rejoin", &[restored]);
    assert!(!restored.node.coffer(&["status"]).stdout.contains("force-new-cluster"));

    // Under a leader that it knows, the manager catches up after all.
    newcomer.stop();
    wait_for_write(restored.node);
    wait_until("the alert clears", || !restored.alerts().contains(&"CofferLeftBehind".to_owned()));
}

/// Stops a follower until it needs a snapshot. Returns the positions of the leader and of it.
fn leave_follower_behind(managers: &[WatchedNode<'_>]) -> [usize; 2] {
    let leader_index = leader(&[managers[0].node, managers[1].node, managers[2].node]);
    let lagging_index = (leader_index + 1) % 3;
    managers[lagging_index].kill();
    let running = [managers[leader_index].node, managers[(leader_index + 2) % 3].node];
    write_past(&running, status(running[0]).unwrap()["AppliedIndex"].as_u64().unwrap());
    [leader_index, lagging_index]
}

/// Waits until a manager has stopped writing snapshots. It checks twice a second whether one is due,
/// so another can follow the last write.
fn wait_for_last_snapshot(node: &Node) {
    const QUIET: Duration = Duration::from_secs(3);
    let mut last_index = None;
    let mut changed_at = Instant::now();
    wait_until("no further snapshot is due", || {
        let index = status(node).unwrap()["SnapshotIndex"].as_u64();
        if index != last_index {
            last_index = index;
            changed_at = Instant::now();
        }
        changed_at.elapsed() >= QUIET
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn leader_replaces_its_damaged_snapshot() {
    let nodes = nodes::<3>().map(|node| node.with_log_segment_size(65_536));
    let managers = form_cluster(&nodes, &[]);
    let [leader_index, lagging_index] = leave_follower_behind(&managers);
    wait_for_last_snapshot(&nodes[leader_index]);
    for file in fs::read_dir(nodes[leader_index].state_dir().join("cluster/snapshots")).unwrap() {
        let path = file.unwrap().path();
        let Ok(mut bytes) = fs::read(&path) else { continue };
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    managers[lagging_index].restart(&[]);
    wait_until("the follower has caught up", || has_secret(&nodes[lagging_index], "big-0"));
    let log = managers[leader_index].daemon.borrow().as_ref().unwrap().log();
    assert!(log.contains("cannot send this manager's snapshot; writing a new one"), "{log}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn voter_that_cannot_store_a_snapshot_is_reported() {
    const STUCK: &str = "responds, but is not catching up";
    let nodes = nodes::<3>().map(|node| node.with_log_segment_size(65_536));
    let managers = form_cluster(&nodes, &[]);
    let [leader_index, lagging_index] = leave_follower_behind(&managers);
    let others = [&managers[leader_index], &managers[(leader_index + 2) % 3]];
    others.iter().for_each(|manager| manager.signal(Signal::STOP));
    managers[lagging_index].restart(&[]);
    fs::remove_dir_all(nodes[lagging_index].state_dir().join("cluster/snapshots")).unwrap();
    others.iter().for_each(|manager| manager.signal(Signal::CONT));
    wait_for_warning(STUCK, &others);
    managers[lagging_index].kill();
    managers[lagging_index].restart(&[]);
    wait_until("the follower has caught up", || has_secret(&nodes[lagging_index], "big-0"));
    wait_until_cleared(STUCK, &others);
}
