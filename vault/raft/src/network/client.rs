//! Outgoing Raft RPCs. Requests to an unreachable manager are always retried after a short delay.

use std::error::Error;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_core::limits::{
    FORWARD_MS_MAX, LEADER_SILENT_MS, PEER_MESSAGE_BYTES_MAX, SNAPSHOT_PIECE_BYTES,
};
use coffer_core::node::election::{ElectionReason, ElectionTimeout};
use coffer_core::state::command::{Command, Outcome};
use coffer_os::simulation;
use coffer_proto::v1;
use coffer_proto::v1::raft_client::RaftClient;
use coffer_storage::keyring::Keyring;
use coffer_storage::keys::Keys;
use coffer_tls::{Dialer, Lane};
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::envelope::Envelope;
use super::last_event::LastEventTime;
use super::wire;
use crate::codec::{self, CodecError};
use crate::conflict::Conflict;
use crate::followers::Followers;
use crate::leader_changes::LeaderChanges;
use crate::machine::{Snapshot, SnapshotFile, View};
use crate::store::LogStore;
use crate::types::{LogId, Member, Types, Vote};

/// The delay before retrying replication to an unreachable manager.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The shared state needed to call other managers.
#[derive(Clone)]
pub(crate) struct Peers {
    pub envelope: Envelope,
    pub dialer: Arc<Dialer>,
    /// The data keys. They are sent before entries and snapshots, so that a majority of managers
    /// has the key for every committed entry.
    pub keys: Arc<Keys>,
    pub conflict: Arc<Conflict>,
    pub followers: Followers,
    pub views: watch::Receiver<View>,
    pub log: LogStore,
    pub election_timeout: ElectionTimeout,
    pub leader_changes: LeaderChanges,
}

type AppendRpcResult = Result<AppendResult<Types>, RPCError<Types>>;

/// The factory for Raft's connections.
pub(crate) struct Network(pub Peers);

/// A client for one kind of traffic (`Lane`) to one manager.
pub(crate) struct Peer {
    peers: Peers,
    target: u64,
    member: Member,
    lane: Lane,
}

/// An error from forwarding a request to the leader.
#[derive(Debug)]
pub(crate) enum ForwardError {
    /// The request had no effect, so it is safe to retry on any manager.
    NotAccepted,
    /// The request may have been applied.
    Unknown,
}

impl Peers {
    fn client(&self, member: &Member, lane: Lane) -> Result<RaftClient<Channel>, Status> {
        if !self.dialer.is_raft_started() {
            return Err(Status::unavailable("this manager is starting"));
        }
        self.conflict.require_none()?;
        let channel = self.dialer.channel(&member.node_id, lane);
        let client = RaftClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        Ok(client.max_encoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    /// Outlines this manager's log, so that others can compare it with what they have committed.
    fn term_bounds(&self) -> Vec<LogId> {
        let view = self.views.borrow().clone();
        [view.term_bounds(), self.log.term_bounds_after(view.applied_index())].concat()
    }

    fn encode_append(&self, request: &AppendEntriesRequest<Types>) -> v1::RaftAppendRequest {
        let reason = self.leader_changes.record_local_leader(request.vote);
        v1::RaftAppendRequest {
            election_reason: reason.label().to_owned(),
            ..wire::encode_append(request, &self.log, &self.views)
        }
    }

    /// Encodes a stream's next message. It outlines the log unless it continues from `last_sent`.
    fn encode_streamed(
        &self,
        request: &AppendEntriesRequest<Types>,
        last_sent: &mut Option<LogId>,
    ) -> v1::RaftAppendRequest {
        let mut message = self.encode_append(request);
        if request.prev_log_id != *last_sent {
            message.term_bounds = self.term_bounds().iter().map(codec::encode_id).collect();
        }
        *last_sent = request.entries.last().map(|last| last.log_id).or(request.prev_log_id);
        message
    }

    /// Forwards a command to the leader.
    pub(crate) async fn propose(
        &self,
        target: u64,
        leader: &Member,
        command: &Command,
    ) -> Result<(u64, Outcome), ForwardError> {
        let mut client = self.client(leader, Lane::Calls).map_err(|_| ForwardError::NotAccepted)?;
        let message = v1::ProposeRequest { command: Some(codec::command_to(command)) };
        let call = client.propose(self.envelope.request(target, message));
        let time_limit = Duration::from_millis(self.election_timeout.scale_ms(FORWARD_MS_MAX));
        let response = timeout(time_limit, call).await.map_err(|_| ForwardError::Unknown)?;
        let response = response.map_err(|status| forward_error(&status))?.into_inner();
        let outcome = codec::decode_outcome(response.outcome).map_err(|_| ForwardError::Unknown)?;
        Ok((response.index, outcome))
    }

    /// Asks the leader which index a view must reach for a linearizable read.
    pub(crate) async fn read_index(
        &self,
        target: u64,
        leader: &Member,
    ) -> Result<u64, ForwardError> {
        let mut client = self.client(leader, Lane::Calls).map_err(|_| ForwardError::NotAccepted)?;
        let call = client.read_index(self.envelope.request(target, v1::ReadIndexRequest {}));
        let time_limit = Duration::from_millis(self.election_timeout.scale_ms(FORWARD_MS_MAX));
        let response = timeout(time_limit, call).await.map_err(|_| ForwardError::NotAccepted)?;
        Ok(response.map_err(|_| ForwardError::NotAccepted)?.into_inner().index)
    }
}

/// Distinguishes a request that was rejected before it had any effect from a broken connection.
fn forward_error(status: &Status) -> ForwardError {
    match status.code() {
        Code::FailedPrecondition | Code::PermissionDenied | Code::Unimplemented => {
            ForwardError::NotAccepted
        }
        _ if is_not_connected(status) => ForwardError::NotAccepted,
        _ => ForwardError::Unknown,
    }
}

/// Returns whether the connection was never established, in which case nothing was sent.
fn is_not_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return matches!(
                error.kind(),
                io::ErrorKind::ConnectionRefused
                    | io::ErrorKind::HostUnreachable
                    | io::ErrorKind::NetworkUnreachable
                    | io::ErrorKind::TimedOut
            );
        }
        cause = error.source();
    }
    false
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, member: &Member) -> Peer {
        Peer { peers: self.0.clone(), target, member: member.clone(), lane: Lane::Log }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Peer {
        Peer { peers: self.0.clone(), target, member: member.clone(), lane: Lane::Pulse }
    }
}

