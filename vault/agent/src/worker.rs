//! A worker: a node that is no manager. It keeps a session with whoever leads, renews its own certificate, and
//! becomes a manager when it is told so. What its tasks are and read, the managers tell it.

mod assigned;
mod session;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::{
    HEALTH_READ_TIMEOUT, RENEW_LOOK_EVERY, RENEW_RETRY, SESSION_RETRY_FIRST,
};
use coffer_core::node::manager_list::{ListedManager, Remembered};
use coffer_core::node::{Availability, Role};
use coffer_manager::client::certificate::certify;
use coffer_manager::manager_poll::Asker;
use coffer_manager::{CLUSTER, ManagerError};
use coffer_memory::GuardError;
use coffer_os::state_dir::HomeError;
use coffer_os::{clock, entropy, simulation};
use coffer_pki::csr::{Fresh, MakeError};
use coffer_pki::identity::{Claim, IdentityError, verify_chain};
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_pki::public::KeyDigest;
use coffer_pki::{Credentials, leaf};
use coffer_storage::diskkey::{self, DiskKey};
use coffer_storage::folder::{Folder, replace, replace_and_wipe};
use coffer_storage::home::{self, Home};
use coffer_storage::node::{self, Membership};
use coffer_storage::worker::Peer;
use coffer_storage::{identity, managers, rollovers, worker as known_file};
use coffer_tls::{Tls, TlsError};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

pub use assigned::Assigned;
pub use coffer_storage::worker::Known;
pub use session::{Ended, Said, Word, keep_session};

/// Between two times that the managers are asked who they are, at first and at most.
const MANAGERS_AGAIN: Duration = Duration::from_secs(1);
const MANAGERS_AGAIN_MAX: Duration = Duration::from_secs(30);

