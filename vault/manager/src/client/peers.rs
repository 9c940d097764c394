//! A client for another manager's `Managers` service, which carries all manager-to-manager calls
//! other than Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use coffer_core::catalog::Health;
use coffer_core::health::StateDigest;
use coffer_core::health::{Topic, Warning};
use coffer_core::id::{ClusterId, NodeId, ObjectId};
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::limits::{
    MANAGER_LIST_BYTES_MAX, MANAGERS_LISTED_MAX, REPORT_TEXT_CHARS_MAX, REPORT_WARNINGS_MAX,
};
use coffer_core::node::election::ElectionTimeout;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::peer_set::MemberList;
use coffer_core::node::{KeyPin, PINS_MAX};
use coffer_core::state::command::ManagerDescription;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_pki::rollover::{ROLLOVERS_MAX, Rollover};
use coffer_proto::v1;
use coffer_proto::v1::managers_client::ManagersClient;
use coffer_proto::v1::peers_client::PeersClient;
use coffer_raft::{LogTip, decode_data_keys, decode_tip, encode_tip};
use coffer_storage::disk_key::OpenedUnlockKey;
use coffer_storage::keyring::ExportedKeys;
use coffer_storage::node::Membership;
use coffer_tls::{Dialer, Lane};
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use zeroize::Zeroizing;

/// The response that a newly admitted manager receives.
pub struct AdmissionResponse {
    pub cluster: ClusterId,
    pub raft_id: u64,
    pub recovery_epoch: u32,
    pub membership: MemberList,
    pub keys: ExportedKeys,
    /// The unlock key and its version, if autolock is on.
    pub locked: Option<OpenedUnlockKey>,
}

/// A reply to a probe, before its sender is authenticated.
pub struct ProbeResult {
    pub node: NodeId,
    /// The address that the sender announces, or an empty string if it announces none.
    pub addr: String,
    pub recovery_epoch: u32,
    /// The leader's Raft ID.
    pub leader: Option<u64>,
    pub clock: Timestamp,
    pub tip: Option<LogTip>,
    /// Whether the sender's history contradicts the tip in the request.
    pub contradicts_tip: bool,
    pub is_key_old: bool,
    pub removed: BTreeSet<u64>,
    pub deleted: BTreeSet<u64>,
    pub rollovers: Vec<Rollover>,
    pub membership: MemberList,
}

fn client(dialer: &Dialer, node_id: &str) -> ManagersClient<Channel> {
    ManagersClient::new(dialer.channel(node_id, Lane::Calls))
}

/// Asks another manager for the data keys.
pub async fn keyring(dialer: &Dialer, node_id: &str) -> Result<ExportedKeys, Status> {
    let response = client(dialer, node_id).keyring(v1::KeyringRequest {}).await?;
    decode_data_keys(response.into_inner().keys)
}

/// Asks another manager to issue a certificate for this manager. The certificate is not returned,
/// but stored in this manager's node record.
pub async fn renew(
    dialer: &Dialer,
    node_id: &str,
    request: &str,
    in_use: KeyPin,
) -> Result<(), Status> {
    let request = v1::RenewManagerRequest { request: request.into(), key_in_use: in_use.0.into() };
    client(dialer, node_id).renew(request).await.map(drop)
}

/// Asks to be admitted as a manager with this address and peer key.
pub async fn admit(
    channel: Channel,
    description: &ManagerDescription,
    peer_key: KeyPin,
) -> Result<AdmissionResponse, Status> {
    let ManagerDescription { addr, hostname, engine_version, level, machine: _ } =
        description.clone();
    let peer_key = peer_key.0.to_vec();
    let request = v1::AdmitRequest { addr, hostname, engine_version, level: level.0, peer_key };
    let response = ManagersClient::new(channel).admit(request).await?.into_inner();

    // The unlock key is empty if autolock is off.
    let unlock_key = Zeroizing::new(response.unlock_key);
    let version = response.lock_version;
    let locked = match unlock_key.as_slice().try_into() {
        Ok(key) => Some(OpenedUnlockKey { key: UnlockKey::new(key), version }),
        Err(_) if unlock_key.is_empty() => None,
        Err(_) => return Err(invalid("unlock key")),
    };

    Ok(AdmissionResponse {
        cluster: ClusterId::parse(&response.cluster_id).map_err(|_| invalid("cluster ID"))?,
        raft_id: response.raft_id,
        recovery_epoch: response.recovery_epoch,
        membership: decode_members(response.membership)?,
        keys: decode_data_keys(response.keys)?,
        locked,
    })
}

