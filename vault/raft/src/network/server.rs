//! Handles incoming Raft RPCs. The API's authorization layer has already checked that the caller is
//! a manager of this cluster.

use std::pin::Pin;
use std::sync::Arc;

use coffer_core::feature::Level;
use coffer_core::id::NodeId;
use coffer_core::limits::SNAPSHOT_FILE_BYTES_MAX;
use coffer_core::node::KeyPin;
use coffer_core::node::election::ElectionReason;
use coffer_core::number::saturate;
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_os::clock::Stamps;
use coffer_os::error_chain::chain;
use coffer_os::{entropy, simulation};
use coffer_proto::v1;
use coffer_proto::v1::raft_server::Raft as RaftCalls;
use coffer_storage::dir::Dir;
use coffer_tls::peer::ProvenIdentity;
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::AppendEntriesRequest;
use openraft::{Raft, ReadPolicy};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::client::Peers;
use super::last_event::LastEventTime;
use super::wire;
use crate::batcher::{ProposalBatcher, RaftStopped};
use crate::codec::{self, CodecError};
use crate::conflict::{self, LeaderLog};
use crate::machine::{DRAFT_SUFFIX, DraftFile, Machine, Snapshot, SnapshotFile, View, read_view};
use crate::types::{Proposal, StampedId, Types, with_jitter};

/// The number of appends per stream that can be queued for Raft before the sender has to wait.
const APPENDS_WAITING: usize = 16;

/// The handler for incoming Raft RPCs.
#[derive(Clone)]
pub struct RpcHandler {
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) batcher: ProposalBatcher,
    /// The directory that incoming snapshots are written to.
    pub(crate) snapshots: Arc<dyn Dir>,
    /// The leader's timestamp source, for forwarded commands.
    pub(crate) stamps: Arc<Stamps>,
    /// The time of the last contact with a leader.
    pub(crate) leader_contact: LastEventTime,
    /// When this manager last received part of a snapshot, or log entries from before it joined.
    pub(crate) copy_progress: LastEventTime,
    /// The state that is shared with outgoing calls, such as the log, the keys and the known peers.
    pub(crate) peers: Peers,
}

/// The manager that made a call.
#[derive(Clone, Copy)]
struct Sender {
    raft_id: u64,
    key: KeyPin,
}

