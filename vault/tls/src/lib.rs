//! TLS for the node port. It uses TLS 1.3 only, with cluster certificates on both sides and
//! credentials that can be replaced at run time. Session resumption is disabled, because it would
//! skip certificate verification. Nodes require a post-quantum key exchange from each other, but a
//! stock Docker Engine may connect without one.

mod api_port;
mod authority;
pub mod cork;
mod dial;
mod dialer;
pub mod peer;
mod peer_link;
mod revocable;
mod verifier;

use std::sync::Arc;

use coffer_ciphers::post_quantum_provider;
use coffer_os::clock::Stamps;
use coffer_pki::Credentials;
use coffer_pki::public::KeyDigest;
use parking_lot::RwLock;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WantsClientCert};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig};

use peer_link::PeerTls;
use verifier::{KeyOnlyVerifier, PeerVerifier, PinnedKeyVerifier, VerifierSettings};

pub use api_port::ApiTls;
pub use authority::{authority_client_config, issuer_client_config, issuer_roots};
pub use coffer_ciphers::provider;
pub use dial::{PresentedChain, dial_lazily, dial_once, dial_with_chain, is_trusted_by_server};
pub use dialer::{Dialer, Lane};
pub use peer_link::{PEER_LINK, proven_key};
pub use verifier::is_unknown_key;

/// The ALPN protocol for gRPC, which uses HTTP/2.
const ALPN: &[u8] = b"h2";
/// The ALPN protocol for a returning node, whose certificate is no longer valid. The node
/// authenticates with only its key, and may only request a new certificate.
pub const ALPN_RETURN: &[u8] = b"coffer-return/1";

/// An error from loading TLS credentials.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot parse a PEM certificate")]
    Pem,
    #[error("the certificate and key cannot be used")]
    Rustls(#[from] rustls::Error),
    #[error("the root bundle cannot be used")]
    Roots,
}

/// This node's current TLS configuration.
pub struct Tls {
    current: RwLock<TlsConfigs>,
    rules: Arc<VerifierSettings>,
    /// The peer link settings, which only a manager has.
    peer: RwLock<Option<PeerTls>>,
}

#[derive(Clone)]
struct TlsConfigs {
    server: Arc<ServerConfig>,
    /// The same for clients that offer the post-quantum key exchange, with no other.
    post_quantum_server: Arc<ServerConfig>,
    /// The server configuration for returning nodes.
    returning_server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    roots: Arc<str>,
    chain: Arc<str>,
}

/// Adapts a client configuration for a node whose certificate is no longer trusted.
pub fn by_key_only(client: &ClientConfig) -> Arc<ClientConfig> {
    let mut client = client.clone();
    client.alpn_protocols = vec![ALPN_RETURN.to_vec()];
    Arc::new(client)
}

impl Tls {
    /// Builds the configuration from a node's credentials.
    pub fn new(credentials: &Credentials) -> Result<Self, TlsError> {
        let rules = Arc::default();
        let current = RwLock::new(TlsConfigs::new(credentials, &rules)?);
        Ok(Self { current, rules, peer: RwLock::default() })
    }

    /// Rejects certificates under these root keys from now on.
    pub fn deny_roots(&self, keys: Vec<KeyDigest>) {
        *self.rules.denied.write() = keys;
    }

    /// Uses this PKCS #8 DER key for all new peer link connections.
    pub fn use_peer_key(&self, key: &[u8]) -> Result<(), TlsError> {
        *self.peer.write() = Some(PeerTls::new(key)?);
        Ok(())
    }

    /// Returns the settings for an outgoing peer link connection.
    pub fn peer_client(&self) -> Option<Arc<ClientConfig>> {
        self.peer.read().as_ref().map(|peer| Arc::clone(&peer.client))
    }

    /// Replaces the credentials for all new connections.
    pub fn replace_credentials(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let next = TlsConfigs::new(credentials, &self.rules)?;
        *self.current.write() = next;
        Ok(())
    }

