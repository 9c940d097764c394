//! `Peers.Probe`, which responds to any caller on the peer link, with or without a leader.
//!
//! Removed managers need a response too, so every caller that names this cluster learns its
//! recovery epoch, its leader's Raft ID, how far its log has been applied, and which Raft IDs were
//! removed. Only members and admitted nodes learn more.

use coffer_core::id::NodeId;
use coffer_core::limits::MANAGERS_LISTED_MAX;
use coffer_core::limits::PROBE_TIMEOUT;
use coffer_core::time::Timestamp;
use coffer_manager::client::peers::{encode_members, rollovers_from};
use coffer_os::address;
use coffer_os::clock;
use coffer_pki::rollover::Rollover;
use coffer_proto::v1;
use coffer_proto::v1::peers_server::Peers;
use coffer_raft::{decode_tip, encode_tip};
use coffer_tls::peer::ProvenIdentity;
use tonic::{Request, Response, Status};

use crate::node::Daemon;

impl Peers for Daemon {
    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<v1::ProbeResponse>, Status> {
        let key = request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::peer_key);
        let key = key.ok_or_else(|| Status::permission_denied("this call needs a peer key"))?;
        let manager = self.manager()?;
        let request = request.into_inner();

        let local = manager.membership();
        if request.cluster_id != local.cluster.as_str() {
            return Err(Status::failed_precondition("this manager belongs to another cluster"));
        }
        let tip = request.tip.map(decode_tip).transpose();
        let tip = tip.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let view = manager.consensus().view();
        let members = request.members.iter().take(MANAGERS_LISTED_MAX);
        let members = members
            .filter_map(|member| Some((NodeId::parse(&member.node_id).ok()?, member.raft_id)));
        let (removed, present): (Vec<_>, Vec<_>) =
            members.partition(|(id, raft_id)| view.state.has_removed(*id, *raft_id));

        let is_admitted = |(id, raft_id): &(NodeId, u64)| {
            let node = view.state.node(*id).filter(|node| node.raft_id == Some(*raft_id));
            node.is_some_and(|node| node.raft_peer.peer_key == Some(key))
        };
        let member = manager.dialer().peer_by_key(key);
        // If this manager is not a voter, it may have missed both the caller's new key and its new
        // address. Authenticate the caller by its key rollovers instead.
        let successor = || {
            let is_voter = manager.consensus().raft_status().is_confirmed_voter(local.raft_id);
            let id = NodeId::parse(&request.node_id).ok().filter(|_| !is_voter)?;
            let raft_id = manager.authenticate(id, &rollovers_from(&request.rollovers), key)?;
            (!manager.dialer().is_reported_removed(raft_id)).then_some((id, raft_id))
        };
        let admitted = || present.into_iter().find(is_admitted);
        let caller = member.or_else(admitted).or_else(successor);

        // A probe precedes every election after an outage, so the new leader knows these clocks.
        if let Some((_, raft_id)) = member {
            let time = Timestamp::from_nanos(request.clock);
            manager.consensus().stamps().record_peer(raft_id, time, PROBE_TIMEOUT / 2);
        }

        let is_key_old = caller.is_none()
            && NodeId::parse(&request.node_id).is_ok_and(|id| {
                let rollovers = rollovers_from(&request.rollovers);
                let raft_id = manager.dialer().known_member(id).map(|member| member.raft_id);
                request.members.iter().any(|listed| Some(listed.raft_id) == raft_id)
                    && manager.authenticate(id, &rollovers, key).is_none()
            });

        if let Some((caller, addr)) = caller.zip(address::parse(&request.addr, 0).ok()) {
            manager.verify_address(caller, key, addr.to_string());
        }

        let mut membership = view.members();
        for member in &mut membership.members {
            member.addr = manager.dialer().address_of(member.id.as_str()).unwrap_or_default();
        }
        let deleted = removed.iter().filter(|(id, _)| view.state.node(*id).is_none());
        Ok(Response::new(v1::ProbeResponse {
            deleted: deleted.map(|(_, raft_id)| *raft_id).collect(),
            node_id: local.node.to_string(),
            clock: clock::now().nanos(),
            is_key_old,
            addr: manager.probed_address(),
            recovery_epoch: local.recovery_epoch,
            leader: manager.consensus().raft_status().leader,
            tip: view.tip().map(encode_tip),
            contradicts_tip: tip.is_some_and(|tip| view.contradicts(&tip)),
            removed: removed.into_iter().map(|(_, raft_id)| raft_id).collect(),
            rollovers: manager.probes().rollovers().iter().map(Rollover::encode).collect(),
            membership: caller.map(|_| encode_members(&membership)),
        }))
    }
}
