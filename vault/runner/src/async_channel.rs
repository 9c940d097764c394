//! An async wrapper for a message-oriented socket.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::Shutdown;
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::channel::{self, Message, Wait};
use super::error::IntoErrno;

/// An async message socket. `UnixStream` is used only to register it with tokio, never to read or
/// write it as a stream.
pub(super) struct AsyncChannel(UnixStream);

impl AsyncChannel {
    pub(super) fn from_fd(socket: OwnedFd) -> Result<Self, Errno> {
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true).map_err(IntoErrno::into_errno)?;
        UnixStream::from_std(socket).map(Self).map_err(IntoErrno::into_errno)
    }

    pub(super) async fn send(&self, bytes: &[u8]) -> Result<(), Errno> {
        let no_descriptors: &[BorrowedFd<'_>] = &[];
        let sent = self.0.async_io(Interest::WRITABLE, || {
            channel::send(&self.0, bytes, no_descriptors, Wait::No).map_err(io::Error::from)
        });
        sent.await.map_err(IntoErrno::into_errno)
    }

    /// Waits for the next message. Returns `None` once the peer is gone.
    pub(super) async fn receive(&self) -> Result<Option<Message>, Errno> {
        let received = self.0.async_io(Interest::READABLE, || {
            channel::receive(&self.0, Wait::No).map_err(io::Error::from)
        });
        received.await.map_err(IntoErrno::into_errno)
    }

    /// Shuts down the write half, so that the peer sees end of file.
    pub(super) fn hang_up(&self) {
        rustix::net::shutdown(&self.0, Shutdown::Write).ok();
    }
}