    /// Returns the configuration for an incoming connection.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.current().server
    }

    /// Returns the server configuration for the server name and ALPN protocol that a client
    /// requested. Returns `None` if it requested the peer link and this node has no peer key.
    pub fn server_for(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        if hello.server_name() == Some(PEER_LINK) {
            return self.peer.read().as_ref().map(|peer| Arc::clone(&peer.server));
        }
        let is_returning = hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ALPN_RETURN));
        let configs = self.current();
        Some(if is_returning {
            configs.returning_server
        } else if api_port::offers_post_quantum(hello) {
            configs.post_quantum_server
        } else {
            configs.server
        })
    }

    /// Returns the configuration for an outgoing connection.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current().client
    }

    /// Returns a client configuration that only trusts servers with one of these keys.
    pub fn pinned_client(&self, keys: Vec<KeyDigest>) -> Result<Arc<ClientConfig>, TlsError> {
        let current = self.current();
        let verifier = PeerVerifier::new(&current.roots, Arc::clone(&self.rules))?;
        let mut client = ClientConfig::clone(&current.client);
        client.dangerous().set_certificate_verifier(Arc::new(PinnedKeyVerifier { verifier, keys }));
        Ok(Arc::new(client))
    }

    /// Makes handshakes check certificates at the other managers' time while they outvote this
    /// machine's clock.
    pub fn correct_clock_with(&self, stamps: &Arc<Stamps>) {
        self.rules.stamps.get_or_init(|| Arc::clone(stamps));
    }

    /// Returns the time at which handshakes check certificates, given the machine's own.
    pub fn corrected_time(&self, local_secs: u64) -> u64 {
        self.rules.corrected_time(local_secs)
    }

    /// Returns a client configuration that accepts any server. The caller must identify the server
    /// before trusting it or sending it anything sensitive.
    pub fn unverified_client(&self) -> Arc<ClientConfig> {
        let mut client = ClientConfig::clone(&self.current().client);
        client.dangerous().set_certificate_verifier(Arc::new(KeyOnlyVerifier));
        Arc::new(client)
    }

    /// Returns the root bundle in PEM.
    pub fn roots(&self) -> Arc<str> {
        self.current().roots
    }

    /// Returns this node's certificate and intermediates in PEM.
    pub fn chain(&self) -> Arc<str> {
        self.current().chain
    }

    fn current(&self) -> TlsConfigs {
        self.current.read().clone()
    }
}

impl TlsConfigs {
    /// Builds every configuration that presents these credentials.
    fn new(credentials: &Credentials, rules: &Arc<VerifierSettings>) -> Result<Self, TlsError> {
        let chain = certificates(&credentials.chain)?;
        let verifier = PeerVerifier::new(&credentials.roots, Arc::clone(rules))?;
        let server_verifier = Arc::<PeerVerifier>::clone(&verifier);
        let client = client_builder(post_quantum_provider(), server_verifier)?
            .with_client_auth_cert(chain, private_key(credentials))?;

        // A returning node's certificate is no longer valid, so only its key is checked.
        let key_only = Arc::new(KeyOnlyVerifier);
        let returning = server_config(credentials, post_quantum_provider(), key_only, ALPN_RETURN)?;

        let peers: Arc<dyn ClientCertVerifier> = verifier;
        Ok(Self {
            server: server_config(credentials, provider(), Arc::clone(&peers), ALPN)?,
            post_quantum_server: server_config(credentials, post_quantum_provider(), peers, ALPN)?,
            returning_server: returning,
            client: finish_client(client, ALPN),
            roots: credentials.roots.as_str().into(),
            chain: credentials.chain.as_str().into(),
        })
    }
}

/// Builds a client that trusts `roots` and has no certificate. Only tests use it.
pub fn joining_client_config(roots: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let client =
        client_builder(post_quantum_provider(), PeerVerifier::new(roots, Arc::default())?)?;
    Ok(finish_client(client.with_no_client_auth(), ALPN))
}

/// Builds a client that accepts any server. Use it only to fetch the root certificate, which is
/// then checked against the token's digest.
///
/// It also offers classical key exchanges, so that a Docker Swarm manager at that address can be
/// recognized and reported. A Coffer manager always chooses the post-quantum one.
pub fn first_contact_config() -> Result<Arc<ClientConfig>, TlsError> {
    let client = client_builder(provider(), Arc::new(KeyOnlyVerifier))?;
    Ok(finish_client(client.with_no_client_auth(), ALPN))
}

/// Starts a client configuration that uses TLS 1.3, and checks servers with `verifier`.
fn client_builder(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
    let builder =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

/// Sets a client's ALPN protocol, and disables resumption, which would skip verification.
fn finish_client(mut client: ClientConfig, alpn: &[u8]) -> Arc<ClientConfig> {
    client.resumption = Resumption::disabled();
    client.alpn_protocols = vec![alpn.to_vec()];
    Arc::new(client)
}

/// Builds a server configuration for the node port.
fn server_config(
    credentials: &Credentials,
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    alpn: &[u8],
) -> Result<Arc<ServerConfig>, TlsError> {
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(&credentials.chain)?, private_key(credentials))?;
    Ok(finish_server(server, &[alpn]))
}

/// Sets a server's ALPN protocols, and disables resumption, because a resumed session would skip
/// the proof of key possession.
fn finish_server(mut server: ServerConfig, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    server.send_tls13_tickets = 0;
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    Arc::new(server)
}

fn private_key(credentials: &Credentials) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(credentials.key.to_vec()).into()
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or(TlsError::Pem)
}

