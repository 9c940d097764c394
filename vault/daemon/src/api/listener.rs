//! Accepts a limited number of connections on the Unix socket, identifies each peer through the
//! kernel, and routes it by protocol: gRPC or Docker's API.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use coffer_os::{accounting_uid, login_user};
use coffer_pki::client::ClientName;
use coffer_pki::public::KeyDigest;
use coffer_tls::cork::Corked;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::connection_slots::{ConnectionSlot, ConnectionSlots};

/// The limit on concurrent connections, far above normal use on one host. When it is reached, the
/// oldest connection of the user with the most connections is closed.
const CONNECTIONS: ConnectionLimits = ConnectionLimits { total: 1_024, per_key: 768 };
/// The limit on open connections, including evicted ones that have not closed yet. Further
/// connections wait in the kernel's backlog.
const OPEN_MAX: usize = CONNECTIONS.total + 64;
/// The HTTP/2 flow-control window, per connection and per call.
pub(super) const WINDOW_BYTES: u32 = 128 << 10;
/// The number of calls handled concurrently per connection. Further calls wait.
pub(super) const CALLS_PER_CONNECTION_MAX: usize = 256;
/// The limit on open streams per connection, including followed logs.
pub(super) const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// The header size limit. gRPC's own headers take a few hundred bytes.
pub(super) const HEADER_BYTES_MAX: u32 = 4 << 10;
/// The size of an HTTP/2 client's greeting: the 24-byte preface and one frame header.
const GREETING_BYTES: usize = 24 + 9;
/// The start of the HTTP/2 preface. No HTTP/1 request starts this way.
const PREFACE: &[u8] = b"PRI";
/// The maximum size of an HTTP/1 client's greeting, which is the headers of its first request.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// How long a remote peer may take to send its greeting.
const REMOTE_GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a local peer may take to send its greeting. This is longer because a client can stall
/// on an overloaded host. Silent peers cannot lock others out, as new connections evict old ones.
const LOCAL_GREETING_TIMEOUT: Duration = Duration::from_mins(1);
/// The capacity of the queue to a gRPC server, which normally takes connections immediately.
const SERVER_QUEUE_MAX: usize = 16;
/// How often to check whether an HTTP/1 client has disconnected. Its slot stays occupied until
/// then.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a failed accept, which allows time for resources such as descriptors to be
/// freed.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The peer of a connection, as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub uid: u32,
    pub pid: Option<i32>,
    /// The key that the peer's usage is charged to.
    pub counted_as: LimitKey,
    /// The credential of a remote peer. `None` for a local peer.
    pub proof: Option<Proof>,
    pub source: Option<Source>,
    pub login_user: Option<Arc<str>>,
}

impl Peer {
    /// Creates a peer that has no permissions as a local user.
    pub(super) fn remote(proof: Proof, counted_as: LimitKey, source: Source) -> Self {
        let proof = Some(proof);
        let source = Some(source);
        Self { uid: REMOTE_UID, pid: None, counted_as, proof, source, login_user: None }
    }

    /// Creates a peer without a credential, whose usage is charged to its address.
    pub(super) fn anonymous(source: Source) -> Self {
        Self::remote(Proof::Anonymous, source.address.into(), source)
    }
}

/// The credential that a remote peer authenticated with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// A certificate issued by `--tls-ca`.
    Certificate(Arc<ClientName>),
    /// A client key or a bearer token, which may belong to a login session.
    Key(KeyDigest),
    /// No credential. An ACME client signs each request instead.
    Anonymous,
}

/// The protocol that a client speaks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    /// Docker's or Vault's API.
    Http1,
}

