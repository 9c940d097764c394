//! The lifecycle of a FUSE superblock: starting it, publishing and changing subtrees, and stopping
//! it.
//!
//! This module does not attach any mounts. [`FileSystem::mount_subtree`] returns detached mounts for the
//! caller to attach.

use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, thread};

use coffer_memory::sys::replace_file;
use fuser::{BackgroundSession, Config, InitFlags, Session, SessionACL};

use crate::audit::OpenObserver;
use crate::mount::{self, AbortHandle};
use crate::name::SubtreeId;
use crate::namespace::{AccessScope, PidNamespace};
use crate::nodeid::{NodeIds, ROOT};
use crate::notifications::{InvalidationQueue, KernelNotifier};
use crate::opener::Opener;
use crate::server::{Gate, Handshake, Server, Watches};
use crate::tree::{Change, File, NoSuchSubtree, PublishError, Tree};

/// The maximum number of server threads. Each reserves 16 MiB of address space for its request
/// buffer.
const THREADS_MAX: usize = 16;

/// Options for starting a file system.
pub struct Options {
    /// The key for generating node IDs. With the same key, the same versions get the same IDs.
    pub key: [u8; 16],
    /// The number of server threads, capped at 16.
    pub threads: NonZeroUsize,
    /// The observer that is notified of every open.
    pub observer: Arc<dyn OpenObserver>,
    /// The owner, if the superblock is dedicated to one task.
    pub owner: Option<ExclusiveOwner>,
}

/// The owner of a superblock that has a single subtree. A process has access only if all of its
/// user and group IDs match, so even the host's root user is excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExclusiveOwner {
    /// The only subtree that can be published.
    pub id: SubtreeId,
    /// The user ID on the host.
    pub uid: u32,
    /// The group ID on the host.
    pub gid: u32,
}

/// The state that another process needs to take over a file system.
pub struct SavedFileSystem {
    /// The connection's device.
    pub device: OwnedFd,
    /// The mount of the hidden root.
    pub root: OwnedFd,
    /// The descriptor returned by [`FileSystem::namespace`].
    pub namespace: Option<OwnedFd>,
    /// The flags returned by [`FileSystem::capabilities`].
    pub capabilities: u64,
    /// The poll handles last passed to `OpenObserver::save_waiters`.
    pub waiters: Vec<u64>,
}

/// A subtree that is already visible to a task.
pub struct PublishedSubtree {
    /// The subtree's ID.
    pub id: SubtreeId,
    /// The current files.
    pub files: Vec<File>,
    /// The previous files, which stay readable through descriptors that are already open.
    pub previous_files: Option<Vec<File>>,
    /// The namespace whose processes may open the files.
    pub namespace: PidNamespace,
}

