//! Tests malicious managers that send false information after their removal, or that plant keys
//! while they are still members.

use std::time::Instant;

use coffer_core::limits::START_PROBE_MAX;
use coffer_tests::cluster::{form, id, leader, nodes, wait_for_write};
use coffer_tests::impostor::{FakeManager, membership, peer_keys};
use coffer_tests::wire::{field, varint_field};
use coffer_tests::{Daemon, Impostor, KeyFiles, Node, wait_until};
use tonic::Code;

use super::{Empty, wait_settled};

const FORCE: [&str; 4] = ["cluster", "init", "--force-new-cluster", "--yes"];

fn remove(manager: &Node, node_id: &str) {
    wait_for_write(manager);
    manager.coffer(&["node", "demote", node_id]).assert_success();
    manager.coffer(&["node", "rm", "--force", node_id]).assert_success();
}

/// Removes managers 3 and up while manager 2 is down and managers 0 and 1 keep running. The removed
/// managers then answer probes with the fields from `lie`.
fn start_with_liars(
    nodes: &[Node],
    lie: impl Fn() -> Vec<u8>,
) -> (Vec<Daemon<'_>>, Vec<(Impostor, FakeManager)>) {
    let mut daemons = form(nodes);
    wait_settled(nodes);
    let stolen: Vec<_> = nodes[3..].iter().map(Impostor::from_node).collect();
    daemons.remove(2).kill();
    let liars = stolen.into_iter().zip(&nodes[3..]).map(|(impostor, node)| {
        remove(&nodes[0], &impostor.id());
        daemons.remove(2).kill();
        let addr = node.address().unwrap();
        let reply = [field(1, impostor.id().as_bytes()), field(2, addr.as_bytes()), lie()];
        let responses = [("/coffer.v1.Peers/Probe", reply.concat())];
        let server = impostor.serve_as_peer(addr, &responses);
        (impostor, server)
    });
    let liars = liars.collect();
    (daemons, liars)
}

fn recovery_epoch(epoch: u32) -> Vec<u8> {
    varint_field(3, epoch.into())
}

/// Returns the fields of a probe reply that reports these managers as removed.
fn removal_claim_fields(nodes: &[Node]) -> Vec<u8> {
    let removed = nodes.iter().flat_map(|node| varint_field(5, membership(node).raft_id));
    removed.chain(recovery_epoch(membership(&nodes[0]).recovery_epoch)).collect()
}

/// Returns the status code of a call that any accepted member may make.
fn read_index(impostor: &Impostor, to: &Node) -> Code {
    let response = impostor.call(to, "/coffer.v1.Raft/ReadIndex", &Empty {});
    response.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[test]
#[ignore = "slow: run .ci/run"]
fn lying_managers_cannot_lead_or_trigger_forced_recovery() {
    let nodes = nodes::<5>();
    let (_daemons, liars) = start_with_liars(&nodes, || removal_claim_fields(&nodes[..2]));
    let victim = &nodes[2];
    let daemon = victim.start();
    wait_until("status reports the dispute", || {
        victim.coffer(&["status"]).stdout.contains("each report that the other was removed")
    });
    for (liar, _) in &liars {
        wait_until("the victim rejects the liar", || {
            read_index(liar, victim) == Code::PermissionDenied
        });
    }
    let refused = victim.coffer(&FORCE);
    assert!(refused.code == Some(1) && refused.stderr.contains("has a leader"), "{refused:?}");
    // Apply the fix that `status` suggests.
    drop(liars);
    daemon.stop();
    let _daemon = victim.start();
    wait_for_write(victim);
}

// Covers cases 13, 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn lying_manager_cannot_shorten_the_startup_probe() {
    let nodes = nodes::<4>();
    let (daemons, liars) = start_with_liars(&nodes, || removal_claim_fields(&nodes[..2]));
    daemons.into_iter().for_each(Daemon::kill);
    let start = Instant::now();
    let _daemon = nodes[2].start();
    wait_until("the manager accepts Raft calls", || {
        read_index(&liars[0].0, &nodes[2]) == Code::FailedPrecondition
    });
    assert!(!liars[0].1.received().is_empty(), "the liar should have been probed");
    assert!(start.elapsed() >= START_PROBE_MAX, "{:?}", start.elapsed());
}

// Covers cases 13, 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn removed_manager_cannot_trigger_a_split_cluster_alarm() {
    let nodes = nodes::<4>();
    let (_daemons, liars) = start_with_liars(&nodes, || recovery_epoch(99));
    let _daemon = nodes[2].start();
    wait_for_write(&nodes[2]);
    assert!(!liars[0].1.received().is_empty(), "the liar should have been probed");
    let status = nodes[2].coffer(&["status"]);
    assert!(!status.stdout.contains("two clusters"), "{status:?}");
}

#[test]
fn planted_data_key_is_unused_after_manager_removal() {
    let nodes = nodes::<2>();
    let daemons = form(&nodes);
    wait_settled(&nodes);
    let victim = &nodes[0];
    let impostor = Impostor::from_node(&nodes[1]);
    victim.create_secret("before", b"value");
    let planted_key = [7; 32];
    let vote = field(1, &[varint_field(2, impostor.raft_id()), varint_field(3, 1)].concat());
    let key = field(5, &[varint_field(1, u32::MAX.into()), field(2, &planted_key)].concat());
    impostor.exchange(victim, "/coffer.v1.Raft/Append", vec![[vote, key].concat()]).unwrap();
    let newest = KeyFiles::read(victim).keyring.newest().epoch;
    assert_eq!(newest.0, u32::MAX, "the key was planted");
    let other_epochs = || {
        let keyring = KeyFiles::read(victim).keyring;
        let epochs =
            keyring.epochs().filter(|epoch| keyring.key(*epoch).unwrap().bytes != &planted_key);
        epochs.collect::<Vec<_>>()
    };
    let is_replaced = |old: &[_]| matches!(&other_epochs()[..], [new] if !old.contains(new));
    let old = other_epochs();
    victim.coffer(&["node", "demote", &impostor.id()]).assert_success();
    wait_until("the removal generates a new data key", || is_replaced(&old));
    let old = other_epochs();
    victim.coffer(&["cluster", "rotate-keys"]).assert_success();
    wait_until("a rotation on a single manager generates a new data key", || is_replaced(&old));
    daemons.into_iter().for_each(Daemon::kill);
    let _daemon = victim.start();
    assert_eq!(victim.coffer(&["secret", "read", "before"]).stdout, "value");
}

#[test]
fn follower_cannot_change_another_managers_peer_keys() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let leader_index = leader(&nodes.each_ref());
    let impostor = Impostor::from_node(&nodes[(leader_index + 1) % 3]);
    let victim = &nodes[(leader_index + 2) % 3];
    let old = peer_keys(victim).unwrap().current.pin().0;
    let new = [7; 32];
    let keys = [field(1, &old), field(2, &new)].concat();
    let raft_peer =
        [field(1, id(victim).as_bytes()), varint_field(2, membership(victim).raft_id)].concat();
    let admit = field(3, &keys);
    let add_key = field(4, &keys);
    let confirm_key = field(5, &new);
    for change in [admit, add_key, confirm_key] {
        let request = field(1, &field(130, &[raft_peer.clone(), change].concat()));
        let response =
            impostor.send(&nodes[leader_index], "/coffer.v1.Raft/Propose", vec![request]);
        assert_eq!(response.unwrap_err().code(), Code::PermissionDenied);
    }
}
