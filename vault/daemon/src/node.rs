//! This node's daemon. It starts outside any cluster, and becomes a manager with `cluster init`.

mod auto_unlock;
mod description;
pub mod existing;
mod force_new_cluster;
pub mod join;
mod leave;
mod locked;
mod nodes;
pub mod port;
mod restore;
mod roles;
mod tasks;
mod worker_role;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_agent::attach::Offers;
use coffer_agent::log_broker::Broker;
use coffer_agent::volumes::Volumes;
use coffer_agent::worker::{Worker, WorkerControl};
use coffer_agent::{AgentHandle, Delivery, HandedOverTask, Logs, RoleHandle};
use coffer_audit::secret_access;
use coffer_core::cluster::Cluster;
use coffer_core::cluster::settings::SettingsChange;
use coffer_core::id::NodeId;
use coffer_core::keys::seal::Kind;
use coffer_core::node::election::ElectionReason;
use coffer_core::node::{Availability, Role};
use coffer_core::time::Timestamp;
use coffer_manager::client::audit::Relay;
use coffer_manager::controllers::abandoned_runs::AbandonedRuns;
use coffer_manager::controllers::audit_heads::AuditHeads;
use coffer_manager::controllers::backup_schedule::BackupSchedule;
use coffer_manager::controllers::cases::Cases;
use coffer_manager::controllers::certificate_renewal::CertificateRenewal;
use coffer_manager::controllers::feature_level::FeatureLevel;
use coffer_manager::controllers::instance_checks::InstanceChecks;
use coffer_manager::controllers::join_token_rotation::JoinTokenRotation;
use coffer_manager::controllers::peer_key_rotation::PeerKeyRotation;
use coffer_manager::controllers::peer_poll::PeerPoll;
use coffer_manager::controllers::raft_membership::RaftMembership;
use coffer_manager::controllers::root_rotation::RootRotation;
use coffer_manager::controllers::scheduler::Scheduler;
use coffer_manager::controllers::secret_rollout::SecretRollout;
use coffer_manager::controllers::secret_rotation::SecretRotation;
use coffer_manager::controllers::stored_certificates::StoredCertificates;
use coffer_manager::controllers::timekeeper::Timekeeper;
use coffer_manager::controllers::trash_expiry::TrashExpiry;
use coffer_manager::controllers::workload_ca::WorkloadCa;
use coffer_manager::controllers::{self, data_key_rotation, manager_address};
use coffer_manager::metrics::Metrics;
use coffer_manager::recovery::restore::RestoreError;
use coffer_manager::{
    ClusterInitError, ClusterInitOptions, Limits, LockingError, Manager, ManagerError, ValueError,
    disk_lock, node_sessions,
};
use coffer_os::address::AddressError;
use coffer_os::completion::Completions;
use coffer_os::cpu_share::CpuShares;
use coffer_os::host_port::ResolvedHosts;
use coffer_os::poll_limiter::PollLimiter;
use coffer_os::side_runtime::{NICE, SideRuntime};
use coffer_pki::token::{JoinToken, RootDigest, TokenSecret};
use coffer_raft::View;
use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SupervisorClient;
use coffer_runner::{Confiner, Engine, NetworkPool, monitor_engine};
use coffer_storage::disk_key::DiskKeyError;
use parking_lot::RwLock;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use join::{JoinError, JoinOptions, JoinedNode};
use port::{Addresses, NodePort, ServeNodes};
use tasks::TaskDisposition;

/// How long a join waits without progress. Swarm uses the same timeout.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for readers to release a stopping manager.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The daemon's startup configuration.
pub struct Config {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub listen: SocketAddr,
    pub advertise: Option<SocketAddr>,
    /// The addresses of other managers, if they differ from those in their records.
    pub managers: ResolvedHosts,
    pub limits: Limits,
    pub is_rootless: bool,
    pub is_dedicated: bool,
    pub confiner: Confiner,
    /// The memory that this daemon may hold for tasks, in bytes.
    pub task_data_bytes: u64,
    pub starts_tasks: bool,
    /// The socket of the Docker Engine that runs this node's containers, if any.
    pub engine: Option<PathBuf>,
    pub network_pool: NetworkPool,
    /// The socket of the Docker Engine that `docker` can reach through our socket.
    pub docker_host: Option<PathBuf>,
    pub inheritance: Inheritance,
    /// Serves secrets to containers and systemd units that are not tasks. `None` on a rootless
    /// node.
    pub volumes: Option<Arc<Volumes>>,
    pub serve_nodes: ServeNodes,
}

