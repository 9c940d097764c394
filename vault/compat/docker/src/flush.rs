//! A connection that reports when a response has been written to it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

/// A connection that notifies its `FlushWatcher` after each successful flush.
pub(crate) struct WatchedConnection<T> {
    connection: T,
    waiters: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
}

/// A handle for waiting until a `WatchedConnection` connection is flushed.
#[derive(Clone)]
pub(crate) struct FlushWatcher(mpsc::UnboundedSender<oneshot::Sender<()>>);

/// Wraps a connection so that callers can wait for its flushes. The queue of waiters stays short,
/// because HTTP/1 handles one request at a time.
pub(crate) fn watch<T>(connection: T) -> (WatchedConnection<T>, FlushWatcher) {
    let (sender, waiters) = mpsc::unbounded_channel();
    (WatchedConnection { connection, waiters }, FlushWatcher(sender))
}

impl FlushWatcher {
    /// Returns a receiver that succeeds at the next flush, and fails if the connection ends first.
    pub(crate) fn next(&self) -> oneshot::Receiver<()> {
        let (waiter, flushed) = oneshot::channel();
        self.0.send(waiter).ok();
        flushed
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WatchedConnection<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WatchedConnection<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.connection).poll_flush(context))?;
        while let Ok(waiter) = self.waiters.try_recv() {
            waiter.send(()).ok();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
