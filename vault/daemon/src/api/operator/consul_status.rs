//! Describes this manager to Consul's clients.

use coffer_proto::v1::consul_status_server::ConsulStatus;
use coffer_proto::v1::{ConsulStatusRequest, ConsulStatusResponse};
use tonic::{Request, Response};

use crate::api::Reply;
use crate::node::Daemon;

impl ConsulStatus for Daemon {
    async fn describe(
        &self,
        _request: Request<ConsulStatusRequest>,
    ) -> Reply<ConsulStatusResponse> {
        let manager = self.manager()?;
        let raft = manager.consensus().raft_status();
        let id = manager.node_id();
        let local_node = manager.consensus().with_state(|state| {
            state.node(id).map(|node| (node.hostname.clone(), node.addr.clone()))
        });
        let (hostname, addr) = local_node.unwrap_or_default();
        let voters = raft.members.iter().filter(|member| member.is_voter);
        Ok(Response::new(ConsulStatusResponse {
            node_id: id.to_string(),
            hostname,
            addr,
            leader: raft.leader_member().map_or_default(|leader| leader.addr.clone()),
            peers: voters.map(|member| member.addr.clone()).collect(),
        }))
    }
}
