//! Renews a manager's own key and certificate, and updates its trusted roots.

use std::io;
use std::sync::Arc;

use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::node::KeyPin;
use coffer_os::{entropy, simulation};
use coffer_pki::Credentials;
use coffer_pki::csr::{CreateCsrError, KeyAndCsr};
use coffer_pki::identity::{Claim, IdentityError};
use coffer_pki::key::KeyError;
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_storage::seal::FileError;
use coffer_tls::{Tls, TlsError};
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::client::peers;
use crate::manager::{AdmitError, CallError, Manager};

/// An error from renewing a certificate. The current one stays in use.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("cannot write this manager's files")]
    Io(#[from] io::Error),
    #[error("cannot parse this manager's identity")]
    File(#[from] FileError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("no certificate was issued")]
    Admit(#[from] AdmitError),
    #[error(transparent)]
    Request(#[from] CreateCsrError),
    #[error("this manager's key cannot be used")]
    Key(#[source] KeyError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the current certificate is not valid PEM")]
    Pem(#[from] PemError),
    #[error("cannot parse the current certificate")]
    Identity(#[from] IdentityError),
    #[error("this manager is stopping")]
    Stopped,
}

/// Returns the claims in this manager's current certificate.
pub fn current_claim(manager: &Manager) -> Result<Claim, RenewError> {
    let chain = pem_to_der(&manager.tls().chain())?;
    Ok(Claim::from_der(chain.first().map_or(&[], Vec::as_slice))?)
}

/// Renews this manager's key and certificate. A crash before the identity file is replaced leaves
/// the old credentials in place. They stay valid even after repeated crashes, because the node's
/// record accepts the key in use as well as the newest one. If the file cannot be written, the next
/// attempt reuses the new credentials.
pub async fn renew(manager: &Arc<Manager>) -> Result<(), RenewError> {
    let mut unwritten = manager.disk_lock().renewing.lock().await;
    let credentials = match unwritten.take() {
        Some(credentials) => credentials,
        None => Arc::new(issue(manager).await?),
    };
    *unwritten = Some(Arc::clone(&credentials));
    write(manager, credentials).await?;
    *unwritten = None;
    Ok(())
}

/// Generates a key, and obtains a certificate for it that is stored in the node's record.
async fn issue(manager: &Manager) -> Result<Credentials, RenewError> {
    let csr = KeyAndCsr::generate(&entropy::source())?;
    let id = manager.node_id();
    let proven_key = KeyPin(*current_claim(manager)?.key.bytes());
    match manager.renew(id, proven_key, csr.request.as_bytes()).await {
        Ok(_) => {}
        Err(AdmitError::External(_)) if renew_through_peer(manager, &csr, proven_key).await => {}
        Err(error) => return Err(error.into()),
    }
    let view = manager.read().await?;
    let chain = view.state.node(id).map_or_default(|node| node.certificate.clone());
    let key = Zeroizing::new(csr.key.expose().to_vec());
    let roots = manager.tls().roots().to_string();
    Ok(Credentials { chain, key, roots })
}

/// Requests a certificate from the external CA through another manager. The CA may reject a direct
/// request if this manager's certificate has expired or was issued by an earlier root. Returns
/// whether a certificate was issued.
async fn renew_through_peer(manager: &Manager, csr: &KeyAndCsr, proven_key: KeyPin) -> bool {
    for peer in manager.peers() {
        let call = peers::renew(manager.dialer(), peer.id.as_str(), &csr.request, proven_key);
        if matches!(timeout(2 * WORKER_CALL_MAX, call).await, Ok(Ok(()))) {
            return true;
        }
    }
    false
}

/// Replaces the trusted roots, writing them to disk first. Existing connections stay open.
pub(crate) async fn replace_trusted_roots(
    manager: &Arc<Manager>,
    roots: String,
) -> Result<(), RenewError> {
    let mut unwritten = manager.disk_lock().renewing.lock().await;
    let with_roots = |credentials: &Credentials| {
        let chain = credentials.chain.clone();
        let key = Zeroizing::new(credentials.key.to_vec());
        Arc::new(Credentials { chain, key, roots: roots.clone() })
    };
    *unwritten = unwritten.as_deref().map(with_roots);
    let stored = manager.disk_lock().read_identity()?;
    write(manager, with_roots(&stored)).await
}

async fn write(manager: &Arc<Manager>, credentials: Arc<Credentials>) -> Result<(), RenewError> {
    let manager = Arc::clone(manager);
    let written = simulation::blocking(move || {
        // Check that the certificate matches the key before writing anything. If it does not, the
        // old credentials stay in use.
        Tls::new(&credentials)?;
        manager.disk_lock().roll_over(manager.membership(), &credentials)?;
        manager.disk_lock().write_identity(&credentials)?;
        manager.tls().replace_credentials(&credentials)?;
        Ok(())
    });
    written.await.map_err(|_| RenewError::Stopped)?
}
