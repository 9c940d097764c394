//! TLS of the node port: version 1.3 alone, both sides with certificates of the cluster, nothing resumed
//! (a resumed session would skip the check of the certificate), and credentials that are exchanged live.

mod authority;
pub(crate) mod cork;
mod dial;
pub mod peer;
pub mod trusted_managers;
mod verifier;

use std::sync::Arc;

use parking_lot::RwLock;
use pki::public::KeyDigest;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use zeroize::Zeroizing;

use verifier::{AnyKey, KeyAlone, Known, PeerVerifier};

pub(crate) use authority::{to_authority, to_issuer};
pub use dial::{Dialer, Lane, dial_once, is_believed};
pub(crate) use dial::{Shown, dial_shown};
pub use verifier::Exceptions;
pub(crate) use verifier::UNKNOWN_KEY;

/// gRPC speaks HTTP/2.
const ALPN: &[u8] = b"h2";
/// The same for a node whose certificate proves nothing any more, and its key alone does: it is let in to ask for a
/// new one, and for nothing else.
pub(crate) const ALPN_RETURN: &[u8] = b"coffer-return/1";

/// What a node proves itself with, and what it believes.
pub struct Credentials {
    /// The node's certificate in PEM, and what leads from it to the root.
    pub chain: String,
    /// The node's key: PKCS #8 in DER.
    pub key: Zeroizing<Vec<u8>>,
    /// The root bundle in PEM.
    pub roots: String,
}

/// Credentials that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("a certificate in PEM does not read")]
    Pem,
    #[error("certificate and key cannot be used")]
    Rustls(#[from] rustls::Error),
    #[error("the root bundle cannot be used")]
    Roots,
}

/// TLS as this node speaks it now.
pub struct Tls {
    current: RwLock<Current>,
    exceptions: Arc<RwLock<Exceptions>>,
}

#[derive(Clone)]
struct Current {
    server: Arc<ServerConfig>,
    /// For nodes that return.
    returning_server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// For this node, if it has to return.
    returning_client: Arc<ClientConfig>,
    roots: Arc<str>,
    chain: Arc<str>,
}

impl Tls {
    /// Takes a node's credentials up.
    pub fn new(credentials: &Credentials) -> Result<Self, TlsError> {
        let exceptions = Arc::default();
        Ok(Self { current: RwLock::new(Current::new(credentials, &exceptions)?), exceptions })
    }

    /// Whose certificates count for less or for more than they say, from now on.
    pub fn except(&self, exceptions: Exceptions) {
        *self.exceptions.write() = exceptions;
    }

    /// New credentials, for every connection from now on.
    pub fn exchange(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let next = Current::new(credentials, &self.exceptions)?;
        *self.current.write() = next;
        Ok(())
    }

    /// For the next connection that comes in.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.current().server
    }

    /// The same, by what it says that it will speak.
    pub fn server_for<'a>(
        &self,
        protocols: Option<impl Iterator<Item = &'a [u8]>>,
    ) -> Arc<ServerConfig> {
        let returns = protocols.is_some_and(|mut all| all.any(|one| one == ALPN_RETURN));
        if returns { self.current().returning_server } else { self.server() }
    }

    /// For the next connection that goes out.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current().client
    }

    /// The same, believing nobody but who proves one of these keys.
    pub fn client_of(&self, keys: Vec<KeyDigest>) -> Result<Arc<ClientConfig>, TlsError> {
        let current = self.current();
        let verifier = PeerVerifier::new(&current.roots, Arc::clone(&self.exceptions))?;
        let mut client = ClientConfig::clone(&current.client);
        client.dangerous().set_certificate_verifier(Arc::new(Known { verifier, keys }));
        Ok(Arc::new(client))
    }

    /// The same, connecting to whoever answers: who that is must be found out before anything is believed or given.
    pub(crate) fn client_of_anybody(&self) -> Arc<ClientConfig> {
        let mut client = ClientConfig::clone(&self.current().client);
        client.dangerous().set_certificate_verifier(Arc::new(KeyAlone));
        Arc::new(client)
    }

    /// The same for a node that nobody believes by its certificate any more.
    pub fn returning_client(&self) -> Arc<ClientConfig> {
        self.current().returning_client
    }

    /// The root bundle in PEM.
    pub fn roots(&self) -> Arc<str> {
        self.current().roots
    }

    /// This node's certificate in PEM, and what leads from it to the root.
    pub fn chain(&self) -> Arc<str> {
        self.current().chain
    }

    fn current(&self) -> Current {
        self.current.read().clone()
    }
}