/// An error from starting a file system.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The FUSE device cannot be opened.
    #[error("cannot open /dev/fuse")]
    Device(#[source] io::Error),
    /// The superblock cannot be created or mounted.
    #[error("cannot create a FUSE mount")]
    Mount(#[source] io::Error),
    /// The handshake with the kernel failed.
    #[error("the FUSE handshake failed")]
    Handshake(#[source] io::Error),
    /// A thread could not be started.
    #[error("cannot start a FUSE server thread")]
    Thread(#[source] io::Error),
    /// A subtree that a task is already using cannot be republished.
    #[error("cannot restore the files of running tasks")]
    PublishedSubtree(#[from] PublishError),
}

/// An error from stopping a file system.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The connection cannot be aborted, for example in a user namespace. It closes when its last
    /// mount is gone, and serves no files until then.
    #[error("cannot abort the FUSE connection")]
    Abort(#[source] io::Error),
    /// A server thread exited with an error.
    #[error("a FUSE server thread failed")]
    Thread(#[source] io::Error),
}

/// A running, detached FUSE superblock. If it is dropped, existing mounts are served until the last
/// one is gone. Use [`FileSystem::stop`] to disconnect them.
pub struct FileSystem {
    gate: Arc<Gate>,
    invalidations: Arc<InvalidationQueue>,
    watches: Arc<Watches>,
    single_subtree: Option<SubtreeId>,
    kernel: Arc<KernelNotifier>,
    root: OwnedFd,
    /// The mount namespace that holds the root, and the thread that clones subtrees in it. A
    /// superblock with a single subtree needs neither.
    shared: Option<(OwnedFd, Opener)>,
    abort_handle: Arc<io::Result<AbortHandle>>,
    session: BackgroundSession,
    capabilities: u64,
}

impl FileSystem {
    /// Creates the superblock and starts serving it.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let device = mount::open_device().map_err(StartError::Device)?;
        let device_copy = device.try_clone().map_err(StartError::Device)?;
        let context =
            mount::create_superblock(&device, options.owner).map_err(StartError::Mount)?;
        let parts = ServerParts::new(Tree::new(NodeIds::new(options.key)), &options);
        // `FUSE_INIT` is already queued on the device, so this does not block.
        let session = perform_handshake(parts.server(), device, options.threads)?;
        if !can_resend(parts.handshake.capabilities.load(Ordering::Relaxed)) {
            serve_on_clone(&session, &device_copy).map_err(StartError::Device)?;
        }
        let root = mount::mount_detached(&context).map_err(StartError::Mount)?;
        Self::serve(session, parts, device_copy, root, None)
    }

    /// Takes over the file system of a process that has exited, using its saved descriptors.
    /// Requests that tasks made in the meantime are answered, and open descriptors can still read
    /// the published files.
    pub fn resume(
        options: Options,
        saved: SavedFileSystem,
        published: Vec<PublishedSubtree>,
    ) -> Result<Self, StartError> {
        let parts = ServerParts::new(restore_tree(options.key, published)?, &options);

        // The kernel sends `FUSE_INIT` only once per connection, but `fuser` requires a handshake,
        // so perform it on a fake device.
        let (fake_device, fake_kernel) =
            mount::fake_device(saved.capabilities).map_err(StartError::Device)?;
        let session = perform_handshake(parts.server(), fake_device, options.threads)?;

        let switch_result = if can_resend(saved.capabilities) {
            // Switch to the real device and ask the kernel to resend pending requests. This must
            // happen before serving starts, or a request could be answered twice.
            replace_file(session.as_fd(), saved.device.as_fd())
                .and_then(|()| mount::notify(&saved.device, mount::NOTIFY_RESEND, &[]))
        } else {
            serve_on_clone(&session, &saved.device)
        };
        switch_result.map_err(StartError::Device)?;
        drop(fake_kernel);

        let resumed = Self::serve(session, parts, saved.device, saved.root, saved.namespace)?;

        // Wake all waiters, since they may have missed a change.
        saved.waiters.into_iter().for_each(|waiter| resumed.kernel.wake(waiter));
        Ok(resumed)
    }

    /// Starts the threads for a session that has completed its handshake.
    fn serve(
        session: Session<Server>,
        parts: ServerParts,
        device_copy: OwnedFd,
        root: OwnedFd,
        namespace: Option<OwnedFd>,
    ) -> Result<Self, StartError> {
        let ServerParts { gate, invalidations, handshake, watches, single_subtree } = parts;
        let kernel = KernelNotifier::new(session.notifier(), device_copy)
            .map(Arc::new)
            .map_err(StartError::Thread)?;

        // Find out whether this kernel can invalidate all cached names at once, by trying it.
        let can_forget_names = kernel.invalidate_names().is_ok();
        handshake.forgets_names.store(can_forget_names, Ordering::Relaxed);

        let session = session.spawn().map_err(StartError::Thread)?;
        let abort_handle = Arc::new(AbortHandle::open(&root));
        start_notifier(Arc::clone(&kernel), Arc::clone(&invalidations), Arc::clone(&abort_handle))
            .map_err(StartError::Thread)?;

        // Only a file system that holds several subtrees needs to mount them separately.
        let shared = match single_subtree {
            Some(_) => None,
            None => Some(prepare_shared_root(&root, namespace)?),
        };
        let capabilities = handshake.capabilities.load(Ordering::Relaxed);
        Ok(Self {
            gate,
            invalidations,
            watches,
            single_subtree,
            kernel,
            root,
            shared,
            abort_handle,
            session,
            capabilities,
        })
    }

    /// Publishes a new subtree. Its files cannot be opened until [`FileSystem::admit`] is called.
    /// The ID of a withdrawn subtree must not be reused.
    pub fn publish(&self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        self.gate.tree_mut().publish(id, files)
    }

    /// Replaces all files in a subtree atomically. Every open after this call gets the new version,
    /// and no open sees a mix. An open descriptor keeps reading its original version as long as the
    /// subtree still contains that secret, and otherwise fails immediately.
    ///
    /// A version that was already published keeps its contents, and any new contents for it are
    /// ignored.
    pub fn replace(&self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        let change = self.gate.tree_mut().replace(id, files)?;
        self.notify_change(&change, Some(id));
        self.gate.sweep();
        Ok(())
    }

    /// Allows only the processes in `scope` to open the subtree's files. Until this is called, all
    /// opens are denied.
    pub fn admit(&self, id: SubtreeId, scope: impl Into<AccessScope>) -> Result<(), NoSuchSubtree> {
        self.gate.tree_mut().admit(id, scope)
    }

    /// Revokes one version of a secret in a subtree, including for open descriptors.
    pub fn revoke(&self, id: SubtreeId, object: &str, version: u64) {
        self.apply_change(Some(id), |tree| tree.revoke(id, object, version));
    }

    /// Removes a subtree. Reads on open descriptors fail with `EACCES`, lookups fail, and the
    /// kernel's cached pages are dropped before this returns.
    pub fn withdraw(&self, id: SubtreeId) {
        self.apply_change(Some(id), |tree| tree.withdraw(id));
    }

    /// Returns the memory used by a subtree's open versions that are older than the previous one.
    pub fn old_bytes(&self, id: SubtreeId) -> usize {
        self.gate.tree().old_bytes(id)
    }

    /// Returns a detached mount of one subtree, to be moved into the task's mount namespace. The
    /// mount is read-only, `nosuid`, `nodev` and `noexec`. Each call creates a new mount, but a
    /// file system with an `ExclusiveOwner` may support only one.
    pub fn mount_subtree(&self, id: SubtreeId) -> io::Result<OwnedFd> {
        if !self.gate.tree().has(id) {
            return Err(io::ErrorKind::NotFound.into());
        }
        match &self.shared {
            Some((_, opener)) => opener.open(&id.segment()),
            None => mount::clone_mount(&self.root),
        }
    }

    /// Returns whether the connection has been closed, either by [`FileSystem::stop`] or
    /// externally. No file can be read after that.
    pub fn is_closed(&self) -> bool {
        self.invalidations.is_closed()
    }

    /// Returns the connection's device. As long as some process keeps it open, readers block
    /// instead of failing while no daemon is running.
    pub fn device(&self) -> BorrowedFd<'_> {
        self.kernel.device().as_fd()
    }

    /// Returns the mount of the hidden root, which the next process needs to take over.
    pub fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Returns the mount namespace that holds the root of a shared file system. The next process
    /// needs it to create mounts of subtrees.
    pub fn namespace(&self) -> Option<BorrowedFd<'_>> {
        self.shared.as_ref().map(|(namespace, _)| namespace.as_fd())
    }

    /// Returns whether requests that are in flight when a server dies are resent to its successor.
    /// Otherwise they fail with `ECONNABORTED`.
    pub fn supports_resend(&self) -> bool {
        can_resend(self.capabilities)
    }

    /// Returns the capability flags that the kernel offered, for [`SavedFileSystem`].
    pub fn capabilities(&self) -> u64 {
        self.capabilities
    }

    /// Returns the connection's abort file, for the process that keeps the device open. Writing a
    /// byte to it unblocks every reader. Returns `None` in a user namespace.
    pub fn abort_handle(&self) -> Option<BorrowedFd<'_>> {
        self.abort_handle.as_ref().as_ref().ok().map(AsFd::as_fd)
    }

    /// Withdraws every subtree and aborts the connection, so that all of its mounts fail.
    pub fn stop(self) -> Result<(), StopError> {
        self.apply_change(None, Tree::clear);
        match self.abort_handle.as_ref() {
            Ok(abort_handle) => abort_handle.abort().map_err(StopError::Abort)?,
            Err(error) => return Err(StopError::Abort(error.kind().into())),
        }
        self.session.join().map_err(StopError::Thread)
    }

    fn apply_change(&self, subtree: Option<SubtreeId>, change: impl FnOnce(&mut Tree) -> Change) {
        let change = change(&mut self.gate.tree_mut());
        // The tree's lock must be released by now, because the kernel may need a reply to another
        // request before it can process the notification.
        self.notify_change(&change, subtree);
    }

    /// Notifies the kernel of a change and wakes any pollers.
    fn notify_change(&self, change: &Change, subtree: Option<SubtreeId>) {
        self.kernel.notify_change(change);
        if self.single_subtree.is_some() {
            self.kernel.invalidate_attributes(ROOT);
        }
        self.watches.waiters(subtree).into_iter().for_each(|waiter| self.kernel.wake(waiter));
    }
}

/// The shared components of a server.
struct ServerParts {
    gate: Arc<Gate>,
    invalidations: Arc<InvalidationQueue>,
    handshake: Arc<Handshake>,
    watches: Arc<Watches>,
    single_subtree: Option<SubtreeId>,
}

impl ServerParts {
    fn new(tree: Tree, options: &Options) -> Self {
        let invalidations = Arc::<InvalidationQueue>::default();
        let gate = Gate::new(tree, Arc::clone(&options.observer), Arc::clone(&invalidations));
        Self {
            gate: Arc::new(gate),
            invalidations,
            handshake: Arc::default(),
            watches: Arc::default(),
            single_subtree: options.owner.map(|owner| owner.id),
        }
    }

    fn server(&self) -> Server {
        let gate = Arc::clone(&self.gate);
        let handshake = Arc::clone(&self.handshake);
        Server::new(gate, handshake, Arc::clone(&self.watches), self.single_subtree)
    }
}

/// Rebuilds the tree of the previous process. Any of its files may still be open.
fn restore_tree(key: [u8; 16], published: Vec<PublishedSubtree>) -> Result<Tree, PublishError> {
    let mut tree = Tree::new(NodeIds::new(key));
    for PublishedSubtree { id, files, previous_files, namespace } in published {
        if let Some(previous_files) = previous_files {
            tree.publish(id, previous_files)?;
            tree.hold_open(id);
            // Discard the returned `Change`, because the kernel's cache is invalidated later.
            tree.replace(id, files)?;
        } else {
            tree.publish(id, files)?;
        }
        // This cannot fail, because the subtree was just published.
        tree.admit(id, namespace).ok();
        tree.hold_open(id);
    }
    Ok(tree)
}

fn perform_handshake(
    server: Server,
    device: OwnedFd,
    threads: NonZeroUsize,
) -> Result<Session<Server>, StartError> {
    Session::from_fd(server, device, SessionACL::All, config(threads))
        .map_err(StartError::Handshake)
}

fn can_resend(capabilities: u64) -> bool {
    InitFlags::from_bits_retain(capabilities).contains(InitFlags::FUSE_HAS_RESEND)
}

/// Moves a session to a clone of the device, so that in-flight requests fail if this process dies.
/// On the original device, which the supervisor keeps open, they would wait forever.
fn serve_on_clone(session: &Session<Server>, device: &OwnedFd) -> io::Result<()> {
    replace_file(session.as_fd(), mount::clone_device(device)?.as_fd())
}

/// Prepares a shared file system for creating mounts of its subtrees.
fn prepare_shared_root(
    root: &OwnedFd,
    inherited: Option<OwnedFd>,
) -> Result<(OwnedFd, Opener), StartError> {
    let namespace = inherited
        .map_or_else(|| mount::attach_in_new_namespace(root), Ok)
        .map_err(StartError::Mount)?;
    let opener = Opener::start(root, &namespace).map_err(StartError::Thread)?;
    Ok((namespace, opener))
}

fn config(threads: NonZeroUsize) -> Config {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(threads.get().min(THREADS_MAX));
    config
}

/// Starts the thread that drops pages after files are closed. It exits when the server threads do.
fn start_notifier(
    kernel: Arc<KernelNotifier>,
    invalidations: Arc<InvalidationQueue>,
    abort_handle: Arc<io::Result<AbortHandle>>,
) -> io::Result<()> {
    let run = move || {
        while let Some(ino) = invalidations.next() {
            kernel.invalidate_pages(&[ino]);
        }
        // The server has stopped. If its threads failed, our copy of the device would block readers
        // forever, so abort the connection. After a normal stop it is already closed.
        if let Ok(abort_handle) = abort_handle.as_ref() {
            drop(abort_handle.abort());
        }
    };
    thread::Builder::new().name("fusefs-notices".to_owned()).spawn(run)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;
    use std::time::{Duration, Instant};

    use rustix::process::Signal;

    use super::*;
    use crate::audit::{OpenRecord, RecordStatus};

    const HANGS: &str = "FUSEFS_TEST_HANGS";

    struct AcceptAll;

    impl OpenObserver for AcceptAll {
        fn opened(&self, _: OpenRecord) -> RecordStatus {
            RecordStatus::Kept
        }
    }

    /// Returns the number of the system call that each thread of this process is in.
    fn current_syscalls() -> Vec<String> {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let calls =
            threads.filter_map(|thread| fs::read_to_string(thread.path().join("syscall")).ok());
        calls.filter_map(|call| Some(call.split(' ').next()?.trim().to_owned())).collect()
    }

    /// Returns whether the server has picked up the lookup, meaning that one thread is in
    /// `open_tree` and only the calling thread is in `read`.
    fn is_lookup_in_flight() -> bool {
        let calls = current_syscalls();
        let count = |number| calls.iter().filter(|call| *call == number).count();
        (count("428"), count("0")) == (1, 1)
    }

    /// Kills this process while its server is handling the process's own request.
    fn hang() {
        let threads = NonZeroUsize::MIN;
        let options = Options { key: [1; 16], threads, observer: Arc::new(AcceptAll), owner: None };
        let file_system = FileSystem::start(options).unwrap();
        // Hold the lock so that the server blocks.
        let tree = file_system.gate.tree_mut();
        thread::scope(|scope| {
            scope.spawn(|| file_system.shared.as_ref().unwrap().1.open("any"));
            while !is_lookup_in_flight() {}
            rustix::process::kill_process(rustix::process::getpid(), Signal::KILL).unwrap();
        });
        drop(tree);
    }

    #[test]
    #[ignore = "needs root: run .ci/run"]
    fn process_can_be_killed_during_its_own_lookup() {
        if std::env::var_os(HANGS).is_some() {
            return hang();
        }
        let test = "system::tests::process_can_be_killed_during_its_own_lookup";
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([test, "--exact", "--ignored"])
            .env(HANGS, "1")
            .spawn()
            .unwrap();
        let start = Instant::now();
        while child.try_wait().unwrap().is_none() {
            if start.elapsed() > Duration::from_secs(20) {
                child.kill().ok();
                panic!("process {} did not exit", child.id());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}
