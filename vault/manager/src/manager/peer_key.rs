//! Stores this manager's peer keys on disk.

use std::io;
use std::sync::Arc;

use coffer_core::node::KeyPin;
use coffer_os::{entropy, simulation};
use coffer_pki::key::KeyError;
use coffer_storage::dir::replace_and_wipe;
use coffer_storage::disk_key::try_each_key;
use coffer_storage::peer::{self, PeerKey, PeerKeys};
use coffer_storage::seal::FileError;
use coffer_tls::TlsError;
use zeroize::Zeroizing;

use super::Manager;

/// A failure to read or change the peer keys.
#[derive(Debug, thiserror::Error)]
pub enum PeerKeyError {
    #[error("cannot access the peer key file")]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Manager {
    /// Returns the pins of the current peer key and the next one. If `wants_next` is set and there
    /// is no next key yet, one is generated.
    pub(crate) async fn peer_keys(
        self: &Arc<Self>,
        wants_next: bool,
    ) -> Result<(KeyPin, Option<KeyPin>), PeerKeyError> {
        self.with_peer_keys(move |manager, mut keys| {
            if wants_next && keys.next.is_none() {
                keys.next = Some(PeerKey::generate()?);
            }
            if wants_next {
                // Write even if the key already existed, because an earlier write may have failed
                // before its flush.
                manager.write_peer_keys(&keys)?;
            }
            Ok((keys.current.pin(), keys.next.as_ref().map(PeerKey::pin)))
        })
        .await
    }

    /// Switches to the key with this pin, which every voter must already know. This is idempotent.
    pub(crate) async fn use_peer_key(self: &Arc<Self>, pin: KeyPin) -> Result<(), PeerKeyError> {
        self.with_peer_keys(move |manager, mut keys| {
            if let Some(next) = keys.next.take_if(|next| next.pin() == pin) {
                keys.switch_to(next, manager.membership)?;
            }
            manager.write_peer_keys(&keys)?;
            manager.probes.set_rollovers(keys.rollovers);
            manager.tls.use_peer_key(keys.current.expose())?;
            manager.dialer.reconnect();
            Ok(())
        })
        .await
    }

    /// Rewrites the peer key file under the newest disk key. The caller must hold
    /// `DiskLock::renewing`.
    pub(super) fn reseal_peer_keys(&self) -> Result<(), PeerKeyError> {
        Ok(self.write_peer_keys(&self.read_peer_keys()?)?)
    }

    async fn with_peer_keys<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, PeerKeys) -> Result<T, PeerKeyError> + Send + 'static,
    ) -> Result<T, PeerKeyError> {
        let _guard = self.locking.renewing.lock().await;
        let manager = Arc::clone(self);
        simulation::blocking(move || work(&manager, manager.read_peer_keys()?)).await?
    }

    fn read_peer_keys(&self) -> Result<PeerKeys, PeerKeyError> {
        let file = Zeroizing::new(self.locking.dir.read(peer::NAME)?);
        let context = self.membership.context();
        Ok(try_each_key(&self.locking.disk_key, |key| PeerKeys::parse(key, &context, &file))?)
    }

    fn write_peer_keys(&self, keys: &PeerKeys) -> io::Result<()> {
        let disk_key = self.locking.disk_key.expose();
        let context = self.membership.context();
        let file = keys.to_file(disk_key, &context, entropy::random());
        replace_and_wipe(self.locking.dir.as_ref(), peer::NAME, &file)
    }
}
