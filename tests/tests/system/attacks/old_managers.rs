//! Checks that neither the root CA key nor a former manager's identity gives control over managers
//! that were offline, workers, or joining nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_core::id::{ClusterId, NodeId};
use coffer_storage::peer::PeerKey;
use coffer_tests::cluster::{
    demote, form, id, join, leader, nodes, status, token, voters, wait_for_listed_status,
};
use coffer_tests::impostor::{Envelope, credentials, membership};
use coffer_tests::peers::{AppendRequest, Vote};
use coffer_tests::proxy::proxy;
use coffer_tests::{Impostor, Node, StolenRoot, wait_until};
use tonic::Code;

use super::{Empty, FAR_TERM, wait_settled};

const HEARTBEAT: &str = "/coffer.v1.Raft/Heartbeat";
const LIST: &str = "/coffer.v1.Managers/List";
const SESSION: &str = "/docker.swarmkit.v1.Dispatcher/Session";

/// Builds a heartbeat in which `raft_id` claims to be the leader of a far-future term.
fn leader_heartbeat(raft_id: u64) -> AppendRequest {
    let vote = Vote { term: FAR_TERM, node: raft_id, committed: true };
    AppendRequest { vote: Some(vote), ..AppendRequest::default() }
}

fn term(node: &Node) -> u64 {
    status(node).and_then(|status| status["Term"].as_u64()).unwrap_or(0)
}

/// Asserts that every manager call from this impostor is rejected.
fn assert_all_calls_denied(impostor: &Impostor, node: &Node, raft_id: u64) {
    let envelope = Envelope { from: raft_id.to_string(), ..impostor.envelope(node) };
    let response = impostor.call_as(node, &envelope, HEARTBEAT, &leader_heartbeat(raft_id));
    assert_eq!(response.expect_err("the heartbeat is rejected").code(), Code::PermissionDenied);

    for path in [
        "/coffer.v1.Raft/Vote",
        "/coffer.v1.Raft/Append",
        "/coffer.v1.Raft/Snapshot",
        "/coffer.v1.Raft/HandOver",
        "/coffer.v1.Raft/Propose",
        "/coffer.v1.Managers/Keyring",
        "/coffer.v1.Managers/Renew",
        "/coffer.v1.Managers/Admit",
        SESSION,
        LIST,
    ] {
        let refused = impostor.call_as(node, &envelope, path, &Empty {});
        assert_eq!(
            refused.expect_err("the call is rejected").code(),
            Code::PermissionDenied,
            "{path}"
        );
    }
}

// Covers cases C35, C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_key_is_not_enough_to_impersonate_a_manager() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    wait_settled(&nodes);
    let stolen = StolenRoot::install(&nodes[0]);
    let membership = membership(&nodes[0]);
    let unknown_node = NodeId::from_entropy([5; 17]);
    let other_cluster = ClusterId::from_entropy([6; 17]);
    let forged = [
        stolen.forge_manager(membership.cluster.as_str(), unknown_node.as_str()),
        // A certificate from the same root CA for a manager of a different cluster.
        stolen.forge_manager(other_cluster.as_str(), membership.node.as_str()),
    ];
    for (credentials, raft_id) in forged.iter().zip([77, membership.raft_id]) {
        let impostor = Impostor::with_credentials(&nodes[1], credentials);
        let on_peer_link = Impostor::with_credentials(&nodes[1], credentials)
            .with_peer_key(&PeerKey::generate().unwrap());
        for node in &nodes[1..] {
            assert_all_calls_denied(&impostor, node, raft_id);
            assert_all_calls_denied(&on_peer_link, node, raft_id);
        }
    }
    wait_until("status reports the leak", || {
        nodes.iter().any(|node| node.coffer(&["status"]).stdout.contains("root CA key has leaked"))
    });
    // A manager that was offline does not trust the attacker either.
    daemons.pop().expect("three daemons were started").stop();
    let _daemon = nodes[2].start();
    let impostor = Impostor::with_credentials(&nodes[1], &forged[0]).without_forwarding();
    assert_all_calls_denied(&impostor, &nodes[2], 77);
    wait_until("the restarted manager is a voter again", || voters(&nodes[2]) == 3);
    assert_all_calls_denied(&impostor, &nodes[2], 77);
    assert!(nodes.iter().all(|node| term(node) < FAR_TERM));
}

