//! Takes over what the previous daemon left with the supervisor: first the file systems that tasks
//! read, then the tasks themselves.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use coffer_fusefs::ram::RamFiles;
use coffer_fusefs::{File, FileSystem, PidNamespace, PublishedSubtree, StartError};
use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SavedDescriptors;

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
    let mut saved_waiters = WaitersByKey::new();
    let mut files = None;
    let mut saved_tasks = Vec::new();
    for entry in saved_entries {
        if entry.key == FILES {
            files = Some(entry);
        } else if entry.key.starts_with(WAITERS) {
            let numbers = entry.note.as_chunks::<8>().0.iter().copied();
            saved_waiters.insert(entry.key, numbers.map(u64::from_le_bytes).collect());
        } else {
            let key = entry.key.clone();
            match SavedTask::read(entry) {
                Ok(task) => saved_tasks.extend(task),
                Err(error) => {
                    tracing::error!(key, %error, "cannot recover a task; stopping it");
                    context.supervisor.remove_descriptors(&key);
                }
            }
        }
    }

    let mut visible_tasks = Vec::new();
    for task in saved_tasks {
        match task.visible_files() {
            Ok(visible) => visible_tasks.push((task, visible)),
            Err(error) => {
                tracing::error!(%error, "cannot restore a task's files");
                task.end(&context.supervisor);
            }
        }
    }

    // Blocked readers are served as soon as a file system resumes, so register the tasks first to
    // get those opens audited.
    for (SavedTask { id, record, .. }, visible) in &visible_tasks {
        let service = record.facts.as_ref().map(|facts| facts.service);
        let opens = &record.versions.opens;
        opens.set_init(record.init_pid, &record.spec);
        opens.set_files(&visible.current, &record.spec, service);
        let backends = record.configs.into_iter().chain([record.secrets]);
        for tree in backends.filter_map(SavedBackend::subtree) {
            context.opens.register(tree, *id, service);
            context.task_opens.register(tree, *id, opens);
        }
    }

    let shared =
        files.map(|files| resume(files, &visible_tasks, &saved_waiters, context)).transpose()?;
    let mut tasks = Vec::new();
    for (task, visible) in visible_tasks {
        let id = task.id;
        match restore_task(task, visible, (shared.as_ref(), &saved_waiters), context) {
            Ok(task) => tasks.push(task),
            Err(error) => {
                tracing::error!(task = %id, %error, "cannot restore a task's files");
                super::handed_over_task::forget(&context.supervisor, id);
            }
        }
    }

    Ok(InheritedTasks { shared, tasks })
}

/// Resumes the shared file system with the files of all its tasks.
fn resume(
    saved: SavedDescriptors,
    tasks: &[(SavedTask, VisibleFiles)],
    saved_waiters: &WaitersByKey,
    context: &DeliveryContext,
) -> Result<Arc<FileSystem>, TakeoverError> {
    let invalid_data = || io::Error::from(io::ErrorKind::InvalidData);
    let (key, offered) = saved.note.split_first_chunk::<16>().ok_or_else(invalid_data)?;
    let offered =
        offered.first_chunk().copied().map(u64::from_le_bytes).ok_or_else(invalid_data)?;

    let mut published = Vec::new();
    for (task, VisibleFiles { current, previous, namespace }) in tasks {
        if let SavedBackend::Shared(id) = task.record.secrets {
            published.push(PublishedSubtree {
                id,
                files: current.secrets.clone(),
                previous_files: previous.as_ref().map(|files| files.secrets.clone()),
                namespace: namespace.clone(),
            });
        }
        if let (Some(SavedBackend::Shared(id)), Some(configs)) =
            (task.record.configs, &current.configs)
        {
            published.push(PublishedSubtree {
                id,
                files: configs.clone(),
                previous_files: previous.as_ref().and_then(|files| files.configs.clone()),
                namespace: namespace.clone(),
            });
        }
    }

    let saved_system = saved_file_system(saved.files, offered, saved_waiters.get(WAITERS))?;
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
        return Err(io::ErrorKind::InvalidData.into());
    };
    Ok(coffer_fusefs::SavedFileSystem {
        device,
        root,
        namespace: fds.next(),
        capabilities,
        waiters: waiters.cloned().unwrap_or_default(),
    })
}

/// Restores a task and its files, whichever backend serves them.
fn restore_task(
    task: SavedTask,
    VisibleFiles { current, previous, namespace }: VisibleFiles,
    shared_state: (Option<&Arc<FileSystem>>, &WaitersByKey),
    context: &DeliveryContext,
) -> Result<HandedOverTask, TakeoverError> {
    let SavedTask { id, record, task_fds, descriptors: [secret_fds, config_fds] } = task;
    let restore_dir = |kind, files, descriptors| {
        let backend = restore_backend(kind, files, descriptors, &namespace, shared_state, context)?;
        Ok::<_, TakeoverError>(DeliveredDirectory::inherited(backend, context))
    };
    let (secrets_before, configs_before) =
        previous.map_or((None, None), |previous| (Some(previous.secrets), previous.configs));
    let secrets = restore_dir(record.secrets, (current.secrets, secrets_before), secret_fds)?;
    let configs = record.configs.zip(current.configs);
    let configs =
        configs.map(|(kind, current)| restore_dir(kind, (current, configs_before), config_fds));
    let configs = configs.transpose()?;
    Ok(HandedOverTask { id, record, task_fds, files: DeliveredFiles { secrets, configs } })
}

fn restore_backend(
    kind: SavedBackend,
    (files, previous): (Vec<File>, Option<Vec<File>>),
    descriptors: Vec<OwnedFd>,
    namespace: &PidNamespace,
    (shared, saved_waiters): (Option<&Arc<FileSystem>>, &WaitersByKey),
    context: &DeliveryContext,
) -> Result<FileBackend, TakeoverError> {
    match kind {
        SavedBackend::Shared(id) => {
            // If the shared file system was aborted, the task's reads only return errors.
            let shared = shared.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
            Ok(FileBackend::Shared(Arc::clone(shared), id))
        }
        SavedBackend::Dedicated { alone: owner, key, offered } => {
            let saved_system = saved_file_system(
                descriptors,
                offered,
                saved_waiters.get(&waiters_key(Some(owner))),
            )?;
            let published = PublishedSubtree {
                id: owner.id,
                files,
                previous_files: previous,
                namespace: namespace.clone(),
            };
            let system = FileSystem::resume(
                options(key, Some(owner), context),
                saved_system,
                vec![published],
            )?;
            Ok(FileBackend::Dedicated(DedicatedFileSystem::resumed(system, owner, key, context)))
        }
        SavedBackend::Memory => {
            let root = descriptors.into_iter().next();
            let root = root.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
            let ram_files = RamFiles::resume(root)?;
            // The previous daemon may have died after saving the new versions but before publishing
            // them.
            ram_files.replace(&files)?;
            Ok(FileBackend::Memory(ram_files))
        }
    }
}
