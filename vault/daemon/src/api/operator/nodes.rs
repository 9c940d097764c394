//! The `Nodes` service, which manages the cluster's nodes.

use coffer_core::labels::Labels;
use coffer_core::node::{Availability, ConfirmedAttributes, Role, is_one_word};
use coffer_core::number::saturate;
use coffer_core::state::command::{Action, NodeAction};
use coffer_manager::Reenrollment;
use coffer_proto::v1;
use coffer_proto::v1::nodes_server::Nodes;
use tonic::{Request, Response, Status};

use super::tokens;
use crate::api::errors::OrStatus as _;
use crate::api::request_error::RequestError;
use crate::api::{Reply, convert};
use crate::node::{Daemon, NodeChange};

impl Nodes for Daemon {
    async fn list(&self, request: Request<v1::ListNodesRequest>) -> Reply<v1::ListNodesResponse> {
        let (manager, view, _) = self.view_for(&request).await?;
        let raft_status = manager.consensus().raft_status();
        Ok(Response::new(v1::ListNodesResponse {
            nodes: view.state.nodes().map(|node| convert::node(node, &raft_status)).collect(),
            self_id: manager.node_id().to_string(),
            index: view.state.index(),
        }))
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectNodeRequest>,
    ) -> Reply<v1::InspectNodeResponse> {
        let (manager, view, _) = self.view_for(&request).await?;
        let mut reference = request.into_inner().reference;
        if reference == "self" {
            reference = manager.node_id().to_string();
        }
        let node = view.state.find_node(&reference).or_status()?;
        let blocker = manager.role_blocker(node.id).await;
        let role_blocker = blocker.map_or_default(|blocker| blocker.to_string());
        let message = convert::node(node, &manager.consensus().raft_status());
        let response = v1::InspectNodeResponse {
            node: Some(v1::Node { role_obstacle: role_blocker, ..message }),
            index: view.state.index(),
        };
        Ok(convert::response_for_objects(response, vec![node.id.object()]))
    }

    async fn update(&self, request: Request<v1::UpdateNodeRequest>) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(&request).forced_if(request.get_ref().force);
        let request = request.into_inner();
        let role = request.role.map(v1::NodeRole::try_from).transpose();
        let role = role.map_err(|_| Status::invalid_argument("unknown role"))?;
        let availability = request.availability.map(v1::Availability::try_from).transpose();
        let availability =
            availability.map_err(|_| Status::invalid_argument("unknown availability"))?;

        let change = NodeChange {
            role: role.map(self::role),
            availability: availability.map(self::availability),
            label_add: request.label_add,
            label_rm: request.label_rm,
            expected: request.expected,
        };
        let index = Box::pin(self.update_node(context, &request.reference, change)).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }

    async fn confirm(&self, request: Request<v1::ConfirmNodeRequest>) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(&request);
        let v1::ConfirmNodeRequest { reference, hostname, engine_labels } = request.into_inner();
        let labels = Labels::parse(engine_labels).map_err(RequestError::from)?;
        if !is_one_word(&hostname) {
            return Err(Status::invalid_argument("the host name to confirm is missing"));
        }

        let (manager, view) = self.view().await?;
        let id = view.state.find_node(&reference).or_status()?.id;
        let action = NodeAction::Confirm(id, ConfirmedAttributes { hostname, labels });
        let index = manager.act_for(context, Action::Node(action)).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }

    async fn remove(&self, request: Request<v1::RemoveNodeRequest>) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(&request);
        let v1::RemoveNodeRequest { reference, force } = request.into_inner();
        let index = self.remove_node(context, &reference, force).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }

    async fn renew(&self, request: Request<v1::RenewNodeRequest>) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(&request);
        let reference = request.into_inner().reference;
        let index = self.manager()?.request_renewal(context, &reference).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }

    async fn reenroll(
        &self,
        request: Request<v1::ReenrollNodeRequest>,
    ) -> Reply<v1::ReenrollNodeResponse> {
        let context = convert::request_context(&request);
        let v1::ReenrollNodeRequest { reference, ttl_secs } = request.into_inner();
        let manager = self.manager()?;
        let reenrolled = manager.reenroll(context, &reference, ttl_secs).await;
        let Reenrollment { node, until_secs, token } =
            reenrolled.map_err(tokens::token_error_status)?;
        let (_, local) = self.cluster().await?;
        let rejoin_deadline = until_secs.saturating_mul(1_000_000_000);
        Ok(Response::new(v1::ReenrollNodeResponse {
            node_id: node.to_string(),
            rejoin_deadline: saturate(rejoin_deadline),
            token: token.map_or_default(|token| token.to_string()),
            advertise_addr: local.addr,
            index: local.index,
        }))
    }
}

pub(super) fn role(role: v1::NodeRole) -> Role {
    match role {
        v1::NodeRole::Worker => Role::Worker,
        v1::NodeRole::Manager => Role::Manager,
    }
}

pub(super) fn availability(availability: v1::Availability) -> Availability {
    match availability {
        v1::Availability::Active => Availability::Active,
        v1::Availability::Pause => Availability::Pause,
        v1::Availability::Drain => Availability::Drain,
    }
}
