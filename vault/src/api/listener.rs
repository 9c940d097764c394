//! The socket's connections: bounded in number, each with the peer that the kernel names, and sorted by who speaks:
//! gRPC, or a Docker client.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use coffer_core::node::connection_slots::{LimitKey, Share};
use coffer_os::{counted_as, login_user};
use coffer_pki::client::Holder;
use coffer_pki::public::KeyDigest;
use coffer_tls::cork::Corked;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use super::connection_slots::{ConnectionSlot, ConnectionSlots};

/// Connections at one time, far above what people and scripts of one host open. One more, and the user with the most loses the
/// oldest.
const CONNECTIONS: Share = Share { total: 1_024, each: 768 };
/// Open connections, those among them that lost their place and are not closed yet. More wait in the kernel.
const OPEN_MAX: usize = CONNECTIONS.total + 64;
/// What may be on its way on one of them, and in one call of it.
pub(super) const WINDOW_BYTES: u32 = 128 << 10;
/// Calls at work for one connection; more wait.
pub(super) const CALLS_PER_CONNECTION_MAX: usize = 256;
/// Calls open on one connection, logs that are followed among them.
pub(super) const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// gRPC's own headers are a few hundred bytes.
pub(super) const HEADER_BYTES_MAX: u32 = 4 << 10;
/// What a client of HTTP/2 says first: its preface of 24 bytes and the head of one frame.
const GREETING_BYTES: usize = 24 + 9;
/// How the preface begins, and no request of HTTP/1.
const PREFACE: &[u8] = b"PRI";
/// The same of HTTP/1: the headers of its first request.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// A connection that has not said so much by then is closed: it would hold its place for nothing.
const GREETING_DEADLINE: Duration = Duration::from_secs(5);
/// Connections that wait for the server of gRPC. It takes them at once.
const SORTED_MAX: usize = 16;
/// How often it is asked whether a client of HTTP/1 is still there: one that hung up keeps its place for so long.
const GONE_EVERY: Duration = Duration::from_secs(2);
/// After a failed accept (no descriptors left, say): time for some to be given back.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Who is at the other end, by the kernel's word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub uid: u32,
    pub pid: Option<i32>,
    /// Whom it is counted for.
    pub counted_as: LimitKey,
    /// Set for one that came over the network.
    pub proof: Option<Proof>,
    pub address: Option<IpAddr>,
    pub login_user: Option<Arc<str>>,
}

/// What somebody on another machine proved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// A certificate of `--tls-ca`.
    Certificate(Arc<Holder>),
    /// A key, which may be a session.
    Key(KeyDigest),
}

/// Who takes connections once it is known what they speak.
#[derive(Clone)]
pub(super) struct Servers {
    pub is_owner: Arc<dyn Fn(&Peer) -> bool + Send + Sync>,
    /// gRPC for the daemon's own user.
    pub owner: mpsc::Sender<io::Result<Connection>>,
    pub grpc: mpsc::Sender<io::Result<Connection>>,
    /// gRPC for strangers, who get very few calls at a time.
    pub logins: mpsc::Sender<io::Result<Connection>>,
    pub docker: Arc<dyn Fn(Connection) + Send + Sync>,
    /// The runtime that serves everyone but the daemon's own user.
    pub callers: Handle,
}

/// Connections for a server of gRPC, as they come.
pub(super) type Incoming = ReceiverStream<io::Result<Connection>>;

/// The way to a server of gRPC.
pub(super) fn incoming() -> (mpsc::Sender<io::Result<Connection>>, Incoming) {
    let (sorted, connections) = mpsc::channel(SORTED_MAX);
    (sorted, ReceiverStream::new(connections))
}

/// One connection.
pub(super) struct Connection {
    stream: Corked<UnixStream>,
    peer: Peer,
    /// Of one that came over the network: done once it is closed.
    cut: Option<oneshot::Receiver<Infallible>>,
    /// What was read to find out who speaks, until it is read again.
    said: VecDeque<u8>,
    /// None if somebody else looks whether it is lost.
    place: Option<ConnectionSlot>,
    /// Given back once the stream is closed. None for one that came over the network: that is counted there.
    _open: Option<OwnedSemaphorePermit>,
}

