//! The TLS files for Docker's API: the client CA, and this manager's certificate and key. They may
//! be replaced in any order and by any method. CA changes apply immediately, and all clients are
//! rejected while there is no CA. A new certificate and key apply once they match.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coffer_pki::client::ClientCertificate;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;

use super::RemoteError;

/// The coarsest file timestamp resolution. A file can be written twice within one tick, so it is
/// read again after this delay.
const TICK: Duration = Duration::from_secs(2);

/// The paths of the PEM files.
#[derive(Clone, Debug)]
pub(crate) struct TlsFiles {
    /// The CA that client certificates must chain to.
    pub(crate) ca: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The file metadata used to detect changes.
type Stamp = (u64, u64, i64, i64, u64);

/// A client verifier built from the CA's certificates.
struct Ca {
    verifier: Arc<dyn ClientCertVerifier>,
    /// The earliest expiry time of those certificates.
    expiry_secs: u64,
}

/// The client verifier for the current CA file.
pub(super) type ClientTrust = dyn ClientCertVerifier;

/// The TLS files as last read.
pub(super) struct TlsReloader {
    paths: TlsFiles,
    stamps: [Stamp; 3],
    read_again_at: Option<Instant>,
    /// The time at which the CA's certificates were checked for expiry.
    checked_at_secs: u64,
    /// The earliest expiry time of the CA's certificates.
    ca_expiry_secs: u64,
    pair: Arc<CertifiedKey>,
}

/// The result of reading the files.
pub(super) struct LoadedFiles {
    /// The client verifier, or `None` while there is no usable CA.
    pub(super) trust: Option<Arc<ClientTrust>>,
    /// The problem with the files, if any.
    pub(super) problem: Option<RemoteError>,
}

impl TlsFiles {
    fn stamps(&self) -> [Stamp; 3] {
        [&self.ca, &self.certificate, &self.key].map(|path| {
            // Follow symlinks, which may be repointed.
            let metadata = fs::metadata(path).ok();
            metadata.map_or_default(|metadata| {
                (
                    metadata.dev(),
                    metadata.ino(),
                    metadata.ctime(),
                    metadata.ctime_nsec(),
                    metadata.size(),
                )
            })
        })
    }

    fn read_ca(&self, now_secs: u64) -> Result<Ca, RemoteError> {
        let mut roots = RootCertStore::empty();
        let mut expiry_secs = u64::MAX;
        for root in certificates(&self.ca)? {
            // rustls does not check a root's validity period.
            let root_expiry_secs = ClientCertificate::read(&root)
                .map_or(u64::MAX, |certificate| certificate.not_after_secs);
            if root_expiry_secs >= now_secs {
                roots.add(root).map_err(|_| invalid_file(&self.ca, "CA certificates"))?;
                expiry_secs = expiry_secs.min(root_expiry_secs);
            }
        }
        if roots.is_empty() {
            return Err(RemoteError::CaEnded { path: self.ca.clone() });
        }
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), coffer_tls::provider())
                .build()?;
        Ok(Ca { verifier, expiry_secs })
    }

    /// Reads the certificate and key, and checks that they match.
    fn read_pair(&self) -> Result<Arc<CertifiedKey>, RemoteError> {
        let chain = certificates(&self.certificate)?;
        let key = PrivateKeyDer::from_pem_file(&self.key)
            .map_err(|_| invalid_file(&self.key, "a key"))?;
        Ok(Arc::new(CertifiedKey::from_der(chain, key, &coffer_tls::provider())?))
    }
}

fn invalid_file(path: &Path, expected: &'static str) -> RemoteError {
    RemoteError::File { path: path.to_owned(), what: expected }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, RemoteError> {
    let invalid_file = || invalid_file(path, "certificates");
    let certs = CertificateDer::pem_file_iter(path).map_err(|_| invalid_file())?;
    let certs = certs.collect::<Result<Vec<_>, _>>().map_err(|_| invalid_file())?;
    if certs.is_empty() { Err(invalid_file()) } else { Ok(certs) }
}

impl TlsReloader {
    /// Reads the files for the first time, so that problems are reported at startup. An expired CA
    /// does not prevent startup.
    pub(super) fn open(paths: TlsFiles, now_secs: u64) -> Result<(Self, LoadedFiles), RemoteError> {
        let stamps = paths.stamps();
        let read_again_at = Some(Instant::now() + TICK);
        let mut files = Self {
            pair: paths.read_pair()?,
            paths,
            stamps,
            read_again_at,
            checked_at_secs: now_secs,
            ca_expiry_secs: u64::MAX,
        };
        let loaded = files.read(now_secs);
        match loaded.problem {
            Some(error) if !matches!(error, RemoteError::CaEnded { .. }) => Err(error),
            _ => Ok((files, loaded)),
        }
    }

    /// Reloads the files if they may have changed, if a CA has expired, or if the time has gone
    /// back, so that a CA that seemed expired may be valid again.
    pub(super) fn reload_if_changed(&mut self, now_secs: u64) -> Option<LoadedFiles> {
        let stamps = self.paths.stamps();
        let has_changed = stamps != self.stamps;
        let is_due = self.read_again_at.is_some_and(|deadline| deadline <= Instant::now());
        let is_current = (self.checked_at_secs..=self.ca_expiry_secs).contains(&now_secs);
        if !has_changed && !is_due && is_current {
            return None;
        }
        self.stamps = stamps;
        self.read_again_at = has_changed.then(|| Instant::now() + TICK);
        Some(self.read(now_secs))
    }

    fn read(&mut self, now_secs: u64) -> LoadedFiles {
        let pair = self.paths.read_pair().map(|pair| self.pair = pair);
        let ca = self.paths.read_ca(now_secs);
        self.checked_at_secs = now_secs;
        self.ca_expiry_secs = ca.as_ref().map_or(u64::MAX, |ca| ca.expiry_secs);
        match ca {
            Ok(Ca { verifier, .. }) => LoadedFiles { trust: Some(verifier), problem: pair.err() },
            Err(error) => LoadedFiles { trust: None, problem: Some(error) },
        }
    }

    /// Returns the server certificate and its key.
    pub(super) fn pair(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.pair)
    }
}

#[cfg(test)]
mod tests;
