//! Nodes' connections that are for whoever leads: a follower hands the bytes on, the TLS in them untouched. What a
//! node asks for at first tells them apart: the name of a manager's role, and no node's ID.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;

use coffer_core::limits::{
    DIAL_MS_MAX, HANDSHAKE_BYTES_MAX, HANDSHAKE_MS_MAX, SPLICE_BYTES, SPLICE_STALLS_MAX,
};
use coffer_core::node::addresses::Route;
use coffer_os::simulation::Wire;
use coffer_tls::Tls;
use tokio::io::{
    AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf, split,
};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::node::Daemon;

/// Who asks for this wants the manager that leads.
const LEADER_NAME: &str = "swarm-manager";
/// The first byte of a connection that was handed on: it is served where it comes to, whoever leads by then. TLS
/// begins with another one. The address that the connection came from follows it.
const HANDED_ON: u8 = 0xc0;
/// How often is looked whether the same manager leads.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A connection whose way here is known, and nothing else.
pub(in crate::api) struct Begun {
    wire: Wire,
    /// What was read of TLS.
    ahead: Option<u8>,
    pub(in crate::api) route: Route,
}

/// A connection whose first bytes are kept, until it is known who answers them.
pub(in crate::api) struct Kept {
    wire: Wire,
    /// What was read; none once nobody needs it.
    said: Option<Vec<u8>>,
    /// What was read ahead, and is to be read again.
    ahead: Option<u8>,
    /// What the other side may still say; everything once its handshake is done.
    bytes_left: Option<usize>,
}

/// A connection by what it asks for.
pub(in crate::api) enum Asked {
    /// It is this manager's.
    Here(Box<TlsStream<Kept>>),
    /// It is for who leads.
    Leader(Spliced),
}

/// Two connections that are one.
pub(in crate::api) struct Spliced {
    node: Wire,
    leader: Wire,
    /// What the leader is told first: where it comes from, and what the node said.
    said: Vec<u8>,
    leader_id: String,
}

/// Another manager that leads.
struct Leader {
    id: String,
    addr: SocketAddr,
}

impl Begun {
    /// Reads how a connection came here.
    pub(in crate::api) async fn read(mut wire: Wire) -> io::Result<Self> {
        let first = wire.read_u8().await?;
        let route = match first {
            HANDED_ON => {
                let address = Ipv6Addr::from(wire.read_u128().await?);
                Route::HandedOn(address.into())
            }
            _ => Route::Direct,
        };
        Ok(Self { wire, ahead: Some(first).filter(|_| route == Route::Direct), route })
    }
}

/// Reads what a connection asks for, and shakes hands if this manager answers it.
pub(in crate::api) async fn answer(
    begun: Begun,
    from: IpAddr,
    tls: &Tls,
    daemon: &Weak<Daemon>,
) -> io::Result<Asked> {
    let Begun { wire, ahead, route } = begun;
    let said = (route == Route::Direct).then(Vec::new);
    let kept = Kept { wire, said, ahead, bytes_left: Some(HANDSHAKE_BYTES_MAX) };
    let mut start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), kept).await?;
    let said = start.io.said.take();
    let is_for_leader = start.client_hello().server_name() == Some(LEADER_NAME);
    if let Some(said) = said.filter(|_| is_for_leader)
        && let Some(to) = elsewhere(daemon)
    {
        let dialing = timeout(Duration::from_millis(DIAL_MS_MAX), Wire::connect(to.addr)).await;
        // Who cannot be reached may lead no more. This manager says so.
        if let Ok(Ok(leader)) = dialing {
            leader.set_nodelay()?;
            let (node, said) = (start.io.wire, [told(from), said].concat());
            return Ok(Asked::Leader(Spliced { node, leader, said, leader_id: to.id }));
        }
    }
    let config = tls.server_for(&start.client_hello()).ok_or(io::ErrorKind::Unsupported)?;
    let mut stream = start.into_stream(config).await?;
    stream.get_mut().0.bytes_left = None;
    Ok(Asked::Here(Box::new(stream)))
}