/// The attacker was removed while another manager was offline, so that manager's records still list
/// it. If that manager trusted it, the attacker could become its leader and use its vote to take
/// over the cluster.
// Covers cases 13, 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn removed_manager_cannot_lead_a_manager_that_was_offline() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    wait_settled(&nodes);
    let offline = &nodes[2];
    let removed = &nodes[3];
    let impostor = Impostor::from_node(removed);
    let removed_id = id(removed);
    let stolen = credentials(removed);
    daemons[2].take().expect("the daemon is running").kill();
    demote(&nodes[0], &removed_id);
    daemons[3].take().expect("the daemon is running").kill();
    wait_for_listed_status(&nodes[0], &removed_id, "Down");
    nodes[0].coffer(&["node", "rm", &removed_id]).assert_ok();
    // The attacker's server implements no calls, so it looks like a manager that runs an older
    // version.
    let _fake_manager =
        Impostor::serve(&stolen, removed.address().expect("the node has an address"), &[]);
    daemons[2] = Some(offline.start());
    let envelope = impostor.envelope(offline);
    let mut tries = 0;
    wait_until("the restarted manager has rejoined the other voters", || {
        let response =
            impostor.call_as(offline, &envelope, HEARTBEAT, &leader_heartbeat(impostor.raft_id()));
        let code = response.expect_err("the removed manager's heartbeat is rejected").code();
        assert!(
            matches!(code, Code::PermissionDenied | Code::Unknown | Code::Unavailable),
            "{code}"
        );
        tries += 1;
        voters(offline) == 3
    });
    assert!(tries > 0 && term(offline) < FAR_TERM);
    offline.create_secret("after", b"value");
}

/// The removed manager's certificate remains valid for weeks.
// Covers cases 13, 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn removed_manager_cannot_control_a_worker_that_was_offline() {
    let nodes = nodes::<3>();
    let mut managers = form(&nodes[..2]);
    let worker = &nodes[2];
    let daemon = worker.start();
    join(worker, &nodes[0], &token(&nodes[0], "worker")).assert_ok();
    let worker_id = worker.coffer(&["info", "--format", "{{.Swarm.NodeID}}"]);
    let removed = &nodes[1];
    let removed_id = id(removed);
    let stolen = credentials(removed);
    wait_until("the worker knows both managers", || {
        worker.coffer(&["status"]).code == Some(0) && leader(&[&nodes[0], removed]) < 2
    });
    daemon.stop();
    demote(&nodes[0], &removed_id);
    managers.pop().expect("two daemons were started").kill();
    let addr = removed.address().expect("the node has an address");
    let responses = [(SESSION, Vec::new())];
    let fake_manager = Impostor::serve(&stolen, addr, &responses);
    for _ in 0..4 {
        // Restart the worker several times, because it picks the first manager to contact at
        // random.
        let daemon = worker.start();
        wait_until("the worker has a session", || worker.coffer(&["status"]).code == Some(0));
        daemon.stop();
    }
    let received = fake_manager.received();
    assert!(received.iter().all(|path| path == LIST), "{received:?} {worker_id:?}");
}

