//! Planted-bug checks in which the test impersonates a manager.

use std::time::{Duration, Instant};

use coffer_tests::cluster::{form, id, leader, listed_status, voters, wait_for_listed_status};
use coffer_tests::peers::{
    Actor, LogId, ProposeRequest, RemoveCommand, SecretId, Vote, VoteRequest, VoteResponse,
};
use coffer_tests::{Daemon, Impostor, Node, wait_until};
use prost::Message;
use tonic::Status;

use super::{Verdict, assert_check_finds};

/// The path of an RPC that only managers may call. A follower responds that it is not the leader.
const READ_INDEX: &str = "/coffer.v1.Raft/ReadIndex";
/// A Raft term far higher than any that a test's elections can reach.
const FAR_TERM: u64 = 1_000_000;

/// An empty request message.
#[derive(Clone, PartialEq, Message)]
struct Empty {}

// Covers case 12 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn audit_names_the_manager_that_forwarded_a_call() {
    let check = "audit_names_the_manager_that_forwarded_a_call";
    assert_check_finds(check, &["forwarded-caller-trusted"], |planted| {
        let nodes = planted.nodes::<3>();
        let _daemons = form(&nodes);
        let leader_index = leader(&nodes.each_ref());
        let liar = (leader_index + 1) % 3;
        let blamed = (leader_index + 2) % 3;
        let impostor = Impostor::from_node(&nodes[liar]);
        // The config does not exist, but the rejected call is still audited.
        let remove = Some(SecretId { class: 1, id: "a".repeat(25) });
        let actor = Actor { uid: 4_321, pid: 1, call: 33, node: id(&nodes[blamed]) };
        let request =
            ProposeRequest { command: Some(RemoveCommand { actor: Some(actor), remove }) };
        let response = impostor.call(&nodes[leader_index], "/coffer.v1.Raft/Propose", &request);
        response.map_err(|status| status.to_string())?;
        let output = nodes[leader_index]
            .coffer(&["audit", "tail", "-n", "50", "--format", "json"])
            .assert_ok();
        let record = output.lines().find(|line| line.contains(r#""UID":4321,"#));
        let record = record.ok_or_else(|| format!("the call is not in the audit log: {output}"))?;
        let expected = format!("\"Node\":\"{}\"", impostor.id());
        if record.contains(&expected) { Ok(()) } else { Err(record.to_owned()) }
    });
}

fn wait_until_ready(nodes: &[Node; 3]) {
    for node in nodes {
        let node_id = id(node);
        wait_until("all managers are voters", || voters(node) == 3);
        wait_until("all nodes are ready", || {
            listed_status(&nodes[0], &node_id).starts_with("Ready")
        });
    }
}

fn call_read_index(impostor: &Impostor, target: &Node) -> Result<Vec<u8>, Status> {
    // Retry, because a node's connections are closed when it loses its membership.
    let is_disconnect = |response: &Result<_, Status>| {
        response.as_ref().is_err_and(|status| status.code() == tonic::Code::Unknown)
    };
    let mut responses = (0..5).map(|_| impostor.call(target, READ_INDEX, &Empty {}));
    let first = responses.find(|response| !is_disconnect(response));
    first.unwrap_or_else(|| Err(Status::unknown("the connection was closed on every attempt")))
}

fn is_accepted(impostor: &Impostor, target: &Node) -> bool {
    match call_read_index(impostor, target) {
        Err(status) => status.code() == tonic::Code::FailedPrecondition,
        Ok(_) => true,
    }
}

fn check_rejected(impostor: &Impostor, target: &Node) -> Verdict {
    match call_read_index(impostor, target) {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(()),
        Err(status) => Err(format!("accepted, or rejected for another reason: {status}")),
        Ok(_) => Err("the call succeeded".to_owned()),
    }
}

fn demote_and_impersonate<'a>(
    nodes: &'a [Node; 3],
    daemons: Vec<Daemon<'a>>,
) -> (Impostor, Vec<Daemon<'a>>) {
    wait_until_ready(nodes);
    let impostor = Impostor::from_node(&nodes[2]);
    assert!(is_accepted(&impostor, &nodes[0]), "a manager's call should be accepted");
    nodes[0].coffer(&["node", "demote", &impostor.id()]).assert_ok();
    for node in &nodes[..2] {
        wait_until("two voters remain", || voters(node) == 2);
        // A read brings this manager up to date. The record changed before the voter set did.
        listed_status(node, &impostor.id());
    }
    (impostor, daemons)
}