/// The servers that connections are routed to once their protocol is known.
#[derive(Clone)]
pub(super) struct Servers {
    pub is_owner: Arc<dyn Fn(&Peer) -> bool + Send + Sync>,
    /// The queue to the gRPC server for the daemon's own user.
    pub owner: mpsc::Sender<io::Result<Connection>>,
    pub grpc: mpsc::Sender<io::Result<Connection>>,
    /// The queue to the gRPC server for unauthenticated callers, who are allowed very few
    /// concurrent calls.
    pub logins: mpsc::Sender<io::Result<Connection>>,
    pub docker: Arc<dyn Fn(Connection) + Send + Sync>,
    /// The runtime that serves everyone but the daemon's own user.
    pub callers: Handle,
}

/// A stream of incoming connections for a gRPC server.
pub(super) type Incoming = ReceiverStream<io::Result<Connection>>;

/// Creates the channel that feeds connections to a gRPC server.
pub(super) fn incoming() -> (mpsc::Sender<io::Result<Connection>>, Incoming) {
    let (sender, connections) = mpsc::channel(SERVER_QUEUE_MAX);
    (sender, ReceiverStream::new(connections))
}

/// A local client's socket, or the in-memory pipe that carries a remote client's decrypted bytes.
type Stream = Corked<Either<UnixStream, DuplexStream>>;

/// A client connection.
pub(super) struct Connection {
    stream: Stream,
    peer: Peer,
    /// For a remote peer, completes when the network connection closes.
    closed: Option<oneshot::Receiver<Infallible>>,
    /// The bytes read to detect the protocol, which are replayed to the server.
    peeked: VecDeque<u8>,
    /// The connection's slot, or `None` if another task is watching it for eviction.
    slot: Option<ConnectionSlot>,
    /// The permit that counts this connection as open. `None` for remote connections, which are
    /// counted separately.
    _open: Option<OwnedSemaphorePermit>,
}

/// The peer of a TLS connection.
pub(super) struct RemotePeer {
    pub proof: Proof,
    pub source: Source,
    /// Completes when the connection closes.
    pub closed: oneshot::Receiver<Infallible>,
}

/// Routes each connection to the server for its protocol, until the gRPC server stops. Accept
/// errors are not fatal.
pub(super) async fn route_connections(socket: UnixListener, servers: Servers) {
    let slots = ConnectionSlots::new(CONNECTIONS);
    let permits = Arc::new(Semaphore::new(OPEN_MAX));
    let runtime_for = |peer: &Peer| {
        if (servers.is_owner)(peer) { Handle::current() } else { servers.callers.clone() }
    };
    loop {
        let connection = tokio::select! {
            connection = accept(&socket, &slots, &permits, runtime_for) => connection,
            () = servers.owner.closed() => return,
        };
        tokio::spawn(route(connection, servers.clone()));
    }
}

async fn accept(
    socket: &UnixListener,
    slots: &Arc<ConnectionSlots>,
    permits: &Arc<Semaphore>,
    runtime_for: impl Fn(&Peer) -> Handle,
) -> Connection {
    let permit = Arc::clone(permits).acquire_owned().await.ok();
    loop {
        let accepted = socket.accept().await.and_then(|(stream, _)| identify(stream, &runtime_for));
        match accepted {
            Ok((stream, peer)) => {
                let stream = Corked::new(Either::Left(stream));
                let peeked = VecDeque::new();
                let slot = Some(slots.acquire(peer.counted_as));
                return Connection { stream, peer, closed: None, peeked, slot, _open: permit };
            }
            Err(error) => pause_after_failed_accept(error).await,
        }
    }
}

pub(super) async fn pause_after_failed_accept(error: io::Error) {
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(ACCEPT_RETRY).await;
}

/// Identifies the peer of a new connection, and moves the socket to the runtime that serves it.
fn identify(
    stream: UnixStream,
    runtime_for: impl Fn(&Peer) -> Handle,
) -> io::Result<(UnixStream, Peer)> {
    let credentials = stream.peer_cred()?;
    let uid = credentials.uid();
    let pid = credentials.pid();
    let peer = Peer {
        uid,
        pid,
        counted_as: LimitKey::User(accounting_uid(uid)),
        proof: None,
        source: None,
        login_user: login_user::look_up(pid, uid),
    };

    // If the socket stayed with this runtime, each message would wake two threads.
    let stream = stream.into_std()?;
    let runtime = runtime_for(&peer);
    let _guard = runtime.enter();
    Ok((UnixStream::from_std(stream)?, peer))
}

