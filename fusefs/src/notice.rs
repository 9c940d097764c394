//! What the kernel is told unasked: to ask for names again, and to drop what it cached of a node.
//!
//! Nothing here is called from a request's handler: the kernel may hold a lock while it waits for
//! the handler, and want the same lock for the notice.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

use coffer_memory::sys::start_apart;
use fuser::{INodeNo, Notifier, PollHandle};
use parking_lot::{Condvar, Mutex};
use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, SendFlags};

use crate::mount;
use crate::nodeid::Ino;
use crate::tree::Change;

/// The code of the notice that makes every remembered name be asked for again. It takes no lock of
/// a directory, which a task could hold for as long as it likes, as the notice for one name does.
const NOTIFY_INC_EPOCH: i32 = 8;

/// The code of the notice that drops a node's attributes and pages.
const NOTIFY_INVAL_INODE: i32 = 2;
/// The most nodes in one message to the thread that drops pages.
const NODES_PER_MESSAGE: usize = 512;

/// Sends notices to the kernel.
pub(crate) struct Kernel {
    notifier: Notifier,
    device: OwnedFd,
    /// The socket to the thread that runs [`drop_pages`].
    pages: Mutex<OwnedFd>,
}

impl Kernel {
    /// `device` must be the connection's original device, not a clone.
    pub(crate) fn new(notifier: Notifier, device: OwnedFd) -> io::Result<Self> {
        let (ours, theirs) = mount::socket_pair()?;
        start_apart("fusefs-pages", [device.try_clone()?, theirs], drop_pages)?;
        Ok(Self { notifier, device, pages: Mutex::new(ours) })
    }

    /// The device, for whoever keeps it open beside us.
    pub(crate) fn device(&self) -> &OwnedFd {
        &self.device
    }

    /// Makes every name of the superblock be looked up again. Fails where the kernel is too old.
    pub(crate) fn forget_names(&self) -> io::Result<()> {
        mount::notify(&self.device, NOTIFY_INC_EPOCH, &[])
    }

    /// Drops the pages and the attributes of nodes, and waits until that is done. Errors are
    /// ignored: an unknown node and an aborted connection cache nothing.
    pub(crate) fn forget_pages(&self, nodes: &[Ino]) {
        for nodes in nodes.chunks(NODES_PER_MESSAGE) {
            let message: Vec<u8> = nodes.iter().flat_map(|ino| ino.0.to_ne_bytes()).collect();
            let socket = self.pages.lock();
            retry_on_intr(|| rustix::net::send(&*socket, &message, SendFlags::NOSIGNAL))
                .and_then(|_| retry_on_intr(|| rustix::io::read(&*socket, &mut [0])))
                .ok();
        }
    }

    /// Drops the attributes of a node; else as above.
    pub(crate) fn forget_attributes(&self, ino: Ino) {
        drop(self.notifier.inval_inode(INodeNo(ino.0), -1, 0));
    }

    /// Wakes whoever waits for a descriptor.
    pub(crate) fn wake(&self, waiter: u64) {
        drop(self.notifier.poll(PollHandle(waiter)));
    }

    /// Tells a change of the tree.
    pub(crate) fn tell(&self, change: &Change) {
        // Older kernels remember names for a short while only; the server sees to that.
        drop(self.forget_names());
        self.forget_pages(&change.pages);
        for ino in &change.attributes {
            self.forget_attributes(*ino);
        }
    }
}

/// Drops the pages of the nodes named in each message, and then acknowledges it.
///
/// The notice waits, unkillably, for any page that is still being read. If the process is killed
/// meanwhile, the clone of the device that holds that read must close so that the read fails. So
/// this runs on a thread whose descriptor table does not contain the clone.
fn drop_pages([device, socket]: [OwnedFd; 2]) {
    let mut buffer = [0; NODES_PER_MESSAGE * size_of::<u64>()];
    while let Ok((length @ 1.., _)) =
        retry_on_intr(|| rustix::net::recv(&socket, &mut buffer, RecvFlags::empty()))
    {
        for node in buffer.get(..length).unwrap_or_default().chunks_exact(size_of::<u64>()) {
            // Offset 0 and length 0 stand for the whole file.
            drop(mount::notify(&device, NOTIFY_INVAL_INODE, &[node, &[0; 16]].concat()));
        }
        retry_on_intr(|| rustix::net::send(&socket, &[0], SendFlags::NOSIGNAL)).ok();
    }
}

/// Nodes whose pages are to be dropped, from handlers to the notifying thread. It holds each node
/// once, so it is never longer than the tree.
#[derive(Default)]
pub(crate) struct Pending {
    state: Mutex<PendingState>,
    changed: Condvar,
}

#[derive(Default)]
struct PendingState {
    nodes: BTreeSet<Ino>,
    is_closed: bool,
}

impl Pending {
    pub(crate) fn add(&self, ino: Ino) {
        self.state.lock().nodes.insert(ino);
        self.changed.notify_one();
    }

    /// Waits for the next node; nothing once the queue is closed and empty.
    pub(crate) fn next(&self) -> Option<Ino> {
        let mut state = self.state.lock();
        loop {
            if let Some(ino) = state.nodes.pop_first() {
                return Some(ino);
            }
            if state.is_closed {
                return None;
            }
            self.changed.wait(&mut state);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_queue_gives_what_is_left_and_then_nothing() {
        let pending = Pending::default();
        for number in [3, 2, 3] {
            pending.add(Ino(number));
        }
        pending.close();
        let given: Vec<Option<Ino>> = (0..3).map(|_| pending.next()).collect();
        assert_eq!(given, [Some(Ino(2)), Some(Ino(3)), None]);
    }
}
