//! Whoever has the root's key, or was a manager once, commands nobody: neither managers that were off, nor workers, nor
//! nodes that join.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_core::id::{ClusterId, NodeId};
use coffer_storage::peer::PeerKey;
use coffer_tests::cluster::{
    demote, form, id, join, leader, nodes, status, token, voters, wait_listed,
};
use coffer_tests::impostor::{Envelope, credentials, membership};
use coffer_tests::peers::{AppendRequest, Vote};
use coffer_tests::proxy::door;
use coffer_tests::{Impostor, Node, StolenRoot, wait_until};
use tonic::Code;

use super::{Empty, FAR_TERM, settled};

const HEARTBEAT: &str = "/coffer.v1.Raft/Heartbeat";
const LIST: &str = "/coffer.v1.Managers/List";
const SESSION: &str = "/docker.swarmkit.v1.Dispatcher/Session";

/// What a leader of a far term says, in somebody's name.
fn leads(raft_id: u64) -> AppendRequest {
    let vote = Vote { term: FAR_TERM, node: raft_id, committed: true };
    AppendRequest { vote: Some(vote), ..AppendRequest::default() }
}

fn term(node: &Node) -> u64 {
    status(node).and_then(|status| status["Term"].as_u64()).unwrap_or(0)
}

/// Every call that a manager may make is refused to this certificate's owner.
fn assert_nobody(impostor: &Impostor, node: &Node, raft_id: u64) {
    let envelope = Envelope { from: raft_id.to_string(), ..impostor.envelope(node) };
    let led = impostor.call_as(node, &envelope, HEARTBEAT, &leads(raft_id));
    assert_eq!(led.expect_err("it is refused").code(), Code::PermissionDenied);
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
        assert_eq!(refused.expect_err("it is refused").code(), Code::PermissionDenied, "{path}");
    }
}

// Cases C35, C79.
#[test]
fn the_roots_key_alone_makes_no_manager() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut daemons = form(&nodes);
    settled(&nodes);
    let stolen = StolenRoot::of(&nodes[0]);
    let own = membership(&nodes[0]);
    let unknown = NodeId::from_entropy([5; 17]);
    let elsewhere = ClusterId::from_entropy([6; 17]);
    let forged = [
        stolen.manager(own.cluster.as_str(), unknown.as_str()),
        // A manager of another cluster under the same root.
        stolen.manager(elsewhere.as_str(), own.node.as_str()),
    ];
    for (credentials, raft_id) in forged.iter().zip([77, own.raft_id]) {
        let impostor = Impostor::with(&nodes[1], credentials);
        let on_peer_link =
            Impostor::with(&nodes[1], credentials).with_peer_key(&PeerKey::generate().unwrap());
        for node in &nodes[1..] {
            assert_nobody(&impostor, node, raft_id);
            assert_nobody(&on_peer_link, node, raft_id);
        }
    }
    wait_until("an alarm tells it", || {
        nodes.iter().any(|node| node.coffer(&["status"]).stdout.contains("root's key has leaked"))
    });
    // Nor does one believe him that was off.
    daemons.pop().expect("three").end();
    let _daemon = nodes[2].start();
    let impostor = Impostor::with(&nodes[1], &forged[0]);
    assert_nobody(&impostor, &nodes[2], 77);
    wait_until("it votes again", || voters(&nodes[2]) == 3);
    assert_nobody(&impostor, &nodes[2], 77);
    assert!(nodes.iter().all(|node| term(node) < FAR_TERM));
}

/// It was removed while another manager was off, whose records still know it. Were it believed there, it could lead that
/// one, and by its vote the cluster.
// Cases 13, 47.
#[test]
fn a_removed_manager_leads_nobody_who_was_off_meanwhile() {
    let Some(nodes) = nodes::<4>() else { return };
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    settled(&nodes);
    let (off, gone) = (&nodes[2], &nodes[3]);
    let (impostor, gone_id) = (Impostor::of(gone), id(gone));
    let disk = credentials(gone);
    daemons[2].take().expect("it runs").kill();
    demote(&nodes[0], &gone_id);
    daemons[3].take().expect("it runs").kill();
    wait_listed(&nodes[0], &gone_id, "Down");
    nodes[0].coffer(&["node", "rm", &gone_id]).said();
    // It says that nothing changed, as somebody would who runs an older version.
    let _false = Impostor::serve(&disk, gone.address().expect("it has one"), &[]);
    daemons[2] = Some(off.start());
    let envelope = impostor.envelope(off);
    let mut tries = 0;
    wait_until("it votes with the others again", || {
        let led = impostor.call_as(off, &envelope, HEARTBEAT, &leads(impostor.raft_id()));
        let code = led.expect_err("it leads a manager that was off").code();
        assert!(
            matches!(code, Code::PermissionDenied | Code::Unknown | Code::Unavailable),
            "{code}"
        );
        tries += 1;
        voters(off) == 3
    });
    assert!(tries > 0 && term(off) < FAR_TERM);
    off.secret("after", b"value");
}

