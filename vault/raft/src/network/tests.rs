//! Sends a leader's messages to a manager that has committed entries, and tests which of them it
//! treats as a conflict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::keys::seal::Epoch;
use coffer_core::node::peer_set::MemberList;
use coffer_core::state::command::{Action, Command, KeysAction};
use coffer_core::time::Timestamp;
use coffer_proto::v1;
use coffer_proto::v1::raft_client::RaftClient;
use coffer_proto::v1::raft_server::RaftServer;
use coffer_proto::v1::raft_snapshot_piece::Piece;
use coffer_storage::log::Position;
use coffer_tls::peer::ProvenIdentity;
use futures_util::stream;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use tonic::{Code, Request};

use super::{Envelope, RpcHandler, wire};
use crate::consensus::Consensus;
use crate::machine::ApplyEffects;
use crate::tests::{command, member, stores, wait_until, with_consensus};
use crate::types::{Entry, Member, Membership, Payload, Proposal, StampedId, Types, Vote, log_id};

/// The Raft ID of the manager under test. It is a learner, so it never starts an election.
const FOLLOWER: u8 = 1;
/// The Raft ID of the leader of every term.
const LEADER: u8 = 2;
/// The term of each entry that the follower has committed.
const COMMITTED_TERMS: &[u64] = &[1, 1, 2, 2];
const COMMITTED_INDEX: u64 = 3;

/// A leader in the term of its last entry, which calls the follower without a network.
struct Leader {
    log: Vec<Entry>,
    follower: RpcHandler,
}

impl Leader {
    /// Creates a leader whose log has one entry for each of `terms`: a membership, then commands.
    fn new(follower: &Consensus, terms: &[u64]) -> Self {
        let members = [FOLLOWER, LEADER].map(|id| (u64::from(id), Member::from(member(id))));
        let voters = vec![BTreeSet::from([u64::from(LEADER)])];
        let membership = Membership::new(voters, BTreeMap::from(members)).unwrap();
        let command = Arc::new(command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into()))));
        let log = (0..).zip(terms).map(|(index, &term)| {
            let payload = if index == 0 {
                Payload::Membership(membership.clone())
            } else {
                Payload::Normal(Proposal(Arc::clone(&command)))
            };
            Entry { log_id: log_id(Position { term, node: LEADER.into(), index }), payload }
        });
        Self { log: log.collect(), follower: follower.rpc_handler() }
    }

    fn vote(&self) -> Vote {
        let last = self.log.last().unwrap();
        Vote::new_committed(last.log_id.committed_leader_id().term, LEADER.into())
    }

    fn client(&self) -> RaftClient<RaftServer<RpcHandler>> {
        RaftClient::new(RaftServer::<RpcHandler>::new(self.follower.clone()))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let envelope = Envelope { raft_id: LEADER.into(), ..self.follower.peers.envelope };
        let mut request = envelope.request(FOLLOWER.into(), message);
        request.extensions_mut().insert(ProvenIdentity::Peer(member(LEADER).keys[0]));
        request
    }

    /// Builds a message with the entries from index `first` on.
    fn entries_from(&self, first: usize) -> v1::RaftAppendRequest {
        let previous = self.log[..first].last();
        let request = AppendEntriesRequest::<Types> {
            vote: self.vote(),
            prev_log_id: previous.map(|entry| entry.log_id),
            entries: self.log[first..].to_vec(),
            leader_commit: None,
        };
        v1::RaftAppendRequest {
            earlier_command: previous.and_then(StampedId::of).map(StampedId::encode),
            ..wire::encode_append(&request, &self.follower.peers.log, &self.follower.peers.views)
        }
    }

    /// Returns Raft's response, or `None` if the follower refuses the message before Raft sees it.
    async fn append(&self, message: v1::RaftAppendRequest) -> Option<AppendResult<Types>> {
        let responses = self.client().append(self.request(stream::iter([message]))).await.ok()?;
        let response = responses.into_inner().message().await.unwrap()?;
        Some(wire::decode_appended(response).unwrap())
    }

    async fn heartbeat(&self, message: v1::RaftAppendRequest) -> Result<(), Code> {
        let response = self.client().heartbeat(self.request(message)).await;
        response.map(drop).map_err(|status| status.code())
    }

    /// Returns the header and the contents of a snapshot of the whole log.
    async fn build_snapshot(&self) -> [Piece; 2] {
        let dir = coffer_testkit::temp_dir();
        let (_log, mut machine) = stores(&dir).unwrap();
        for entry in &self.log {
            machine.apply_one(entry.clone(), &mut ApplyEffects::default());
        }
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let bytes = built.snapshot.folder.read(&built.snapshot.name).unwrap();
        [Piece::Head(wire::encode_meta(&self.vote(), &built.meta)), Piece::Bytes(bytes)]
    }

    async fn send_snapshot(&self, pieces: Vec<Piece>) -> Result<(), Code> {
        let pieces = pieces.into_iter().map(|piece| v1::RaftSnapshotPiece { piece: Some(piece) });
        let response = self.client().snapshot(self.request(stream::iter(pieces))).await;
        response.map(drop).map_err(|status| status.code())
    }
}

