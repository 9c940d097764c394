//! Runs etcd 3.5 or newer in a typical configuration, with one or more nodes, and P-256 TLS for
//! both clients and peers.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::wire::Wire;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustix::process::{Pid, Signal, kill_process};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::daemon::Scratch;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENT_PORT: u16 = 23_791;
const PEER_PORT: u16 = 23_801;

fn url(port: u16, number: u16) -> String {
    format!("https://127.0.0.1:{}", port + number)
}

/// The fields of `etcdserverpb.PutRequest` that we need.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// An `etcdserverpb.RangeRequest` for a linearizable read of one key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// A response whose fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutResponse {}

/// A running etcd cluster.
pub struct Etcd {
    program: PathBuf,
    scratch: Scratch,
    children: Vec<Child>,
    /// The client TLS configuration that trusts the servers.
    tls: Arc<ClientConfig>,
    /// The index of the node that is the leader.
    leader: usize,
}

impl Etcd {
    /// Starts a cluster of `count` nodes in a new directory.
    pub async fn start(program: &Path, parent: &Path, count: u16) -> io::Result<Self> {
        let scratch = Scratch::new(parent, "etcd")?;
        let tls = set_up_tls(scratch.path()).map_err(io::Error::other)?;
        let program = program.to_owned();
        let mut etcd = Self { program, scratch, children: Vec::new(), tls, leader: 0 };
        for number in 0..count {
            let child = etcd.command(number, count).spawn()?;
            etcd.children.push(child);
        }
        let started = Instant::now();
        loop {
            let probe = match etcd.connect().await {
                Ok(channel) => Putter::new(channel, "ready".to_owned(), 1).put().await,
                Err(error) => Err(Status::unavailable(error.to_string())),
            };
            match probe {
                Ok(()) => break,
                Err(status) if started.elapsed() > STARTUP_TIMEOUT => {
                    return Err(io::Error::other(status));
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        etcd.leader = etcd.find_leader().await?;
        Ok(etcd)
    }

    fn command(&self, number: u16, count: u16) -> Command {
        let home = self.scratch.path();
        let option = |name: &str, value: &Path| {
            let mut option = OsString::from(format!("--{name}="));
            option.push(value);
            option
        };
        let client_url = url(CLIENT_PORT, number);
        let peer_url = url(PEER_PORT, number);
        let members: Vec<_> = (0..count).map(|n| format!("n{n}={}", url(PEER_PORT, n))).collect();
        let mut command = Command::new(&self.program);
        command
            .arg(option("data-dir", &home.join(format!("data-{number}"))))
            .arg(option("cert-file", &home.join("server.pem")))
            .arg(option("key-file", &home.join("server.key")))
            .arg(option("peer-cert-file", &home.join("server.pem")))
            .arg(option("peer-key-file", &home.join("server.key")))
            .arg(option("peer-trusted-ca-file", &home.join("ca.pem")))
            .args(["--peer-client-cert-auth", "--initial-cluster-state=new"])
            .arg(format!("--name=n{number}"))
            .arg("--initial-cluster-token=bench")
            .arg(format!("--listen-client-urls={client_url}"))
            .arg(format!("--advertise-client-urls={client_url}"))
            .arg(format!("--listen-peer-urls={peer_url}"))
            .arg(format!("--initial-advertise-peer-urls={peer_url}"))
            .arg(format!("--initial-cluster={}", members.join(",")))
            .args(["--quota-backend-bytes=8589934592", "--snapshot-count=100000"])
            .args(["--logger=zap", "--log-level=error"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }

    /// Returns the node that reports itself as the leader.
    pub async fn find_leader(&self) -> io::Result<usize> {
        for number in 0..self.children.len() {
            let mut grpc = tonic::client::Grpc::new(self.connect_to(number).await?);
            grpc.ready().await.map_err(io::Error::other)?;
            let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
            let codec = ProstCodec::<PutResponse, StatusResponse>::default();
            let request = tonic::Request::new(PutResponse {});
            let response =
                grpc.unary(request, path, codec).await.map_err(io::Error::other)?.into_inner();
            if response.header.is_some_and(|header| header.member_id == response.leader) {
                return Ok(number);
            }
        }
        Err(io::Error::other("etcd has no leader"))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Opens a connection to one node.
    pub async fn connect_to(&self, number: usize) -> io::Result<Wire> {
        let port = CLIENT_PORT + u16::try_from(number).expect("the node index fits in u16");
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("127.0.0.1").expect("the IP address is valid");
        let stream = TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream).await?;
        let origin = url(CLIENT_PORT, 0).parse().map_err(io::Error::other)?;
        Wire::handshake(stream, &origin).await
    }

    /// Sends a signal to one node without waiting.
    pub fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.children[node]), signal)?)
    }

    /// Waits for a node to exit, and restarts it with its existing data.
    pub fn restart(&mut self, node: usize) -> io::Result<()> {
        self.children[node].wait()?;
        let count = u16::try_from(self.children.len()).expect("the node count fits in u16");
        let number = u16::try_from(node).expect("the node index fits in u16");
        self.children[node] = self.command(number, count).spawn()?;
        Ok(())
    }

    /// Opens a connection to a follower.
    pub async fn connect_to_follower(&self) -> io::Result<Wire> {
        self.connect_to(if self.leader == 0 { 1 } else { 0 }).await
    }

    /// Opens a connection to the leader.
    pub async fn connect(&self) -> io::Result<Wire> {
        self.connect_to(self.leader).await
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for child in &mut self.children {
            kill_process(Pid::from_child(child), Signal::KILL).ok();
            child.wait().ok();
        }
    }
}

/// Writes a server certificate and key, and returns a client configuration that trusts them.
fn set_up_tls(home: &Path) -> Result<Arc<ClientConfig>, Box<dyn std::error::Error + Send + Sync>> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    )?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let names = vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
    let certificate = CertificateParams::new(names)?.signed_by(&key, &ca)?;
    std::fs::write(home.join("ca.pem"), ca.pem())?;
    std::fs::write(home.join("server.pem"), certificate.pem())?;
    std::fs::write(home.join("server.key"), key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone())?;
    let provider = Arc::new(coffer_ciphers::classical_provider());
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// The fields of `etcdserverpb.StatusResponse` that we need.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<Header>,
    #[prost(uint64, tag = "4")]
    pub leader: u64,
}