fn decode_error(error: CodecError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Returns the status to report when the local Raft instance has stopped.
fn raft_stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Returns whether a planted bug admits callers that are no longer Raft members.
#[cfg(feature = "planted")]
fn trusts_former_members() -> bool {
    planted::on(Bug::RemovedMemberTrusted) || planted::on(Bug::DemotedMemberTrusted)
}

impl RpcHandler {
    /// Returns the caller, provided that it is the member that it claims to be.
    fn authenticate<T>(&self, request: &Request<T>) -> Result<Sender, Status> {
        let raft_id = self.peers.envelope.verify(request.metadata())?;
        let key = request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::peer_key);
        let key = key.ok_or_else(|| Status::permission_denied("this call needs a peer key"))?;
        if !self.peers.dialer.is_raft_started() {
            return Err(Status::unavailable("this manager is starting"));
        }
        let sender = Sender { raft_id, key };
        self.require_member(sender)?;
        Ok(sender)
    }

    /// Checks that the sender is a Raft member, and returns its node ID, which only a planted bug
    /// leaves out. Streams repeat this check for each message, because a member may be removed or
    /// change its key while a stream is open.
    fn require_member(&self, sender: Sender) -> Result<Option<NodeId>, Status> {
        self.peers.conflict.require_none()?;
        match self.peers.dialer.peer_by_key(sender.key) {
            #[cfg(feature = "planted")]
            Some((id, _)) if planted::on(Bug::DemotedVoterRejected) && self.is_demoted(id) => {
                Err(Status::permission_denied("the caller was demoted"))
            }
            Some((id, raft_id)) if raft_id == sender.raft_id => Ok(Some(id)),
            #[cfg(feature = "planted")]
            _ if trusts_former_members() => Ok(None),
            Some(_) => Err(Status::permission_denied("the peer key belongs to another manager")),
            None => Err(Status::permission_denied("the caller is not a member of Raft")),
        }
    }

    #[cfg(feature = "planted")]
    fn is_demoted(&self, id: NodeId) -> bool {
        let view = self.peers.views.borrow();
        view.state.node(id).is_some_and(|node| node.raft_peer.demotion.is_some())
    }

    /// Stores the data keys that the leader sent with entries or a snapshot, and flushes them to
    /// disk.
    async fn store_keys(&self, received: Vec<v1::DataKey>) -> Result<(), Status> {
        if received.is_empty() {
            return Ok(());
        }
        let received = wire::decode_data_keys(received)?;
        let keys = Arc::clone(&self.peers.keys);
        let in_use = self.peers.views.borrow().state.epoch();
        let result = simulation::blocking(move || keys.import(&received, in_use)).await;
        result.map_err(raft_stopped)?.map_err(|error| Status::internal(chain(&error)))
    }

    /// Decodes a leader's entries or heartbeat, and checks them against the committed entries.
    async fn parse_append(
        &self,
        request: v1::RaftAppendRequest,
    ) -> Result<AppendEntriesRequest<Types>, Status> {
        self.leader_contact.record();
        let earlier_command =
            request.earlier_command.map(StampedId::decode).transpose().map_err(decode_error)?;
        let term_bounds: Vec<_> =
            request.term_bounds.iter().copied().map(codec::decode_id).collect();
        let reason = ElectionReason::from_label(&request.election_reason);
        let append = wire::decode_append(request).map_err(decode_error)?;

        let leader = LeaderLog {
            vote: append.vote,
            ids: &[append.prev_log_id, append.leader_commit],
            term_bounds: &term_bounds,
            earlier_commands: earlier_command.as_slice(),
            entries: &append.entries,
        };
        self.peers.conflict.check(&self.raft, &self.peers.log, &self.peers.views, leader).await?;

        self.peers.leader_changes.record(append.vote, reason);
        Ok(append)
    }

    /// Validates one request from an append stream, and stores its keys.
    async fn accept(
        &self,
        from: Sender,
        mut request: v1::RaftAppendRequest,
    ) -> Result<AppendEntriesRequest<Types>, Status> {
        self.require_member(from)?;
        check_vote_owner(from, request.vote.as_ref())?;
        let keys = std::mem::take(&mut request.keys);
        let append = self.parse_append(request).await?;
        // A manager's Raft ID is the index of the log entry that admitted it.
        let admission_index = self.peers.envelope.raft_id;
        if append.entries.first().is_some_and(|entry| entry.log_id.index() <= admission_index) {
            self.copy_progress.record();
        }
        self.store_keys(keys).await?;
        Ok(append)
    }

    /// Authenticates a request that carries a vote, so that no manager can vote or lead on behalf
    /// of another.
    fn authenticate_vote<T>(
        &self,
        request: &Request<T>,
        vote: Option<&v1::RaftVote>,
    ) -> Result<(), Status> {
        check_vote_owner(self.authenticate(request)?, vote)
    }
}

/// Checks that a vote belongs to the manager that sent it.
fn check_vote_owner(from: Sender, vote: Option<&v1::RaftVote>) -> Result<(), Status> {
    if vote.is_none_or(|vote| vote.node == from.raft_id) {
        Ok(())
    } else {
        Err(Status::permission_denied("the vote belongs to another manager"))
    }
}

impl RpcHandler {
    /// Writes the rest of a snapshot's stream to a new file.
    async fn receive_pieces(
        &self,
        name: &str,
        pieces: &mut Streaming<v1::RaftSnapshotPiece>,
    ) -> Result<(), Status> {
        let to_status = |error: std::io::Error| Status::internal(format!("snapshot: {error}"));
        let file = self.snapshots.create(name).map_err(to_status)?;
        let mut length = 0_u64;
        while let Some(piece) = pieces.message().await? {
            let Some(v1::raft_snapshot_piece::Piece::Bytes(bytes)) = piece.piece else {
                return Err(Status::invalid_argument("a snapshot must have only one header"));
            };

            let new_length = length.saturating_add(saturate(bytes.len()));
            if new_length > SNAPSHOT_FILE_BYTES_MAX {
                return Err(Status::resource_exhausted("the snapshot exceeds the maximum size"));
            }

            let file = Arc::clone(&file);
            let offset = length;
            let written = simulation::blocking(move || file.write_at(offset, &bytes)).await;
            written.flatten().map_err(to_status)?;
            length = new_length;
            self.copy_progress.record();
        }
        Ok(())
    }

