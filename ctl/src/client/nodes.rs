//! Node and cluster status calls.

use std::sync::atomic::Ordering;

use coffer_proto::api;
use coffer_proto::v1::{
    self, InitResponse, JoinTokensResponse, Node, RecoverableState, ReenrollNodeResponse,
    UpdateNodeRequest,
};

use super::{CallError, Client, require};
use crate::limits::{JOIN_DEADLINE, ROLE_CHANGE_DEADLINE};

impl Client {
    /// Does a dry run of `--force-new-cluster`. Returns how recent this manager's data is, and
    /// whether each of the other managers is reachable.
    pub(crate) async fn preview_force_new_cluster(&self) -> Result<RecoverableState, CallError> {
        let request = v1::InitRequest { dry_run: true, ..v1::InitRequest::default() };
        let response = self.call_within(ROLE_CHANGE_DEADLINE, api::cluster::INIT, request).await?;
        Ok(response.recoverable.unwrap_or_default())
    }

    pub(crate) async fn force_new_cluster(&self) -> Result<InitResponse, CallError> {
        let request = v1::InitRequest { force_new_cluster: true, ..v1::InitRequest::default() };
        let response = self.call_within(ROLE_CHANGE_DEADLINE, api::cluster::INIT, request).await?;
        super::validate_init(response, false).map(|(response, _no_key)| response)
    }

    pub(crate) async fn rotate_token(
        &self,
        role: v1::NodeRole,
    ) -> Result<JoinTokensResponse, CallError> {
        let request = v1::RotateTokenRequest { role: role.into(), dry_run: false };
        super::validate_join_tokens(self.call(api::cluster::ROTATE_TOKEN, request).await?)
    }

    pub(crate) async fn nodes(&self) -> Result<v1::ListNodesResponse, CallError> {
        self.call(api::nodes::LIST, v1::ListNodesRequest {}).await
    }

    pub(crate) async fn inspect_node(&self, reference: &str) -> Result<Node, CallError> {
        let request = v1::InspectNodeRequest { reference: reference.to_owned() };
        let response = self.call(api::nodes::INSPECT, request).await?;
        let node = response.node.filter(|node| !node.id.is_empty());
        node.ok_or_else(|| super::invalid_response("the node is missing"))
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
        self.call_within(JOIN_DEADLINE, api::nodes::UPDATE, request).await?;
        Ok(())
    }

    pub(crate) async fn remove_node(&self, reference: &str, force: bool) -> Result<(), CallError> {
        let reference = self.resolve_self(reference).await?;
        let request = v1::RemoveNodeRequest { reference, force };
        self.call(api::nodes::REMOVE, request).await?;
        Ok(())
    }

    pub(crate) async fn reenroll_node(
        &self,
        reference: &str,
        ttl_secs: u64,
    ) -> Result<ReenrollNodeResponse, CallError> {
        let reference = self.resolve_self(reference).await?;
        let request = v1::ReenrollNodeRequest { reference, ttl_secs };
        let response = self.call(api::nodes::REENROLL, request).await?;
        require(&response.node_id, "the node's ID")?;
        require(&response.advertise_addr, "the manager's address")?;
        Ok(response)
    }

    /// Returns the cluster's status as seen by this daemon.
    pub(crate) async fn status(&self) -> Result<v1::StatusResponse, CallError> {
        self.call(api::cluster::STATUS, v1::StatusRequest {}).await
    }
}
