//! Tests how managers handle invalid snapshots from a compromised peer.

use std::collections::HashMap;
use std::fs;

use coffer_tests::cluster::{form, nodes};
use coffer_tests::peers::{LogId, SnapshotHead, SnapshotPiece, Vote};
use coffer_tests::{Impostor, Node};
use prost::Message;

use super::{FAR_TERM, assert_serving, wait_settled};

const SNAPSHOT: &str = "/coffer.v1.Raft/Snapshot";

#[derive(Clone, PartialEq, Message)]
struct Membership {
    #[prost(message, repeated, tag = "1")]
    configs: Vec<VoterSet>,
    #[prost(map = "uint64, message", tag = "2")]
    members: HashMap<u64, Member>,
}

#[derive(Clone, PartialEq, Message)]
struct VoterSet {
    #[prost(uint64, repeated, tag = "1")]
    ids: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Member {
    #[prost(string, tag = "1")]
    node_id: String,
    #[prost(string, tag = "2")]
    addr: String,
}

/// Reads a node's newest snapshot.
fn read_newest_snapshot(node: &Node) -> Vec<u8> {
    let dir = node.state_dir().join("cluster/snapshots");
    let files = fs::read_dir(dir)
        .expect("the snapshot directory exists")
        .flatten()
        .map(|entry| entry.path());
    let newest =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "snap")).max();
    fs::read(newest.expect("a snapshot exists")).expect("the snapshot is readable")
}

fn incoming_snapshot_count(node: &Node) -> usize {
    let dir = node.state_dir().join("cluster/snapshots");
    let entries = fs::read_dir(dir).expect("the snapshot directory exists").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().contains("incoming")).count()
}

/// Builds a snapshot header that would replace the entire state of any manager that accepted it.
fn snapshot_header(impostor: &Impostor, nodes: &[Node]) -> SnapshotPiece {
    let memberships = nodes.iter().map(coffer_tests::impostor::membership);
    let members = memberships.zip(nodes).map(|(membership, node)| {
        let addr = node.address().expect("the node has an address").to_owned();
        (membership.raft_id, Member { node_id: membership.node.to_string(), addr })
    });
    let members: HashMap<_, _> = members.collect();
    let configs = vec![VoterSet { ids: members.keys().copied().collect() }];
    let last = LogId { term: FAR_TERM, node: impostor.raft_id(), index: FAR_TERM };
    let head = SnapshotHead {
        vote: Some(Vote { term: FAR_TERM, node: impostor.raft_id(), committed: true }),
        last: Some(last),
        membership_at: Some(last),
        membership: Some(Membership { configs, members }.encode_to_vec()),
    };
    SnapshotPiece { head: Some(head), bytes: None }
}

fn bytes(part: &[u8]) -> SnapshotPiece {
    SnapshotPiece { head: None, bytes: Some(part.to_vec()) }
}

/// Sends snapshots that are foreign, reordered, truncated, modified or extended, or that have no
/// header or two.
// Covers cases 41, 42 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn foreign_or_damaged_snapshots_are_rejected_safely() {
    let nodes = nodes::<3>();
    let foreign = Node::for_test();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    // Each manager writes a snapshot after a key rotation.
    nodes[0].coffer_with_input(&["config", "create", "before", "-"], b"value").assert_ok();
    nodes[0].coffer(&["cluster", "rotate-keys"]).assert_ok();
    let foreign_daemon = foreign.start_cluster();
    foreign.coffer(&["cluster", "rotate-keys"]).assert_ok();
    let snapshot = read_newest_snapshot(&nodes[2]);
    let foreign = read_newest_snapshot(&foreign);
    drop(foreign_daemon);
    let impostor = Impostor::from_node(&nodes[2]);
    daemons.pop().expect("three daemons were started").kill();
    let head = snapshot_header(&impostor, &nodes);
    let half = snapshot.len() / 2;
    let mut changed = snapshot.clone();
    changed[half] ^= 1;
    let cases: [(&str, Vec<SnapshotPiece>); 8] = [
        ("from another cluster", vec![head.clone(), bytes(&foreign)]),
        ("from another log position", vec![head.clone(), bytes(&snapshot)]),
        ("reordered", vec![head.clone(), bytes(&snapshot[half..]), bytes(&snapshot[..half])]),
        ("short", vec![head.clone(), bytes(&snapshot[..half])]),
        ("changed", vec![head.clone(), bytes(&changed)]),
        ("longer", vec![head.clone(), bytes(&snapshot), bytes(b"more")]),
        ("without a header", vec![bytes(&snapshot)]),
        (
            "with two headers",
            vec![head.clone(), bytes(&snapshot[..half]), head.clone(), bytes(&snapshot[half..])],
        ),
    ];
    for (label, pieces) in cases {
        for node in &nodes[..2] {
            let pieces = pieces.iter().map(Message::encode_to_vec).collect();
            let response = impostor.send(node, SNAPSHOT, pieces);
            println!(
                "{label}: {}",
                response.as_ref().map_or_else(ToString::to_string, |_| "accepted".to_owned())
            );
            assert!(response.is_err(), "{label}");
        }
        let mut running: Vec<_> = daemons.iter_mut().collect();
        assert_serving(&[&nodes[0], &nodes[1]], &mut running, "after");
        assert_eq!(
            incoming_snapshot_count(&nodes[0]) + incoming_snapshot_count(&nodes[1]),
            0,
            "{label}: the partial snapshot should be deleted"
        );
    }
    let mut running: Vec<_> = daemons.iter_mut().collect();
    assert_serving(&[&nodes[0], &nodes[1]], &mut running, "before");
}
