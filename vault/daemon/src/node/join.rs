//! Joins a cluster. The node verifies the root CA against the token's digest and obtains a
//! certificate. A manager is also admitted to Raft and receives the data keys.
//!
//! All files are written to a draft directory first, as when a cluster is created.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coffer_agent::worker::{self, Worker, WorkerAddresses, WorkerError, WorkerFiles};
use coffer_core::feature::{MOVE_FROM_0_10, PROTOCOL};
use coffer_core::id::{ClusterId, IdError, NodeId};
use coffer_core::limits::JOIN_CLOCKS_APART_SECS_MAX;
use coffer_core::node::Availability;
use coffer_core::node::manager_list::{ListedManager, TrustedManagers};
use coffer_core::state::command::ManagerDescription;
use coffer_manager::client::ca::RecordClaim;
use coffer_manager::client::certificate::ANY_MANAGER;
use coffer_manager::manager_poll::ManagerPoller;
use coffer_manager::own_certificate::RenewError;
use coffer_manager::{CLUSTER, DRAFT, Files, Limits, Manager, ManagerError, client};
use coffer_memory::GuardError;
use coffer_os::host_port::{HostPort, HostPortError};
use coffer_os::{address, clock, entropy};
use coffer_pki::csr::{CreateCsrError, KeyAndCsr};
use coffer_pki::identity::{Claim, IdentityError, verify_chain};
use coffer_pki::leaf::Role;
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_pki::public::KeyDigest;
use coffer_pki::token::{JoinToken, RootDigest, TokenError};
use coffer_pki::{Credentials, rollover};
use coffer_storage::dir::{Dir, replace};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::node::Membership;
use coffer_storage::peer::PeerKeys;
use coffer_storage::worker::Peer;
use coffer_storage::{home, managers, rollovers};
use coffer_tls::{Tls, TlsError, dial_once, dial_with_chain};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustls::ClientConfig;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use zeroize::Zeroizing;

/// The placeholder Raft ID for workers. Managers' IDs start at 1.
const NO_RAFT_ID: u64 = 0;
/// The number of join attempts when the connection fails, and the delay between them.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long to keep retrying a first connection that times out.
const RETRY_TIMEOUTS_FOR: Duration = Duration::from_secs(15);

/// The parameters for joining a cluster.
pub struct JoinOptions {
    /// A manager's host name or IP address, with an optional port.
    pub remote: String,
    pub token: Zeroizing<String>,
    pub availability: Availability,
    pub description: ManagerDescription,
    /// The worker that this node has been so far, if it returns to a restored cluster.
    pub returning: Option<Arc<Worker>>,
}

/// A node's role after it has joined.
pub enum JoinedNode {
    Manager(Box<Manager>),
    Worker(Box<Worker>),
}