async fn route(mut connection: Connection, servers: Servers) {
    match connection.read_greeting().await {
        // Sending fails only while the server is shutting down.
        Some(Protocol::Grpc) if (servers.is_owner)(&connection.peer) => {
            drop(servers.owner.send(Ok(connection)).await);
        }
        Some(Protocol::Grpc) => drop(servers.grpc.send(Ok(connection)).await),
        Some(Protocol::Http1) => (servers.docker)(connection),
        None => {}
    }
}

/// The placeholder UID for remote peers, which matches no local user.
pub(super) const REMOTE_UID: u32 = u32::MAX - 1;

impl Connection {
    /// Wraps the local end of a relayed TLS connection. It has no slot, because the relaying task
    /// holds the slot and watches for eviction.
    pub(super) fn from_remote(stream: DuplexStream, key: LimitKey, remote: RemotePeer) -> Self {
        let peer = Peer::remote(remote.proof, key, remote.source);
        let stream = Corked::new(Either::Right(stream));
        let peeked = VecDeque::new();
        Self { stream, peer, closed: Some(remote.closed), peeked, slot: None, _open: None }
    }

    /// Returns an error if the slot has been lost. Otherwise, registers the waker.
    fn poll_slot(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.slot.as_mut().map_or(Ok(()), |slot| slot.poll(context))
    }

    /// Prepares the connection for the HTTP/1 server, which flushes only once and does not detect
    /// disconnects. Disables write buffering, and duplicates the descriptor to watch the peer.
    pub(super) fn prepare_http1(&mut self) -> io::Result<DisconnectWatcher> {
        self.stream.uncork();
        let descriptor = match self.stream.get_ref() {
            Either::Left(socket) => Some(socket.as_fd().try_clone_to_owned()?),
            Either::Right(_) => None,
        };
        Ok(DisconnectWatcher { descriptor, closed: self.closed.take(), slot: self.slot.take() })
    }

    /// Writes a final response, then reads until the peer disconnects. Closing with unread bytes
    /// could discard the response.
    pub(super) async fn send_final_response(mut self, response: &[u8]) {
        self.stream.uncork();
        if self.write_all(response).await.is_ok() && self.shutdown().await.is_ok() {
            tokio::io::copy(&mut self, &mut tokio::io::sink()).await.ok();
        }
    }

    /// Reads the greeting and returns the peer's protocol. Returns `None` on a timeout or if the
    /// slot is lost.
    pub(super) async fn read_greeting(&mut self) -> Option<Protocol> {
        let Self { stream, peer, peeked, slot, .. } = self;
        let is_remote = peer.proof.is_some();
        let limit = if is_remote { REMOTE_GREETING_TIMEOUT } else { LOCAL_GREETING_TIMEOUT };
        let greeting = timeout(limit, read_greeting(stream, peeked));
        let result = match slot {
            Some(slot) => slot.run_while_held(greeting).await.ok()?,
            None => greeting.await,
        };
        result.ok()?.ok()
    }
}

async fn read_greeting(stream: &mut Stream, buffered: &mut VecDeque<u8>) -> io::Result<Protocol> {
    let mut peeked = [0; GREETING_BYTES];
    let mut length = 0;
    while length < GREETING_BYTES {
        let count = stream.read(&mut peeked[length..]).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        length += count;
        if !peeked[..length].iter().zip(PREFACE).all(|(peeked, preface)| peeked == preface) {
            buffered.extend(&peeked[..length]);
            return read_request_head(stream, buffered).await.map(|()| Protocol::Http1);
        }
    }
    buffered.extend(peeked);
    Ok(Protocol::Grpc)
}

