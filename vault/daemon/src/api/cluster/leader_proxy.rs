//! Forwards node connections to the leader. A follower proxies the bytes without terminating TLS.
//! It recognizes these connections by their SNI, which names the manager role rather than a node
//! ID.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;

use coffer_core::limits::{
    DIAL_MS_MAX, HANDSHAKE_BYTES_MAX, HANDSHAKE_MS_MAX, LEADER_WAIT, SPLICE_BYTES,
    SPLICE_STALLS_MAX,
};
use coffer_core::node::addresses::Route;
use coffer_os::simulation::Wire;
use coffer_tls::Tls;
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf, split,
};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

use crate::node::Daemon;

/// The TLS server name that requests the leader.
const LEADER_NAME: &str = "swarm-manager";
/// The first byte of a forwarded connection, followed by the original source address. TLS never
/// starts with this byte. A forwarded connection is not forwarded again, even if the leader has
/// changed.
const FORWARDED: u8 = 0xc0;
/// How often to check whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether a leader has been elected.
const ELECTION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A new connection that has been identified as direct or forwarded.
pub(in crate::api) struct NewConnection {
    wire: Wire,
    /// The first TLS byte, if it has already been read.
    ahead: Option<u8>,
    pub(in crate::api) route: Route,
}

/// A connection whose client hello has been read, but not answered.
pub(in crate::api) struct Greeting {
    start: StartHandshake<RecordingWire>,
    /// The bytes read so far, if the connection asks for the leader and may be forwarded.
    for_leader: Option<Vec<u8>>,
}

/// A connection that records its first bytes until it is clear which manager will serve it.
pub(in crate::api) struct RecordingWire {
    wire: Wire,
    /// The bytes read so far, or `None` once they are no longer needed.
    buffered: Option<Vec<u8>>,
    /// A byte that was read ahead and must be replayed.
    ahead: Option<u8>,
    /// How many more bytes the peer may send. `None` after the handshake, when there is no limit.
    bytes_left: Option<usize>,
}

/// The manager that serves a connection.
pub(in crate::api) enum Destination {
    Here(Box<Greeting>),
    Leader(ProxiedConnection),
}

/// A node's connection, paired with a connection to the leader.
pub(in crate::api) struct ProxiedConnection {
    node: Wire,
    leader: Wire,
    /// The bytes to send to the leader first: the source address, and what the node has sent so
    /// far.
    buffered: Vec<u8>,
    leader_id: String,
}

/// The leader, as far as this manager knows.
#[derive(PartialEq, Eq)]
enum Leader {
    Local,
    Remote { id: String, addr: SocketAddr, term: u64 },
}

impl NewConnection {
    /// Reads the start of a connection to determine whether it was forwarded.
    pub(in crate::api) async fn read(mut wire: Wire) -> io::Result<Self> {
        let first = wire.read_u8().await?;
        let route = match first {
            FORWARDED => {
                let address = Ipv6Addr::from(wire.read_u128().await?);
                Route::Forwarded(address.into())
            }
            _ => Route::Direct,
        };
        Ok(Self { wire, ahead: (route == Route::Direct).then_some(first), route })
    }

    pub(in crate::api) async fn read_greeting(self) -> io::Result<Greeting> {
        let Self { wire, ahead, route } = self;
        let buffered = (route == Route::Direct).then(Vec::new);
        let recorder =
            RecordingWire { wire, buffered, ahead, bytes_left: Some(HANDSHAKE_BYTES_MAX) };
        let mut start =
            LazyConfigAcceptor::new(rustls::server::Acceptor::default(), recorder).await?;

        let is_for_leader = start.client_hello().server_name() == Some(LEADER_NAME);
        let for_leader = start.io.buffered.take().filter(|_| is_for_leader);
        Ok(Greeting { start, for_leader })
    }
}

impl Greeting {
    /// Forwards the connection if it asks for the leader, and that is another manager.
    ///
    /// During an election, this waits for the result. A handshake here could only end in a refusal,
    /// and the whole fleet would repeat it until there is a leader.
    pub(in crate::api) async fn route(
        mut self,
        from: IpAddr,
        daemon: &Weak<Daemon>,
    ) -> Destination {
        let Some(received) = self.for_leader.take() else {
            return Destination::Here(Box::new(self));
        };
        let Ok(Some((leader, leader_id))) = timeout(LEADER_WAIT, connect_to_leader(daemon)).await
        else {
            return Destination::Here(Box::new(self));
        };

        let buffered = [forward_header(from), received].concat();
        Destination::Leader(ProxiedConnection {
            node: self.start.io.wire,
            leader,
            buffered,
            leader_id,
        })
    }

    /// Completes the handshake on this manager.
    pub(in crate::api) async fn accept(self, tls: &Tls) -> io::Result<TlsStream<RecordingWire>> {
        let config =
            tls.server_for(&self.start.client_hello()).ok_or(io::ErrorKind::Unsupported)?;
        let mut stream = self.start.into_stream(config).await?;
        stream.get_mut().0.bytes_left = None;
        Ok(stream)
    }
}

