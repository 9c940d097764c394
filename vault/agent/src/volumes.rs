//! A volume plugin that provides secrets to containers that are not tasks, such as those started by
//! `docker run` or Compose. A volume mirrors the files of a local task of the service with the same
//! name. The files live in kernel memory, so readers are unaffected when the daemon or the task
//! restarts.
//!
//! The `credentials` module serves the same files to systemd units over a socket.

mod containers;
pub mod credentials;
mod ledger;
mod mount_points;
mod observer;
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

use coffer_audit::secret_access::{OpenDetails, OpenLog};
use coffer_core::id::TaskId;
use coffer_core::name::ServiceName;
use coffer_core::service::task::HeldVersion;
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
use observer::{Observer, PendingOpens};
pub use plugin::ListenerGuard;
pub use source::Source;
use source::Volume;
pub(super) use watch::watch;

/// The driver name that container engines use.
const DRIVER: &str = "coffer";
/// The name of a subdirectory of the run directory, which holds the mounts, and of the state
/// directory, which records the volumes that exist.
const VOLUMES_DIR: &str = "volumes";
/// How long a volume keeps its files after its service's last local task is gone, in case a
/// replacement is about to start.
const ORPHAN_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// How long a mount request waits for a task that is about to start. The engine itself times out
/// after 30 seconds.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// The shorter timeout that applies if this node has not been assigned a task of the service. A
/// newly created task may still be on its way.
const UNASSIGNED_TIMEOUT: Duration = Duration::from_secs(2);

/// The file in the run directory that records which secret versions are in use by containers and
/// systemd units.
const LEDGER: &str = "consumers.json";
/// The file in the state directory whose presence turns the driver on.
const ENABLED: &str = "serve-volumes";
/// Text included in every error for an unavailable volume. The engine stores the error with the
/// container, which lets us recognize the failure later.
const UNAVAILABLE: &str = "is not available on this node";
/// How long a restarted container or systemd unit must stay up before the next one is restarted.
const RESTART_SETTLE: Duration = Duration::from_secs(5);
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);
const RESTART_CHECK_EVERY: Duration = Duration::from_millis(250);

/// An error from the volume driver.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("invalid volume name {0:?}: it must be a valid service name")]
    Name(String),
    #[error(
        "volume {0} {UNAVAILABLE}: create it with `coffer volume create {0} --secret NAME`, or change its constraints to include this node. Compose prefixes a volume's name with the project name unless it sets `name:`"
    )]
    NoTask(String),
    #[error(
        "volume {0} {UNAVAILABLE} yet: the node is locked, cannot reach its cluster, or is still starting the volume (see `coffer status`). Containers with the restart policy always or unless-stopped will start once the volume is ready"
    )]
    NotYet(String),
    #[error("secrets volume {0} not found")]
    NotFound(String),
    #[error("a volume takes no options: its service defines its contents")]
    Options,
    #[error("unsupported plugin call {0}")]
    Call(String),
    #[error("cannot mount the secrets")]
    Mount(#[from] io::Error),
}

/// All volumes on this node.
pub struct Volumes {
    /// The directory that holds the mounts, under the daemon's run directory.
    mount_dir: PathBuf,
    /// The directory that records which volumes the engine has created. The engine does not create
    /// them again after a reboot.
    registry_dir: PathBuf,
    inner: Mutex<Inner>,
    /// Serializes mounts for the engine, because concurrent ones would interfere with each other.
    mount_lock: Mutex<()>,
    /// Notified when a local task publishes its files, or the managers accept a report.
    published: Notify,
    engine: Engine,
    plugin_dir: PathBuf,
    /// The plugin's listener and the job that records opens. `None` while the driver is off.
    serving: Mutex<Option<(ListenerGuard, JoinSet<()>)>>,
    /// Notified when a container starts or stops, a unit loads a credential, or a volume's contents
    /// change.
    changed: Notify,
    opens: OpenLog,
    pending: Mutex<PendingOpens>,
    /// Notified when there are pending opens.
    opened: Notify,
    /// The ledger's path and its last saved contents.
    ledger_file: Mutex<(PathBuf, Ledger)>,
}

