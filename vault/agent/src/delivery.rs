//! How files come into a task: by the shared FUSE file system, one of the task's own, or in memory. Which files these are,
//! `task_files` decides.

use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coffer_audit::secret_access::OpenLog;
use coffer_core::id::{ServiceId, TaskId};
use coffer_core::service::Delivery as Wanted;
use coffer_fusefs::ram::RamFiles;
use coffer_fusefs::{
    Alone, File, FileSystem, Inside, Options, PublishError, StartError, SubtreeId,
};
use coffer_os::entropy;
use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SupervisorClient;

/// File systems of single tasks on one node: each has threads of its own.
const ALONE_MAX: usize = 200;
/// How often it is looked whether a task's own file system was ended.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// What the supervisor calls those who wait for changes in the shared file system.
pub(super) const WAITERS: &str = "waiters";

/// Files that did not become a task's.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("files of the task")]
    Publish(#[from] PublishError),
    #[error("mount of the task's files")]
    Mount(#[source] io::Error),
    #[error("a file system of the task's own")]
    Alone(#[from] StartError),
    #[error("--isolation strict needs FUSE, which this node does not have")]
    NoFuse,
    #[error("at most {ALONE_MAX} tasks of a node can use --isolation strict")]
    TooMany,
}

/// Files that did not change.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplaceError {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("files in memory")]
    Memory(#[from] io::Error),
}

/// What all of it needs: who is told of opens, and whom things are left with.
#[derive(Clone, Default)]
pub struct Means {
    pub opens: OpenLog,
    pub supervisor: SupervisorClient,
    /// File systems of single tasks.
    alone: Arc<AtomicUsize>,
}

/// One of them, until this goes.
struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn one_more(of: &Arc<AtomicUsize>) -> Self {
        of.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(of))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Means {
    pub fn new(opens: OpenLog, supervisor: SupervisorClient) -> Self {
        Self { opens, supervisor, alone: Arc::default() }
    }
}

/// The ways to deliver on this node.
pub struct Delivery {
    /// None: files in memory are the only way.
    shared: Option<Arc<FileSystem>>,
    has_fuse: bool,
    means: Means,
}

/// Whose files they are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader {
    pub task: TaskId,
    pub service: Option<ServiceId>,
    /// Whom the task runs as.
    pub user: (u32, u32),
}

/// One task's secrets or configs as files, until they are taken away.
pub(super) struct DeliveredDirectory {
    pub(super) backend: FileBackend,
    means: Means,
    /// Whether they are to be taken away with this. Before a daemon goes on with a task for good, they are not: it may fail to
    /// start, and the next one has to find them.
    is_ours: bool,
}

/// What serves them.
pub(super) enum FileBackend {
    Shared(Arc<FileSystem>, SubtreeId),
    Alone(OwnFileSystem),
    Memory(RamFiles),
}

/// A file system with the files of one task.
pub(super) struct OwnFileSystem {
    /// Taken at the end.
    system: Option<FileSystem>,
    pub alone: Alone,
    pub key: [u8; 16],
    _counted: Counted,
}

impl Delivery {
    /// Starts the best way that this kernel has, or files in memory if only they are wanted. A supervisor is left what the next
    /// daemon needs.
    pub fn start(has_fuse: bool, is_in_memory: bool, means: Means) -> Result<Self, StartError> {
        let mut shared = None;
        if has_fuse && !is_in_memory {
            let key = entropy::random();
            let system = FileSystem::start(options(key, None, &means))?;
            leave(&means.supervisor, &system, &key).map_err(StartError::Device)?;
            if !system.resends() {
                tracing::info!(
                    "this kernel cannot resend FUSE requests: a call that a task has in progress when cofferd restarts fails once, with ECONNABORTED"
                );
            }
            shared = Some(Arc::new(system));
        }
        Ok(Self { shared, has_fuse, means })
    }

    /// The same with a file system that tasks see already.
    pub fn of(shared: Arc<FileSystem>, means: Means) -> Self {
        Self { shared: Some(shared), has_fuse: true, means }
    }

    /// Files in memory, and nobody who is told.
    pub fn in_memory() -> Self {
        Self { shared: None, has_fuse: false, means: Means::default() }
    }

    /// In one word, for the log.
    pub fn name(&self) -> &'static str {
        if self.shared.is_some() { "fuse" } else { "memory" }
    }

    /// Returns whether tasks get files in memory unless they ask for something else.
    pub(super) fn is_in_memory(&self) -> bool {
        self.shared.is_none()
    }

    /// Returns the log of opens.
    pub(super) fn opens(&self) -> &OpenLog {
        &self.means.opens
    }

    /// Whether somebody ended the shared file system: no task reads anything from it any more.
    pub fn has_ended(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.has_ended())
    }

    /// Takes every file away from every task.
    pub fn stop(self) {
        let system = self.shared.and_then(Arc::into_inner);
        if let Some(Err(error)) = system.map(FileSystem::stop) {
            tracing::warn!(%error, "the file system of secrets did not end cleanly");
        }
    }

    /// Makes one task's files, and the mount that carries them into it.
    pub(super) fn deliver(
        &self,
        wanted: Wanted,
        files: Vec<File>,
        reader: Reader,
    ) -> Result<(DeliveredDirectory, OwnedFd), DeliveryError> {
        let id = SubtreeId::from_random(entropy::random());
        let backend = match (wanted, &self.shared) {
            (Wanted::Strict, _) => FileBackend::Alone(self.own(id, files, reader)?),
            (Wanted::Shared, Some(shared)) => {
                shared.publish(id, files)?;
                FileBackend::Shared(Arc::clone(shared), id)
            }
            (Wanted::Memory, _) | (Wanted::Shared, None) => {
                FileBackend::Memory(RamFiles::publish(&files).map_err(DeliveryError::Mount)?)
            }
        };
        let delivered = DeliveredDirectory { backend, means: self.means.clone(), is_ours: true };
        delivered.read_by(reader);
        let mount = delivered.tree().map_err(DeliveryError::Mount)?;
        Ok((delivered, mount))
    }

    fn own(
        &self,
        id: SubtreeId,
        files: Vec<File>,
        reader: Reader,
    ) -> Result<OwnFileSystem, DeliveryError> {
        if !self.has_fuse {
            return Err(DeliveryError::NoFuse);
        }
        let counted = Counted::one_more(&self.means.alone);
        if self.means.alone.load(Ordering::Relaxed) > ALONE_MAX {
            return Err(DeliveryError::TooMany);
        }
        let (key, (uid, gid)) = (entropy::random(), reader.user);
        let alone = Alone { id, uid, gid };
        let system = FileSystem::start(options(key, Some(alone), &self.means))?;
        system.publish(id, files)?;
        Ok(OwnFileSystem { system: Some(system), alone, key, _counted: counted })
    }
}

