//! Delivers files to a task through the shared FUSE file system, a dedicated one, or memory.
//! `task_files` decides which files a task gets.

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
    AccessScope, ExclusiveOwner, File, FileSystem, Options, PublishError, StartError, SubtreeId,
};
use coffer_os::entropy;
use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SupervisorClient;

use crate::opens::tasks::{NodeOpens, Observer, TaskOpens};
use crate::task_files::FileOwner;

/// The maximum number of dedicated file systems per node. Each one has its own threads.
const DEDICATED_MAX: usize = 200;
/// How often to check whether a dedicated file system was aborted.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The name under which the supervisor stores the shared file system's poll waiters.
pub(super) const WAITERS: &str = "waiters";

/// An error from delivering files to a task.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("cannot publish the task's files")]
    Publish(#[from] PublishError),
    #[error("cannot mount the task's files")]
    Mount(#[source] io::Error),
    #[error("cannot start a dedicated file system for the task")]
    Dedicated(#[from] StartError),
    #[error("--isolation strict needs FUSE, which this node does not have")]
    NoFuse,
    #[error("at most {DEDICATED_MAX} tasks per node can use --isolation strict")]
    TooMany,
}

/// An error from replacing a task's files.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplaceError {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("cannot replace the files in memory")]
    Memory(#[from] io::Error),
}

/// The state that all delivery methods share, including the log of file opens and the supervisor
/// connection.
#[derive(Clone, Default)]
pub struct DeliveryContext {
    pub opens: OpenLog,
    pub(crate) task_opens: Arc<NodeOpens>,
    pub supervisor: SupervisorClient,
    /// The number of dedicated file systems.
    dedicated_count: Arc<AtomicUsize>,
}

/// A guard that counts one dedicated file system until it is dropped.
struct CountGuard(Arc<AtomicUsize>);

impl CountGuard {
    fn increment(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(counter))
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl DeliveryContext {
    pub fn new(opens: OpenLog, supervisor: SupervisorClient) -> Self {
        Self { opens, supervisor, dedicated_count: Arc::default(), task_opens: Arc::default() }
    }
}

/// The delivery methods available on this node.
pub struct Delivery {
    /// The shared file system, or `None` if files are delivered in memory.
    shared: Option<Arc<FileSystem>>,
    has_fuse: bool,
    context: DeliveryContext,
}

/// The task that a set of files belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskIdentity {
    pub task: TaskId,
    pub service: Option<ServiceId>,
    /// The user and group that the task runs as.
    pub user: FileOwner,
}

/// A directory of one task's secrets or configs. Dropping it removes the files.
pub(super) struct DeliveredDirectory {
    pub(super) backend: FileBackend,
    context: DeliveryContext,
    /// Whether dropping this removes the files. It is `false` until the daemon has fully adopted an
    /// inherited task, because the next daemon must find the files if this one fails to start.
    is_ours: bool,
}

/// The backend that serves a task's files.
pub(super) enum FileBackend {
    Shared(Arc<FileSystem>, SubtreeId),
    Dedicated(DedicatedFileSystem),
    Memory(RamFiles),
}

/// A file system with the files of one task.
pub(super) struct DedicatedFileSystem {
    /// The file system. This is `None` only while the value is being dropped.
    system: Option<FileSystem>,
    pub owner: ExclusiveOwner,
    pub key: [u8; 16],
    _counted: CountGuard,
}

impl Delivery {
    /// Starts the best delivery method that the kernel supports, or uses memory if `is_in_memory`
    /// is set. Saves the state that the next daemon needs with the supervisor.
    pub fn start(
        has_fuse: bool,
        is_in_memory: bool,
        context: DeliveryContext,
    ) -> Result<Self, StartError> {
        let mut shared = None;
        if has_fuse && !is_in_memory {
            let key = entropy::random();
            let system = FileSystem::start(options(key, None, &context))?;
            save_to_supervisor(&context.supervisor, &system, &key).map_err(StartError::Device)?;
            if !system.supports_resend() {
                tracing::info!(
                    "this kernel cannot resend FUSE requests: a call that a task has in progress when cofferd restarts fails once, with ECONNABORTED"
                );
            }
            shared = Some(Arc::new(system));
        }
        Ok(Self { shared, has_fuse, context })
    }

    /// Creates a `Delivery` from an inherited file system that tasks already have mounted.
    pub fn from_inherited(shared: Arc<FileSystem>, context: DeliveryContext) -> Self {
        Self { shared: Some(shared), has_fuse: true, context }
    }

    /// Creates a `Delivery` that keeps files in memory, does not log opens, and has no supervisor.
    pub fn in_memory() -> Self {
        Self { shared: None, has_fuse: false, context: DeliveryContext::default() }
    }

    /// Returns the name of the delivery method, for logging.
    pub fn name(&self) -> &'static str {
        if self.shared.is_some() { "fuse" } else { "memory" }
    }

    /// Returns whether tasks get files in memory unless they ask for something else.
    pub(super) fn is_in_memory(&self) -> bool {
        self.shared.is_none()
    }

    pub(super) fn task_opens(&self) -> &Arc<NodeOpens> {
        &self.context.task_opens
    }

    pub(super) fn opens(&self) -> &OpenLog {
        &self.context.opens
    }

    /// Returns whether the shared file system was aborted, in which case no task can read from it.
    pub fn has_ended(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.is_closed())
    }

    /// Stops the shared file system, which removes its files from all tasks.
    pub fn stop(self) {
        let system = self.shared.and_then(Arc::into_inner);
        if let Some(Err(error)) = system.map(FileSystem::stop) {
            tracing::warn!(%error, "the secrets file system did not stop cleanly");
        }
    }

    /// Publishes one task's files, and returns the mount to attach inside the task.
    pub(super) fn deliver(
        &self,
        method: Wanted,
        files: Vec<File>,
        identity: TaskIdentity,
    ) -> Result<(DeliveredDirectory, OwnedFd), DeliveryError> {
        let id = SubtreeId::from_random(entropy::random());
        let backend = match (method, &self.shared) {
            (Wanted::Strict, _) => {
                FileBackend::Dedicated(self.start_dedicated(id, files, identity)?)
            }
            (Wanted::Shared, Some(shared)) => {
                shared.publish(id, files)?;
                FileBackend::Shared(Arc::clone(shared), id)
            }
            (Wanted::Memory, _) | (Wanted::Shared, None) => {
                FileBackend::Memory(RamFiles::publish(&files).map_err(DeliveryError::Mount)?)
            }
        };
        let directory =
            DeliveredDirectory { backend, context: self.context.clone(), is_ours: true };
        directory.register_reader(identity);
        let mount = directory.tree().map_err(DeliveryError::Mount)?;
        Ok((directory, mount))
    }

    fn start_dedicated(
        &self,
        id: SubtreeId,
        files: Vec<File>,
        identity: TaskIdentity,
    ) -> Result<DedicatedFileSystem, DeliveryError> {
        if !self.has_fuse {
            return Err(DeliveryError::NoFuse);
        }
        let guard = CountGuard::increment(&self.context.dedicated_count);
        if self.context.dedicated_count.load(Ordering::Relaxed) > DEDICATED_MAX {
            return Err(DeliveryError::TooMany);
        }
        let key = entropy::random();
        let FileOwner { uid, gid } = identity.user;
        let owner = ExclusiveOwner { id, uid, gid };
        let system = FileSystem::start(options(key, Some(owner), &self.context))?;
        system.publish(id, files)?;
        Ok(DedicatedFileSystem { system: Some(system), owner, key, _counted: guard })
    }
}