/// The fields of `etcdserverpb.ResponseHeader` that we need.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Header {
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
}

/// A client that performs linearizable reads of one key.
pub struct Getter {
    grpc: tonic::client::Grpc<Wire>,
    key: Vec<u8>,
}

impl Getter {
    pub fn new(channel: Wire, key: &str) -> Self {
        Self { grpc: tonic::client::Grpc::new(channel), key: key.as_bytes().to_vec() }
    }

    pub async fn get(&mut self) -> Result<(), Status> {
        let request = RangeRequest { key: self.key.clone() };
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
        let ready = self.grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<RangeRequest, PutResponse>::default();
        self.grpc.unary(tonic::Request::new(request), path, codec).await.map(drop)
    }
}

/// A client that writes values under unique keys.
pub struct Putter {
    grpc: tonic::client::Grpc<Wire>,
    prefix: String,
    next: usize,
    size: usize,
}

impl Putter {
    pub fn new(channel: Wire, prefix: String, size: usize) -> Self {
        Self { grpc: tonic::client::Grpc::new(channel), prefix, next: 0, size }
    }

    /// Writes the next value.
    pub async fn put(&mut self) -> Result<(), Status> {
        let key = format!("{}-{}", self.prefix, self.next).into_bytes();
        self.next += 1;
        let request = PutRequest { key, value: vec![0xa5; self.size] };
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let ready = self.grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<PutRequest, PutResponse>::default();
        self.grpc.unary(tonic::Request::new(request), path, codec).await.map(drop)
    }
}
