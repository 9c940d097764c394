//! Converts Raft messages between openraft's types and protobuf, validating incoming ones.

use coffer_core::keys::seal::{Epoch, KEY_BYTES};
use coffer_core::node::election::ElectionReason;
use coffer_proto::v1;
use coffer_storage::keyring::ExportedKeys;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use tokio::sync::watch;
use tonic::Status;
use zeroize::Zeroizing;

use crate::codec::{
    self, CodecError, decode_id, decode_payload, encode_id, encode_payload, required,
};
use crate::conflict::remembered_command;
use crate::history::LogTip;
use crate::machine::View;
use crate::store::LogStore;
use crate::types::{Entry, LogId, SnapshotMeta, StampedId, StoredMembership, Types, Vote};

pub fn encode_data_keys(keys: &ExportedKeys) -> Vec<v1::DataKey> {
    keys.iter().map(|(epoch, key)| v1::DataKey { epoch: epoch.0, key: key.to_vec() }).collect()
}

pub fn decode_data_keys(keys: Vec<v1::DataKey>) -> Result<ExportedKeys, Status> {
    let decoded = keys.into_iter().map(|data_key| {
        let bytes = Zeroizing::new(data_key.key);
        let key: [u8; KEY_BYTES] = bytes.as_slice().try_into().ok()?;
        Some((Epoch(data_key.epoch), Zeroizing::new(key))).filter(|(epoch, _)| epoch.0 > 0)
    });
    decoded
        .collect::<Option<ExportedKeys>>()
        .ok_or_else(|| Status::invalid_argument("invalid data keys"))
}

pub fn encode_tip(tip: LogTip) -> v1::LogTip {
    v1::LogTip {
        applied: Some(encode_id(&tip.applied)),
        first_command: tip.first_command.map(StampedId::encode),
        membership_index: tip.membership_index,
        term_bounds: tip.term_bounds.into_iter().map(|id| encode_id(&id)).collect(),
    }
}

pub fn decode_tip(tip: v1::LogTip) -> Result<LogTip, CodecError> {
    Ok(LogTip {
        applied: decode_id(required("the last applied entry", tip.applied)?),
        first_command: tip.first_command.map(StampedId::decode).transpose()?,
        membership_index: tip.membership_index,
        term_bounds: tip.term_bounds.into_iter().map(decode_id).collect(),
    })
}

pub(super) fn encode_vote(vote: &Vote) -> v1::RaftVote {
    let term = vote.leader_id.term;
    let node = vote.leader_id.node_id;
    v1::RaftVote { term, node, committed: vote.committed }
}

