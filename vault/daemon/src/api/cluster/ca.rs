//! SwarmKit's `CA` and `NodeCA` services, which provide the root CA certificate and issue node
//! certificates.

use coffer_core::feature::{Level, PROTOCOL};
use coffer_core::id::NodeId;
use coffer_core::node::{Availability, KeyPin, Role};
use coffer_manager::client::ca::RecordClaim;
use coffer_manager::client::peers::rollovers_from;
use coffer_manager::{AdmitError, Applicant, Manager};
use coffer_pki::identity::Claim;
use coffer_proto::ErrorReason;
use coffer_proto::swarmkit::ca_server::Ca;
use coffer_proto::swarmkit::issuance_status::State;
use coffer_proto::swarmkit::node_ca_server::NodeCa;
use coffer_proto::swarmkit::{self, node_spec};
use coffer_tls::peer::ProvenIdentity;
use tonic::{Request, Response, Status};

use crate::api::{Reply, errors};
use crate::node::Daemon;

impl Ca for Daemon {
    /// Returns the exact bytes whose digest is in the join tokens.
    async fn get_root_ca_certificate(
        &self,
        _request: Request<swarmkit::GetRootCaCertificateRequest>,
    ) -> Reply<swarmkit::GetRootCaCertificateResponse> {
        let manager = self.manager()?;
        // The caller checks this certificate against a join token, so return the old root during a
        // rotation.
        let view = manager.consensus().view();
        let certificate = view.state.cluster().map_or_else(
            || manager.tls().roots().as_bytes().to_vec(),
            |cluster| cluster.root_certificate.as_bytes().to_vec(),
        );
        Ok(Response::new(swarmkit::GetRootCaCertificateResponse {
            certificate,
            coffer_now_secs: manager.wall_time().secs(),
            coffer_protocol: PROTOCOL,
        }))
    }
}

impl NodeCa for Daemon {
    async fn issue_node_certificate(
        &self,
        request: Request<swarmkit::IssueNodeCertificateRequest>,
    ) -> Reply<swarmkit::IssueNodeCertificateResponse> {
        let identity = request.extensions().get().cloned().unwrap_or(ProvenIdentity::Nothing);
        let request = request.into_inner();
        let manager = self.manager()?;

        // Every node gets into a cluster through this call, also after a restore. A stock engine
        // sends neither of these numbers.
        if request.coffer_level > 0 && request.coffer_protocol < PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "this node runs Coffer 0.10, which cannot join a cluster of a later version. Install \
                 version {} on it, and join with an empty state directory",
                env!("CARGO_PKG_VERSION")
            )));
        }

        if request.coffer_dry_run {
            // Only tell the node which role its token would grant.
            let lookup = Box::pin(manager.role_of_token(&request.token));
            let role = self.poll_limiter.run(lookup).await.map_err(admit_status)?;
            return Ok(Response::new(swarmkit::IssueNodeCertificateResponse {
                coffer_grants_manager: role == Role::Manager,
                ..Default::default()
            }));
        }

        let availability = match node_spec::Availability::try_from(request.availability) {
            Ok(node_spec::Availability::Active) => Availability::Active,
            Ok(node_spec::Availability::Pause) => Availability::Pause,
            Ok(node_spec::Availability::Drain) => Availability::Drain,
            Err(_) => return Err(Status::invalid_argument("unknown availability")),
        };

        // Limit concurrency, because all calls that are waiting for the same response from the
        // leader resume at once.
        let issuance = Box::pin(issue_to(&manager, identity, &request, availability));
        let id = self.poll_limiter.run(issuance).await?;
        Ok(Response::new(swarmkit::IssueNodeCertificateResponse {
            node_id: id.to_string(),
            node_membership: node_spec::Membership::Accepted.into(),
            // Only a dry run reports the role.
            coffer_grants_manager: false,
        }))
    }

    async fn node_certificate_status(
        &self,
        request: Request<swarmkit::NodeCertificateStatusRequest>,
    ) -> Reply<swarmkit::NodeCertificateStatusResponse> {
        let id = request.into_inner().node_id;
        let (_, view) = self.view().await?;
        let Some(node) = NodeId::parse(&id).ok().and_then(|id| view.state.node(id)) else {
            return Err(Status::not_found(format!("node {id} not found")));
        };

        let certificate = swarmkit::Certificate {
            // A stock engine only accepts a certificate that comes with its own CSR.
            csr: node.engine.as_ref().map_or_default(|engine| engine.request.clone()),
            certificate: node.certificate.clone().into_bytes(),
            ..certificate_summary(node.id, node.role, State::Issued)
        };
        Ok(Response::new(swarmkit::NodeCertificateStatusResponse {
            status: certificate.status.clone(),
            certificate: Some(certificate),
        }))
    }
}