/// What the leader reads before the TLS of a connection that is handed on.
fn told(from: IpAddr) -> Vec<u8> {
    let address = match from {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    [&[HANDED_ON][..], &address.octets()].concat()
}

/// Who leads, if that is another manager.
fn elsewhere(daemon: &Weak<Daemon>) -> Option<Leader> {
    let manager = daemon.upgrade()?.manager().ok()?;
    let standing = manager.consensus().standing();
    let leader = standing.leader_member().filter(|_| !standing.is_leader)?;
    let addr = manager.dialer().address_of(&leader.node_id).unwrap_or_else(|| leader.addr.clone());
    Some(Leader { id: leader.node_id.clone(), addr: addr.parse().ok()? })
}

impl Spliced {
    /// Carries bytes both ways, until either side ends or another manager leads.
    pub(in crate::api) async fn carry(mut self, daemon: &Weak<Daemon>) -> io::Result<()> {
        self.leader.write_all(&self.said).await?;
        drop(self.said);
        let leads = async {
            while elsewhere(daemon).is_some_and(|leader| leader.id == self.leader_id) {
                sleep(LOOK_EVERY).await;
            }
        };
        let (from_node, to_node) = split(self.node);
        let (from_leader, to_leader) = split(self.leader);
        tokio::select! {
            ended = pass(from_node, to_leader) => ended,
            ended = pass(from_leader, to_node) => ended,
            () = leads => Ok(()),
        }
    }
}

/// Passes on what one side says, until it ends. It must take its part in the handshake in time.
async fn pass(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut from = BufReader::with_capacity(SPLICE_BYTES, from);
    timeout(Duration::from_millis(HANDSHAKE_MS_MAX), from.fill_buf()).await??;
    // Whoever does not take what the other side says would not hear either that it has ended.
    loop {
        let said = from.fill_buf().await?;
        if said.is_empty() {
            return Ok(());
        }
        let taken = timeout(SPLICE_STALLS_MAX, to.write(said)).await??;
        from.consume(taken);
        timeout(SPLICE_STALLS_MAX, to.flush()).await??;
    }
}

impl AsyncRead for Kept {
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
        let read = buffer.filled().get(before..).unwrap_or_default();
        if let Some(said) = &mut self.said {
            said.extend_from_slice(read);
        }
        if let Some(left) = self.bytes_left {
            let left = left.checked_sub(read.len()).ok_or(io::ErrorKind::QuotaExceeded)?;
            self.bytes_left = Some(left);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Kept {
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
    async fn the_leader_reads_from_where_a_connection_was_handed_on() {
        let from = IpAddr::from([10, 0, 0, 7]);
        let (mut follower, leader) = tokio::io::duplex(64);
        follower.write_all(&[&told(from)[..], b"TLS"].concat()).await.unwrap();
        let mut begun = Begun::read(Wire::Simulated(Box::new(leader))).await.unwrap();
        assert!(matches!(begun.route, Route::HandedOn(told) if told.to_canonical() == from));
        let mut rest = [0; 3];
        begun.wire.read_exact(&mut rest).await.unwrap();
        assert_eq!((&rest, begun.ahead), (b"TLS", None));
    }
    #[tokio::test(start_paused = true)]
    async fn whoever_says_nothing_or_takes_nothing_is_let_go() {
        let (silent, _there) = tokio::io::duplex(8);
        let (_unread, taker) = tokio::io::duplex(8);
        let begun = Instant::now();
        let ended = pass(silent, taker).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed(), Duration::from_millis(HANDSHAKE_MS_MAX));

        let (says, mut there) = tokio::io::duplex(64);
        let (mut reads, taker) = tokio::io::duplex(8);
        there.write_all(&[7; 20]).await.unwrap();
        let passing = tokio::spawn(pass(says, taker));
        sleep(SPLICE_STALLS_MAX / 2).await;
        reads.read_exact(&mut [0; 8]).await.unwrap();
        // It took something: its time begins anew.
        let begun = Instant::now();
        let ended = passing.await.unwrap().unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed(), SPLICE_STALLS_MAX);
    }
}
