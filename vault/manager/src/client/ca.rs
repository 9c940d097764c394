//! `CA` and `NodeCA` of another manager: the root, and a node's certificate.

use coffer_core::feature::Level;
use coffer_core::node::Availability;
use coffer_proto::swarmkit::ca_client::CaClient;
use coffer_proto::swarmkit::node_ca_client::NodeCaClient;
use coffer_proto::swarmkit::{self, node_spec};
use tonic::Status;
use tonic::transport::Channel;

/// A certificate, as the cluster's managers issued it.
pub struct IssuedCertificate {
    pub node_id: String,
    /// In PEM.
    pub certificate: String,
}

/// What a manager shows to whoever asks.
pub struct Shown {
    /// The root bundle in PEM.
    pub roots: String,
    /// Its clock: seconds since 1970; `None` if it does not say.
    pub now_secs: Option<u64>,
}

/// Asks a manager for the root bundle.
pub async fn root(channel: Channel) -> Result<Shown, Status> {
    let asked = swarmkit::GetRootCaCertificateRequest {};
    let answer = CaClient::new(channel).get_root_ca_certificate(asked).await?.into_inner();
    let roots = String::from_utf8(answer.certificate);
    let roots = roots.map_err(|_| Status::internal("the root is not PEM"))?;
    let now_secs = Some(answer.coffer_now_secs).filter(|secs| *secs > 0);
    Ok(Shown { roots, now_secs })
}

/// Asks a manager for a certificate over the key of a request.
pub async fn issue(
    channel: Channel,
    request: String,
    token: &str,
    availability: Availability,
) -> Result<IssuedCertificate, Status> {
    let mut client = NodeCaClient::new(channel);
    let availability = match availability {
        Availability::Active => node_spec::Availability::Active,
        Availability::Pause => node_spec::Availability::Pause,
        Availability::Drain => node_spec::Availability::Drain,
    };
    let asked = swarmkit::IssueNodeCertificateRequest {
        role: 0,
        csr: request.into_bytes(),
        token: token.to_owned(),
        availability: availability.into(),
        coffer_level: Level::known().0,
    };
    let node_id = client.issue_node_certificate(asked).await?.into_inner().node_id;
    let asked = swarmkit::NodeCertificateStatusRequest { node_id: node_id.clone() };
    let answer = client.node_certificate_status(asked).await?.into_inner();
    let certificate = answer.certificate.unwrap_or_default().certificate;
    let certificate = String::from_utf8(certificate);
    let certificate = certificate.map_err(|_| Status::internal("the certificate is not PEM"))?;
    Ok(IssuedCertificate { node_id, certificate })
}
