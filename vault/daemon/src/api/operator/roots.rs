//! The `Roots` service, which manages the root CA and its rotation.

use std::error::Error;
use std::iter::successors;

use coffer_core::access::Kind;
use coffer_core::cluster::Cluster;
use coffer_core::cluster::root::RootChange;
use coffer_core::id::NodeId;
use coffer_core::node::{Node, NodeStatus};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_manager::{Manager, RootError, RootRotationOptions, SuppliedRoot, parse_external_cas};
use coffer_pki::rotation::{Phase, RotationEvaluation, RotationMode};
use coffer_pki::token::RootDigest;
use coffer_pki::url::HttpsUrl;
use coffer_proto::v1;
use coffer_proto::v1::roots_server::Roots;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::api::admission::{Reader, ResponseStream};
use crate::api::enums::ToWire as _;
use crate::api::errors::invalid;
use crate::api::{Reply, convert, errors};
use crate::node::Daemon;

/// The maximum number of nodes listed as holding up a rotation.
const MISSING_SHOWN_MAX: usize = 10;

impl Roots for Daemon {
    type WatchStream = ResponseStream<v1::RootStatusResponse>;

    async fn rotate(
        &self,
        request: Request<v1::RotateRootRequest>,
    ) -> Reply<v1::RotateRootResponse> {
        let context = convert::request_context(&request);
        let request = request.into_inner();
        // Take ownership of the key first, so that it is wiped on every path.
        let key = key_text(request.key)?;

        let external_cas = parse_external_cas(&request.external).map_err(invalid)?;
        let has_external_ca = !external_cas.is_empty();
        let supplied =
            SuppliedRoot::parse(request.certificate, key, has_external_ca).map_err(invalid)?;
        let options = RootRotationOptions {
            supplied,
            external: external_cas,
            lifetime_secs: request.lifetime_secs,
            is_for_all: request.for_all,
            is_compromised: request.compromised,
        };

        let manager = self.manager()?;

        // Peer keys cannot be rotated while a voter is down, so stolen ones would stay valid.
        let mut demoted = Vec::new();
        if options.is_compromised {
            // Check first, so that a rotation that would be refused demotes nobody.
            manager.check_rotation(&options).await.map_err(root_error_status)?;
            demoted = self.demote_silent_voters(&context).await?;
        }

        let rotation = manager.rotate_root(context, &options).await.map_err(root_error_status)?;
        let index = manager.consensus().view().state.index();
        Ok(Response::new(v1::RotateRootResponse { rotation, index, demoted }))
    }

    async fn status(
        &self,
        _request: Request<v1::RootStatusRequest>,
    ) -> Reply<v1::RootStatusResponse> {
        let (manager, view) = self.view().await?;
        let index = view.state.index();
        Ok(Response::new(v1::RootStatusResponse { index, ..status(&manager, &view.state)? }))
    }

    async fn watch(&self, request: Request<v1::RootStatusRequest>) -> Reply<Self::WatchStream> {
        let reader = Reader::from_request(self, &request)?;
        Ok(Response::new(
            reader.watch(Kind::Cluster, |manager, view, _| status(manager, &view.state)),
        ))
    }

    async fn abort(&self, request: Request<v1::AbortRootRequest>) -> Reply<v1::AbortRootResponse> {
        let context = convert::request_context(&request);
        let manager = self.manager()?;
        let rotation = manager.abort_root_rotation(context).await?;
        let index = manager.consensus().view().state.index();
        Ok(Response::new(v1::AbortRootResponse { rotation, index }))
    }

    async fn sign_by(&self, request: Request<v1::SignByRequest>) -> Reply<v1::SignByResponse> {
        let context = convert::request_context(&request);
        let external_cas = parse_external_cas(&request.get_ref().external).map_err(invalid)?;
        let manager = self.manager()?;
        let changed =
            manager.set_external_cas(context, external_cas).await.map_err(root_error_status)?;
        Ok(Response::new(v1::SignByResponse { index: changed.index }))
    }
}

/// Converts the bytes of a private key to text. They are wiped even if that fails.
fn key_text(bytes: Vec<u8>) -> Result<Zeroizing<String>, Status> {
    String::from_utf8(bytes).map(Zeroizing::new).map_err(|error| {
        drop(Zeroizing::new(error.into_bytes()));
        Status::invalid_argument("file contents must be in PEM format")
    })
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

fn rotation(
    state: &State,
    cluster: &Cluster,
    change: &RootChange,
    outlook: &RotationEvaluation<NodeId>,
) -> v1::RootRotation {
    let rotation = &change.rotation;
    let is_aborted =
        rotation.mode == RotationMode::Reversed || rotation.phase == Phase::Withdrawing;
    // An aborted rotation moves the nodes back to the current root.
    let target = if is_aborted { &cluster.root_certificate } else { &change.certificate };

    v1::RootRotation {
        id: rotation.id,
        phase: rotation.phase.to_wire(),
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

fn root_error_status(error: RootError) -> Status {
    match error {
        RootError::Lifetime { .. } | RootError::Import(_) => invalid(chain_without_repeats(&error)),
        RootError::External(error) => Status::failed_precondition(format!(
            "there must be at least one valid, reachable external CA corresponding to the CA certificate: {error}"
        )),
        RootError::Cross(_) => Status::failed_precondition(error.to_string()),
        RootError::Call(error) => errors::call_error_status(&error),
        RootError::Key(_) | RootError::Root(_) | RootError::Issue(_) | RootError::Value(_) => {
            Status::internal(error.to_string())
        }
    }
}

/// Joins an error's message with those of its causes. A transparent error repeats its source's
/// message, which is included only once.
fn chain_without_repeats(error: &dyn Error) -> String {
    let mut message = error.to_string();
    for cause in successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !message.ends_with(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}
