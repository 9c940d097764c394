//! Coalesces small writes on a connection. HTTP/2 flushes after each larger frame, and every flush
//! would otherwise cost a system call and a TLS record.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum number of buffered bytes. Beyond this, data is sent immediately.
const BUFFER_BYTES_MAX: usize = 32 << 10;

/// A stream that buffers writes until its task is polled again, which gives other ready tasks a
/// chance to add more. It relies on an HTTP/2 task reading at the start of each poll and flushing
/// at the end.
pub struct Corked<S> {
    stream: S,
    /// The buffered bytes. The buffer is freed, and therefore wiped, each time it is sent.
    buffer: Vec<u8>,
    /// The number of buffered bytes already sent.
    sent: usize,
    /// The number of times the task has been polled.
    run: u64,
    /// The poll in which a flush was deferred.
    deferred_in: Option<u64>,
    /// Whether anything was written since the last flush.
    is_new: bool,
    /// Whether flushes are sent immediately.
    is_open: bool,
}

impl<S> Corked<S> {
    pub fn new(stream: S) -> Self {
        let buffer = Vec::new();
        Self { stream, buffer, sent: 0, run: 0, deferred_in: None, is_new: false, is_open: false }
    }

    /// Stops deferring flushes, for protocols that do not flush a second time.
    pub fn uncork(&mut self) {
        self.is_open = true;
    }

    pub fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    /// Sends the buffered bytes.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            let rest = &self.buffer[self.sent..];
            match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.sent += n,
            }
        }
        self.buffer = Vec::new();
        (self.sent, self.deferred_in) = (0, None);
        Poll::Ready(Ok(()))
    }

    /// Returns whether a flush can be deferred. The first flush in a poll can always be deferred. A
    /// later flush in the same poll can be deferred only if it follows a new write.
    fn can_wait(&mut self, context: &Context<'_>) -> bool {
        let is_new = std::mem::take(&mut self.is_new);
        match self.deferred_in {
            None => {
                self.deferred_in = Some(self.run);
                context.waker().wake_by_ref();
                true
            }
            Some(run) => is_new && run == self.run,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.run = self.run.wrapping_add(1);
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if bytes.len() > BUFFER_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_write(context, bytes);
        }
        self.buffer.extend_from_slice(bytes);
        self.is_new = true;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.buffer.is_empty() {
            if !self.is_open && self.can_wait(context) {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_send(context))?;
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    /// A waker that records whether it was woken.
    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Returns both ends of a pipe that holds `capacity` bytes.
    fn corked(capacity: usize) -> (Corked<DuplexStream>, DuplexStream) {
        let (local, remote) = tokio::io::duplex(capacity);
        (Corked::new(local), remote)
    }

    /// Writes `count` bytes and flushes, as a task does in one poll.
    fn write_and_flush(stream: &mut Corked<DuplexStream>, context: &mut Context<'_>, count: usize) {
        let mut stream = Pin::new(stream);
        let written = stream.as_mut().poll_write(context, &vec![1; count]);
        assert!(matches!(written, Poll::Ready(Ok(n)) if n == count));
        assert!(stream.as_mut().poll_flush(context).is_ready());
    }

    /// Simulates the start of a poll, with nothing to read.
    fn run(stream: &mut Corked<DuplexStream>, context: &mut Context<'_>) {
        let mut buffer = [0; 10];
        let poll = Pin::new(stream).poll_read(context, &mut ReadBuf::new(&mut buffer));
        assert!(poll.is_pending());
    }

    /// Returns the number of bytes that have arrived at the other end.
    fn received(remote: &mut DuplexStream, context: &mut Context<'_>) -> usize {
        let mut buffer = [0; 1 << 10];
        let mut buffer = ReadBuf::new(&mut buffer);
        match Pin::new(remote).poll_read(context, &mut buffer) {
            Poll::Ready(result) => result.map(|()| buffer.filled().len()).unwrap(),
            Poll::Pending => 0,
        }
    }

    #[test]
    fn flushes_are_deferred_until_the_next_poll() {
        let (mut stream, mut remote) = corked(1 << 20);
        let woken = Arc::new(WakeFlag::default());
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        run(&mut stream, context);
        (0..3).for_each(|_| write_and_flush(&mut stream, context, 100));
        assert_eq!(received(&mut remote, context), 0);
        assert!(woken.0.load(Ordering::Relaxed), "the task is woken even without other events");
        run(&mut stream, context);
        write_and_flush(&mut stream, context, 100);
        assert_eq!(received(&mut remote, context), 400, "the data from both polls arrives");
    }

    #[test]
    fn flush_without_new_data_sends_the_buffer() {
        let (mut stream, mut remote) = corked(1 << 20);
        let context = &mut Context::from_waker(Waker::noop());
        write_and_flush(&mut stream, context, 100);
        assert!(Pin::new(&mut stream).poll_flush(context).is_ready());
        assert_eq!(received(&mut remote, context), 100);
    }

    /// Sends the data in chunks of the given sizes.
    async fn send(stream: &mut Corked<DuplexStream>, mut rest: &[u8], sizes: &[usize]) {
        for size in sizes {
            let part = rest.split_off(..*size).unwrap();
            stream.write_all(part).await.unwrap();
            stream.flush().await.unwrap();
        }
        stream.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn data_arrives_in_order_under_backpressure() {
        let (mut stream, mut remote) = corked(1_000);
        let sizes = [1, 10, 999, 5_000, BUFFER_BYTES_MAX, 3 * BUFFER_BYTES_MAX + 1, 0, 2];
        let expected: Vec<u8> = (0..=u8::MAX).cycle().take(sizes.iter().sum()).collect();
        let payload = expected.clone();
        let sender = tokio::spawn(async move { send(&mut stream, &payload, &sizes).await });
        let mut received = Vec::new();
        remote.read_to_end(&mut received).await.unwrap();
        sender.await.unwrap();
        assert_eq!(received, expected);
    }
}
