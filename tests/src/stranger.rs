//! Somebody who reaches a node port and has no certificate.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use coffer_tls::{dial_once, first_contact};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request};

use crate::http2::{PREFACE, floods, frame, pour};
use crate::node::Node;
use crate::wire::Bytes;

/// Calls that anybody is answered: with the root, and with what every manager has to agree on.
pub const ANSWERED: [&str; 2] = [
    "/docker.swarmkit.v1.CA/GetRootCACertificate",
    "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus",
];
/// The call that takes the most of a stranger's bytes.
pub const ISSUE: &str = "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate";
/// Connections of one attack that never begin to speak, and that fall silent behind their handshake.
const HALF_OPEN: u16 = 300;
const SILENT: u16 = 30;
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(10);
/// How long it waits for a handshake.
const PATIENCE: Duration = Duration::from_secs(5);

/// One address of this host that no node has.
#[derive(Clone, Copy, Debug)]
pub struct Stranger(pub IpAddr);

impl Stranger {
    /// One of some thousand.
    pub fn new(number: u16) -> Self {
        let [high, low] = number.to_be_bytes();
        Self(IpAddr::from([127, 0, high.max(1), low]))
    }

    /// Connects, and says nothing.
    pub async fn knock(self, addr: SocketAddr) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(self.0, 0))?;
        timeout(PATIENCE, socket.connect(addr)).await?
    }

    /// Shakes hands without a certificate, and says no more. By this name who leads is asked for, wherever that is.
    pub async fn shake(self, addr: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
        let stream = self.knock(addr).await?;
        let connector = TlsConnector::from(first_contact().expect("it needs nothing"));
        let name = ServerName::try_from("swarm-manager").expect("it is a name");
        timeout(PATIENCE, connector.connect(name, stream)).await?
    }
}

/// Does to a manager all at once what a stranger can, for ever: silence before and behind the handshake, floods of frames,
/// messages without an end, and calls that are answered. All of it in one thread, by a `LocalSet`.
pub async fn attack(addr: SocketAddr) {
    let mut attacks = JoinSet::new();
    for number in 0..HALF_OPEN {
        attacks.spawn_local(again(async move || {
            let mut stream = Stranger::new(number).knock(addr).await?;
            stream.read_u8().await
        }));
    }
    for number in 0..SILENT {
        attacks.spawn_local(again(async move || {
            let mut stream = Stranger::new(number).shake(addr).await?;
            stream.read_u8().await
        }));
    }
    for flood in 0..floods().len() {
        attacks.spawn_local(again(async move || {
            let (_, first, next) = &floods()[flood];
            let mut stream = Stranger::new(1).shake(addr).await?;
            stream.write_all(&[PREFACE, &frame(4, 0, 0, &[]), first].concat()).await?;
            for count in 0.. {
                stream.write_all(&next(count)).await?;
            }
            Ok(0)
        }));
    }
    attacks.spawn_local(again(async move || {
        let stream = Stranger::new(2).shake(addr).await?;
        Ok(pour(stream, ISSUE, 16, 16 << 20, usize::MAX).await)
    }));
    for path in ANSWERED {
        attacks.spawn_local(again(async move || ask(addr, path).await));
    }
    attacks.join_all().await;
}

/// Makes a call again and again, as long as it is answered.
async fn ask(addr: SocketAddr, path: &'static str) -> io::Result<()> {
    let config = first_contact().expect("it needs nothing");
    let channel = dial_once(config, &addr.to_string(), "swarm-manager").await;
    let channel = channel.map_err(io::Error::other)?;
    loop {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(io::Error::other)?;
        let answered = grpc.unary(Request::new(Vec::new()), PathAndQuery::from_static(path), Bytes);
        if answered.await.is_err_and(|status| status.code() == Code::Unavailable) {
            return Ok(());
        }
    }
}

/// Does it again, whatever came of it.
async fn again<T>(mut attack: impl AsyncFnMut() -> io::Result<T>) {
    loop {
        attack().await.ok();
        sleep(PAUSE).await;
    }
}

/// Where a node's port is.
pub fn port(node: &Node) -> SocketAddr {
    node.address().expect("it has one").parse().expect("it is one")
}

/// Takes care that this process, and daemons that it starts, may have so many descriptors.
pub fn want_descriptors(count: u64) {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.current.map(|now| now.max(count));
    limit.maximum = limit.maximum.map(|most| most.max(count));
    setrlimit(Resource::Nofile, limit).expect("so many descriptors may be had");
}
