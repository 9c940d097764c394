//! TLS for the API port and Consul's port, with HTTP/1 for other vendors' clients and gRPC for
//! `coffer`.

use std::io;
use std::sync::Arc;

use coffer_ciphers::{post_quantum_provider, provider};
use rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor, ClientHello, ResolvesServerCert};
use rustls::version::{TLS12, TLS13};
use rustls::{NamedGroup, ProtocolVersion, ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::verifier::AnyClientVerifier;
use super::{ALPN, finish_server};

/// The server side of these ports' handshakes.
pub struct ApiTls {
    post_quantum: Arc<ServerConfig>,
    without_p384: ClassicalConfigs,
    with_p384: ClassicalConfigs,
}

/// The configurations for one set of classical key exchanges.
struct ClassicalConfigs {
    tls13_only: Arc<ServerConfig>,
    with_tls12: Arc<ServerConfig>,
}

impl ApiTls {
    /// Builds a configuration for each kind of client that `accept` distinguishes.
    pub fn new(certificates: &Arc<dyn ResolvesServerCert>) -> Self {
        let mut without_p384 = CryptoProvider::clone(&provider());
        // AES-128 matches the strength of X25519 and P-256, and its suite derives keys with SHA-256,
        // which most processors accelerate. The other configurations prefer AES-256.
        without_p384.cipher_suites.sort_by_key(|suite| suite.suite() != TLS13_AES_128_GCM_SHA256);
        without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);

        Self {
            post_quantum: server_config(post_quantum_provider(), &[&TLS13], certificates),
            without_p384: ClassicalConfigs::new(Arc::new(without_p384), certificates),
            with_p384: ClassicalConfigs::new(provider(), certificates),
        }
    }

    /// Performs a handshake. gRPC always needs TLS 1.3.
    pub async fn accept<S>(&self, stream: S, allows_tls12: bool) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let hello = start.client_hello();
        let classical = if needs_p384(&hello) { &self.with_p384 } else { &self.without_p384 };
        let fallback = if allows_tls12 { &classical.with_tls12 } else { &classical.tls13_only };
        let config = if offers_post_quantum(&hello) { &self.post_quantum } else { fallback };

        let stream = start.into_stream(Arc::clone(config)).await?;
        let (_, session) = stream.get_ref();
        if session.protocol_version() == Some(ProtocolVersion::TLSv1_2)
            && session.alpn_protocol() == Some(ALPN)
        {
            return Err(io::Error::other("HTTP/2 needs TLS 1.3"));
        }
        Ok(stream)
    }
}

impl ClassicalConfigs {
    fn new(provider: Arc<CryptoProvider>, certificates: &Arc<dyn ResolvesServerCert>) -> Self {
        let tls13_only = server_config(Arc::clone(&provider), &[&TLS13], certificates);
        Self { tls13_only, with_tls12: server_config(provider, &[&TLS13, &TLS12], certificates) }
    }
}

fn server_config(
    provider: Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    certificates: &Arc<dyn ResolvesServerCert>,
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .expect("the provider supports these versions")
        .with_client_cert_verifier(Arc::new(AnyClientVerifier))
        .with_cert_resolver(Arc::clone(certificates));
    config.require_ems = true;
    config.ignore_client_order = true;

    // The first match wins, so only gRPC clients, which offer nothing else, get HTTP/2.
    finish_server(config, &[b"http/1.1", ALPN])
}

/// rustls follows the client's order of groups, so a server that prefers this one must have a
/// configuration with no other.
pub(crate) fn offers_post_quantum(hello: &ClientHello<'_>) -> bool {
    // The numbers of the cipher suites of TLS 1.3 start with this byte.
    let has_tls13 = hello.cipher_suites().iter().any(|suite| suite.to_array()[0] == 0x13);
    has_tls13
        && hello.named_groups().is_some_and(|groups| groups.contains(&NamedGroup::X25519MLKEM768))
}

/// Some hardened systems list P-384 first. In `ring` it takes over a millisecond, several times as
/// long as all the rest of a connection, so it is used only if the client offers nothing faster.
fn needs_p384(hello: &ClientHello<'_>) -> bool {
    let is_fast = |group: &NamedGroup| matches!(group, NamedGroup::X25519 | NamedGroup::secp256r1);
    !hello.named_groups().is_some_and(|groups| groups.iter().any(is_fast))
}

#[cfg(test)]
mod tests {
    use coffer_ciphers::versions;
    use rustls::ClientConfig;
    use rustls::crypto::ring::kx_group::{SECP384R1, X25519};
    use rustls::pki_types::ServerName;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::Tls;
    use crate::verifier::KeyOnlyVerifier;

    #[tokio::test]
    async fn classical_clients_get_x25519_and_aes128_when_offered() {
        let node = Tls::new(&coffer_testkit::credentials("node1")).unwrap();
        let server = ApiTls::new(&node.server().cert_resolver);
        for (kx_groups, expected) in [
            (vec![SECP384R1, X25519], "X25519 TLS13_AES_128_GCM_SHA256"),
            (vec![SECP384R1], "secp384r1 TLS13_AES_256_GCM_SHA384"),
            (provider().kx_groups.clone(), "X25519MLKEM768 TLS13_AES_256_GCM_SHA384"),
        ] {
            let provider = CryptoProvider { kx_groups, ..CryptoProvider::clone(&provider()) };
            let client = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(versions(false))
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(KeyOnlyVerifier))
                .with_no_client_auth();
            let (client_end, server_end) = tokio::io::duplex(1 << 16);
            let name = ServerName::try_from("node1").unwrap();
            let connecting = TlsConnector::from(Arc::new(client)).connect(name, client_end);
            let (_client, accepted) = tokio::join!(connecting, server.accept(server_end, false));
            let (_, session) = accepted.unwrap().into_inner();
            let group = session.negotiated_key_exchange_group().unwrap().name();
            let suite = session.negotiated_cipher_suite().unwrap().suite();
            assert_eq!(format!("{group:?} {suite:?}"), expected);
        }
    }
}