/// Returns the name under which the supervisor stores a file system's poll waiters.
pub(super) fn waiters_key(owner: Option<ExclusiveOwner>) -> String {
    owner.map_or_else(|| WAITERS.to_owned(), |owner| format!("{WAITERS}-{}", owner.id.number()))
}

pub(super) fn options(
    key: [u8; 16],
    owner: Option<ExclusiveOwner>,
    context: &DeliveryContext,
) -> Options {
    let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    // One thread is enough for a single task.
    let threads = if owner.is_some() { 1 } else { cpus.min(4) };
    let threads = NonZeroUsize::new(threads).unwrap_or(NonZeroUsize::MIN);
    let supervisor = context.supervisor.clone();
    let name = waiters_key(owner);
    let save_waiters = move |waiters: &[u64]| {
        let payload: Vec<u8> = waiters.iter().flat_map(|waiter| waiter.to_le_bytes()).collect();
        let result = supervisor.save_descriptors(&name, &payload, &[]);
        result
            .inspect_err(|error| tracing::warn!(%error, "the supervisor is not responding"))
            .is_ok()
    };
    let audit = context.opens.hook(Box::new(save_waiters));
    let observer = Arc::new(Observer { opens: Arc::clone(&context.task_opens), audit });
    Options { key, threads, observer, owner }
}

/// Saves the file system's descriptors with the supervisor. The abort handle must come last,
/// because the supervisor writes to the last descriptor to unblock readers.
fn save_to_supervisor(
    supervisor: &SupervisorClient,
    system: &FileSystem,
    key: &[u8; 16],
) -> io::Result<()> {
    let payload = [&key[..], &system.capabilities().to_le_bytes()].concat();
    let fds =
        [Some(system.device()), Some(system.root()), system.namespace(), system.abort_handle()];
    let fds: Vec<_> = fds.into_iter().flatten().collect();
    supervisor.save_descriptors(FILES, &payload, &fds)
}

impl DedicatedFileSystem {
    pub(super) fn resumed(
        system: FileSystem,
        owner: ExclusiveOwner,
        key: [u8; 16],
        context: &DeliveryContext,
    ) -> Self {
        Self {
            system: Some(system),
            owner,
            key,
            _counted: CountGuard::increment(&context.dedicated_count),
        }
    }

