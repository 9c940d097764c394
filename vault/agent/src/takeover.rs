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
    waiters,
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
    kept: Vec<SavedDescriptors>,
    context: &DeliveryContext,
) -> Result<InheritedTasks, TakeoverError> {
    let mut waiting = WaitersByKey::new();
    let mut files = None;
    let mut left = Vec::new();
    for one in kept {
        if one.key == FILES {
            files = Some(one);
        } else if one.key.starts_with(WAITERS) {
            let numbers = one.note.chunks_exact(8).filter_map(|bytes| bytes.try_into().ok());
            waiting.insert(one.key, numbers.map(u64::from_le_bytes).collect());
        } else {
            let key = one.key.clone();
            left.extend(SavedTask::read(one).unwrap_or_else(|error| {
                tracing::error!(key, %error, "cannot recover a task; stopping it");
                context.supervisor.forget(&key);
                None
            }));
        }
    }
    let mut shown = Vec::new();
    for task in left {
        match task.visible_files() {
            Ok(seen) => shown.push((task, seen)),
            Err(error) => {
                tracing::error!(%error, "cannot restore a task's files");
                task.end(&context.supervisor);
            }
        }
    }
    // Blocked readers are served as soon as a file system resumes, so register the tasks first to
    // get those opens audited.
    for (task, _) in &shown {
        let service = task.record.facts.as_ref().map(|facts| facts.service);
        for tree in [Some(task.record.secrets), task.record.configs].into_iter().flatten() {
            tree.subtree().into_iter().for_each(|id| context.opens.register(id, task.id, service));
        }
    }
    let shared = files.map(|files| resume(files, &shown, &waiting, context)).transpose()?;
    let tasks = shown.into_iter().filter_map(|(task, seen)| {
        let id = task.id;
        restore_task(task, seen, (shared.as_ref(), &waiting), context)
            .inspect_err(|error| {
                tracing::error!(task = %id, %error, "cannot restore a task's files");
                super::handed_over_task::forget(&context.supervisor, id);
            })
            .ok()
    });
    let tasks = tasks.collect();
    Ok(InheritedTasks { shared, tasks })
}

/// Resumes the shared file system with the files of all its tasks.
fn resume(
    kept: SavedDescriptors,
    tasks: &[(SavedTask, VisibleFiles)],
    waiting: &WaitersByKey,
    context: &DeliveryContext,
) -> Result<Arc<FileSystem>, TakeoverError> {
    let broken = || io::Error::from(io::ErrorKind::InvalidData);
    let (key, offered) = kept.note.split_first_chunk::<16>().ok_or_else(broken)?;
    let offered = offered.first_chunk().copied().map(u64::from_le_bytes).ok_or_else(broken)?;
    let published = tasks.iter().flat_map(|(task, VisibleFiles { now, former, namespace })| {
        let secrets = (task.record.secrets, &now.secrets, former.as_ref().map(|one| &one.secrets));
        let configs = task.record.configs.zip(now.configs.as_ref()).map(|(kind, files)| {
            (kind, files, former.as_ref().and_then(|former| former.configs.as_ref()))
        });
        [Some(secrets), configs].into_iter().flatten().filter_map(|(kind, files, former)| {
            let files = files.clone();
            let former = former.cloned();
            let namespace = namespace.clone();
            match kind {
                SavedBackend::Shared(id) => Some(PublishedSubtree { id, files, former, namespace }),
                SavedBackend::Dedicated { .. } | SavedBackend::Memory => None,
            }
        })
    });
    let left = saved_file_system(kept.files, offered, waiting.get(WAITERS))?;
    let system = FileSystem::resume(options(*key, None, context), left, published.collect())?;
    Ok(Arc::new(system))
}

fn saved_file_system(
    files: Vec<OwnedFd>,
    offered: u64,
    waiters: Option<&Vec<u64>>,
) -> io::Result<coffer_fusefs::SavedFileSystem> {
    let mut files = files.into_iter();
    let (Some(device), Some(root)) = (files.next(), files.next()) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    Ok(coffer_fusefs::SavedFileSystem {
        device,
        root,
        namespace: files.next(),
        offered,
        waiters: waiters.cloned().unwrap_or_default(),
    })
}

/// Restores a task and its files, whichever backend serves them.
fn restore_task(
    left: SavedTask,
    VisibleFiles { now, former, namespace }: VisibleFiles,
    seen: (Option<&Arc<FileSystem>>, &WaitersByKey),
    context: &DeliveryContext,
) -> Result<HandedOverTask, TakeoverError> {
    let SavedTask { id, record, task_fds, descriptors: [of_secrets, of_configs] } = left;
    let show = |kind, files, descriptors| {
        let backend = backend(kind, files, descriptors, &namespace, seen, context)?;
        Ok::<_, TakeoverError>(DeliveredDirectory::inherited(backend, context))
    };
    let (secrets_before, configs_before) =
        former.map_or((None, None), |former| (Some(former.secrets), former.configs));
    let secrets = show(record.secrets, (now.secrets, secrets_before), of_secrets)?;
    let configs = record.configs.zip(now.configs);
    let configs = configs.map(|(kind, now)| show(kind, (now, configs_before), of_configs));
    let configs = configs.transpose()?;
    Ok(HandedOverTask { id, record, task_fds, files: DeliveredFiles { secrets, configs } })
}

fn backend(
    kind: SavedBackend,
    (files, former): (Vec<File>, Option<Vec<File>>),
    descriptors: Vec<OwnedFd>,
    namespace: &PidNamespace,
    (shared, waiting): (Option<&Arc<FileSystem>>, &WaitersByKey),
    context: &DeliveryContext,
) -> Result<FileBackend, TakeoverError> {
    match kind {
        SavedBackend::Shared(id) => {
            // If the shared file system was aborted, the task's reads only return errors.
            let shared = shared.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
            Ok(FileBackend::Shared(Arc::clone(shared), id))
        }
        SavedBackend::Dedicated { alone, key, offered } => {
            let left = saved_file_system(descriptors, offered, waiting.get(&waiters(Some(alone))))?;
            let published =
                PublishedSubtree { id: alone.id, files, former, namespace: namespace.clone() };
            let system =
                FileSystem::resume(options(key, Some(alone), context), left, vec![published])?;
            Ok(FileBackend::Dedicated(DedicatedFileSystem::resumed(system, alone, key, context)))
        }
        SavedBackend::Memory => {
            let root = descriptors.into_iter().next();
            let root = root.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
            let resumed = RamFiles::resume(root)?;
            // The previous daemon may have died after saving the new versions but before publishing
            // them.
            resumed.replace(&files)?;
            Ok(FileBackend::Memory(resumed))
        }
    }
}
