//! A Docker API client that authenticated with a TLS certificate. It stays connected only while the
//! current `--tls-ca` file trusts it and none of its certificates has expired.

use std::sync::Arc;
use std::time::Duration;

use coffer_pki::client::ClientCertificate;
use coffer_pki::workload::Serial;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;
use tokio::time::timeout;

use super::files::ClientTrust;
use crate::node::Daemon;

/// How often to check for changed files and expired certificates.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The reason that a client is rejected or disconnected.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientRejection {
    #[error("the client's certificate is missing or cannot be parsed")]
    Unreadable,
    #[error("--tls-ca has no usable certificates")]
    Closed,
    #[error("the client's certificate is not trusted by --tls-ca")]
    Certificate(#[source] rustls::Error),
    #[error("the client's key is a manager's server key")]
    Server,
    #[error("a node certificate cannot be used as a client certificate")]
    Node,
    #[error("a workload certificate cannot be used as a client certificate")]
    Workload,
    #[error("this daemon is shutting down")]
    Ending,
}

/// A client that has proved possession of its key.
pub(super) struct Client {
    chain: Vec<CertificateDer<'static>>,
    pub(super) certificate: ClientCertificate,
    trust: watch::Receiver<Option<Arc<ClientTrust>>>,
    daemon: Arc<Daemon>,
    /// The earliest expiry time in the client's chain, or 0 if the chain has yet to be verified
    /// against the current `--tls-ca`.
    valid_until_secs: u64,
}

impl Client {
    pub(super) fn authenticate(
        chain: &[CertificateDer<'_>],
        trust: watch::Receiver<Option<Arc<ClientTrust>>>,
        daemon: Arc<Daemon>,
    ) -> Result<Self, ClientRejection> {
        let chain: Vec<_> =
            chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let certificate = chain.first().and_then(|leaf| ClientCertificate::read(leaf));
        let certificate = certificate.ok_or(ClientRejection::Unreadable)?;
        Ok(Self { chain, certificate, trust, daemon, valid_until_secs: 0 })
    }

    /// Checks that the client may use the API. Its chain is verified on the first call, and again
    /// only once `valid_until_secs` has passed or been reset.
    pub(super) fn verify(&mut self) -> Result<(), ClientRejection> {
        let now_secs = self.daemon.wall_time().secs();
        // Verify the chain first. Anyone can present a certificate, so the checks below should only
        // cause warnings for certificates that the CA issued.
        if now_secs > self.valid_until_secs {
            let trust = self.trust.borrow_and_update().clone().ok_or(ClientRejection::Closed)?;
            let (leaf, intermediates) =
                self.chain.split_first().ok_or(ClientRejection::Unreadable)?;
            let now = UnixTime::since_unix_epoch(Duration::from_secs(now_secs));
            let verified = trust.verify_client_cert(leaf, intermediates, now);
            verified.map_err(ClientRejection::Certificate)?;
            self.valid_until_secs = self.next_expiry_secs(now_secs);
        }

        let certificate = &self.certificate;
        if self.daemon.metrics().clients.is_server_key(&certificate.key) {
            return Err(ClientRejection::Server);
        }
        // Node certificates are valid for both server and client use, so a swarm root in `--tls-ca`
        // would otherwise admit every worker.
        if certificate.is_node {
            return Err(ClientRejection::Node);
        }
        // An imported workload CA may chain to `--tls-ca`, and any team can get its certificates.
        if Serial::from_bytes(certificate.name.serial()).is_some_and(Serial::is_workload) {
            return Err(ClientRejection::Workload);
        }

        // A certificate without an extended key usage is accepted, but reported.
        if !certificate.has_purpose {
            self.daemon.metrics().clients.record_missing_key_usage(&certificate.name);
        }
        Ok(())
    }

    fn next_expiry_secs(&self, now_secs: u64) -> u64 {
        let parsed =
            self.chain.iter().filter_map(|certificate| ClientCertificate::read(certificate));
        let expiries = parsed
            .map(|certificate| certificate.not_after_secs)
            .filter(|expiry| *expiry >= now_secs);
        expiries.min().unwrap_or(now_secs)
    }

    /// Completes when the client is no longer allowed.
    pub(super) async fn wait_for_rejection(&mut self) -> ClientRejection {
        loop {
            if let Err(rejection) = self.verify() {
                return rejection;
            }
            match timeout(RECHECK_INTERVAL, self.trust.changed()).await {
                Ok(Ok(())) => self.valid_until_secs = 0,
                Ok(Err(_)) => return ClientRejection::Ending,
                Err(_) => {}
            }
        }
    }
}
