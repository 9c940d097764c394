//! Who is believed in a handshake. The rules are `coffer_pki::identity`'s, which looks at more than rustls does: at the root's
//! end, and at what a certificate is for.

use std::sync::Arc;

use coffer_pki::identity::{Claim, IdentityError, Role, verify_chain_denying};
use coffer_pki::public::KeyDigest;
use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use super::{TlsError, certificates};

/// Believes nodes of this cluster, and as whom it calls, a manager alone.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    roots: String,
    denied: Arc<RwLock<Vec<KeyDigest>>>,
}

impl PeerVerifier {
    pub(super) fn new(
        roots: &str,
        denied: Arc<RwLock<Vec<KeyDigest>>>,
    ) -> Result<Arc<Self>, TlsError> {
        // Told now, and not in every handshake.
        certificates(roots)?;
        Ok(Arc::new(Self { roots: roots.to_owned(), denied }))
    }

    fn claim(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Claim, Error> {
        let chain = std::iter::once(own).chain(others);
        let chain: Vec<&[u8]> = chain.map(|certificate| certificate.as_ref()).collect();
        verify_chain_denying(&self.denied.read(), &chain, &self.roots, now.as_secs()).map_err(told)
    }
}

/// What the other side is told by its alert, and the log in words.
fn told(error: IdentityError) -> Error {
    Error::InvalidCertificate(match error {
        IdentityError::Expired { .. } => CertificateError::Expired,
        IdentityError::NotYetValid { .. } => CertificateError::NotValidYet,
        IdentityError::UnknownIssuer => CertificateError::UnknownIssuer,
        IdentityError::Signature => CertificateError::BadSignature,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    ring::default_provider().signature_verification_algorithms
}

/// How both ends prove their keys: by TLS 1.3, and by nothing older.
macro_rules! proves_by_tls13 {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.2 is not spoken".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signed, &algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            algorithms().supported_schemes()
        }
    };
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let claim = self.claim(own, others, now)?;
        verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        if claim.role == Role::Manager {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::General("a worker answers there, and no manager".to_owned()))
        }
    }

    proves_by_tls13!();
}

/// What is said of a manager whose certificate is good and whose key is not known.
pub const UNKNOWN_KEY: &str = "a manager answers there with an unknown key";

/// Believes managers whose keys are known, and no others.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) verifier: Arc<PeerVerifier>,
    pub(super) keys: Vec<KeyDigest>,
}

impl ServerCertVerifier for Known {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verifier.verify_server_cert(own, others, name, ocsp, now)?;
        let claim = Claim::of(own).map_err(told)?;
        if self.keys.contains(&claim.key) {
            Ok(verified)
        } else {
            Err(Error::General(UNKNOWN_KEY.to_owned()))
        }
    }

    proves_by_tls13!();
}

impl ClientCertVerifier for PeerVerifier {
    /// Whoever joins has no certificate yet. What may be called without one is the gate's to say.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// No hints: a node that knows an older root shows what it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.claim(own, others, now).map(|_| ClientCertVerified::assertion())
    }

    proves_by_tls13!();
}

/// Takes any certificate: the other side proves that it holds the key, and nothing else. What that is worth is said by
/// a token's digest where a root is fetched, and by the node's record where a node returns.
#[derive(Debug)]
pub(super) struct KeyAlone;

impl ServerCertVerifier for KeyAlone {
    fn verify_server_cert(
        &self,
        _own: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    proves_by_tls13!();
}

impl ClientCertVerifier for KeyAlone {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Claim::of(own).map(|_| ClientCertVerified::assertion()).map_err(told)
    }

    proves_by_tls13!();
}

/// Takes any client that proves the key of its certificate. Who that is, is judged behind the handshake.
#[derive(Debug)]
pub(super) struct AnyKey;

impl ClientCertVerifier for AnyKey {
    /// Docker's client shows no certificate that none of these signed.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _own: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    proves_by_tls13!();
}