/// Waits for a leader that accepts a connection. Returns `None` if this manager is the leader.
async fn connect_to_leader(daemon: &Weak<Daemon>) -> Option<(Wire, String)> {
    let mut unreachable = None;
    loop {
        let leader = current_leader(daemon);
        match &leader {
            Some(Leader::Local) => return None,
            Some(Leader::Remote { id, addr, .. }) if leader != unreachable => {
                let dialing = timeout(Duration::from_millis(DIAL_MS_MAX), Wire::connect(*addr));
                if let Ok(Ok(wire)) = dialing.await {
                    wire.set_nodelay().ok()?;
                    return Some((wire, id.clone()));
                }
                unreachable = leader;
            }
            Some(Leader::Remote { .. }) | None => sleep(ELECTION_CHECK_INTERVAL).await,
        }
    }
}

/// Builds the header that precedes TLS on a forwarded connection.
fn forward_header(from: IpAddr) -> Vec<u8> {
    let address = match from {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    [&[FORWARDED][..], &address.octets()].concat()
}

fn current_leader(daemon: &Weak<Daemon>) -> Option<Leader> {
    let manager = daemon.upgrade()?.manager().ok()?;
    let status = manager.consensus().raft_status();
    let leader = status.leader_member()?;
    if status.is_leader {
        return Some(Leader::Local);
    }

    let addr = manager.dialer().address_of(&leader.node_id).unwrap_or_else(|| leader.addr.clone());
    Some(Leader::Remote { id: leader.node_id.clone(), addr: addr.parse().ok()?, term: status.term })
}

impl ProxiedConnection {
    /// Copies bytes in both directions until either side closes or the leader changes.
    pub(in crate::api) async fn proxy(mut self, daemon: &Weak<Daemon>) -> io::Result<()> {
        self.leader.write_all(&self.buffered).await?;
        drop(self.buffered);
        let leader_changed = async {
            while matches!(current_leader(daemon), Some(Leader::Remote { id, .. }) if id == self.leader_id)
            {
                sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        let (from_node, to_node) = split(self.node);
        let (from_leader, to_leader) = split(self.leader);
        tokio::select! {
            result = copy_one_way(from_node, to_leader) => result,
            result = copy_one_way(from_leader, to_node) => result,
            () = leader_changed => Ok(()),
        }
    }
}

/// Copies one direction until end of file. The first bytes must arrive within the handshake
/// timeout.
async fn copy_one_way(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(SPLICE_BYTES, from);
    timeout(Duration::from_millis(HANDSHAKE_MS_MAX), from.fill_buf()).await??;
    // Writes time out because a peer that never reads would also never see the connection close.
    loop {
        let buffered = from.fill_buf().await?;
        if buffered.is_empty() {
            return Ok(());
        }
        let written = timeout(SPLICE_STALLS_MAX, to.write(buffered)).await??;
        from.consume(written);
        timeout(SPLICE_STALLS_MAX, to.flush()).await??;
    }
}

impl AsyncRead for RecordingWire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if let Some(ahead) = self.ahead.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[ahead]);
        } else {
            std::task::ready!(Pin::new(&mut self.wire).poll_read(context, buffer))?;
        }
        let new_bytes = buffer.filled().get(before..).unwrap_or_default();
        if let Some(buffered) = &mut self.buffered {
            buffered.extend_from_slice(new_bytes);
        }
        if let Some(remaining) = self.bytes_left {
            let remaining =
                remaining.checked_sub(new_bytes.len()).ok_or(io::ErrorKind::QuotaExceeded)?;
            self.bytes_left = Some(remaining);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RecordingWire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn forwarded_connection_carries_source_address() {
        let from = IpAddr::from([10, 0, 0, 7]);
        let (mut follower, leader) = tokio::io::duplex(64);
        follower.write_all(&[&forward_header(from)[..], b"TLS"].concat()).await.unwrap();
        let mut connection = NewConnection::read(Wire::Simulated(Box::new(leader))).await.unwrap();
        assert!(
            matches!(connection.route, Route::Forwarded(source) if source.to_canonical() == from)
        );
        let mut rest = [0; 3];
        connection.wire.read_exact(&mut rest).await.unwrap();
        assert_eq!((&rest, connection.ahead), (b"TLS", None));
    }
    #[tokio::test(start_paused = true)]
    async fn silent_or_stalled_peer_times_out() {
        let (silent, _peer) = tokio::io::duplex(8);
        let (_unread, sink) = tokio::io::duplex(8);
        let start = Instant::now();
        let error = copy_one_way(silent, sink).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), Duration::from_millis(HANDSHAKE_MS_MAX));

        let (source, mut writer) = tokio::io::duplex(64);
        let (mut reader, sink) = tokio::io::duplex(8);
        writer.write_all(&[7; 20]).await.unwrap();
        let copy_task = tokio::spawn(copy_one_way(source, sink));
        sleep(SPLICE_STALLS_MAX / 2).await;
        reader.read_exact(&mut [0; 8]).await.unwrap();
        // The partial read resets the timeout.
        let start = Instant::now();
        let error = copy_task.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), SPLICE_STALLS_MAX);
    }
}