// Covers cases 11, 13, 14 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn raft_calls_from_a_demoted_manager_are_rejected() {
    assert_check_finds(
        "raft_calls_from_a_demoted_manager_are_rejected",
        &["demoted-member-trusted"],
        |planted| {
            let nodes = planted.nodes::<3>();
            let daemons = form(&nodes);
            let (impostor, _daemons) = demote_and_impersonate(&nodes, daemons);
            check_rejected(&impostor, &nodes[0])?;
            check_rejected(&impostor, &nodes[1])
        },
    );
}

// Covers cases 11, 13, 14 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn raft_calls_from_a_removed_manager_are_rejected() {
    assert_check_finds(
        "raft_calls_from_a_removed_manager_are_rejected",
        &["removed-member-trusted"],
        |planted| {
            let nodes = planted.nodes::<3>();
            let daemons = form(&nodes);
            let (impostor, mut daemons) = demote_and_impersonate(&nodes, daemons);
            daemons.pop().expect("three daemons were started").kill();
            wait_for_listed_status(&nodes[0], &impostor.id(), "Down");
            nodes[0].coffer(&["node", "rm", &impostor.id()]).assert_ok();
            for node in &nodes[..2] {
                // A linearizable read ensures that this manager has applied the removal.
                wait_until("the node is no longer listed", || {
                    listed_status(node, &impostor.id()).is_empty()
                });
                check_rejected(&impostor, node)?;
            }
            Ok(())
        },
    );
}

/// Kills two of three managers, and then impersonates each of them to request the survivor's vote.
/// The candidate with the higher Raft ID asks first.
#[test]
#[ignore = "needs root: run .ci/run"]
fn raft_vote_survives_a_restart() {
    assert_check_finds("raft_vote_survives_a_restart", &["vote-lost-at-restart"], |planted| {
        let nodes = planted.nodes::<3>();
        let mut daemons = form(&nodes);
        wait_until_ready(&nodes);
        let mut candidates = [1, 2].map(|i| Impostor::from_node(&nodes[i]));
        // Within a term, a vote for a higher Raft ID can replace one for a lower ID, but not the
        // reverse.
        candidates.sort_by_key(|candidate| std::cmp::Reverse(candidate.raft_id()));
        daemons.drain(1..).for_each(Daemon::kill);
        wait_until("the manager votes for the first candidate", || {
            is_granted(&candidates[0], &nodes[0])
        });
        daemons.pop().expect("one daemon is left").kill();
        let _daemon = Daemon::try_start(&nodes[0], nodes[0].cofferd()).map_err(|exit| exit.log)?;
        wait_until("the manager accepts Raft calls", || is_accepted(&candidates[1], &nodes[0]));
        let start = Instant::now();
        // Keep trying, because the first requests may be rejected for another reason.
        while start.elapsed() < planted.watch_duration(Duration::from_secs(3)) {
            if is_granted(&candidates[1], &nodes[0]) {
                return Err(
                    "the manager voted for a lower-ranked candidate after its restart".to_owned()
                );
            }
        }
        Ok(())
    });
}

fn is_granted(candidate: &Impostor, target: &Node) -> bool {
    let vote = Some(Vote { term: FAR_TERM, node: candidate.raft_id(), committed: false });
    let last_log = Some(LogId { term: FAR_TERM - 1, node: candidate.raft_id(), index: FAR_TERM });
    let request =
        VoteRequest { vote, last: last_log, is_pre_vote: false, is_leadership_transfer: false };
    let response = candidate.call(target, "/coffer.v1.Raft/Vote", &request);
    response
        .is_ok_and(|response| VoteResponse::decode(&response[..]).is_ok_and(|vote| vote.granted))
}