fn unreachable(error: &(impl Error + 'static)) -> Unreachable<Types> {
    Unreachable::new(error)
}

fn rpc_error(status: &Status) -> RPCError<Types> {
    RPCError::Unreachable(unreachable(status))
}

fn decode_error(error: &CodecError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(error))
}

/// Attaches the data keys to a message that contains entries, unless the current keyring has
/// already been sent on this stream.
fn with_new_keys(
    mut message: v1::RaftAppendRequest,
    keys: &Keys,
    last_ring: &mut Weak<Keyring>,
) -> v1::RaftAppendRequest {
    let ring = Arc::downgrade(&keys.ring());
    if !message.entries.is_empty() && !ring.ptr_eq(last_ring) {
        (message.keys, *last_ring) = (wire::encode_data_keys(&keys.export()), ring);
    }
    message
}

impl Peer {
    fn client(&self, lane: Lane) -> Result<RaftClient<Channel>, Unreachable<Types>> {
        self.peers.client(&self.member, lane).map_err(|status| unreachable(&status))
    }

    async fn append_one(&self, request: AppendEntriesRequest<Types>) -> AppendRpcResult {
        let mut client = self.client(self.lane)?;
        let message = self.peers.encode_append(&request);
        let call = client.heartbeat(self.peers.envelope.request(self.target, message));
        let response = self.wait_for_response(call).await?;
        wire::decode_appended(response).map_err(|error| decode_error(&error))
    }

    async fn request_vote(
        &self,
        request: VoteRequest<Types>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.client(Lane::Pulse)?;
        let message = wire::encode_vote_request(&request, is_pre_vote, &self.peers.term_bounds());
        let call = client.vote(self.peers.envelope.request(self.target, message));
        let response = self.wait_for_response(call).await?;
        wire::decode_vote_response(response).map_err(|error| decode_error(&error))
    }

