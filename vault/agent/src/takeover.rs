//! Takes over what the previous daemon left with the supervisor: first the file systems that tasks
//! read, then the tasks themselves.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use coffer_fusefs::ram::RamFiles;
use coffer_fusefs::{File, FileSystem, PidNamespace, PublishedSubtree, StartError};
use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::{SavedDescriptors, SupervisorClient};

use super::delivery::{
    DedicatedFileSystem, DeliveredDirectory, DeliveryContext, FileBackend, WAITERS, options,
    waiters_key,
};
use super::handed_over_task::{HandedOverTask, SavedBackend, SavedTask, VisibleFiles};
use super::task_files::DeliveredFiles;

/// An error from taking over the tasks' file systems.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("cannot take over the previous daemon's tasks")]
    Io(#[from] io::Error),
}

/// Everything that could be recovered from the previous daemon.
pub struct InheritedTasks {
    /// The file system that tasks share, if there was one.
    pub shared: Option<Arc<FileSystem>>,
    pub tasks: Vec<HandedOverTask>,
}

/// The readers that are waiting for changes, indexed by their key in the supervisor.
type WaitersByKey = BTreeMap<String, Vec<u64>>;

/// Resumes serving the files that the previous daemon served to tasks. Readers block until this is
/// done. A task whose files cannot be restored is stopped.
pub fn inherit(
    saved_entries: Vec<SavedDescriptors>,
    context: &DeliveryContext,
) -> Result<InheritedTasks, TakeoverError> {
    // The key tells apart the shared file system, the lists of blocked readers, and the tasks.
    let mut saved_waiters = WaitersByKey::new();
    let mut shared_entry = None;
    let mut task_entries = Vec::new();
    for entry in saved_entries {
        if entry.key == FILES {
            shared_entry = Some(entry);
        } else if entry.key.starts_with(WAITERS) {
            // The note lists the blocked readers as little-endian 64-bit numbers.
            let (chunks, _) = entry.note.as_chunks();
            let waiters = chunks.iter().copied().map(u64::from_le_bytes).collect();
            saved_waiters.insert(entry.key, waiters);
        } else {
            task_entries.push(entry);
        }
    }
    let saved_tasks = read_tasks(task_entries, &context.supervisor);

    // Blocked readers are served as soon as a file system resumes, so register the tasks first to
    // get those opens audited.
    for (task, visible) in &saved_tasks {
        register_opens(task, visible, context);
    }
    let shared = match shared_entry {
        Some(entry) => Some(resume_shared(entry, &saved_tasks, &saved_waiters, context)?),
        None => None,
    };

    let restorer = Restorer { shared: shared.as_ref(), saved_waiters, context };
    let mut tasks = Vec::new();
    for (task, visible) in saved_tasks {
        let id = task.id;
        match restorer.restore_task(task, visible) {
            Ok(task) => tasks.push(task),
            Err(error) => {
                tracing::error!(task = %id, %error, "cannot restore a task's files");
                super::handed_over_task::forget(&context.supervisor, id);
            }
        }
    }

    Ok(InheritedTasks { shared, tasks })
}

/// Reads the saved tasks and rebuilds their files. Stops the tasks for which either step fails.
fn read_tasks(
    entries: Vec<SavedDescriptors>,
    supervisor: &SupervisorClient,
) -> Vec<(SavedTask, VisibleFiles)> {
    let mut tasks = Vec::new();
    for entry in entries {
        let key = entry.key.clone();
        match SavedTask::read(entry) {
            // An entry that is not a task reads as `None`, and is skipped.
            Ok(task) => tasks.extend(task),
            Err(error) => {
                tracing::error!(key, %error, "cannot recover a task; stopping it");
                supervisor.remove_descriptors(&key);
            }
        }
    }

    let mut rebuilt = Vec::new();
    for task in tasks {
        match task.visible_files() {
            Ok(visible) => rebuilt.push((task, visible)),
            Err(error) => {
                tracing::error!(%error, "cannot restore a task's files");
                task.end(supervisor);
            }
        }
    }
    rebuilt
}

/// Attributes the opens in a task's directories to that task.
fn register_opens(task: &SavedTask, visible: &VisibleFiles, context: &DeliveryContext) {
    let record = &task.record;
    let service = record.facts.as_ref().map(|facts| facts.service);
    let opens = &record.versions.opens;
    opens.set_init(record.init_pid, &record.spec);
    opens.set_files(&visible.current, &record.spec, service);

    let backends = record.configs.into_iter().chain([record.secrets]);
    for tree in backends.filter_map(SavedBackend::subtree) {
        context.opens.register(tree, task.id, service);
        context.task_opens.register(tree, task.id, opens);
    }
}