    pub(super) fn system(&self) -> &FileSystem {
        self.system.as_ref().expect("the file system is only taken during drop")
    }
}

impl DeliveredDirectory {
    /// Wraps files that a previous daemon delivered.
    pub(super) fn inherited(backend: FileBackend, context: &DeliveryContext) -> Self {
        Self { backend, context: context.clone(), is_ours: false }
    }

    /// Takes ownership of the files, so that dropping this removes them.
    pub(super) fn take_ownership(&mut self) {
        self.is_ours = true;
    }

    /// Starts following which versions the task opens.
    pub(super) fn track_opens(&self, task: TaskId, opens: &Arc<TaskOpens>) {
        if let Some((_, id)) = self.system() {
            self.context.task_opens.register(id, task, opens);
        }
    }

    fn register_reader(&self, identity: TaskIdentity) {
        if let Some((_, id)) = self.system() {
            self.context.opens.register(id, identity.task, identity.service);
        }
    }

    /// Waits until the task's dedicated file system is aborted. Never completes for other backends.
    pub(super) async fn wait_for_abort(&self) {
        let FileBackend::Dedicated(dedicated) = &self.backend else {
            return std::future::pending().await;
        };
        while !dedicated.system().is_closed() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the FUSE file system and the subtree that hold the files.
    fn system(&self) -> Option<(&FileSystem, SubtreeId)> {
        match &self.backend {
            FileBackend::Shared(system, id) => Some((system.as_ref(), *id)),
            FileBackend::Dedicated(dedicated) => Some((dedicated.system(), dedicated.owner.id)),
            FileBackend::Memory(_) => None,
        }
    }

    fn tree(&self) -> io::Result<OwnedFd> {
        match &self.backend {
            FileBackend::Memory(files) => files.tree(),
            FileBackend::Shared(..) | FileBackend::Dedicated(_) => {
                let (system, id) = self.system().ok_or(io::ErrorKind::NotFound)?;
                system.mount_subtree(id)
            }
        }
    }

    /// Returns the descriptors that the next daemon needs for this directory, excluding shared
    /// ones.
    pub(super) fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        match &self.backend {
            FileBackend::Shared(..) => Vec::new(),
            FileBackend::Dedicated(dedicated) => {
                vec![dedicated.system().device(), dedicated.system().root()]
            }
            FileBackend::Memory(files) => vec![files.root()],
        }
    }

    /// Allows only the task's processes to open the files.
    pub(super) fn admit(&self, scope: &AccessScope) -> io::Result<()> {
        let Some((system, id)) = self.system() else { return Ok(()) };
        system.admit(id, scope.clone()).map_err(io::Error::other)
    }

    pub(super) fn old_bytes(&self) -> usize {
        match &self.backend {
            FileBackend::Memory(files) => files.old_bytes(),
            FileBackend::Shared(system, id) => system.old_bytes(*id),
            FileBackend::Dedicated(dedicated) => dedicated.system().old_bytes(dedicated.owner.id),
        }
    }

    /// Makes the files unreadable, even through open descriptors.
    pub(super) fn revoke(&self) {
        match &self.backend {
            FileBackend::Memory(files) => files.truncate_all(),
            FileBackend::Shared(system, id) => system.withdraw(*id),
            FileBackend::Dedicated(dedicated) => dedicated.system().withdraw(dedicated.owner.id),
        }
    }

    /// Replaces all files atomically. A task sees either all the new files or all the old ones.
    pub(super) fn replace(&self, files: Vec<File>) -> Result<(), ReplaceError> {
        match &self.backend {
            FileBackend::Memory(ram_files) => Ok(ram_files.replace(&files)?),
            FileBackend::Shared(system, id) => Ok(system.replace(*id, files)?),
            FileBackend::Dedicated(dedicated) => {
                Ok(dedicated.system().replace(dedicated.owner.id, files)?)
            }
        }
    }
}

impl Drop for DeliveredDirectory {
    /// Removes the task's files, even if a process still holds a descriptor.
    fn drop(&mut self) {
        // The next daemon must still find the files of a task that this one never adopted.
        if !self.is_ours {
            return;
        }

        // `task_opens` tracks which versions the task has opened, and `opens` audits its opens.
        if let Some((_, id)) = self.system() {
            self.context.task_opens.forget(id);
        }

        match &mut self.backend {
            FileBackend::Memory(files) => files.truncate_all(),
            FileBackend::Shared(system, id) => {
                system.withdraw(*id);
                self.context.opens.forget(*id);
            }
            FileBackend::Dedicated(dedicated) => {
                self.context.opens.forget(dedicated.owner.id);
                self.context.supervisor.remove_descriptors(&waiters_key(Some(dedicated.owner)));
                if let Some(Err(error)) = dedicated.system.take().map(FileSystem::stop) {
                    tracing::warn!(%error, "a task's dedicated file system did not stop cleanly");
                }
            }
        }
    }
}
