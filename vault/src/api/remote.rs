//! Serves gRPC and Docker's API to other machines at `--api-addr`, over TLS 1.3. A caller
//! authenticates with a session key or with a certificate issued by `--tls-ca`. Other callers get a
//! few seconds to log in. No remote caller is root.

mod certificate;
mod client;
mod files;
mod visitor;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::node::connection_slots::{LimitKey, Share};
use coffer_manager::client_certificates::ApiPort;
use coffer_os::clock;
use coffer_os::error_chain::chain;
use coffer_pki::login::certificate_pem;
use futures_util::FutureExt as _;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use serde_json::json;
use tokio::io::{AsyncWriteExt as _, copy, split};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::connection_slots::{ConnectionSlot, ConnectionSlots};
use super::listener::{Connection, Proof, RemotePeer, Servers};
use super::public::{PublicServer, Transport};
use crate::node::Daemon;
use certificate::Certificates;
use client::RECHECK_INTERVAL;
use files::{ClientTrust, Files, LoadedFiles};
use visitor::RemoteCaller;

pub(crate) use files::TlsFiles;

/// The limit on concurrent remote connections, which is separate from the local limit. When it is
/// reached, the oldest connection of the client with the most connections is closed.
const CONNECTIONS: Share = Share { total: 256, each: 128 };
/// The limit on connections that have not authenticated or logged in yet. They are counted by
/// source address.
const HANDSHAKES: Share = Share { total: 256, each: 256 };
/// The limit on connections without a client certificate, counted by source address. It is separate
/// so that a fleet of ACME clients and people who are logging in do not evict each other.
const PUBLIC: Share = Share { total: 512, each: 256 };
/// The first byte of a TLS connection. No HTTP request starts with it.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// The limit on open connections, including evicted ones that have not closed yet. Further
/// connections wait in the kernel's backlog.
const OPEN_MAX: usize = CONNECTIONS.total + HANDSHAKES.total + PUBLIC.total + 64;
/// The handshake timeout, as on the node port. An unauthenticated caller then gets the same time to
/// log in.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// The TCP keepalive idle time, which detects clients that vanish, for example by losing power.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// The delay after a failed accept, which allows time for resources such as descriptors to be
/// freed.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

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

/// The remote API's listener, and the `--tls-ca`, `--tls-cert` and `--tls-key` files if they are
/// set.
pub(crate) struct Remote {
    listener: TcpListener,
    port: ApiPort,
    files: Option<(Files, LoadedFiles)>,
}

/// The state shared by all remote connections.
struct RemoteServer {
    daemon: Arc<Daemon>,
    acceptor: TlsAcceptor,
    certificates: Arc<Certificates>,
    present: watch::Sender<Option<Arc<ClientTrust>>>,
    slots: Arc<ConnectionSlots>,
    servers: Servers,
    public: PublicServer,
    public_slots: Arc<ConnectionSlots>,
}

