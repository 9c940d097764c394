//! Creates a cluster: its keys, root certificate, join tokens and first log entry.
//!
//! Everything is written to a temporary draft directory, and the cluster only exists once that
//! directory is renamed into place. A draft left behind by a crash is discarded at the next start.

use std::io;
use std::path::Path;
use std::sync::Arc;

use coffer_core::cluster::backups::Backups;
use coffer_core::cluster::root::{NodeTrust, Roots};
use coffer_core::cluster::settings::{Settings, SettingsChange};
use coffer_core::cluster::{Cluster, VersionedUnlockKey};
use coffer_core::feature::Level;
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::keys::seal::{Kind, Plaintext, Sealed, seal};
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::labels::Labels;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::raft_peer::RaftPeer;
use coffer_core::node::{Availability, KeyPin, Machine, Node, NodeStatus, Role};
use coffer_core::secret::Meta;
use coffer_core::state::command::{Action, ClusterAction, CreateCluster, Issued};
use coffer_core::time::Timestamp;
use coffer_memory::GuardError;
use coffer_os::{clock, entropy};
use coffer_pki::key::{KeyDocument, KeyError, SigningKey};
use coffer_pki::public::PublicKey;
use coffer_pki::root::{RootError, RootPlan, issue_root};
use coffer_pki::token::TokenSecret;
use coffer_pki::{Credentials, csr};
use coffer_storage::dir::Dir;
use coffer_storage::disk_key::DiskKey;
use coffer_storage::home;
use coffer_storage::keyring::Keyring;
use coffer_storage::node::Membership;
use coffer_storage::peer::PeerKeys;
use zeroize::Zeroizing;

use super::admission::{AdmitError, IssueError, issue, issue_externally};
use super::autolock::generate_unlock_key;
use super::{CLUSTER, CallError, Files, Limits, Manager, ManagerError};

pub const DRAFT: &str = "cluster.new";
/// The first manager's Raft ID. Raft IDs are never reused.
const FIRST_RAFT_ID: u64 = 1;
/// The version of a cluster's first unlock key.
const FIRST_LOCK: u32 = 1;

/// The options for a new cluster and its first node.
#[derive(Default)]
pub struct ClusterInitOptions {
    pub hostname: String,
    /// The address at which other nodes reach this one, as `IP:PORT`.
    pub addr: String,
    /// Whether to turn autolock on from the start, before anything is written to disk.
    pub autolock: bool,
    pub settings: SettingsChange,
}

