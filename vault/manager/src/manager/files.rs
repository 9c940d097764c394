//! Reads and writes a manager's key and identity files: its disk key, keyring, credentials, peer
//! keys and node file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use coffer_core::keys::unlock::UnlockKey;
use coffer_os::entropy;
use coffer_os::state_dir::HomeError;
use coffer_pki::Credentials;
use coffer_storage::disk_key::{self, DiskKey, DiskKeyError, with_any};
use coffer_storage::folder::{Folder, replace};
use coffer_storage::keyring::{self, Keyring};
use coffer_storage::node::{self, Membership};
use coffer_storage::peer::{self, PeerKeys};
use coffer_storage::{home, identity};
use zeroize::Zeroizing;

use super::{CLUSTER, ManagerError};

/// Everything that a manager reads from disk before it starts.
pub struct Files {
    pub folder: Arc<dyn Folder>,
    pub disk_key: DiskKey,
    pub keyring: Keyring,
    pub membership: Membership,
    pub credentials: Credentials,
    pub peer: PeerKeys,
}

impl Files {
    /// Reads all files from a cluster directory. A locked disk requires its unlock key.
    pub fn read(path: &Path, unlock: Option<&UnlockKey>) -> Result<Self, ManagerError> {
        let io = |file| move |source| ManagerError::Io { file, source };
        let home = home::at(path.parent().unwrap_or(path));
        let folder_name = &*path.file_name().unwrap_or_default().to_string_lossy();
        let folder = home.existing(folder_name).map_err(io(CLUSTER))?;
        let read = |name| {
            home.read_closed(&Path::new(folder_name).join(name)).map_err(|error| match error {
                HomeError::Io { source, .. } => io(name)(source),
                open => open.into(),
            })
        };
        Self::read_from(Arc::clone(&folder), read, unlock)
    }

    fn read_from(
        folder: Arc<dyn Folder>,
        read: impl Fn(&'static str) -> Result<Zeroizing<Vec<u8>>, ManagerError>,
        unlock: Option<&UnlockKey>,
    ) -> Result<Self, ManagerError> {
        let file = read(disk_key::NAME)?;
        let disk_key = match (DiskKey::parse(&file), unlock) {
            (Err(DiskKeyError::Locked), Some(key)) => DiskKey::parse_locked(&file, key)?,
            (parsed, _) => parsed?,
        };
        // Try every disk key for each file. If the daemon was interrupted while locking the disk,
        // some files still use the old key.
        let own = read(node::NAME)?;
        let ring = read(keyring::NAME)?;
        let membership = with_any(&disk_key, |key| Membership::parse(key, &own))?;
        let context = membership.context();
        let keyring = with_any(&disk_key, |key| Keyring::parse(key, &context, &ring))?;
        let own = read(identity::NAME)?;
        let credentials = with_any(&disk_key, |key| identity::parse(key, &own))?;
        let own = read(peer::NAME)?;
        let peer = with_any(&disk_key, |key| PeerKeys::parse(key, &context, &own))?;
        Ok(Self { folder, disk_key, keyring, membership, credentials, peer })
    }

    /// Writes all files.
    pub fn write(&self) -> io::Result<()> {
        let folder = self.folder.as_ref();
        let key = self.disk_key.expose();
        let file = self.disk_key.to_file(&mut entropy::random::<24>);
        replace(folder, disk_key::NAME, &file)?;
        let ring = self.keyring.to_file(key, &self.membership.context(), entropy::random());
        replace(folder, keyring::NAME, &ring)?;
        let own = identity::to_file(&self.credentials, key, entropy::random());
        replace(folder, identity::NAME, &own)?;
        let own = self.peer.to_file(key, &self.membership.context(), entropy::random());
        replace(folder, peer::NAME, &own)?;
        replace(folder, node::NAME, &self.membership.to_file(key, entropy::random()))
    }
}