/// A connection after its handshake.
enum Arrival {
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
    /// Binds the port and reads the TLS files, so that problems are reported at startup.
    pub(crate) async fn bind(port: ApiPort, files: Option<TlsFiles>) -> Result<Self, RemoteError> {
        let files = files.map(|files| Files::open(files, clock::now().secs())).transpose()?;
        let failed = |source| RemoteError::Listen { addr: port.addr, source };
        let listener = TcpListener::bind(port.addr).await.map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, port: ApiPort { addr, ..port }, files })
    }

    pub(super) fn start(self, daemon: &Arc<Daemon>, servers: Servers) -> RemoteServerGuard {
        tracing::info!(at = %self.port.addr, "serving Docker's API over TLS");
        daemon.meters().clients.set_api_port(self.port.clone());
        let certificates = Arc::new(Certificates::of(Arc::clone(daemon)));
        let server = RemoteServer {
            daemon: Arc::clone(daemon),
            acceptor: TlsAcceptor::from(coffer_tls::api_server_config(Arc::<Certificates>::clone(
                &certificates,
            ))),
            certificates,
            present: watch::Sender::new(None),
            slots: ConnectionSlots::new(CONNECTIONS),
            servers,
            public: PublicServer::new(daemon),
            public_slots: ConnectionSlots::new(PUBLIC),
        };
        RemoteServerGuard(daemon.callers.spawn(self.serve(Arc::new(server))).abort_handle())
    }

    async fn serve(self, server: Arc<RemoteServer>) {
        let mut files = self.files.map(|(files, found)| {
            server.apply_files(found, &files);
            files
        });
        let arriving = ConnectionSlots::new(HANDSHAKES);
        let open = Arc::new(Semaphore::new(OPEN_MAX));
        let mut looks = interval(RECHECK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let accepted = tokio::select! {
                accepted = accept(&self.listener, &open) => Some(accepted),
                _ = looks.tick(), if files.is_some() => None,
            };
            if let Some(files) = &mut files
                && let Some(found) = files.reload_if_changed(clock::now().secs())
            {
                server.apply_files(found, files);
            }
            match accepted {
                Some(Ok((stream, from, permit))) => {
                    let slot = arriving.take(from.ip());
                    tokio::spawn(Arc::clone(&server).serve_connection(stream, from, slot, permit));
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
                None => {}
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    open: &Arc<Semaphore>,
) -> io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let permit = Arc::clone(open).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, from) = listener.accept().await?;
    Ok((stream, from, permit))
}

impl RemoteServer {
    /// Applies newly loaded TLS files to both new and open connections.
    fn apply_files(&self, found: LoadedFiles, files: &Files) {
        let (clients, pair) = (&self.daemon.meters().clients, files.pair());
        if let Some(own) = files.own() {
            clients.record_own_key(own.key);
        }
        clients.set_custom_issuer(pair.cert.last().map(|last| certificate_pem(last)));
        self.certificates.set_custom(pair);
        let is_closed = found.present.is_none();
        self.present.send_replace(found.present);
        let trouble = found.trouble.map(|trouble| chain(&trouble));
        if clients.set_tls_problem(trouble.clone()) {
            match trouble {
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

    /// Serves one connection until it closes or is no longer allowed, then releases `_open`.
    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        mut slot: ConnectionSlot,
        _open: OwnedSemaphorePermit,
    ) {
        let Ok(Some(arrival)) = slot.run_while_held(self.handshake(stream, from)).await else {
            tracing::debug!(%from, "a handshake on the API port failed");
            return;
        };
        let serving = match arrival {
            Arrival::WithKey(stream, visitor) => {
                return self.serve_caller(*stream, visitor, from, slot).await;
            }
            Arrival::Anonymous(stream) => {
                self.public.serve(stream, Transport::Tls, from.ip()).boxed()
            }
            Arrival::Plain(stream) => {
                self.public.serve(stream, Transport::Plain, from.ip()).boxed()
            }
        };
        slot = self.public_slots.take(from.ip());
        slot.run_while_held(serving).await.ok();
    }

    async fn serve_caller(
        &self,
        stream: TlsStream<TcpStream>,
        mut visitor: RemoteCaller,
        from: SocketAddr,
        mut slot: ConnectionSlot,
    ) {
        let (proof, key) = visitor.proof(from);
        let unknown = match &visitor {
            RemoteCaller::Stranger(key) => {
                Some(RemoteCaller::why_unknown(&self.daemon, key, from.ip()))
            }
            RemoteCaller::Client(_) | RemoteCaller::Session(..) => {
                slot = self.slots.take(key);
                None
            }
        };
        tokio::select! {
            // Watch the slot here, so that a client cannot avoid eviction by not reading.
            _ = slot.run_while_held(relay(stream, proof, key, from, unknown, &self.servers)) => {}
            () = visitor.ended(&self.daemon, HANDSHAKE_DEADLINE) => {}
        }
    }

    async fn handshake(&self, stream: TcpStream, from: SocketAddr) -> Option<Arrival> {
        set_socket_keepalive(&stream, true)
            .and_then(|()| set_tcp_keepidle(&stream, KEEPALIVE_IDLE))
            .and_then(|()| set_tcp_keepintvl(&stream, KEEPALIVE_IDLE / 3))
            .ok()?;
        stream.set_nodelay(true).ok()?;
        let (deadline, mut first) = (Instant::now() + HANDSHAKE_DEADLINE, [0]);
        timeout_at(deadline, stream.peek(&mut first)).await.ok()?.ok()?;
        if first != [TLS_HANDSHAKE_RECORD] {
            return Some(Arrival::Plain(stream));
        }
        let stream = Box::new(timeout_at(deadline, self.acceptor.accept(stream)).await.ok()?.ok()?);
        let Some(shown) = stream.get_ref().1.peer_certificates() else {
            return Some(Arrival::Anonymous(stream));
        };
        let visitor = RemoteCaller::of(shown, from, &self.daemon, self.present.subscribe()).await?;
        Some(Arrival::WithKey(stream, visitor))
    }
}

/// Builds the response to any request from a Docker client whose key has no session.
fn unauthorized(why: &str) -> String {
    let body = json!({ "message": why }).to_string();
    let head = "HTTP/1.1 401 Unauthorized\r\nContent-Type: application/json\r\nConnection: close";
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Relays a decrypted connection to the servers that handle local ones. For an unauthenticated
/// peer, `unknown` holds the reason.
async fn relay(
    stream: TlsStream<TcpStream>,
    proof: Proof,
    key: LimitKey,
    from: SocketAddr,
    unknown: Option<String>,
    servers: &Servers,
) {
    let Ok((ours, theirs)) = UnixStream::pair() else { return };
    // Dropped with this future, which cancels requests in progress and discards those not yet
    // started.
    let (_carried, cut) = oneshot::channel();
    let is_key = matches!(proof, Proof::Key(_));
    let routing = async move {
        let remote = RemotePeer { proof, address: from.ip().to_canonical(), cut };
        let mut connection = Connection::of_remote(theirs, key, remote);
        match (connection.greeting().await, unknown) {
            (Some(true), None) if is_key => drop(servers.grpc.send(Ok(connection)).await),
            (Some(true), Some(_)) => drop(servers.logins.send(Ok(connection)).await),
            (Some(false), None) => (servers.docker)(connection),
            (Some(false), Some(why)) => {
                connection.send_final_response(unauthorized(&why).as_bytes()).await;
            }
            (Some(true), None) | (None, _) => {}
        }
    };
    let ((mut from_client, mut to_client), (mut from_us, mut to_us)) =
        (split(stream), ours.into_split());
    let carrying = async {
        // When either direction ends, close both.
        tokio::select! {
            _ = copy(&mut from_client, &mut to_us) => {}
            _ = copy(&mut from_us, &mut to_client) => {
                timeout(HANDSHAKE_DEADLINE, to_client.shutdown()).await.ok();
            }
        }
        drop((from_us, to_us));
    };
    tokio::join!(carrying, routing);
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    // Covers case 53 in docs/attacks.md.
    #[tokio::test]
    async fn accept_waits_at_the_connection_limit() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (at, open) = (listener.local_addr().unwrap(), Arc::new(Semaphore::new(1)));
        let _clients =
            [TcpStream::connect(at).await.unwrap(), TcpStream::connect(at).await.unwrap()];
        let (stream, _, permit) = accept(&listener, &open).await.unwrap();
        // The connection counts until its permit is released.
        drop(stream);
        assert!(accept(&listener, &open).now_or_never().is_none());
        drop(permit);
        drop(accept(&listener, &open).await.unwrap());
    }
}