#[derive(Default)]
struct Inner {
    /// The files of this node's tasks, by service, with the newest task last.
    sources: BTreeMap<String, Vec<Source>>,
    /// The volumes that have been mounted into a container.
    volumes: BTreeMap<String, Volume>,
    /// The services that no longer have a task on this node, and when their last task stopped.
    orphans: BTreeMap<String, Instant>,
    /// Services with tasks assigned to this node. Finished tasks count, because they may be about
    /// to be replaced. `None` until the first assignment arrives.
    assigned: Option<BTreeSet<String>>,
    /// Tasks that started before their service switched to strict delivery. Their files are no
    /// longer published to volumes.
    refused: BTreeSet<TaskId>,
    /// Tasks that are starting, with their services.
    starting: BTreeMap<TaskId, String>,
    ledger: Ledger,
    /// The volumes that are certain to be listed in the managers' copy of this node's report.
    reported: BTreeSet<String>,
    /// How many times each unit has loaded a credential.
    loads_counted: BTreeMap<String, u64>,
    /// Set when a mount is refused, and cleared once the containers have been checked.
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

/// A predicate that checks whether the named service's files are available.
type AvailabilityCheck = fn(&Inner, &str) -> bool;

impl Inner {
    /// Returns whether a task of this service has published its files.
    fn has_source(&self, name: &str) -> bool {
        self.sources.contains_key(name)
    }

    fn has(&self, name: &str) -> bool {
        self.has_source(name) || self.volumes.get(name).is_some_and(|volume| !volume.is_empty)
    }

    /// Returns `true` if the assignments have arrived and include no task of this service.
    fn is_absent(&self, name: &str) -> bool {
        self.assigned.as_ref().is_some_and(|services| !services.contains(name))
    }

    /// Returns the files of a service's newest task.
    fn source(&self, name: &str) -> Option<&Source> {
        self.sources.get(name)?.last()
    }

    /// Returns the versions that a container or systemd unit would get if it started now.
    fn visible_versions(&self, name: &str) -> Vec<HeldVersion> {
        let mounted = self.ledger.shown.get(name).filter(|_| self.volumes.contains_key(name));
        let mounted = mounted.map(|versions| versions.now.clone());
        mounted.or_else(|| self.source(name).map(Source::held)).unwrap_or_default()
    }

    /// Fills the volume with the files of its service's newest task.
    fn fill_volume(&mut self, name: &str, opens: &OpenLog) -> io::Result<()> {
        let newest = self.sources.get(name).and_then(|tasks| tasks.last());
        let Some((source, volume)) = newest.zip(self.volumes.get_mut(name)) else { return Ok(()) };
        volume.fill(source, self.observer.as_ref(), opens)?;
        let versions = self.ledger.shown.entry(name.to_owned()).or_default();
        versions.change(source.held(), clock::now().secs());
        Ok(())
    }

