//! The way to a manager on another machine: TLS 1.3, with the key of a session. Nothing is sent, not even that key's
//! certificate, before the manager has proved itself by the pinned API root.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use coffer_pki::login::{LoginLine, SERVER_NAME};
use coffer_pki::token::RootDigest;
use rustix::net::sockopt;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::human::os_error;
use crate::session::Session;

/// For a name to be looked up and a machine to answer, before the next address is tried: two lost packets.
const CONNECT_PATIENCE: Duration = Duration::from_secs(4);
/// For the handshake of a manager that is busy.
const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(10);
/// Silence after which the kernel asks whether the manager is still there: routers forget a quiet stream within minutes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

const NETWORK_ADVICE: &str = "is the network up, and does cofferd run there with --api-addr? if that manager is gone, ask for the line that 'coffer access login-line' prints on another one; for this machine's own daemon, add '--context local'";
const ROOT_ADVICE: &str = "if the cluster has a new API root, ask an admin for the line of 'coffer access login-line', and run 'coffer login LINE --name CONTEXT'";

/// A manager that proved itself.
pub(super) struct Reached {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) addr: String,
    /// The API root that it showed, in PEM.
    pub(super) root: String,
}

/// What was wrong with each address, and what to do.
pub(super) struct Unreached {
    pub(super) reason: String,
    pub(super) advice: &'static str,
}

/// Connects to the first address at which a manager of this root answers.
pub(super) async fn connect(
    addrs: &[String],
    root: RootDigest,
    session: &Session,
) -> Result<Reached, Unreached> {
    let (mut reasons, mut advice) = (Vec::new(), NETWORK_ADVICE);
    for addr in addrs {
        match connect_to(LoginLine { addr: addr.clone(), root, code: None }, session).await {
            Ok(reached) => return Ok(reached),
            Err(error) if is_other_root(&error) => {
                reasons.push(format!("{addr}: its certificate is not of this cluster's API root"));
                advice = ROOT_ADVICE;
            }
            Err(error) => reasons.push(format!("{addr}: {}", os_error(&error))),
        }
    }
    Err(Unreached { reason: reasons.join(", "), advice })
}

async fn connect_to(line: LoginLine, session: &Session) -> io::Result<Reached> {
    let addr = line.addr.clone();
    let provider = Arc::new(ring::default_provider());
    let pinned = Arc::new(Pinned { line, algorithms: provider.signature_verification_algorithms });
    let key = PrivatePkcs8KeyDer::from(session.key.expose().to_vec());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<Pinned>::clone(&pinned))
        .with_client_auth_cert(vec![session.certificate.clone().into()], key.into())
        .map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    let tcp = within(CONNECT_PATIENCE, TcpStream::connect(&addr)).await?;
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&tcp, true)?;
    sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_AFTER)?;
    let name = ServerName::try_from(SERVER_NAME).expect("it is a host name");
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let stream = within(HANDSHAKE_PATIENCE, handshake).await?;
    let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let root = pinned.root_among(shown).expect("the handshake has found it");
    Ok(Reached { stream, addr, root })
}

async fn within<T>(patience: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = || io::Error::other(format!("no answer within {} seconds", patience.as_secs()));
    timeout(patience, step).await.map_err(|_| late())?
}

fn is_other_root(error: &io::Error) -> bool {
    let refusal = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    refusal == Some(&CertificateError::UnknownIssuer.into())
}

/// Believes a server that shows the root with the line's digest, and a certificate that this root signed.
struct Pinned {
    line: LoginLine,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Pinned {
    fn root_among(&self, shown: &[CertificateDer<'_>]) -> Option<String> {
        self.line.root_among(shown.iter().map(AsRef::as_ref))
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Pinned")
    }
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // Anybody can show the root: that it signed the leaf is what counts.
        let root = self.root_among(others);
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
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use coffer_pki::key::{KeyDocument, SigningKey};
    use coffer_pki::login::{Issuing, LIFETIME_SECS};
    use coffer_pki::pem::pem_to_der;

    use super::*;
    use crate::chance;

    const NOW_SECS: u64 = 1_800_000_000;

    /// The root of a new cluster in PEM, and the certificate of one of its managers.
    fn cluster() -> (String, CertificateDer<'static>) {
        let random = chance::source();
        let key = || SigningKey::parse(KeyDocument::generate(&random).unwrap().expose(), &random);
        let (root_key, manager) = (key().unwrap(), key().unwrap().public_key());
        let issuing = Issuing { now_secs: NOW_SECS, serial: chance::bytes() };
        let leaf = issuing.server(&[], &manager, "c", &root_key).unwrap();
        (issuing.api_root("c", &root_key).unwrap(), leaf.into())
    }

    #[test]
    fn only_a_certificate_that_the_pinned_root_signed_is_believed() {
        let ((root, leaf), (other_root, other_leaf)) = (cluster(), cluster());
        let line = LoginLine { addr: String::new(), root: RootDigest::of(&root), code: None };
        let algorithms = ring::default_provider().signature_verification_algorithms;
        let (pinned, name) = (Pinned { line, algorithms }, SERVER_NAME.try_into().unwrap());
        for (case, leaf, roots, secs, expected) in [
            ("its own", &leaf, &[&root][..], NOW_SECS, true),
            ("another cluster", &other_leaf, &[&other_root], NOW_SECS, false),
            ("the root is only shown", &other_leaf, &[&other_root, &root], NOW_SECS, false),
            ("no root", &leaf, &[], NOW_SECS, false),
            ("expired", &leaf, &[&root], NOW_SECS + LIFETIME_SECS + 1, false),
        ] {
            let roots = roots.iter().flat_map(|pem| pem_to_der(pem).unwrap());
            let roots: Vec<_> = roots.map(CertificateDer::from).collect();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(secs));
            let verified = pinned.verify_server_cert(leaf, &roots, &name, &[], now);
            assert_eq!(verified.is_ok(), expected, "{case}");
        }
    }
}
