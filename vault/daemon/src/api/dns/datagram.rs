//! A UDP socket that responds from the address to which each request was sent. On a wildcard
//! address the kernel might choose another one, and the client would discard the response.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::AsRawFd;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

pub(super) struct DatagramSocket(UdpSocket);

/// The addresses of a received datagram.
pub(super) struct ReturnPath {
    remote: Option<SockaddrStorage>,
    local: Option<ControlMessageOwned>,
}

impl DatagramSocket {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        if socket.local_addr()?.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket).map(Self)
    }

    /// Receives a datagram and returns its length. Bytes that do not fit are discarded.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let receive = || {
            let socket = self.0.as_raw_fd();
            let mut parts = [IoSliceMut::new(buffer)];
            let message = recvmsg(socket, &mut parts, Some(&mut control), MsgFlags::empty())?;
            let local = message.cmsgs()?.next();
            Ok((message.bytes, ReturnPath { remote: message.address, local }))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    /// Sends a response without waiting. If that fails, the client will repeat its request.
    pub(super) fn send(&self, bytes: &[u8], path: &ReturnPath) {
        let socket = self.0.as_raw_fd();
        let parts = [IoSlice::new(bytes)];
        let send = |source: ControlMessage<'_>| {
            sendmsg(socket, &parts, &[source], MsgFlags::empty(), path.remote.as_ref()).ok();
        };
        // Interface 0 leaves the choice of interface to the routing table.
        match path.local {
            Some(ControlMessageOwned::Ipv4PacketInfo(local)) => {
                send(ControlMessage::Ipv4PacketInfo(&in_pktinfo { ipi_ifindex: 0, ..local }));
            }
            Some(ControlMessageOwned::Ipv6PacketInfo(local)) => {
                send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo { ipi6_ifindex: 0, ..local }));
            }
            _ => {}
        }
    }
}
