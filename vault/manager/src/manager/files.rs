//! Reads and writes a manager's key and identity files: its disk key, keyring, credentials, peer
//! keys and node file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use coffer_core::keys::unlock::UnlockKey;
use coffer_os::entropy;
use coffer_os::state_dir::StateDirError;
use coffer_pki::Credentials;
use coffer_storage::dir::{Dir, replace};
use coffer_storage::disk_key::{self, DiskKey, DiskKeyError, try_each_key};
use coffer_storage::keyring::{self, Keyring};
use coffer_storage::node::{self, Membership};
use coffer_storage::peer::{self, PeerKeys};
use coffer_storage::{home, identity};
use zeroize::Zeroizing;

use super::{CLUSTER, ManagerError};

/// Everything that a manager reads from disk before it starts.
pub struct Files {
    pub dir: Arc<dyn Dir>,
    pub disk_key: DiskKey,
    pub keyring: Keyring,
    pub membership: Membership,
    pub credentials: Credentials,
    pub peer: PeerKeys,
}

impl Files {
    /// Reads all files from a cluster directory. A locked disk requires its unlock key.
    pub fn read(path: &Path, unlock_key: Option<&UnlockKey>) -> Result<Self, ManagerError> {
        let io_error = |file| move |source| ManagerError::Io { file, source };
        let home = home::at(path.parent().unwrap_or(path));
        let dir_name = &*path.file_name().unwrap_or_default().to_string_lossy();
        let dir = home.existing(dir_name).map_err(io_error(CLUSTER))?;
        let read = |name| {
            home.read_closed(&Path::new(dir_name).join(name)).map_err(|error| match error {
                StateDirError::Io { source, .. } => io_error(name)(source),
                other => other.into(),
            })
        };
        Self::read_from(Arc::clone(&dir), read, unlock_key)
    }

    fn read_from(
        dir: Arc<dyn Dir>,
        read: impl Fn(&'static str) -> Result<Zeroizing<Vec<u8>>, ManagerError>,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<Self, ManagerError> {
        let file = read(disk_key::NAME)?;
        let disk_key = match (DiskKey::parse(&file), unlock_key) {
            (Err(DiskKeyError::Locked), Some(key)) => DiskKey::parse_locked(&file, key)?,
            (parsed, _) => parsed?,
        };
        // Try every disk key for each file. If the daemon was interrupted while locking the disk,
        // some files still use the old key.
        let node_file = read(node::NAME)?;
        let keyring_file = read(keyring::NAME)?;
        let membership = try_each_key(&disk_key, |key| Membership::parse(key, &node_file))?;
        let context = membership.context();
        let keyring = try_each_key(&disk_key, |key| Keyring::parse(key, &context, &keyring_file))?;
        let identity_file = read(identity::NAME)?;
        let credentials = try_each_key(&disk_key, |key| identity::parse(key, &identity_file))?;
        let peer_file = read(peer::NAME)?;
        let peer = try_each_key(&disk_key, |key| PeerKeys::parse(key, &context, &peer_file))?;
        Ok(Self { dir, disk_key, keyring, membership, credentials, peer })
    }

    /// Writes all files.
    pub fn write(&self) -> io::Result<()> {
        let dir = self.dir.as_ref();
        let key = self.disk_key.expose();
        let file = self.disk_key.to_file(&mut entropy::random::<24>);
        replace(dir, disk_key::NAME, &file)?;
        let keyring_file = self.keyring.to_file(key, &self.membership.context(), entropy::random());
        replace(dir, keyring::NAME, &keyring_file)?;
        let identity_file = identity::to_file(&self.credentials, key, entropy::random());
        replace(dir, identity::NAME, &identity_file)?;
        let peer_file = self.peer.to_file(key, &self.membership.context(), entropy::random());
        replace(dir, peer::NAME, &peer_file)?;
        replace(dir, node::NAME, &self.membership.to_file(key, entropy::random()))
    }
}
