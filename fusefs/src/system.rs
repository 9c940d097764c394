//! One running superblock: started, published, changed, and stopped.
//!
//! It attaches nothing; [`FileSystem::tree_of`] hands out detached mounts.

use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, thread};

use coffer_memory::sys::replace_file;
use fuser::{BackgroundSession, Config, InitFlags, Session, SessionACL};

use crate::audit::Opens;
use crate::mount::{self, Valve};
use crate::name::SubtreeId;
use crate::namespace::{Inside, PidNamespace};
use crate::nodeid::{NodeIds, ROOT};
use crate::notice::{Kernel, Pending};
use crate::opener::Opener;
use crate::server::{Gate, Handshake, Server, Watches};
use crate::tree::{Change, File, NoSuchSubtree, PublishError, Tree};

/// The most serving threads. Each has a request buffer of 16 MiB address space.
const THREADS_MAX: usize = 16;

/// How a file system is started.
pub struct Options {
    /// The key of the node ids. With the same key the same versions get the same ids.
    pub key: [u8; 16],
    /// How many threads serve; 16 at most are started.
    pub threads: NonZeroUsize,
    /// The one who is told about every open.
    pub opens: Arc<dyn Opens>,
    /// Set for a superblock that is one task's alone.
    pub alone: Option<Alone>,
}

/// Whose a superblock is that has one subtree. Only processes that are this user and this group in every way get into it:
/// not even root of the host does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alone {
    /// The subtree. No other can be published.
    pub id: SubtreeId,
    /// The user, as the host numbers users.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

/// What a file system leaves to the process that goes on with it.
pub struct SavedFileSystem {
    /// The connection's device.
    pub device: OwnedFd,
    /// The mount of the hidden root.
    pub root: OwnedFd,
    /// [`FileSystem::namespace`].
    pub namespace: Option<OwnedFd>,
    /// [`FileSystem::offered`].
    pub offered: u64,
    /// What [`Opens::waiting`] said last.
    pub waiters: Vec<u64>,
}

/// A subtree that tasks see already.
pub struct Published {
    /// Its identity.
    pub id: SubtreeId,
    /// What it shows.
    pub files: Vec<File>,
    /// What it showed before: descriptors that are open on it go on reading that.
    pub former: Option<Vec<File>>,
    /// Who may open it.
    pub namespace: PidNamespace,
}