/// An error from creating a cluster. No files are left behind.
#[derive(Debug, thiserror::Error)]
pub enum ClusterInitError {
    #[error("cannot write the cluster's files")]
    Io(#[from] io::Error),
    #[error("cannot allocate memory for keys")]
    Memory(#[from] GuardError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Root(#[from] RootError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Makes the current cluster directory durable, and removes any draft next to it.
pub fn remove_draft(state_dir: &Path) -> io::Result<()> {
    let home = home::at(state_dir);
    // A crash or an error may have left a rename of these directories unflushed. A power loss could
    // then turn the cluster back into a draft, or bring back the directory that is deleted here.
    home.root()?.flush()?;
    match home.remove_all(DRAFT) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) | Ok(()) => Ok(()),
    }
}

/// Creates a cluster with this node as its only manager.
pub async fn init_cluster(
    state_dir: &Path,
    options: ClusterInitOptions,
    limits: Limits,
) -> Result<Manager, ClusterInitError> {
    remove_draft(state_dir)?;
    let created = Box::pin(build_cluster(state_dir, options, limits)).await;
    if created.is_err() {
        remove_draft(state_dir)?;
    }
    created
}

async fn build_cluster(
    state_dir: &Path,
    options: ClusterInitOptions,
    limits: Limits,
) -> Result<Manager, ClusterInitError> {
    let home = home::at(state_dir).root()?;
    let manager = Box::pin(init_cluster_in(home.subdir(DRAFT)?, options, limits)).await?;
    home.rename(DRAFT, CLUSTER)?;
    home.flush()?;
    Ok(manager)
}

/// Like `init_cluster`, but writes directly into an empty directory.
async fn init_cluster_in(
    dir: Arc<dyn Dir>,
    options: ClusterInitOptions,
    limits: Limits,
) -> Result<Manager, ClusterInitError> {
    let membership = Membership {
        cluster: ClusterId::from_entropy(entropy::random()),
        node: NodeId::from_entropy(entropy::random()),
        raft_id: FIRST_RAFT_ID,
        recovery_epoch: 1,
    };

    let unlock_key = options.autolock.then(generate_unlock_key);
    let disk_key = match &unlock_key {
        Some(key) => DiskKey::generate_locked(entropy::fill, key, FIRST_LOCK)?,
        None => DiskKey::generate(entropy::fill)?,
    };
    let keyring = Keyring::with_first_key(entropy::fill)?;

    let mut root = Root::new(&keyring, membership, unlock_key.as_ref())?;
    root.cluster.configure(options.settings.clone());
    let (issued, credentials) =
        generate_identity(&root.cluster, root.key.expose(), membership.node)?;

    let peer = PeerKeys::generate()?;
    let node = local_node(membership, &options, issued, peer.current.pin());
    let files = Files { dir, disk_key, keyring, membership, credentials, peer };
    files.write()?;

    // Start Raft with this manager as the only voter, and commit the cluster's first command.
    let manager = Manager::start(files, limits).await?;
    let consensus = manager.consensus();
    consensus.bootstrap(local_member(membership, &node)).await.map_err(ManagerError::from)?;
    consensus.wait_until_leader().await.map_err(CallError::from)?;
    let creation = CreateCluster { cluster: root.cluster, node };
    manager.act(Action::Cluster(ClusterAction::Create(Box::new(creation)))).await?;
    Ok(manager)
}

/// A new cluster record and its unsealed root key.
struct Root {
    cluster: Cluster,
    key: KeyDocument,
}

impl Root {
    /// Generates the root CA, the default join tokens and the fingerprint key.
    fn new(
        keyring: &Keyring,
        membership: Membership,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<Self, ClusterInitError> {
        let id = membership.cluster;
        let random = entropy::source();
        let root_key = KeyDocument::generate(&random)?;
        let signing_key = SigningKey::parse(root_key.expose(), &random)?;
        let plan = RootPlan {
            cluster: id.as_str(),
            generation: 1,
            now_secs: clock::now().secs(),
            serial: entropy::random(),
        };

        // Everything is sealed under the first data key.
        let seal_value = |kind, value: &[u8]| -> Sealed {
            let value = Plaintext::new(value.to_vec());
            seal(keyring.newest(), &Cluster::seal_context(id, kind), entropy::random(), &value)
        };
        let new_token = |kind| seal_value(kind, TokenSecret::new(entropy::random()).expose());

        let fingerprint_key = Zeroizing::new(entropy::random::<32>());
        let cluster = Cluster {
            id,
            meta: placeholder_meta(),
            root_certificate: issue_root(&plan, &signing_key)?,
            root_key: Some(seal_value(Kind::RootKey, root_key.expose())),
            worker_token: new_token(Kind::WorkerToken),
            manager_token: new_token(Kind::ManagerToken),
            fingerprint_key: seal_value(Kind::FingerprintKey, &*fingerprint_key),
            level: Level::FIRST,
            level_version: String::new(),
            unlock_key: unlock_key.map(|key| seal_value(Kind::UnlockKey, key.expose())),
            lock_version: if unlock_key.is_some() { FIRST_LOCK } else { 0 },
            // The first unlock key is active immediately, so that the CA key is never unprotected
            // on disk. The key is also marked as pending, so that `coffer status` warns until a
            // client has displayed it.
            pending_unlock_key: unlock_key.map(|key| VersionedUnlockKey {
                version: FIRST_LOCK,
                key: seal_value(Kind::PendingUnlockKey, key.expose()),
            }),
            backups: Backups::default(),
            roots: Roots::default(),
            api_root: None,
            webhook: None,
            audit: coffer_core::audit::Heads::default(),
            settings: Settings::default(),
        };
        Ok(Self { cluster, key: root_key })
    }
}

/// Generates a manager key and certificate for this node, and returns the certificate record and
/// the credentials.
pub(crate) fn generate_identity(
    cluster: &Cluster,
    root_key: &[u8],
    node: NodeId,
) -> Result<(Issued, Credentials), IssueError> {
    let random = entropy::source();
    let document = KeyDocument::generate(&random)?;
    let public_key = SigningKey::parse(document.expose(), &random)?.public_key();
    let issued = issue(cluster, root_key, node, Role::Manager, &public_key, clock::now())?;
    let credentials = credentials_for(cluster, &issued, &document);
    Ok((issued, credentials))
}

/// Like `generate_identity`, but for a root whose key is held only by an external CA.
pub(crate) async fn identity_from_external_ca(
    cluster: &Cluster,
    node: NodeId,
) -> Result<(Issued, Credentials), AdmitError> {
    let document = KeyDocument::generate(&entropy::source()).map_err(IssueError::Key)?;
    let (request, public_key) = create_csr(&document)?;
    let issued =
        issue_externally(cluster, None, node, Role::Manager, request.as_bytes(), &public_key)
            .await?;
    let credentials = credentials_for(cluster, &issued, &document);
    Ok((issued, credentials))
}

fn credentials_for(cluster: &Cluster, issued: &Issued, key: &KeyDocument) -> Credentials {
    let key = Zeroizing::new(key.expose().to_vec());
    Credentials { chain: issued.certificate.clone(), key, roots: cluster.bundle() }
}

/// Creates a certificate request for a key.
pub(super) fn create_csr(document: &KeyDocument) -> Result<(String, PublicKey), IssueError> {
    let random = entropy::source();
    let key = SigningKey::parse(document.expose(), &random)?;
    Ok((csr::create(&key)?, key.public_key()))
}

/// Returns placeholder metadata, which is overwritten when the entry is applied.
pub(super) fn placeholder_meta() -> Meta {
    Meta { version_index: 0, created_at: Timestamp::default(), updated_at: Timestamp::default() }
}

/// Returns the entry in Raft's membership that matches this node's record.
pub(crate) fn local_member(membership: Membership, node: &Node) -> ListedManager {
    let addr = node.addr.clone();
    let keys = node.raft_peer.keys();
    ListedManager { id: node.id, raft_id: membership.raft_id, addr, keys }
}

/// Builds this node's record as the cluster's only manager.
pub(crate) fn local_node(
    membership: Membership,
    options: &ClusterInitOptions,
    issued: Issued,
    peer_key: KeyPin,
) -> Node {
    Node {
        hostname: options.hostname.clone(),
        addr: options.addr.clone(),
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        level: Level::max_supported(),
        status: NodeStatus::Ready,
        raft_id: Some(membership.raft_id),
        raft_peer: RaftPeer::with_key(peer_key),
        ..new_node(membership.node, issued)
    }
}

/// Builds the record of a node about which nothing is known yet but its certificate.
pub(super) fn new_node(id: NodeId, issued: Issued) -> Node {
    Node {
        id,
        meta: placeholder_meta(),
        hostname: String::new(),
        role: issued.role,
        availability: Availability::Active,
        addr: String::new(),
        engine_version: String::new(),
        level: Level::FIRST,
        labels: Labels::default(),
        status: NodeStatus::Unknown,
        raft_id: None,
        raft_peer: RaftPeer::default(),
        pins: vec![issued.pin],
        certificate: issued.certificate,
        certificate_expiry_secs: issued.expiry_secs,
        token: None,
        machine: Machine::default(),
        confirmed: None,
        engine: None,
        trust: NodeTrust { issuer: issued.issuer, ..NodeTrust::default() },
    }
}
