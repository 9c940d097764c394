//! Simulated nodes that join a cluster and renew their certificates over persistent connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coffer_core::limits::RENEWALS_MAX;
use coffer_pki::csr;
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::pem::pem_to_der;
use coffer_proto::swarmkit;
use coffer_proto::swarmkit::node_ca_client::NodeCaClient;
use coffer_proto::v1::cluster_client::ClusterClient;
use coffer_proto::v1::{InspectClusterRequest, JoinTokensRequest};
use ring::rand::SystemRandom;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Failure;
use crate::daemon::Daemon;
use crate::figures::Latencies;
use crate::wire::Wire;

/// The server name in every manager's certificate.
pub const MANAGER: &str = "swarm-manager";

/// A TLS client, with or without a node certificate.
#[derive(Clone)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// Creates a client that trusts `root`, with an optional certificate and key.
    pub fn new(
        root: CertificateDer<'static>,
        identity: Option<(CertificateDer<'static>, KeyDocument)>,
    ) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add(root)?;
        let provider = Arc::new(coffer_ciphers::classical_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots);
        let mut config = match identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = PrivatePkcs8KeyDer::from(key.expose().to_vec());
                config.with_client_auth_cert(vec![certificate], key.into())?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Force a full handshake every time.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    /// Connects to `addr` and performs the TLS handshake.
    pub async fn dial(&self, addr: &str) -> io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(MANAGER).map_err(io::Error::other)?;
        TlsConnector::from(Arc::clone(&self.0)).connect(name, stream).await
    }

    async fn connect_ca(&self, addr: &str) -> Result<NodeCaClient<Wire>, Failure> {
        let stream = self.dial(addr).await?;
        let origin = format!("https://{MANAGER}").parse()?;
        Ok(NodeCaClient::new(Wire::handshake(stream, &origin).await?))
    }
}

/// A node with an open connection.
pub struct Node {
    pub client: Client,
    ca_client: NodeCaClient<Wire>,
    requests: Vec<Vec<u8>>,
}

/// The joined nodes, and how long each took to join.
pub struct JoinedNodes {
    pub nodes: Vec<Node>,
    pub joins: Latencies,
}

/// Joins `count` workers one at a time, spread across all managers.
pub async fn join(managers: &[Daemon], count: usize) -> Result<JoinedNodes, Failure> {
    let mut swarm = ClusterClient::new(managers[0].connect().await?);
    let token = swarm.join_tokens(JoinTokensRequest {}).await?.into_inner().worker;
    let cluster = swarm.inspect(InspectClusterRequest {}).await?.into_inner();
    let root = first_certificate(&cluster.root_certificate)?;
    let anonymous = Client::new(root.clone(), None)?;
    let mut nodes = Vec::new();
    let mut joins = Latencies::default();
    for (number, manager) in (0..count).zip(managers.iter().cycle()) {
        let start = Instant::now();
        let random = SystemRandom::new();
        let key = KeyDocument::generate(&random)?;
        let csr = csr::create(&SigningKey::parse(key.expose(), &random)?)?.into_bytes();
        let mut ca_client = anonymous.connect_ca(&manager.addr()).await?;
        let request = swarmkit::IssueNodeCertificateRequest {
            csr,
            token: token.clone(),
            ..swarmkit::IssueNodeCertificateRequest::default()
        };
        let node_id = ca_client.issue_node_certificate(request).await?.into_inner().node_id;
        let request = swarmkit::NodeCertificateStatusRequest { node_id };
        let certificate =
            ca_client.node_certificate_status(request).await?.into_inner().certificate;
        let pem = String::from_utf8(certificate.unwrap_or_default().certificate)?;
        let client = Client::new(root.clone(), Some((first_certificate(&pem)?, key)))?;
        let ca_client = client.connect_ca(&manager.addr()).await?;
        if number >= managers.len() {
            joins.push(start.elapsed());
        }
        nodes.push(Node { client, ca_client, requests: requests()? });
    }
    Ok(JoinedNodes { nodes, joins })
}

fn first_certificate(pem: &str) -> Result<CertificateDer<'static>, Failure> {
    let der = pem_to_der(pem)?.into_iter().next();
    Ok(CertificateDer::from(der.ok_or("the PEM data contains no certificate")?))
}

fn requests() -> Result<Vec<Vec<u8>>, Failure> {
    let random = SystemRandom::new();
    let make_csr = |_| {
        let key = KeyDocument::generate(&random)?;
        Ok(csr::create(&SigningKey::parse(key.expose(), &random)?)?.into_bytes())
    };
    (0..RENEWALS_MAX).map(make_csr).collect()
}

/// Renews every node's certificate in a loop, changing the key each time. Returns the total number
/// of renewals. Stops early when a node reaches its limit, so each round needs new nodes.
pub async fn renew(joined: &JoinedNodes, duration: Duration) -> Result<usize, Failure> {
    let end = Instant::now() + duration;
    let should_stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for node in &joined.nodes {
        let mut ca_client = node.ca_client.clone();
        let requests = node.requests.clone();
        let should_stop = Arc::clone(&should_stop);
        tasks.spawn(async move {
            let mut renewals = 0;
            for csr in &requests {
                if Instant::now() >= end || should_stop.load(Ordering::Relaxed) {
                    break;
                }
                let request = swarmkit::IssueNodeCertificateRequest {
                    csr: csr.clone(),
                    ..swarmkit::IssueNodeCertificateRequest::default()
                };
                ca_client.issue_node_certificate(request).await?;
                renewals += 1;
            }
            should_stop.store(true, Ordering::Relaxed);
            Ok::<usize, tonic::Status>(renewals)
        });
    }
    let mut total = 0;
    while let Some(renewals) = tasks.join_next().await {
        total += renewals??;
    }
    Ok(total)
}
