//! TLS clients for servers other than nodes: external CAs, which are verified against a cluster
//! root, and JWT issuers. Each client serves one request, and checks certificates at the time that
//! its caller gives, because this machine's clock may be wrong.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use coffer_pki::pem::SYSTEM_BUNDLES;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};

use super::{Tls, TlsError, certificates, finish_client, provider};

/// The ALPN protocol for external CAs and JWT issuers, which use HTTP/1.1.
const ALPN: &[u8] = b"http/1.1";

#[derive(Debug)]
struct FixedTime(UnixTime);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.0)
    }
}

/// Builds a client that trusts certificates issued by `root` for the server's name. It presents
/// this node's certificate, if there is one yet.
pub fn authority_client_config(
    root: &str,
    tls: Option<&Tls>,
    now_secs: u64,
    allows_tls12: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    for root in certificates(root)? {
        roots.add(root).map_err(|_| TlsError::Roots)?;
    }
    client(roots, tls, now_secs, allows_tls12)
}

/// Builds a client that trusts `ca`, or the system's roots by default. It presents no certificate.
pub fn issuer_client_config(
    ca: Option<&str>,
    now_secs: u64,
    allows_tls12: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    client(issuer_roots(ca)?, None, now_secs, allows_tls12)
}

/// Reads the usable roots in `ca`, or the system's by default. Fails if there are none.
pub fn issuer_roots(ca: Option<&str>) -> Result<RootCertStore, TlsError> {
    let system_roots = || SYSTEM_BUNDLES.into_iter().find_map(|file| fs::read(file).ok());
    let pem = ca.map(|ca| ca.as_bytes().to_vec()).or_else(system_roots).unwrap_or_default();
    let mut roots = RootCertStore::empty();
    let (usable, _) =
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    if usable == 0 { Err(TlsError::Roots) } else { Ok(roots) }
}

fn client(
    roots: RootCertStore,
    tls: Option<&Tls>,
    now_secs: u64,
    allows_tls12: bool,
) -> Result<Arc<ClientConfig>, TlsError> {
    let time = FixedTime(UnixTime::since_unix_epoch(Duration::from_secs(now_secs)));
    let client = ClientConfig::builder_with_details(provider(), Arc::new(time))
        .with_protocol_versions(coffer_ciphers::versions(allows_tls12))?
        .with_root_certificates(roots);
    let mut client = match tls {
        Some(tls) => {
            let resolver = Arc::clone(&tls.client().client_auth_cert_resolver);
            client.with_client_cert_resolver(resolver)
        }
        None => client.with_no_client_auth(),
    };
    client.require_ems = true;
    Ok(finish_client(client, ALPN))
}
