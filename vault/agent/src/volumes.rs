//! A volume plugin that provides secrets to containers that are not tasks, such as those started by
//! `docker run` or Compose. The files live in kernel memory, so readers are unaffected when the
//! daemon restarts.
//!
//! The `credentials` module serves the same files to systemd units over a socket.

mod containers;
pub mod credentials;
mod ledger;
mod manifest;
mod mount_points;
mod observer;
mod plugin;
mod reads;
mod restarts_file;
mod restored;
mod source;
mod survey;
mod units;
mod variables;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use coffer_audit::secret_access::OpenLog;
use coffer_core::id::{ServiceId, TaskId};
use coffer_core::name::ServiceName;
use coffer_core::restarts::docker::{DRIVER, UNAVAILABLE};
use coffer_core::service::assignment::{Assignment, VolumeAssignment};
use coffer_core::service::task::{HeldVersion, TaskMetadata, TaskState};
use coffer_fusefs::ram::RamFiles;
use coffer_http::unix::LocalError;
use coffer_os::clock;
use coffer_runner::{ContainerHolder, Engine};
use parking_lot::Mutex;
use rustix::fs::Stat;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::opens::{Switch, TrackedFile};
use ledger::Ledger;
use manifest::Manifest;
use observer::{Observer, PendingOpens};
pub use plugin::ListenerGuard;
use reads::Reads;
pub(crate) use restored::RestoreState;
pub(crate) use source::Source;
use source::{ObservedFile, Volume};
use survey::Surveyor;
pub(super) use watch::watch;

/// The name of a subdirectory of the run directory, which holds the mounts, and of the state
/// directory, which records the volumes that exist.
const VOLUMES_DIR: &str = "volumes";
/// How long a volume that is no longer placed on this node keeps its files for stopped holders.
const RETENTION: Duration = Duration::from_mins(10);
/// How long replaced files stay readable for a holder that has their directory open.
const REPLACED_RETENTION: Duration = Duration::from_mins(1);
/// How long a mount request waits for files that are about to arrive. The engine itself times out
/// after 30 seconds.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// The shorter timeout that applies if this node has not been assigned the volume. A new one
/// may still be on its way.
const UNASSIGNED_TIMEOUT: Duration = Duration::from_secs(2);

/// The file in the run directory that records which secret versions are in use by containers and
/// systemd units.
const LEDGER: &str = "consumers.json";
/// The file in the state directory whose presence turns the driver on.
const ENABLED: &str = "serve-volumes";

/// An error from the volume driver.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("invalid volume name {0:?}: use letters, digits, '-' and '_'")]
    Name(String),
    #[error(
        "volume {0} {UNAVAILABLE}: create it with `coffer volume create {0} --secret NAME`, or place it on this node with `coffer volume update`. Compose prefixes a volume's name with the project name unless it sets `name:`"
    )]
    NotPlaced(String),
    #[error(
        "volume {0} {UNAVAILABLE} yet: the node is locked, cannot reach its cluster, or cannot build the files (see `coffer status` and `coffer volume inspect --pretty {0}`). A container with a restart policy will start once the volume is ready"
    )]
    NotYet(String),
    #[error("secrets volume {0} not found")]
    NotFound(String),
    #[error("a volume takes no options: `coffer volume create` defines its contents")]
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
    state_dir: PathBuf,
    /// The directory that records which volumes the engine has created. The engine does not create
    /// them again after a reboot.
    registry_dir: PathBuf,
    inner: Mutex<Inner>,
    /// Serializes mounts for the engine, because concurrent ones would interfere with each other.
    mount_lock: Mutex<()>,
    /// Notified when a volume gets its files, or the managers accept a report.
    published: Notify,
    /// Notified when a volume's files are removed.
    released: Notify,
    engine: Engine,
    plugin_dir: PathBuf,
    /// The listeners and the job that records opens. `None` while the driver is off.
    serving: Mutex<Option<([ListenerGuard; 2], JoinSet<()>)>>,
    /// Notified when a container starts or stops, a unit loads a credential, or a volume's contents
    /// change.
    changed: Notify,
    opens: OpenLog,
    pending: Mutex<PendingOpens>,
    /// The containers' names by ID, as of the last batch of opens. Held while one is recorded.
    container_names: tokio::sync::Mutex<BTreeMap<String, String>>,
    reads: Mutex<Reads>,
    /// Notified when there are pending opens.
    opened: Notify,
    /// The ledger's path and its last saved contents.
    ledger_file: Mutex<(PathBuf, Ledger)>,
}

