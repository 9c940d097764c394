//! Runs several managers on this host, each with its own loopback address.

use std::time::Duration;

use coffer_core::time::Timestamp;
use prost::Message;
use rustix::process::Signal;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::messages::{KeyStatus, KeyStatusResponse};
use crate::node::Node;
use crate::proxy::Proxies;
use crate::run::Run;
use crate::scratch::random_name;
use crate::wait::{wait_for, wait_until};
use crate::wire::Wire;

/// Creates `COUNT` nodes.
pub fn nodes<const COUNT: usize>() -> [Node; COUNT] {
    std::array::from_fn(|_| Node::for_test().with_address())
}

/// Starts the nodes as one cluster in which all are voters. The first node initializes it.
#[track_caller]
pub fn form(nodes: &[Node]) -> Vec<Daemon<'_>> {
    let (first, others) = nodes.split_first().expect("a cluster needs at least one node");
    let mut daemons = vec![first.start_cluster()];
    let token = token(first, "manager");
    for node in others {
        daemons.push(node.start());
        let joined = join(node, first, &token);
        // On a busy machine, the join may time out and finish in the background.
        if !joined.stderr.contains("Timeout was reached before node joined.") {
            assert_eq!(joined.assert_ok_trimmed(), "This node joined a cluster as a manager.");
        }
    }
    wait_until("all managers are voters", || voters(first) == nodes.len());
    daemons
}

/// Like `form`, for nodes that are `behind_proxy`. Also returns the proxies, without any faults.
#[track_caller]
pub fn form_behind_proxies(nodes: &[Node]) -> (Vec<Daemon<'_>>, Proxies) {
    let routes = nodes.iter().map(|node| Some((node.advertised()?.into(), node.address()?.into())));
    let routes: Vec<(String, String)> = routes.collect::<Option<_>>().expect("each has a proxy");
    let proxies = Proxies::start(&routes);

    let daemons: Vec<_> = nodes.iter().map(Node::start).collect();
    for (index, daemon) in daemons.iter().enumerate() {
        proxies.set_pid(index, Some(daemon.pid()));
    }

    nodes[0].coffer(&["cluster", "init"]).assert_ok();
    let token = token(&nodes[0], "manager");
    for node in &nodes[1..] {
        node.coffer(&["cluster", "join", "--token", &token, &routes[0].0]).assert_success();
    }
    wait_until("all managers are voters", || voters(&nodes[0]) == nodes.len());
    (daemons, proxies)
}

