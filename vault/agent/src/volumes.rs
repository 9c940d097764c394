//! A volume plugin that provides secrets to containers that are not tasks, such as those started by
//! `docker run`, Compose or Podman. The files live in kernel memory, so readers are unaffected when the
//! daemon restarts.
//!
//! The `credentials` module serves the same files to systemd units over a socket.

mod containers;
pub mod credentials;
mod driver;
mod engines;
mod fields;
mod files;
mod ledger;
mod manifest;
mod mount_points;
mod observer;
mod pinned;
mod placeholders;
mod placement;
mod plugin;
mod podman_storage;
mod reads;
mod restarts_file;
mod restored;
mod source;
mod survey;
pub mod units;
mod variables;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::{fs, io};

use coffer_audit::secret_access::OpenLog;
use coffer_core::restarts::docker::{PODMAN_DRIVER_SOCKET, PODMAN_SOCKET, UNAVAILABLE};
use coffer_core::service::task::HeldVersion;
use coffer_fusefs::ram::RamFiles;
use coffer_runner::{Engine, EngineKind};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub(crate) use fields::field_files;
use files::Files;
use ledger::Ledger;
use observer::{OpenWatch, PendingOpens};
use placement::Placement;
pub use plugin::ListenerGuard;
use reads::Reads;
pub(crate) use restored::RestoreState;
pub(crate) use source::Source;
use source::Volume;
pub(super) use watch::watch;

/// The name of a subdirectory of the run directory, which holds the mounts, and of the state
/// directory, which records the volumes that Docker has.
const VOLUMES_DIR: &str = "volumes";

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
        "volume {0} {UNAVAILABLE}: create it with `coffer volume create {0} --secret NAME`, or if it exists, run this on a manager: `coffer volume update --node-add {node} {0}`. Compose prefixes a volume's name with the project name unless it sets `name:`",
        node = coffer_os::hostname()
    )]
    NotPlaced(String),
    #[error(
        "volume {0} {UNAVAILABLE} yet: the node is locked, cannot reach its cluster, or cannot build the files (see `coffer status` and `coffer volume inspect --pretty {0}`). A container with a restart policy will start once the volume is ready"
    )]
    NotYet(String),
    #[error(
        "volume {volume} has no value for the placeholder {path:?}: restore that secret, or correct its line in the app's env file (see `coffer volume inspect --pretty {volume}`)"
    )]
    NoValue { volume: String, path: String },
    #[error(
        "volume {0} only fills in the placeholders of a Compose app, which needs Docker. For Podman, create a volume with `coffer volume create --env`, and start the container with coffer-init"
    )]
    Placeholders(String),
    #[error(
        "Coffer cannot ask this engine which containers use its volumes. For Podman, run `coffer volume setup-podman`, check `systemctl status podman.socket`, and use the default storage, without --root or --transient-store. For Docker, COFFERD_DOCKER_HOST must name this engine's socket"
    )]
    UnknownEngine,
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
    inner: Mutex<Inner>,
    /// Whether the driver is off, although the engine has containers that use it.
    needs_driver: AtomicBool,
    /// Whether this daemon serves Docker, or will once it has started.
    expects_docker: AtomicBool,
    /// How many times an engine may have started a container.
    mounts: AtomicU64,
    /// Serializes mounts for the engine, because concurrent ones would interfere with each other.
    mount_lock: Mutex<()>,
    /// Notified when a volume gets its files, or the managers accept a report.
    published: Notify,
    /// Notified when a volume's files are removed.
    released: Notify,
    docker: Engine,
    podman: Engine,
    plugin_dir: PathBuf,
    /// The listeners for Docker. `None` while its driver is off.
    serving: Mutex<Option<[ListenerGuard; 2]>>,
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

/// The parts that change together, under one lock.
#[derive(Default)]
struct Inner {
    files: Files,
    placement: Placement,
    opens: OpenWatch,
    ledger: Ledger,
    /// The volumes that are certain to be listed in the managers' copy of this node's report.
    reported: BTreeSet<String>,
    /// Whether the managers know that the driver is on.
    is_driver_reported: bool,
}

/// The directories that volumes need.
pub struct Directories<'a> {
    pub run: &'a Path,
    pub state: &'a Path,
    /// Where the engine looks for plugins.
    pub plugins: &'a Path,
}

