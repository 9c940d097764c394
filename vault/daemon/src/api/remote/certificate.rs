//! The API port's server certificate. It is issued by the cluster's API root, and its key never
//! leaves memory. Clients other than `coffer` get an operator's certificate instead, if one is set.

use std::fmt;
use std::sync::Arc;

use coffer_core::cluster::Cluster;
use coffer_manager::{AccessError, Manager};
use coffer_os::error_chain::chain;
use coffer_pki::client::ClientCertificate;
use coffer_pki::login::{LIFETIME_SECS, SERVER_NAME, certificate_pem};
use coffer_pki::pem::pem_to_der;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::node::Daemon;

/// This manager's server certificates.
pub(super) struct Certificates {
    daemon: Arc<Daemon>,
    custom: Mutex<Option<Arc<CertifiedKey>>>,
    issued: Mutex<Option<CachedCertificate>>,
}

struct CachedCertificate {
    root: String,
    names: Vec<String>,
    at_secs: u64,
    pair: Arc<CertifiedKey>,
}

impl Certificates {
    pub(super) fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon, custom: Mutex::default(), issued: Mutex::default() }
    }

    /// Sets or clears the operator's certificate.
    pub(super) fn set_custom(&self, pair: Option<Arc<CertifiedKey>>) {
        let mut custom = self.custom.lock();
        if custom.as_ref().map(Arc::as_ptr) == pair.as_ref().map(Arc::as_ptr) {
            return;
        }
        let clients = &self.daemon.metrics().clients;
        let chain = pair.as_ref().map_or(&[][..], |pair| &pair.cert);
        if let Some(leaf) = chain.first().and_then(|leaf| ClientCertificate::read(leaf)) {
            clients.record_own_key(leaf.key);
        }
        clients.set_custom_issuer(chain.last().map(|last| certificate_pem(last)));
        *custom = pair;
    }

    /// Returns the cluster-issued certificate. There is none on a worker, on a locked manager, or
    /// before the API root has been created.
    fn cluster_issued(&self) -> Option<Arc<CertifiedKey>> {
        let manager = self.daemon.manager().ok()?;
        let view = manager.consensus().view();
        let cluster = view.state.cluster()?;
        let node = view.state.node(manager.node_id())?;
        let root = &cluster.api_root.as_ref()?.certificate;
        let names = manager.metrics().clients.port_status().certificate_names(&node.addr)?;
        let now_secs = manager.wall_time().secs();
        let mut cached = self.issued.lock();
        let is_current = |issued: &CachedCertificate| {
            let is_fresh =
                now_secs.checked_sub(issued.at_secs).is_some_and(|age| age < LIFETIME_SECS / 7);
            is_fresh && (&issued.root, &issued.names) == (root, &names)
        };
        if !cached.as_ref().is_some_and(is_current) {
            let pair = issue(&manager, cluster, root, &names)?;
            *cached =
                Some(CachedCertificate { root: root.clone(), names, at_secs: now_secs, pair });
        }
        cached.as_ref().map(|issued| Arc::clone(&issued.pair))
    }
}

/// Issues a certificate chain that includes the root, because a client only knows the root's digest
/// at its first login.
fn issue(
    manager: &Manager,
    cluster: &Cluster,
    root: &str,
    names: &[String],
) -> Option<Arc<CertifiedKey>> {
    let issued = manager.api_certificate(cluster, names);
    let log_error = |error: &AccessError| {
        tracing::error!(error = chain(error), "cannot issue the certificate for the API port");
    };
    let (key, leaf) = issued.inspect_err(log_error).ok()?;
    let certificates =
        [leaf].into_iter().chain(pem_to_der(root).ok()?).map(CertificateDer::from).collect();
    let key = PrivatePkcs8KeyDer::from(key.expose().to_vec());
    CertifiedKey::from_der(certificates, key.into(), &coffer_tls::provider()).ok().map(Arc::new)
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let custom = self.custom.lock().clone();
        custom
            .filter(|_| hello.server_name() != Some(SERVER_NAME))
            .or_else(|| self.cluster_issued())
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}
