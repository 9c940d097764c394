//! Notifications that invalidate the kernel's cached names, attributes and pages.
//!
//! Never send one from a request handler. The kernel may hold a lock while it waits for the
//! handler, and need the same lock to process the notification.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

use coffer_memory::sys::spawn_with_own_fds;
use fuser::{INodeNo, Notifier, PollHandle};
use parking_lot::{Condvar, Mutex};
use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, SendFlags};

use crate::mount;
use crate::nodeid::Ino;
use crate::tree::Change;

/// The notification code that invalidates all cached names. Unlike invalidating a single name, it
/// needs no directory lock, which a task could hold indefinitely.
const NOTIFY_INC_EPOCH: i32 = 8;

/// The notification code that invalidates a node's attributes and pages.
const NOTIFY_INVAL_INODE: i32 = 2;
/// The maximum number of nodes in one message to the thread that drops pages.
const NODES_PER_MESSAGE: usize = 512;

/// Sends notifications to the kernel.
pub(crate) struct KernelNotifier {
    notifier: Notifier,
    device: OwnedFd,
    /// The socket to the thread that runs [`drop_pages`].
    pages: Mutex<OwnedFd>,
}

impl KernelNotifier {
    /// `device` must be the connection's original device, not a clone.
    pub(crate) fn new(notifier: Notifier, device: OwnedFd) -> io::Result<Self> {
        let (ours, theirs) = mount::socket_pair()?;
        spawn_with_own_fds("fusefs-pages", [device.try_clone()?, theirs], drop_pages)?;
        Ok(Self { notifier, device, pages: Mutex::new(ours) })
    }

    /// Returns the device, so that another process can also keep it open.
    pub(crate) fn device(&self) -> &OwnedFd {
        &self.device
    }

    /// Invalidates all cached names in the superblock. Fails if the kernel is too old.
    pub(crate) fn invalidate_names(&self) -> io::Result<()> {
        mount::notify(&self.device, NOTIFY_INC_EPOCH, &[])
    }

    /// Drops the cached pages and attributes of `nodes`, and waits for completion. Errors are
    /// ignored, because nothing is cached for an unknown node or an aborted connection.
    pub(crate) fn invalidate_pages(&self, nodes: &[Ino]) {
        for nodes in nodes.chunks(NODES_PER_MESSAGE) {
            let message: Vec<u8> = nodes.iter().flat_map(|ino| ino.0.to_ne_bytes()).collect();
            let socket = self.pages.lock();
            retry_on_intr(|| rustix::net::send(&*socket, &message, SendFlags::NOSIGNAL))
                .and_then(|_| retry_on_intr(|| rustix::io::read(&*socket, &mut [0])))
                .ok();
        }
    }

    /// Drops a node's cached attributes. Errors are ignored, as in `invalidate_pages`.
    pub(crate) fn invalidate_attributes(&self, ino: Ino) {
        drop(self.notifier.inval_inode(INodeNo(ino.0), -1, 0));
    }

    /// Wakes the process that is polling a descriptor.
    pub(crate) fn wake(&self, waiter: u64) {
        drop(self.notifier.poll(PollHandle(waiter)));
    }

    /// Notifies the kernel of a change to the tree.
    pub(crate) fn notify_change(&self, change: &Change) {
        // This fails on older kernels, where the server gives names a short TTL instead.
        drop(self.invalidate_names());
        self.invalidate_pages(&change.pages);
        for ino in &change.attributes {
            self.invalidate_attributes(*ino);
        }
    }
}

/// Drops the pages of the nodes named in each message, and then acknowledges the message.
///
/// The notification blocks uninterruptibly on any page that is still being read. If the process is
/// killed at that point, the cloned device that holds the read must close so that the read fails.
/// This function therefore runs on a thread whose descriptor table does not contain the clone.
fn drop_pages([device, socket]: [OwnedFd; 2]) {
    let mut buffer = [0; NODES_PER_MESSAGE * size_of::<u64>()];
    while let Ok((length @ 1.., _)) =
        retry_on_intr(|| rustix::net::recv(&socket, &mut buffer, RecvFlags::empty()))
    {
        for node in buffer.get(..length).unwrap_or_default().as_chunks::<{ size_of::<u64>() }>().0 {
            // An offset and length of 0 select the whole file.
            drop(mount::notify(&device, NOTIFY_INVAL_INODE, &[node.as_slice(), &[0; 16]].concat()));
        }
        retry_on_intr(|| rustix::net::send(&socket, &[0], SendFlags::NOSIGNAL)).ok();
    }
}

/// A queue of nodes whose pages must be dropped, filled by request handlers and drained by the
/// notification thread. It has no duplicates, so the size of the tree bounds its length.
#[derive(Default)]
pub(crate) struct InvalidationQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    nodes: BTreeSet<Ino>,
    is_closed: bool,
}

impl InvalidationQueue {
    pub(crate) fn add(&self, ino: Ino) {
        self.state.lock().nodes.insert(ino);
        self.changed.notify_one();
    }

    /// Waits for the next node. Returns `None` once the queue is closed and empty.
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
    fn closed_queue_drains_and_then_returns_none() {
        let queue = InvalidationQueue::default();
        for number in [3, 2, 3] {
            queue.add(Ino(number));
        }
        queue.close();
        let drained: Vec<Option<Ino>> = (0..3).map(|_| queue.next()).collect();
        assert_eq!(drained, [Some(Ino(2)), Some(Ino(3)), None]);
    }
}