/// What the supervisor calls those who wait for changes in a file system.
pub(super) fn waiters(alone: Option<Alone>) -> String {
    alone.map_or_else(|| WAITERS.to_owned(), |alone| format!("{WAITERS}-{}", alone.id.number()))
}

pub(super) fn options(key: [u8; 16], alone: Option<Alone>, means: &Means) -> Options {
    let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    // One task is served well by one.
    let threads = if alone.is_some() { 1 } else { cpus.min(4) };
    let threads = NonZeroUsize::new(threads).unwrap_or(NonZeroUsize::MIN);
    let (supervisor, name) = (means.supervisor.clone(), waiters(alone));
    let save_waiters = move |waiters: &[u64]| {
        let note: Vec<u8> = waiters.iter().flat_map(|waiter| waiter.to_le_bytes()).collect();
        let kept = supervisor.keep(&name, &note, &[]);
        kept.inspect_err(|error| tracing::warn!(%error, "the supervisor does not respond")).is_ok()
    };
    Options { key, threads, opens: means.opens.teller(Box::new(save_waiters)), alone }
}

/// Leaves the file system with the supervisor: its way to free readers comes last.
fn leave(supervisor: &SupervisorClient, system: &FileSystem, key: &[u8; 16]) -> io::Result<()> {
    let note = [&key[..], &system.offered().to_le_bytes()].concat();
    let files = [Some(system.device()), Some(system.root()), system.namespace(), system.valve()];
    let files: Vec<_> = files.into_iter().flatten().collect();
    supervisor.keep(FILES, &note, &files)
}

