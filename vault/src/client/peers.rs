//! `Managers` of another manager: what managers give each other besides Raft.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use pki::rollover::{ROLLOVERS_MAX, Rollover};
use proto::v1;
use proto::v1::managers_client::ManagersClient;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use vault_core::command::ManagerPlace;
use vault_core::health::Warning;
use vault_core::id::{ClusterId, NodeId};
use vault_core::limits::{
    MANAGER_LIST_BYTES_MAX, MANAGERS_TOLD_MAX, REPORT_TEXT_CHARS_MAX, REPORT_WARNINGS_MAX,
};
use vault_core::manager_list::ListedManager;
use vault_core::node::{KeyPin, PINS_MAX};
use vault_core::seal::{Epoch, KEY_BYTES};
use zeroize::Zeroizing;

use crate::storage::keyring::Carried;
use crate::tls::{Dialer, Lane};

/// What a new manager is told.
pub(crate) struct Admitted {
    pub cluster: ClusterId,
    pub raft_id: u64,
    pub recovery_epoch: u32,
}

fn client(dialer: &Dialer, addr: &str, node_id: &str) -> ManagersClient<Channel> {
    ManagersClient::new(dialer.channel(addr, node_id, Lane::Calls))
}

/// Asks another manager for the data keys.
pub(crate) async fn keyring(dialer: &Dialer, addr: &str, node_id: &str) -> Result<Carried, Status> {
    let answer = client(dialer, addr, node_id).keyring(v1::KeyringRequest {}).await?;
    carried_from(answer.into_inner().keys)
}

/// Has another manager keep data keys on its disk.
pub(crate) async fn keep_keys(
    dialer: &Dialer,
    addr: &str,
    node_id: &str,
    keys: &Carried,
) -> Result<(), Status> {
    let request = v1::KeepKeysRequest { keys: carried_to(keys) };
    client(dialer, addr, node_id).keep_keys(request).await?;
    Ok(())
}

/// Asks to take part, at this address.
pub(crate) async fn admit(channel: Channel, place: &ManagerPlace) -> Result<Admitted, Status> {
    let ManagerPlace { addr, hostname, engine_version, level, machine: _ } = place.clone();
    let request = v1::AdmitRequest { addr, hostname, engine_version, level: level.0 };
    let answer = ManagersClient::new(channel).admit(request).await?.into_inner();
    let cluster = ClusterId::parse(&answer.cluster_id);
    let cluster = cluster.map_err(|_| Status::internal("the answer names no cluster"))?;
    let v1::AdmitResponse { raft_id, recovery_epoch, .. } = answer;
    Ok(Admitted { cluster, raft_id, recovery_epoch })
}

/// Asks another manager for the data keys, over a connection that is there.
pub(crate) async fn keyring_over(channel: Channel) -> Result<Carried, Status> {
    let answer = ManagersClient::new(channel).keyring(v1::KeyringRequest {}).await?;
    carried_from(answer.into_inner().keys)
}

/// Asks whoever answers who the managers are, and how its own keys followed each other.
pub(crate) async fn list(
    channel: Channel,
    own: &[Rollover],
) -> Result<(Vec<Rollover>, Vec<ListedManager>), Status> {
    let rollovers = own.iter().map(Rollover::encode).collect();
    let client = ManagersClient::new(channel).max_decoding_message_size(MANAGER_LIST_BYTES_MAX);
    let answer = { client }.list(v1::ListManagersRequest { rollovers }).await?.into_inner();
    let managers = answer.managers.into_iter().take(MANAGERS_TOLD_MAX).map(listed_from);
    let managers = managers.collect::<Option<Vec<_>>>();
    let managers = managers.ok_or_else(|| Status::internal("the managers' list does not read"))?;
    Ok((rollovers_from(&answer.rollovers), managers))
}

pub(crate) fn rollovers_from(all: &[Vec<u8>]) -> Vec<Rollover> {
    all.iter().take(ROLLOVERS_MAX).filter_map(|one| Rollover::decode(one)).collect()
}

