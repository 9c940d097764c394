//! Removes this node's containers that no longer belong to a task. A container normally stops with
//! its task, but is orphaned if its helper is killed. Unused bridge networks are removed in the
//! same way.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::Attachment;
use coffer_http::unix::LocalError;
use coffer_runner::{BridgeError, Engine, NetworkPool};
use parking_lot::Mutex;
use rustix::mount::UnmountFlags;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The name prefix of the directories, next to the socket, where a container's files are staged
/// while it starts.
pub(super) const STAGING_PREFIX: &str = "way-";
/// The retry interval while the engine is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Containers {
    pub engine: Engine,
    pub node_id: String,
    pool: NetworkPool,
    /// The tasks that may have a container, with the names of their networks.
    claimed: Mutex<BTreeMap<TaskId, Vec<String>>>,
    /// Held while bridges are created or removed, so that the cleanup job cannot remove a bridge
    /// that a task is about to use.
    bridges: tokio::sync::Mutex<()>,
    /// Notified when a task finishes or this value is dropped.
    ended: Arc<Notify>,
}

/// A guard that keeps a task's container from being removed as an orphan, until the guard is
/// dropped.
pub(super) struct ContainerClaim {
    containers: Arc<Containers>,
    task: TaskId,
}

impl Containers {
    /// Starts the background job that removes orphaned containers. `inherited` lists the tasks
    /// inherited from a previous daemon, whose containers must be kept.
    pub(super) fn start(
        engine: Engine,
        node_id: String,
        pool: NetworkPool,
        inherited: impl Iterator<Item = TaskId>,
    ) -> Arc<Self> {
        let claimed = Mutex::new(inherited.map(|task| (task, Vec::new())).collect());
        let (bridges, ended) = Default::default();
        let containers = Arc::new(Self { engine, node_id, pool, claimed, bridges, ended });
        tokio::spawn(sweep(Arc::downgrade(&containers)));
        containers
    }

    /// Registers a task, so that its container and networks are not removed as orphans.
    pub(super) fn claim(self: &Arc<Self>, task: TaskId, networks: &[Attachment]) -> ContainerClaim {
        self.claimed
            .lock()
            .insert(task, networks.iter().map(|attachment| attachment.network.clone()).collect());
        ContainerClaim { containers: Arc::clone(self), task }
    }

    /// Creates any missing bridge networks for a task that was registered with `claim`.
    pub(super) async fn create_bridges(&self, networks: &[Attachment]) -> Result<(), BridgeError> {
        for Attachment { network, .. } in networks {
            let _guard = self.bridges.lock().await;
            self.engine.create_bridge(network, &self.node_id, self.pool).await?;
        }
        Ok(())
    }

    async fn sweep(&self) -> Result<(), LocalError> {
        let is_claimed = |task: &str| {
            TaskId::parse(task).is_ok_and(|task| self.claimed.lock().contains_key(&task))
        };
        self.engine.sweep(&self.node_id, is_claimed).await?;
        let is_in_use =
            |name: &str| self.claimed.lock().values().flatten().any(|network| network == name);
        let _guard = self.bridges.lock().await;
        self.engine.sweep_bridges(&self.node_id, is_in_use).await
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        self.ended.notify_one();
    }
}

impl Drop for ContainerClaim {
    fn drop(&mut self) {
        self.containers.claimed.lock().remove(&self.task);
        self.containers.ended.notify_one();
    }
}

/// Removes the staging mounts that a previous daemon's helpers left behind.
pub(super) fn clear_staging_dirs(run_dir: &Path) {
    let entries = fs::read_dir(run_dir).into_iter().flatten().flatten();
    let is_staging = |entry: &fs::DirEntry| {
        entry.file_name().as_encoded_bytes().starts_with(STAGING_PREFIX.as_bytes())
    };
    for dir in entries.filter(is_staging).map(|entry| entry.path()) {
        // Ignore errors, because the directory may have nothing mounted on it.
        rustix::mount::unmount(&dir, UnmountFlags::DETACH).ok();
        if let Err(error) = fs::remove_dir(&dir) {
            tracing::warn!(way = %dir.display(), %error, "cannot remove a container's staging directory");
        }
    }
}

/// Removes unclaimed containers and bridges, at startup and whenever a task finishes.
async fn sweep(weak: Weak<Containers>) {
    let mut last_error = String::new();
    while let Some(containers) = weak.upgrade() {
        let result = containers.sweep().await;
        let ended = Arc::clone(&containers.ended);
        drop(containers);
        match result {
            Ok(()) => ended.notified().await,
            Err(error) => {
                let error = coffer_os::error_chain::chain(&error);
                if last_error != error {
                    tracing::warn!(error, "cannot clean up orphaned containers and networks");
                    last_error = error;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
