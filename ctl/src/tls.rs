//! TLS connections to servers outside the cluster, verified against the system roots or a CA file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use coffer_core::cluster::api_port::TlsVersion;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::human::os_error;
use crate::platform::SYSTEM_BUNDLES;

/// An error from setting up a TLS client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("cannot read {file}: {reason}")]
    Read { file: String, reason: String },
    #[error("{0} contains no PEM certificates")]
    Empty(String),
    #[error(
        "no trusted CA certificates found on this system: install ca-certificates, or set SSL_CERT_FILE"
    )]
    NoSystemRoots,
    #[error("COFFER_MIN_TLS must be 1.2 or 1.3")]
    Version,
    #[error("cannot set up TLS: {0}")]
    Rustls(String),
}

/// Builds a connector that trusts the certificates in `ca`, or else `SSL_CERT_FILE` or the system
/// bundle.
pub(crate) fn connector(ca: Option<&Path>) -> Result<TlsConnector, TlsError> {
    let path = ca
        .map(Path::to_owned)
        .or_else(|| env::var_os("SSL_CERT_FILE").map(PathBuf::from))
        .or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()))
        .ok_or(TlsError::NoSystemRoots)?;

    let file = path.display().to_string();
    let pem = fs::read(&path)
        .map_err(|error| TlsError::Read { file: file.clone(), reason: os_error(&error) })?;
    let roots = load_roots(&pem).ok_or(TlsError::Empty(file))?;

    let min_version = env::var("COFFER_MIN_TLS").ok().map(|text| TlsVersion::parse(&text));
    let min_version = min_version.transpose().or(Err(TlsError::Version))?.unwrap_or_default();

    let mut client = ClientConfig::builder_with_provider(coffer_ciphers::provider())
        .with_protocol_versions(coffer_ciphers::versions(min_version == TlsVersion::V12))
        .map_err(|error| TlsError::Rustls(error.to_string()))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.require_ems = true;
    client.resumption = Resumption::disabled();
    Ok(TlsConnector::from(Arc::new(client)))
}

/// Connects to a server, through `HTTPS_PROXY` if that is set.
pub(crate) async fn connect(
    tls: &TlsConnector,
    host: &str,
    port: u16,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    tls.connect(name, coffer_http::proxy::connect(host, port).await?).await
}

/// Loads the usable certificates and skips the rest, since system bundles may contain unsupported
/// ones.
fn load_roots(pem: &[u8]) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_slice_iter(pem).filter_map(Result::ok);
    let (usable, _) = roots.add_parsable_certificates(certificates);
    (usable > 0).then_some(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_certificates_is_rejected() {
        assert!(load_roots(b"").is_none());
        assert!(
            load_roots(b"-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n").is_none()
        );
        let missing = connector(Some(Path::new("/nowhere/ca.pem"))).err();
        let file = "/nowhere/ca.pem".to_owned();
        let reason = "no such file or directory".to_owned();
        assert_eq!(missing, Some(TlsError::Read { file, reason }));
    }
}
