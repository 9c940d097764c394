//! Forcing a new cluster out of what one manager holds, when the others are lost for good.
//!
//! Everything is made in a draft beside the cluster's folder; the two then change places in one step. The
//! recovery epoch goes up with it: whoever comes back from before is refused by every call, for ever.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use coffer_core::cluster::recovery::next_epoch;
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::node::peer_set::MemberList;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_raft::{StartError, Store};
use coffer_storage::folder::{Folder, RealFolder};
use coffer_storage::keys::Keys;
use coffer_storage::log::{self, LogKey, MarkFile};
use coffer_storage::node::Membership;
use coffer_storage::peer::PeerKey;
use coffer_storage::rollovers;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::manager::{
    AUDIT, AUDIT_MARK, CLUSTER, CallError, DRAFT, Files, LOG, LOG_MARK, Limits, Manager,
    ManagerError, remove_draft,
};

/// What was found before anything was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredState {
    pub term: u64,
    pub last_index: u64,
    pub at: Timestamp,
    /// The managers that there were, by their nodes' IDs.
    pub members: Vec<String>,
}

/// Why no new cluster was forced. The old one is as it was.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewClusterError {
    #[error("this node holds no cluster")]
    NoCluster,
    #[error("cannot write the cluster's files anew")]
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

/// Makes a cluster of this manager alone, of all that its disk holds. Nothing else may have it open.
pub async fn force_new_cluster(
    state_dir: &Path,
    unlock: Option<&UnlockKey>,
    limits: Limits,
) -> Result<(Manager, RecoveredState), ForceNewClusterError> {
    remove_draft(state_dir)?;
    let made = make(state_dir, unlock, limits.clone()).await;
    if made.is_err() {
        remove_draft(state_dir)?;
    }
    let found = made?;
    tracing::warn!(
        term = found.term,
        last_index = found.last_index,
        "a new cluster is made of what this manager holds; the others are fenced off"
    );
    let (new, old) = (state_dir.join(DRAFT), state_dir.join(CLUSTER));
    renameat_with(CWD, &new, CWD, &old, RenameFlags::EXCHANGE).map_err(io::Error::from)?;
    RealFolder::open(state_dir)?.flush()?;
    // What has the draft's name now is the old cluster.
    remove_draft(state_dir)?;
    let manager = Manager::open_with(state_dir, unlock, limits).await?;
    let manager = manager.ok_or(ForceNewClusterError::NoCluster)?;
    manager.consensus().lead().await.map_err(CallError::from)?;
    Ok((manager, found))
}

async fn make(
    state_dir: &Path,
    unlock: Option<&UnlockKey>,
    limits: Limits,
) -> Result<RecoveredState, ForceNewClusterError> {
    let path = state_dir.join(CLUSTER);
    if !path.exists() {
        return Err(ForceNewClusterError::NoCluster);
    }
    let home = RealFolder::open(state_dir)?;
    let mut files = Files::read(&path, unlock)?;
    let before = files.membership;
    let remains = {
        let store = store(&files, Files::read(&path, unlock)?, &limits)?;
        store.remains().await?
    };
    let found = RecoveredState {
        term: remains.term,
        last_index: remains.last_index,
        at: remains.at,
        members: remains.members.clone(),
    };
    let draft = home.folder(DRAFT)?;
    keep_records(&path, &state_dir.join(DRAFT))?;
    files.folder = draft;
    files.membership = Membership {
        recovery_epoch: next_epoch(before.recovery_epoch, clock::now().secs()),
        ..before
    };
    files.peer.switch_to(PeerKey::generate()?, before)?;
    files.peer.joined = MemberList::default();
    files.write()?;
    let again = Files::read(&state_dir.join(DRAFT), unlock)?;
    let store = store(&files, again, &limits)?;
    remains.write(store, (before.node, before.raft_id), files.peer.current.pin()).await?;
    Ok(found)
}

/// What the new cluster has from the old one as it is: the records of who called what, among others.
fn keep_records(from: &Path, to: &Path) -> io::Result<()> {
    link_all(&from.join(AUDIT), &to.join(AUDIT))?;
    fs::hard_link(from.join(AUDIT_MARK), to.join(AUDIT_MARK))?;
    // Workers that were away follow this manager's keys by them.
    match fs::hard_link(from.join(rollovers::NAME), to.join(rollovers::NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) | Ok(()) => Ok(()),
    }
}

fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let link = if entry.file_type()?.is_dir() {
            link_all
        } else {
            |from: &Path, to: &Path| fs::hard_link(from, to)
        };
        link(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

/// The store in a folder. Its keys are its own copy, so that they go with it.
fn store(files: &Files, own: Files, limits: &Limits) -> Result<Store, ForceNewClusterError> {
    let folder = &files.folder;
    let context = files.membership.context();
    let disk_key = Arc::new(own.disk_key);
    let place = |name, mark: &str| -> io::Result<log::Place> {
        let mark = MarkFile { folder: Arc::clone(folder), name: mark.to_owned() };
        Ok(log::Place { folder: folder.folder(name)?, mark })
    };
    let log_key = LogKey { context: context.clone(), disk_key: Arc::clone(&disk_key) };
    let audit = crate::manager::audit::open(folder, &log_key, limits.audit.clone())?;
    let keys = Keys::new(own.keyring, Arc::clone(folder), disk_key, context);
    Ok(Store {
        cluster: files.membership.cluster,
        keys: Arc::new(keys),
        log_key,
        log_place: place(LOG, LOG_MARK)?,
        log_options: limits.log,
        snapshot_folder: folder.folder(crate::manager::SNAPSHOTS)?,
        audit,
    })
}