/// Why no file system was started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The FUSE device cannot be opened.
    #[error("cannot open /dev/fuse")]
    Device(#[source] io::Error),
    /// The superblock cannot be made or mounted.
    #[error("cannot make a FUSE mount")]
    Mount(#[source] io::Error),
    /// The kernel and the server did not agree.
    #[error("the FUSE handshake failed")]
    Handshake(#[source] io::Error),
    /// A thread could not be started.
    #[error("cannot start a serving thread")]
    Thread(#[source] io::Error),
    /// What tasks see already cannot be shown again.
    #[error("cannot show again what tasks see")]
    Published(#[from] PublishError),
}

/// Why a file system goes on although it was stopped.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The connection cannot be ended, as is the case in a user namespace; it ends when the last
    /// mount of it goes. Nothing is shown on it meanwhile.
    #[error("cannot end the FUSE connection")]
    Abort(#[source] io::Error),
    /// A serving thread had ended with an error.
    #[error("a serving thread failed")]
    Thread(#[source] io::Error),
}

/// One running superblock, attached nowhere. Dropping it leaves the mounts that were handed out
/// served until the last of them is gone; [`FileSystem::stop`] ends them.
pub struct FileSystem {
    gate: Arc<Gate>,
    pending: Arc<Pending>,
    watches: Arc<Watches>,
    alone: Option<SubtreeId>,
    kernel: Arc<Kernel>,
    root: OwnedFd,
    /// The mount namespace that holds the root, and the thread that clones subtrees in it. A
    /// superblock with a single subtree needs neither.
    shared: Option<(OwnedFd, Opener)>,
    valve: Arc<io::Result<Valve>>,
    session: BackgroundSession,
    offered: u64,
}

impl FileSystem {
    /// Makes the superblock and starts to serve it.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let device = mount::open_device().map_err(StartError::Device)?;
        let beside = device.try_clone().map_err(StartError::Device)?;
        let owner = options.alone.map(|Alone { uid, gid, .. }| (uid, gid));
        let context = mount::superblock(&device, owner).map_err(StartError::Mount)?;
        let parts = Parts::of(Tree::new(NodeIds::new(options.key)), &options);
        // The greeting is in the device already, so this does not wait.
        let session = greet(parts.server(), device, options.threads)?;
        if !can_resend(parts.handshake.offered.load(Ordering::Relaxed)) {
            serve_on_clone(&session, &beside).map_err(StartError::Device)?;
        }
        let root = mount::detached(&context).map_err(StartError::Mount)?;
        Self::serve(session, parts, beside, root, None)
    }

    /// Goes on with the file system of a process that is gone, whose descriptors somebody kept. What tasks asked
    /// meanwhile is answered; descriptors that are open go on reading what is shown.
    pub fn resume(
        options: Options,
        left: SavedFileSystem,
        published: Vec<Published>,
    ) -> Result<Self, StartError> {
        let mut tree = Tree::new(NodeIds::new(options.key));
        for Published { id, files, former, namespace } in published {
            if let Some(former) = former {
                tree.publish(id, former)?;
                tree.hold_open(id);
                // The kernel is told to forget everything, later on.
                tree.replace(id, files)?;
            } else {
                tree.publish(id, files)?;
            }
            // It was published just now.
            tree.admit(id, namespace).ok();
            tree.hold_open(id);
        }
        let parts = Parts::of(tree, &options);
        // The kernel greets once. The library wants to be greeted, so somebody else does it.
        let (stand_in, kernel) = mount::greeted(left.offered).map_err(StartError::Device)?;
        let session = greet(parts.server(), stand_in, options.threads)?;
        let switched = if can_resend(left.offered) {
            // Before serving starts, or a request could be answered twice.
            replace_file(session.as_fd(), left.device.as_fd())
                .and_then(|()| mount::notify(&left.device, mount::NOTIFY_RESEND, &[]))
        } else {
            serve_on_clone(&session, &left.device)
        };
        switched.map_err(StartError::Device)?;
        drop(kernel);
        let resumed = Self::serve(session, parts, left.device, left.root, left.namespace)?;
        // Whoever waited may have missed something.
        left.waiters.into_iter().for_each(|waiter| resumed.kernel.wake(waiter));
        Ok(resumed)
    }

    fn serve(
        session: Session<Server>,
        parts: Parts,
        beside: OwnedFd,
        root: OwnedFd,
        namespace: Option<OwnedFd>,
    ) -> Result<Self, StartError> {
        let Parts { gate, pending, handshake, watches, alone } = parts;
        let kernel = Arc::new(Kernel::new(session.notifier(), beside).map_err(StartError::Thread)?);
        handshake.forgets_names.store(kernel.forget_names().is_ok(), Ordering::Relaxed);
        let session = session.spawn().map_err(StartError::Thread)?;
        let valve = Arc::new(Valve::of(&root));
        start_notifier(Arc::clone(&kernel), Arc::clone(&pending), Arc::clone(&valve))
            .map_err(StartError::Thread)?;
        let shared = alone.is_none().then(|| share(&root, namespace)).transpose()?;
        let offered = handshake.offered.load(Ordering::Relaxed);
        Ok(Self { gate, pending, watches, alone, kernel, root, shared, valve, session, offered })
    }

    /// Shows a new subtree; nobody may open anything in it yet. An identity is used once: it must
    /// not be that of a subtree that was felled.
    pub fn publish(&self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        self.gate.tree_mut().publish(id, files)
    }

    /// Changes all files of a subtree in one step: whoever opens a file after this has returned gets
    /// the new version, and no open sees a mixture. A descriptor that is open goes on reading the
    /// version that it opened as long as the subtree still shows that secret; if it does not, the
    /// descriptor fails at once.
    ///
    /// A version that was shown before keeps its bytes; those given for it now are not looked at.
    pub fn replace(&self, id: SubtreeId, files: Vec<File>) -> Result<(), PublishError> {
        let change = self.gate.tree_mut().replace(id, files)?;
        self.told(&change, Some(id));
        self.gate.sweep();
        Ok(())
    }

    /// From now on those inside may open, and nobody else; before that, nobody at all.
    pub fn admit(&self, id: SubtreeId, inside: impl Into<Inside>) -> Result<(), NoSuchSubtree> {
        self.gate.tree_mut().admit(id, inside)
    }

    /// Takes one version of one secret out of a subtree, also from descriptors that are open.
    pub fn revoke(&self, id: SubtreeId, object: &str, version: u64) {
        self.tell(Some(id), |tree| tree.revoke(id, object, version));
    }

    /// Takes a subtree away. Reads on open descriptors fail with EACCES, names are not there, and
    /// what the kernel's page cache holds is dropped before this returns.
    pub fn withdraw(&self, id: SubtreeId) {
        self.tell(Some(id), |tree| tree.withdraw(id));
    }

    /// Returns the memory of versions from before the previous one that a subtree keeps open.
    pub fn old_bytes(&self, id: SubtreeId) -> usize {
        self.gate.tree().old_bytes(id)
    }

    /// A detached mount of one subtree alone, read-only, without set-uid bits, devices and programs,
    /// to be moved into the task's mount namespace. Each call gives another mount, but a file system
    /// that is [`Alone`] may give only one.
    pub fn tree_of(&self, id: SubtreeId) -> io::Result<OwnedFd> {
        if !self.gate.tree().has(id) {
            return Err(io::ErrorKind::NotFound.into());
        }
        match &self.shared {
            Some((_, opener)) => opener.open(&id.segment()),
            None => mount::second(&self.root),
        }
    }

    /// Whether the connection was ended, by [`FileSystem::stop`] or by somebody else: nobody reads anything any more.
    pub fn has_ended(&self) -> bool {
        self.pending.is_closed()
    }

    /// The connection's device. A process that keeps a copy of it open keeps readers waiting, rather
    /// than failing, while no daemon serves.
    pub fn device(&self) -> BorrowedFd<'_> {
        self.kernel.device().as_fd()
    }

    /// The mount of the hidden root, for a process that is to go on after this one.
    pub fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Returns the mount namespace that holds the root of a shared file system. The next process
    /// needs it to hand out mounts.
    pub fn namespace(&self) -> Option<BorrowedFd<'_>> {
        self.shared.as_ref().map(|(namespace, _)| namespace.as_fd())
    }

    /// Returns whether requests that were in hand when a server died go to its successor.
    /// Otherwise they fail with `ECONNABORTED`.
    pub fn resends(&self) -> bool {
        can_resend(self.offered)
    }

    /// What the kernel said that it can do, for [`SavedFileSystem`].
    pub fn offered(&self) -> u64 {
        self.offered
    }

    /// The way to end the connection, for whoever keeps the device: a byte written to it frees every reader. Not there
    /// in a user namespace.
    pub fn valve(&self) -> Option<BorrowedFd<'_>> {
        self.valve.as_ref().as_ref().ok().map(AsFd::as_fd)
    }

    /// Fells every subtree and ends the connection: every mount of it fails from now on.
    pub fn stop(self) -> Result<(), StopError> {
        self.tell(None, Tree::clear);
        match self.valve.as_ref() {
            Ok(valve) => valve.shut().map_err(StopError::Abort)?,
            Err(fault) => return Err(StopError::Abort(fault.kind().into())),
        }
        self.session.join().map_err(StopError::Thread)
    }

    fn tell(&self, of: Option<SubtreeId>, change: impl FnOnce(&mut Tree) -> Change) {
        let change = change(&mut self.gate.tree_mut());
        // The lock is free again: the kernel may ask the server before it has taken the notice.
        self.told(&change, of);
    }

    /// Tells the kernel what changed, and wakes those who wait for it.
    fn told(&self, change: &Change, of: Option<SubtreeId>) {
        self.kernel.tell(change);
        if self.alone.is_some() {
            self.kernel.forget_attributes(ROOT);
        }
        self.watches.waiters(of).into_iter().for_each(|waiter| self.kernel.wake(waiter));
    }
}

/// What a server is made of.
struct Parts {
    gate: Arc<Gate>,
    pending: Arc<Pending>,
    handshake: Arc<Handshake>,
    watches: Arc<Watches>,
    alone: Option<SubtreeId>,
}

impl Parts {
    fn of(tree: Tree, options: &Options) -> Self {
        let pending = Arc::<Pending>::default();
        Self {
            gate: Arc::new(Gate::new(tree, Arc::clone(&options.opens), Arc::clone(&pending))),
            pending,
            handshake: Arc::default(),
            watches: Arc::default(),
            alone: options.alone.map(|alone| alone.id),
        }
    }

    fn server(&self) -> Server {
        let (gate, handshake) = (Arc::clone(&self.gate), Arc::clone(&self.handshake));
        Server::new(gate, handshake, Arc::clone(&self.watches), self.alone)
    }
}

/// Performs the FUSE handshake.
fn greet(
    server: Server,
    device: OwnedFd,
    threads: NonZeroUsize,
) -> Result<Session<Server>, StartError> {
    Session::from_fd(server, device, SessionACL::All, config(threads))
        .map_err(StartError::Handshake)
}

fn can_resend(offered: u64) -> bool {
    InitFlags::from_bits_retain(offered).contains(InitFlags::FUSE_HAS_RESEND)
}

/// Moves a session to a clone of the device. If this process dies, the requests in its hands then
/// fail. On the original, which the supervisor keeps open, they would wait forever.
fn serve_on_clone(session: &Session<Server>, device: &OwnedFd) -> io::Result<()> {
    replace_file(session.as_fd(), mount::clone_device(device)?.as_fd())
}

/// Prepares a shared file system for handing out mounts of its subtrees.
fn share(root: &OwnedFd, inherited: Option<OwnedFd>) -> Result<(OwnedFd, Opener), StartError> {
    let namespace = inherited.map_or_else(|| mount::anchor(root), Ok).map_err(StartError::Mount)?;
    let opener = Opener::start(root, &namespace).map_err(StartError::Thread)?;
    Ok((namespace, opener))
}

fn config(threads: NonZeroUsize) -> Config {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(threads.get().min(THREADS_MAX));
    config
}

/// Starts the thread that drops pages after releases. It ends with the serving threads.
fn start_notifier(
    kernel: Arc<Kernel>,
    pending: Arc<Pending>,
    valve: Arc<io::Result<Valve>>,
) -> io::Result<()> {
    let run = move || {
        while let Some(ino) = pending.next() {
            kernel.forget_pages(&[ino]);
        }
        // Nobody serves any more. Our copy of the device would keep readers waiting for ever if the
        // serving threads ended by a fault; if they were stopped, the connection is gone already.
        if let Ok(valve) = valve.as_ref() {
            drop(valve.shut());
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
    use crate::audit::{OpenRecord, Recorded};

    const HANGS: &str = "FUSEFS_TEST_HANGS";

    struct Nobody;

    impl Opens for Nobody {
        fn opened(&self, _: OpenRecord) -> Recorded {
            Recorded::Kept
        }
    }

    /// Which system calls the threads of this process are in, by their numbers.
    fn calls() -> Vec<String> {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let calls = threads.filter_map(|one| fs::read_to_string(one.path().join("syscall")).ok());
        calls.filter_map(|call| Some(call.split(' ').next()?.trim().to_owned())).collect()
    }

    /// One thread is in `open_tree`, and nobody but this one, who asks, reads: the server has taken the question.
    fn is_asked() -> bool {
        let calls = calls();
        let count = |number| calls.iter().filter(|call| *call == number).count();
        (count("428"), count("0")) == (1, 1)
    }

    /// Is killed while its own server has begun to answer it.
    fn hang() {
        let threads = NonZeroUsize::MIN;
        let options = Options { key: [1; 16], threads, opens: Arc::new(Nobody), alone: None };
        let files = FileSystem::start(options).unwrap();
        // The server waits for it.
        let tree = files.gate.tree_mut();
        thread::scope(|scope| {
            scope.spawn(|| files.shared.as_ref().unwrap().1.open("any"));
            while !is_asked() {}
            rustix::process::kill_process(rustix::process::getpid(), Signal::KILL).unwrap();
        });
        drop(tree);
    }

    #[test]
    fn a_process_can_be_killed_while_it_asks_itself() {
        if std::env::var_os(HANGS).is_some() {
            return hang();
        }
        if !rustix::process::geteuid().is_root() || mount::open_device().is_err() {
            return;
        }
        let test = "system::tests::a_process_can_be_killed_while_it_asks_itself";
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([test, "--exact"])
            .env(HANGS, "1")
            .spawn()
            .unwrap();
        let start = Instant::now();
        while child.try_wait().unwrap().is_none() {
            if start.elapsed() > Duration::from_secs(20) {
                child.kill().ok();
                panic!("{} does not die", child.id());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}