    /// Revokes a volume's secrets, even from processes that have its files open.
    fn revoke(&mut self, name: &str) {
        self.sources.remove(name);
        self.orphans.remove(name);
        let Some(volume) = self.volumes.get_mut(name).filter(|volume| !volume.is_empty) else {
            return;
        };
        volume.files.truncate_all();
        volume.is_empty = true;
        self.ledger.shown.remove(name);
        match volume.files.replace(&[]) {
            Ok(()) => tracing::info!(
                name,
                "emptied a volume because its service has no task on this node"
            ),
            Err(error) => {
                tracing::warn!(name, %error, "emptied a volume's files but cannot remove them");
            }
        }
    }
}

impl Volumes {
    /// Takes over the volumes left by the previous daemon. They are available to systemd units
    /// immediately, and to Docker once the driver is running.
    pub fn open(directories: &Directories<'_>, engine: Engine, opens: OpenLog) -> io::Result<Self> {
        let dir = directories.run.join(VOLUMES_DIR);
        let ledger_path = directories.run.join(LEDGER);
        let ledger = Ledger::load(&ledger_path).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load the list of secret versions that containers and units use");
            Ledger::default()
        });
        let mut inner = Inner { ledger: ledger.clone(), ..Inner::default() };
        for (name, root) in mount_points::list_volumes(&dir)? {
            match RamFiles::resume(root).and_then(Volume::new) {
                Ok(volume) => drop(inner.volumes.insert(name, volume)),
                Err(error) => tracing::warn!(name, %error, "cannot update a volume's secrets"),
            }
        }
        Ok(Self {
            mount_dir: dir,
            registry_dir: directories.state.join(VOLUMES_DIR),
            inner: Mutex::new(inner),
            mount_lock: Mutex::default(),
            published: Notify::new(),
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

    /// Returns whether `cluster init` or `cluster join` turned the driver on.
    pub fn is_enabled(&self) -> bool {
        self.registry_dir.with_file_name(ENABLED).exists()
    }

    /// Turns the driver on, now and after restarts.
    pub fn enable(self: &Arc<Self>) -> io::Result<()> {
        let marker = self.registry_dir.with_file_name(ENABLED);
        fs::File::create(&marker)?.sync_all()?;
        marker.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())?;
        self.serve_docker()
    }

    /// Disables the driver as of the next daemon start.
    pub fn disable(&self) {
        fs::remove_file(self.registry_dir.with_file_name(ENABLED)).ok();
    }

    /// Starts recording opens. Must be called before any task publishes files to a volume.
    pub fn observe(self: &Arc<Self>) {
        let observer = &mut self.inner.lock().observer;
        if observer.is_none() {
            let result = Observer::start(Arc::downgrade(self));
            let warn = |error: &_| tracing::warn!(%error, "fanotify is unavailable: opens through volumes are not recorded");
            *observer = result.inspect_err(warn).ok();
        }
    }

    /// Serves the driver to the engine until [`Self::stop_serving`] is called.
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

    /// Permanently empties the previous daemon's volumes, because the driver is now disabled.
    pub fn abandon(&self) {
        let mut inner = self.inner.lock();
        for name in inner.volumes.keys().cloned().collect::<Vec<_>>() {
            inner.revoke(&name);
        }
        inner.volumes.clear();
        inner.ledger.containers.clear();
    }

    /// Records that a task is starting.
    pub fn task_starting(&self, service: &str, task: TaskId) {
        self.inner.lock().starting.insert(task, service.to_owned());
    }

    /// Records that a volume is about to get other values under these version numbers.
    pub(crate) fn mark_lost(&self, service: &str, versions: &[HeldVersion]) {
        for version in versions {
            self.inner.lock().ledger.mark_lost(service, *version);
        }
    }

    /// Publishes a task's current files.
    pub fn publish(&self, service: &str, source: Source) {
        let mut inner = self.inner.lock();
        inner.starting.remove(&source.task);
        if inner.refused.contains(&source.task) {
            return;
        }
        let tasks = inner.sources.entry(service.to_owned()).or_default();
        match tasks.iter_mut().find(|existing| existing.task == source.task) {
            Some(existing) => *existing = source,
            None => tasks.push(source),
        }
        self.update_volume(&mut inner, service);
        drop(inner);
        self.published.notify_waiters();
    }

    fn update_volume(&self, inner: &mut Inner, name: &str) {
        if let Err(error) = inner.fill_volume(name, &self.opens) {
            tracing::error!(name, %error, "cannot update a volume; keeping its current secrets");
        }
        let Ledger { loads, failures, .. } = &inner.ledger;
        let has_units = loads.values().any(|load| load.name == name) || failures.contains_key(name);
        if has_units || inner.volumes.contains_key(name) || self.registry_dir.join(name).exists() {
            self.changed.notify_one();
        }
    }

    /// Records that a task has exited. The last task's files stay in the volume for a while, in
    /// case a replacement is about to start.
    pub fn task_ended(&self, service: &str, task: TaskId) {
        let mut inner = self.inner.lock();
        inner.refused.remove(&task);
        inner.starting.remove(&task);
        let Some(tasks) = inner.sources.get_mut(service) else { return };
        tasks.retain(|source| source.task != task);
        if tasks.is_empty() {
            inner.sources.remove(service);
        } else {
            self.update_volume(&mut inner, service);
        }
    }

    /// Returns whether all consumers of a volume are known to have loaded its current certificates.
    /// That is never known for a container that did not opt in to a signal or a restart.
    pub(crate) fn are_certificates_loaded(&self, name: &str) -> bool {
        let inner = self.inner.lock();
        let Some(source) = inner.source(name) else { return true };
        let current = source.held();
        let service = source.service.object();
        let is_current =
            |version: &HeldVersion| version.object != service || current.contains(version);
        let mut units = inner.ledger.loads.values().filter(|load| load.name == name);
        let mut containers = inner.ledger.containers.iter().filter(|(key, _)| key.1 == name);
        units.all(|load| load.held.iter().all(is_current))
            && containers
                .all(|(_, record)| !record.note.is_empty() && record.held.iter().all(is_current))
    }

    /// Returns the audit record for an opened volume file. If the file cannot be identified,
    /// records an audit gap instead.
    fn find_open_details(&self, file: &Stat) -> Option<OpenDetails> {
        let inner = self.inner.lock();
        let (name, volume) = inner.volumes.iter().find(|(_, volume)| volume.contains(file))?;
        let details = volume.find_open_details(file).cloned();
        if details.is_none() {
            let reason = "a file of an earlier revision was opened through a descriptor";
            inner.source(name)?.record_audit_gap(&self.opens, reason);
        }
        details
    }

    fn record_lost_opens(&self) {
        let inner = self.inner.lock();
        for source in inner.volumes.keys().filter_map(|name| inner.source(name)) {
            source.record_audit_gap(
                &self.opens,
                "the kernel did not report all opens through volumes",
            );
        }
    }

    fn save_ledger(&self) {
        let (path, saved) = &mut *self.ledger_file.lock();
        let ledger = self.inner.lock().ledger.clone();
        if ledger != *saved {
            match ledger.save(path) {
                Ok(()) => *saved = ledger,
                Err(error) => {
                    tracing::warn!(%error, "cannot save the list of secret versions that containers and units use");
                }
            }
        }
    }

    /// Stops publishing a service's files, so that only its own tasks can read them.
    pub(crate) fn unpublish(&self, service: &str) {
        let inner = &mut *self.inner.lock();
        let starting = inner.starting.extract_if(.., |_, name| name == service);
        inner.refused.extend(starting.map(|(task, _)| task));
        let sources = inner.sources.remove(service).into_iter().flatten();
        inner.refused.extend(sources.map(|source| source.task));
        inner.revoke(service);
    }

    /// Sets the services that have tasks assigned to this node.
    pub(crate) fn assign(&self, services: BTreeSet<String>) {
        self.inner.lock().assigned = Some(services);
    }

    /// Empties the volumes whose services have had no local task for a while. Returns when to check
    /// again.
    pub fn expire_orphans(&self, services: &BTreeSet<&str>) -> Option<Instant> {
        let mut inner = self.inner.lock();
        let names: BTreeSet<String> = inner.volumes.keys().cloned().collect();
        let is_orphan = |name: &String| !services.contains(name.as_str());
        let mut orphans = std::mem::take(&mut inner.orphans);
        orphans.retain(|name, _| is_orphan(name) && inner.has(name));
        for name in names.into_iter().filter(|name| is_orphan(name) && inner.has(name)) {
            orphans.entry(name).or_insert_with(Instant::now);
        }
        for orphan in orphans.extract_if(.., |_, since| since.elapsed() >= ORPHAN_GRACE_PERIOD) {
            inner.revoke(&orphan.0);
        }
        let next_check = orphans.values().map(|since| *since + ORPHAN_GRACE_PERIOD).min();
        inner.orphans = orphans;
        next_check
    }

    /// Empties all volumes. Called when the node has left its cluster or does not serve volumes.
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.assigned = Some(BTreeSet::new());
        let names: Vec<String> =
            inner.volumes.keys().chain(inner.sources.keys()).cloned().collect();
        for name in names {
            inner.revoke(&name);
        }
    }