/// It has its certificate for weeks yet.
// Cases 13, 47.
#[test]
fn a_removed_manager_commands_no_worker_that_was_off_meanwhile() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut managers = form(&nodes[..2]);
    let worker = &nodes[2];
    let daemon = worker.start();
    join(worker, &nodes[0], &token(&nodes[0], "worker")).said();
    let worker_id = worker.coffer(&["info", "--format", "{{.Swarm.NodeID}}"]);
    let gone = &nodes[1];
    let (gone_id, disk) = (id(gone), credentials(gone));
    wait_until("the worker knows both", || {
        worker.coffer(&["status"]).code == Some(0) && leader(&[&nodes[0], gone]) < 2
    });
    daemon.end();
    demote(&nodes[0], &gone_id);
    managers.pop().expect("two").kill();
    let addr = gone.address().expect("it has one");
    let answers = [(SESSION, Vec::new())];
    let false_manager = Impostor::serve(&disk, addr, &answers);
    for _ in 0..4 {
        // Which manager it calls first is chance.
        let daemon = worker.start();
        wait_until("it has a session", || worker.coffer(&["status"]).code == Some(0));
        daemon.end();
    }
    let heard = false_manager.heard();
    assert!(heard.iter().all(|path| path == LIST), "{heard:?} {worker_id:?}");
}

/// Also with the root's key, which every manager's disk has.
// Case C79.
#[test]
fn after_another_root_a_removed_managers_disk_lets_nobody_in() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut managers = form(&nodes[..2]);
    let _worker = nodes[2].start();
    join(&nodes[2], &nodes[0], &token(&nodes[0], "worker")).said();
    let asks = |node: &Node| node.coffer(&["status"]).stdout.contains("coffer swarm ca --rotate");
    let stolen = StolenRoot::of(&nodes[0]);
    assert!(!asks(&nodes[0]));
    let (gone, own) = (&nodes[1], membership(&nodes[0]));
    let (gone_id, disk) = (id(gone), Impostor::of(gone));
    demote(&nodes[0], &gone_id);
    managers.pop().expect("two").kill();
    wait_listed(&nodes[0], &gone_id, "Down");
    nodes[0].coffer(&["node", "rm", &gone_id]).said();
    assert!(asks(&nodes[0]), "it is asked for until it is done");
    assert_eq!(nodes[0].coffer(&["swarm", "ca", "--rotate", "-q"]).code, Some(0));
    assert!(!asks(&nodes[0]));
    let forged = stolen.manager(own.cluster.as_str(), own.node.as_str());
    for impostor in [&disk, &Impostor::with(&nodes[0], &forged)] {
        // Not even a handshake.
        let refused = impostor.call(&nodes[0], LIST, &Empty {}).expect_err("it is refused");
        assert_ne!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    assert!(nodes[2].coffer(&["status"]).code == Some(0), "the worker went along");
}

/// The network is his, and his certificate is good.
// Case C47.
#[test]
fn a_joining_node_shows_its_token_to_the_manager_that_answered_first_and_to_nobody_else() {
    let Some(nodes) = nodes::<3>() else { return };
    let mut managers = form(&nodes[..2]);
    let (gone, disk) = (&nodes[1], credentials(&nodes[1]));
    demote(&nodes[0], &id(gone));
    managers.pop().expect("two").kill();
    let addr = gone.address().expect("it has one").to_owned();
    let false_manager = Impostor::serve(&disk, &addr, &[]);
    let honest = nodes[0].address().expect("it has one").to_owned();
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let between = door(move |number| {
        counted.fetch_add(1, Ordering::SeqCst);
        if number == 0 { honest.clone() } else { addr.clone() }
    });
    let between = between.expect("a port is free");
    let _daemon = nodes[2].start();
    let token = token(&nodes[0], "worker");
    let joined = nodes[2].coffer(&["swarm", "join", "--token", &token, &between]);
    assert_eq!(joined.code, Some(1), "{joined:?}");
    assert!(joined.stderr.contains("with an unknown key"), "{joined:?}");
    assert!(count.load(Ordering::SeqCst) > 1, "it was led to one manager only");
    // It is asked whether its key is a newer one of the first manager's, and told nothing.
    let heard = false_manager.heard();
    assert!(heard.iter().all(|path| path == LIST), "{heard:?}");
}
