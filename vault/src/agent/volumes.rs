//! Secrets for containers that are nobody's tasks, as `docker run` and Compose start them: volumes of a plugin. A volume has
//! the secrets of the service of its name, as a task on this node reads them. It is memory that the kernel keeps: daemon and
//! task may end and come back, and whoever reads feels nothing of it.
//!
//! Units of systemd read the same, by a socket: `credentials`.

pub(crate) mod credentials;
mod place;
mod plugin;
mod readers;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use fusefs::File;
use fusefs::ram::RamFiles;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use vault_core::id::TaskId;
use vault_core::name::ServiceName;

use crate::runner::Engine;
pub(crate) use plugin::serve;
use readers::Keeper;
pub(crate) use readers::watch;

/// What engines call the driver.
const DRIVER: &str = "coffer";
/// Where they are mounted, and where it is kept which there are.
const FOLDER: &str = "volumes";
/// How long a volume keeps its files once no task of its service is here any more: the next one may be on its way.
const OUTLIVES_TASKS: Duration = Duration::from_secs(15);
/// How long whoever starts a container waits for a task that is about to start, too. An engine itself waits for half a minute.
const PATIENCE: Duration = Duration::from_secs(20);
/// The same where the cluster has given this node no task of the service: one that was just created may be on its way.
const ABSENT_PATIENCE: Duration = Duration::from_secs(2);

/// Why a container gets no volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("{0:?} is no name of a service, and a volume is called like one")]
    Name(String),
    #[error(
        "volume {0} has no secrets on this node: create it with `coffer volume create {0}`, or let its constraints admit this node"
    )]
    NoTask(String),
    #[error("there is no volume {0} of secrets")]
    NotFound(String),
    #[error("a volume takes no options: what it has, its service says")]
    Options,
    #[error("{0} is no call that is answered here")]
    Call(String),
    #[error("the secrets cannot be mounted")]
    Mount(#[from] io::Error),
}

/// All of this node.
pub struct Volumes {
    /// Where they are mounted, below the daemon's own directory.
    folder: PathBuf,
    /// Says which an engine has asked for: it does not say so again after a restart of the host.
    known: PathBuf,
    inner: Mutex<Inner>,
    /// Two that are mounted for an engine at one time would be in each other's way.
    showing: Mutex<()>,
    /// A service has a task here.
    told: Notify,
    /// Whose containers have them, if any may.
    engine: Option<Engine>,
    /// A container came or went, or a volume has something else.
    changed: Notify,
}

#[derive(Default)]
struct Inner {
    /// What tasks of this node read, by their services; the newest task comes last.
    read: BTreeMap<String, Vec<(TaskId, Vec<File>)>>,
    /// Those that a container has had.
    volumes: BTreeMap<String, Volume>,
    /// Services that have no task here any more, and since when.
    alone: BTreeMap<String, Instant>,
    /// Services of which this node has tasks, also ended ones: the next may be due. Not known before the cluster says it.
    assigned: Option<BTreeSet<String>>,
    /// Tasks from before their service became strict: what they read until they end is not shown any more.
    refused: BTreeSet<TaskId>,
    /// Tasks whose logs are to say who reads their volume.
    keepers: BTreeMap<TaskId, Keeper>,
}

/// Whether what somebody waits for is there, by the name of its service.
type IsThere = fn(&Inner, &str) -> bool;

struct Volume {
    files: RamFiles,
    is_empty: bool,
}

impl Inner {
    /// Whether a task of this service reads something.
    fn is_read(&self, name: &str) -> bool {
        self.read.contains_key(name)
    }

    fn has(&self, name: &str) -> bool {
        self.is_read(name) || self.volumes.get(name).is_some_and(|one| !one.is_empty)
    }

    /// Whether the cluster has said that no task of this service is to be here.
    fn is_absent(&self, name: &str) -> bool {
        self.assigned.as_ref().is_some_and(|services| !services.contains(name))
    }

    /// Shows what the newest task of a service reads.
    fn show(&mut self, name: &str) {
        let newest = self.read.get(name).and_then(|tasks| tasks.last());
        let Some(((_, files), volume)) = newest.zip(self.volumes.get_mut(name)) else { return };
        match volume.files.replace(files) {
            Ok(()) => volume.is_empty = false,
            Err(error) => {
                tracing::error!(name, %error, "a volume keeps its current secrets");
            }
        }
    }

    /// Takes its secrets away, also from who has a file of them open.
    fn take(&mut self, name: &str) {
        self.read.remove(name);
        self.alone.remove(name);
        let Some(volume) = self.volumes.get_mut(name).filter(|volume| !volume.is_empty) else {
            return;
        };
        volume.files.empty();
        volume.is_empty = true;
        match volume.files.replace(&[]) {
            Ok(()) => tracing::info!(name, "a volume of secrets is empty: no task reads them here"),
            Err(error) => {
                tracing::warn!(name, %error, "a volume has empty files where it had secrets");
            }
        }
    }
}

