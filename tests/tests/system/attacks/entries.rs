//! Tests how managers handle invalid Raft entries from a compromised peer.

use coffer_tests::cluster::{form, nodes};
use coffer_tests::peers::{AppendRequest, AppendResponse, Entry, LogId, Vote};
use coffer_tests::{Daemon, Impostor, Node};
use prost::Message;
use tonic::{Code, Status};

use super::{FAR_TERM, assert_serving, wait_settled};

const HEARTBEAT: &str = "/coffer.v1.Raft/Heartbeat";
const APPEND: &str = "/coffer.v1.Raft/Append";

fn log_id(impostor: &Impostor, term: u64, index: u64) -> LogId {
    LogId { term, node: impostor.raft_id(), index }
}

fn append(impostor: &Impostor, term: u64, payloads: &[&[u8]]) -> AppendRequest {
    let entry = |(index, payload): (u64, &&[u8])| Entry {
        id: Some(log_id(impostor, term, index)),
        payload: payload.to_vec(),
    };
    AppendRequest {
        vote: Some(Vote { term, node: impostor.raft_id(), committed: true }),
        previous: Some(log_id(impostor, term, 99_999)),
        entries: (100_000..).zip(payloads).map(entry).collect(),
        committed: None,
    }
}

fn send(impostor: &Impostor, to: &Node, request: &AppendRequest) -> Result<AppendResponse, Status> {
    let response = impostor.call(to, HEARTBEAT, request)?;
    AppendResponse::decode(&response[..]).map_err(|error| Status::data_loss(error.to_string()))
}

/// Starts three managers, then kills one and returns an impostor with its credentials.
fn compromise_manager<'a>(nodes: &'a [Node; 3]) -> (Impostor, Vec<Daemon<'a>>) {
    let mut daemons = form(nodes);
    wait_settled(nodes);
    nodes[0].coffer_with_input(&["config", "create", "before", "-"], b"value").assert_ok();
    let impostor = Impostor::from_node(&nodes[2]);
    daemons.pop().expect("three daemons were started").kill();
    (impostor, daemons)
}

fn assert_all_serving(nodes: &[Node; 3], daemons: &mut [Daemon], name: &str) {
    assert_serving(&[&nodes[0], &nodes[1]], &mut daemons.iter_mut().collect::<Vec<_>>(), name);
    assert_serving(&[&nodes[1], &nodes[0]], &mut daemons.iter_mut().collect::<Vec<_>>(), "before");
}

/// An entry of an unknown kind is rejected before it reaches any log, so it cannot stop a manager,
/// either now or after a restart.
// Covers case 40 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn undecodable_entry_is_rejected_before_it_is_stored() {
    let nodes = nodes::<3>();
    let (impostor, mut daemons) = compromise_manager(&nodes);
    // Try an unknown action (field 999 of a command), an unsupported feature level, an empty
    // payload, and invalid protobuf.
    let unknown_action: &[u8] = &[0x12, 0x05, 0xba, 0x3e, 0x02, 0x08, 0x01];
    let bad_level: &[u8] = &[0x12, 0x06, 0x20, 0xff, 0xff, 0xff, 0xff, 0x0f];
    for payload in [unknown_action, bad_level, b"".as_slice(), b"\xff\xff\xff".as_slice()] {
        for node in &nodes[..2] {
            let response = send(&impostor, node, &append(&impostor, FAR_TERM, &[payload]));
            let code = response.expect_err("the entry is rejected").code();
            assert_eq!(code, Code::InvalidArgument, "{payload:?}");
            let stream = vec![append(&impostor, FAR_TERM, &[payload]).encode_to_vec()];
            let responses = impostor.exchange(node, APPEND, stream);
            assert!(responses.is_ok_and(|responses| responses.is_empty()), "{payload:?}");
        }
    }
    assert_all_serving(&nodes, &mut daemons, "after");
    daemons.into_iter().for_each(Daemon::kill);
    let mut daemons: Vec<_> = nodes[..2].iter().map(Node::start).collect();
    assert_all_serving(&nodes, &mut daemons, "after-a-restart");
}

// Covers case 41 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn misplaced_stale_or_oversized_entries_change_nothing() {
    let nodes = nodes::<3>();
    let (impostor, mut daemons) = compromise_manager(&nodes);
    // The encoding of a no-op entry.
    let no_op: &[u8] = &[0x0a, 0x00];
    for node in &nodes[..2] {
        let old = send(&impostor, node, &append(&impostor, 0, &[no_op]));
        let old = old.expect("the manager responds");
        assert!(old.higher_vote.is_some() && old.kept.is_none(), "entry from an old term: {old:?}");
        let gap = send(&impostor, node, &append(&impostor, FAR_TERM, &[no_op]));
        let gap = gap.expect("the manager responds");
        assert!(gap.kept.is_none(), "entry after a gap: {gap:?}");
        let mut request = append(&impostor, FAR_TERM, &[no_op, no_op]);
        request.entries[1].id = Some(log_id(&impostor, FAR_TERM, u64::MAX));
        let with_holes = send(&impostor, node, &request);
        assert!(
            with_holes.is_err() || with_holes.is_ok_and(|response| response.kept.is_none()),
            "non-contiguous entries were accepted"
        );
        let payload = vec![b'x'; 80 << 20];
        let oversized = send(&impostor, node, &append(&impostor, FAR_TERM, &[&payload]));
        assert!(oversized.is_err(), "an 80 MiB entry was accepted");
        let empty = send(&impostor, node, &AppendRequest::default());
        assert_eq!(empty.expect_err("the empty request is rejected").code(), Code::InvalidArgument);
    }
    assert_all_serving(&nodes, &mut daemons, "after");
}