/// Reads until the end of the first request's headers.
async fn read_request_head(stream: &mut Stream, buffered: &mut VecDeque<u8>) -> io::Result<()> {
    let mut chunk = [0; 4096];
    while buffered.len() < REQUEST_BYTES_MAX {
        let tail = buffered.iter().rev().take(chunk.len() + 3);
        let peeked: Vec<u8> = tail.copied().collect();
        // Search all of the last read, in reverse, for the blank line that ends the headers. Part
        // of the body may follow it.
        if peeked.windows(4).any(|end| end == b"\n\r\n\r") {
            return Ok(());
        }
        match stream.read(&mut chunk).await? {
            0 => return Ok(()),
            length => buffered.extend(&chunk[..length]),
        }
    }
    Ok(())
}

/// A handle for detecting that a connection's peer has disconnected.
pub(super) struct DisconnectWatcher {
    /// A local peer's socket.
    descriptor: Option<OwnedFd>,
    closed: Option<oneshot::Receiver<Infallible>>,
    slot: Option<ConnectionSlot>,
}

impl DisconnectWatcher {
    /// Waits until the peer disconnects or the slot is lost. A half-closed connection does not
    /// count, because the peer may still be reading.
    pub(super) async fn disconnected(self) {
        let Self { descriptor, closed, slot } = self;
        match slot {
            Some(mut slot) => drop(slot.run_while_held(wait_for_hangup(descriptor, closed)).await),
            None => wait_for_hangup(descriptor, closed).await,
        }
    }
}

async fn wait_for_hangup(
    descriptor: Option<OwnedFd>,
    closed: Option<oneshot::Receiver<Infallible>>,
) {
    if let Some(closed) = closed {
        closed.await.ok();
    }
    let Some(descriptor) = descriptor else { return };
    loop {
        tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
        let mut fds = [PollFd::new(&descriptor, PollFlags::empty())];
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        let is_gone = poll(&mut fds, Some(&no_wait)).is_ok()
            && fds[0].revents().intersects(PollFlags::HUP | PollFlags::ERR);
        if is_gone {
            return;
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_slot(context)?;
        if self.peeked.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = buffer.remaining().min(self.peeked.len());
        for byte in self.peeked.drain(..length) {
            buffer.put_slice(&[byte]);
        }
        if self.peeked.is_empty() {
            // Free the buffer.
            self.peeked = VecDeque::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // Check the slot on writes too. If the peer never reads, the server blocks on a write and
        // stops calling `poll_read`.
        self.poll_slot(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_immediate;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_local_connection_times_out() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("socket");
        let socket = UnixListener::bind(&path).unwrap();
        let slots = ConnectionSlots::new(CONNECTIONS);
        let permits = Arc::new(Semaphore::new(1));
        let _client = UnixStream::connect(&path).await.unwrap();
        let mut connection = accept(&socket, &slots, &permits, |_| Handle::current()).await;
        assert_eq!(timeout(2 * LOCAL_GREETING_TIMEOUT, connection.read_greeting()).await, Ok(None));
    }

    // Covers case 53 in docs/attacks.md.
    #[tokio::test]
    async fn evicted_connection_counts_until_closed() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("socket");
        let socket = UnixListener::bind(&path).unwrap();
        let slots = ConnectionSlots::new(ConnectionLimits { total: 1, per_key: 1 });
        let permits = Arc::new(Semaphore::new(2));
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(UnixStream::connect(&path).await.unwrap());
        }
        let first = accept(&socket, &slots, &permits, |_| Handle::current()).await;
        let _second = accept(&socket, &slots, &permits, |_| Handle::current()).await;
        let mut third = Box::pin(accept(&socket, &slots, &permits, |_| Handle::current()));
        assert!(poll_immediate(&mut third).await.is_none(), "two connections are already open");
        drop(first);
        third.await;
    }
}