impl OwnFileSystem {
    pub(super) fn resumed(system: FileSystem, alone: Alone, key: [u8; 16], means: &Means) -> Self {
        Self { system: Some(system), alone, key, _counted: Counted::one_more(&means.alone) }
    }

    pub(super) fn system(&self) -> &FileSystem {
        self.system.as_ref().expect("it is taken when this goes, and not before")
    }
}

impl DeliveredDirectory {
    /// Files that a task has already.
    pub(super) fn again(backend: FileBackend, means: &Means) -> Self {
        Self { backend, means: means.clone(), is_ours: false }
    }

    /// From now on they end with this.
    pub(super) fn take(&mut self) {
        self.is_ours = true;
    }

    fn read_by(&self, reader: Reader) {
        if let Some((_, id)) = self.system() {
            self.means.opens.reads(id, reader.task, reader.service);
        }
    }

    /// Returns once somebody ended the task's own file system. Never done for others.
    pub(super) async fn ended(&self) {
        let FileBackend::Alone(own) = &self.backend else { return std::future::pending().await };
        while !own.system().has_ended() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// The file system that has them, and which part of it they are.
    fn system(&self) -> Option<(&FileSystem, SubtreeId)> {
        match &self.backend {
            FileBackend::Shared(system, id) => Some((system.as_ref(), *id)),
            FileBackend::Alone(own) => Some((own.system(), own.alone.id)),
            FileBackend::Memory(_) => None,
        }
    }

    fn tree(&self) -> io::Result<OwnedFd> {
        match &self.backend {
            FileBackend::Memory(files) => files.tree(),
            FileBackend::Shared(..) | FileBackend::Alone(_) => {
                let (system, id) = self.system().ok_or(io::ErrorKind::NotFound)?;
                system.tree_of(id)
            }
        }
    }

    /// Descriptors that the next daemon needs for them alone.
    pub(super) fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        match &self.backend {
            FileBackend::Shared(..) => Vec::new(),
            FileBackend::Alone(own) => vec![own.system().device(), own.system().root()],
            FileBackend::Memory(files) => vec![files.root()],
        }
    }

    /// Lets the processes of a task, and no others, open the files.
    pub(super) fn admit(&self, inside: &Inside) -> io::Result<()> {
        let Some((system, id)) = self.system() else { return Ok(()) };
        system.admit(id, inside.clone()).map_err(io::Error::other)
    }

    pub(super) fn old_bytes(&self) -> usize {
        match &self.backend {
            FileBackend::Memory(files) => files.old_bytes(),
            FileBackend::Shared(system, id) => system.old_bytes(*id),
            FileBackend::Alone(own) => own.system().old_bytes(own.alone.id),
        }
    }

    /// Makes the files unreadable, also through descriptors that are open.
    pub(super) fn revoke(&self) {
        match &self.backend {
            FileBackend::Memory(files) => files.empty(),
            FileBackend::Shared(system, id) => system.withdraw(*id),
            FileBackend::Alone(own) => own.system().withdraw(own.alone.id),
        }
    }

    /// Changes all files in one step: a task sees all of the new ones or all of the old ones.
    pub(super) fn replace(&self, files: Vec<File>) -> Result<(), ReplaceError> {
        match &self.backend {
            FileBackend::Memory(kept) => Ok(kept.replace(&files)?),
            FileBackend::Shared(system, id) => Ok(system.replace(*id, files)?),
            FileBackend::Alone(own) => Ok(own.system().replace(own.alone.id, files)?),
        }
    }
}

impl Drop for DeliveredDirectory {
    /// The task is over: nothing of its files is left, whoever still holds a descriptor.
    fn drop(&mut self) {
        if !self.is_ours {
            return;
        }
        match &mut self.backend {
            FileBackend::Memory(files) => files.empty(),
            FileBackend::Shared(system, id) => {
                system.withdraw(*id);
                self.means.opens.forget(*id);
            }
            FileBackend::Alone(own) => {
                self.means.opens.forget(own.alone.id);
                self.means.supervisor.forget(&waiters(Some(own.alone)));
                if let Some(Err(error)) = own.system.take().map(FileSystem::stop) {
                    tracing::warn!(%error, "a task's own file system did not end cleanly");
                }
            }
        }
    }
}
