//! Tests a manager that joins over a link so slow that copying the data outlasts the timeouts.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{fs, thread};

use coffer_tests::cluster::add_worker;
use coffer_tests::cluster::{join, nodes, token};
use coffer_tests::node::unique_address;
use coffer_tests::proxy::Proxies;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Node, Wire, needs, wait_until};
use serde_json::json;

use super::learner::create;

/// The link carries one secret per second.
const SECRET_BYTES: usize = 500_000;
const KIB_PER_SEC: u64 = 488;
/// A little longer than the 20 s that a join waits without progress.
const PAST_JOIN_TIMEOUT: Duration = Duration::from_secs(25);
/// A little longer than the minute that the client waits for a role change that copies no data.
const PAST_CLIENT_TIMEOUT: Duration = Duration::from_secs(65);
/// How long a snapshot transfer may stall.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(2);
/// The number of secrets in a log that is too short to be purged.
const SECRETS: usize = 60;

const JOINED: &str = "This node joined a cluster as a manager.";
const CANCELED: &str = "the join was canceled, because this node left the cluster or was demoted";

/// How a new manager receives the cluster's data.
#[derive(Clone, Copy, PartialEq)]
enum Transfer {
    Log,
    Snapshot,
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn join_keeps_waiting_while_log_entries_arrive() {
    let heal = |proxies: &Proxies, _: &Node| proxies.heal();
    let run = slow_join(Transfer::Log, SECRETS, join, heal);
    assert_eq!(run.assert_ok_trimmed(), JOINED);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn promotion_keeps_waiting_while_a_snapshot_arrives() {
    let promote = |node: &Node, manager: &Node, _: &str| {
        manager.coffer(&["node", "promote", &add_worker(node, manager)])
    };
    let outlast_client = |proxies: &Proxies, node: &Node| {
        let rest = PAST_CLIENT_TIMEOUT.saturating_sub(PAST_JOIN_TIMEOUT);
        assert_holds_for("the transfer continues", rest, || incoming_snapshot(node).is_some());
        proxies.heal();
    };
    slow_join(Transfer::Snapshot, 2 * SECRETS, promote, outlast_client).assert_success();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn slow_snapshot_is_not_restarted() {
    let watch = |proxies: &Proxies, node: &Node| {
        let snapshot = incoming_snapshot(node);
        assert_holds_for("the same transfer continues", SNAPSHOT_TIMEOUT, || {
            incoming_snapshot(node) == snapshot
        });
        proxies.heal();
    };
    let run = slow_join(Transfer::Snapshot, 160, join, watch);
    assert_eq!(run.assert_ok_trimmed(), JOINED);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn join_times_out_once_data_stops_arriving() {
    let cut = |proxies: &Proxies, _: &Node| proxies.change(|rules| rules[0][1].is_held = true);
    let run = slow_join(Transfer::Log, SECRETS, join, cut);
    assert!(run.stderr.starts_with("Timeout was reached before node joined."), "{run:?}");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn leaving_cancels_a_slow_join() {
    let run = slow_join(Transfer::Snapshot, SECRETS, join, leave);
    run.assert_refused(CANCELED);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn canceled_docker_join_tries_no_other_address() {
    let response = slow_join(Transfer::Log, SECRETS, docker_join, leave);
    assert!(response.contains(CANCELED), "{response}");
}

/// Runs `join` for a second manager over a slow link, and calls `after_timeout` once it has
/// outlasted the usual timeout. Returns the result of `join`.
fn slow_join<T: Send>(
    transfer: Transfer,
    secrets: usize,
    join: fn(&Node, &Node, &str) -> T,
    after_timeout: impl FnOnce(&Proxies, &Node),
) -> T {
    // The proxies identify each manager by inspecting its file descriptors.
    needs::root();

    let nodes = nodes::<2>().map(|node| node.behind_proxy(&unique_address()));
    let route = |node: &Node| (node.advertised().unwrap().into(), node.address().unwrap().into());
    let proxies = Proxies::start(&nodes.each_ref().map(route));
    let daemons = nodes.each_ref().map(Node::start);
    for (index, daemon) in daemons.iter().enumerate() {
        proxies.set_pid(index, Some(daemon.pid()));
    }

    let [first, second] = &nodes;
    init_with_secrets(first, transfer, secrets);
    proxies.change(|rules| rules[0][1].kib_per_sec = KIB_PER_SEC);
    let token = token(first, "manager");

    thread::scope(|scope| {
        let join_thread = scope.spawn(|| join(second, first, &token));
        assert_holds_for("the join is waiting", PAST_JOIN_TIMEOUT, || !join_thread.is_finished());
        assert_eq!(incoming_snapshot(second).is_some(), transfer == Transfer::Snapshot);
        after_timeout(&proxies, second);
        wait_until("the join returns", || join_thread.is_finished());
        join_thread.join().unwrap()
    })
}

fn init_with_secrets(node: &Node, transfer: Transfer, secrets: usize) {
    node.coffer(&["cluster", "init"]).assert_ok();
    let wire = Wire::of(node);
    for number in 0..secrets {
        create(&wire, &format!("large-{number}"), &vec![b'v'; SECRET_BYTES]);
    }
    if transfer == Transfer::Snapshot {
        // Enabling autolock replaces the whole log with a snapshot.
        node.coffer(&["cluster", "update", "--autolock=true"]).assert_success();
    }
}

/// Returns the name of the temporary file that is receiving a snapshot, which is new for each
/// attempt.
fn incoming_snapshot(node: &Node) -> Option<OsString> {
    let files = fs::read_dir(node.state_dir().join("cluster/snapshots")).unwrap().flatten();
    files.map(|file| file.file_name()).find(|name| name.to_string_lossy().starts_with("incoming"))
}

fn leave(_: &Proxies, node: &Node) {
    // The command would print a warning if the leader had not confirmed the removal.
    node.coffer(&["cluster", "leave", "--force"]).assert_ok();
}

/// Joins through Docker's API with two addresses, and returns the HTTP response.
fn docker_join(node: &Node, manager: &Node, token: &str) -> String {
    let addresses = [manager.address(); 2];
    let body = json!({ "RemoteAddrs": addresses, "JoinToken": token }).to_string();
    let head = "POST /swarm/join HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json";
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    write!(connection, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}