/// Why a worker has no newer certificate. The one that is in use stays.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("cannot write this node's files")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Request(#[from] MakeError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("a certificate is not PEM")]
    Pem(#[from] PemError),
    #[error("a certificate does not read")]
    Identity(#[from] IdentityError),
    #[error("no memory for keys")]
    Memory(#[from] GuardError),
    #[error("no manager gives one: {0}")]
    NoManager(String),
    #[error("stopped")]
    Stopped,
}

/// What a worker is made of.
pub struct WorkerFiles {
    pub folder: Arc<dyn Folder>,
    pub disk_key: DiskKey,
    pub membership: Membership,
    pub credentials: Credentials,
    pub known: Known,
    pub remembered: Remembered,
}

/// How it stands with the managers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The manager that it has a session through; none while it has none.
    pub through: Option<Peer>,
    pub availability: Option<Availability>,
}

/// This node as a worker.
pub struct Worker {
    membership: Membership,
    folder: Arc<dyn Folder>,
    disk_key: DiskKey,
    tls: Tls,
    known: Mutex<Known>,
    /// The managers by their keys.
    remembered: Mutex<Remembered>,
    /// The addresses of `--manager-addr`. Whoever answers there must still prove a known key.
    hints: Vec<SocketAddr>,
    /// The managers as the last session told them. One manager's word: a reason to ask all of them.
    told: watch::Sender<Vec<Peer>>,
    seen: watch::Sender<Seen>,
    assigned: Assigned,
    /// Somebody wants a newer certificate.
    wants_renewal: Notify,
    /// Counts certificates: connections are made anew with each.
    renewed: watch::Sender<u64>,
    /// One at a time. Holds a pair that the record knows and the file does not have yet.
    renewing: tokio::sync::Mutex<Option<Arc<Credentials>>>,
}

impl WorkerFiles {
    /// Writes them all. The last one makes the folder a worker's.
    pub fn write(&self) -> io::Result<()> {
        let (folder, key) = (self.folder.as_ref(), self.disk_key.expose());
        let file = self.disk_key.to_file(&mut entropy::random::<24>);
        replace(folder, diskkey::NAME, &file)?;
        let own = identity::to_file(&self.credentials, key, entropy::random());
        replace(folder, identity::NAME, &own)?;
        replace(folder, node::NAME, &self.membership.to_file(key, entropy::random()))?;
        let context = self.membership.context();
        let file = managers::to_file(&self.remembered, key, &context, entropy::random());
        replace(folder, managers::NAME, &file)?;
        let known = self.known.to_file(key, &context, entropy::random());
        replace(folder, known_file::NAME, &known)
    }

    fn read(home: &dyn Home) -> Result<Self, ManagerError> {
        let path = Path::new(CLUSTER);
        let io = |file| move |source| ManagerError::Io { file, source };
        let folder = home.existing(CLUSTER).map_err(io(CLUSTER))?;
        let read = |name| {
            home.read_closed(&path.join(name)).map_err(|error| match error {
                HomeError::Io { source, .. } => io(name)(source),
                open => open.into(),
            })
        };
        let disk_key = DiskKey::parse(&read(diskkey::NAME)?)?;
        let membership = Membership::parse(disk_key.expose(), &read(node::NAME)?)?;
        let credentials = identity::parse(disk_key.expose(), &read(identity::NAME)?)?;
        let known = read(known_file::NAME)?;
        let context = membership.context();
        let known = Known::parse(disk_key.expose(), &context, &known)?;
        let remembered = managers::parse(disk_key.expose(), &context, &read(managers::NAME)?)?;
        Ok(Self { folder, disk_key, membership, credentials, known, remembered })
    }
}

impl Worker {
    /// Takes its files up.
    pub fn of(files: WorkerFiles) -> Result<Self, TlsError> {
        let WorkerFiles { folder, disk_key, membership, credentials, known, remembered } = files;
        Ok(Self {
            membership,
            folder,
            disk_key,
            tls: Tls::new(&credentials)?,
            known: Mutex::new(known),
            remembered: Mutex::new(remembered),
            hints: Vec::new(),
            told: watch::Sender::new(Vec::new()),
            seen: watch::Sender::new(Seen::default()),
            assigned: Assigned::default(),
            wants_renewal: Notify::new(),
            renewed: watch::Sender::new(0),
            renewing: tokio::sync::Mutex::new(None),
        })
    }

    /// Also looks for its managers at these addresses.
    #[must_use]
    pub fn with_hints(self, hints: Vec<SocketAddr>) -> Self {
        Self { hints, ..self }
    }

    /// Opens the files of the cluster that this node is a worker of; `None` if it is none.
    pub fn open(state_dir: &Path) -> Result<Option<Self>, ManagerError> {
        let home = home::at(state_dir);
        if !home.contains(&Path::new(CLUSTER).join(known_file::NAME)) {
            return Ok(None);
        }
        Ok(Some(Self::of(WorkerFiles::read(home.as_ref())?).map_err(ManagerError::Identity)?))
    }

    /// Who this node is.
    pub fn membership(&self) -> Membership {
        self.membership
    }

    /// This node's ID.
    pub fn node_id(&self) -> NodeId {
        self.membership.node
    }

    /// Returns the folder with this worker's files.
    pub fn folder(&self) -> &dyn Folder {
        self.folder.as_ref()
    }

    /// What it is to do.
    pub fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// How it stands with the managers.
    pub fn seen(&self) -> Seen {
        self.seen.borrow().clone()
    }

    /// Has the leader make a linearizable read, and returns whether that succeeded in time.
    pub async fn can_read(&self) -> bool {
        let read = async {
            // After an election it takes a new session.
            while self.assigned.report(&[]).await.is_err() {
                sleep(SESSION_RETRY_FIRST).await;
            }
        };
        timeout(HEALTH_READ_TIMEOUT, read).await.is_ok()
    }

    /// Returns once it has a session.
    pub async fn in_session(&self) {
        let mut seen = self.seen.subscribe();
        // The sender is this worker's own.
        seen.wait_for(|seen| seen.through.is_some()).await.ok();
    }

    /// Where it is reached itself, and where managers are.
    pub fn known(&self) -> Known {
        self.known.lock().clone()
    }

    /// What its certificate says.
    pub fn claim(&self) -> Result<Claim, WorkerError> {
        let chain = pem_to_der(&self.tls.chain())?;
        Ok(Claim::of(chain.first().map_or(&[], Vec::as_slice))?)
    }

    /// What it proves itself with, as its file holds it.
    pub fn credentials(&self) -> Result<Credentials, ManagerError> {
        let io = |source| ManagerError::Io { file: identity::NAME, source };
        let file = Zeroizing::new(self.folder.read(identity::NAME).map_err(io)?);
        Ok(identity::parse(self.disk_key.expose(), &file)?)
    }

    /// Whom this worker obeys, by their keys.
    fn remembered(&self) -> Remembered {
        self.remembered.lock().clone()
    }

    /// For connections to managers that are known here, whoever else has a certificate.
    pub fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let remembered = self.remembered();
        let keys = remembered.managers.iter().flat_map(|manager| &manager.keys);
        self.tls.client_of(keys.map(|key| KeyDigest::from_bytes(key.0)).collect())
    }

    /// Whether those are the managers that this worker obeys.
    fn obeys(&self, managers: &[Peer]) -> bool {
        let places = |managers: &[Peer]| -> BTreeSet<(String, String)> {
            let reached = managers.iter().filter(|one| !one.addr.is_empty());
            reached.map(|one| (one.node_id.clone(), one.addr.clone())).collect()
        };
        places(managers) == places(&self.known().managers)
    }

    /// Asks the managers who they are. No single one of them can put others in their place.
    pub(crate) async fn ask_managers(&self) -> io::Result<()> {
        let (before, known) = (self.remembered(), self.known().managers);
        let addrs = before
            .known()
            .into_iter()
            .map(|one| one.addr)
            .chain(known.into_iter().map(|one| one.addr))
            .chain(self.hints.iter().map(ToString::to_string));
        let addrs = addrs.filter(|addr| !addr.is_empty()).collect();
        let asker = Asker { tls: &self.tls, cluster: self.membership.cluster };
        let said = asker.ask_known(&before.known(), addrs).await;
        let after = before.clone().after(&said);
        let is_known = after == before && self.known().managers == peers(&after.managers);
        if said.is_empty() || is_known {
            return Ok(());
        }
        let names: Vec<_> = after.managers.iter().map(|one| one.id.as_str()).collect();
        tracing::info!(managers = names.join(" "), "this worker's managers changed");
        self.remember(after)
    }

    fn remember(&self, remembered: Remembered) -> io::Result<()> {
        let (key, context) = (self.disk_key.expose(), self.membership.context());
        let file = managers::to_file(&remembered, key, &context, entropy::random());
        replace(self.folder.as_ref(), managers::NAME, &file)?;
        let mut known = self.known.lock();
        if !remembered.managers.is_empty() {
            known.managers = peers(&remembered.managers);
        }
        let file = known.to_file(key, &context, entropy::random());
        *self.remembered.lock() = remembered;
        replace(self.folder.as_ref(), known_file::NAME, &file)
    }

    /// The managers in an order by chance, so that workers spread over them.
    fn managers(&self) -> Vec<Peer> {
        let mut managers = self.known().managers;
        let mut drawn: Vec<(u64, Peer)> =
            managers.drain(..).map(|peer| (u64::from_le_bytes(entropy::random()), peer)).collect();
        drawn.sort_by_key(|(draw, _)| *draw);
        drawn.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Believes another bundle, if its own certificate holds under it.
    async fn believe(&self, roots: &str) -> Result<(), WorkerError> {
        let _alone = self.renewing.lock().await;
        if roots.is_empty() || *self.tls.roots() == *roots {
            return Ok(());
        }
        let chain = pem_to_der(&self.tls.chain())?;
        let chain: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        verify_chain(&chain, roots, clock::now().secs())?;
        let mut credentials = self.credentials().map_err(io::Error::other)?;
        roots.clone_into(&mut credentials.roots);
        // Its connections stay: nothing about this node itself changed.
        self.write(&credentials)
    }

    fn take_up(&self, credentials: &Credentials) -> Result<(), WorkerError> {
        self.write(credentials)?;
        self.renewed.send_modify(|count| *count += 1);
        Ok(())
    }

    fn write(&self, credentials: &Credentials) -> Result<(), WorkerError> {
        // Refused here if certificate and key do not fit each other: the old ones stay then.
        Tls::new(credentials)?;
        let in_use = self.credentials().map_err(io::Error::other)?;
        rollovers::append(self.folder(), self.membership, &in_use.key, &credentials.key)?;
        let file = identity::to_file(credentials, self.disk_key.expose(), entropy::random());
        replace_and_wipe(self.folder.as_ref(), identity::NAME, &file)?;
        Ok(self.tls.exchange(credentials)?)
    }

    /// A new key and a certificate for it, of the role that the record says. What cannot be written is tried again,
    /// and not made again.
    pub async fn renew(&self) -> Result<(), WorkerError> {
        let mut unwritten = self.renewing.lock().await;
        let credentials = match unwritten.take() {
            Some(credentials) => credentials,
            None => Arc::new(self.issued().await?),
        };
        *unwritten = Some(Arc::clone(&credentials));
        self.take_up(&credentials)?;
        *unwritten = None;
        tracing::info!("this worker has a new certificate");
        Ok(())
    }

    async fn issued(&self) -> Result<Credentials, WorkerError> {
        let own = Fresh::draw(&entropy::source())?;
        let mut why = "none is known".to_owned();
        for peer in self.managers() {
            match certify(&peer.addr, &self.tls, self.node_id(), &own).await {
                Ok((issued, _)) => return Ok(issued),
                Err(error) => why = coffer_os::error_chain::chain(&error),
            }
        }
        Err(WorkerError::NoManager(why))
    }

    /// Whether its certificate says what it was told that it is.
    fn is_certified(&self, role: Role) -> bool {
        let wanted = match role {
            Role::Worker => leaf::Role::Worker,
            Role::Manager => leaf::Role::Manager,
        };
        self.claim().is_ok_and(|claim| claim.role == wanted)
    }
}

/// Where managers are.
pub fn peers(managers: &[ListedManager]) -> Vec<Peer> {
    let peer = |one: &ListedManager| Peer { node_id: one.id.to_string(), addr: one.addr.clone() };
    managers.iter().map(peer).collect()
}

/// Asks the managers who they are as long as a session says that they are others: some hear of a change later than others.
/// Runs for ever.
pub async fn keep_managers(worker: &Worker) {
    let mut told = worker.told.subscribe();
    let mut pause = MANAGERS_AGAIN;
    loop {
        // The sender is this worker's own.
        told.wait_for(|told| !told.is_empty() && !worker.obeys(told)).await.ok();
        if let Err(error) = worker.ask_managers().await {
            tracing::warn!(%error, "cannot write down who the managers are");
        }
        sleep(pause).await;
        let is_settled = worker.obeys(&told.borrow());
        pause = if is_settled { MANAGERS_AGAIN } else { (pause * 2).min(MANAGERS_AGAIN_MAX) };
    }
}

/// Renews the certificate when it is due, or wanted. Runs for ever.
pub async fn keep_certificate(worker: &Worker) {
    let draw = u32::from_le_bytes(entropy::random());
    loop {
        let due = worker.claim().map_or(0, |claim| coffer_pki::renewal::due(&claim, draw));
        let left = Duration::from_secs(due.saturating_sub(clock::now().secs()));
        let is_wanted = if left.is_zero() {
            true
        } else {
            let wanted = worker.wants_renewal.notified();
            timeout(left.min(RENEW_LOOK_EVERY), wanted).await.is_ok()
        };
        if !is_wanted {
            continue;
        }
        if let Err(error) = worker.renew().await {
            let error = coffer_os::error_chain::chain(&error);
            tracing::warn!(error, "this worker's certificate was not renewed; it is tried again");
            // In vain: as if it were wanted again.
            sleep(RENEW_RETRY).await;
            worker.wants_renewal.notify_one();
        }
    }
}

/// Writes a worker's files beside everything else.
pub async fn found(files: WorkerFiles) -> Result<Worker, WorkerError> {
    let files = simulation::blocking(move || files.write().map(|()| files)).await;
    Ok(Worker::of(files.map_err(|_| WorkerError::Stopped)??)?)
}
