//! A worker, which is any node that is not a manager. It maintains a session with the leader,
//! renews its own certificate, and becomes a manager when promoted. It receives its tasks and their
//! values from the managers.

mod assigned;
mod session;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::NODE_RENEW_CHECK_INTERVAL;
use coffer_core::limits::{
    HEALTH_READ_TIMEOUT, RENEW_CHECK_INTERVAL, RENEW_RETRY, SESSION_RETRY_FIRST,
};
use coffer_core::node::manager_list::{ListedManager, TrustedManagers};
use coffer_core::node::{Availability, Role};
use coffer_manager::client::certificate::{ANY_MANAGER, certify};
use coffer_manager::manager_poll::ManagerPoller;
use coffer_manager::{CLUSTER, ManagerError};
use coffer_memory::GuardError;
use coffer_os::host_port::ResolvedHosts;
use coffer_os::state_dir::StateDirError;
use coffer_os::{clock, entropy, simulation};
use coffer_pki::csr::{CreateCsrError, KeyAndCsr};
use coffer_pki::identity::{Claim, IdentityError, verify_chain};
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_pki::public::KeyDigest;
use coffer_pki::{Credentials, leaf};
use coffer_storage::dir::{Dir, replace, replace_and_wipe};
use coffer_storage::disk_key::{self, DiskKey};
use coffer_storage::home::{self, Home};
use coffer_storage::node::{self, Membership};
use coffer_storage::worker::Peer;
use coffer_storage::{identity, managers, rollovers, worker as known_file};
use coffer_tls::{Tls, TlsError};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;
use zeroize::Zeroizing;

pub use assigned::WorkerAssignments;
pub use coffer_storage::worker::WorkerAddresses;
pub use session::{LoopExit, WorkerControl, WorkerInfo, maintain_session};

