//! Connections to remote managers, over TLS 1.3 with a session key. Nothing is sent, not even the
//! client certificate, until the manager has been verified against the pinned API root.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use coffer_http::proxy::{self, Proxy};
use coffer_pki::login::{LoginLine, SERVER_NAME};
use coffer_pki::token::RootDigest;
use rustix::net::sockopt;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore,
    SignatureScheme,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::human::os_error;
use crate::session::Session;

/// The timeout for resolving and connecting to one address. It is long enough for TCP to retransmit
/// two lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The TLS handshake timeout, long enough for a busy manager.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time before TCP keepalives start. Routers drop idle connections within minutes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

const OTHER_ROOT: &str = "its certificate was not issued by this cluster's API root";
const NETWORK_ADVICE: &str = "check the network, and that 'coffer cluster api' lists that manager as listening. If that manager is gone, ask an admin to run 'coffer access login-line' on another one. To use this machine's daemon, add '--context local'";
const ROOT_ADVICE: &str = "if the cluster has a new API root, ask an admin for the output of 'coffer access login-line', and run 'coffer login LINE --name CONTEXT'. If a proxy or load balancer in between terminates TLS, it must pass this port's TCP connections through instead";
const TERMINATED_ADVICE: &str = "a proxy or load balancer seems to terminate TLS. coffer proves its session key to the manager itself, so that proxy must pass this port's TCP connections through";

/// A connection to a verified manager.
pub(super) struct ManagerConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) addr: String,
    /// The API root certificate that the manager presented, in PEM format.
    pub(super) root: String,
}

/// The error returned when no manager is reachable. It lists why each address failed, and includes
/// a hint for the user.
pub(super) struct ConnectError {
    pub(super) reason: String,
    pub(super) advice: &'static str,
}

/// Tries each address in order, and connects to the first manager whose certificate was issued by
/// `root`.
pub(super) async fn connect(
    addrs: &[String],
    root: RootDigest,
    session: &Session,
) -> Result<ManagerConnection, ConnectError> {
    let mut reasons = Vec::new();
    // The general advice gives way to more specific advice for any one address.
    let mut advice = NETWORK_ADVICE;
    for addr in addrs {
        match connect_to(LoginLine { addr: addr.clone(), root, code: None }, session).await {
            Ok(connection) => return Ok(connection),
            Err(error) if is_other_root(&error) => {
                reasons.push(format!("{addr}: {OTHER_ROOT}"));
                advice = ROOT_ADVICE;
            }
            Err(error) => {
                reasons.push(format!("{addr}: {}", os_error(&error)));
                if is_other_server(&error) {
                    advice = TERMINATED_ADVICE;
                }
            }
        }
    }
    Err(ConnectError { reason: reasons.join(", "), advice })
}

/// Opens a TLS connection to the manager at the login line's address. The manager must chain to the
/// root that the line pins, and the client authenticates with the session's certificate.
async fn connect_to(line: LoginLine, session: &Session) -> io::Result<ManagerConnection> {
    let addr = line.addr.clone();
    let provider = coffer_ciphers::provider();
    let verifier =
        Arc::new(PinnedVerifier { line, algorithms: provider.signature_verification_algorithms });
    let key = PrivatePkcs8KeyDer::from(session.key.expose().to_vec());

    // `dangerous` only allows a custom verifier, which is needed to check the pinned root.
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<PinnedVerifier>::clone(&verifier))
        .with_client_auth_cert(vec![session.certificate.clone().into()], key.into())
        .map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Every connection has a full handshake, in which the manager presents its root.
    config.resumption = Resumption::disabled();

    let tcp = dial(&addr).await?;
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&tcp, true)?;
    sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_AFTER)?;

    // Every manager's certificate has this name, whichever address it is reached at.
    let name = ServerName::try_from(SERVER_NAME).expect("SERVER_NAME is a valid hostname");
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let stream = with_timeout(HANDSHAKE_TIMEOUT, handshake).await?;

    let (_, connection) = stream.get_ref();
    let certificates = connection.peer_certificates().unwrap_or_default();
    let root = verifier.find_pinned_root(certificates).expect("the handshake verified the root");
    Ok(ManagerConnection { stream, addr, root })
}

