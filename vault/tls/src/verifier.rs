//! The certificate verifiers for TLS handshakes. They use the rules in `coffer_pki::identity`,
//! which go beyond those of rustls by also checking the root's expiry and the certificate's
//! purpose.

use std::sync::{Arc, OnceLock};

use coffer_os::clock::Stamps;
use coffer_pki::identity::{Claim, IdentityError, Role, verify_chain_denying};
use coffer_pki::public::KeyDigest;
use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use super::{TlsError, certificates};

/// A verifier that accepts any node of this cluster as a client, but only a manager as a server.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    roots: String,
    rules: Arc<VerifierSettings>,
}

/// The settings that all of a node's verifiers share.
#[derive(Debug, Default)]
pub(super) struct VerifierSettings {
    /// The keys of root CAs that are no longer trusted.
    pub denied: RwLock<Vec<KeyDigest>>,
    /// The readings of the managers' clocks. This is set only on a manager.
    pub stamps: OnceLock<Arc<Stamps>>,
}

impl VerifierSettings {
    pub(super) fn corrected_time(&self, local_secs: u64) -> u64 {
        let times = self.stamps.get().map(|stamps| stamps.times());
        times.filter(|times| times.is_outvoted).map_or(local_secs, |times| times.wall.secs())
    }
}

impl PeerVerifier {
    pub(super) fn new(roots: &str, rules: Arc<VerifierSettings>) -> Result<Arc<Self>, TlsError> {
        // Report invalid roots now rather than in every handshake.
        certificates(roots)?;
        Ok(Arc::new(Self { roots: roots.to_owned(), rules }))
    }

    fn claim(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Claim, Error> {
        let chain = std::iter::once(end_entity).chain(intermediates);
        let chain: Vec<&[u8]> = chain.map(|certificate| certificate.as_ref()).collect();
        let now_secs = self.rules.corrected_time(now.as_secs());
        verify_chain_denying(&self.rules.denied.read(), &chain, &self.roots, now_secs)
            .map_err(certificate_error)
    }
}

/// Converts a verification error to the rustls error that determines the TLS alert and the log
/// message.
fn certificate_error(error: IdentityError) -> Error {
    Error::InvalidCertificate(match error {
        IdentityError::Expired { .. } => CertificateError::Expired,
        IdentityError::NotYetValid { .. } => CertificateError::NotValidYet,
        IdentityError::UnknownIssuer => CertificateError::UnknownIssuer,
        IdentityError::Signature => CertificateError::BadSignature,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    coffer_ciphers::classical_provider().signature_verification_algorithms
}

/// Implements handshake signature verification. Each configuration chooses its protocol versions.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signed, &algorithms())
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
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let claim = self.claim(end_entity, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
        if claim.role == Role::Manager {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::General("the node at that address is a worker, not a manager".to_owned()))
        }
    }

    verifies_signatures!();
}

/// Returns the error for a manager with a valid certificate but an unknown key.
fn unknown_key_error() -> Error {
    Error::General("the manager at that address has an unknown key".to_owned())
}

/// Returns whether a handshake failed because the manager has an unknown key.
pub fn is_unknown_key(error: &std::io::Error) -> bool {
    error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) == Some(&unknown_key_error())
}

/// A verifier that only accepts managers with known keys.
#[derive(Debug)]
pub(super) struct PinnedKeyVerifier {
    pub(super) verifier: Arc<PeerVerifier>,
    pub(super) keys: Vec<KeyDigest>,
}

impl ServerCertVerifier for PinnedKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)?;
        let claim = Claim::from_der(end_entity).map_err(certificate_error)?;
        if self.keys.contains(&claim.key) { Ok(verified) } else { Err(unknown_key_error()) }
    }

    verifies_signatures!();
}

impl ClientCertVerifier for PeerVerifier {
    /// A joining node has no certificate yet. The gate decides which calls are allowed without one.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Sends no hints, so that a node with a certificate from an older root still presents it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.claim(end_entity, intermediates, now).map(|_| ClientCertVerified::assertion())
    }

    verifies_signatures!();
}

/// A verifier that accepts any certificate and only checks possession of its key. Trust is
/// established afterward, by the token's digest when fetching a root, or by the node's record for a
/// returning node.
#[derive(Debug)]
pub(super) struct KeyOnlyVerifier;

impl ServerCertVerifier for KeyOnlyVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verifies_signatures!();
}

impl ClientCertVerifier for KeyOnlyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Claim::from_der(end_entity)
            .map(|_| ClientCertVerified::assertion())
            .map_err(certificate_error)
    }

    verifies_signatures!();
}

/// A verifier that accepts any client that has its certificate's key. The client is identified
/// after the handshake.
#[derive(Debug)]
pub(super) struct AnyClientVerifier;

impl ClientCertVerifier for AnyClientVerifier {
    /// Admits clients without a certificate, which can only reach the public paths.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Sends no hints, because Docker's client would then only present a certificate from one of
    /// the listed CAs.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verifies_signatures!();
}
