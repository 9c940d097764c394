//! Obtains a certificate for this node's new key from another manager. The node authenticates with
//! its current certificate, or with just its key if the certificate is no longer trusted.

use std::sync::Arc;

use coffer_core::id::NodeId;
use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::node::Availability;
use coffer_os::clock;
use coffer_pki::Credentials;
use coffer_pki::csr::KeyAndCsr;
use coffer_pki::identity::{Claim, IdentityError, verify_chain};
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_tls::{Tls, by_key_only, dial_once, is_trusted_by_server};
use rustls::ClientConfig;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::ca;

/// A name that is in every manager's certificate, regardless of which one is the leader.
pub const ANY_MANAGER: &str = "swarm-ca";

/// An error from requesting a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertifyError {
    #[error("the request timed out")]
    Timeout,
    #[error("{0}")]
    Refused(String),
    #[error("the issued certificate is not valid PEM")]
    Pem(#[from] PemError),
    #[error("the issued certificate is not trusted")]
    Identity(#[from] IdentityError),
    #[error("the issued certificate belongs to another node")]
    WrongNode,
}

/// Requests a certificate from the manager at `addr`, and verifies it against this node's trusted
/// roots. `client` must pin the managers' keys. Otherwise anyone with the root CA key could answer,
/// and the node would replace its key with one that the cluster does not know.
pub async fn certify(
    addr: &str,
    tls: &Tls,
    client: &Arc<ClientConfig>,
    node: NodeId,
    csr: &KeyAndCsr,
) -> Result<(Credentials, Claim), CertifyError> {
    let mut result = request_certificate(addr, Arc::clone(client), csr).await;
    // In TLS 1.3, a rejected client certificate is only reported after the handshake and can look
    // like any other error. So after any error, check whether the server still trusts this node.
    if result.is_err() {
        let is_trusted = is_trusted_by_server(Arc::clone(client), addr, ANY_MANAGER).await;
        if matches!(is_trusted, Ok(false)) {
            result = request_certificate(addr, by_key_only(client), csr).await;
        }
    }
    let chain = result?;

    let roots = tls.roots();
    let der = pem_to_der(&chain)?;
    let der: Vec<&[u8]> = der.iter().map(Vec::as_slice).collect();
    let claim = verify_chain(&der, &roots, tls.corrected_time(clock::now().secs()))?;
    if claim.node != node.as_str() || claim.key != csr.public.digest() {
        return Err(CertifyError::WrongNode);
    }

    let key = Zeroizing::new(csr.key.expose().to_vec());
    Ok((Credentials { chain, key, roots: roots.to_string() }, claim))
}

async fn request_certificate(
    addr: &str,
    config: Arc<ClientConfig>,
    csr: &KeyAndCsr,
) -> Result<String, CertifyError> {
    let call = async {
        let channel = dial_once(config, addr, ANY_MANAGER).await;
        let channel = channel
            .map_err(|error| CertifyError::Refused(coffer_os::error_chain::chain(&error)))?;
        let issued = ca::issue(channel, csr.request.clone(), "", Availability::Active, None).await;
        issued.map_err(|status| CertifyError::Refused(status.message().to_owned()))
    };
    let issued = timeout(2 * WORKER_CALL_MAX, call).await.map_err(|_| CertifyError::Timeout)??;
    Ok(issued.certificate)
}