/// Connects to `HOST:PORT`, through `HTTPS_PROXY` if that is set.
async fn dial(addr: &str) -> io::Result<TcpStream> {
    let parts = addr.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::other("expected HOST:PORT"))?;
    let host = host.trim_matches(['[', ']']);
    with_timeout(CONNECT_TIMEOUT, proxy::connect(host, port)).await.map_err(|error| {
        match Proxy::for_host(host) {
            Ok(Some(proxy)) if error.kind() == io::ErrorKind::TimedOut => {
                io::Error::other(format!(
                    "{error} from the proxy {proxy}; to connect directly, add {host} to NO_PROXY"
                ))
            }
            _ => error,
        }
    })
}

async fn with_timeout<T>(
    time_limit: Duration,
    future: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = || {
        let text = format!("no response within {} seconds", time_limit.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, text)
    };
    timeout(time_limit, future).await.map_err(|_| timed_out())?
}

fn is_other_root(error: &io::Error) -> bool {
    let refusal = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    refusal == Some(&CertificateError::UnknownIssuer.into())
}

/// Returns whether the server refused TLS 1.3 or HTTP/2, which no manager does.
fn is_other_server(error: &io::Error) -> bool {
    use AlertDescription::{HandshakeFailure, NoApplicationProtocol, ProtocolVersion};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            rustls::Error::AlertReceived(
                HandshakeFailure | NoApplicationProtocol | ProtocolVersion
            ) | rustls::Error::PeerIncompatible(_)
        )
    )
}

/// A verifier that requires the server to present the pinned root and a certificate signed by it.
struct PinnedVerifier {
    line: LoginLine,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedVerifier {
    fn find_pinned_root(&self, certificates: &[CertificateDer<'_>]) -> Option<String> {
        self.line.find_pinned_root(certificates.iter().map(AsRef::as_ref))
    }
}

impl fmt::Debug for PinnedVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PinnedVerifier")
    }
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // The root certificate is public, so any server can present it. Check that the root
        // actually signed the server's certificate.
        let root = self.find_pinned_root(intermediates);
        let root = root.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
        let mut roots = RootCertStore::empty();
        roots.add(root.ok_or(CertificateError::UnknownIssuer)?)?;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], now, self.algorithms.all)?;
        verify_server_name(&leaf, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use coffer_pki::key::{KeyDocument, SigningKey};
    use coffer_pki::login::{IssueParams, LIFETIME_SECS};
    use coffer_pki::pem::pem_to_der;

    use super::*;
    use crate::random;

    const NOW_SECS: u64 = 1_800_000_000;

    /// Generates a root certificate (as PEM) and a manager certificate signed by that root.
    fn cluster() -> (String, CertificateDer<'static>) {
        let random = random::source();
        let key = || SigningKey::parse(KeyDocument::generate(&random).unwrap().expose(), &random);
        let root_key = key().unwrap();
        let manager = key().unwrap().public_key();
        let params = IssueParams { now_secs: NOW_SECS, serial: random::bytes() };
        let leaf = params.issue_server(&[], &manager, "c", &root_key).unwrap();
        (params.issue_api_root("c", &root_key).unwrap(), leaf.into())
    }

    #[test]
    fn only_certificates_from_pinned_root_are_trusted() {
        let (root, leaf) = cluster();
        let (other_root, other_leaf) = cluster();
        let line = LoginLine { addr: String::new(), root: RootDigest::of(&root), code: None };
        let algorithms = coffer_ciphers::provider().signature_verification_algorithms;
        let verifier = PinnedVerifier { line, algorithms };
        let name = SERVER_NAME.try_into().unwrap();
        for (case, leaf, roots, secs, expected) in [
            ("same cluster", &leaf, &[&root][..], NOW_SECS, true),
            ("another cluster", &other_leaf, &[&other_root], NOW_SECS, false),
            (
                "root presented but not the signer",
                &other_leaf,
                &[&other_root, &root],
                NOW_SECS,
                false,
            ),
            ("no root", &leaf, &[], NOW_SECS, false),
            ("expired", &leaf, &[&root], NOW_SECS + LIFETIME_SECS + 1, false),
        ] {
            let roots = roots.iter().flat_map(|pem| pem_to_der(pem).unwrap());
            let roots: Vec<_> = roots.map(CertificateDer::from).collect();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(secs));
            let verified = verifier.verify_server_cert(leaf, &roots, &name, &[], now);
            assert_eq!(verified.is_ok(), expected, "{case}");
        }
    }
}
