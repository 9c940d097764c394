//! A socket pair that preserves message boundaries, carries file descriptors, and closes when
//! either side dies. Message contents are opaque to this module.

use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags,
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};

use super::limits::{DESCRIPTORS_MAX, MESSAGE_BYTES_MAX};

const DESCRIPTORS_SPACE: usize = rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX));

/// Whether a call may block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Yes,
    No,
}

/// A received message and its file descriptors.
#[derive(Debug)]
pub struct Message {
    pub(crate) bytes: Vec<u8>,
    pub(crate) descriptors: Vec<OwnedFd>,
}

/// Creates a pair of connected close-on-exec sockets.
pub fn pair() -> Result<(OwnedFd, OwnedFd), Errno> {
    let kind = SocketType::SEQPACKET;
    rustix::net::socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)
}

/// Sends one message with its descriptors. Rejects a message that is too long for the receiver.
pub fn send(
    socket: impl AsFd,
    bytes: &[u8],
    descriptors: &[BorrowedFd<'_>],
    wait: Wait,
) -> Result<(), Errno> {
    if bytes.is_empty() || bytes.len() > MESSAGE_BYTES_MAX {
        return Err(Errno::MSGSIZE);
    }
    let mut space = [MaybeUninit::uninit(); DESCRIPTORS_SPACE];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(Errno::MSGSIZE);
    }
    let mut flags = SendFlags::NOSIGNAL;
    flags.set(SendFlags::DONTWAIT, wait == Wait::No);
    rustix::io::retry_on_intr(|| {
        rustix::net::sendmsg(&socket, &[IoSlice::new(bytes)], &mut control, flags)
    })?;
    Ok(())
}

/// Receives one message. Returns `None` once the peer is gone and all its messages have been read.
pub(crate) fn receive(socket: impl AsFd, wait: Wait) -> Result<Option<Message>, Errno> {
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); DESCRIPTORS_SPACE];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut flags = RecvFlags::CMSG_CLOEXEC;
    flags.set(RecvFlags::DONTWAIT, wait == Wait::No);

    let received = loop {
        let mut parts = [IoSliceMut::new(&mut buffer)];
        match rustix::net::recvmsg(&socket, &mut parts, &mut control, flags) {
            // If the peer died without reading all our messages, the kernel reports `ECONNRESET`
            // once, before it delivers the peer's final messages. Retry in order to read them.
            Err(Errno::INTR | Errno::CONNRESET) => {}
            other => break other?,
        }
    };

    // Take the descriptors before any check, so that they are closed if the message is rejected.
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }

    if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
        return Err(Errno::MSGSIZE);
    }

    // `send` rejects an empty message, so no bytes means the end of the stream.
    let bytes = buffer.get(..received.bytes).unwrap_or_default().to_vec();
    if bytes.is_empty() { Ok(None) } else { Ok(Some(Message { bytes, descriptors })) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_boundaries_and_eof_are_preserved() {
        let (sender, receiver) = pair().unwrap();
        let descriptor = rustix::fs::memfd_create("t", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        send(&sender, b"one", &[descriptor.as_fd(), sender.as_fd()], Wait::No).unwrap();
        send(&sender, b"two", &[], Wait::No).unwrap();
        drop(sender);
        let first = receive(&receiver, Wait::No).unwrap().unwrap();
        assert_eq!((first.bytes.as_slice(), first.descriptors.len()), (b"one".as_slice(), 2));
        drop(first);
        assert_eq!(receive(&receiver, Wait::No).unwrap().unwrap().bytes, b"two");
        assert!(receive(&receiver, Wait::No).unwrap().is_none());
    }

    #[test]
    fn last_message_arrives_even_if_peer_left_requests_unread() {
        let (sender, receiver) = pair().unwrap();
        send(&receiver, b"never read", &[], Wait::No).unwrap();
        send(&sender, b"last", &[], Wait::No).unwrap();
        drop(sender);
        assert_eq!(receive(&receiver, Wait::No).unwrap().unwrap().bytes, b"last");
        assert!(receive(&receiver, Wait::No).unwrap().is_none());
    }

    #[test]
    fn oversized_messages_are_rejected_on_both_sides() {
        let (sender, receiver) = pair().unwrap();
        let oversized = vec![1; MESSAGE_BYTES_MAX + 1];
        assert_eq!(send(&sender, &oversized, &[], Wait::No), Err(Errno::MSGSIZE));
        assert_eq!(send(&sender, &[], &[], Wait::No), Err(Errno::MSGSIZE));
        rustix::net::send(&sender, &oversized, SendFlags::empty()).unwrap();
        assert_eq!(receive(&receiver, Wait::No).map(|_| ()), Err(Errno::MSGSIZE));
    }

    #[test]
    fn empty_socket_is_distinct_from_eof() {
        let (_near, receiver) = pair().unwrap();
        assert_eq!(receive(&receiver, Wait::No).map(|_| ()), Err(Errno::AGAIN));
    }
}
