//! The containers of this node's tasks, as a whole: none goes on that no task has. Mostly each ends with its task; one
//! whose helper was killed is found here. The same goes for the bridges between them.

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

/// Beside the socket: where a container's files are on their way to it.
pub(super) const WAY: &str = "way-";
/// While the engine does not answer.
const AGAIN: Duration = Duration::from_secs(5);

pub(super) struct Containers {
    pub engine: Engine,
    pub node_id: String,
    pool: NetworkPool,
    /// With the names of their networks.
    ours: Mutex<BTreeMap<TaskId, Vec<String>>>,
    /// Held while bridges are made or removed: one that a task has found there stays.
    bridges: tokio::sync::Mutex<()>,
    /// A task is over, or all of this is.
    ended: Arc<Notify>,
}

/// A container that is a task's, until this goes.
pub(super) struct Ours {
    all: Arc<Containers>,
    task: TaskId,
}

impl Containers {
    /// Begins to look after them. `held` are those that another daemon left.
    pub(super) fn start(
        engine: Engine,
        node_id: String,
        pool: NetworkPool,
        held: impl Iterator<Item = TaskId>,
    ) -> Arc<Self> {
        let ours = Mutex::new(held.map(|task| (task, Vec::new())).collect());
        let (bridges, ended) = Default::default();
        let all = Arc::new(Self { engine, node_id, pool, ours, bridges, ended });
        tokio::spawn(sweep(Arc::downgrade(&all)));
        all
    }

    /// From here on a container may be there for this task.
    pub(super) fn have(self: &Arc<Self>, task: TaskId, networks: &[Attachment]) -> Ours {
        self.ours.lock().insert(task, networks.iter().map(|one| one.network.clone()).collect());
        Ours { all: Arc::clone(self), task }
    }

    /// Makes those that are not there yet, for a task that `have` was told of.
    pub(super) async fn make_bridges(&self, networks: &[Attachment]) -> Result<(), BridgeError> {
        for Attachment { network, .. } in networks {
            let _alone = self.bridges.lock().await;
            self.engine.make_bridge(network, &self.node_id, self.pool).await?;
        }
        Ok(())
    }

    async fn sweep(&self) -> Result<(), LocalError> {
        let is_held =
            |task: &str| TaskId::parse(task).is_ok_and(|task| self.ours.lock().contains_key(&task));
        self.engine.sweep(&self.node_id, is_held).await?;
        let is_wanted = |name: &str| self.ours.lock().values().flatten().any(|one| one == name);
        let _alone = self.bridges.lock().await;
        self.engine.sweep_bridges(&self.node_id, is_wanted).await
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        self.ended.notify_one();
    }
}

impl Drop for Ours {
    fn drop(&mut self) {
        self.all.ours.lock().remove(&self.task);
        self.all.ended.notify_one();
    }
}

/// Removes what helpers of a daemon before this one left on their containers' way: mounts that nobody needs any more.
pub(super) fn clear_ways(run_dir: &Path) {
    let entries = fs::read_dir(run_dir).into_iter().flatten().flatten();
    let is_way =
        |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(WAY.as_bytes());
    for way in entries.filter(is_way).map(|entry| entry.path()) {
        // It may be an empty directory alone.
        rustix::mount::unmount(&way, UnmountFlags::DETACH).ok();
        if let Err(error) = fs::remove_dir(&way) {
            tracing::warn!(way = %way.display(), %error, "the start of a container left files behind");
        }
    }
}

/// Removes what nobody has, at the start and after each end of a task.
async fn sweep(all: Weak<Containers>) {
    let mut said = String::new();
    while let Some(containers) = all.upgrade() {
        let swept = containers.sweep().await;
        let ended = Arc::clone(&containers.ended);
        drop(containers);
        match swept {
            Ok(()) => ended.notified().await,
            Err(error) => {
                let error = coffer_os::error_chain::chain(&error);
                if said != error {
                    tracing::warn!(error, "containers cannot be listed");
                    said = error;
                }
                sleep(AGAIN).await;
            }
        }
    }
}