/// Describes a node's certificate as SwarmKit does, without its contents.
pub(super) fn certificate_summary(id: NodeId, role: Role, state: State) -> swarmkit::Certificate {
    let role = match role {
        Role::Worker => swarmkit::NodeRole::Worker,
        Role::Manager => swarmkit::NodeRole::Manager,
    };
    swarmkit::Certificate {
        role: role.into(),
        status: Some(swarmkit::IssuanceStatus { state: state.into(), err: String::new() }),
        cn: id.to_string(),
        ..swarmkit::Certificate::default()
    }
}

/// Issues a certificate to a caller authenticated by its certificate, its key, or a join token.
async fn issue_to(
    manager: &Manager,
    identity: ProvenIdentity,
    request: &swarmkit::IssueNodeCertificateRequest,
    availability: Availability,
) -> Result<NodeId, Status> {
    let issued = match identity {
        ProvenIdentity::Node(claim) if request.token.is_empty() => {
            manager.renew(node_of(&claim)?, KeyPin(*claim.key.bytes()), &request.csr).await
        }
        ProvenIdentity::Key(claim) => {
            manager.renew_expired(node_of(&claim)?, KeyPin(*claim.key.bytes()), &request.csr).await
        }
        ProvenIdentity::Nothing | ProvenIdentity::Node(_) | ProvenIdentity::Peer(_) => {
            manager.admit(applicant(request, availability)).await
        }
    };
    issued.map_err(admit_status)
}

/// Parses a request to join with a token.
fn applicant(
    request: &swarmkit::IssueNodeCertificateRequest,
    availability: Availability,
) -> Applicant<'_> {
    // A stock engine sends no feature level, and cannot claim an existing node record.
    let level = Some(Level(request.coffer_level)).filter(|level| *level >= Level::FIRST);
    let claim = match NodeId::parse(&request.coffer_claimed_node) {
        Ok(node) if level.is_some() => {
            Some(RecordClaim { node, rollovers: rollovers_from(&request.coffer_rollovers) })
        }
        _ => None,
    };
    Applicant { request: &request.csr, token: &request.token, availability, level, claim }
}

fn node_of(claim: &Claim) -> Result<NodeId, Status> {
    NodeId::parse(&claim.node).map_err(|_| Status::permission_denied("not a node certificate"))
}

pub(in crate::api) fn admit_status(error: AdmitError) -> Status {
    match error {
        AdmitError::Token => {
            ErrorReason::InvalidJoinToken.attach(Status::invalid_argument(error.to_string()))
        }
        AdmitError::Csr(_) | AdmitError::KeyTaken => Status::invalid_argument(error.to_string()),
        AdmitError::NoCluster
        | AdmitError::Engine
        | AdmitError::Claim(_)
        | AdmitError::TooLate(_)
        | AdmitError::WasManager(_) => Status::failed_precondition(error.to_string()),
        AdmitError::TooOften => Status::resource_exhausted(error.to_string()),
        AdmitError::Call(error) => errors::call_error_status(&error),
        AdmitError::External(error) => Status::unavailable(error.to_string()),
        AdmitError::Value(_) | AdmitError::Issue(_) => Status::internal(error.to_string()),
    }
}