/// The running tasks inherited from the previous daemon, and the supervisor client that is used to
/// pass tasks on to the next one.
#[derive(Default)]
pub struct Inheritance {
    pub(crate) supervisor: SupervisorClient,
    pub(crate) tasks: Vec<HandedOverTask>,
}

/// An error from a call to the daemon.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(
        "this node is not in a cluster: create one with 'coffer cluster init', or join one with 'coffer cluster join'"
    )]
    NotInACluster,
    #[error(
        "this manager is locked: give it the cluster's unlock key with 'coffer cluster unlock'"
    )]
    Locked,
    #[error(
        "this node is a worker, which cannot view or change the cluster: run the command on a manager, or use 'coffer login'"
    )]
    Worker,
    #[error(transparent)]
    Manager(#[from] coffer_manager::CallError),
    #[error(transparent)]
    Role(#[from] RoleError),
    #[error("cannot decrypt a cluster value: {0}")]
    Value(#[from] ValueError),
}

/// An error from creating, joining or restoring a cluster.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("already in a cluster")]
    Exists,
    #[error("this node is already in a cluster, but {0}. Nothing was changed")]
    Differs(String),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("cannot listen on the node port")]
    Port(#[source] std::io::Error),
    #[error(transparent)]
    Found(#[from] ClusterInitError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Locking(#[from] LockingError),
}

/// The default join tokens, and the address to join at.
pub struct Tokens {
    pub worker: Zeroizing<String>,
    pub manager: Zeroizing<String>,
    pub addr: String,
    pub index: u64,
}

/// A newly created cluster.
pub struct CreatedCluster {
    pub node_id: NodeId,
    pub tokens: Tokens,
    /// The first unlock key, if autolock is on.
    pub unlock_key: Option<coffer_manager::OpenedUnlockKey>,
}

/// The outcome of joining a cluster.
pub struct JoinOutcome {
    pub role: Role,
    /// Whether this node is a voter or has a worker session. If not, the join continues in the
    /// background.
    pub is_complete: bool,
}

/// This node's ID and address in the cluster.
pub struct LocalNode {
    pub node_id: NodeId,
    pub addr: String,
    pub index: u64,
}

pub use force_new_cluster::{ForceError, ForcePreview, ProbedManager};
pub use leave::LeaveError;
pub use locked::UnlockError;
pub use nodes::NodeChange;
pub use restore::RestoredCluster;
pub use roles::RoleError;

/// The daemon's shared state.
pub struct Daemon {
    /// A self-reference for background tasks.
    weak_self: Weak<Self>,
    config: Config,
    delivery: Arc<Delivery>,
    logs: Logs,
    /// The tasks of `coffer run` that are waiting for their clients, here or on a worker.
    pub(crate) offers: Arc<Offers>,
    manager: RwLock<Option<Arc<Manager>>>,
    worker: RwLock<Option<Arc<Worker>>>,
    locked: locked::LockedNode,
    /// The background tasks that run while this node is a manager.
    node_port_task: Mutex<Option<NodePortTask>>,
    /// The background tasks that run while this node is a worker.
    worker_task: Mutex<Option<worker_role::WorkerTask>>,
    /// Runs this node's tasks while it is in a cluster, in either role.
    agent: parking_lot::Mutex<Option<AgentHandle>>,
    /// A lock that serializes role changes such as init, join and leave. A second init waits for
    /// the first, and is then rejected.
    role_change: Mutex<()>,
    /// Limits the cryptographic work that nodes trigger: handshakes and certificate issuance.
    pub(crate) poll_limiter: Arc<PollLimiter>,
    /// Serves node connections when there are many of them.
    pub(crate) node_runtime: SideRuntime,
    /// Serves all callers except root.
    pub(crate) callers: SideRuntime,
    pub(crate) cpu_shares: CpuShares,
    /// The runtime for the agent. It has normal priority, because tasks inherit the agent's
    /// priority.
    tasks: SideRuntime,
    /// Tracks multi-step calls, which run to completion even if their client disconnects.
    pub(crate) completions: Completions,
    pub(crate) broker: Arc<Broker>,
    pub(crate) relay: Arc<Relay>,
    /// When this node's Docker Engine stopped responding, or `None` if it is responding.
    engine_silent_since: watch::Receiver<Option<Timestamp>>,
    /// Running tasks inherited from a previous daemon. They keep their current files until the
    /// agent adopts them.
    inherited: parking_lot::Mutex<Vec<HandedOverTask>>,
}

/// The sources of task output available to this manager.
#[derive(Clone)]
pub(crate) struct OutputSources {
    pub manager: Arc<Manager>,
    pub local: Logs,
    pub broker: Arc<Broker>,
}

/// The handles for stopping a manager's node port server.
struct NodePortTask {
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
}

impl Daemon {
    /// Starts the daemon, resuming the role recorded on disk.
    pub async fn start(config: Config, delivery: Delivery) -> Result<Arc<Self>, ManagerError> {
        let worker = Worker::open(&config.state_dir)?;
        let mut manager = None;
        let mut is_locked = false;
        if worker.is_none() {
            match Manager::open(&config.state_dir, config.limits.clone()).await {
                Err(ManagerError::DiskKey(DiskKeyError::Locked)) => is_locked = true,
                opened => manager = opened?,
            }
        }
        if is_locked {
            tracing::warn!("this manager is locked. Unlock it with: coffer cluster unlock");
        }

        let daemon = Self::assemble(config, delivery, is_locked);

        // This node may have been promoted or demoted while it was down. Hold the lock, so that it
        // acts on that only after the role on disk has started.
        let guard = daemon.role_change.lock().await;
        if let Some(worker) = worker {
            daemon.start_worker(worker).await;
        } else if let Some(manager) = manager {
            let bound = daemon.bind_node_port().await;
            let port = bound.map_err(|source| ManagerError::Io { file: "node port", source })?;
            daemon.start_loaded_manager(manager, port).await;
        } else if !is_locked && let Some(volumes) = daemon.volumes() {
            // Outside a cluster, no volume is placed here. Do not clear their files, because the
            // state may have been lost and be about to be restored.
            volumes.assign(BTreeMap::new());
        }
        drop(guard);
        Ok(daemon)
    }

    /// Creates a daemon that has no role yet, and starts its runtimes.
    fn assemble(mut config: Config, delivery: Delivery, is_locked: bool) -> Arc<Self> {
        let inherited = std::mem::take(&mut config.inheritance.tasks);
        let engine_silent_since = monitor_engine(config.engine.clone().map(Engine::at));
        Arc::new_cyclic(|weak_self| Self {
            weak_self: Weak::clone(weak_self),
            config,
            delivery: Arc::new(delivery),
            logs: Logs::default(),
            offers: Arc::default(),
            manager: RwLock::new(None),
            worker: RwLock::new(None),
            worker_task: Mutex::new(None),
            agent: parking_lot::Mutex::new(None),
            locked: locked::LockedNode::new(is_locked),
            role_change: Mutex::new(()),
            poll_limiter: Arc::new(PollLimiter::for_available_cores()),
            node_runtime: SideRuntime::start("cofferd-nodes", NICE),
            callers: SideRuntime::start("cofferd-callers", NICE),
            cpu_shares: CpuShares::new(SideRuntime::threads()),
            // Tasks inherit this runtime's niceness, so it stays at the default of 0.
            tasks: SideRuntime::start("cofferd-tasks", 0),
            completions: Completions::default(),
            broker: Arc::default(),
            relay: Arc::default(),
            engine_silent_since,
            inherited: parking_lot::Mutex::new(inherited),
            node_port_task: Mutex::new(None),
        })
    }

    /// Starts a manager that was loaded from disk.
    async fn start_loaded_manager(&self, manager: Manager, port: NodePort) {
        if let Err(error) = manager.consensus().wait_until_leader_if_alone().await {
            tracing::warn!(%error, "Raft is not ready yet");
        }
        let addr = self.config.advertise.map(|addr| addr.to_string());
        if addr.is_none() {
            manager_address::warn_if_address_not_local(&manager);
        }
        self.start_manager_at(Arc::new(manager), port, addr.unwrap_or_default()).await;
    }

    /// Returns the component that delivers secrets to this node's tasks.
    pub(crate) fn delivery(&self) -> Weak<Delivery> {
        Arc::downgrade(&self.delivery)
    }

    /// Returns the directory of this node's secret access log. Fails while the node is locked.
    pub(crate) fn access_log_dir(&self) -> Result<PathBuf, CallError> {
        if self.locked.is_locked() {
            return Err(CallError::Locked);
        }
        Ok(self.config.state_dir.join(secret_access::DIRECTORY))
    }

    /// Starts the manager role at the address in this node's record.
    async fn start_manager(&self, manager: Arc<Manager>, port: NodePort) {
        self.start_manager_at(manager, port, String::new()).await;
    }

    /// Starts the manager role: the controllers, the agent and the node port. Advertises `addr`
    /// unless it is empty.
    async fn start_manager_at(&self, manager: Arc<Manager>, port: NodePort, addr: String) {
        // An explicitly advertised address takes the place of the listen address in probes.
        let listen = if self.config.advertise.is_some() { None } else { Some(self.config.listen) };
        manager.probes().configure(addr.clone(), listen, self.config.managers.clone());

        self.spawn_controllers(&manager);
        let description = self.manager_description(addr);
        let silent_since = self.engine_silent_since.clone();
        tokio::spawn(manager_address::announce(Arc::clone(&manager), description, silent_since));

        self.set_agent_role(RoleHandle::Manager(Arc::clone(&manager)));
        let tls = Arc::clone(manager.tls());
        let rpc_handler = manager.consensus().rpc_handler();
        *self.manager.write() = Some(manager);

        // Serve the node port last, because its handlers look up the manager that was just stored.
        let Some(daemon) = self.weak_self.upgrade() else { return };
        let (stop, mut stop_requests) = watch::channel(false);
        let stopped = Box::pin(async move {
            // If the sender was dropped, the daemon is gone.
            stop_requests.wait_for(|stop| *stop).await.ok();
        });
        let serving = (self.config.serve_nodes)(port, tls, rpc_handler, daemon, stopped);
        let server = tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the node port server failed");
            }
        });
        *self.node_port_task.lock().await = Some(NodePortTask { stop, server });
    }

    /// Starts the loops that run until the manager stops.
    fn spawn_controllers(&self, manager: &Arc<Manager>) {
        tokio::spawn(controllers::run(Scheduler::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(AbandonedRuns::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(FeatureLevel, Arc::clone(manager)));
        tokio::spawn(data_key_rotation::sync_data_keys(Arc::clone(manager)));
        tokio::spawn(controllers::run(SecretRollout::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(SecretRotation, Arc::clone(manager)));
        tokio::spawn(controllers::run(Cases::default(), Arc::clone(manager)));
        let checks = InstanceChecks::with_excluded_ports(self.local_ports());
        tokio::spawn(controllers::run(checks, Arc::clone(manager)));
        tokio::spawn(controllers::run(JoinTokenRotation, Arc::clone(manager)));
        tokio::spawn(disk_lock::sync_disk_lock(Arc::clone(manager)));
        tokio::spawn(controllers::run(CertificateRenewal::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(WorkloadCa, Arc::clone(manager)));
        tokio::spawn(controllers::run(TrashExpiry, Arc::clone(manager)));
        tokio::spawn(controllers::run(RootRotation, Arc::clone(manager)));
        tokio::spawn(worker_role::run_manager(Weak::clone(&self.weak_self), Arc::clone(manager)));
        tokio::spawn(controllers::run(RaftMembership::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(BackupSchedule::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(AuditHeads::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(PeerPoll::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(Timekeeper::default(), Arc::clone(manager)));
        tokio::spawn(controllers::run(StoredCertificates::default(), Arc::clone(manager)));
        tokio::spawn(node_sessions::maintain_sessions(Arc::clone(manager)));
        tokio::spawn(node_sessions::send_assignments(Arc::clone(manager)));
        tokio::spawn(controllers::run(PeerKeyRotation, Arc::clone(manager)));
        tokio::spawn(crate::webhook::notify(Arc::clone(manager)));
    }

    /// Returns this node's manager, or the reason that there is none.
    pub fn manager(&self) -> Result<Arc<Manager>, CallError> {
        let manager = self.manager.read();
        manager.clone().ok_or_else(|| self.no_manager())
    }

    /// Returns the manager's wall time, or this machine's if there is no manager.
    pub(crate) fn wall_time(&self) -> Timestamp {
        self.manager().map_or_else(|_| coffer_os::clock::now(), |manager| manager.wall_time())
    }

    /// Fails if this node is already in a cluster, even a locked one.
    fn require_no_cluster(&self) -> Result<(), InitError> {
        match self.manager() {
            Ok(_) | Err(CallError::Worker) => Err(InitError::Exists),
            Err(CallError::Locked) => Err(CallError::Locked.into()),
            Err(_) => Ok(()),
        }
    }

    /// Returns whether this daemon runs as an unprivileged user.
    pub fn is_rootless(&self) -> bool {
        self.config.is_rootless
    }

    /// Returns the socket of the Docker Engine that can be reached through our socket.
    pub fn docker_host(&self) -> Option<&Path> {
        self.config.docker_host.as_deref()
    }

    /// Returns the counters that the metrics are built from.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.config.limits.meters
    }

    /// Returns a view that includes everything acknowledged before this call.
    pub async fn view(&self) -> Result<(Arc<Manager>, View), CallError> {
        let manager = self.manager()?;
        let view = manager.read().await?;
        Ok((manager, view))
    }

    /// Returns the sources of task output.
    pub(crate) fn output(&self, manager: Arc<Manager>) -> OutputSources {
        OutputSources { manager, local: self.logs.clone(), broker: Arc::clone(&self.broker) }
    }

    /// Creates a cluster with this node as its first manager.
    pub async fn init(
        &self,
        addresses: Addresses<'_>,
        autolock: bool,
        settings: SettingsChange,
    ) -> Result<CreatedCluster, InitError> {
        let _guard = self.role_change.lock().await;
        self.require_no_cluster()?;
        let (port, addr) = self.first_node_port(addresses).await?;
        let options =
            ClusterInitOptions { hostname: coffer_os::hostname(), addr, autolock, settings };
        let limits = self.config.limits.clone();
        let manager =
            Arc::new(coffer_manager::init_cluster(&self.config.state_dir, options, limits).await?);

        let node_id = manager.node_id();
        tracing::info!(node = %node_id, "cluster created");
        self.start_manager(Arc::clone(&manager), port).await;
        let unlock_key = manager.unlock_keys(coffer_raft::Freshness::Newest).await?.active;
        Ok(CreatedCluster { node_id, tokens: self.join_tokens().await?, unlock_key })
    }

    /// Joins a cluster in the role that the token grants. Returns once this node is a voter or has
    /// a worker session, or after a timeout.
    pub async fn join(
        &self,
        remote: String,
        token: Zeroizing<String>,
        availability: Availability,
        addresses: Addresses<'_>,
    ) -> Result<JoinOutcome, InitError> {
        let _guard = self.role_change.lock().await;

        // A worker that has lost its managers may return to their restored cluster.
        if let Some(worker) = self.worker()
            && worker.session_status().through.is_none()
        {
            let description = self.manager_description(worker.addresses().local_addr);
            let options =
                JoinOptions { remote, token, availability, description, returning: Some(worker) };
            let is_complete = Box::pin(self.rejoin(options)).await?;
            return Ok(JoinOutcome { role: Role::Worker, is_complete });
        }

        self.require_no_cluster()?;
        let (port, addr) = self.first_node_port(addresses).await?;
        let description = self.manager_description(addr);
        let options = JoinOptions { remote, token, availability, description, returning: None };
        let limits = self.config.limits.clone();

        match join::join(&self.config.state_dir, options, limits).await? {
            JoinedNode::Manager(manager) => {
                let manager = Arc::new(*manager);
                tracing::info!(node = %manager.node_id(), "joined as a manager");
                self.start_manager(Arc::clone(&manager), port).await;

                // The inner limit restarts whenever data arrives, so also limit the total time.
                let becoming_voter = manager.consensus().wait_until_voter(JOIN_TIMEOUT);
                let is_complete = timeout(JOIN_TIMEOUT, becoming_voter).await == Ok(true);
                Ok(JoinOutcome { role: Role::Manager, is_complete })
            }
            JoinedNode::Worker(worker) => {
                // Workers accept no connections.
                drop(port);
                tracing::info!(node = %worker.node_id(), "joined as a worker");
                let is_complete = self.start_worker_and_wait(*worker).await;
                Ok(JoinOutcome { role: Role::Worker, is_complete })
            }
        }
    }

    /// Returns the cluster record, and this node's ID and address.
    pub async fn cluster(&self) -> Result<(Arc<Cluster>, LocalNode), CallError> {
        let (manager, view) = self.view().await?;
        let node_id = manager.node_id();
        let addr = view.state.node(node_id).map_or_else(String::new, |node| node.addr.clone());
        let cluster = view.state.cluster().ok_or(CallError::NotInACluster)?;
        Ok((Arc::clone(cluster), LocalNode { node_id, addr, index: view.state.index() }))
    }

    /// Returns the default join tokens.
    pub async fn join_tokens(&self) -> Result<Tokens, CallError> {
        let manager = self.manager()?;
        // Wait for pending token rotations, so that the returned tokens do not become invalid a
        // moment later.
        manager.wait_for_token_rotation().await?;
        let (cluster, local) = self.cluster().await?;
        let token = |kind| -> Result<_, CallError> {
            let secret = manager.open_internal(&cluster, kind)?;
            let secret = secret.expose().try_into().map_err(|_| coffer_core::keys::seal::OpenError);
            let secret = TokenSecret::new(secret.map_err(ValueError::from)?);
            let root = RootDigest::of(&cluster.root_certificate);
            Ok(JoinToken { root, secret }.to_text())
        };
        Ok(Tokens {
            worker: token(Kind::WorkerToken)?,
            manager: token(Kind::ManagerToken)?,
            addr: local.addr,
            index: local.index,
        })
    }

    /// Waits for any init, join, leave, unlock or other role change to finish. Returns whether one
    /// was in progress.
    pub(crate) async fn finish_role_change(&self) -> bool {
        let is_running = self.role_change.try_lock().is_err();
        drop(self.role_change.lock().await);
        is_running
    }

    /// Stops the tasks, then consensus, then secret delivery.
    pub async fn shutdown(self: Arc<Self>) {
        // Wait for any role change in progress, so that the tasks that it starts are also stopped.
        let guard = self.role_change.lock().await;
        self.stop_worker(WorkerControl::Stop).await;
        self.stop_manager_and_tasks().await;
        tokio::join!(self.node_runtime.stop(), self.callers.stop(), self.tasks.stop());
        drop(guard);
        // The secrets file system stops with this daemon, so the supervisor must not pass it to the
        // next daemon.
        self.config.inheritance.supervisor.remove_descriptors(FILES);
        let delivery = Arc::into_inner(self).and_then(|daemon| Arc::into_inner(daemon.delivery));
        if let Some(delivery) = delivery {
            delivery.stop();
        }
    }

    /// Stops the manager and this node's tasks.
    async fn stop_manager_and_tasks(&self) {
        self.stop_managing(TaskDisposition::Stop).await;
    }

    /// Stops the manager and closes its files.
    async fn stop_managing(&self, tasks: TaskDisposition) {
        let Some(running) = self.node_port_task.lock().await.take() else { return };
        if let Ok(manager) = self.manager()
            && !manager.consensus().is_alone()
        {
            // Transfer leadership first, so that the cluster does not have to wait for an election.
            manager.consensus().hand_over(ElectionReason::Shutdown).await;
        }
        running.stop.send_replace(true);
        self.release_agent(tasks).await;
        let manager = self.manager.write().take();
        if let Some(manager) = &manager {
            manager.consensus().stop().await;
        }
        // Abort the server, because other managers never close their connections.
        running.server.abort();
        running.server.await.ok();
        if let Some(manager) = manager {
            wait_until_released(manager).await;
        }
    }
}

/// Waits until all other references to the manager are dropped. Until then, the manager keeps its
/// files open and may still write to its audit log.
async fn wait_until_released(manager: Arc<Manager>) {
    let released = async {
        while Arc::strong_count(&manager) > 1 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    if timeout(RELEASE_TIMEOUT, released).await.is_err() {
        tracing::warn!("a client is still reading from this manager");
    }
}
