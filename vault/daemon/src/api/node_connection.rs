//! An established connection to the node port, with its peer's identity and the limits on its
//! lifetime.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use coffer_core::limits::{STRANGER_BYTES_MAX, STRANGER_CONNECTION_TTL};
use coffer_core::node::addresses::Rank;
use coffer_tls::cork::Corked;
use coffer_tls::peer::ProvenIdentity;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::close_signal::CloseSignal;
use super::cluster::leader_proxy::RecordingWire;
use super::connection_slots::ConnectionSlot;

/// An established connection to the node port.
pub(super) struct Connection {
    stream: Corked<TlsStream<RecordingWire>>,
    peer: NodePeer,
    pub(super) rank: Rank,
    /// Fires when the node loses privileges.
    close_signal: CloseSignal,
    slot: ConnectionSlot,
    /// The remaining allowance, if the peer is unauthenticated.
    allowance: Option<StrangerAllowance>,
}

/// The peer of a connection.
#[derive(Clone)]
pub(super) struct NodePeer {
    pub(super) proven: ProvenIdentity,
    /// The source address, unless the connection was forwarded. A forwarded address is not
    /// authenticated, so it must not appear in a certificate.
    pub(super) address: Option<IpAddr>,
    /// The source address, or the one that the forwarding manager reported.
    pub(super) origin: IpAddr,
}

/// The byte and time limits for an unauthenticated peer.
struct StrangerAllowance {
    bytes_left: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Connection {
    pub(super) fn new(
        stream: TlsStream<RecordingWire>,
        peer: NodePeer,
        rank: Rank,
        close_signal: CloseSignal,
        slot: ConnectionSlot,
    ) -> Self {
        let allowance = (rank == Rank::Stranger).then(|| StrangerAllowance {
            bytes_left: STRANGER_BYTES_MAX,
            deadline: Box::pin(sleep(STRANGER_CONNECTION_TTL)),
        });
        Self { stream: Corked::new(stream), peer, rank, close_signal, slot, allowance }
    }

    /// Returns an error if the connection must close. Otherwise, registers the waker. Also called
    /// on writes, because the server stops reading from a peer that never reads.
    fn poll_allowed(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.close_signal.poll(context)?;
        self.slot.poll(context)?;
        if let Some(allowance) = &mut self.allowance {
            let is_expired = allowance.deadline.as_mut().poll(context).is_ready();
            return if is_expired { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) };
        }
        Ok(())
    }
}

impl Connected for Connection {
    type ConnectInfo = NodePeer;

    fn connect_info(&self) -> NodePeer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_allowed(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(allowance) = &mut self.allowance {
            let remaining = allowance.bytes_left.checked_sub(buffer.filled().len() - before);
            allowance.bytes_left = remaining.ok_or(io::ErrorKind::QuotaExceeded)?;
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
        self.poll_allowed(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_allowed(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