pub(super) fn decode_vote(vote: Option<v1::RaftVote>) -> Result<Vote, CodecError> {
    let v1::RaftVote { term, node, committed } = required("vote", vote)?;
    Ok(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

pub(super) fn encode_vote_request(
    request: &VoteRequest<Types>,
    is_pre_vote: bool,
    term_bounds: &[LogId],
) -> v1::RaftVoteRequest {
    v1::RaftVoteRequest {
        vote: Some(encode_vote(&request.vote)),
        last: request.last_log_id.as_ref().map(encode_id),
        is_pre_vote,
        is_leadership_transfer: request.leadership_transfer_from.is_some(),
        term_bounds: term_bounds.iter().map(encode_id).collect(),
    }
}

/// Decodes a vote request for a manager whose own vote is `current`.
///
/// A leadership transfer overrides the lease of the leader that requested it. The successor
/// campaigns in the next term, so a delayed request cannot override the lease of a later term.
pub(super) fn decode_vote_request(
    request: v1::RaftVoteRequest,
    current: Vote,
) -> Result<VoteRequest<Types>, CodecError> {
    let mut decoded =
        VoteRequest::<Types>::new(decode_vote(request.vote)?, request.last.map(decode_id));
    let is_next_term = current.leader_id.term.checked_add(1) == Some(decoded.vote.leader_id.term);
    decoded.leadership_transfer_from =
        (request.is_leadership_transfer && is_next_term).then_some(current);
    Ok(decoded)
}

pub(super) fn encode_vote_response(response: &VoteResponse<Types>) -> v1::RaftVoteResponse {
    v1::RaftVoteResponse {
        vote: Some(encode_vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(encode_id),
    }
}

pub(super) fn decode_vote_response(
    response: v1::RaftVoteResponse,
) -> Result<VoteResponse<Types>, CodecError> {
    let last = response.last.map(decode_id);
    Ok(VoteResponse::new(decode_vote(response.vote)?, last, response.granted))
}

pub(super) fn encode_append(
    request: &AppendEntriesRequest<Types>,
    log: &LogStore,
    views: &watch::Receiver<View>,
) -> v1::RaftAppendRequest {
    let entry = |entry: &Entry| v1::RaftEntry {
        id: Some(encode_id(&entry.log_id)),
        payload: encode_payload(&entry.payload).into(),
    };
    v1::RaftAppendRequest {
        vote: Some(encode_vote(&request.vote)),
        previous: request.prev_log_id.as_ref().map(encode_id),
        entries: request.entries.iter().map(entry).collect(),
        committed: request.leader_commit.as_ref().map(encode_id),
        keys: Vec::new(),
        term_bounds: Vec::new(),
        election_reason: String::new(),
        earlier_command: request
            .prev_log_id
            .and_then(|id| remembered_command(id, log, views))
            .map(StampedId::encode),
    }
}

/// Decodes an append request. Entries must be contiguous, so that Raft receives exactly what is in
/// the sender's log.
pub(super) fn decode_append(
    request: v1::RaftAppendRequest,
) -> Result<AppendEntriesRequest<Types>, CodecError> {
    let prev_log_id = request.previous.map(decode_id);
    let mut next = prev_log_id.as_ref().map_or(0, |id| id.index().saturating_add(1));
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let id = decode_id(required("log ID", entry.id)?);
        if id.index() != next {
            return Err(CodecError::Range { field: "log ID" });
        }
        next = next.saturating_add(1);
        entries.push(Entry::new(id, decode_payload(entry.payload)?));
    }
    Ok(AppendEntriesRequest {
        vote: decode_vote(request.vote)?,
        prev_log_id,
        entries,
        leader_commit: request.committed.map(decode_id),
    })
}

pub(super) fn encode_appended(result: &AppendResult<Types>) -> v1::RaftAppendResponse {
    use v1::raft_append_response::Outcome;
    let outcome = match result {
        Ok(last_id) => {
            Outcome::Appended(v1::RaftAppended { upto: last_id.as_ref().map(encode_id) })
        }
        Err(AppendError::Conflict { log_id: expected, hint: _ }) => {
            Outcome::Conflict(v1::RaftConflict { expected: Some(encode_id(expected)) })
        }
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(encode_vote(vote)),
    };
    v1::RaftAppendResponse { outcome: Some(outcome) }
}

pub(super) fn decode_appended(
    response: v1::RaftAppendResponse,
) -> Result<AppendResult<Types>, CodecError> {
    use v1::raft_append_response::Outcome;
    Ok(match required("outcome", response.outcome)? {
        Outcome::Appended(appended) => Ok(appended.upto.map(decode_id)),
        Outcome::Conflict(conflict) => {
            let expected = required("expected", conflict.expected)?;
            Err(AppendError::Conflict { log_id: decode_id(expected), hint: None })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(decode_vote(Some(vote))?)),
    })
}

pub(super) fn encode_meta(vote: &Vote, meta: &SnapshotMeta) -> v1::RaftSnapshotHead {
    v1::RaftSnapshotHead {
        vote: Some(encode_vote(vote)),
        last: meta.last_log_id.as_ref().map(encode_id),
        membership_at: meta.last_membership.log_id().as_ref().map(encode_id),
        membership: Some(codec::encode_membership(meta.last_membership.membership())),
        keys: Vec::new(),
    }
}

pub(super) fn decode_meta(head: v1::RaftSnapshotHead) -> Result<(Vote, SnapshotMeta), CodecError> {
    let membership = codec::decode_membership(head.membership)?;
    let meta = SnapshotMeta {
        last_log_id: head.last.map(decode_id),
        last_membership: StoredMembership::new(head.membership_at.map(decode_id), membership),
    };
    Ok((decode_vote(head.vote)?, meta))
}

pub(super) fn encode_hand_over(
    request: &TransferLeaderRequest<Types>,
    reason: ElectionReason,
) -> v1::RaftHandOverRequest {
    v1::RaftHandOverRequest {
        from: Some(encode_vote(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(encode_id),
        reason: reason.label().to_owned(),
    }
}

pub(super) fn decode_hand_over(
    request: v1::RaftHandOverRequest,
) -> Result<TransferLeaderRequest<Types>, CodecError> {
    let last = request.last.map(decode_id);
    Ok(TransferLeaderRequest::new(decode_vote(request.from)?, request.to, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_overrides_only_the_previous_terms_lease() {
        let leader = Vote::new_committed(4, 1);
        for (sent, current, expected) in [
            (Some(leader), leader, Some(leader)),
            (Some(leader), Vote::new_committed(5, 2), None),
            (None, leader, None),
        ] {
            let mut request = VoteRequest::<Types>::new(Vote::new(5, 3), None);
            request.leadership_transfer_from = sent;
            let received =
                decode_vote_request(encode_vote_request(&request, false, &[]), current).unwrap();
            assert_eq!(received.leadership_transfer_from, expected, "{sent:?} to {current}");
        }
    }
}
