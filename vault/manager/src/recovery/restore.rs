//! Restores a cluster from a backup, with this node as its only manager.
//!
//! As when creating a cluster, everything is written to a draft directory and only takes effect
//! when that is renamed.

use std::io;
use std::path::Path;
use std::sync::Arc;

use coffer_core::cluster::Cluster;
use coffer_core::cluster::recovery::next_epoch;
use coffer_core::id::NodeId;
use coffer_core::keys::seal::{self, OpenError};
use coffer_core::node::Role;
use coffer_core::state::command::Issued;
use coffer_memory::GuardError;
use coffer_os::{clock, entropy};
use coffer_pki::Credentials;
use coffer_raft::adopt;
use coffer_storage::dir::{Dir, RealDir};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::node::Membership;
use coffer_storage::peer::PeerKeys;

use super::backup::Contents;
use crate::manager::admission::{AdmitError, IssueError};
use crate::manager::init::{
    generate_identity, identity_from_external_ca, local_member, local_node, remove_draft,
};
use crate::manager::{
    CLUSTER, CallError, ClusterInitOptions, DRAFT, Files, Limits, LockingError, Manager,
    ManagerError, OpenedUnlockKey, RequestContext, SNAPSHOTS,
};

/// An error from restoring a cluster. No files are left behind.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("cannot write the cluster's files")]
    Io(#[from] io::Error),
    #[error("cannot allocate memory for keys")]
    Memory(#[from] GuardError),
    #[error("the backup does not contain a cluster")]
    NoCluster,
    #[error("cannot decrypt the root key")]
    RootKey(#[from] OpenError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error(transparent)]
    Call(#[from] CallError),
    /// The cluster has no signing key, and the external CA failed.
    #[error("cannot obtain a certificate for this node")]
    Certificate(#[source] AdmitError),
    #[error("cannot rotate the join tokens")]
    Tokens(#[from] AdmitError),
    #[error("cannot generate a new unlock key")]
    UnlockKey(#[from] LockingError),
}

/// Restores a cluster from a backup that has already been read and verified. Returns a pending
/// unlock key if the backup had autolock on.
pub async fn restore(
    state_dir: &Path,
    contents: Contents,
    replaces: &str,
    options: ClusterInitOptions,
    limits: Limits,
) -> Result<(Manager, Option<OpenedUnlockKey>), RestoreError> {
    remove_draft(state_dir)?;
    let result = Box::pin(build_cluster(state_dir, contents, replaces, options, limits)).await;
    if result.is_err() {
        remove_draft(state_dir)?;
    }
    result
}

/// Builds and starts the restored cluster in the draft directory, and then renames it into place.
/// `replaces` names the backup's manager whose labels and volumes this node takes over. Returns the
/// manager, and the new unlock key if there is one.
async fn build_cluster(
    state_dir: &Path,
    contents: Contents,
    replaces: &str,
    options: ClusterInitOptions,
    limits: Limits,
) -> Result<(Manager, Option<OpenedUnlockKey>), RestoreError> {
    let Contents { header, keyring, mut view } = contents;
    let parent_dir = RealDir::open(state_dir)?;
    let dir = parent_dir.subdir(DRAFT)?;

    let membership = Membership {
        cluster: header.cluster,
        node: NodeId::from_entropy(entropy::random()),
        // The next log index is safe to use as a Raft ID. It belongs to the new leader's first
        // entry, so no other manager has been or will be given that ID.
        raft_id: view.applied_index() + 1,
        recovery_epoch: next_epoch(header.recovery_epoch, clock::now().secs()),
    };

    let cluster = Arc::clone(view.state.cluster().ok_or(RestoreError::NoCluster)?);
    let (issued, credentials) = issue_identity(&cluster, &keyring, membership.node).await?;
    let peer = PeerKeys::generate().map_err(IssueError::Key)?;
    let node = local_node(membership, &options, issued, peer.current.pin());
    let member = local_member(membership, &node);

    // The restored state becomes a snapshot in which this manager is the only voter.
    let restored = view.state.into_restored(node, membership.recovery_epoch, replaces);
    view.state = restored.map_err(CallError::from)?;
    let view = adopt(view, member);
    let key = keyring.sealing_key(view.state.key_in_use());
    view.write_snapshot(dir.subdir(SNAPSHOTS)?, key, membership.cluster)?;
    drop(view);

    let disk_key = DiskKey::generate(entropy::fill)?;
    let files = Files { dir, disk_key, keyring, membership, credentials, peer };
    files.write()?;
    let manager = Manager::start(files, limits).await?;
    manager.consensus().wait_until_leader().await.map_err(CallError::from)?;
    let unlock_key = replace_old_secrets(&manager, &cluster).await?;

    parent_dir.rename(DRAFT, CLUSTER)?;
    parent_dir.flush()?;
    Ok((manager, unlock_key))
}

/// Creates this node's key, and has the backup's root key or external CA certify it.
async fn issue_identity(
    cluster: &Cluster,
    keyring: &Keyring,
    node: NodeId,
) -> Result<(Issued, Credentials), RestoreError> {
    let signer = cluster.signer();
    let Some(sealed) = signer.key else {
        return identity_from_external_ca(cluster, node).await.map_err(RestoreError::Certificate);
    };

    let key = keyring.key(sealed.epoch).ok_or(OpenError)?;
    let context = Cluster::root_seal_context(cluster.id, signer.generation);
    let root_key = seal::open(key, &context, sealed)?;
    Ok(generate_identity(cluster, root_key.expose(), node)?)
}

/// Replaces the backup's join tokens and unlock key. Returns the new unlock key, if there is one.
async fn replace_old_secrets(
    manager: &Manager,
    backed_up: &Cluster,
) -> Result<Option<OpenedUnlockKey>, RestoreError> {
    // The old tokens may be known to anyone who had access to the old cluster.
    manager.rotate_token(RequestContext::default(), Role::Worker).await?;
    manager.rotate_token(RequestContext::default(), Role::Manager).await?;

    // Do not lock the disk with the backup's unlock key, which may have been lost or stolen.
    // Autolock stays off until the new key has been displayed to the operator. Any key that was
    // pending in the backup is discarded.
    let had_autolock = backed_up.unlock_key.is_some();
    manager.set_autolock(RequestContext::default(), false).await?;
    Ok(manager.set_autolock(RequestContext::default(), had_autolock).await?)
}
