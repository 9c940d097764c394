//! TLS for the API port and Consul's port, with HTTP/1 for other vendors' clients and gRPC for
//! `coffer`.

use std::io;
use std::sync::Arc;

use coffer_ciphers::{post_quantum_provider, provider, versions};
use rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::CryptoProvider;
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::{NamedGroup, ProtocolVersion, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::ALPN;
use super::verifier::AnyClientVerifier;

/// The server side of these ports' handshakes.
pub struct ApiTls {
    post_quantum: Arc<ServerConfig>,
    /// The other configurations, by whether they allow P-384 and then TLS 1.2.
    classical: [[Arc<ServerConfig>; 2]; 2],
}

impl ApiTls {
    pub fn new(certificates: &Arc<dyn ResolvesServerCert>) -> Self {
        let config = |provider, allows_tls12| {
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_protocol_versions(versions(allows_tls12))
                .expect("the provider supports these versions")
                .with_client_cert_verifier(Arc::new(AnyClientVerifier))
                .with_cert_resolver(Arc::clone(certificates));
            // A resumed session would skip the proof of key possession.
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.require_ems = true;
            config.ignore_client_order = true;
            // The first match wins, so only gRPC clients, which offer nothing else, get HTTP/2.
            config.alpn_protocols = vec![b"http/1.1".to_vec(), ALPN.to_vec()];
            Arc::new(config)
        };

        let mut without_p384 = CryptoProvider::clone(&provider());
        // AES-128 matches the strength of X25519 and P-256, and its suite derives keys with SHA-256,
        // which most processors accelerate. The other configurations prefer AES-256.
        without_p384.cipher_suites.sort_by_key(|suite| suite.suite() != TLS13_AES_128_GCM_SHA256);
        without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);

        let classical = [Arc::new(without_p384), provider()].map(|provider| {
            [false, true].map(|allows_tls12| config(Arc::clone(&provider), allows_tls12))
        });
        Self { post_quantum: config(post_quantum_provider(), false), classical }
    }

    /// Performs a handshake. gRPC always needs TLS 1.3.
    pub async fn accept<S>(&self, stream: S, allows_tls12: bool) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let hello = start.client_hello();
        let config = if offers_post_quantum(&hello) {
            &self.post_quantum
        } else {
            &self.classical[usize::from(needs_p384(&hello))][usize::from(allows_tls12)]
        };
        let stream = start.into_stream(Arc::clone(config)).await?;
        let session = stream.get_ref().1;
        if session.protocol_version() == Some(ProtocolVersion::TLSv1_2)
            && session.alpn_protocol() == Some(ALPN)
        {
            return Err(io::Error::other("HTTP/2 needs TLS 1.3"));
        }
        Ok(stream)
    }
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