/// An error from joining a cluster. No local state remains, but the cluster may keep a record of
/// the node.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("{0}. Copy the whole token (SWMTKN-1-...) from 'coffer cluster join-token'")]
    Token(TokenError),
    #[error(transparent)]
    Address(#[from] HostPortError),
    #[error(
        "cannot reach a manager at {addr}: {text}. Use the address that 'coffer cluster \
         join-token' prints, which has the manager's node port"
    )]
    Dial { addr: String, text: String, is_timeout: bool },
    /// The address is wrong, or the token is from another cluster or predates a root rotation.
    #[error(
        "remote CA does not match fingerprint. The token does not belong to the cluster at {addr}, \
         or its root CA was rotated. A token from 'docker swarm join-token' does not work with \
         Coffer. Check the address, and get a token with 'coffer cluster join-token'"
    )]
    OtherRoot { addr: String },
    #[error(
        "{addr} is a Docker Swarm manager, not a Coffer manager. Use the token and the address \
         that 'coffer cluster join-token' prints on a Coffer manager"
    )]
    DockerSwarm { addr: String },
    #[error(
        "the manager at {addr} runs Coffer 0.10, which this version cannot join. {MOVE_FROM_0_10}"
    )]
    OldManager { addr: String },
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    TokenRefused(String),
    #[error("the connection to the manager was lost: {0}. Try joining again")]
    Broken(String),
    /// This node's clock differs so much from the manager's that new certificates would appear to
    /// be not yet valid or about to expire.
    #[error("this node's clock is {secs} s {} the manager's: correct whichever clock is wrong", if *.is_ahead { "ahead of" } else { "behind" })]
    Clock { secs: u64, is_ahead: bool },
    #[error("the issued certificate is not valid for this node")]
    Certificate(#[from] IdentityError),
    #[error("invalid response from the manager: {0}")]
    InvalidResponse(&'static str),
    #[error(transparent)]
    Request(#[from] CreateCsrError),
    #[error(transparent)]
    Key(#[from] coffer_pki::key::KeyError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot allocate memory for keys")]
    Memory(#[from] GuardError),
    #[error("cannot write the cluster's files")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Identity(#[from] RenewError),
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
}

impl From<IdError> for JoinError {
    fn from(_: IdError) -> Self {
        Self::InvalidResponse("malformed ID")
    }
}

impl From<PemError> for JoinError {
    fn from(_: PemError) -> Self {
        Self::InvalidResponse("malformed certificate")
    }
}

/// Joins a cluster in the role that the token grants. A manager starts replicating when the leader
/// reaches it, and becomes a voter once it has caught up.
pub async fn join(
    state_dir: &Path,
    options: JoinOptions,
    limits: Limits,
) -> Result<JoinedNode, JoinError> {
    coffer_manager::remove_draft(state_dir)?;
    let joined = join_in_draft(state_dir, options, limits).await;
    if joined.is_err() {
        coffer_manager::remove_draft(state_dir)?;
    }
    joined
}

/// Returns the ID of the cluster that a join would lead to, and the role if the token is still known.
pub(super) async fn preview(
    remote: &str,
    token: &str,
) -> Result<(String, Option<coffer_core::node::Role>), JoinError> {
    let digest = JoinToken::parse(token.trim()).map_err(JoinError::Token)?.root;
    let remote = HostPort::parse(remote, address::PORT)?;

    let contact = contact_any(&remote, &remote.resolve().await?, digest).await?;
    Ok((contact.cluster, client::ca::role_of_token(contact.channel, token).await?))
}

async fn join_in_draft(
    state_dir: &Path,
    options: JoinOptions,
    limits: Limits,
) -> Result<JoinedNode, JoinError> {
    let home = home::at(state_dir).root()?;
    let is_returning = options.returning.is_some();
    let joined = join_in(home.subdir(DRAFT)?, options, limits).await?;
    if is_returning {
        commit_draft(state_dir)?;
    } else {
        home.rename(DRAFT, CLUSTER)?;
        home.flush()?;
    }
    Ok(joined)
}

/// Joins a cluster, writing this node's files to an empty directory.
async fn join_in(
    dir: Arc<dyn Dir>,
    options: JoinOptions,
    limits: Limits,
) -> Result<JoinedNode, JoinError> {
    let token = JoinToken::parse(options.token.trim()).map_err(JoinError::Token)?;
    let csr = KeyAndCsr::generate(&entropy::source())?;

    // A returning worker asks to keep its old node record.
    let record_claim = match &options.returning {
        Some(worker) => Some(claim_record(worker, dir.as_ref(), &csr)?),
        None => None,
    };

    let Issued { contact, claim, chain } =
        obtain_certificate(&options, token.root, &csr, record_claim.as_ref()).await?;
    let key = Zeroizing::new(csr.key.expose().to_vec());
    let credentials = Credentials { chain, key, roots: contact.roots.clone() };
    let node = NodeId::parse(&claim.node)?;
    let cluster = ClusterId::parse(&claim.cluster)?;

    let channel = contact.dial(&credentials, cluster).await?;
    // A returning worker stays a worker, whatever role its certificate has.
    if claim.role == Role::Manager && options.returning.is_none() {
        let files = enroll_manager(dir, node, credentials, channel, &options.description).await?;
        return Ok(JoinedNode::Manager(Box::new(start_manager(files, limits).await?)));
    }

    let managers = list_managers(channel).await?;
    let addr = options.description.addr.clone();
    let files = new_worker_files(dir, cluster, node, credentials, addr, managers)?;
    Ok(JoinedNode::Worker(Box::new(worker::create_worker(files).await?)))
}

/// Returns a returning worker's proof that its old record is its own: the chain of its keys, in
/// which the current one signs the new one. The chain is also written to `dir`.
fn claim_record(worker: &Worker, dir: &dyn Dir, csr: &KeyAndCsr) -> Result<RecordClaim, JoinError> {
    rollovers::copy(worker.dir(), dir)?;
    rollovers::append(dir, worker.membership(), &worker.credentials()?.key, csr.key.expose())?;
    Ok(RecordClaim { node: worker.node_id(), rollovers: rollovers::read(dir) })
}

/// Assembles the files of a new worker that trusts `managers`, without writing them.
fn new_worker_files(
    dir: Arc<dyn Dir>,
    cluster: ClusterId,
    node: NodeId,
    credentials: Credentials,
    local_addr: String,
    managers: Vec<ListedManager>,
) -> Result<WorkerFiles, JoinError> {
    let membership = Membership { cluster, node, raft_id: NO_RAFT_ID, recovery_epoch: 0 };
    let addresses = WorkerAddresses { local_addr, managers: worker::peers(&managers) };
    let disk_key = DiskKey::generate(entropy::fill)?;
    let trusted = TrustedManagers { electors: managers.clone(), managers };
    Ok(WorkerFiles { dir, disk_key, membership, credentials, addresses, trusted })
}

/// Turns a promoted worker into a manager. Its files are written to a new directory, which then
/// replaces the worker's.
pub(crate) async fn promote_to_manager(
    state_dir: &Path,
    worker: &Worker,
    description: &ManagerDescription,
    limits: Limits,
) -> Result<Manager, JoinError> {
    coffer_manager::remove_draft(state_dir)?;
    let home = home::at(state_dir).root()?;
    rollovers::copy(worker.dir(), home.subdir(DRAFT)?.as_ref())?;

    // Try each manager until one admits this node, and keep the last error.
    let node = worker.node_id();
    let mut enrolled = Err(JoinError::InvalidResponse("no manager is known"));
    for Peer { addr, .. } in worker.addresses().managers {
        let dir = home.subdir(DRAFT)?;
        let credentials = worker.credentials()?;
        enrolled = match dial(worker.tls_client_config()?, &addr).await {
            Ok(channel) => enroll_manager(dir, node, credentials, channel, description).await,
            Err(error) => Err(error),
        };
        if enrolled.is_ok() {
            break;
        }
    }

    let manager = start_manager(enrolled?, limits).await?;
    commit_draft(state_dir)?;
    Ok(manager)
}

/// Starts a new manager in its draft directory. An encrypted copy of the unlock key is stored
/// first, so that the manager can unlock itself as soon as that directory is committed.
async fn start_manager(files: Files, limits: Limits) -> Result<Manager, JoinError> {
    if let Some(command) = &limits.unlock_command
        && let Some(key) = files.disk_key.unlock_key()
    {
        // If this fails, the running manager tries again and reports the cause.
        Box::pin(command.store(Arc::clone(&files.dir), &key)).await.ok();
    }
    Ok(Box::pin(Manager::start(files, limits)).await?)
}

/// Writes the worker files for a demoted manager to a new directory next to its current one.
pub(crate) fn write_worker_files(
    state_dir: &Path,
    manager: &Manager,
    credentials: Credentials,
) -> Result<WorkerFiles, JoinError> {
    coffer_manager::remove_draft(state_dir)?;
    let dir = home::at(state_dir).root()?.subdir(DRAFT)?;
    rollovers::copy(manager.disk_lock().dir.as_ref(), dir.as_ref())?;

    let Membership { cluster, node, .. } = manager.membership();
    let managers = other_managers(manager);
    let addr = manager.announced_address();
    let files = new_worker_files(dir, cluster, node, credentials, addr, managers)?;
    files.write()?;
    Ok(files)
}

/// Returns the other managers with their node keys, and the addresses at which they are dialed.
fn other_managers(manager: &Manager) -> Vec<ListedManager> {
    let state = manager.consensus().view().state;
    let local_id = manager.node_id();
    // Until this manager's own record has been replicated here, its state is older than the list of
    // managers that it received when it joined.
    let mut managers = if state.index() >= manager.membership().raft_id {
        state.managers().filter_map(|node| ListedManager::of(node)).collect()
    } else {
        manager.disk_lock().read_managers(&manager.membership().context())
    };
    managers.retain(|other| other.id != local_id);
    for other in &mut managers {
        if let Some(addr) = manager.dialer().address_of(other.id.as_str()) {
            other.addr = addr;
        }
    }
    managers
}

/// Atomically replaces the old directory with the new one, so that a crash leaves this node in one
/// role or the other.
pub(crate) fn commit_draft(state_dir: &Path) -> io::Result<()> {
    home::at(state_dir).exchange(DRAFT, CLUSTER)?;
    home::at(state_dir).root()?.flush()?;
    coffer_manager::remove_draft(state_dir)
}

/// Requests admission to Raft and the data keys, and writes the manager's files.
async fn enroll_manager(
    dir: Arc<dyn Dir>,
    node: NodeId,
    credentials: Credentials,
    channel: Channel,
    description: &ManagerDescription,
) -> Result<Files, JoinError> {
    let mut peer_keys = PeerKeys::generate()?;
    let admitted =
        client::peers::admit(channel.clone(), description, peer_keys.current.pin()).await?;
    let managers = list_managers(channel).await?;

    let keyring =
        Keyring::from_keys(&admitted.keys)?.ok_or(JoinError::InvalidResponse("no data keys"))?;

    // Accept these peers until the log has a later membership.
    peer_keys.joined = admitted.membership;
    let membership = Membership {
        cluster: admitted.cluster,
        node,
        raft_id: admitted.raft_id,
        recovery_epoch: admitted.recovery_epoch,
    };

    // With autolock on, the disk key is stored under the cluster's unlock key from the start.
    let disk_key = match admitted.locked {
        Some(locked) => DiskKey::generate_locked(entropy::fill, &locked.key, locked.version)?,
        None => DiskKey::generate(entropy::fill)?,
    };

    // Only workers use electors, when they refresh their list of managers.
    let trusted = TrustedManagers { managers, electors: Vec::new() };
    let context = membership.context();
    let encoded = managers::to_file(&trusted, disk_key.expose(), &context, entropy::random());
    replace(dir.as_ref(), managers::NAME, &encoded)?;

    let files = Files { dir, disk_key, keyring, membership, credentials, peer: peer_keys };
    files.write()?;
    Ok(files)
}

/// Fetches the list of managers to trust from the manager that admitted this node.
async fn list_managers(channel: Channel) -> Result<Vec<ListedManager>, JoinError> {
    Ok(client::peers::list(channel).await?.1)
}

/// Connects to a manager and obtains a certificate. This retries, because a busy manager may
/// disconnect a node that has no certificate yet. A retry with the same key gets the same
/// certificate.
async fn obtain_certificate(
    options: &JoinOptions,
    digest: RootDigest,
    csr: &KeyAndCsr,
    record: Option<&RecordClaim>,
) -> Result<Issued, JoinError> {
    let remote = HostPort::parse(&options.remote, address::PORT)?;
    let addrs = remote.resolve().await?;

    let mut attempts = Attempts(1);
    let start = Instant::now();
    loop {
        let result = match contact_any(&remote, &addrs, digest).await {
            Ok(contact) => request_certificate(contact, options, csr, record).await,
            Err(error) => Err(error),
        };
        match result {
            Err(error @ JoinError::Broken(_)) => attempts.wait_to_retry(error).await?,
            // A busy manager serves new nodes last.
            Err(error @ JoinError::Dial { is_timeout: true, .. })
                if start.elapsed() < RETRY_TIMEOUTS_FOR =>
            {
                attempts.wait_to_retry(error).await?;
            }
            result => return result,
        }
    }
}

/// The number of attempts made for one request, including the one in progress.
struct Attempts(usize);

impl Attempts {
    /// Waits before the next attempt, or returns the error if there are none left.
    async fn wait_to_retry(&mut self, error: JoinError) -> Result<(), JoinError> {
        if self.0 == ATTEMPTS_MAX {
            return Err(error);
        }
        self.0 += 1;
        tracing::info!(%error, "cannot join the cluster yet; retrying");
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// The first manager contacted, which is the only one that receives the token.
struct Contact {
    addr: String,
    channel: Channel,
    cluster: String,
    node: String,
    key: KeyDigest,
    /// The cluster's root certificates, which match the token.
    roots: String,
}

/// A new node's certificate, and the manager that issued it.
struct Issued {
    contact: Contact,
    claim: Claim,
    chain: String,
}

impl Contact {
    /// Reconnects to the same manager with this node's certificate.
    async fn dial(
        &self,
        credentials: &Credentials,
        cluster: ClusterId,
    ) -> Result<Channel, JoinError> {
        let tls = Tls::new(credentials)?;
        let mut attempts = Attempts(1);
        loop {
            // The manager may rotate its key at any time, even between this query and the
            // connection.
            let key = self.fetch_current_key(&tls, cluster).await;
            match dial(tls.pinned_client(vec![key])?, &self.addr).await {
                Err(error @ JoinError::Dial { .. }) => attempts.wait_to_retry(error).await?,
                result => return result,
            }
        }
    }

    /// Returns the manager's current key: the one that it first presented, or a successor signed by
    /// that key.
    async fn fetch_current_key(&self, tls: &Tls, cluster: ClusterId) -> KeyDigest {
        let poller = ManagerPoller { tls, cluster, is_by_key: false };
        let newer = poller.poll_address(self.addr.clone()).await.ok().filter(|response| {
            let node = (cluster.as_str(), self.node.as_str());
            let presented_key = response.presented.claim.key;
            rollover::is_key_trusted(&[self.key], &response.rollovers, node, presented_key)
        });
        newer.map_or(self.key, |response| response.presented.claim.key)
    }
}

/// Contacts all of a host's addresses at once, so that one that drops packets delays nothing.
/// Returns the first that belongs to a manager of the token's cluster.
async fn contact_any(
    remote: &HostPort,
    addrs: &[SocketAddr],
    digest: RootDigest,
) -> Result<Contact, JoinError> {
    let addrs: Vec<_> = addrs.iter().map(ToString::to_string).collect();
    let mut attempts: FuturesUnordered<_> =
        addrs.iter().map(|addr| first_contact(addr, digest)).collect();
    let mut errors = Vec::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(contact) => return Ok(contact),
            Err(error) => errors.push(error),
        }
    }

    // A server that responded explains more than an address that could not be reached.
    let error = errors.into_iter().max_by_key(|error| !matches!(error, JoinError::Dial { .. }));
    let mut error = error.expect("a resolved host has an address");
    if let (JoinError::Dial { addr, .. }, HostPort::Name(..)) = (&mut error, remote) {
        *addr = format!("{remote} ({})", addrs.join(", "));
    }
    Err(error)
}

/// Fetches the root bundle and checks it against the token's digest. Then verifies that the sender
/// has a manager certificate from that root.
async fn first_contact(addr: &str, digest: RootDigest) -> Result<Contact, JoinError> {
    let dialed = dial_with_chain(coffer_tls::first_contact_config()?, addr, ANY_MANAGER).await;
    let (channel, server) = dialed.map_err(|error| dial_error(addr, &error))?;
    let root_info = client::ca::root(channel.clone()).await?;

    // Docker's managers speak the same protocol, but only Coffer's report their clock.
    let remote_secs =
        root_info.now_secs.ok_or_else(|| JoinError::DockerSwarm { addr: addr.to_owned() })?;
    if RootDigest::of(&root_info.roots) != digest {
        return Err(JoinError::OtherRoot { addr: addr.to_owned() });
    }
    if root_info.protocol < PROTOCOL {
        return Err(JoinError::OldManager { addr: addr.to_owned() });
    }

    // Compare the clocks first, because a wrong one would look like an invalid certificate.
    let local_secs = clock::now().secs();
    let skew_secs = local_secs.abs_diff(remote_secs);
    if skew_secs > JOIN_CLOCKS_APART_SECS_MAX {
        return Err(JoinError::Clock { secs: skew_secs, is_ahead: local_secs > remote_secs });
    }

    let chain: Vec<&[u8]> = server.chain.iter().map(AsRef::as_ref).collect();
    let claim = verify_chain(&chain, &root_info.roots, local_secs)?;
    if claim.role != Role::Manager {
        return Err(JoinError::InvalidResponse(
            "the node at that address is a worker, not a manager",
        ));
    }

    let Claim { cluster, node, key, .. } = claim;
    Ok(Contact { addr: addr.to_owned(), channel, cluster, node, key, roots: root_info.roots })
}

/// Requests a certificate for this node's key, and verifies it.
async fn request_certificate(
    contact: Contact,
    options: &JoinOptions,
    csr: &KeyAndCsr,
    record: Option<&RecordClaim>,
) -> Result<Issued, JoinError> {
    // A worker may return only to its own cluster.
    if let Some(worker) = &options.returning
        && worker.membership().cluster.as_str() != contact.cluster
    {
        return Err(JoinError::Refused(super::InitError::Exists.to_string()));
    }

    let channel = contact.channel.clone();
    let request = csr.request.clone();
    let response =
        client::ca::issue(channel, request, &options.token, options.availability, record).await?;

    let der = pem_to_der(&response.certificate)?;
    let chain: Vec<&[u8]> = der.iter().map(Vec::as_slice).collect();
    let claim = verify_chain(&chain, &contact.roots, clock::now().secs())?;
    if claim.node != response.node_id || claim.key != csr.public.digest() {
        return Err(JoinError::InvalidResponse("the certificate belongs to another node"));
    }
    Ok(Issued { contact, claim, chain: response.certificate })
}

async fn dial(config: Arc<ClientConfig>, addr: &str) -> Result<Channel, JoinError> {
    dial_once(config, addr, ANY_MANAGER).await.map_err(|error| dial_error(addr, &error))
}

/// Builds a connection error from the innermost cause, which is the most informative.
fn dial_error(addr: &str, error: &(dyn std::error::Error + 'static)) -> JoinError {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let text = causes.last().map_or_else(String::new, ToString::to_string);
    let is_timeout =
        error.downcast_ref::<io::Error>().map(io::Error::kind) == Some(io::ErrorKind::TimedOut);
    JoinError::Dial { addr: addr.to_owned(), text, is_timeout }
}
