//! Node and cluster status calls.

use std::sync::atomic::Ordering;

use coffer_proto::v1::nodes_client::NodesClient;
use coffer_proto::v1::{
    self, InitResponse, JoinResponse, JoinTokensResponse, Node, RecoverableState,
    ReenrollNodeResponse, UpdateNodeRequest,
};

use super::{CallError, Channel, Client, require};
use crate::limits::{JOIN_DEADLINE, ROLE_CHANGE_DEADLINE};

impl Client {
    fn nodes_client(&self) -> NodesClient<Channel> {
        NodesClient::new(self.channel.clone())
    }

    pub(crate) async fn join(&self, request: v1::JoinRequest) -> Result<JoinResponse, CallError> {
        let mut swarm = self.swarm();
        self.request_within(JOIN_DEADLINE, swarm.join(request)).await
    }

    /// Does a dry run of `--force-new-cluster`. Returns how recent this manager's data is, and
    /// whether each of the other managers is reachable.
    pub(crate) async fn preview_force_new_cluster(&self) -> Result<RecoverableState, CallError> {
        let request = v1::InitRequest { dry_run: true, ..v1::InitRequest::default() };
        let mut swarm = self.swarm();
        let response = self.request_within(ROLE_CHANGE_DEADLINE, swarm.init(request)).await?;
        Ok(response.recoverable.unwrap_or_default())
    }

    pub(crate) async fn force_new_cluster(&self) -> Result<InitResponse, CallError> {
        let request = v1::InitRequest { force_new_cluster: true, ..v1::InitRequest::default() };
        let mut swarm = self.swarm();
        Ok(super::validate_init(
            self.request_within(ROLE_CHANGE_DEADLINE, swarm.init(request)).await?,
            false,
        )?
        .0)
    }

    pub(crate) async fn leave(
        &self,
        force: bool,
        unless_in_use: bool,
    ) -> Result<v1::LeaveResponse, CallError> {
        let request = v1::LeaveRequest { force, unless_in_use };
        self.request_within(ROLE_CHANGE_DEADLINE, self.swarm().leave(request)).await
    }

    pub(crate) async fn rotate_token(
        &self,
        role: v1::NodeRole,
    ) -> Result<JoinTokensResponse, CallError> {
        let request = v1::RotateTokenRequest { role: role.into(), dry_run: false };
        super::validate_join_tokens(self.request(self.swarm().rotate_token(request)).await?)
    }

    pub(crate) async fn nodes(&self) -> Result<v1::ListNodesResponse, CallError> {
        self.request(self.nodes_client().list(v1::ListNodesRequest {})).await
    }

    pub(crate) async fn inspect_node(&self, reference: &str) -> Result<Node, CallError> {
        let request = v1::InspectNodeRequest { reference: reference.to_owned() };
        let response = self.request(self.nodes_client().inspect(request)).await?;
        response
            .node
            .filter(|node| !node.id.is_empty())
            .ok_or_else(|| super::invalid_response("the node is missing"))
    }

    /// Resolves `self` to a node ID, because calls that modify a node do not accept it.
    pub(crate) async fn resolve_self(&self, reference: &str) -> Result<String, CallError> {
        match reference {
            "self" => Ok(self.inspect_node(reference).await?.id),
            reference => Ok(reference.to_owned()),
        }
    }

    pub(crate) async fn update_node(
        &self,
        reference: &str,
        change: UpdateNodeRequest,
    ) -> Result<(), CallError> {
        let request =
            UpdateNodeRequest { reference: self.resolve_self(reference).await?, ..change };
        if request.role.is_some() {
            // Suppress the slow-response notice, because a role change has its own progress
            // display.
            self.has_warned.store(true, Ordering::Relaxed);
        }
        self.request_within(JOIN_DEADLINE, self.nodes_client().update(request)).await?;
        Ok(())
    }

    /// Confirms a node's hostname and engine labels, with the values that the operator saw in
    /// `node`.
    pub(crate) async fn confirm_node(&self, node: &Node) -> Result<(), CallError> {
        let request = v1::ConfirmNodeRequest {
            reference: node.id.clone(),
            hostname: node.hostname.clone(),
            engine_labels: node.engine_labels.clone(),
        };
        self.request(self.nodes_client().confirm(request)).await?;
        Ok(())
    }

    pub(crate) async fn remove_node(&self, reference: &str, force: bool) -> Result<(), CallError> {
        let reference = self.resolve_self(reference).await?;
        let request = v1::RemoveNodeRequest { reference, force };
        self.request(self.nodes_client().remove(request)).await?;
        Ok(())
    }

    /// Asks a node to renew its certificate, without waiting for it.
    pub(crate) async fn renew_node(&self, id: &str) -> Result<(), CallError> {
        let request = v1::RenewNodeRequest { reference: id.to_owned() };
        self.request(self.nodes_client().renew(request)).await?;
        Ok(())
    }

    pub(crate) async fn reenroll_node(
        &self,
        reference: &str,
        ttl_secs: u64,
    ) -> Result<ReenrollNodeResponse, CallError> {
        let reference = self.resolve_self(reference).await?;
        let request = v1::ReenrollNodeRequest { reference, ttl_secs };
        let response = self.request(self.nodes_client().reenroll(request)).await?;
        require(&response.node_id, "the node's ID")?;
        require(&response.advertise_addr, "the manager's address")?;
        Ok(response)
    }

    /// Returns the cluster's status as seen by this daemon.
    pub(crate) async fn status(&self) -> Result<v1::StatusResponse, CallError> {
        self.request(self.swarm().status(v1::StatusRequest {})).await
    }
}
