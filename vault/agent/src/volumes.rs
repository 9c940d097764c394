//! Secrets for containers that are nobody's tasks, as `docker run` and Compose start them: volumes of a plugin. A volume has
//! the secrets of the service of its name, as a task on this node reads them. It is memory that the kernel keeps: daemon and
//! task may end and come back, and whoever reads feels nothing of it.
//!
//! Units of systemd read the same, by a socket: `credentials`.

mod containers;
pub mod credentials;
mod ledger;
mod observer;
mod place;
mod plugin;
mod source;
mod survey;
mod units;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use coffer_audit::secret_access::{OpenLog, What};
use coffer_core::id::TaskId;
use coffer_core::name::ServiceName;
use coffer_core::service::task::Held;
use coffer_fusefs::ram::RamFiles;
use coffer_http::unix::LocalError;
use coffer_os::clock;
use coffer_runner::{Engine, VolumeUser};
use parking_lot::Mutex;
use rustix::fs::Stat;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use ledger::Ledger;
use observer::{Observer, Pending};
pub use plugin::Serving;
pub use source::Source;
use source::Volume;
pub(super) use watch::watch;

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

/// The file in the run directory that says which versions containers and units hold.
const LEDGER: &str = "consumers.json";
/// The file in the state directory whose presence turns the driver on.
const ENABLED: &str = "serve-volumes";
/// Stands in every refusal to mount. The engine keeps that text with the container.
const UNAVAILABLE: &str = "is not available on this node";
/// How long a restarted consumer has to stay up before the next one follows.
const RESTART_SETTLE: Duration = Duration::from_secs(5);
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);
const RESTART_CHECK_EVERY: Duration = Duration::from_millis(250);

/// Why a container gets no volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("{0:?} is no name of a service, and a volume is called like one")]
    Name(String),
    #[error(
        "volume {0} {UNAVAILABLE}: create it with `coffer volume create {0} --secret NAME`, or let its constraints admit this node. Compose puts the project's name in front of a volume that has no `name:`"
    )]
    NoTask(String),
    #[error(
        "volume {0} {UNAVAILABLE} yet: the node is locked, cannot reach its cluster, or is still starting the volume (see `coffer status`). Containers with the restart policy always or unless-stopped are started once it is"
    )]
    NotYet(String),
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
    engine: Engine,
    plugin_dir: PathBuf,
    /// Set while the driver is on.
    serving: Mutex<Option<(Serving, JoinSet<()>)>>,
    /// A container came or went, a unit loaded a credential, or a volume has something else.
    changed: Notify,
    opens: OpenLog,
    pending: Mutex<Pending>,
    /// There are pending opens.
    opened: Notify,
    /// The file of the ledger, and what was last written to it.
    ledger_file: Mutex<(PathBuf, Ledger)>,
}

#[derive(Default)]
struct Inner {
    /// What tasks of this node read, by their services; the newest task comes last.
    read: BTreeMap<String, Vec<Source>>,
    /// Those that a container has had.
    volumes: BTreeMap<String, Volume>,
    /// Services that have no task here any more, and since when.
    alone: BTreeMap<String, Instant>,
    /// Services of which this node has tasks, also ended ones: the next may be due. Not known before the cluster says it.
    assigned: Option<BTreeSet<String>>,
    /// Tasks from before their service became strict: what they read until they end is not shown any more.
    refused: BTreeSet<TaskId>,
    /// Tasks that are starting, with their services.
    starting: BTreeMap<TaskId, String>,
    ledger: Ledger,
    /// How often each unit has loaded a credential.
    loads_counted: BTreeMap<String, u64>,
    /// Set when a mount is refused, until the containers have been looked at.
    has_refused_mount: bool,
    observer: Option<Observer>,
}

/// The directories that volumes need.
pub struct Directories<'a> {
    pub run: &'a Path,
    pub state: &'a Path,
    /// Where the engine looks for plugins.
    pub plugins: &'a Path,
}

/// Whether what somebody waits for is there, by the name of its service.
type IsThere = fn(&Inner, &str) -> bool;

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

    /// Returns the files of the newest task of a service.
    fn source(&self, name: &str) -> Option<&Source> {
        self.read.get(name)?.last()
    }

    /// Returns the versions that a consumer would get if it started now.
    fn shown(&self, name: &str) -> Vec<Held> {
        let mounted = self.ledger.shown.get(name).filter(|_| self.volumes.contains_key(name));
        let mounted = mounted.map(|shown| shown.now.clone());
        mounted.or_else(|| self.source(name).map(Source::held)).unwrap_or_default()
    }

    /// Shows what the newest task of a service reads.
    fn show(&mut self, name: &str, opens: &OpenLog) -> io::Result<()> {
        let newest = self.read.get(name).and_then(|tasks| tasks.last());
        let Some((source, volume)) = newest.zip(self.volumes.get_mut(name)) else { return Ok(()) };
        volume.fill(source, self.observer.as_ref(), opens)?;
        let shown = self.ledger.shown.entry(name.to_owned()).or_default();
        shown.change(source.held(), clock::now().secs());
        Ok(())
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
        self.ledger.shown.remove(name);
        match volume.files.replace(&[]) {
            Ok(()) => tracing::info!(name, "a volume of secrets is empty: no task reads them here"),
            Err(error) => {
                tracing::warn!(name, %error, "a volume has empty files where it had secrets");
            }
        }
    }
}

