//! Tests promotions and demotions. They must finish despite faults and concurrent changes, and
//! their commands must succeed only after the Raft membership has changed.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use coffer_tests::cluster::{
    add_worker, form, has_session, id, join, leader, listed_status, nodes, token, voters,
    wait_for_write,
};
use coffer_tests::node::{clean_command, unique_address};
use coffer_tests::proxy::{Proxies, Rule};
use coffer_tests::{Daemon, Node, needs, wait_until};
use rustix::process::Signal;

/// A network delay that slows a membership change enough to inject a fault between its two steps.
const DELAY_MS: u64 = 40;

/// Returns the role in a node's record, according to one manager's possibly stale state.
fn recorded_role(manager: &Node, id: &str) -> String {
    let run = manager.coffer(&["node", "inspect", "--stale", "--format", "{{.Spec.Role}}", id]);
    run.stdout.trim().to_owned()
}

/// Starts a command, and interrupts it once it has changed the role in the node's record.
fn request_role(manager: &Node, command: &str, id: &str, role: &str) {
    let mut command = manager.coffer_command(&["node", command, id]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the record has the new role", || {
        let has_exited = child.try_wait().unwrap().is_some();
        let is_changed = recorded_role(manager, id) == role;
        let mut error = || std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
        assert!(is_changed || !has_exited, "the command failed: {}", error());
        is_changed
    });
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Two managers that reach each other through proxies.
struct Pair<'a> {
    nodes: &'a [Node; 2],
    daemons: Vec<Daemon<'a>>,
    proxies: Proxies,
}

impl<'a> Pair<'a> {
    fn nodes() -> [Node; 2] {
        needs::root();
        nodes::<2>().map(|node| node.behind_proxy(&unique_address()))
    }

    fn form(nodes: &'a [Node; 2]) -> Self {
        let route = |node: &Node| {
            (node.advertised().unwrap().to_owned(), node.address().unwrap().to_owned())
        };
        let proxies = Proxies::start(&nodes.each_ref().map(route));
        let mut pair = Self { nodes, daemons: Vec::new(), proxies };
        pair.restart();
        nodes[0].coffer(&["cluster", "init"]).assert_ok();
        join(&nodes[1], &nodes[0], &token(&nodes[0], "manager")).assert_success();
        wait_until("both managers are voters", || nodes.iter().all(|node| voters(node) == 2));
        wait_until("both are ready", || {
            nodes.iter().all(|node| listed_status(&nodes[0], &id(node)).starts_with("Ready"))
        });
        pair
    }

    fn restart(&mut self) {
        self.daemons.iter().for_each(|daemon| daemon.signal(Signal::KILL));
        self.daemons.drain(..).for_each(Daemon::kill);
        for (index, node) in self.nodes.iter().enumerate() {
            let starting = Daemon::spawn(node, node.cofferd());
            self.proxies.set_pid(index, Some(starting.pid()));
            self.daemons.push(starting.wait_until_ready());
        }
    }

    /// Demotes one manager through the other, and stops all traffic as soon as the leader has
    /// changed the record. At that point, Raft still needs two round trips to finish the change.
    /// Returns the remaining manager.
    fn begin_demotion(&self, is_leader_demoted: bool) -> &'a Node {
        let leader_index = leader(&self.nodes.each_ref());
        let demoted = if is_leader_demoted { leader_index } else { 1 - leader_index };
        let remaining = &self.nodes[1 - demoted];
        let id = id(&self.nodes[demoted]);

        // Watch the event stream, because polling with a command would be too slow.
        let path = remaining.scratch().path("events");
        let mut events = self.nodes[leader_index].coffer_command(&["events", "--since", "1h"]);
        let events = events.stdout(File::create(&path).unwrap()).spawn().unwrap();
        let output = || fs::read_to_string(&path).unwrap();
        wait_until("events are printed", || !output().is_empty());

        self.change_rules(|rule| rule.delay_ms = DELAY_MS);
        let mut demote = remaining.coffer_command(&["node", "demote", &id]);
        let demote = demote.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let is_request = |line: &str| line.contains("node update") && line.contains("by=root");
        wait_until("the record changes", || output().lines().any(is_request));

        self.change_rules(|rule| rule.is_held = true);
        for mut child in [events, demote] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        remaining
    }

    fn change_rules(&self, change: impl Fn(&mut Rule)) {
        self.proxies.change(|rules| rules.iter_mut().flatten().for_each(change));
    }
}