/// Resumes the shared file system with the files of all its tasks.
fn resume_shared(
    saved: SavedDescriptors,
    tasks: &[(SavedTask, VisibleFiles)],
    saved_waiters: &WaitersByKey,
    context: &DeliveryContext,
) -> Result<Arc<FileSystem>, TakeoverError> {
    // `save_to_supervisor` wrote the file system's key, followed by the kernel's capabilities.
    let (key, rest) = saved.note.split_first_chunk::<16>().ok_or_else(invalid_data)?;
    let capabilities = u64::from_le_bytes(*rest.first_chunk().ok_or_else(invalid_data)?);

    let mut published = Vec::new();
    for (task, VisibleFiles { current, previous, namespace }) in tasks {
        if let SavedBackend::Shared(id) = task.record.secrets {
            let files = current.secrets.clone();
            let previous_files = previous.as_ref().map(|previous| previous.secrets.clone());
            let namespace = namespace.clone();
            published.push(PublishedSubtree { id, files, previous_files, namespace });
        }

        if let Some(SavedBackend::Shared(id)) = task.record.configs
            && let Some(configs) = &current.configs
        {
            let files = configs.clone();
            let previous_files = previous.as_ref().and_then(|previous| previous.configs.clone());
            let namespace = namespace.clone();
            published.push(PublishedSubtree { id, files, previous_files, namespace });
        }
    }

    let saved_system = saved_file_system(saved.files, capabilities, saved_waiters.get(WAITERS))?;
    // Unlike a dedicated file system, the shared one has no exclusive owner.
    let system = FileSystem::resume(options(*key, None, context), saved_system, published)?;
    Ok(Arc::new(system))
}

fn saved_file_system(
    fds: Vec<OwnedFd>,
    capabilities: u64,
    waiters: Option<&Vec<u64>>,
) -> io::Result<coffer_fusefs::SavedFileSystem> {
    let mut fds = fds.into_iter();
    let (Some(device), Some(root)) = (fds.next(), fds.next()) else {
        return Err(invalid_data());
    };
    Ok(coffer_fusefs::SavedFileSystem {
        device,
        root,
        namespace: fds.next(),
        capabilities,
        waiters: waiters.cloned().unwrap_or_default(),
    })
}

fn invalid_data() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// The state that is needed to restore any task's files, whichever backend serves them.
struct Restorer<'a> {
    shared: Option<&'a Arc<FileSystem>>,
    saved_waiters: WaitersByKey,
    context: &'a DeliveryContext,
}

impl Restorer<'_> {
    fn restore_task(
        &self,
        SavedTask { id, record, task_fds, descriptors: [secret_fds, config_fds] }: SavedTask,
        VisibleFiles { current, previous, namespace }: VisibleFiles,
    ) -> Result<HandedOverTask, TakeoverError> {
        let (old_secrets, old_configs) =
            previous.map_or_default(|previous| (Some(previous.secrets), previous.configs));

        let secrets =
            self.restore_dir(record.secrets, current.secrets, old_secrets, secret_fds, &namespace)?;
        let mut configs = None;
        if let Some((saved, files)) = record.configs.zip(current.configs) {
            configs = Some(self.restore_dir(saved, files, old_configs, config_fds, &namespace)?);
        }

        Ok(HandedOverTask { id, record, task_fds, files: DeliveredFiles { secrets, configs } })
    }

    /// Resumes serving one directory of a task.
    fn restore_dir(
        &self,
        saved: SavedBackend,
        files: Vec<File>,
        previous_files: Option<Vec<File>>,
        fds: Vec<OwnedFd>,
        namespace: &PidNamespace,
    ) -> Result<DeliveredDirectory, TakeoverError> {
        let Self { shared, ref saved_waiters, context } = *self;
        let backend = match saved {
            SavedBackend::Shared(id) => {
                // Without the shared file system, the task could never read its files again.
                let shared = shared.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
                FileBackend::Shared(Arc::clone(shared), id)
            }
            SavedBackend::Dedicated { owner, key, offered: capabilities } => {
                let waiters = saved_waiters.get(&waiters_key(Some(owner)));
                let saved_system = saved_file_system(fds, capabilities, waiters)?;
                let namespace = namespace.clone();
                let subtree = PublishedSubtree { id: owner.id, files, previous_files, namespace };
                let options = options(key, Some(owner), context);
                let system = FileSystem::resume(options, saved_system, vec![subtree])?;
                FileBackend::Dedicated(DedicatedFileSystem::resumed(system, owner, key, context))
            }
            SavedBackend::Memory => {
                let root = fds.into_iter().next().ok_or_else(invalid_data)?;
                let ram_files = RamFiles::resume(root)?;
                // The previous daemon may have died after saving the new versions but before
                // publishing them.
                ram_files.replace(&files)?;
                FileBackend::Memory(ram_files)
            }
        };
        Ok(DeliveredDirectory::inherited(backend, context))
    }
}