impl Volumes {
    /// With those that a daemon before this one left.
    pub fn open(run_dir: &Path, state_dir: &Path, engine: Engine) -> io::Result<Self> {
        let (folder, known) = (run_dir.join(FOLDER), state_dir.join(FOLDER));
        let mut inner = Inner::default();
        for (name, root) in place::left(&folder)? {
            let resumed = RamFiles::resume(root);
            match resumed.and_then(|files| Ok(Volume { is_empty: files.is_empty()?, files })) {
                Ok(volume) => drop(inner.volumes.insert(name, volume)),
                Err(error) => tracing::warn!(name, %error, "a volume's secrets cannot be updated"),
            }
        }
        let (inner, showing) = (Mutex::new(inner), Mutex::default());
        let (told, changed) = (Notify::new(), Notify::new());
        Ok(Self { folder, known, inner, showing, told, engine: Some(engine), changed })
    }

    /// Without volumes. What tasks read is known all the same: units of systemd read it, too.
    pub fn without_engine(run_dir: &Path, state_dir: &Path) -> Self {
        let (folder, known) = (run_dir.join(FOLDER), state_dir.join(FOLDER));
        let (inner, showing) = (Mutex::default(), Mutex::default());
        let (told, changed) = (Notify::new(), Notify::new());
        Self { folder, known, inner, showing, told, engine: None, changed }
    }

    /// A task reads these files from now on.
    pub(crate) fn tell(&self, service: &str, task: TaskId, files: Vec<File>) {
        let mut inner = self.inner.lock();
        if inner.refused.contains(&task) {
            return;
        }
        let tasks = inner.read.entry(service.to_owned()).or_default();
        match tasks.iter_mut().find(|(known, _)| *known == task) {
            Some((_, known)) => *known = files,
            None => tasks.push((task, files)),
        }
        inner.show(service);
        drop(inner);
        self.told.notify_waiters();
    }

    /// A task is there for its volume alone, and has these versions from now on.
    pub(crate) fn keeps(&self, service: &str, task: TaskId, versions: Vec<String>) {
        let keeper = Keeper { volume: service.to_owned(), versions };
        self.inner.lock().keepers.insert(task, keeper);
        self.changed.notify_one();
    }

    /// A task is over. What the last one read stays for a while: the next one may be on its way.
    pub(crate) fn ended(&self, service: &str, task: TaskId) {
        let mut inner = self.inner.lock();
        inner.keepers.remove(&task);
        inner.refused.remove(&task);
        let Some(tasks) = inner.read.get_mut(service) else { return };
        tasks.retain(|(known, _)| *known != task);
        if tasks.is_empty() {
            inner.read.remove(service);
        } else {
            inner.show(service);
        }
    }

    /// Nobody but its tasks is to read what this service has.
    pub(crate) fn refuse(&self, service: &str) {
        let mut inner = self.inner.lock();
        let earlier = inner.read.remove(service).into_iter().flatten();
        inner.refused.extend(earlier.map(|(task, _)| task));
        inner.take(service);
    }

    /// The cluster has given this node tasks of these services, and of no others.
    pub(crate) fn assign(&self, services: BTreeSet<String>) {
        self.inner.lock().assigned = Some(services);
    }

    /// Takes their secrets away from volumes whose services have had no task here for a while. Says when to look again.
    pub(crate) fn keep(&self, services: &BTreeSet<&str>) -> Option<Instant> {
        let mut inner = self.inner.lock();
        let names: BTreeSet<String> = inner.volumes.keys().cloned().collect();
        let is_alone = |name: &String| !services.contains(name.as_str());
        let mut alone = std::mem::take(&mut inner.alone);
        alone.retain(|name, _| is_alone(name) && inner.has(name));
        for name in names.into_iter().filter(|name| is_alone(name) && inner.has(name)) {
            alone.entry(name).or_insert_with(Instant::now);
        }
        for name in alone.extract_if(.., |_, since| since.elapsed() >= OUTLIVES_TASKS) {
            inner.take(&name.0);
        }
        let due = alone.values().map(|since| *since + OUTLIVES_TASKS).min();
        inner.alone = alone;
        due
    }