/// Who is at the other end of a connection that came by TLS.
pub(super) struct RemotePeer {
    pub proof: Proof,
    pub address: IpAddr,
    /// Done once the connection is closed.
    pub cut: oneshot::Receiver<Infallible>,
}

/// Gives each connection to the server whose language it speaks, until that of gRPC ends. A failed accept ends nothing.
pub(super) async fn sort_connections(socket: UnixListener, servers: Servers) {
    let (places, open) = (ConnectionSlots::new(CONNECTIONS), Arc::new(Semaphore::new(OPEN_MAX)));
    let runtime_of = |peer: &Peer| {
        if (servers.is_owner)(peer) { Handle::current() } else { servers.callers.clone() }
    };
    loop {
        let connection = tokio::select! {
            connection = accept(&socket, &places, &open, runtime_of) => connection,
            () = servers.owner.closed() => return,
        };
        tokio::spawn(sort(connection, servers.clone()));
    }
}

async fn accept(
    socket: &UnixListener,
    places: &Arc<ConnectionSlots>,
    open: &Arc<Semaphore>,
    runtime_of: impl Fn(&Peer) -> Handle,
) -> Connection {
    let open = Arc::clone(open).acquire_owned().await.ok();
    loop {
        let accepted = socket.accept().await.and_then(|(stream, _)| {
            let peer = stream.peer_cred()?;
            let (uid, pid) = (peer.uid(), peer.pid());
            let peer = Peer {
                uid,
                pid,
                counted_as: LimitKey::User(counted_as(uid)),
                proof: None,
                address: None,
                login_user: login_user::of(pid, uid),
            };
            // The runtime that serves it also watches it, or each message would wake two threads.
            let (stream, runtime) = (stream.into_std()?, runtime_of(&peer));
            let _in_runtime = runtime.enter();
            Ok((UnixStream::from_std(stream)?, peer))
        });
        match accepted {
            Ok((stream, peer)) => {
                let (stream, said) = (Corked::new(stream), VecDeque::new());
                let place = Some(places.take(peer.counted_as));
                return Connection { stream, peer, cut: None, said, place, _open: open };
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn sort(mut connection: Connection, servers: Servers) {
    match connection.greeting().await {
        // While the server ends nobody takes it.
        Some(true) if (servers.is_owner)(&connection.peer) => {
            drop(servers.owner.send(Ok(connection)).await);
        }
        Some(true) => drop(servers.grpc.send(Ok(connection)).await),
        Some(false) => (servers.docker)(connection),
        None => {}
    }
}

/// Whoever came over the network: no user of this machine.
const NOBODY: u32 = u32::MAX - 1;

impl Connection {
    /// One that came by TLS, and ends here. Whoever carries it looks whether its place is lost.
    pub(super) fn of_remote(stream: UnixStream, key: LimitKey, remote: RemotePeer) -> Self {
        let (proof, address) = (Some(remote.proof), Some(remote.address));
        let peer =
            Peer { uid: NOBODY, pid: None, counted_as: key, proof, address, login_user: None };
        let (stream, said) = (Corked::new(stream), VecDeque::new());
        Self { stream, peer, cut: Some(remote.cut), said, place: None, _open: None }
    }

    /// Fails once its place is lost; else whoever asks is woken then.
    fn poll_place(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.place.as_mut().map_or(Ok(()), |place| place.poll(context))
    }

    /// Writes an answer, and reads on until the other side hangs up: a close with unread bytes could lose the answer.
    pub(super) async fn say_last(mut self, answer: &[u8]) {
        self.stream.uncork();
        if self.write_all(answer).await.is_ok() && self.shutdown().await.is_ok() {
            tokio::io::copy(&mut self, &mut tokio::io::sink()).await.ok();
        }
    }

    /// Reads how the other side begins: whether it speaks HTTP/2. `None` if it says too little in time, or loses its place.
    pub(super) async fn greeting(&mut self) -> Option<bool> {
        let Self { stream, said, place, .. } = self;
        let greeting = timeout(GREETING_DEADLINE, greeting(stream, said));
        let greeted = match place {
            Some(place) => place.keep(greeting).await.ok()?,
            None => greeting.await,
        };
        greeted.ok()?.ok()
    }
}

async fn greeting(stream: &mut Corked<UnixStream>, kept: &mut VecDeque<u8>) -> io::Result<bool> {
    let mut said = [0; GREETING_BYTES];
    let mut length = 0;
    while length < GREETING_BYTES {
        let read = stream.read(&mut said[length..]).await?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        length += read;
        if !said[..length].iter().zip(PREFACE).all(|(said, preface)| said == preface) {
            kept.extend(&said[..length]);
            return request(stream, kept).await.map(|()| false);
        }
    }
    kept.extend(said);
    Ok(true)
}

/// Reads until the first request has all of its headers.
async fn request(stream: &mut Corked<UnixStream>, kept: &mut VecDeque<u8>) -> io::Result<()> {
    let mut part = [0; 4096];
    while kept.len() < REQUEST_BYTES_MAX {
        let ends = kept.iter().rev().take(part.len() + 3);
        let said: Vec<u8> = ends.copied().collect();
        // Behind them may stand some of the body.
        if said.windows(4).any(|end| end == b"\n\r\n\r") {
            return Ok(());
        }
        match stream.read(&mut part).await? {
            0 => return Ok(()),
            length => kept.extend(&part[..length]),
        }
    }
    Ok(())
}

/// The other end of a connection, to find out whether anybody is there.
pub(super) struct OtherEnd {
    descriptor: OwnedFd,
    cut: Option<oneshot::Receiver<Infallible>>,
    place: Option<ConnectionSlot>,
}

impl OtherEnd {
    /// Waits until it is gone, or loses its place. Whoever only stopped to speak may still listen, and is not gone.
    pub(super) async fn gone(self) {
        let Self { descriptor, cut, place } = self;
        match place {
            Some(mut place) => drop(place.keep(hung_up(descriptor, cut)).await),
            None => hung_up(descriptor, cut).await,
        }
    }
}

async fn hung_up(descriptor: OwnedFd, cut: Option<oneshot::Receiver<Infallible>>) {
    if let Some(cut) = cut {
        cut.await.ok();
        return;
    }
    loop {
        tokio::time::sleep(GONE_EVERY).await;
        let mut asked = [PollFd::new(&descriptor, PollFlags::empty())];
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        let is_gone = poll(&mut asked, Some(&now)).is_ok()
            && asked[0].revents().intersects(PollFlags::HUP | PollFlags::ERR);
        if is_gone {
            return;
        }
    }
}

impl Connection {
    /// For HTTP/1, which flushes once and does not look whether anybody still reads: its connections go out as they
    /// are written, and are watched by a descriptor more.
    pub(super) fn of_docker(&mut self) -> io::Result<OtherEnd> {
        self.stream.uncork();
        let descriptor = self.stream.get_ref().as_fd().try_clone_to_owned()?;
        Ok(OtherEnd { descriptor, cut: self.cut.take(), place: self.place.take() })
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
        self.poll_place(context)?;
        if self.said.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = buffer.remaining().min(self.said.len());
        for byte in self.said.drain(..length) {
            buffer.put_slice(&[byte]);
        }
        if self.said.is_empty() {
            // It is not needed again.
            self.said = VecDeque::new();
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
        // Who never reads what it is sent is not read either.
        self.poll_place(context)?;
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

    // Case 53.
    #[tokio::test]
    async fn a_connection_that_lost_its_place_counts_until_it_is_closed() {
        let folder = coffer_testkit::folder();
        let path = folder.path().join("socket");
        let socket = UnixListener::bind(&path).unwrap();
        let places = ConnectionSlots::new(Share { total: 1, each: 1 });
        let open = Arc::new(Semaphore::new(2));
        let mut others = Vec::new();
        for _ in 0..3 {
            others.push(UnixStream::connect(&path).await.unwrap());
        }
        let first = accept(&socket, &places, &open, |_| Handle::current()).await;
        let _second = accept(&socket, &places, &open, |_| Handle::current()).await;
        let mut third = Box::pin(accept(&socket, &places, &open, |_| Handle::current()));
        assert!(poll_immediate(&mut third).await.is_none(), "there are two already");
        drop(first);
        third.await;
    }
}