/// Makes a new manager commit the entries in `COMMITTED_TERMS`, and returns their leader.
async fn commit_entries(follower: &Consensus) -> Leader {
    let leader = Leader::new(follower, COMMITTED_TERMS);
    let members = MemberList { index: 0, members: vec![member(FOLLOWER), member(LEADER)] };
    leader.follower.peers.dialer.update(|peers| peers.set_joined(members));
    leader.follower.peers.dialer.start_raft();
    let last = leader.log.last().map(|entry| entry.log_id);
    let committed = last.as_ref().map(crate::codec::encode_id);
    let message = v1::RaftAppendRequest { committed, ..leader.entries_from(0) };
    assert_eq!(leader.append(message).await, Some(Ok(last)));
    wait_until("the entries are applied", || follower.view().applied == last).await;
    leader
}

#[test]
fn conflicting_entries_stop_the_manager_across_restarts() {
    let dir = coffer_testkit::temp_dir();
    with_consensus(&dir, async |follower| {
        commit_entries(follower).await;
        let leader = Leader::new(follower, &[1, 1, 3, 3]);
        assert_eq!(leader.append(leader.entries_from(2)).await, None);
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
    with_consensus(&dir, async |restarted| {
        assert_eq!(restarted.conflict_index(), Some(COMMITTED_INDEX));
    });
}

#[test]
fn other_payload_under_a_committed_id_is_a_conflict() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        let mut leader = commit_entries(follower).await;
        let repeated = leader.append(leader.entries_from(0)).await;
        assert_eq!(repeated, Some(Ok(Some(leader.log[3].log_id))));
        // A blank entry has no timestamp that could reveal the difference.
        leader.log[3].payload = Payload::Blank;
        assert_eq!(leader.append(leader.entries_from(2)).await, None);
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

#[test]
fn heartbeat_with_another_previous_timestamp_is_a_conflict() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        let leader = commit_entries(follower).await;
        let mut heartbeat = leader.entries_from(leader.log.len());
        assert_eq!(leader.heartbeat(heartbeat.clone()).await, Ok(()));
        heartbeat.earlier_command.as_mut().unwrap().stamp_ns = 7;
        assert_eq!(leader.heartbeat(heartbeat).await, Err(Code::FailedPrecondition));
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

/// A manager that was killed may not know that its last entries were committed.
#[test]
fn other_timestamp_under_an_uncommitted_id_is_a_conflict() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        commit_entries(follower).await;
        let leader = Leader::new(follower, &[1, 1, 2, 2, 3]);
        leader.append(leader.entries_from(4)).await.unwrap().unwrap();

        let restored = Leader { log: leader_with_reused_term(follower).log, ..leader };
        assert_eq!(restored.append(restored.entries_from(5)).await, None);
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

/// The leader's clock cannot be stopped here, so the command comes from another era, which makes
/// the leader start from the command's own time. Two copies can agree by chance, but not all four.
#[test]
fn forwarded_command_gets_different_timestamps_in_copies_of_a_log() {
    let action = Action::Keys(KeysAction::WantEpochAfter(Epoch(1)));
    let forwarded = Command { era: 1, ..command(action) };

    let mut stamps = BTreeSet::new();
    for _ in 0..4 {
        with_consensus(&coffer_testkit::temp_dir(), async |leader| {
            forward_to_only_manager(leader, &forwarded).await;
            stamps.insert(leader.view().first_commands[0].stamp);
        });
    }

    assert!(stamps.len() > 1, "{stamps:?}");
}

/// Starts a cluster, and commits a command that a newly joined manager forwards.
async fn forward_to_only_manager(leader: &Consensus, command: &Command) {
    leader.bootstrap(member(1)).await.unwrap();
    leader.wait_until_leader().await.unwrap();

    let handler = leader.rpc_handler();
    let members = MemberList { index: u64::MAX, members: vec![member(1), member(2)] };
    handler.peers.dialer.update(|peers| peers.set_joined(members));
    handler.peers.dialer.start_raft();

    let message = v1::ProposeRequest { command: Some(crate::codec::command_to(command)) };
    let mut request = Envelope { raft_id: 2, ..handler.peers.envelope }.request(1, message);
    request.extensions_mut().insert(ProvenIdentity::Peer(member(2).keys[0]));
    RaftClient::new(RaftServer::<RpcHandler>::new(handler)).propose(request).await.unwrap();

    wait_until("the command is applied", || !leader.view().first_commands.is_empty()).await;
}

#[test]
fn entries_from_a_deposed_leader_are_no_conflict() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        let current = commit_entries(follower).await;
        let deposed = Leader::new(follower, &[1, 1, 1, 1]);
        let response = deposed.append(deposed.entries_from(2)).await;
        assert_eq!(response, Some(Err(AppendError::HigherVote(current.vote()))));
        assert_eq!(follower.conflict_index(), None);
    });
}