/// Announces this manager's address to a peer, and asks which of `members` have been removed. Each
/// member is given as its node ID and Raft ID.
pub async fn probe(
    channel: Channel,
    membership: Membership,
    addr: String,
    rollovers: &[Rollover],
    members: Vec<(NodeId, u64)>,
    tip: Option<LogTip>,
) -> Result<ProbeResult, Status> {
    let members = members.into_iter().map(|(id, raft_id)| v1::ListedManager {
        node_id: id.to_string(),
        raft_id,
        ..v1::ListedManager::default()
    });
    let request = v1::ProbeRequest {
        cluster_id: membership.cluster.to_string(),
        addr,
        members: members.collect(),
        node_id: membership.node.to_string(),
        clock: clock::now().nanos(),
        rollovers: rollovers.iter().map(Rollover::encode).collect(),
        tip: tip.map(encode_tip),
    };

    let mut client = PeersClient::new(channel).max_decoding_message_size(MANAGER_LIST_BYTES_MAX);
    let response = client.probe(request).await?.into_inner();

    // The responder is not authenticated yet, so limit the size of everything that is kept.
    Ok(ProbeResult {
        node: NodeId::parse(&response.node_id).map_err(|_| invalid("node ID"))?,
        addr: response.addr.parse::<SocketAddr>().map_or_default(|addr| addr.to_string()),
        recovery_epoch: response.recovery_epoch,
        leader: response.leader,
        tip: response.tip.map(decode_tip).transpose().map_err(|_| invalid("log position"))?,
        contradicts_tip: response.contradicts_tip,
        clock: Timestamp::from_nanos(response.clock),
        is_key_old: response.is_key_old,
        removed: response.removed.into_iter().take(MANAGERS_LISTED_MAX).collect(),
        deleted: response.deleted.into_iter().take(MANAGERS_LISTED_MAX).collect(),
        rollovers: rollovers_from(&response.rollovers),
        membership: decode_members(response.membership)?,
    })
}

fn invalid(field: &str) -> Status {
    Status::internal(format!("the manager's response has an invalid {field}"))
}

pub fn encode_members(list: &MemberList) -> v1::MemberList {
    v1::MemberList { index: list.index, members: list.members.iter().map(encode_listed).collect() }
}

fn decode_members(list: Option<v1::MemberList>) -> Result<MemberList, Status> {
    let v1::MemberList { index, members } = list.unwrap_or_default();
    let members = members.into_iter().take(MANAGERS_LISTED_MAX).map(decode_listed);
    let members = members.collect::<Option<_>>().ok_or_else(|| invalid("list of members"))?;
    Ok(MemberList { index, members })
}

/// Requests the list of managers and the responder's key rollover history.
pub async fn list(channel: Channel) -> Result<(Vec<Rollover>, Vec<ListedManager>), Status> {
    let client = ManagersClient::new(channel).max_decoding_message_size(MANAGER_LIST_BYTES_MAX);
    let response = { client }.list(v1::ListManagersRequest {}).await?.into_inner();
    let managers = response.managers.into_iter().take(MANAGERS_LISTED_MAX).map(decode_listed);
    let managers = managers.collect::<Option<Vec<_>>>();
    let managers = managers.ok_or_else(|| Status::internal("cannot parse the list of managers"))?;
    Ok((rollovers_from(&response.rollovers), managers))
}

pub fn rollovers_from(encoded: &[Vec<u8>]) -> Vec<Rollover> {
    encoded.iter().take(ROLLOVERS_MAX).filter_map(|bytes| Rollover::decode(bytes)).collect()
}

fn decode_listed(manager: v1::ListedManager) -> Option<ListedManager> {
    let has_valid_addr = manager.addr.is_empty() || manager.addr.parse::<SocketAddr>().is_ok();
    let keys = manager
        .keys
        .iter()
        .filter(|_| has_valid_addr)
        .take(PINS_MAX)
        .map(|key| Some(KeyPin(key.as_slice().try_into().ok()?)));
    let id = NodeId::parse(&manager.node_id).ok()?;
    let keys = keys.collect::<Option<_>>()?;
    Some(ListedManager { id, raft_id: manager.raft_id, addr: manager.addr, keys })
}

pub fn encode_listed(manager: &ListedManager) -> v1::ListedManager {
    let keys = manager.keys.iter().map(|key| key.0.to_vec()).collect();
    let node_id = manager.id.to_string();
    let addr = manager.addr.clone();
    v1::ListedManager { node_id, raft_id: manager.raft_id, addr, keys }
}

