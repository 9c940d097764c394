//! Simulated workers. Each holds a session, updates its trust bundle, and renews its certificate on
//! request.

use std::sync::Arc;
use std::time::Duration;

use coffer_pki::csr::KeyAndCsr;
use coffer_pki::pem::pem_to_der;
use coffer_proto::swarmkit;
use coffer_proto::swarmkit::dispatcher_client::DispatcherClient;
use coffer_proto::swarmkit::issuance_status::State;
use coffer_proto::swarmkit::node_ca_client::NodeCaClient;
use ring::rand::SystemRandom;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsConnector;

use crate::Failure;
use crate::wire::Wire;

/// The server name for reaching the leader. Other managers forward these connections to it.
pub const LEADER: &str = "swarm-manager";
/// The delay before reconnecting after a session fails.
const RETRY: Duration = Duration::from_millis(500);

/// A node's credentials.
pub struct Identity {
    /// The certificate chain in PEM.
    chain: String,
    roots: String,
    key: Vec<u8>,
}

/// Instructions from the benchmark to all workers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkerControl {
    /// The number of renewals requested so far. Incrementing it makes all workers renew at once.
    pub renewals: u64,
}

/// Joins a worker and runs it forever. Increments `renewed` after each renewal.
pub async fn run_worker(
    addr: String,
    token: String,
    roots: String,
    mut control: watch::Receiver<WorkerControl>,
    renewed: Arc<std::sync::atomic::AtomicU64>,
) -> Result<(), Failure> {
    let mut identity = issue(&addr, &token, &roots, None).await?;
    let mut renewals_done = control.borrow().renewals;
    loop {
        match run_session(&addr, &mut identity, &mut control, renewals_done).await {
            Ok(session) => {
                // Like a real worker, keep the session open until the new certificate arrives.
                identity = issue(&addr, "", &identity.roots, Some(&identity)).await?;
                drop(session);
                renewals_done = control.borrow().renewals;
                renewed.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            }
            Err(_) => sleep(RETRY).await,
        }
    }
}

/// An open session.
type Session = (DispatcherClient<Wire>, tonic::Streaming<swarmkit::SessionMessage>);

/// Holds a session until the certificate needs to be renewed.
async fn run_session(
    addr: &str,
    identity: &mut Identity,
    control: &mut watch::Receiver<WorkerControl>,
    renewals_done: u64,
) -> Result<Session, Failure> {
    let origin = format!("https://{LEADER}").parse()?;
    let mut client =
        DispatcherClient::new(Wire::handshake(dial(addr, identity).await?, &origin).await?);
    let trust_root = identity.roots.clone().into_bytes();
    let description = swarmkit::NodeDescription {
        hostname: "bench".to_owned(),
        tls_info: Some(swarmkit::NodeTlsInfo { trust_root }),
        coffer_level: 1,
        ..swarmkit::NodeDescription::default()
    };
    let request =
        swarmkit::SessionRequest { description: Some(description), session_id: String::new() };
    let mut messages = client.session(request).await?.into_inner();
    let mut session_id = String::new();
    let mut next_heartbeat = Instant::now() + Duration::from_secs(3600);
    loop {
        tokio::select! {
            message = messages.message() => {
                let message = message?.ok_or("the session ended")?;
                session_id = message.session_id;
                let roots = String::from_utf8(message.root_ca)?;
                let certificate = message.node.unwrap_or_default().certificate.unwrap_or_default();
                if roots != identity.roots {
                    identity.roots = roots;
                    next_heartbeat = Instant::now();
                }
                next_heartbeat = next_heartbeat.min(Instant::now() + Duration::from_secs(5));
                if certificate.status.unwrap_or_default().state == i32::from(State::Rotate) {
                    return Ok((client, messages));
                }
            }
            () = sleep_until(next_heartbeat) => {
                let coffer_trusts = identity.roots.clone().into_bytes();
                let session_id = session_id.clone();
                let beat = swarmkit::HeartbeatRequest { session_id, coffer_trusts, ..Default::default() };
                client.heartbeat(beat).await?;
                next_heartbeat = Instant::now() + Duration::from_secs(5);
            }
            changed = async { control.wait_for(|state| state.renewals > renewals_done).await.map(drop) } => {
                changed?;
                return Ok((client, messages));
            }
        }
    }
}

pub async fn issue(
    addr: &str,
    token: &str,
    roots: &str,
    identity: Option<&Identity>,
) -> Result<Identity, Failure> {
    let new_key = KeyAndCsr::generate(&SystemRandom::new())?;
    let anonymous = Identity { chain: String::new(), roots: roots.to_owned(), key: Vec::new() };
    let origin = "https://swarm-ca".parse()?;
    let stream = dial_as(addr, identity.unwrap_or(&anonymous), "swarm-ca").await?;
    let mut client = NodeCaClient::new(Wire::handshake(stream, &origin).await?);
    let request = swarmkit::IssueNodeCertificateRequest {
        csr: new_key.request.clone().into_bytes(),
        token: token.to_owned(),
        coffer_level: 1,
        ..swarmkit::IssueNodeCertificateRequest::default()
    };
    let node_id = client.issue_node_certificate(request).await?.into_inner().node_id;
    let request = swarmkit::NodeCertificateStatusRequest { node_id };
    let certificate = client.node_certificate_status(request).await?.into_inner().certificate;
    let chain = String::from_utf8(certificate.unwrap_or_default().certificate)?;
    Ok(Identity { chain, roots: roots.to_owned(), key: new_key.key.expose().to_vec() })
}

pub async fn dial(
    addr: &str,
    identity: &Identity,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, Failure> {
    dial_as(addr, identity, LEADER).await
}

async fn dial_as(
    addr: &str,
    identity: &Identity,
    name: &'static str,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, Failure> {
    let mut roots = RootCertStore::empty();
    for root in pem_to_der(&identity.roots)? {
        roots.add(CertificateDer::from(root))?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots);
    let mut config = if identity.chain.is_empty() {
        config.with_no_client_auth()
    } else {
        let chain = pem_to_der(&identity.chain)?.into_iter().map(CertificateDer::from).collect();
        config
            .with_client_auth_cert(chain, PrivatePkcs8KeyDer::from(identity.key.clone()).into())?
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(name)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
}