/// The initial and maximum intervals between refreshes of the manager list.
const MANAGER_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const MANAGER_REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// An error from renewing a worker's certificate. The current certificate stays in use.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("cannot write this node's files")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Request(#[from] CreateCsrError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("a certificate is not valid PEM")]
    Pem(#[from] PemError),
    #[error("cannot parse a certificate")]
    Identity(#[from] IdentityError),
    #[error("cannot allocate memory for keys")]
    Memory(#[from] GuardError),
    #[error("cannot get a certificate from any manager: {0}")]
    NoManager(String),
    #[error("the daemon is shutting down")]
    Stopped,
}

/// A worker's persistent state.
pub struct WorkerFiles {
    pub dir: Arc<dyn Dir>,
    pub disk_key: DiskKey,
    pub membership: Membership,
    pub credentials: Credentials,
    pub addresses: WorkerAddresses,
    pub trusted: TrustedManagers,
}

/// The status of a worker's session with the managers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionStatus {
    /// The manager that the session goes through, or `None` if there is no session.
    pub through: Option<Peer>,
    pub availability: Option<Availability>,
}

/// This node in its worker role.
pub struct Worker {
    membership: Membership,
    dir: Arc<dyn Dir>,
    disk_key: DiskKey,
    tls: Tls,
    addresses: Mutex<WorkerAddresses>,
    /// The trusted managers and their keys.
    trusted: Mutex<TrustedManagers>,
    /// Serializes refreshes of the manager list, so that a slow one cannot undo a newer one.
    refreshing: tokio::sync::Mutex<()>,
    /// The addresses from `--manager-addr`. A server at one of them must still prove that it holds
    /// a known key.
    hints: ResolvedHosts,
    /// The manager list from the latest session. It comes from a single manager and is not trusted,
    /// so a change only prompts this worker to query all managers.
    announced: watch::Sender<Vec<Peer>>,
    session_status: watch::Sender<SessionStatus>,
    assigned: WorkerAssignments,
    /// Notified to request a certificate renewal.
    wants_renewal: Notify,
    /// The number of certificate renewals. The worker reconnects whenever it changes.
    renewed: watch::Sender<u64>,
    /// Serializes renewals. Holds any credentials that are in the node's record but have not been
    /// written to disk yet.
    renewing: tokio::sync::Mutex<Option<Arc<Credentials>>>,
}

impl WorkerFiles {
    /// Writes all files. The file that is written last marks the directory as belonging to a
    /// worker.
    pub fn write(&self) -> io::Result<()> {
        let dir = self.dir.as_ref();
        let key = self.disk_key.expose();
        let file = self.disk_key.to_file(&mut entropy::random::<24>);
        replace(dir, disk_key::NAME, &file)?;
        let identity_file = identity::to_file(&self.credentials, key, entropy::random());
        replace(dir, identity::NAME, &identity_file)?;
        replace(dir, node::NAME, &self.membership.to_file(key, entropy::random()))?;
        let context = self.membership.context();
        let file = managers::to_file(&self.trusted, key, &context, entropy::random());
        replace(dir, managers::NAME, &file)?;
        let addresses_file = self.addresses.to_file(key, &context, entropy::random());
        replace(dir, known_file::NAME, &addresses_file)
    }

    fn read(home: &dyn Home) -> Result<Self, ManagerError> {
        let path = Path::new(CLUSTER);
        let io_error = |file| move |source| ManagerError::Io { file, source };
        let dir = home.existing(CLUSTER).map_err(io_error(CLUSTER))?;
        // The previous daemon may have replaced a file, such as the key, without flushing its name.
        dir.flush().map_err(io_error(CLUSTER))?;
        let read = |name| {
            home.read_closed(&path.join(name)).map_err(|error| match error {
                StateDirError::Io { source, .. } => io_error(name)(source),
                error => error.into(),
            })
        };
        let disk_key = DiskKey::parse(&read(disk_key::NAME)?)?;
        let membership = Membership::parse(disk_key.expose(), &read(node::NAME)?)?;
        let credentials = identity::parse(disk_key.expose(), &read(identity::NAME)?)?;
        let addresses_file = read(known_file::NAME)?;
        let context = membership.context();
        let addresses = WorkerAddresses::parse(disk_key.expose(), &context, &addresses_file)?;
        let trusted = managers::parse(disk_key.expose(), &context, &read(managers::NAME)?)?;
        Ok(Self { dir, disk_key, membership, credentials, addresses, trusted })
    }
}

impl Worker {
    /// Creates a worker from its persistent state.
    pub fn from_files(files: WorkerFiles) -> Result<Self, TlsError> {
        let WorkerFiles { dir, disk_key, membership, credentials, addresses, trusted } = files;
        Ok(Self {
            membership,
            dir,
            disk_key,
            tls: Tls::new(&credentials)?,
            addresses: Mutex::new(addresses),
            trusted: Mutex::new(trusted),
            refreshing: tokio::sync::Mutex::new(()),
            hints: ResolvedHosts::default(),
            announced: watch::Sender::new(Vec::new()),
            session_status: watch::Sender::new(SessionStatus::default()),
            assigned: WorkerAssignments::default(),
            wants_renewal: Notify::new(),
            renewed: watch::Sender::new(0),
            renewing: tokio::sync::Mutex::new(None),
        })
    }

    /// Adds more addresses at which to look for managers.
    #[must_use]
    pub fn with_hints(self, hints: ResolvedHosts) -> Self {
        Self { hints, ..self }
    }

    /// Loads the worker from the state directory. Returns `None` if this node is not a worker.
    pub fn open(state_dir: &Path) -> Result<Option<Self>, ManagerError> {
        let home = home::at(state_dir);
        if !home.contains(&Path::new(CLUSTER).join(known_file::NAME)) {
            return Ok(None);
        }
        Ok(Some(
            Self::from_files(WorkerFiles::read(home.as_ref())?).map_err(ManagerError::Identity)?,
        ))
    }

    /// Returns this node's identity in the cluster.
    pub fn membership(&self) -> Membership {
        self.membership
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.membership.node
    }

    /// Returns the directory that holds this worker's files.
    pub fn dir(&self) -> &dyn Dir {
        self.dir.as_ref()
    }

    /// Returns this worker's assignments.
    pub fn assigned(&self) -> &WorkerAssignments {
        &self.assigned
    }

    /// Returns the status of the session with the managers.
    pub fn session_status(&self) -> SessionStatus {
        self.session_status.borrow().clone()
    }

    /// Asks the leader to perform a linearizable read, and returns whether it succeeded in time.
    pub async fn can_read(&self) -> bool {
        let read = async {
            // Retry, because a new session is needed after an election.
            while self.assigned.report(&[]).await.is_err() {
                sleep(SESSION_RETRY_FIRST).await;
            }
        };
        timeout(HEALTH_READ_TIMEOUT, read).await.is_ok()
    }

    /// Waits until the worker has a session, and has got its first update.
    pub async fn wait_for_session(&self) {
        let mut receiver = self.session_status.subscribe();
        // This cannot fail, because the worker owns the sender.
        receiver
            .wait_for(|status| status.through.is_some() && status.availability.is_some())
            .await
            .ok();
    }

    /// Returns this worker's own address and the managers' addresses.
    pub fn addresses(&self) -> WorkerAddresses {
        self.addresses.lock().clone()
    }

    /// Returns the identity claimed by this worker's certificate.
    pub fn claim(&self) -> Result<Claim, WorkerError> {
        let chain = pem_to_der(&self.tls.chain())?;
        Ok(Claim::from_der(chain.first().map_or(&[], Vec::as_slice))?)
    }

    /// Reads this worker's credentials from its identity file.
    pub fn credentials(&self) -> Result<Credentials, ManagerError> {
        let io_error = |source| ManagerError::Io { file: identity::NAME, source };
        let file = Zeroizing::new(self.dir.read(identity::NAME).map_err(io_error)?);
        Ok(identity::parse(self.disk_key.expose(), &file)?)
    }

    /// Returns the managers that this worker trusts, with their keys.
    fn trusted_managers(&self) -> TrustedManagers {
        self.trusted.lock().clone()
    }

    /// Returns a TLS client configuration that accepts only known managers. A valid certificate is
    /// not enough.
    pub fn tls_client_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let trusted = self.trusted_managers();
        let keys = trusted.managers.iter().flat_map(|manager| &manager.keys);
        self.tls.pinned_client(keys.map(|key| KeyDigest::from_bytes(key.0)).collect())
    }

    /// Opens a connection that the session's manager serves itself, even if it is a follower.
    pub(crate) async fn dial_directly(&self) -> Result<Channel, Status> {
        let peer = self.session_status().through;
        let peer =
            peer.ok_or_else(|| Status::unavailable("this node has no session with a manager"))?;
        let channel = session::dial_with_key_refresh(self, &peer.addr, ANY_MANAGER).await;
        channel.map_err(|_| Status::unavailable(format!("cannot connect to {}", peer.addr)))
    }

    /// Returns whether the given list matches this worker's known managers.
    fn has_same_managers(&self, managers: &[Peer]) -> bool {
        let endpoints = |managers: &[Peer]| -> BTreeSet<(String, String)> {
            let reachable = managers.iter().filter(|peer| !peer.addr.is_empty());
            reachable.map(|peer| (peer.node_id.clone(), peer.addr.clone())).collect()
        };
        endpoints(managers) == endpoints(&self.addresses().managers)
    }

    /// Refreshes the manager list by querying the known managers. No single manager can replace the
    /// list on its own.
    pub(crate) async fn refresh_managers(&self) -> io::Result<()> {
        self.poll_managers(self.poller()).await
    }

    fn poller(&self) -> ManagerPoller<'_> {
        ManagerPoller { tls: &self.tls, cluster: self.membership.cluster, is_by_key: false }
    }

    /// Asks every known address for the list of managers, and saves the result if it has changed.
    async fn poll_managers(&self, poller: ManagerPoller<'_>) -> io::Result<()> {
        let _guard = self.refreshing.lock().await;
        let trusted = self.trusted_managers();
        let known_peers = self.addresses().managers;
        let addrs = trusted
            .candidates()
            .into_iter()
            .map(|manager| manager.addr)
            .chain(known_peers.into_iter().map(|peer| peer.addr))
            .chain(self.hints.addresses())
            .filter(|addr| !addr.is_empty())
            .collect();

        let responses = poller.poll_known_managers(&trusted.candidates(), addrs).await;
        let updated = trusted.clone().updated_from(&responses);

        // The addresses are saved apart from the trusted managers, so either may be out of date.
        let is_unchanged =
            updated == trusted && self.addresses().managers == peers(&updated.managers);
        if responses.is_empty() || is_unchanged {
            return Ok(());
        }

        let names: Vec<_> = updated.managers.iter().map(|manager| manager.id.as_str()).collect();
        tracing::info!(managers = names.join(" "), "this worker's managers changed");
        self.save_managers(updated)
    }

    fn save_managers(&self, trusted: TrustedManagers) -> io::Result<()> {
        let key = self.disk_key.expose();
        let context = self.membership.context();
        let file = managers::to_file(&trusted, key, &context, entropy::random());
        replace(self.dir.as_ref(), managers::NAME, &file)?;
        let mut addresses = self.addresses.lock();
        if !trusted.managers.is_empty() {
            addresses.managers = peers(&trusted.managers);
        }
        let file = addresses.to_file(key, &context, entropy::random());
        *self.trusted.lock() = trusted;
        replace(self.dir.as_ref(), known_file::NAME, &file)
    }

    /// Returns the managers in random order, to spread workers across them.
    fn managers(&self) -> Vec<Peer> {
        let mut managers = self.addresses().managers;
        let mut shuffled: Vec<(u64, Peer)> =
            managers.drain(..).map(|peer| (u64::from_le_bytes(entropy::random()), peer)).collect();
        shuffled.sort_by_key(|(rank, _)| *rank);
        shuffled.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Switches to a new root CA bundle, provided that it validates this worker's own certificate.
    async fn trust_roots(&self, roots: &str) -> Result<(), WorkerError> {
        let _guard = self.renewing.lock().await;
        if roots.is_empty() || *self.tls.roots() == *roots {
            return Ok(());
        }
        let chain = pem_to_der(&self.tls.chain())?;
        let chain: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        verify_chain(&chain, roots, clock::now().secs())?;
        let mut credentials = self.credentials().map_err(io::Error::other)?;
        roots.clone_into(&mut credentials.roots);
        // Keep existing connections, because this node's own identity has not changed.
        self.write(&credentials)
    }

    fn install_credentials(&self, credentials: &Credentials) -> Result<(), WorkerError> {
        self.write(credentials)?;
        self.renewed.send_modify(|count| *count += 1);
        Ok(())
    }

    fn write(&self, credentials: &Credentials) -> Result<(), WorkerError> {
        // Fail before overwriting the old credentials if the certificate does not match the key.
        Tls::new(credentials)?;
        let in_use = self.credentials().map_err(io::Error::other)?;
        rollovers::append(self.dir(), self.membership, &in_use.key, &credentials.key)?;
        let file = identity::to_file(credentials, self.disk_key.expose(), entropy::random());
        replace_and_wipe(self.dir.as_ref(), identity::NAME, &file)?;
        Ok(self.tls.replace_credentials(credentials)?)
    }

    /// Generates a key and obtains a certificate for the role in the node's record. If saving them
    /// fails, the next call retries with the same credentials.
    pub async fn renew(&self) -> Result<(), WorkerError> {
        let mut unwritten = self.renewing.lock().await;
        let credentials = match unwritten.take() {
            Some(credentials) => credentials,
            None => Arc::new(self.request_certificate().await?),
        };
        *unwritten = Some(Arc::clone(&credentials));
        self.install_credentials(&credentials)?;
        *unwritten = None;
        tracing::info!("this worker has a new certificate");
        Ok(())
    }

    async fn request_certificate(&self) -> Result<Credentials, WorkerError> {
        let key_and_csr = KeyAndCsr::generate(&entropy::source())?;
        if let Ok(credentials) = self.ask_known_managers(&key_and_csr).await {
            return Ok(credentials);
        }

        // The managers may have replaced their keys while this node was away.
        self.poll_managers(ManagerPoller { is_by_key: true, ..self.poller() }).await?;
        self.ask_known_managers(&key_and_csr).await
    }

    async fn ask_known_managers(&self, csr: &KeyAndCsr) -> Result<Credentials, WorkerError> {
        let client = self.tls_client_config()?;
        let mut reason = "no managers are known".to_owned();
        for peer in self.managers() {
            match certify(&peer.addr, &self.tls, &client, self.node_id(), csr).await {
                Ok((credentials, _)) => return Ok(credentials),
                Err(error) => reason = coffer_os::error_chain::chain(&error),
            }
        }
        Err(WorkerError::NoManager(reason))
    }

    /// Returns whether this worker's certificate has the given role.
    fn is_certified(&self, role: Role) -> bool {
        let expected = match role {
            Role::Worker => leaf::Role::Worker,
            Role::Manager => leaf::Role::Manager,
        };
        self.claim().is_ok_and(|claim| claim.role == expected)
    }
}

