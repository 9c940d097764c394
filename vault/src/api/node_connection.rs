//! An established connection to the node port, with its peer's identity and the limits on its
//! lifetime.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use coffer_core::limits::{STRANGER_BYTES_MAX, STRANGER_STAYS_MAX};
use coffer_core::node::addresses::Rank;
use coffer_tls::cork::Corked;
use coffer_tls::peer::Proven;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::cluster::leader_proxy::Kept;
use super::connection_end::End;
use super::connection_slots::ConnectionSlot;

/// An established connection to the node port.
pub(super) struct Connection {
    stream: Corked<TlsStream<Kept>>,
    proven: Proven,
    pub(super) rank: Rank,
    /// Fires when the node loses privileges.
    end: End,
    place: ConnectionSlot,
    /// The remaining allowance, if the peer is unauthenticated.
    visit: Option<Visit>,
}

/// The byte and time limits for an unauthenticated peer.
struct Visit {
    bytes_left: usize,
    over: Pin<Box<Sleep>>,
}

impl Connection {
    pub(super) fn new(
        stream: TlsStream<Kept>,
        (proven, rank): (Proven, Rank),
        end: End,
        place: ConnectionSlot,
    ) -> Self {
        let visit = (rank == Rank::Stranger).then(|| Visit {
            bytes_left: STRANGER_BYTES_MAX,
            over: Box::pin(sleep(STRANGER_STAYS_MAX)),
        });
        Self { stream: Corked::new(stream), proven, rank, end, place, visit }
    }

    /// Returns an error if the connection must close. Otherwise, registers the waker. Also called
    /// on writes, because the server stops reading from a peer that never reads.
    fn poll_stay(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.end.poll(context)?;
        self.place.poll(context)?;
        if let Some(visit) = &mut self.visit {
            let is_over = visit.over.as_mut().poll(context).is_ready();
            return if is_over { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) };
        }
        Ok(())
    }
}

impl Connected for Connection {
    type ConnectInfo = Proven;

    fn connect_info(&self) -> Proven {
        self.proven.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_stay(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(visit) = &mut self.visit {
            let left = visit.bytes_left.checked_sub(buffer.filled().len() - before);
            visit.bytes_left = left.ok_or(io::ErrorKind::QuotaExceeded)?;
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
        self.poll_stay(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stay(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