    /// Reads a received snapshot in full.
    async fn read_whole(&self, name: &str) -> Result<View, Status> {
        let dir = Arc::clone(&self.snapshots);
        let name = name.to_owned();
        let ring = self.peers.keys.ring();
        let cluster = self.peers.envelope.cluster;
        let read_snapshot = move || read_view(&name, dir.as_ref(), &ring, cluster);
        let result = simulation::blocking(read_snapshot).await;
        let result = result.map_err(|error| Status::internal(format!("snapshot: {error}")))?;
        result.map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

type AppendResponses = Pin<Box<dyn Stream<Item = Result<v1::RaftAppendResponse, Status>> + Send>>;

impl RaftCalls for RpcHandler {
    type AppendStream = AppendResponses;

    async fn vote(
        &self,
        request: Request<v1::RaftVoteRequest>,
    ) -> Result<Response<v1::RaftVoteResponse>, Status> {
        self.authenticate_vote(&request, request.get_ref().vote.as_ref())?;
        let message = request.into_inner();
        let term_bounds = message.term_bounds.iter().copied().map(codec::decode_id).collect();
        conflict::check_candidate(&self.raft, term_bounds).await?;
        let is_pre_vote = message.is_pre_vote;
        let current = self.raft.server_metrics().borrow_watched().vote;
        let vote_request = wire::decode_vote_request(message, current).map_err(decode_error)?;
        let response = if is_pre_vote {
            self.raft.pre_vote(vote_request).await
        } else {
            self.raft.vote(vote_request).await
        };
        Ok(Response::new(wire::encode_vote_response(&response.map_err(raft_stopped)?)))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::RaftAppendRequest>,
    ) -> Result<Response<v1::RaftAppendResponse>, Status> {
        self.authenticate_vote(&request, request.get_ref().vote.as_ref())?;
        let append = self.parse_append(request.into_inner()).await?;
        let result = self.raft.append_entries(append).await.map_err(raft_stopped)?;
        Ok(Response::new(wire::encode_appended(&result)))
    }

    async fn append(
        &self,
        request: Request<Streaming<v1::RaftAppendRequest>>,
    ) -> Result<Response<AppendResponses>, Status> {
        let from = self.authenticate(&request)?;
        let (sender, appends) = mpsc::channel::<AppendEntriesRequest<Types>>(APPENDS_WAITING);
        tokio::spawn(read_appends(self.clone(), from, request.into_inner(), sender));
        let responses = self.raft.stream_append(ReceiverStream::new(appends));
        let responses = responses.map(|response| match response {
            Ok(result) => Ok(wire::encode_appended(&result)),
            Err(fatal) => Err(raft_stopped(fatal)),
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<v1::RaftSnapshotPiece>>,
    ) -> Result<Response<v1::RaftSnapshotResponse>, Status> {
        let from = self.authenticate(&request)?;
        let mut pieces = request.into_inner();
        let first = pieces.message().await?.and_then(|piece| piece.piece);
        let Some(v1::raft_snapshot_piece::Piece::Head(mut head)) = first else {
            return Err(Status::invalid_argument("a snapshot must start with a header"));
        };

        check_vote_owner(from, head.vote.as_ref())?;
        let keys = std::mem::take(&mut head.keys);
        let (vote, meta) = wire::decode_meta(head).map_err(decode_error)?;

        // Check for a conflict with the leader's log before storing anything that it sent.
        let Peers { conflict, log, views, .. } = &self.peers;
        let header_ids = &[meta.last_log_id, *meta.last_membership.log_id()];
        conflict.check(&self.raft, log, views, LeaderLog::from_ids(vote, header_ids)).await?;

        // The snapshot is encrypted, so it can only be read once its keys have been stored.
        self.store_keys(keys).await?;

        // The guard removes the file if the transfer or a later check fails.
        let name = format!("incoming-{:016x}{DRAFT_SUFFIX}", u64::from_le_bytes(entropy::random()));
        let draft = DraftFile::new(&self.snapshots, name.clone());
        self.receive_pieces(&name, &mut pieces).await?;

        // Validate the whole snapshot first. If Raft failed to install it, this manager would exit.
        let view = self.read_whole(&name).await?;
        self.copy_progress.record();
        if view.meta() != meta {
            return Err(Status::invalid_argument("snapshot: the contents do not match the header"));
        }

        // Check for a conflict again, because the contents reveal more of the leader's log.
        let leader_log = LeaderLog {
            term_bounds: &view.term_bounds(),
            earlier_commands: &view.first_commands,
            ..LeaderLog::from_ids(vote, header_ids)
        };
        conflict.check(&self.raft, log, views, leader_log).await?;

        let folder = Arc::clone(&self.snapshots);
        let file = SnapshotFile { folder, name, draft: Some(draft), view: Some(Box::new(view)) };
        let snapshot = Snapshot { meta, snapshot: file };

        // The sender may have been removed during the transfer.
        self.require_member(from)?;
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(raft_stopped)?;
        let vote = Some(wire::encode_vote(&response.vote));
        Ok(Response::new(v1::RaftSnapshotResponse { vote }))
    }

    async fn hand_over(
        &self,
        request: Request<v1::RaftHandOverRequest>,
    ) -> Result<Response<v1::RaftHandOverResponse>, Status> {
        self.authenticate_vote(&request, request.get_ref().from.as_ref())?;
        let reason = ElectionReason::from_label(&request.get_ref().reason);
        let transfer = wire::decode_hand_over(request.into_inner()).map_err(decode_error)?;

        self.peers.leader_changes.record_handover(transfer.from_leader().leader_id.term, reason);
        let response = self.raft.handle_transfer_leader(transfer).await.map_err(raft_stopped)?;
        Ok(Response::new(v1::RaftHandOverResponse { accepted: response.is_ok() }))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexResponse>, Status> {
        self.authenticate(&request)?;
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((log_id, _)) => Ok(Response::new(v1::ReadIndexResponse { index: log_id.index() })),
            Err(RaftError::APIError(_)) => Err(not_the_leader()),
            Err(RaftError::Fatal(fatal)) => Err(raft_stopped(fatal)),
        }
    }

    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeResponse>, Status> {
        let sender = self.authenticate(&request)?;
        let proposer = self.require_member(sender)?;
        let Some(command) = request.into_inner().command else {
            return Err(Status::invalid_argument("the request contains no command"));
        };
        let mut command =
            codec::command_from(command, Level::max_supported()).map_err(decode_error)?;

        let is_member = |id| self.peers.dialer.members().iter().any(|member| member.raft_id == id);
        if proposer.is_some_and(|node| !command.action.may_come_from(node, is_member)) {
            return Err(Status::permission_denied("this manager may not propose that change"));
        }

        // Stamp the command with the leader's time. A command from another era of the cluster's
        // clock keeps its own, because the dates in it are no longer right.
        let times = self.stamps.times();
        let stamp = if command.era == times.era { times.stamp } else { command.at };
        command.at = with_jitter(stamp);

        #[cfg(feature = "planted")]
        let proposer = match &command.actor {
            Some(actor) if planted::on(Bug::ForwardedCallerTrusted) => actor.node,
            _ => proposer,
        };
        if let Some(actor) = &mut command.actor {
            // Record which manager forwarded the command, because the rest of the caller's identity
            // comes from that manager and cannot be verified here.
            actor.node = proposer;
        }

        let result = self.batcher.write(Proposal(Arc::new(command))).await;
        match result.map_err(|RaftStopped| raft_stopped("this manager is stopping"))? {
            Ok(response) => {
                let outcome = response.data.0.expect("a command has an outcome");
                let outcome = Some(codec::encode_outcome(&outcome));
                Ok(Response::new(v1::ProposeResponse { index: response.log_id.index(), outcome }))
            }
            // Leadership may have been lost after the command was appended, so the outcome is
            // unknown.
            Err(ClientWriteError::ForwardToLeader(_)) => {
                Err(Status::aborted("this manager is not the leader"))
            }
            Err(other) => Err(Status::internal(other.to_string())),
        }
    }
}

fn not_the_leader() -> Status {
    Status::failed_precondition("this manager is not the leader")
}

/// Passes appends to Raft until the stream ends or a request is invalid.
async fn read_appends(
    handler: RpcHandler,
    sender: Sender,
    mut requests: Streaming<v1::RaftAppendRequest>,
    appends: mpsc::Sender<AppendEntriesRequest<Types>>,
) {
    while let Ok(Some(request)) = requests.message().await {
        let append = match handler.accept(sender, request).await {
            Ok(append) => append,
            Err(status) => return log_rejection(sender.raft_id, &status),
        };
        if appends.send(append).await.is_err() {
            return;
        }
    }
}

fn log_rejection(from: u64, status: &Status) {
    // A denial is expected whenever the leader changes its peer key, so it is not a warning.
    if status.code() == Code::PermissionDenied {
        tracing::info!(from, error = status.message(), "rejected log entries");
    } else {
        tracing::warn!(from, error = status.message(), "cannot accept entries");
    }
}