#[derive(Default)]
struct Inner {
    /// The files of each volume.
    sources: BTreeMap<String, Source>,
    /// The volumes that a container or a unit has used.
    volumes: BTreeMap<String, Volume>,
    /// The sources from the previous daemon that the cluster may be about to replace.
    inherited: BTreeSet<String>,
    /// The volumes that are no longer placed on this node, and when their last holder stopped.
    idle_since: BTreeMap<String, Instant>,
    /// Those of them that the cluster knows to be here. It has lost or forgotten the others.
    displaced: BTreeSet<String>,
    /// The volumes that are placed on this node. `None` until the first assignment arrives.
    assigned: Option<BTreeMap<String, TaskId>>,
    /// Whether the driver is off, although the engine has containers that use it.
    needs_driver: bool,
    ledger: Ledger,
    /// The volumes that are certain to be listed in the managers' copy of this node's report.
    reported: BTreeSet<String>,
    /// How many times each unit has loaded a credential.
    loads_counted: BTreeMap<String, u64>,
    observer: Option<Observer>,
    /// The volumes whose opens may have been missed: until when, in seconds, and their files then.
    gaps: BTreeMap<String, (u64, Vec<TrackedFile>)>,
    /// How many times the engine has asked to mount a volume.
    mounts: u64,
}

/// The directories that volumes need.
pub struct Directories<'a> {
    pub run: &'a Path,
    pub state: &'a Path,
    /// Where the engine looks for plugins.
    pub plugins: &'a Path,
}

/// A predicate that checks whether the named volume's files are available.
type AvailabilityCheck = fn(&Inner, &str) -> bool;

impl Inner {
    /// Returns whether a volume has the files that a starting unit should get.
    fn has_source(&self, name: &str) -> bool {
        self.sources.contains_key(name) && (!self.inherited.contains(name) || self.is_absent(name))
    }

    fn has(&self, name: &str) -> bool {
        self.has_source(name) || self.volumes.get(name).is_some_and(|volume| !volume.is_empty)
    }

    /// Returns `true` if the assignments have arrived, and do not place this volume here.
    fn is_absent(&self, name: &str) -> bool {
        self.assigned.as_ref().is_some_and(|placed| !placed.contains_key(name))
    }

    fn source(&self, name: &str) -> Option<&Source> {
        self.sources.get(name)
    }

    /// Returns the versions that a container or systemd unit would get if it started now.
    fn visible_versions(&self, name: &str) -> Vec<HeldVersion> {
        let mounted = self.ledger.shown.get(name).filter(|_| self.volumes.contains_key(name));
        let mounted = mounted.map(|versions| versions.now.clone());
        mounted.or_else(|| self.source(name).map(Source::held)).unwrap_or_default()
    }

    /// Records which files the kernel has of a volume, and observes them if containers can.
    fn record_files(&mut self, name: &str, opens: &OpenLog) {
        let Some((source, volume)) = self.sources.get(name).zip(self.volumes.get_mut(name)) else {
            return;
        };
        self.ledger.manifests.insert(name.to_owned(), Manifest::of(source));
        if volume.is_shared {
            volume.observe(source, self.observer.as_ref(), opens);
            let versions = self.ledger.shown.entry(name.to_owned()).or_default();
            versions.change(source.held(), clock::now().secs());
        }
    }

    fn record_gaps(&mut self) {
        for (name, source) in
            self.sources.iter().filter(|(name, _)| self.ledger.shown.contains_key(*name))
        {
            let gap =
                self.gaps.entry(name.clone()).or_insert_with(|| (0, source.file_set().track_all()));
            gap.0 = clock::now().secs();
        }
    }

    /// Lists the files that the cluster has lost, as `VolumeReport::newer_files` does.
    fn newer_files(&self) -> Vec<String> {
        let paths = self.sources.iter().flat_map(|(name, source)| {
            let is_unknown = self.is_absent(name) && !self.displaced.contains(name);
            let paths = if is_unknown { vec!["*"] } else { source.newer_paths().collect() };
            paths.into_iter().map(move |path| format!("{name}/{path}"))
        });
        paths.collect()
    }

    /// Returns the volumes that have files on this node.
    fn names(&self) -> BTreeSet<String> {
        self.volumes
            .keys()
            .chain(self.sources.keys())
            .filter(|name| self.has(name))
            .cloned()
            .collect()
    }
}