#[cfg(test)]
mod tests {
    use coffer_pki::identity::Role;
    use coffer_testkit::{credentials, credentials_as};
    use rustls::pki_types::ServerName;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// Performs a handshake with the given server name. On success, returns whether the client
    /// presented a certificate.
    async fn handshake(
        server: &Tls,
        client: Arc<ClientConfig>,
        name: &'static str,
    ) -> Option<bool> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(server.server());
        let accepting = async {
            let (stream, _) = listener.accept().await.unwrap();
            let stream = acceptor.accept(stream).await.ok()?;
            Some(stream.get_ref().1.peer_certificates().is_some())
        };
        let connecting = async {
            let stream = TcpStream::connect(addr).await.unwrap();
            let name = ServerName::try_from(name).unwrap();
            TlsConnector::from(client).connect(name, stream).await.ok()
        };
        let (accepted, connected) = tokio::join!(accepting, connecting);
        connected.and(accepted)
    }

    // Covers case C43 in docs/attacks.md.
    #[tokio::test]
    async fn server_name_must_match_the_node() {
        let node = credentials("node1");
        let tls = Tls::new(&node).unwrap();
        assert_eq!(handshake(&tls, tls.client(), "node1").await, Some(true));
        assert_eq!(
            handshake(&tls, tls.client(), "node2").await,
            None,
            "the server is a different node"
        );
        assert_eq!(
            handshake(&tls, joining_client_config(&node.roots).unwrap(), "swarm-ca").await,
            Some(false)
        );
        assert_eq!(handshake(&tls, first_contact_config().unwrap(), "swarm-ca").await, Some(false));
    }

    // Covers case C42 in docs/attacks.md.
    #[tokio::test]
    async fn worker_is_not_trusted_as_a_manager() {
        let worker = credentials_as("node1", Role::Worker);
        let tls = Tls::new(&worker).unwrap();
        assert_eq!(
            handshake(&tls, tls.client(), "node1").await,
            None,
            "not even under its own name"
        );
        assert_eq!(
            handshake(&tls, joining_client_config(&worker.roots).unwrap(), "node1").await,
            None
        );
        for name in ["swarm-ca", "swarm-manager"] {
            assert_eq!(
                handshake(&tls, joining_client_config(&worker.roots).unwrap(), name).await,
                None,
                "{name}"
            );
        }
    }

    #[tokio::test]
    async fn nodes_from_another_cluster_are_rejected() {
        let local = Tls::new(&credentials("node1")).unwrap();
        let foreign = credentials("node1");
        let foreign_tls = Tls::new(&foreign).unwrap();
        assert_eq!(handshake(&local, foreign_tls.client(), "node1").await, None);
        assert_eq!(
            handshake(&local, joining_client_config(&foreign.roots).unwrap(), "swarm-ca").await,
            None
        );
    }

    #[tokio::test]
    async fn new_connections_use_replaced_credentials() {
        let tls = Tls::new(&credentials("node1")).unwrap();
        let next = credentials("node1");
        tls.replace_credentials(&next).unwrap();
        assert_eq!(
            handshake(&tls, joining_client_config(&next.roots).unwrap(), "swarm-ca").await,
            Some(false)
        );
        assert_eq!(tls.roots().as_ref(), next.roots);
    }

    #[tokio::test]
    async fn only_other_programs_may_omit_the_post_quantum_exchange() {
        let node = credentials("node1");
        let tls = Tls::new(&node).unwrap();
        tls.use_peer_key(&node.key).unwrap();
        let classical = || Arc::new(coffer_ciphers::classical_provider());
        let old_client = |client: &ClientConfig| {
            let verifier = PeerVerifier::new(&node.roots, Arc::default()).unwrap();
            let builder = ClientConfig::builder_with_provider(classical());
            let builder = builder.with_protocol_versions(&[&TLS13]).unwrap().dangerous();
            let resolver = Arc::clone(&client.client_auth_cert_resolver);
            let builder = builder.with_custom_certificate_verifier(verifier);
            Arc::new(builder.with_client_cert_resolver(resolver))
        };
        assert_eq!(handshake(&tls, old_client(&tls.client()), "node1").await, Some(true));
        let peer = tls.peer.read().clone().unwrap();
        let clients = [tls.client(), by_key_only(&tls.client())];
        let clients = clients.iter().chain([&peer.client]).map(|client| client.crypto_provider());
        for provider in clients.chain([peer.server.crypto_provider()]) {
            let groups = provider.kx_groups.iter().map(|group| group.name());
            assert!(groups.eq([rustls::NamedGroup::X25519MLKEM768]));
        }
    }

    #[test]
    fn first_contact_with_a_manager_is_post_quantum() {
        let tls = Tls::new(&credentials("node1")).unwrap();
        let name = ServerName::try_from("swarm-ca").unwrap();
        let client = rustls::ClientConnection::new(first_contact_config().unwrap(), name);
        let mut hello = Vec::new();
        client.unwrap().write_tls(&mut hello).unwrap();
        let mut acceptor = rustls::server::Acceptor::default();
        acceptor.read_tls(&mut hello.as_slice()).unwrap();
        let accepted = acceptor.accept().unwrap().unwrap();
        let server = tls.server_for(&accepted.client_hello()).unwrap();
        let groups = server.crypto_provider().kx_groups.iter().map(|group| group.name());
        assert!(groups.eq([rustls::NamedGroup::X25519MLKEM768]));
    }

    #[test]
    fn invalid_pem_is_rejected() {
        let node = credentials("node1");
        let broken = Credentials { chain: "no".into(), key: node.key.clone(), roots: node.roots };
        assert!(matches!(Tls::new(&broken), Err(TlsError::Pem)));
        assert!(matches!(joining_client_config("no root"), Err(TlsError::Pem)));
    }
}
