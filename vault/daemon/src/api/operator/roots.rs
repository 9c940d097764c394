//! The `Roots` service, which manages the root CA and its rotation.

use coffer_core::access::Kind;
use coffer_core::cluster::Cluster;
use coffer_core::cluster::root::RootChange;
use coffer_core::id::NodeId;
use coffer_core::node::{Node, NodeStatus};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_manager::{
    Manager, RootError, RootRotationOptions, SuppliedRoot, SuppliedRootError, parse_external_cas,
};
use coffer_pki::rotation::{Phase, RotationEvaluation, RotationMode};
use coffer_pki::token::RootDigest;
use coffer_pki::url::HttpsUrl;
use coffer_proto::v1;
use coffer_proto::v1::roots_server::Roots;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::api::admission::{Reader, ResponseStream};
use crate::api::{convert, errors};
use crate::node::Daemon;

/// The maximum number of nodes listed as holding up a rotation.
const MISSING_SHOWN_MAX: usize = 10;

impl Roots for Daemon {
    type WatchStream = ResponseStream<v1::RootStatusResponse>;

    async fn rotate(
        &self,
        request: Request<v1::RotateRootRequest>,
    ) -> Result<Response<v1::RotateRootResponse>, Status> {
        let context = convert::request_context(&request, &[]);
        // Take ownership of the key first, so that it is wiped on every path.
        let request = request.into_inner();
        let key = String::from_utf8(request.key).map_err(|error| {
            drop(Zeroizing::new(error.into_bytes()));
            Status::invalid_argument("file contents must be in PEM format")
        });
        let key = Zeroizing::new(key?);
        let context = context?;

        let external_cas =
            parse_external_cas(&request.external).map_err(|error| supplied_root_status(&error))?;
        let supplied = SuppliedRoot::parse(request.certificate, key, !external_cas.is_empty());
        let options = RootRotationOptions {
            supplied: supplied.map_err(|error| supplied_root_status(&error))?,
            external: external_cas,
            lifetime_secs: request.lifetime_secs,
            is_for_all: request.for_all,
            is_compromised: request.compromised,
        };

        let manager = self.manager()?;
        let mut demoted = Vec::new();
        if options.is_compromised {
            manager.check_rotation(&options).await.map_err(|error| root_error_status(&error))?;
            demoted = self.demote_silent_voters(&context).await?;
        }

        let result = manager.rotate_root(context, &options).await;
        let rotation = result.map_err(|error| root_error_status(&error))?;
        let index = manager.consensus().view().state.index();
        Ok(Response::new(v1::RotateRootResponse { rotation, index, demoted }))
    }

    async fn status(
        &self,
        _request: Request<v1::RootStatusRequest>,
    ) -> Result<Response<v1::RootStatusResponse>, Status> {
        let (manager, view) = self.view().await?;
        let index = view.state.index();
        Ok(Response::new(v1::RootStatusResponse { index, ..status(&manager, &view.state)? }))
    }

    async fn watch(
        &self,
        request: Request<v1::RootStatusRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let reader = Reader::from_request(self, &request)?;
        Ok(Response::new(
            reader.watch(Kind::Cluster, |manager, view, _| status(manager, &view.state)),
        ))
    }

    async fn abort(
        &self,
        request: Request<v1::AbortRootRequest>,
    ) -> Result<Response<v1::AbortRootResponse>, Status> {
        let context = convert::request_context(&request, &[])?;
        let manager = self.manager()?;
        let rotation = manager.abort_root_rotation(context).await?;
        let index = manager.consensus().view().state.index();
        Ok(Response::new(v1::AbortRootResponse { rotation, index }))
    }

    async fn sign_by(
        &self,
        request: Request<v1::SignByRequest>,
    ) -> Result<Response<v1::SignByResponse>, Status> {
        let context = convert::request_context(&request, &[])?;
        let external_cas = parse_external_cas(&request.get_ref().external);
        let external_cas = external_cas.map_err(|error| supplied_root_status(&error))?;
        let manager = self.manager()?;
        let changed = manager
            .set_external_cas(context, external_cas)
            .await
            .map_err(|error| root_error_status(&error))?;
        Ok(Response::new(v1::SignByResponse { index: changed.index }))
    }
}