impl Volumes {
    /// Takes over the volumes left by the previous daemon. They are available to Docker once the
    /// driver is running, and to systemd units once the cluster has confirmed them.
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
        for (name, volume) in &mut inner.volumes {
            volume.is_shared = ledger.shown.contains_key(name)
                || directories.state.join(VOLUMES_DIR).join(name).exists();
            let manifest = ledger.manifests.get(name).filter(|_| !volume.is_empty);
            let Some(source) =
                manifest.and_then(|manifest| manifest.read_files(volume.files.root()))
            else {
                continue;
            };
            if volume.is_shared {
                source.record_audit_gap(
                    &opens,
                    "the volume stayed readable while cofferd was not running",
                );
            }
            inner.sources.insert(name.clone(), source);
            inner.inherited.insert(name.clone());
        }
        let shared: Vec<_> = ledger.shown.keys().cloned().collect();
        let volumes = Self {
            released: Notify::new(),
            mount_dir: dir,
            state_dir: directories.state.to_owned(),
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
            container_names: tokio::sync::Mutex::default(),
            reads: Mutex::default(),
            opened: Notify::new(),
            ledger_file: Mutex::new((ledger_path, ledger)),
        };
        // The state directory may have been lost, while the engine still has these volumes.
        for name in shared.iter().filter(|name| volumes.path(name).is_err()) {
            volumes.create(name).map_err(io::Error::other)?;
        }
        Ok(volumes)
    }

    /// Returns whether `cluster init` or `cluster join` turned the driver on.
    pub fn is_enabled(&self) -> bool {
        self.state_dir.join(ENABLED).exists()
    }

    /// Turns the driver on, now, after restarts, and in any cluster that this node joins later.
    pub fn enable(self: &Arc<Self>) -> io::Result<()> {
        fs::File::create(self.state_dir.join(ENABLED))?.sync_all()?;
        fs::File::open(&self.state_dir)?.sync_all()?;
        self.serve_docker()
    }

    /// Starts recording opens.
    pub fn observe(self: &Arc<Self>) {
        let inner = &mut *self.inner.lock();
        if inner.observer.is_none() {
            let result = Observer::start(Arc::downgrade(self));
            let warn = |error: &_| tracing::warn!(%error, "fanotify is unavailable: opens through volumes are not recorded");
            inner.observer = result.inspect_err(warn).ok();
            if inner.observer.is_some() {
                inner.record_gaps();
            }
            for name in inner.names() {
                inner.record_files(&name, &self.opens);
            }
        }
    }

    /// Serves the driver to the engine until [`Self::stop_serving`] is called.
    pub fn serve_docker(self: &Arc<Self>) -> io::Result<()> {
        self.observe();
        let mut serving = self.serving.lock();
        if serving.is_none() {
            let mut recorder = JoinSet::new();
            recorder.spawn(observer::record(Arc::clone(self)));
            *serving = Some((
                [
                    variables::serve(Arc::clone(self))?,
                    plugin::serve(&self.plugin_dir, Arc::clone(self))?,
                ],
                recorder,
            ));
            self.changed.notify_one();
        }
        Ok(())
    }

    pub fn stop_serving(&self) {
        self.serving.lock().take();
        self.save_ledger();
    }

    fn serves_docker(&self) -> bool {
        self.serving.lock().is_some()
    }

    /// Returns the files that this node has of a volume.
    pub(crate) fn source(&self, facts: &TaskMetadata) -> Option<Source> {
        self.inner
            .lock()
            .source(&facts.service_name)
            .filter(|source| source.service == facts.service)
            .cloned()
    }

    /// Returns the files of a volume that the cluster lost in a restore, for the new volume that has
    /// its name.
    pub(crate) fn adopt(&self, facts: &TaskMetadata, volume: &VolumeAssignment) -> Option<Source> {
        let source = self.inner.lock().source(&facts.service_name)?.clone();
        source.restore.precedes(volume).then_some(Source { service: facts.service, ..source })
    }

    /// Atomically replaces a volume's files, unless it has been taken from this node meanwhile.
    pub(crate) fn publish(&self, name: &str, source: Source) -> io::Result<()> {
        let inner = &mut *self.inner.lock();
        if inner.assigned.as_ref().is_some_and(|placed| placed.get(name) != Some(&source.task)) {
            return Ok(());
        }
        inner.displaced.remove(name);
        self.replace_files(inner, name, source)
    }

    fn replace_files(&self, inner: &mut Inner, name: &str, source: Source) -> io::Result<()> {
        let previous = inner.sources.get(name);
        let is_unchanged = previous.is_some_and(|previous| previous.has_same_files(&source));
        let has_newer = previous
            .into_iter()
            .chain([&source])
            .any(|source| source.newer_paths().next().is_some());
        if let Some(volume) = inner.volumes.get_mut(name) {
            if !is_unchanged {
                volume.replace(previous.map_or(&[], |previous| &previous.files), &source.files)?;
            }
            volume.is_empty = false;
        }
        if inner.ledger.shown.contains_key(name) {
            let mut before =
                previous.map(|previous| previous.file_set().track_all()).unwrap_or_default();
            for file in &mut before {
                file.is_recovered = previous.is_some_and(|previous| previous.is_recovered);
            }
            let switch = Switch::new(&before, &source.file_set().track_all());
            let containers = inner
                .ledger
                .containers
                .iter_mut()
                .chain(&mut inner.ledger.launches)
                .filter(|(key, _)| key.1 == name);
            containers.for_each(|(_, record)| record.opened.follow(&switch));
        }
        for version in previous.iter().flat_map(|previous| previous.reused_numbers(&source)) {
            inner.ledger.mark_lost(name, version, HeldVersion::LOST);
        }
        // The holders of a version that was only renumbered are still up to date.
        let previously_held =
            previous.filter(|_| is_unchanged).map(Source::held).unwrap_or_default();
        let held = source.held();
        for version in previously_held.into_iter().filter(|version| !held.contains(version)) {
            inner.ledger.mark_lost(name, version, version.version | restored::LOST);
        }
        inner.sources.insert(name.to_owned(), source);
        inner.inherited.remove(name);
        inner.record_files(name, &self.opens);
        if has_newer
            || inner.volumes.contains_key(name)
            || inner.ledger.unit_volumes.contains(name)
            || self.registry_dir.join(name).exists()
        {
            self.changed.notify_one();
        }
        self.published.notify_waiters();
        Ok(())
    }

    /// Applies the assignment of a volume that is no longer placed here, which can only remove
    /// files. Returns the versions that remain, or `None` if the volume is gone.
    pub(crate) fn retain(
        &self,
        facts: &TaskMetadata,
        assignment: &Assignment,
    ) -> Option<Vec<HeldVersion>> {
        let name = &facts.service_name;
        let mut source = self.source(facts)?;
        let inner = &mut *self.inner.lock();
        let was_used = inner.volumes.contains_key(name) || inner.ledger.unit_volumes.contains(name);
        if !was_used || assignment.desired >= TaskState::Remove {
            self.remove_files(inner, name);
            return None;
        }
        if inner.displaced.insert(name.clone()) {
            self.changed.notify_one();
        }
        if assignment.spec.as_ref().is_some_and(|spec| source.remove_ungranted(spec))
            && let Err(error) = self.replace_files(inner, name, source)
        {
            tracing::error!(name, %error, "cannot remove a file from a volume");
        }
        inner.source(name).map(Source::held)
    }

    /// Removes the files of a volume that was removed from the cluster.
    pub(crate) fn revoke(&self, volume: ServiceId) {
        let inner = &mut *self.inner.lock();
        let source = inner.sources.iter().find(|(_, source)| source.service == volume);
        if let Some(name) = source.map(|(name, _)| name.clone()) {
            self.remove_files(inner, &name);
        }
    }

    /// Removes a volume's files, even from processes that have them open.
    fn remove_files(&self, inner: &mut Inner, name: &str) {
        inner.sources.remove(name);
        inner.displaced.remove(name);
        inner.inherited.remove(name);
        inner.ledger.shown.remove(name);
        inner.ledger.manifests.remove(name);
        inner.ledger.unit_volumes.remove(name);
        self.released.notify_one();
        let Some(volume) = inner.volumes.get_mut(name) else { return };
        self.changed.notify_one();
        volume.files.truncate_all();
        volume.is_empty = true;
        match volume.files.replace(&[]) {
            Ok(()) => tracing::info!(name, "removed a volume's files from this node"),
            Err(error) => {
                tracing::warn!(name, %error, "emptied a volume's files but cannot remove them");
            }
        }
        if !volume.is_shared {
            inner.volumes.remove(name);
            mount_points::unmount_volume(&self.mount_dir, name);
        }
    }

    /// Describes the running containers and units that use this node's volumes.
    pub fn holder_names(&self) -> Vec<String> {
        let inner = self.inner.lock();
        let containers = inner
            .ledger
            .containers
            .iter()
            .map(|((_, volume), record)| ("container", &record.name, volume));
        let units = inner.ledger.loads.iter().map(|((unit, _), load)| ("unit", unit, &load.name));
        let holders = containers.chain(units).filter(|(.., volume)| inner.has(volume));
        let mut names: Vec<_> = holders
            .map(|(kind, name, volume)| format!("{kind} {name} (volume {volume})"))
            .collect();
        names.dedup();
        names
    }

    /// Returns whether the driver is off, although the engine has containers that use it.
    pub fn needs_driver(&self) -> bool {
        self.inner.lock().needs_driver
    }

    /// Returns whether all holders of a volume are known to have loaded its current certificates.
    /// That is never known for a container that did not opt in to a signal or a restart.
    pub(crate) fn are_certificates_loaded(&self, name: &str) -> bool {
        let inner = self.inner.lock();
        let Some(source) = inner.source(name) else { return true };
        let current = source.held();
        let volume = source.service.object();
        let is_current =
            |version: &HeldVersion| version.object != volume || current.contains(version);
        let mut units = inner.ledger.loads.values().filter(|load| load.name == name);
        let mut containers = inner.ledger.containers.iter().filter(|(key, _)| key.1 == name);
        units.all(|load| load.held.iter().all(is_current))
            && containers
                .all(|(_, record)| record.has_opted_in && record.held.iter().all(is_current))
    }

    /// Returns the volume and the details of an opened file. If the file cannot be identified,
    /// records an audit gap instead.
    fn find_open_details(&self, file: &Stat) -> Option<(String, ObservedFile)> {
        let inner = self.inner.lock();
        let (name, volume) = inner.volumes.iter().find(|(_, volume)| volume.contains(file))?;
        let details = volume.find_open_details(file).cloned();
        if details.is_none() {
            let reason = "a file of an earlier revision was opened through a descriptor";
            inner.source(name)?.record_audit_gap(&self.opens, reason);
        }
        Some((name.clone(), details?))
    }

    fn record_lost_opens(&self) {
        let mut inner = self.inner.lock();
        inner.record_gaps();
        for source in inner.ledger.shown.keys().filter_map(|name| inner.source(name)) {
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

    /// Sets the volumes that are placed on this node.
    pub fn assign(&self, placed: BTreeMap<String, TaskId>) {
        let assigned = &mut self.inner.lock().assigned;
        if assigned.as_ref() != Some(&placed) {
            *assigned = Some(placed);
            self.changed.notify_one();
            self.published.notify_waiters();
        }
    }

    /// Removes replaced files, and the volumes that are no longer placed on this node once their
    /// holders are gone or have been stopped for a while. Returns whether any such volume remains.
    fn release_unused(&self, survey: &Surveyor) -> bool {
        let inner = &mut *self.inner.lock();
        for volume in inner.volumes.values() {
            volume.files.remove_replaced(REPLACED_RETENTION);
        }
        let idle_since = std::mem::take(&mut inner.idle_since);
        let mut retained = inner.names();
        retained.retain(|name| inner.is_absent(name));
        for name in retained {
            let Ledger { containers, loads, shown, unit_volumes, .. } = &inner.ledger;
            let may_be_running = containers.keys().any(|(_, volume)| *volume == name)
                || loads.values().any(|load| load.name == name)
                || survey.engine_error.is_some() && shown.contains_key(&name);
            let may_restart = !inner.displaced.contains(&name)
                || unit_volumes.contains(&name)
                || survey.containers.values().any(|user| user.volumes.contains(&name));
            let since = idle_since
                .get(&name)
                .copied()
                .filter(|_| !may_be_running)
                .unwrap_or_else(Instant::now);
            if may_be_running || may_restart && since.elapsed() < RETENTION {
                inner.idle_since.insert(name, since);
            } else {
                self.remove_files(inner, &name);
            }
        }
        !inner.idle_since.is_empty()
    }

    /// Empties all volumes, because this node is no longer in a cluster.
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.assigned = Some(BTreeMap::new());
        for name in inner.names() {
            self.remove_files(&mut inner, &name);
        }
        drop(inner);
        self.save_ledger();
    }

    /// Mounts a volume in the engine's mount namespace, and returns the directory to give to the
    /// container.
    async fn mount(&self, name: &str, engine_pid: i32) -> Result<PathBuf, VolumeError> {
        self.path(name)?;
        let is_available = self.wait_for_files(name, Inner::has, MOUNT_TIMEOUT).await;
        self.inner.lock().mounts += 1;
        self.changed.notify_one();

        if !is_available {
            let is_absent = self.inner.lock().is_absent(name);
            let error = if is_absent { VolumeError::NotPlaced } else { VolumeError::NotYet };
            return Err(error(name.to_owned()));
        }

        let tree = self.open_tree(name)?;
        self.save_ledger();
        let _guard = self.mount_lock.lock();
        Ok(mount_points::mount_for_engine(&self.mount_dir, name, &tree, engine_pid)?)
    }

    /// Waits for a volume's files, and returns whether they became available. Waits only briefly
    /// if the volume is not assigned to this node.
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
        let inner = &mut *self.inner.lock();
        self.copy_to_kernel(inner, name)?;
        // A container must never start with an empty directory.
        let volume = inner.volumes.get_mut(name).filter(|volume| !volume.is_empty);
        let volume = volume.ok_or_else(|| VolumeError::NotYet(name.to_owned()))?;
        let tree = volume.files.tree()?;
        if !std::mem::replace(&mut volume.is_shared, true) {
            inner.record_files(name, &self.opens);
        }
        Ok(tree)
    }

    /// Puts a volume's files where they outlive this daemon, unless they are already there.
    fn copy_to_kernel(&self, inner: &mut Inner, name: &str) -> io::Result<()> {
        let Some(source) = inner.source(name).filter(|_| !inner.volumes.contains_key(name)) else {
            return Ok(());
        };
        let files = RamFiles::publish(&source.files)?;
        mount_points::mount_for_daemon(&self.mount_dir, name, files.root())?;
        inner.volumes.insert(name.to_owned(), Volume::new(files)?);
        inner.record_files(name, &self.opens);
        Ok(())
    }

    /// Handles the engine's request to create a volume.
    fn create(&self, name: &str) -> Result<(), VolumeError> {
        let volume = ServiceName::parse(name).map_err(|_| VolumeError::Name(name.to_owned()))?;
        fs::create_dir_all(&self.registry_dir)?;
        fs::File::create(self.registry_dir.join(volume.as_str()))?.sync_all()?;
        Ok(fs::File::open(&self.registry_dir)?.sync_all()?)
    }

    /// Returns the path at which the engine finds the mounted volume.
    fn path(&self, name: &str) -> Result<PathBuf, VolumeError> {
        // The engine asks every driver about volumes whose driver it does not know yet.
        let volume = ServiceName::parse(name).ok();
        let volume = volume.filter(|name| self.registry_dir.join(name.as_str()).exists());
        let volume = volume.ok_or_else(|| VolumeError::NotFound(name.to_owned()))?;
        Ok(mount_points::engine_path(&self.mount_dir, volume.as_str()))
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.registry_dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Asks the engine for all containers, running or not, that use this driver's volumes.
    async fn containers(&self) -> Result<Vec<ContainerHolder>, LocalError> {
        // An engine that started before this daemon may not list the volumes.
        let mut names = self.names();
        // The engine would wait for a driver that is off.
        if self.serves_docker() {
            names.extend(self.engine.list_volumes(DRIVER).await?);
        }
        self.engine.list_holders(DRIVER, &names).await
    }

    /// Handles the engine's request to remove a volume.
    fn remove(&self, name: &str) -> Result<(), VolumeError> {
        self.path(name)?;
        fs::remove_file(self.registry_dir.join(name))?;
        // Hold the lock throughout. Removing the last volume also removes the parent mount, which
        // another volume may be about to use.
        let mut inner = self.inner.lock();
        inner.ledger.shown.remove(name);
        inner.ledger.manifests.remove(name);
        if let Some(volume) = inner.volumes.remove(name) {
            volume.files.truncate_all();
            mount_points::unmount_volume(&self.mount_dir, name);
        }
        drop(inner);
        self.keep_for_units();
        self.save_ledger();
        Ok(())
    }
}

/// Waits until a volume's files have been removed from this node.
pub(super) async fn wait_for_release(volumes: Option<&Volumes>) {
    match volumes {
        Some(volumes) => volumes.released.notified().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
