//! `Peers.Probe`, which responds to any caller on the peer link, with or without a leader.
//!
//! Removed managers need a response too, so every caller that names this cluster learns its
//! recovery epoch, its leader's Raft ID, how far its log has been applied, and which Raft IDs were
//! removed. Only members and admitted nodes learn more.

use coffer_core::id::NodeId;
use coffer_core::limits::{MANAGERS_LISTED_MAX, PROBE_TIMEOUT};
use coffer_core::node::KeyPin;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::Manager;
use coffer_manager::client::peers::{encode_members, rollovers_from};
use coffer_os::address;
use coffer_os::clock;
use coffer_pki::rollover::Rollover;
use coffer_proto::v1;
use coffer_proto::v1::peers_server::Peers;
use coffer_raft::{View, decode_tip, encode_tip};
use coffer_tls::peer::ProvenIdentity;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::errors::invalid;
use crate::node::Daemon;

impl Peers for Daemon {
    async fn probe(&self, request: Request<v1::ProbeRequest>) -> Reply<v1::ProbeResponse> {
        let key = request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::peer_key);
        let key = key.ok_or_else(|| Status::permission_denied("this call needs a peer key"))?;
        let manager = self.manager()?;
        let mut request = request.into_inner();

        if request.cluster_id != manager.membership().cluster.as_str() {
            return Err(Status::failed_precondition("this manager belongs to another cluster"));
        }
        let tip = request.tip.take().map(decode_tip).transpose().map_err(invalid)?;

        let view = manager.consensus().view();
        let (removed, present): (Vec<_>, Vec<_>) = listed_members(&request)
            .partition(|(id, raft_id)| view.state.has_removed(*id, *raft_id));

        // The caller may be a member, a manager that is still joining, or a member with a new key.
        let member = manager.dialer().peer_by_key(key);
        let caller = member
            .or_else(|| find_admitted(&view.state, present, key))
            .or_else(|| authenticate_by_rollovers(&manager, &request, key));

        // A probe precedes every election after an outage, so the new leader knows these clocks.
        if let Some((_, raft_id)) = member {
            let time = Timestamp::from_nanos(request.clock);
            // Only the caller can measure the round trip, so assume half of the timeout.
            manager.consensus().stamps().record_peer(raft_id, time, PROBE_TIMEOUT / 2);
        }

        let is_key_old = caller.is_none() && has_old_key(&manager, &request, key);

        // A recognized caller may have moved to another address.
        if let Some(caller) = caller
            && let Ok(addr) = address::parse(&request.addr, 0)
        {
            manager.verify_address(caller, key, addr.to_string());
        }

        // A demoted manager keeps its node record, but a deleted one does not.
        let deleted = removed.iter().filter(|(id, _)| view.state.node(*id).is_none());
        Ok(Response::new(v1::ProbeResponse {
            deleted: deleted.map(|(_, raft_id)| *raft_id).collect(),
            removed: removed.into_iter().map(|(_, raft_id)| raft_id).collect(),
            is_key_old,
            contradicts_tip: tip.is_some_and(|tip| view.contradicts(&tip)),
            membership: caller.is_some().then(|| members_with_addresses(&manager, &view)),
            ..describe_manager(&manager, &view)
        }))
    }
}

/// Returns the part of a response that is the same for every caller.
fn describe_manager(manager: &Manager, view: &View) -> v1::ProbeResponse {
    v1::ProbeResponse {
        node_id: manager.membership().node.to_string(),
        clock: clock::now().nanos(),
        addr: manager.probed_address(),
        recovery_epoch: manager.membership().recovery_epoch,
        leader: manager.consensus().raft_status().leader,
        tip: view.tip().map(encode_tip),
        rollovers: manager.probes().rollovers().iter().map(Rollover::encode).collect(),
        ..v1::ProbeResponse::default()
    }
}

/// Returns the node IDs and Raft IDs of the members that the caller knows of.
fn listed_members(request: &v1::ProbeRequest) -> impl Iterator<Item = (NodeId, u64)> {
    let members = request.members.iter().take(MANAGERS_LISTED_MAX);
    members.filter_map(|member| Some((NodeId::parse(&member.node_id).ok()?, member.raft_id)))
}

/// Lists Raft's members with the addresses at which this manager reaches them.
fn members_with_addresses(manager: &Manager, view: &View) -> v1::MemberList {
    let mut membership = view.members();
    for member in &mut membership.members {
        member.addr = manager.dialer().address_of(member.id.as_str()).unwrap_or_default();
    }
    encode_members(&membership)
}

/// Returns the listed manager that was admitted with this peer key.
fn find_admitted(state: &State, listed: Vec<(NodeId, u64)>, key: KeyPin) -> Option<(NodeId, u64)> {
    listed.into_iter().find(|(id, raft_id)| {
        state.node(*id).is_some_and(|node| {
            node.raft_id == Some(*raft_id) && node.raft_peer.peer_key == Some(key)
        })
    })
}

/// Authenticates the caller by its key rollovers if this manager is not a voter, because it may
/// then have missed both the caller's new key and its new address.
fn authenticate_by_rollovers(
    manager: &Manager,
    request: &v1::ProbeRequest,
    key: KeyPin,
) -> Option<(NodeId, u64)> {
    if manager.consensus().raft_status().is_confirmed_voter(manager.membership().raft_id) {
        return None;
    }

    let id = NodeId::parse(&request.node_id).ok()?;
    let raft_id = manager.authenticate(id, &rollovers_from(&request.rollovers), key)?;
    (!manager.dialer().is_reported_removed(raft_id)).then_some((id, raft_id))
}

/// Returns whether the caller claims to be a known member, but has neither its key nor a successor.
fn has_old_key(manager: &Manager, request: &v1::ProbeRequest, key: KeyPin) -> bool {
    let Ok(id) = NodeId::parse(&request.node_id) else { return false };
    let Some(member) = manager.dialer().known_member(id) else { return false };
    request.members.iter().any(|listed| listed.raft_id == member.raft_id)
        && manager.authenticate(id, &rollovers_from(&request.rollovers), key).is_none()
}