fn status(manager: &Manager, state: &State) -> Result<v1::RootStatusResponse, Status> {
    let cluster =
        state.cluster().ok_or_else(|| Status::failed_precondition("there is no cluster yet"))?;
    let raft_status = manager.consensus().raft_status();
    let leader = raft_status.leader_member().and_then(|member| NodeId::parse(&member.node_id).ok());
    let outlook = state.root_outlook(leader, manager.now().secs());
    let change = cluster.roots.change.as_deref().zip(outlook);
    let rotation = change.map(|(change, outlook)| rotation(state, cluster, change, &outlook));
    let down_managers = state.managers().filter(|node| node.status != NodeStatus::Ready);
    let backup = cluster.backups.completed.map_or(0, |backup| backup.at.nanos());
    Ok(v1::RootStatusResponse {
        certificate: cluster.root_certificate.clone(),
        rotation,
        last_rotation: cluster.roots.last_rotation,
        down_managers: down_managers.map(|node| root_node(node)).collect(),
        backup_at: saturate(backup),
        index: 0,
        bundle: cluster.bundle(),
        external: cluster.signer().external.iter().map(HttpsUrl::to_string).collect(),
    })
}

fn supplied_root_status(error: &SuppliedRootError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn rotation(
    state: &State,
    cluster: &Cluster,
    change: &RootChange,
    outlook: &RotationEvaluation<NodeId>,
) -> v1::RootRotation {
    let rotation = &change.rotation;
    let is_aborted =
        rotation.mode == RotationMode::Reversed || rotation.phase == Phase::Withdrawing;
    let target = if is_aborted { &cluster.root_certificate } else { &change.certificate };

    let phase = match rotation.phase {
        Phase::Prepared => v1::RootPhase::Prepared,
        Phase::Trusting => v1::RootPhase::Trusting,
        Phase::Reissuing => v1::RootPhase::Reissuing,
        Phase::Retiring => v1::RootPhase::Retiring,
        Phase::Withdrawing => v1::RootPhase::Withdrawing,
    };

    v1::RootRotation {
        id: rotation.id,
        phase: phase.into(),
        digest: RootDigest::of(target).bytes().to_vec(),
        nodes: saturate::<u64>(outlook.counted),
        certified: saturate::<u64>(outlook.certified),
        trusting: saturate::<u64>(outlook.trusting),
        stale: root_nodes(state, outlook.stale.iter()),
        missing: root_nodes(state, outlook.missing.iter().take(MISSING_SHOWN_MAX)),
        is_aborted,
        is_compromised: rotation.mode == RotationMode::Compromised,
        lacks_cross_signature: change.link.is_empty(),
    }
}

fn root_nodes<'a>(state: &State, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<v1::RootNode> {
    nodes.filter_map(|id| state.node(*id)).map(|node| root_node(node)).collect()
}

fn root_node(node: &Node) -> v1::RootNode {
    v1::RootNode { id: node.id.to_string(), hostname: node.hostname.clone() }
}

fn root_error_status(error: &RootError) -> Status {
    match error {
        RootError::Lifetime { .. } | RootError::Import(_) => {
            let mut message = error.to_string();
            let mut cause = std::error::Error::source(error);
            while let Some(next) = cause {
                // Skip duplicates, because a transparent error repeats its source's message.
                let cause_message = next.to_string();
                if !message.ends_with(&cause_message) {
                    message = format!("{message}: {cause_message}");
                }
                cause = next.source();
            }
            Status::invalid_argument(message)
        }
        RootError::External(error) => Status::failed_precondition(format!(
            "there must be at least one valid, reachable external CA corresponding to the CA certificate: {error}"
        )),
        RootError::Cross(_) => Status::failed_precondition(error.to_string()),
        RootError::Call(error) => errors::call_error_status(error),
        RootError::Key(_) | RootError::Root(_) | RootError::Issue(_) | RootError::Value(_) => {
            Status::internal(error.to_string())
        }
    }
}
