//! The API port, which serves gRPC and the HTTP APIs to other machines over TLS. A caller
//! authenticates with a session key or with a certificate issued by `--tls-ca`. Callers with other
//! keys get a few seconds to log in, and those with none go to `public`. No remote caller is root.

mod caller;
mod certificate;
mod client;
mod consul;
mod entrance;
mod files;
mod port;
pub(super) mod secret_pair;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use coffer_os::clock;
use coffer_os::error_chain::chain;
use coffer_tls::ApiTls;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use rustls::ProtocolVersion;
use rustls::server::ResolvesServerCert;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, copy, duplex, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};
use tokio_rustls::server::TlsStream;

use super::compat::{self, CompatServer};
use super::connection_slots::{ConnectionSlot, ConnectionSlots};
use super::dns::DnsPort;
use super::listener::{
    Connection, Proof, Protocol, RemotePeer, Servers, pause_after_failed_accept,
};
use super::public::{self, PublicServer, Transport};
use crate::node::Daemon;
use caller::RemoteCaller;
use certificate::Certificates;
use client::RECHECK_INTERVAL;
use consul::ConsulServer;
use entrance::Arrival;
use files::{ClientTrust, LoadedFiles, TlsReloader};
use port::{Port, Socket};

pub(super) use entrance::Entrance;
pub(crate) use files::TlsFiles;
pub(crate) use port::HostOverride;