impl Volumes {
    /// Takes over the volumes that an earlier daemon left. Units of systemd can read at once, and
    /// Docker once the driver is served.
    pub fn open(directories: &Directories<'_>, engine: Engine, opens: OpenLog) -> io::Result<Self> {
        let (folder, ledger_path) = (directories.run.join(FOLDER), directories.run.join(LEDGER));
        let ledger = Ledger::load(&ledger_path).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read which versions the running units hold");
            Ledger::default()
        });
        let mut inner = Inner { ledger: ledger.clone(), ..Inner::default() };
        for (name, root) in place::left(&folder)? {
            match RamFiles::resume(root).and_then(Volume::of) {
                Ok(volume) => drop(inner.volumes.insert(name, volume)),
                Err(error) => tracing::warn!(name, %error, "a volume's secrets cannot be updated"),
            }
        }
        Ok(Self {
            folder,
            known: directories.state.join(FOLDER),
            inner: Mutex::new(inner),
            showing: Mutex::default(),
            told: Notify::new(),
            engine,
            plugin_dir: directories.plugins.to_owned(),
            serving: Mutex::default(),
            changed: Notify::new(),
            opens,
            pending: Mutex::default(),
            opened: Notify::new(),
            ledger_file: Mutex::new((ledger_path, ledger)),
        })
    }

    /// Returns whether `swarm init` or `swarm join` turned the driver on.
    pub fn is_enabled(&self) -> bool {
        self.known.with_file_name(ENABLED).exists()
    }

    /// Turns the driver on, now and after restarts.
    pub fn enable(self: &Arc<Self>) -> io::Result<()> {
        let marker = self.known.with_file_name(ENABLED);
        fs::File::create(&marker)?.sync_all()?;
        marker.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())?;
        self.serve_docker()
    }

    /// Leaves the driver off from the next start on.
    pub fn disable(&self) {
        fs::remove_file(self.known.with_file_name(ENABLED)).ok();
    }

    /// Starts to record opens. This has to come before any task feeds a volume.
    pub fn observe(self: &Arc<Self>) {
        let observer = &mut self.inner.lock().observer;
        if observer.is_none() {
            let started = Observer::start(Arc::downgrade(self));
            let warn = |error: &_| tracing::warn!(%error, "fanotify is unavailable: opens through volumes are not recorded");
            *observer = started.inspect_err(warn).ok();
        }
    }

    /// Offers the driver to the engine, until [`Self::stop_serving`].
    pub fn serve_docker(self: &Arc<Self>) -> io::Result<()> {
        self.observe();
        let mut serving = self.serving.lock();
        if serving.is_none() {
            let mut recorder = JoinSet::new();
            recorder.spawn(observer::record(Arc::clone(self)));
            *serving = Some((plugin::serve(&self.plugin_dir, Arc::clone(self))?, recorder));
            self.changed.notify_one();
        }
        Ok(())
    }

    pub fn stop_serving(&self) {
        self.serving.lock().take();
    }

    fn serves_docker(&self) -> bool {
        self.serving.lock().is_some()
    }

    /// Empties the volumes of an earlier daemon for good, since the driver is off now.
    pub fn abandon(&self) {
        let mut inner = self.inner.lock();
        for name in inner.volumes.keys().cloned().collect::<Vec<_>>() {
            inner.take(&name);
        }
        inner.volumes.clear();
        inner.ledger.containers.clear();
    }

    /// Notes that a task has begun to start.
    pub fn expect(&self, service: &str, task: TaskId) {
        self.inner.lock().starting.insert(task, service.to_owned());
    }

    /// A task reads these files from now on.
    pub fn tell(&self, service: &str, source: Source) {
        let mut inner = self.inner.lock();
        inner.starting.remove(&source.task);
        if inner.refused.contains(&source.task) {
            return;
        }
        let tasks = inner.read.entry(service.to_owned()).or_default();
        match tasks.iter_mut().find(|known| known.task == source.task) {
            Some(known) => *known = source,
            None => tasks.push(source),
        }
        self.show(&mut inner, service);
        drop(inner);
        self.told.notify_waiters();
    }

    fn show(&self, inner: &mut Inner, name: &str) {
        if let Err(error) = inner.show(name, &self.opens) {
            tracing::error!(name, %error, "a volume keeps its current secrets");
        }
        let Ledger { loads, failures, .. } = &inner.ledger;
        let has_units = loads.values().any(|load| load.name == name) || failures.contains_key(name);
        if has_units || inner.volumes.contains_key(name) || self.known.join(name).exists() {
            self.changed.notify_one();
        }
    }

    /// A task is over. What the last one read stays for a while: the next one may be on its way.
    pub fn ended(&self, service: &str, task: TaskId) {
        let mut inner = self.inner.lock();
        inner.refused.remove(&task);
        inner.starting.remove(&task);
        let Some(tasks) = inner.read.get_mut(service) else { return };
        tasks.retain(|known| known.task != task);
        if tasks.is_empty() {
            inner.read.remove(service);
        } else {
            self.show(&mut inner, service);
        }
    }

    /// Returns the audit record for an open of a file in a volume, or else records a gap.
    fn identify(&self, file: &Stat) -> Option<What> {
        let inner = self.inner.lock();
        let (name, volume) = inner.volumes.iter().find(|(_, volume)| volume.contains(file))?;
        let what = volume.identify(file).cloned();
        if what.is_none() {
            let reason = "a file of an earlier revision was opened through a descriptor";
            inner.source(name)?.note_gap(&self.opens, reason);
        }
        what
    }

    fn note_lost_opens(&self) {
        let inner = self.inner.lock();
        for source in inner.volumes.keys().filter_map(|name| inner.source(name)) {
            source.note_gap(&self.opens, "the kernel did not report all opens through volumes");
        }
    }

    fn save_ledger(&self) {
        let (path, saved) = &mut *self.ledger_file.lock();
        let ledger = self.inner.lock().ledger.clone();
        if ledger != *saved {
            match ledger.save(path) {
                Ok(()) => *saved = ledger,
                Err(error) => tracing::warn!(%error, "cannot save which versions the units hold"),
            }
        }
    }

    /// Nobody but its tasks is to read what this service has.
    pub(crate) fn refuse(&self, service: &str) {
        let inner = &mut *self.inner.lock();
        let starting = inner.starting.extract_if(.., |_, name| name == service);
        inner.refused.extend(starting.map(|(task, _)| task));
        let earlier = inner.read.remove(service).into_iter().flatten();
        inner.refused.extend(earlier.map(|source| source.task));
        inner.take(service);
    }

    /// The cluster has given this node tasks of these services, and of no others.
    pub(crate) fn assign(&self, services: BTreeSet<String>) {
        self.inner.lock().assigned = Some(services);
    }

    /// Takes their secrets away from volumes whose services have had no task here for a while. Says when to look again.
    pub fn keep(&self, services: &BTreeSet<&str>) -> Option<Instant> {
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
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.assigned = Some(BTreeSet::new());
        let names: Vec<String> = inner.volumes.keys().chain(inner.read.keys()).cloned().collect();
        for name in names {
            inner.take(&name);
        }
    }

    /// The directory that a container is to have, in the mount namespace of its engine.
    async fn mount(&self, name: &str, engine: i32) -> Result<PathBuf, VolumeError> {
        self.path(name)?;
        if !self.comes(name, Inner::has, PATIENCE).await {
            let mut inner = self.inner.lock();
            inner.has_refused_mount = true;
            inner.ledger.failed_mounts.insert(name.to_owned());
            let error =
                if inner.is_absent(name) { VolumeError::NoTask } else { VolumeError::NotYet };
            drop(inner);
            self.save_ledger();
            self.changed.notify_one();
            return Err(error(name.to_owned()));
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
            // No container may start with an empty directory.
            let tree = (!volume.is_empty).then(|| volume.files.tree());
            return Ok(tree.ok_or_else(|| VolumeError::NotYet(name.to_owned()))??);
        }
        // Its last task may have gone just now.
        inner.source(name).ok_or_else(|| VolumeError::NotYet(name.to_owned()))?;
        let files = RamFiles::publish(&[])?;
        place::keep(&self.folder, name, files.root())?;
        let tree = files.tree()?;
        inner.volumes.insert(name.to_owned(), Volume::of(files)?);
        inner.show(name, &self.opens)?;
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

    /// Asks the engine for the containers that have volumes of this driver, running or not.
    async fn containers(&self) -> Result<Vec<VolumeUser>, LocalError> {
        // An engine that started before this daemon may not list the volumes.
        self.engine.users_of(DRIVER, &self.names()).await
    }

    /// Nobody wants it any more.
    fn remove(&self, name: &str) -> Result<(), VolumeError> {
        self.path(name)?;
        fs::remove_file(self.known.join(name))?;
        // Held to the end: with the last volume goes the room that another one is about to use.
        let mut inner = self.inner.lock();
        inner.ledger.shown.remove(name);
        if let Some(volume) = inner.volumes.remove(name) {
            volume.files.empty();
            place::forget(&self.folder, name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