/// Freezes these daemons for a while.
pub fn pause(daemons: &[&Daemon<'_>], duration: Duration) {
    for daemon in daemons {
        daemon.signal(Signal::STOP);
    }
    // This is the fault itself, and waits for nothing.
    std::thread::sleep(duration);
    for daemon in daemons {
        daemon.signal(Signal::CONT);
    }
}

/// Returns the default join token for a role.
#[track_caller]
pub fn token(node: &Node, role: &str) -> String {
    node.coffer(&["cluster", "join-token", "-q", role]).assert_ok_trimmed()
}

/// Joins `node` to the cluster through `other`.
pub fn join(node: &Node, other: &Node, token: &str) -> Run {
    let address = other.address().expect("the node should have an address");
    node.coffer(&["cluster", "join", "--token", token, address])
}

/// Joins a running node as a worker, waits until it is ready, and returns its ID.
#[track_caller]
pub fn add_worker(node: &Node, manager: &Node) -> String {
    join(node, manager, &token(manager, "worker")).assert_ok();
    let node_id = id(node);
    wait_for_listed_status(manager, &node_id, "Ready");
    node_id
}

/// Returns whether a node is a worker that has a session with the managers.
pub fn has_session(node: &Node) -> bool {
    status(node).is_some_and(|status| !text(&status, "ConnectedManager").is_empty())
}

/// Waits until a manager accepts a write.
#[track_caller]
pub fn wait_for_write(node: &Node) {
    wait_until("a write is accepted", || {
        node.coffer_with_input(&["config", "create", &random_name(), "-"], b"value").code == Some(0)
    });
}

/// Returns a node's view of the cluster status, which is available even without a quorum.
pub fn status(node: &Node) -> Option<Value> {
    let output = node.coffer(&["status", "--format", "json"]).stdout;
    serde_json::from_str(&output).ok().filter(|status: &Value| status["Error"].is_null())
}

/// Returns the cluster's time, if the manager can tell.
pub fn cluster_time(node: &Node) -> Option<Timestamp> {
    let output = node.coffer(&["cluster", "time", "--format", "json"]).stdout;
    let time: Value = serde_json::from_str(&output).ok()?;
    Timestamp::parse(time["ClusterTime"].as_str()?)
}

/// Returns a node's ID.
#[track_caller]
pub fn id(node: &Node) -> String {
    text(&status(node).expect("the node should be in a cluster"), "NodeID")
}

/// Returns the Raft term on each manager.
#[track_caller]
pub fn terms(nodes: &[Node]) -> Vec<u64> {
    let terms = nodes.iter().map(|node| status(node)?["Term"].as_u64());
    terms.collect::<Option<_>>().expect("every manager should respond")
}

/// Returns a string field from a JSON response.
pub fn text(response: &Value, field: &str) -> String {
    response[field].as_str().unwrap_or_default().to_owned()
}

/// Returns the index of the node that reports itself as leader, which implies that it heard from a
/// majority recently.
pub fn find_leader(nodes: &[&Node]) -> Option<usize> {
    nodes.iter().position(|node| {
        status(node).is_some_and(|status| {
            let node_id = text(&status, "NodeID");
            !node_id.is_empty() && node_id == text(&status, "LeaderID")
        })
    })
}

/// Waits for a leader and returns its index.
#[track_caller]
pub fn leader(nodes: &[&Node]) -> usize {
    wait_for("a leader", || find_leader(nodes))
}

/// Returns the number of voters, as seen by `node`.
pub fn voters(node: &Node) -> usize {
    let status = status(node);
    let managers = status.as_ref().and_then(|status| status["Managers"].as_array());
    managers
        .map_or(0, |managers| managers.iter().filter(|manager| manager["Voter"] == true).count())
}

/// Demotes a manager and waits until it is no longer a voter. Stopping it any earlier could break
/// the quorum.
#[track_caller]
pub fn demote(manager: &Node, id: &str) {
    let before = voters(manager);
    manager.coffer(&["node", "demote", id]).assert_ok();
    wait_until("the manager is no longer a voter", || voters(manager) < before);
}

/// Returns a node's status as listed by `manager`, such as "Ready Reachable". Empty if the node is
/// not listed.
pub fn listed_status(manager: &Node, id: &str) -> String {
    let format = "{{.ID}} {{.Status}} {{.ManagerStatus}}";
    let lines = manager.coffer(&["node", "ls", "--format", format]).stdout;
    let line = lines.lines().find_map(|line| line.strip_prefix(id));
    line.unwrap_or_default().trim().to_owned()
}

/// Waits until `manager` lists a node with the expected status.
#[track_caller]
pub fn wait_for_listed_status(manager: &Node, id: &str, expected: &str) {
    wait_until(&format!("{id} is {expected:?}"), || listed_status(manager, id) == expected);
}

/// Returns a manager's data key status, or `None` if it does not respond.
pub fn keys(node: &Node) -> Option<KeyStatus> {
    let response = Wire::of(node).call("/coffer.v1.Cluster/KeyStatus", Vec::new()).ok()?;
    KeyStatusResponse::decode(&response[..]).ok()?.status
}

/// Waits until all nodes use the same data key with an epoch after `before`, and have dropped all
/// older keys. An extra key generated by a former leader may remain.
#[track_caller]
pub fn wait_for_newer_key(nodes: &[&Node], before: u32) -> u32 {
    wait_for("all nodes to use a newer data key", || {
        let statuses: Option<Vec<_>> = nodes.iter().map(|node| keys(node)).collect();
        let statuses = statuses?;
        let epoch = statuses[0].epoch;
        let is_done = |status: &KeyStatus| {
            let has_no_older_keys = status.epochs_kept.iter().min() == Some(&epoch);
            status.epoch == epoch && status.values_left == 0 && has_no_older_keys
        };
        (epoch > before && statuses.iter().all(is_done)).then_some(epoch)
    })
}