    /// Waits for a response. Raft suggests giving up on a heartbeat when the next one is due, but
    /// a late response still renews the leader's lease, and a late vote still counts.
    async fn wait_for_response<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, RPCError<Types>> {
        let limit = Duration::from_millis(self.peers.election_timeout.scale_ms(LEADER_SILENT_MS));
        match timeout(limit, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(rpc_error(&status)),
            Err(elapsed) => Err(RPCError::Unreachable(unreachable(&elapsed))),
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> AppendRpcResult {
        self.append_one(request).await
    }

    /// Uses a constant delay, so that a manager that comes back is contacted promptly.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_DELAY)))
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, AppendRpcResult>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;
        Box::pin(async move {
            if matches!(peer.lane, Lane::Pulse) {
                // Heartbeats also arrive here, as one-item streams. Send them as unary calls, so
                // that they neither queue behind entries nor open a stream ten times a second.
                let heartbeats = input.then(move |request| peer.append_one(request));
                return Ok(heartbeats.boxed());
            }

            let mut client = peer.client(Lane::Log)?;
            let peers = peer.peers.clone();

            // Remember what this stream has sent, so that a message repeats neither the data keys
            // nor the outline of the log.
            let mut last_ring = Weak::new();
            let mut last_log_id = None;
            let messages = input.map(move |request| {
                let message = peers.encode_streamed(&request, &mut last_log_id);
                with_new_keys(message, &peers.keys, &mut last_ring)
            });

            let call = client.append(peer.peers.envelope.request(peer.target, messages));
            let responses = call.await.map_err(|status| rpc_error(&status))?.into_inner();
            let responses = responses.map(|response| {
                let response = response.map_err(|status| rpc_error(&status))?;
                wire::decode_appended(response).map_err(|error| decode_error(&error))
            });
            Ok(responses.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut client = self.client(Lane::Snapshot)?;
        let keys = wire::encode_data_keys(&self.peers.keys.export());
        let head = v1::RaftSnapshotHead { keys, ..wire::encode_meta(&vote, &snapshot.meta) };

        // Time out only a stalled transfer. A retry starts from the beginning, so with a limit on
        // the total time, a large snapshot would never arrive over a slow link.
        let progress = LastEventTime::new();
        let send_progress = progress.clone();
        let followers = self.peers.followers.clone();
        let target = self.target;
        let pieces = stream_snapshot(head, snapshot.snapshot.clone()).enumerate();
        let pieces = pieces.map(move |(pieces_sent, piece)| {
            send_progress.record();
            followers.record_snapshot_piece(target, pieces_sent);
            piece
        });

        let sending = client.snapshot(self.peers.envelope.request(target, pieces));
        let result = tokio::select! {
            closed = cancel => return Err(closed.into()),
            result = progress.idle_timeout(option.hard_ttl(), sending) => result,
        };
        let reply = result.map_err(|elapsed| unreachable(&elapsed))?;

        // A rejected file may be damaged. Housekeeping checks it, and replaces it if so.
        if let Err(status) = &reply
            && status.code() == Code::InvalidArgument
        {
            self.peers.followers.record_rejection(target, snapshot.snapshot, status.message());
        }
        let response = reply.map_err(|status| unreachable(&status))?;

        let vote = wire::decode_vote(response.into_inner().vote);
        let vote = vote.map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        Ok(SnapshotResponse { vote })
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let mut client = self.client(Lane::Pulse)?;
        // Raft hands over on its own only when the leader has been removed from the voters.
        let reason =
            self.peers.leader_changes.handover_reason(request.from_leader().leader_id.term);
        let message = wire::encode_hand_over(&request, reason.unwrap_or(ElectionReason::Demotion));

        let call = client.hand_over(self.peers.envelope.request(self.target, message));
        if self.wait_for_response(call).await?.accepted {
            return Ok(Ok(()));
        }
        let from = *request.from_leader();
        Ok(Err(TransferLeaderError::VoteChanged { expected: from, actual: from }))
    }
}

/// Streams a snapshot as its header followed by the unmodified file in chunks.
fn stream_snapshot(
    head: v1::RaftSnapshotHead,
    file: SnapshotFile,
) -> impl Stream<Item = v1::RaftSnapshotPiece> + Send + 'static {
    use v1::raft_snapshot_piece::Piece;
    let head = v1::RaftSnapshotPiece { piece: Some(Piece::Head(head)) };
    let body = futures_util::stream::once(async move {
        // If the file has since been removed, the receiver rejects the snapshot as incomplete.
        let contents = simulation::blocking(move || file.folder.read(&file.name));
        contents.await.flatten().unwrap_or_default()
    });
    let body = body.flat_map(|bytes| {
        let pieces: Vec<_> = bytes
            .chunks(SNAPSHOT_PIECE_BYTES)
            .map(|piece| v1::RaftSnapshotPiece { piece: Some(Piece::Bytes(piece.to_vec())) })
            .collect();
        futures_util::stream::iter(pieces)
    });
    futures_util::stream::once(std::future::ready(head)).chain(body)
}