/// Returns the managers' IDs and addresses.
pub fn peers(managers: &[ListedManager]) -> Vec<Peer> {
    let to_peer = |manager: &ListedManager| Peer {
        node_id: manager.id.to_string(),
        addr: manager.addr.clone(),
    };
    managers.iter().map(to_peer).collect()
}

/// Keeps refreshing the manager list while it differs from the one in the session, since some
/// managers learn of a change later than others. Never returns.
pub async fn refresh_managers_loop(worker: &Worker) {
    let mut announced = worker.announced.subscribe();
    let mut pause = MANAGER_REFRESH_INTERVAL;
    loop {
        // This cannot fail, because the worker owns the sender.
        announced
            .wait_for(|announced| !announced.is_empty() && !worker.has_same_managers(announced))
            .await
            .ok();
        if let Err(error) = worker.refresh_managers().await {
            tracing::warn!(%error, "cannot save the manager list");
        }
        sleep(pause).await;
        let is_settled = worker.has_same_managers(&announced.borrow());
        pause = if is_settled {
            MANAGER_REFRESH_INTERVAL
        } else {
            (pause * 2).min(MANAGER_REFRESH_INTERVAL_MAX)
        };
    }
}

/// Renews the certificate whenever a renewal is due or requested. Never returns.
pub async fn renew_certificate_loop(worker: &Worker) {
    // Spread out the renewals of workers whose certificates were issued together.
    let jitter = u32::from_le_bytes(entropy::random());

    loop {
        // Wait in steps and recalculate, because the clock or the certificate may change meanwhile.
        let remaining = Duration::from_secs(secs_until_renewal(worker, jitter));
        let renewal_request = worker.wants_renewal.notified();
        let pause = remaining.min(NODE_RENEW_CHECK_INTERVAL);
        let should_renew = remaining.is_zero() || timeout(pause, renewal_request).await.is_ok();
        if !should_renew {
            continue;
        }

        if let Err(error) = worker.renew().await {
            let error = coffer_os::error_chain::chain(&error);
            tracing::warn!(error, "cannot renew this worker's certificate; retrying");
            // Retry by requesting another renewal.
            sleep(RENEW_RETRY).await;
            worker.wants_renewal.notify_one();
        } else if secs_until_renewal(worker, jitter) == 0 {
            tracing::warn!("this worker's new certificate is already due: check its clock");
            // While the clock is wrong, every new certificate is due at once. Wait for the longer
            // of the two intervals, or this worker would keep asking for new ones.
            timeout(RENEW_CHECK_INTERVAL, worker.wants_renewal.notified()).await.ok();
        }
    }
}

fn secs_until_renewal(worker: &Worker, jitter: u32) -> u64 {
    let Ok(claim) = worker.claim() else { return 0 };
    // If the managers accept the certificate, it is valid, and this node's clock is behind.
    let is_accepted = worker.session_status().through.is_some();
    let earliest_secs = if is_accepted { claim.not_before_secs } else { 0 };
    let now_secs = clock::now().secs().max(earliest_secs);
    coffer_pki::renewal::due_secs(&claim, jitter, now_secs).saturating_sub(now_secs)
}

/// Writes a new worker's files on a blocking thread, and returns the worker.
pub async fn create_worker(files: WorkerFiles) -> Result<Worker, WorkerError> {
    let files = simulation::blocking(move || files.write().map(|()| files)).await;
    Ok(Worker::from_files(files.map_err(|_| WorkerError::Stopped)??)?)
}
