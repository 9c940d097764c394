//! A client for another manager's `CA` and `NodeCA` services, which provide the root CA and node
//! certificates.

use coffer_core::feature::{Level, PROTOCOL};
use coffer_core::id::NodeId;
use coffer_core::node::{Availability, Role};
use coffer_pki::rollover::Rollover;
use coffer_proto::swarmkit::ca_client::CaClient;
use coffer_proto::swarmkit::node_ca_client::NodeCaClient;
use coffer_proto::swarmkit::{self, node_spec};
use tonic::Status;
use tonic::transport::Channel;

/// A worker's claim to its record in a restored cluster.
pub struct RecordClaim {
    pub node: NodeId,
    /// The signatures that lead from the worker's earlier keys to its new one.
    pub rollovers: Vec<Rollover>,
}

/// A certificate issued by the cluster's managers.
pub struct IssuedCertificate {
    pub node_id: String,
    /// The PEM-encoded certificate.
    pub certificate: String,
}

/// The public information that a manager returns to any caller.
pub struct RootCaInfo {
    /// The root bundle in PEM.
    pub roots: String,
    /// The manager's clock in Unix seconds, if it reports one.
    pub now_secs: Option<u64>,
    /// The manager's protocol version, or 0 if it runs Docker or Coffer 0.10.
    pub protocol: u32,
}

/// Asks a manager for the root bundle.
pub async fn root(channel: Channel) -> Result<RootCaInfo, Status> {
    let request = swarmkit::GetRootCaCertificateRequest {};
    let response = CaClient::new(channel).get_root_ca_certificate(request).await?.into_inner();
    let roots = String::from_utf8(response.certificate);
    let roots = roots.map_err(|_| Status::internal("the root certificate is not valid PEM"))?;
    let now_secs = Some(response.coffer_now_secs).filter(|secs| *secs > 0);
    Ok(RootCaInfo { roots, now_secs, protocol: response.coffer_protocol })
}

/// Asks a manager to sign a certificate request. With a `claim`, the node asks to get its old
/// record back instead of a new one.
pub async fn issue(
    channel: Channel,
    csr: String,
    token: &str,
    availability: Availability,
    claim: Option<&RecordClaim>,
) -> Result<IssuedCertificate, Status> {
    let mut client = NodeCaClient::new(channel);
    let availability = match availability {
        Availability::Active => node_spec::Availability::Active,
        Availability::Pause => node_spec::Availability::Pause,
        Availability::Drain => node_spec::Availability::Drain,
    };
    let rollovers = claim.iter().flat_map(|claim| &claim.rollovers);
    let request = swarmkit::IssueNodeCertificateRequest {
        csr: csr.into_bytes(),
        token: token.to_owned(),
        availability: availability.into(),
        coffer_level: Level::max_supported().0,
        coffer_protocol: PROTOCOL,
        coffer_claimed_node: claim.map_or_default(|claim| claim.node.to_string()),
        coffer_rollovers: rollovers.map(Rollover::encode).collect(),
        ..Default::default()
    };

    // In Swarm's protocol, the first call returns only the node's ID, and a second its certificate.
    let node_id = client.issue_node_certificate(request).await?.into_inner().node_id;
    let request = swarmkit::NodeCertificateStatusRequest { node_id: node_id.clone() };
    let response = client.node_certificate_status(request).await?.into_inner();

    let pem = response.certificate.unwrap_or_default().certificate;
    let certificate =
        String::from_utf8(pem).map_err(|_| Status::internal("the certificate is not valid PEM"))?;
    Ok(IssuedCertificate { node_id, certificate })
}

/// Asks which role a join token grants. Returns `None` if the cluster no longer accepts the token.
pub async fn role_of_token(channel: Channel, token: &str) -> Result<Option<Role>, Status> {
    let request = swarmkit::IssueNodeCertificateRequest {
        token: token.to_owned(),
        coffer_dry_run: true,
        ..Default::default()
    };

    match NodeCaClient::new(channel).issue_node_certificate(request).await {
        Ok(response) if response.get_ref().coffer_grants_manager => Ok(Some(Role::Manager)),
        Ok(_) => Ok(Some(Role::Worker)),
        Err(status) if status.code() == tonic::Code::InvalidArgument => Ok(None),
        Err(status) => Err(status),
    }
}