/// The limit on concurrent remote connections, which is separate from the local limit. When it is
/// reached, the oldest connection of the client with the most connections is closed.
const CONNECTIONS: ConnectionLimits = ConnectionLimits { total: 256, per_key: 128 };
/// The limit on connections that have not authenticated or logged in yet. They are counted by
/// source address.
const HANDSHAKES: ConnectionLimits = ConnectionLimits { total: 256, per_key: 256 };
/// How many decrypted bytes are buffered in each direction: one TLS record.
const RELAY_BYTES: usize = 16 << 10;
/// The limit on open connections, including evicted ones that have not closed yet. Further
/// connections wait in the kernel's backlog.
const OPEN_MAX: usize = CONNECTIONS.total + HANDSHAKES.total + public::CONNECTIONS_MAX + 64;
/// The handshake timeout, as on the node port. An unauthenticated caller then gets the same time to
/// log in.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// How long connections outlive their listening socket, so that a remote admin who moves or closes
/// the port still gets the result.
const DRAIN: Duration = Duration::from_secs(10);
/// The TCP keepalive idle time, which detects clients that vanish, for example by losing power.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// An error from setting up the remote API.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemoteError {
    #[error("cannot listen on {addr}: choose another --api-addr")]
    Listen {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("cannot read {what} in PEM format from {}", path.display())]
    File { path: PathBuf, what: &'static str },
    #[error("cannot use the certificate and key from --tls-cert and --tls-key")]
    Rustls(#[from] rustls::Error),
    #[error("cannot use --tls-ca to verify clients")]
    Ca(#[from] rustls::server::VerifierBuilderError),
    #[error("the certificates in {} have expired", path.display())]
    CaEnded { path: PathBuf },
}

/// The API port, and the `--tls-ca`, `--tls-cert` and `--tls-key` files if they are set.
pub(crate) struct Remote {
    port: Port,
    dns: DnsPort,
    files: Option<TlsReloader>,
    /// The contents of the files, until they have been applied.
    loaded: Option<LoadedFiles>,
}

/// The state shared by all remote connections.
struct RemoteServer {
    daemon: Arc<Daemon>,
    entrance: Arc<Entrance>,
    certificates: Arc<Certificates>,
    trust: watch::Sender<Option<Arc<ClientTrust>>>,
    handshake_slots: Arc<ConnectionSlots>,
    slots: Arc<ConnectionSlots>,
    servers: Servers,
    public: PublicServer,
    consul: ConsulServer,
}

/// A new connection, its source, and its permit to stay open.
type AcceptedConnection = (TcpStream, SocketAddr, OwnedSemaphorePermit);

/// The port on which a connection arrived.
#[derive(Clone, Copy)]
enum Endpoint {
    Api,
    Consul { needs_tls: bool },
}

/// The result of waiting for a connection on one of the sockets.
struct Incoming {
    endpoint: Endpoint,
    accepted: io::Result<AcceptedConnection>,
    /// Closes together with the socket.
    socket_open: watch::Receiver<()>,
}

/// A connection after its handshake.
enum EstablishedConnection {
    Plain(TcpStream),
    Anonymous(Box<TlsStream<TcpStream>>),
    WithKey(Box<TlsStream<TcpStream>>, RemoteCaller),
}

/// A guard that stops the server on drop.
pub(crate) struct RemoteServerGuard(AbortHandle);

impl Drop for RemoteServerGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Remote {
    /// Applies the daemon's own flags, so that problems with them are reported at startup.
    pub(crate) async fn open(host: HostOverride) -> Result<Self, RemoteError> {
        let files = host.files.map(|files| TlsReloader::open(files, clock::now().secs()));
        let (files, loaded) = files.transpose()?.unzip();
        let port = Port::new(host.addr, host.names).await?;
        Ok(Self { port, dns: DnsPort::default(), files, loaded })
    }

    pub(super) async fn start(
        mut self,
        daemon: &Arc<Daemon>,
        servers: Servers,
        vault: Arc<CompatServer>,
    ) -> RemoteServerGuard {
        let certificates = Arc::new(Certificates::new(Arc::clone(daemon)));
        let resolver: Arc<dyn ResolvesServerCert> = Arc::<Certificates>::clone(&certificates);
        let entrance = Entrance::new(daemon, ApiTls::new(&resolver));
        let server = RemoteServer {
            daemon: Arc::clone(daemon),
            certificates,
            trust: watch::Sender::new(None),
            handshake_slots: ConnectionSlots::new(HANDSHAKES),
            slots: ConnectionSlots::new(CONNECTIONS),
            servers,
            consul: ConsulServer::new(daemon, Arc::clone(&entrance), &vault),
            public: PublicServer::new(daemon, Arc::clone(&entrance), vault),
            entrance,
        };
        // Open the port before the first local call can ask for its address.
        self.refresh(&server).await;
        RemoteServerGuard(daemon.callers.spawn(self.serve(Arc::new(server))).abort_handle())
    }

    /// Applies any changes to the cluster's settings, this node's role and the TLS files.
    async fn refresh(&mut self, server: &RemoteServer) {
        let reload = || self.files.as_mut()?.reload_if_changed(server.daemon.wall_time().secs());
        if let Some(loaded) = self.loaded.take().or_else(reload) {
            server.apply_files(loaded);
        }
        let mut status = self.port.refresh(&server.daemon).await;
        server.entrance.configure(&self.port.settings);
        status.dns_problem = self.dns.refresh(&server.daemon, self.port.dns_addr).await;
        server
            .certificates
            .set_custom(self.files.as_ref().map(TlsReloader::pair).or_else(|| self.port.pair()));
        server.daemon.metrics().clients.set_port_status(status);
    }

    /// Accepts connections. Changes are checked for on a timer and before each handshake, because
    /// watching the state would wake this thread for every write.
    async fn serve(mut self, server: Arc<RemoteServer>) {
        let permits = Arc::new(Semaphore::new(OPEN_MAX));
        let mut ticker = interval(RECHECK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            // Choose the protocol now, because `refresh` may replace the socket.
            let consul_endpoint = Endpoint::Consul { needs_tls: !self.port.is_consul_plain() };
            let on_api = accept_on(self.port.socket(), Endpoint::Api, &permits);
            let on_consul =
                accept_on(self.port.consul_socket(), consul_endpoint, &server.consul.open);
            let incoming = tokio::select! {
                Some(incoming) = on_api => Some(incoming),
                Some(incoming) = on_consul => Some(incoming),
                _ = ticker.tick() => None,
            };
            self.refresh(&server).await;

            let Some(Incoming { endpoint, accepted, socket_open }) = incoming else { continue };
            match accepted {
                Ok(accepted) => {
                    let serving = Arc::clone(&server).serve(endpoint, accepted);
                    tokio::spawn(serve_until_drained(serving, socket_open));
                }
                Err(error) => pause_after_failed_accept(error).await,
            }
        }
    }
}

/// Serves a connection until shortly after its listening socket closes.
async fn serve_until_drained(
    serving: impl Future<Output = ()>,
    mut socket_open: watch::Receiver<()>,
) {
    tokio::select! {
        () = serving => {}
        () = socket_open.changed().then(|_| tokio::time::sleep(DRAIN)) => {}
    }
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    set_socket_keepalive(stream, true)?;
    set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    set_tcp_keepintvl(stream, KEEPALIVE_IDLE / 3)?;
    stream.set_nodelay(true)
}

/// Accepts a connection if there is a socket, and subscribes to the socket's closing.
async fn accept_on(
    socket: Option<&Socket>,
    endpoint: Endpoint,
    permits: &Arc<Semaphore>,
) -> Option<Incoming> {
    let socket = socket?;
    let accepted = accept(&socket.listener, permits).await;
    Some(Incoming { endpoint, accepted, socket_open: socket.open.subscribe() })
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> io::Result<AcceptedConnection> {
    let permit = Arc::clone(permits).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, from) = listener.accept().await?;
    Ok((stream, from, permit))
}

impl RemoteServer {
    /// Applies newly loaded TLS files to both new and open connections.
    fn apply_files(&self, loaded: LoadedFiles) {
        let clients = &self.daemon.metrics().clients;
        let is_closed = loaded.trust.is_none();
        self.trust.send_replace(loaded.trust);
        let problem = loaded.problem.map(|problem| chain(&problem));
        if clients.set_tls_problem(problem.clone()) {
            match problem {
                Some(error) if is_closed => {
                    tracing::error!(error, "Docker's API is rejecting all --tls-ca clients");
                }
                Some(error) => {
                    tracing::error!(error, "Docker's API is still using its previous certificate");
                }
                None => tracing::info!("the TLS files for Docker's API are usable again"),
            }
        }
    }

    /// Returns the future that serves a new connection.
    fn serve(
        self: Arc<Self>,
        endpoint: Endpoint,
        accepted: AcceptedConnection,
    ) -> BoxFuture<'static, ()> {
        let (stream, from, permit) = accepted;
        match endpoint {
            Endpoint::Api => {
                let slot = self.handshake_slots.acquire(from.ip());
                self.serve_connection(stream, from, slot, permit).boxed()
            }
            Endpoint::Consul { needs_tls } => Box::pin(async move {
                let _permit = permit;
                self.consul.serve(stream, needs_tls, from.ip().to_canonical()).await;
            }),
        }
    }

    /// Serves one connection until it closes or is no longer allowed, then releases `_permit`.
    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        mut slot: ConnectionSlot,
        _permit: OwnedSemaphorePermit,
    ) {
        let deadline = Instant::now() + HANDSHAKE_DEADLINE;
        let receiving = timeout_at(deadline, self.entrance.receive(stream, from.ip(), "api"));
        let Ok(Ok(Some(arrival))) = slot.run_while_held(receiving).await else { return };

        let source = arrival.source;
        if source.balancer.is_some() {
            // Count the connection against its client, so that a flood evicts only its own.
            slot = self.handshake_slots.acquire(source.address);
        }

        let Ok(Some(connection)) = slot.run_while_held(self.handshake(arrival, deadline)).await
        else {
            return;
        };

        let serving = match connection {
            EstablishedConnection::WithKey(stream, caller) => {
                return Box::pin(self.serve_caller(*stream, caller, source, slot)).await;
            }
            EstablishedConnection::Anonymous(stream) => {
                let (_, session) = stream.get_ref();
                let transport = match session.peer_certificates() {
                    Some(_) => Transport::TlsWithCertificate,
                    None => Transport::Tls,
                };
                self.public.serve(stream, transport, source).boxed()
            }
            EstablishedConnection::Plain(stream) => {
                self.public.serve(stream, Transport::Plain, source).boxed()
            }
        };

        // The public server has slots of its own.
        drop(slot);
        tokio::select! {
            () = serving => {}
            () = self.entrance.wait_until_delisted(source) => {}
        }
    }

    async fn serve_caller(
        &self,
        stream: TlsStream<TcpStream>,
        mut caller: RemoteCaller,
        from: Source,
        mut slot: ConnectionSlot,
    ) {
        let (proof, key) = caller.proof(from);
        let rejection = match &caller {
            RemoteCaller::Stranger(key) => {
                Some(RemoteCaller::rejection_reason(&self.daemon, key, from.address))
            }
            RemoteCaller::Client(_) | RemoteCaller::Session(..) => {
                slot = self.slots.acquire(key);
                None
            }
        };
        tokio::select! {
            // Watch the slot here, so that a client cannot avoid eviction by not reading.
            _ = slot.run_while_held(relay(stream, proof, key, from, rejection, &self.servers)) => {}
            () = caller.wait_until_expired(&self.daemon, HANDSHAKE_DEADLINE) => {}
            () = self.entrance.wait_until_delisted(from) => {}
        }
    }

    /// Completes the TLS handshake if the client starts one, and identifies the client. Returns
    /// `None` if the connection fails or misses the deadline, or its certificate cannot be parsed.
    async fn handshake(
        &self,
        arrival: Arrival,
        deadline: Instant,
    ) -> Option<EstablishedConnection> {
        if !self.entrance.is_tls(&arrival, deadline).await? {
            return Some(EstablishedConnection::Plain(arrival.stream));
        }

        let from = arrival.source;
        let mut stream = Box::new(self.entrance.handshake(arrival, deadline).await?);
        let (_, session) = stream.get_ref();
        let is_tls12 = session.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        let Some(peer_chain) = session.peer_certificates() else {
            return Some(EstablishedConnection::Anonymous(stream));
        };
        let caller =
            RemoteCaller::identify(peer_chain, from, &self.daemon, self.trust.subscribe()).await?;

        // Sessions and logins require TLS 1.3. On TLS 1.2, only a certificate from `--tls-ca`
        // identifies a client.
        if is_tls12 && !matches!(caller, RemoteCaller::Client(_)) {
            return Some(EstablishedConnection::Anonymous(stream));
        }

        // A Vault client may present an unrelated certificate, and rely on its token. Peek at the
        // request to recognize such a client.
        if matches!(caller, RemoteCaller::Stranger(_)) && !is_http2 {
            let first_bytes = timeout_at(deadline, stream.fill_buf()).await.ok()?.ok()?;
            if compat::is_request(first_bytes) {
                return Some(EstablishedConnection::Anonymous(stream));
            }
        }

        Some(EstablishedConnection::WithKey(stream, caller))
    }
}

