//! This manager's live keyring, kept in sync with its file.

use std::io;
use std::sync::Arc;

use coffer_core::keys::seal::{DataKey, Epoch, KEY_BYTES, KeyDigest, wipe_stack};
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_memory::GuardError;
use coffer_os::entropy;
use parking_lot::{Mutex, RwLock};
use zeroize::Zeroizing;

use super::dir::{Dir, replace, replace_and_wipe};
use super::disk_key::DiskKey;
use super::keyring::{self, Keyring};
use crate::keyring::ExportedKeys;

/// An error from changing the keyring.
#[derive(Debug, thiserror::Error)]
pub enum KeyChangeError {
    #[error("cannot write the keyring")]
    Io(#[from] io::Error),
    #[error("cannot allocate memory for a data key")]
    Memory(#[from] GuardError),
    #[error("all data key epochs have been used")]
    Exhausted,
}

/// The keyring and its storage location.
pub struct Keys {
    ring: RwLock<Arc<Keyring>>,
    /// Held while the keyring changes. The file is updated before the in-memory copy.
    changing: Mutex<()>,
    dir: Arc<dyn Dir>,
    disk_key: Arc<DiskKey>,
    context: Vec<u8>,
}

impl Keys {
    /// Wraps a keyring that was just read from or written to disk.
    pub fn new(ring: Keyring, dir: Arc<dyn Dir>, disk_key: Arc<DiskKey>, context: Vec<u8>) -> Self {
        let ring = RwLock::new(Arc::new(ring));
        let changing = Mutex::new(());
        Self { ring, changing, dir, disk_key, context }
    }

    /// Returns the current keyring.
    pub fn ring(&self) -> Arc<Keyring> {
        Arc::clone(&self.ring.read())
    }

    /// Adds a data key, writing it to disk before anything can be sealed under it. If there are
    /// other managers, the epoch is randomized to avoid a collision with a key that a previous
    /// leader sent to only some of them.
    pub fn add_epoch(
        &self,
        in_use: Epoch,
        has_peers: bool,
    ) -> Result<(Epoch, KeyDigest), KeyChangeError> {
        let _changing = self.changing.lock();
        let skip = if has_peers { u16::from_le_bytes(entropy::random()) } else { 0 };
        let epoch = self.ring().next_epoch(in_use, skip).ok_or(KeyChangeError::Exhausted)?;
        let ring = self.ring().with_key(epoch, entropy::fill)?;
        let digest = keyring::key_digest(ring.key(epoch).expect("it was just added"));
        self.persist(ring)?;
        Ok((epoch, digest))
    }

    /// Returns copies of all keys, to send to another manager.
    pub fn export(&self) -> ExportedKeys {
        let keys = self.copy_keys();
        wipe_stack();
        keys
    }

    /// Copies the keys. This function must not be inlined, because each copy passes through the
    /// stack and `wipe_stack` cannot wipe its caller's own frame.
    #[inline(never)]
    fn copy_keys(&self) -> ExportedKeys {
        let ring = self.ring();
        let keys = ring.epochs().filter_map(|epoch| ring.key(epoch));
        keys.map(|key| (key.epoch, Zeroizing::new(*key.bytes))).collect()
    }

    /// Imports the key with the given epoch and digest from another manager's keys, replacing any
    /// local key for that epoch. Returns whether it was found.
    pub fn import_matching(
        &self,
        keys: &ExportedKeys,
        (epoch, digest): (Epoch, Option<KeyDigest>),
    ) -> Result<bool, KeyChangeError> {
        let _changing = self.changing.lock();
        let matches_digest = |bytes: &&Zeroizing<[u8; KEY_BYTES]>| {
            digest.is_none_or(|digest| keyring::key_digest(DataKey { epoch, bytes }) == digest)
        };
        let Some(key) = keys.get(&epoch).filter(matches_digest) else { return Ok(false) };
        self.persist(self.ring().with_replaced(epoch, key)?)?;
        Ok(true)
    }

    /// Adds the leader's keys, and flushes them before returning. Keys that were destroyed locally
    /// are not restored. If two leaders chose the same epoch, the sender's key wins, unless the
    /// epoch is `in_use` or older.
    pub fn import(&self, keys: &ExportedKeys, in_use: Epoch) -> Result<(), KeyChangeError> {
        let _changing = self.changing.lock();
        let ring = self.ring();
        let oldest = ring.epochs().next();
        let mut changed: Option<Keyring> = None;
        for (epoch, key) in keys.iter().filter(|(epoch, _)| Some(**epoch) >= oldest) {
            if ring.key(*epoch).is_none_or(|local| *epoch > in_use && local.bytes != &**key) {
                changed = Some(changed.as_ref().unwrap_or(&ring).with_replaced(*epoch, key)?);
            }
        }
        changed.map_or(Ok(()), |ring| self.persist(ring))
    }

    /// Destroys the keys before `epoch`. No value may still be sealed under them.
    pub fn drop_before(&self, epoch: Epoch) -> Result<(), KeyChangeError> {
        let _changing = self.changing.lock();
        let ring = self.ring().without_epochs_before(epoch);
        self.persist(ring)
    }

    /// Rewrites the keyring file under the newest disk key.
    pub fn rewrite(&self) -> Result<(), KeyChangeError> {
        let _changing = self.changing.lock();
        let file = self.ring().to_file(self.disk_key.expose(), &self.context, entropy::random());
        Ok(replace_and_wipe(self.dir.as_ref(), keyring::NAME, &file)?)
    }

    fn persist(&self, ring: Keyring) -> Result<(), KeyChangeError> {
        let file = ring.to_file(self.disk_key.expose(), &self.context, entropy::random());
        #[cfg(feature = "planted")]
        let should_write = !planted::on(Bug::EpochLostAtRestart);
        #[cfg(not(feature = "planted"))]
        let should_write = true;
        if should_write {
            replace(self.dir.as_ref(), keyring::NAME, &file)?;
        }
        *self.ring.write() = Arc::new(ring);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::RealDir;

    /// Two leaders generated keys for the same epoch, and the other leader's key came into use.
    #[test]
    fn other_leaders_key_replaces_conflicting_local_key() {
        let home = coffer_testkit::temp_dir();
        let dir = RealDir::open(home.path()).unwrap();
        let disk_key = Arc::new(DiskKey::generate(|key| key.fill(9)).unwrap());
        let ring = Keyring::with_first_key(|key| key.fill(1)).unwrap();
        let local_ring = ring.with_key(Epoch(2), |key| key.fill(2)).unwrap();
        let keys = Keys::new(local_ring, Arc::new(dir), Arc::clone(&disk_key), Vec::new());
        let peer_ring = ring.with_key(Epoch(2), |key| key.fill(3)).unwrap();
        let active_key = (Epoch(2), Some(keyring::key_digest(peer_ring.newest())));
        let exported = |bytes: [u8; 2]| -> ExportedKeys {
            let keys = [(Epoch(1), bytes[0]), (Epoch(2), bytes[1])];
            keys.map(|(epoch, byte)| (epoch, Zeroizing::new([byte; KEY_BYTES]))).into()
        };
        keys.import(&exported([1, 3]), Epoch(2)).unwrap();
        assert!(
            !keys.ring().has(active_key),
            "a key in use is replaced only if the digest matches"
        );
        assert!(
            !keys.import_matching(&exported([1, 2]), active_key).unwrap(),
            "a peer with the same wrong key cannot help"
        );
        assert!(keys.import_matching(&exported([1, 3]), active_key).unwrap());
        assert!(keys.ring().has(active_key));
        let file = std::fs::read(home.path().join(keyring::NAME)).unwrap();
        assert!(
            Keyring::parse(disk_key.expose(), &[], &file).unwrap().has(active_key),
            "the key is also on disk"
        );
        keys.import(&exported([1, 2]), Epoch(1)).unwrap();
        assert!(!keys.ring().has(active_key), "before it is in use, the sender's key wins");
        keys.drop_before(Epoch(2)).unwrap();
        keys.import(&exported([1, 2]), Epoch(2)).unwrap();
        assert!(keys.ring().key(Epoch(1)).is_none(), "a destroyed key stays destroyed");
    }
}