fn restart_during_a_demotion(is_leader_demoted: bool) {
    let nodes = Pair::nodes();
    let mut pair = Pair::form(&nodes);
    let remaining = pair.begin_demotion(is_leader_demoted);
    pair.restart();
    pair.proxies.heal();
    wait_until("one voter remains", || voters(remaining) == 1);
    wait_for_write(remaining);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn demoting_the_follower_survives_a_restart_of_both() {
    restart_during_a_demotion(false);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn demoting_the_leader_survives_a_restart_of_both() {
    restart_during_a_demotion(true);
}

#[test]
fn sole_manager_can_be_wiped_right_after_its_replacement() {
    let [old, new] = nodes::<2>();
    let old_daemon = old.start_cluster();
    let _new_daemon = new.start();
    let old_id = id(&old);
    let new_id = add_worker(&new, &old);
    old.create_secret("kept", b"value");
    old.coffer(&["node", "promote", &new_id]).assert_success();
    old.coffer(&["node", "demote", &old_id]).assert_success();
    old_daemon.kill();
    wait_for_write(&new);
    assert_eq!(new.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok_trimmed(), "kept");
}

#[test]
fn promoted_dead_worker_does_not_become_a_voter() {
    let [manager, worker] = nodes::<2>();
    let _manager = manager.start_cluster();
    let daemon = worker.start();
    let worker_id = add_worker(&worker, &manager);
    daemon.kill();
    request_role(&manager, "promote", &worker_id, "manager");
    let listing = listed_status(&manager, &worker_id);
    assert!(!listing.contains("Reachable"), "{listing}");
    let refused = manager.coffer(&["node", "demote", &id(&manager)]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    wait_for_write(&manager);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn demotion_right_after_a_manager_dies_is_refused() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let leader_index = leader(&nodes.each_ref());
    let dead = (leader_index + 1) % 3;
    let alive = (leader_index + 2) % 3;
    let ids = nodes.each_ref().map(id);
    wait_until("all nodes are ready", || {
        ids.iter().all(|id| listed_status(&nodes[leader_index], id).starts_with("Ready"))
    });
    daemons.remove(dead).kill();
    let refused = nodes[leader_index].coffer(&["node", "demote", &ids[alive]]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("quorum"), "{refused:?}");
    assert_eq!(recorded_role(&nodes[leader_index], &ids[alive]), "manager");
    wait_for_write(&nodes[leader_index]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_that_learns_of_its_demotion_while_starting_becomes_a_worker() {
    needs::programs(&["strace"]);
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let demoted = &nodes[2];
    let demoted_id = id(demoted);
    daemons.remove(2).stop();
    nodes[0].coffer(&["node", "demote", &demoted_id]).assert_ok();

    // Slow only the main thread, so that the first probes finish before the start does.
    let cofferd = demoted.cofferd();
    let mut slowed = clean_command(Path::new("strace"));
    slowed.args(["-D", "-o/dev/null", "-einject=futex,write:delay_exit=100ms:when=1..100"]);
    slowed.arg(cofferd.get_program()).args(cofferd.get_args());
    let _daemon = Daemon::start(demoted, slowed);
    wait_until("the manager is a worker", || has_session(demoted));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_promotion_waits_for_a_voter_that_is_down() {
    let nodes = nodes::<4>();
    let mut daemons = form(&nodes[..3]);
    let _worker = nodes[3].start();
    let manager = &nodes[0];
    let down_id = id(&nodes[2]);
    let worker = add_worker(&nodes[3], manager);
    daemons.remove(2).kill();
    wait_for_write(manager);
    let failed = manager.coffer(&["node", "promote", &worker]);
    assert_eq!(failed.code, Some(1), "{failed:?}");
    let name = manager
        .coffer(&["node", "inspect", "-f", "{{.Description.Hostname}}", &down_id])
        .assert_ok_trimmed();
    assert!(failed.stderr.contains(&format!("waiting for {name},")), "{failed:?}");
    assert_eq!(voters(manager), 3);
    let _restarted = nodes[2].start();
    wait_until("the promotion finishes", || voters(manager) == 4);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn demoting_the_missing_voter_lets_a_promotion_finish() {
    let nodes = nodes::<4>();
    let mut daemons = form(&nodes[..3]);
    let _worker = nodes[3].start();
    let manager = &nodes[0];
    let down_id = id(&nodes[2]);
    let worker = add_worker(&nodes[3], manager);
    daemons.remove(2).kill();
    wait_for_write(manager);
    request_role(manager, "promote", &worker, "manager");
    manager.coffer(&["node", "demote", &down_id]).assert_success();
    wait_until("the promotion finishes", || listed_status(manager, &worker) == "Ready Reachable");
    assert_eq!(voters(manager), 3);
    wait_for_write(&nodes[3]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn consecutive_role_changes_and_a_root_rotation_all_finish() {
    let nodes = nodes::<3>();
    let _managers = form(&nodes[..2]);
    let _worker = nodes[2].start();
    let manager = &nodes[0];
    let node = &nodes[2];
    let node_id = add_worker(node, manager);
    for (command, count) in [("promote", 3), ("demote", 2), ("promote", 3), ("demote", 2)] {
        manager.coffer(&["node", command, &node_id]).assert_success();
        assert_eq!(voters(manager), count, "after {command}");
    }
    manager.coffer(&["cluster", "ca", "--rotate"]).assert_success();
    wait_until("the node is a worker", || {
        has_session(node) && listed_status(manager, &node_id) == "Ready"
    });
}

#[test]
fn a_worker_with_a_new_address_can_be_promoted() {
    let [manager, worker] = nodes::<2>();
    let _manager = manager.start_cluster();
    let daemon = worker.start();
    let worker_id = add_worker(&worker, &manager);
    daemon.stop();
    let _daemon = Daemon::start(&worker, worker.cofferd_moved_to(&unique_address()));
    manager.coffer(&["node", "promote", &worker_id]).assert_success();
    wait_until("both managers are voters", || voters(&worker) == 2);
    wait_for_write(&worker);
}

#[test]
fn offline_worker_recognizes_a_demoted_and_repromoted_manager() {
    let [first, second, worker] = nodes::<3>();
    let _managers = [first.start_cluster(), second.start()];
    let daemon = worker.start();
    add_worker(&worker, &first);
    daemon.stop();
    join(&second, &first, &token(&first, "manager")).assert_ok();
    for change in ["demote", "promote"] {
        second.coffer(&["node", change, &id(&first)]).assert_ok();
    }
    let _worker = worker.start();
    wait_until("the worker has a session", || has_session(&worker));
}