#[test]
fn conflicting_snapshot_is_recognized_by_its_header() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        commit_entries(follower).await;
        let leader = Leader::new(follower, &[1, 1, 3, 3]);
        let [header, _contents] = leader.build_snapshot().await;
        assert_eq!(leader.send_snapshot(vec![header]).await, Err(Code::FailedPrecondition));
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

/// Both snapshots have the same header, which names no entry that contradicts the follower's log.
#[test]
fn snapshot_is_installed_only_if_its_terms_agree() {
    for (terms, expected, conflict_index, applied_index) in [
        ([1, 1, 2, 2, 3, 3], Ok(()), None, 5),
        ([1, 1, 1, 1, 3, 3], Err(Code::FailedPrecondition), Some(COMMITTED_INDEX), COMMITTED_INDEX),
    ] {
        with_consensus(&coffer_testkit::temp_dir(), async |follower| {
            commit_entries(follower).await;
            let leader = Leader::new(follower, &terms);
            let pieces = leader.build_snapshot().await;
            assert_eq!(leader.send_snapshot(pieces.into()).await, expected, "{terms:?}");
            assert_eq!(follower.conflict_index(), conflict_index, "{terms:?}");
            assert_eq!(follower.view().applied_index(), applied_index, "{terms:?}");
        });
    }
}

#[test]
fn timestamp_without_a_log_id_is_refused() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        let leader = commit_entries(follower).await;
        let mut heartbeat = leader.entries_from(leader.log.len());
        heartbeat.earlier_command.as_mut().unwrap().id = None;
        assert_eq!(leader.heartbeat(heartbeat).await, Err(Code::InvalidArgument));
        assert_eq!(follower.conflict_index(), None);
    });
}

/// Returns a leader that was elected in term 2 again, and wrote other commands under the same IDs.
fn leader_with_reused_term(follower: &Consensus) -> Leader {
    let mut leader = Leader::new(follower, &[1, 1, 2, 2, 3, 3]);
    for entry in &mut leader.log[2..] {
        let Payload::Normal(Proposal(command)) = &mut entry.payload else { continue };
        Arc::make_mut(command).at = Timestamp::from_nanos(7);
    }
    leader
}

#[test]
fn snapshot_with_a_reused_term_is_a_conflict() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        commit_entries(follower).await;
        let leader = leader_with_reused_term(follower);
        let pieces = leader.build_snapshot().await;
        assert_eq!(leader.send_snapshot(pieces.into()).await, Err(Code::FailedPrecondition));
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

#[test]
fn reused_term_is_a_conflict_after_the_leader_has_purged_it() {
    with_consensus(&coffer_testkit::temp_dir(), async |follower| {
        commit_entries(follower).await;
        let leader = leader_with_reused_term(follower);
        let dir = coffer_testkit::temp_dir();
        let (empty_log, machine) = stores(&dir).unwrap();
        for entry in &leader.log {
            machine.apply_one(entry.clone(), &mut ApplyEffects::default());
        }
        let request = wire::decode_append(leader.entries_from(4)).unwrap();
        let message = wire::encode_append(&request, &empty_log, &machine.views());
        assert_eq!(leader.append(message).await, None);
        assert_eq!(follower.conflict_index(), Some(COMMITTED_INDEX));
    });
}

/// The follower holds the previous entry of each message, and has not committed term 3 or 4.
#[test]
fn difference_before_a_shared_entry_is_a_conflict() {
    for (terms, conflict_index) in [
        ([1, 1, 2, 2, 3, 4, 5], None),
        ([1, 1, 1, 2, 3, 4, 5], Some(COMMITTED_INDEX)),
        ([1, 1, 2, 2, 4, 4, 4], Some(COMMITTED_INDEX)),
        // The leader was deposed, and its log replaced, after it had prepared the message.
        ([1, 1, 2, 2, 2, 6, 6], None),
    ] {
        with_consensus(&coffer_testkit::temp_dir(), async |follower| {
            commit_entries(follower).await;
            let leader = Leader::new(follower, &[1, 1, 2, 2, 3, 4]);
            leader.append(leader.entries_from(4)).await.unwrap().unwrap();
            let log = Leader::new(follower, &terms).log;
            let bounds = log
                .chunk_by(|entry, next| entry.log_id.leader_id == next.log_id.leader_id)
                .flat_map(|term| [&term[0], &term[term.len() - 1]]);
            let term_bounds = bounds.map(|entry| crate::codec::encode_id(&entry.log_id)).collect();
            leader.append(v1::RaftAppendRequest { term_bounds, ..leader.entries_from(6) }).await;
            assert_eq!(follower.conflict_index(), conflict_index, "{terms:?}");
        });
    }
}
