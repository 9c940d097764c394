//! Forces a new cluster from one manager's data when the other managers are permanently lost.
//!
//! The new cluster is built in a draft directory, which is then atomically swapped with the cluster
//! directory. The recovery epoch increases, so every call from a manager of the old cluster is
//! rejected from then on.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use coffer_core::cluster::recovery::next_epoch;
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::node::peer_set::MemberList;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_raft::{StartError, Store};
use coffer_storage::dir::{Dir, RealDir};
use coffer_storage::keys::Keys;
use coffer_storage::log::{self, LogKey, MarkFile};
use coffer_storage::peer::PeerKey;
use coffer_storage::{rollovers, unlock_copies};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::manager::{
    AUDIT, AUDIT_MARK, CLUSTER, CallError, DRAFT, Files, LOG, LOG_MARK, Limits, Manager,
    ManagerError, remove_draft,
};

/// A summary of the state that was found before recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredState {
    pub term: u64,
    pub last_index: u64,
    pub at: Timestamp,
    /// The node IDs of the old cluster's managers.
    pub members: Vec<String>,
}

/// An error from forcing a new cluster. The old cluster is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewClusterError {
    #[error("this node has no cluster data")]
    NoCluster,
    #[error("cannot rewrite the cluster's files")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Key(#[from] coffer_pki::key::KeyError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Creates a single-manager cluster from all the data on this manager's disk. The cluster's files
/// must not be open anywhere else.
pub async fn force_new_cluster(
    state_dir: &Path,
    unlock: Option<&UnlockKey>,
    limits: Limits,
) -> Result<(Manager, RecoveredState), ForceNewClusterError> {
    // An interrupted attempt may have left a draft behind.
    remove_draft(state_dir)?;
    let result = build_draft(state_dir, unlock, limits.clone()).await;
    if result.is_err() {
        remove_draft(state_dir)?;
    }
    let recovered = result?;

    tracing::warn!(
        term = recovered.term,
        last_index = recovered.last_index,
        "forcing a new cluster from this manager's data; the other managers are fenced off"
    );

    // Swap atomically, so that a crash leaves one complete cluster or the other.
    let draft = state_dir.join(DRAFT);
    let cluster = state_dir.join(CLUSTER);
    renameat_with(CWD, &draft, CWD, &cluster, RenameFlags::EXCHANGE).map_err(io::Error::from)?;
    RealDir::open(state_dir)?.flush()?;
    // After the swap, the draft directory holds the old cluster.
    remove_draft(state_dir)?;

    let manager = Manager::open_with(state_dir, unlock, limits).await?;
    let manager = manager.ok_or(ForceNewClusterError::NoCluster)?;
    manager.consensus().wait_until_leader().await.map_err(CallError::from)?;
    Ok((manager, recovered))
}

/// Writes the new cluster to the draft directory, from the data in the old cluster's directory.
async fn build_draft(
    state_dir: &Path,
    unlock: Option<&UnlockKey>,
    limits: Limits,
) -> Result<RecoveredState, ForceNewClusterError> {
    let old_path = state_dir.join(CLUSTER);
    if !old_path.exists() {
        return Err(ForceNewClusterError::NoCluster);
    }

    let parent_dir = RealDir::open(state_dir)?;
    let mut files = Files::read(&old_path, unlock)?;
    let previous = files.membership;
    // A store takes ownership of its keys, so each one needs the files to be read again.
    let old_keys = Files::read(&old_path, unlock)?;
    let salvaged = build_store(&files, old_keys, &limits)?.salvage().await?;

    let recovered = RecoveredState {
        term: salvaged.term,
        last_index: salvaged.last_index,
        at: salvaged.at,
        members: salvaged.members.clone(),
    };

    let draft = parent_dir.subdir(DRAFT)?;
    link_inherited_files(&old_path, &state_dir.join(DRAFT))?;
    files.dir = draft;

    // A new recovery epoch and a new peer key fence off the old cluster's other managers.
    files.membership.recovery_epoch = next_epoch(previous.recovery_epoch, clock::now().secs());
    files.peer.switch_to(PeerKey::generate()?, previous)?;
    files.peer.joined = MemberList::default();
    files.write()?;

    let draft_keys = Files::read(&state_dir.join(DRAFT), unlock)?;
    let store = build_store(&files, draft_keys, &limits)?;
    salvaged.write(store, previous.node, previous.raft_id, files.peer.current.pin()).await?;
    Ok(recovered)
}

/// Hard-links the files that the new cluster inherits unchanged, including the audit log.
fn link_inherited_files(from: &Path, to: &Path) -> io::Result<()> {
    link_all(&from.join(AUDIT), &to.join(AUDIT))?;
    fs::hard_link(from.join(AUDIT_MARK), to.join(AUDIT_MARK))?;
    for name in unlock_copies::list(&RealDir::open(from)?)? {
        fs::hard_link(from.join(&name), to.join(&name))?;
    }
    // Workers that were offline need the rollovers to verify this manager's current key.
    match fs::hard_link(from.join(rollovers::NAME), to.join(rollovers::NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) | Ok(()) => Ok(()),
    }
}

fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_all(&entry.path(), &target)?;
        } else {
            fs::hard_link(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Builds the Raft store for a cluster directory. The store takes its own copy of the keys from
/// `key_source`, so that they are dropped together with it.
fn build_store(
    files: &Files,
    key_source: Files,
    limits: &Limits,
) -> Result<Store, ForceNewClusterError> {
    let dir = &files.dir;
    let context = files.membership.context();
    let disk_key = Arc::new(key_source.disk_key);
    let mark = MarkFile { dir: Arc::clone(dir), name: LOG_MARK.to_owned() };
    let log_key = LogKey { context: context.clone(), disk_key: Arc::clone(&disk_key) };
    let audit = crate::manager::audit::open(dir, &log_key, limits.audit.clone())?;
    let keys = Keys::new(key_source.keyring, Arc::clone(dir), disk_key, context);
    Ok(Store {
        cluster: files.membership.cluster,
        keys: Arc::new(keys),
        log_key,
        log_location: log::LogLocation { dir: dir.subdir(LOG)?, mark },
        log_options: limits.log,
        snapshot_dir: dir.subdir(crate::manager::SNAPSHOTS)?,
        audit,
    })
}
