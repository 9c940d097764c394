//! Creates mounts of individual subtrees.
//!
//! Creating such a mount makes the kernel send a lookup to our own FUSE server, and a thread cannot
//! be killed while it waits for a request that the server has already read. If an ordinary thread
//! created the mount, a daemon killed at that moment would hang forever with all its descriptors
//! open. A dedicated thread, which holds only the descriptors it needs, therefore creates the
//! mounts. All other descriptors close when the process dies, which unblocks the thread: either the
//! connection closes with its device, or the supervisor passes the device to a new daemon, which
//! replies.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};

use coffer_memory::sys::spawn_with_own_fds;
use parking_lot::Mutex;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};

use crate::mount;

const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(1));
/// The size of the buffer for a subtree's name. It is larger than any valid name.
const NAME_BYTES_MAX: usize = 255;

/// A handle to the mounting thread, which exits when the handle is dropped.
pub(crate) struct Opener(Mutex<OwnedFd>);

impl Opener {
    /// Starts the thread. `namespace` is the one in which `root` is [anchored](mount::anchor).
    pub(crate) fn start(root: &OwnedFd, namespace: &OwnedFd) -> io::Result<Self> {
        let (ours, theirs) = mount::socket_pair()?;
        let fds = [root.try_clone()?, namespace.try_clone()?, theirs];
        spawn_with_own_fds("fusefs-subtrees", fds, serve)?;
        Ok(Self(Mutex::new(ours)))
    }

    /// Returns a detached mount of one directory under the root.
    pub(crate) fn open(&self, name: &str) -> io::Result<OwnedFd> {
        let socket = self.0.lock();
        retry_on_intr(|| rustix::net::send(&*socket, name.as_bytes(), SendFlags::NOSIGNAL))?;
        let mut errno = [0; 4];
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        retry_on_intr(|| {
            let mut parts = [IoSliceMut::new(&mut errno)];
            rustix::net::recvmsg(&*socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        let tree = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        tree.ok_or_else(|| match i32::from_ne_bytes(errno) {
            0 => io::ErrorKind::BrokenPipe.into(),
            errno => io::Error::from_raw_os_error(errno),
        })
    }
}

fn serve([root, namespace, socket]: [OwnedFd; 3]) {
    let entered = mount::enter(&namespace).map_err(|error| errno_of(&error));
    let mut name = [0; NAME_BYTES_MAX];
    loop {
        let received = retry_on_intr(|| rustix::net::recv(&socket, &mut name, RecvFlags::empty()));
        // An empty message means that the other end has closed, because the file system was
        // dropped.
        let Some(name) = received.ok().and_then(|(_, length)| name.get(..length)) else { return };
        let clone =
            || entered.map_err(io::Error::from).and_then(|()| mount::clone_subtree(&root, name));
        if name.is_empty() || send_reply(&socket, clone()).is_err() {
            return;
        }
    }
}

fn send_reply(socket: &OwnedFd, tree: io::Result<OwnedFd>) -> Result<(), Errno> {
    let errno = tree.as_ref().err().map_or(0, |error| errno_of(error).raw_os_error()).to_ne_bytes();
    let files: Vec<_> = tree.iter().map(|tree| tree.as_fd()).collect();
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&files));
    }
    let flags = SendFlags::NOSIGNAL;
    retry_on_intr(|| rustix::net::sendmsg(socket, &[IoSlice::new(&errno)], &mut control, flags))?;
    Ok(())
}

fn errno_of(error: &io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}