    /// This node is in no cluster any more, or has no volumes.
    pub(crate) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.assigned = Some(BTreeSet::new());
        inner.keepers.clear();
        let names: Vec<String> = inner.volumes.keys().chain(inner.read.keys()).cloned().collect();
        for name in names {
            inner.take(&name);
        }
    }

    /// The directory that a container is to have, in the mount namespace of its engine.
    async fn mount(&self, name: &str, engine: i32) -> Result<PathBuf, VolumeError> {
        self.path(name)?;
        if !self.comes(name, Inner::has, PATIENCE).await {
            return Err(VolumeError::NoTask(name.to_owned()));
        }
        let tree = self.tree_of(name)?;
        let _alone = self.showing.lock();
        Ok(place::show(&self.folder, name, &tree, engine)?)
    }

    /// Waits for what a service has here, and only for a moment if no task of it is to be here. Says whether it is there.
    async fn comes(&self, name: &str, is_there: IsThere, patience: Duration) -> bool {
        let begun = Instant::now();
        let mut filled = pin!(self.filled(name, is_there));
        if timeout_at(begun + ABSENT_PATIENCE, &mut filled).await.is_ok() {
            return true;
        }
        let is_absent = self.inner.lock().is_absent(name);
        !is_absent && timeout_at(begun + patience, filled).await.is_ok()
    }

    async fn filled(&self, name: &str, is_there: IsThere) {
        loop {
            let told = self.told.notified();
            if is_there(&self.inner.lock(), name) {
                return;
            }
            told.await;
        }
    }

    fn tree_of(&self, name: &str) -> Result<OwnedFd, VolumeError> {
        let mut inner = self.inner.lock();
        if let Some(volume) = inner.volumes.get(name) {
            return Ok(volume.files.tree()?);
        }
        // Its last task may have gone just now.
        let newest = inner.read.get(name).and_then(|tasks| tasks.last());
        let (_, files) = newest.ok_or_else(|| VolumeError::NoTask(name.to_owned()))?;
        let files = RamFiles::publish(files)?;
        place::keep(&self.folder, name, files.root())?;
        let tree = files.tree()?;
        inner.volumes.insert(name.to_owned(), Volume { files, is_empty: false });
        Ok(tree)
    }

    /// An engine wants a volume of this name.
    fn create(&self, name: &str) -> Result<(), VolumeError> {
        let known = ServiceName::parse(name).map_err(|_| VolumeError::Name(name.to_owned()))?;
        fs::create_dir_all(&self.known)?;
        fs::File::create(self.known.join(known.as_str()))?.sync_all()?;
        Ok(fs::File::open(&self.known)?.sync_all()?)
    }

    /// Where an engine finds a volume once that is mounted.
    fn path(&self, name: &str) -> Result<PathBuf, VolumeError> {
        // Engines ask every driver for volumes that are nobody's yet.
        let known = ServiceName::parse(name).ok();
        let known = known.filter(|name| self.known.join(name.as_str()).exists());
        let known = known.ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
        Ok(place::shown_at(&self.folder, known.as_str()))
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.known).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Nobody wants it any more.
    fn remove(&self, name: &str) -> Result<(), VolumeError> {
        self.path(name)?;
        fs::remove_file(self.known.join(name))?;
        // Held to the end: with the last volume goes the room that another one is about to use.
        let mut inner = self.inner.lock();
        if let Some(volume) = inner.volumes.remove(name) {
            volume.files.empty();
            place::forget(&self.folder, name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_task_from_before_its_service_became_strict_fills_no_volume_again() {
        let folder = testing::folder();
        let volumes = Volumes::without_engine(folder.path(), folder.path());
        let [old, new] = [1, 2].map(|n| TaskId::from_entropy([n; 17]));
        volumes.tell("web", old, Vec::new());
        volumes.refuse("web");
        volumes.tell("web", old, Vec::new());
        assert!(!volumes.inner.lock().has("web"), "a rotation reached the old task");
        volumes.tell("web", new, Vec::new());
        assert!(volumes.inner.lock().has("web"), "the service is not strict any more");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_waited_for_only_where_one_may_come() {
        let folder = testing::folder();
        let engine = Engine::at(folder.path().join("docker.sock"));
        let volumes = Volumes::open(&folder.path().join("run"), folder.path(), engine).unwrap();
        volumes.create("web").unwrap();
        let rows: [(Option<&[&str]>, Duration); 4] = [
            (None, PATIENCE),
            (Some(&["api", "web"]), PATIENCE),
            (Some(&["api"]), ABSENT_PATIENCE),
            (Some(&[]), ABSENT_PATIENCE),
        ];
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect();
        for (assigned, expected) in rows {
            assigned.map(names).into_iter().for_each(|services| volumes.assign(services));
            let begun = Instant::now();
            let refused = volumes.mount("web", 0).await;
            assert!(matches!(refused, Err(VolumeError::NoTask(_))), "{assigned:?}");
            assert_eq!(begun.elapsed().as_secs(), expected.as_secs(), "{assigned:?}");
        }
    }
}
