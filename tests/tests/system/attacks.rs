//! The attacks from `docs/attacks.md`. The attacker has a manager's files or can reach the node
//! port, except in `api`, where it is a client, and in `symlinks` and `tasks`, where it is local.

pub(crate) mod api;
mod audit;
mod certificates;
mod copied_disks;
mod entries;
mod floods;
mod frames;
mod identity;
mod liars;
pub(crate) mod listeners;
mod members;
mod old_managers;
mod open_connections;
mod openssl;
mod permissions;
mod reads;
mod serials;
mod snapshots;
mod symlinks;
mod tasks;
pub(crate) mod tls_tools;
mod tokens;

use coffer_tests::cluster::{id, listed_status, voters};
use coffer_tests::{Daemon, Node, wait_until};
use prost::Message;

/// A Raft term far higher than any that a test's elections can reach.
const FAR_TERM: u64 = 1_000_000;

/// An empty request message.
#[derive(Clone, PartialEq, Message)]
struct Empty {}

/// Waits until all nodes are voters and listed as ready.
fn wait_settled(nodes: &[Node]) {
    for node in nodes {
        let node_id = id(node);
        wait_until("all managers are voters", || voters(node) == nodes.len());
        wait_until("all nodes are ready", || {
            listed_status(&nodes[0], &node_id).starts_with("Ready")
        });
    }
}

/// Asserts that the daemons are still running, accept a write and replicate it.
fn assert_serving(nodes: &[&Node], daemons: &mut [&mut Daemon], name: &str) {
    for daemon in daemons {
        assert!(!daemon.has_exited(), "a manager exited:\n{}", daemon.log());
    }
    wait_until("a write succeeds", || {
        let run = nodes[0].coffer_with_input(&["config", "create", name, "-"], b"value");
        run.code == Some(0) || run.stderr.contains("already exists")
    });
    for node in nodes {
        wait_until("every manager has the config", || {
            node.coffer(&["config", "inspect", name]).code == Some(0)
        });
    }
}
