//! TLS for the peer link, over which managers call each other.
//!
//! Both sides authenticate with a raw public key (RFC 7250). There are no certificates, so a root
//! change, an expiry or a wrong clock cannot disconnect two managers. The handshake accepts any
//! key, so the caller must look it up in Raft's membership before it sends or trusts anything.
//! The link carries the data keys, so both sides require a post-quantum key exchange.

use std::io;
use std::sync::Arc;

use coffer_ciphers::post_quantum_provider;
use coffer_core::node::KeyPin;
use coffer_pki::public::PublicKey;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

use super::verifier::algorithms;
use super::{ALPN, client_builder, finish_client, finish_server, provider};

/// The TLS server name that selects the peer link on the node port.
pub const PEER_LINK: &str = "coffer-peer";

/// The TLS settings for one peer key.
#[derive(Clone)]
pub(super) struct PeerTls {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

impl PeerTls {
    /// Builds the settings from a key in PKCS #8 DER.
    pub(super) fn new(key: &[u8]) -> Result<Self, Error> {
        let key = PrivatePkcs8KeyDer::from(key.to_vec()).into();
        let key = provider().key_provider.load_private_key(key)?;
        let public_key = key.public_key().ok_or_else(|| Error::General("no public key".into()))?;
        let public_key = CertificateDer::from(public_key.to_vec());
        let certified_key = Arc::new(CertifiedKey::new(vec![public_key], key));

        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&certified_key));
        let server = ServerConfig::builder_with_provider(post_quantum_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(RawKeyVerifier))
            .with_cert_resolver(Arc::new(resolver));

        let resolver = AlwaysResolvesClientRawPublicKeys::new(certified_key);
        let client = client_builder(post_quantum_provider(), Arc::new(RawKeyVerifier))?
            .with_client_cert_resolver(Arc::new(resolver));

        Ok(Self { server: finish_server(server, &[ALPN]), client: finish_client(client, ALPN) })
    }
}

/// Returns the key that the other side of a peer link authenticated with.
pub fn proven_key(session: &CommonState) -> io::Result<KeyPin> {
    let presented = session.peer_certificates().and_then(<[_]>::first);
    let key = PublicKey::from_der(presented.map_or(&[], |key| key.as_ref()));
    Ok(KeyPin(*key.map_err(io::Error::other)?.digest().bytes()))
}

/// A verifier that only checks possession of the key.
#[derive(Debug)]
struct RawKeyVerifier;

macro_rules! verifies_raw_keys {
    () => {
        fn requires_raw_public_keys(&self) -> bool {
            true
        }

        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.2 is not supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    };
}

impl ServerCertVerifier for RawKeyVerifier {
    fn verify_server_cert(
        &self,
        _key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verifies_raw_keys!();
}

impl ClientCertVerifier for RawKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verifies_raw_keys!();
}