/// An answer from the attacker would make the worker discard the only key that the cluster knows.
#[test]
#[ignore = "slow: run .ci/run"]
fn worker_renews_only_with_a_manager_whose_key_it_knows() {
    let [manager, worker] = &nodes();
    let daemon = manager.start_cluster();
    let stolen = StolenRoot::install(manager);
    let worker_daemon = worker.start();
    join(worker, manager, &token(manager, "worker")).assert_ok();
    let membership = membership(manager);
    let forged = stolen.forge_manager(membership.cluster.as_str(), membership.node.as_str());
    worker_daemon.stop();
    daemon.stop();

    let attacker = Impostor::serve(&forged, manager.address().unwrap(), &[]);
    let worker = coffer_agent::worker::Worker::open(&worker.state_dir()).unwrap().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let error = runtime.block_on(worker.renew()).unwrap_err().to_string();

    assert!(error.contains("unknown key"), "{error}");
    assert!(attacker.received().iter().all(|path| path == LIST), "{:?}", attacker.received());
}

/// The old root CA key is on every manager's disk, so it must become useless too.
// Covers case C79 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn removed_managers_disk_is_useless_after_root_rotation() {
    let nodes = nodes::<3>();
    let mut managers = form(&nodes[..2]);
    let _worker = nodes[2].start();
    join(&nodes[2], &nodes[0], &token(&nodes[0], "worker")).assert_ok();
    let suggests_rotation =
        |node: &Node| node.coffer(&["status"]).stdout.contains("coffer cluster ca --rotate");
    let stolen = StolenRoot::install(&nodes[0]);
    assert!(!suggests_rotation(&nodes[0]));
    let removed = &nodes[1];
    let membership = membership(&nodes[0]);
    let removed_id = id(removed);
    let disk_thief = Impostor::from_node(removed);
    demote(&nodes[0], &removed_id);
    managers.pop().expect("two daemons were started").kill();
    wait_for_listed_status(&nodes[0], &removed_id, "Down");
    nodes[0].coffer(&["node", "rm", &removed_id]).assert_ok();
    assert!(suggests_rotation(&nodes[0]), "status should recommend a rotation until one is done");
    assert_eq!(nodes[0].coffer(&["cluster", "ca", "--rotate", "-q"]).code, Some(0));
    assert!(!suggests_rotation(&nodes[0]));
    let forged = stolen.forge_manager(membership.cluster.as_str(), membership.node.as_str());
    for impostor in [&disk_thief, &Impostor::with_credentials(&nodes[0], &forged)] {
        // The TLS handshake must fail, before the call is even checked for permission.
        let refused = impostor.call(&nodes[0], LIST, &Empty {}).expect_err("the call is rejected");
        assert_ne!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    assert!(
        nodes[2].coffer(&["status"]).code == Some(0),
        "the worker should have followed the rotation"
    );
}

/// The attacker has a valid manager certificate, and redirects the joining node's later connections
/// to itself.
// Covers case C47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn join_token_is_not_sent_to_a_substituted_manager() {
    let nodes = nodes::<3>();
    let mut managers = form(&nodes[..2]);
    let removed = &nodes[1];
    let stolen = credentials(&nodes[1]);
    demote(&nodes[0], &id(removed));
    managers.pop().expect("two daemons were started").kill();
    let addr = removed.address().expect("the node has an address").to_owned();
    let fake_manager = Impostor::serve(&stolen, &addr, &[]);
    let honest_addr = nodes[0].address().expect("the node has an address").to_owned();
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let proxy_addr = proxy(move |index| {
        counter.fetch_add(1, Ordering::SeqCst);
        if index == 0 { honest_addr.clone() } else { addr.clone() }
    });
    let proxy_addr = proxy_addr.expect("a port is free");
    let _daemon = nodes[2].start();
    let token = token(&nodes[0], "worker");
    let joined = nodes[2].coffer(&["cluster", "join", "--token", &token, &proxy_addr]);
    assert_eq!(joined.code, Some(1), "{joined:?}");
    assert!(joined.stderr.contains("has an unknown key"), "{joined:?}");
    assert!(count.load(Ordering::SeqCst) > 1, "the node was never routed to the second manager");
    // The node only asks for the manager list, to check whether the first manager has rotated its
    // key. It sends no token.
    let received = fake_manager.received();
    assert!(received.iter().all(|path| path == LIST), "{received:?}");
}