fn listed_from(one: v1::ListedManager) -> Option<ListedManager> {
    let is_place = one.addr.is_empty() || one.addr.parse::<SocketAddr>().is_ok();
    let keys = one
        .keys
        .iter()
        .filter(|_| is_place)
        .take(PINS_MAX)
        .map(|key| Some(KeyPin(key.as_slice().try_into().ok()?)));
    let (id, keys) = (NodeId::parse(&one.node_id).ok()?, keys.collect::<Option<_>>()?);
    Some(ListedManager { id, raft_id: one.raft_id, addr: one.addr, keys })
}

pub(crate) fn listed_to(one: &ListedManager) -> v1::ListedManager {
    let keys = one.keys.iter().map(|key| key.0.to_vec()).collect();
    let (node_id, addr) = (one.id.to_string(), one.addr.clone());
    v1::ListedManager { node_id, raft_id: one.raft_id, addr, keys }
}

/// Who answers at an address. An answer of another node is no answer.
pub(crate) async fn hello(
    dialer: &Dialer,
    addr: &str,
    node_id: &str,
) -> Result<v1::HelloResponse, Status> {
    let answer = client(dialer, addr, node_id).hello(v1::HelloRequest {}).await?.into_inner();
    if answer.node_id == node_id { Ok(answer) } else { Err(Status::aborted("another node")) }
}

/// What tasks of a service wrote where another manager hears of it.
pub(crate) async fn logs(
    dialer: &Dialer,
    addr: &str,
    node_id: &str,
    asked: v1::LogsRequest,
) -> Result<Streaming<v1::LogsChunk>, Status> {
    let channel = dialer.channel(addr, node_id, Lane::Output);
    Ok(ManagersClient::new(channel).logs(asked).await?.into_inner())
}

/// For calls about another manager's audit. Like the output of tasks, they hold up nothing else.
pub(crate) fn for_audit(dialer: &Dialer, addr: &str, node_id: &str) -> ManagersClient<Channel> {
    ManagersClient::new(dialer.channel(addr, node_id, Lane::Output))
}

pub(crate) fn carried_to(keys: &Carried) -> Vec<v1::DataKey> {
    keys.iter().map(|(epoch, key)| v1::DataKey { epoch: epoch.0, key: key.to_vec() }).collect()
}

pub(crate) fn carried_from(keys: Vec<v1::DataKey>) -> Result<Carried, Status> {
    let read = keys.into_iter().map(|one| {
        let bytes = Zeroizing::new(one.key);
        let key: [u8; KEY_BYTES] = bytes.as_slice().try_into().ok()?;
        Some((Epoch(one.epoch), Zeroizing::new(key))).filter(|(epoch, _)| epoch.0 > 0)
    });
    read.collect::<Option<Carried>>().ok_or_else(|| Status::invalid_argument("not data keys"))
}

/// What one manager says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub term: u64,
    /// Whom it follows; itself, if it leads and a majority answers it.
    pub leader_id: String,
    pub last_index: u64,
    pub followers: BTreeMap<String, Follower>,
    /// What is to be seen there alone.
    pub warnings: Vec<Warning>,
}

/// Another manager, as the leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Follower {
    pub matched: Option<u64>,
    pub silent_ms: Option<u64>,
}

/// Asks a manager over a connection to it.
pub(crate) async fn report(channel: Channel) -> Result<Report, Status> {
    let answer = ManagersClient::new(channel).report(v1::ReportRequest {}).await?.into_inner();
    let followers = answer.followers.into_iter();
    let followers = followers.map(|one| {
        let v1::FollowerState { node_id, matched, silent_ms } = one;
        (node_id, Follower { matched, silent_ms })
    });
    let warnings = answer.warnings.into_iter().take(REPORT_WARNINGS_MAX).map(|one| Warning {
        text: line(&one.text),
        cure: line(&one.cure),
        is_urgent: one.urgent,
    });
    Ok(Report {
        term: answer.term,
        leader_id: answer.leader_id,
        last_index: answer.last_index,
        followers: followers.collect::<BTreeMap<_, _>>(),
        warnings: warnings.collect(),
    })
}

/// What is shown on another node's terminal: one line, and not without end.
pub(crate) fn line(text: &str) -> String {
    text.chars().filter(|one| !one.is_control()).take(REPORT_TEXT_CHARS_MAX).collect()
}