impl Current {
    fn new(
        credentials: &Credentials,
        exceptions: &Arc<RwLock<Exceptions>>,
    ) -> Result<Self, TlsError> {
        let chain = certificates(&credentials.chain)?;
        let verifier = PeerVerifier::new(&credentials.roots, Arc::clone(exceptions))?;
        let of_nodes: Arc<dyn ClientCertVerifier> = Arc::<PeerVerifier>::clone(&verifier);
        let of_managers: Arc<dyn ServerCertVerifier> = verifier;
        let key = || PrivateKeyDer::from(PrivatePkcs8KeyDer::from(credentials.key.to_vec()));
        let server = |verifier: Arc<dyn ClientCertVerifier>, alpn: &[u8]| {
            let mut server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&TLS13])?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key())?;
            server.send_tls13_tickets = 0;
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.alpn_protocols = vec![alpn.to_vec()];
            Ok::<_, TlsError>(Arc::new(server))
        };
        let client = |alpn: &[u8]| {
            let mut client = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(Arc::clone(&of_managers))
                .with_client_auth_cert(chain.clone(), key())?;
            client.resumption = Resumption::disabled();
            client.alpn_protocols = vec![alpn.to_vec()];
            Ok::<_, TlsError>(Arc::new(client))
        };
        Ok(Self {
            server: server(of_nodes, ALPN)?,
            returning_server: server(Arc::new(KeyAlone), ALPN_RETURN)?,
            client: client(ALPN)?,
            returning_client: client(ALPN_RETURN)?,
            roots: credentials.roots.as_str().into(),
            chain: credentials.chain.as_str().into(),
        })
    }
}

/// A client without a certificate that believes a root: for whoever joins.
pub fn joining(roots: &str) -> Result<Arc<ClientConfig>, TlsError> {
    unproven(PeerVerifier::new(roots, Arc::default())?)
}

/// A client that believes whoever answers: for fetching the root, whose digest is then compared with the
/// token's, and for nothing else.
pub fn first_contact() -> Result<Arc<ClientConfig>, TlsError> {
    unproven(Arc::new(KeyAlone))
}

fn unproven(verifier: Arc<dyn ServerCertVerifier>) -> Result<Arc<ClientConfig>, TlsError> {
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    client.resumption = Resumption::disabled();
    client.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(client))
}

/// TLS of `--api-addr`: Docker's clients speak HTTP/1, and `coffer` gRPC.
pub(crate) fn for_people(certificates: Arc<dyn ResolvesServerCert>) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider speaks TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyKey))
        .with_cert_resolver(certificates);
    // A resumed session would skip the proof of the key.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    Arc::new(config)
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    read.ok().filter(|read| !read.is_empty()).ok_or(TlsError::Pem)
}

#[cfg(test)]
mod tests {
    use pki::identity::Role;
    use rustls::pki_types::ServerName;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::testing::{credentials, credentials_as};

    /// A handshake of a client that asks for a name; whether the server then has a certificate of it.
    async fn shake(server: &Tls, client: Arc<ClientConfig>, name: &'static str) -> Option<bool> {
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

    // Case C43.
    #[tokio::test]
    async fn nodes_of_one_cluster_reach_each_other_by_their_ids_alone() {
        let own = credentials("node1");
        let tls = Tls::new(&own).unwrap();
        assert_eq!(shake(&tls, tls.client(), "node1").await, Some(true));
        assert_eq!(shake(&tls, tls.client(), "node2").await, None, "another node answers there");
        assert_eq!(shake(&tls, joining(&own.roots).unwrap(), "swarm-ca").await, Some(false));
        assert_eq!(shake(&tls, first_contact().unwrap(), "swarm-ca").await, Some(false));
    }

    // Case C42.
    #[tokio::test]
    async fn a_worker_is_believed_by_nobody_who_looks_for_a_manager() {
        let worker = credentials_as("node1", Role::Worker);
        let tls = Tls::new(&worker).unwrap();
        assert_eq!(shake(&tls, tls.client(), "node1").await, None, "by its own name");
        assert_eq!(shake(&tls, joining(&worker.roots).unwrap(), "node1").await, None);
        for name in ["swarm-ca", "swarm-manager"] {
            assert_eq!(shake(&tls, joining(&worker.roots).unwrap(), name).await, None, "{name}");
        }
    }

    #[tokio::test]
    async fn nodes_of_another_cluster_are_not_let_in_and_not_believed() {
        let (here, there) = (Tls::new(&credentials("node1")).unwrap(), credentials("node1"));
        let stranger = Tls::new(&there).unwrap();
        assert_eq!(shake(&here, stranger.client(), "node1").await, None);
        assert_eq!(shake(&here, joining(&there.roots).unwrap(), "swarm-ca").await, None);
    }

    #[tokio::test]
    async fn new_credentials_are_used_from_the_next_connection_on() {
        let tls = Tls::new(&credentials("node1")).unwrap();
        let next = credentials("node1");
        tls.exchange(&next).unwrap();
        assert_eq!(shake(&tls, joining(&next.roots).unwrap(), "swarm-ca").await, Some(false));
        assert_eq!(tls.roots().as_ref(), next.roots);
    }

    #[test]
    fn what_is_no_certificate_is_refused() {
        let own = credentials("node1");
        let broken = Credentials { chain: "no".into(), key: own.key.clone(), roots: own.roots };
        assert!(matches!(Tls::new(&broken), Err(TlsError::Pem)));
        assert!(matches!(joining("no root"), Err(TlsError::Pem)));
    }
}