/// Builds the response to any request from a Docker client whose key has no session.
fn unauthorized(reason: &str) -> String {
    let body = json!({ "message": reason }).to_string();
    let head = "HTTP/1.1 401 Unauthorized\r\nContent-Type: application/json\r\nConnection: close";
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Relays a decrypted connection to the servers that handle local ones. For an unauthenticated
/// peer, `rejection` holds the reason.
async fn relay(
    stream: TlsStream<TcpStream>,
    proof: Proof,
    key: LimitKey,
    source: Source,
    rejection: Option<String>,
    servers: &Servers,
) {
    let (relay_end, server_end) = duplex(RELAY_BYTES);
    // The sender is dropped with this future. That cancels the requests in progress, and discards
    // those that have not started.
    let (_closed_tx, closed) = oneshot::channel();
    let has_key = matches!(proof, Proof::Key(_));

    let routing = async move {
        let remote = RemotePeer { proof, source, closed };
        let mut connection = Connection::from_remote(server_end, key, remote);
        let Some(protocol) = connection.read_greeting().await else { return };
        match (protocol, rejection) {
            (Protocol::Grpc, None) if has_key => drop(servers.grpc.send(Ok(connection)).await),
            // A certificate from `--tls-ca` is valid only for the HTTP APIs.
            (Protocol::Grpc, None) => {}
            // A key without a session may only log in.
            (Protocol::Grpc, Some(_)) => drop(servers.logins.send(Ok(connection)).await),
            (Protocol::Http1, None) => (servers.docker)(connection),
            (Protocol::Http1, Some(reason)) => {
                connection.send_final_response(unauthorized(&reason).as_bytes()).await;
            }
        }
    };

    let (mut from_client, mut to_client) = split(stream);
    let (mut from_server, mut to_server) = split(relay_end);
    let copying = async {
        // When either direction ends, close both. Poll the response direction first, because a
        // server may respond and close without reading the whole request.
        tokio::select! {
            biased;
            _ = copy(&mut from_server, &mut to_client) => {
                timeout(HANDSHAKE_DEADLINE, to_client.shutdown()).await.ok();
            }
            _ = copy(&mut from_client, &mut to_server) => {}
        }
        drop((from_server, to_server));
    };

    tokio::join!(copying, routing);
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    // Covers case 53 in docs/attacks.md.
    #[tokio::test]
    async fn accept_waits_at_the_connection_limit() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let permits = Arc::new(Semaphore::new(1));
        let _clients =
            [TcpStream::connect(addr).await.unwrap(), TcpStream::connect(addr).await.unwrap()];
        let (stream, _, permit) = accept(&listener, &permits).await.unwrap();
        // The connection counts until its permit is released.
        drop(stream);
        assert!(accept(&listener, &permits).now_or_never().is_none());
        drop(permit);
        drop(accept(&listener, &permits).await.unwrap());
    }
}