/// Checks that a peer is running. The response includes the peer's current time.
pub(crate) async fn hello(dialer: &Dialer, node_id: &str) -> Result<v1::HelloResponse, Status> {
    Ok(client(dialer, node_id).hello(v1::HelloRequest {}).await?.into_inner())
}

/// Streams service logs through another manager, from the tasks that it can reach.
pub async fn logs(
    dialer: &Dialer,
    node_id: &str,
    request: v1::LogsRequest,
) -> Result<Streaming<v1::LogsChunk>, Status> {
    let channel = dialer.channel(node_id, Lane::Output);
    Ok(ManagersClient::new(channel).logs(request).await?.into_inner())
}

/// Connects to the streams of a task that another manager can reach.
pub async fn attach(
    dialer: &Dialer,
    node_id: &str,
    input: impl tonic::IntoStreamingRequest<Message = v1::AttachInput>,
) -> Result<Streaming<v1::AttachOutput>, Status> {
    let channel = dialer.channel(node_id, Lane::Output);
    Ok(ManagersClient::new(channel).attach(input).await?.into_inner())
}

/// Forwards an update of a TTL check to the leader.
pub(crate) async fn restart_ttl(
    dialer: &Dialer,
    leader: &str,
    serial: ObjectId,
    id: &str,
    status: Health,
) -> Result<(), Status> {
    let serial = serial.to_string();
    let id = id.to_owned();
    let status = status.as_str().to_owned();
    client(dialer, leader).restart_ttl(v1::RestartTtlRequest { serial, id, status }).await.map(drop)
}

/// Returns a client for reading another manager's audit log. It uses the same connection as task
/// output, so that large responses do not delay other calls.
pub fn audit_client(dialer: &Dialer, node_id: &str) -> ManagersClient<Channel> {
    ManagersClient::new(dialer.channel(node_id, Lane::Output))
}

/// A manager's status report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that a manager reports")]
pub struct Report {
    pub term: u64,
    /// The node ID of the leader that the manager follows. If the manager is itself the leader and
    /// can reach a majority, this is its own ID.
    pub leader_id: String,
    pub last_index: u64,
    pub followers: BTreeMap<String, Follower>,
    /// Warnings that only the reporting manager can detect.
    pub warnings: Vec<Warning>,
    /// The latest version of the autolock setting that the manager has applied to its disk.
    pub lock_version: u32,
    pub has_unlock_command: bool,
    pub has_unlock_problem: bool,
    pub has_audit_sink: bool,
    pub api: Option<v1::ApiListener>,
    pub has_conflict: bool,
    pub digests: Vec<StateDigest>,
    pub election_timeout: Option<ElectionTimeout>,
}

/// The leader's view of a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Follower {
    pub matched: Option<u64>,
    pub silent_ms: Option<u64>,
    pub stuck_ms: Option<u64>,
}

/// Asks a peer for its report.
pub async fn report(dialer: &Dialer, node_id: &str) -> Result<Report, Status> {
    let response = client(dialer, node_id).report(v1::ReportRequest {}).await?.into_inner();

    let followers = response.followers.into_iter().map(|follower| {
        let v1::FollowerState { node_id, matched, silent_ms, stuck_ms } = follower;
        (node_id, Follower { matched, silent_ms, stuck_ms })
    });
    // A peer's text ends up on an operator's terminal, so it is limited and sanitized.
    let warnings = response.warnings.into_iter().take(REPORT_WARNINGS_MAX).map(|warning| Warning {
        text: sanitize_line(&warning.text),
        hint: sanitize_line(&warning.hint),
        is_urgent: warning.urgent,
        topic: Topic::for_cluster(&sanitize_line(&warning.id)),
    });
    let digests = response.digests.into_iter().map(|reported| {
        let v1::StateDigest { index, version, digest } = reported;
        StateDigest { index, version, digest }
    });

    Ok(Report {
        term: response.term,
        leader_id: response.leader_id,
        last_index: response.last_index,
        followers: followers.collect(),
        warnings: warnings.collect(),
        lock_version: response.lock_version,
        has_unlock_command: response.has_unlock_command,
        has_unlock_problem: response.has_unlock_problem,
        has_audit_sink: response.has_audit_sink,
        api: response.api,
        has_conflict: response.has_conflict,
        digests: digests.collect(),
        election_timeout: ElectionTimeout::from_millis(response.election_timeout_ms).ok(),
    })
}

/// Sanitizes a peer's text for display by reducing it to one line of limited length.
pub fn sanitize_line(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REPORT_TEXT_CHARS_MAX).collect()
}