    /// Mounts a volume in the engine's mount namespace, and returns the directory to give to the
    /// container.
    async fn mount(&self, name: &str, engine_pid: i32) -> Result<PathBuf, VolumeError> {
        self.path(name)?;
        if !self.wait_for_files(name, Inner::has, MOUNT_TIMEOUT).await {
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
        let tree = self.open_tree(name)?;
        let _guard = self.mount_lock.lock();
        Ok(mount_points::mount_for_engine(&self.mount_dir, name, &tree, engine_pid)?)
    }

    /// Waits for a service's files, and returns whether they became available. Waits only briefly
    /// if no task of the service is assigned to this node.
    async fn wait_for_files(
        &self,
        name: &str,
        is_available: AvailabilityCheck,
        max_wait: Duration,
    ) -> bool {
        let start = Instant::now();
        let mut filled = pin!(self.wait_until(name, is_available));
        if timeout_at(start + UNASSIGNED_TIMEOUT, &mut filled).await.is_ok() {
            return true;
        }
        let is_absent = self.inner.lock().is_absent(name);
        !is_absent && timeout_at(start + max_wait, filled).await.is_ok()
    }

    async fn wait_until(&self, name: &str, is_available: AvailabilityCheck) {
        loop {
            let published = self.published.notified();
            if is_available(&self.inner.lock(), name) {
                return;
            }
            published.await;
        }
    }

    fn open_tree(&self, name: &str) -> Result<OwnedFd, VolumeError> {
        let mut inner = self.inner.lock();
        if let Some(volume) = inner.volumes.get(name) {
            // A container must never start with an empty directory.
            let tree = (!volume.is_empty).then(|| volume.files.tree());
            return Ok(tree.ok_or_else(|| VolumeError::NotYet(name.to_owned()))??);
        }
        // The service's last task may have just exited.
        inner.source(name).ok_or_else(|| VolumeError::NotYet(name.to_owned()))?;
        let files = RamFiles::publish(&[])?;
        mount_points::mount_for_daemon(&self.mount_dir, name, files.root())?;
        let tree = files.tree()?;
        inner.volumes.insert(name.to_owned(), Volume::new(files)?);
        inner.fill_volume(name, &self.opens)?;
        Ok(tree)
    }

    /// Handles the engine's request to create a volume.
    fn create(&self, name: &str) -> Result<(), VolumeError> {
        let service = ServiceName::parse(name).map_err(|_| VolumeError::Name(name.to_owned()))?;
        fs::create_dir_all(&self.registry_dir)?;
        fs::File::create(self.registry_dir.join(service.as_str()))?.sync_all()?;
        Ok(fs::File::open(&self.registry_dir)?.sync_all()?)
    }

    /// Returns the path at which the engine finds the mounted volume.
    fn path(&self, name: &str) -> Result<PathBuf, VolumeError> {
        // The engine asks every driver about volumes whose driver it does not know yet.
        let service = ServiceName::parse(name).ok();
        let service = service.filter(|name| self.registry_dir.join(name.as_str()).exists());
        let service = service.ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
        Ok(mount_points::engine_path(&self.mount_dir, service.as_str()))
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.registry_dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Asks the engine for all containers, running or not, that use this driver's volumes.
    async fn containers(&self) -> Result<Vec<VolumeUser>, LocalError> {
        // An engine that started before this daemon may not list the volumes.
        self.engine.list_volume_users(DRIVER, &self.names()).await
    }

    /// Handles the engine's request to remove a volume.
    fn remove(&self, name: &str) -> Result<(), VolumeError> {
        self.path(name)?;
        fs::remove_file(self.registry_dir.join(name))?;
        // Hold the lock throughout. Removing the last volume also removes the parent mount, which
        // another volume may be about to use.
        let mut inner = self.inner.lock();
        inner.ledger.shown.remove(name);
        if let Some(volume) = inner.volumes.remove(name) {
            volume.files.truncate_all();
            mount_points::unmount_volume(&self.mount_dir, name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