impl Volumes {
    /// Takes over the volumes left by the previous daemon. They are available to Docker once the
    /// driver is running, and to systemd units once the cluster has confirmed them.
    pub fn open(directories: &Directories<'_>, engine: Engine, opens: OpenLog) -> io::Result<Self> {
        let mount_dir = directories.run.join(VOLUMES_DIR);
        let ledger_path = directories.run.join(LEDGER);
        let ledger = Ledger::load(&ledger_path).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load the list of secret versions that containers and units use");
            Ledger::default()
        });

        let mut inner = Inner { ledger: ledger.clone(), ..Inner::default() };
        inner.resume_volumes(&mount_dir)?;
        inner.recover_sources(directories.state, &opens);

        let shared = ledger.shared_volumes();
        let volumes = Self {
            released: Notify::new(),
            mount_dir,
            state_dir: directories.state.to_owned(),
            inner: Mutex::new(inner),
            needs_driver: AtomicBool::default(),
            expects_docker: AtomicBool::default(),
            mounts: AtomicU64::default(),
            mount_lock: Mutex::default(),
            published: Notify::new(),
            docker: engine,
            podman: Engine::podman_at(PODMAN_SOCKET.into()),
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

        // The state directory may have been lost, while the engines still have these volumes.
        for (name, engine) in shared {
            if !engines::is_registered(&volumes.state_dir, &name) {
                volumes.create(engine, &name).map_err(io::Error::other)?;
            }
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

    /// Serves the driver to Podman, and records the opens of all containers, until the result is
    /// dropped. This needs no setting, because Podman calls only once it has been set up.
    pub fn serve_podman(self: &Arc<Self>) -> io::Result<(ListenerGuard, JoinSet<()>)> {
        let mut recorder = JoinSet::new();
        recorder.spawn(observer::record(Arc::clone(self)));

        let socket = self.mount_dir.with_file_name(PODMAN_DRIVER_SOCKET);
        Ok((plugin::serve(socket, EngineKind::Podman, Arc::clone(self))?, recorder))
    }

    /// Serves the driver to Docker until [`Self::stop_serving`] is called.
    pub fn serve_docker(self: &Arc<Self>) -> io::Result<()> {
        self.observe();
        let mut serving = self.serving.lock();
        if serving.is_none() {
            fs::create_dir_all(&self.plugin_dir)?;
            let socket = self.plugin_dir.join(plugin::DOCKER_SOCKET);
            *serving = Some([
                variables::serve(Arc::clone(self))?,
                plugin::serve(socket.clone(), EngineKind::Docker, Arc::clone(self))?,
            ]);

            tracing::info!(socket = %socket.display(), "serving secrets volumes to the Docker Engine");
            self.changed.notify_one();
        }
        Ok(())
    }

    pub fn stop_serving(&self) {
        self.serving.lock().take();
        self.save_ledger();
    }

    /// Announces a call of `serve_docker`. The first survey can come before that call, and must not
    /// conclude that an operator has turned the driver off.
    pub fn expect_docker(&self) {
        self.expects_docker.store(true, Relaxed);
    }

    /// Returns whether the driver for Docker is on, or will be once this daemon has started.
    fn is_docker_expected(&self) -> bool {
        self.expects_docker.load(Relaxed) || self.serves_docker()
    }

    pub fn serves_docker(&self) -> bool {
        self.serving.lock().is_some()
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
        self.needs_driver.load(Relaxed)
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
}

impl Inner {
    /// Takes over the files that the previous daemon left in the kernel.
    fn resume_volumes(&mut self, mount_dir: &Path) -> io::Result<()> {
        for (name, root) in mount_points::list_volumes(mount_dir)? {
            match RamFiles::resume(root).and_then(Volume::new) {
                Ok(volume) => drop(self.files.volumes.insert(name, volume)),
                Err(error) => tracing::warn!(name, %error, "cannot update a volume's secrets"),
            }
        }
        Ok(())
    }

    /// Reads the resumed files back. Until the managers answer, they are the source of the values.
    fn recover_sources(&mut self, state_dir: &Path, opens: &OpenLog) {
        for (name, volume) in &mut self.files.volumes {
            volume.is_shared =
                self.ledger.shown.contains_key(name) || engines::is_registered(state_dir, name);
            if volume.is_empty {
                continue;
            }

            let Some(manifest) = self.ledger.manifests.get(name) else { continue };
            let Some(source) = manifest.read_files(volume.files.root()) else { continue };
            if volume.is_shared && source.tag.is_none() {
                let reason = "the volume stayed readable while cofferd was not running";
                source.record_audit_gap(opens, reason);
            }
            self.files.sources.insert(name.clone(), source);
            self.files.inherited.insert(name.clone());
        }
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
