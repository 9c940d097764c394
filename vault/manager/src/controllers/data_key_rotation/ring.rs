//! Repairs a keyring that holds the wrong key for an epoch.
//!
//! The leader sends its keys before the log entries that need them, so a repair is only needed if
//! two leaders generated different keys for the same epoch.

use std::time::Duration;

use coffer_core::keys::seal::{Epoch, KeyDigest};
use coffer_core::limits::FORWARD_MS_MAX;
use coffer_storage::keys::KeyChangeError;
use tokio::time::timeout;

use crate::client;
use crate::manager::Manager;

/// A failure to get a data key from another manager.
#[derive(Debug, thiserror::Error)]
pub(super) enum RingError {
    #[error("this manager is missing a data key, and no reachable manager has it")]
    NotFound,
    #[error(transparent)]
    Keys(#[from] KeyChangeError),
}

/// Fetches a key from the first peer that has it.
pub(super) async fn fetch(
    manager: &Manager,
    expected: (Epoch, Option<KeyDigest>),
) -> Result<(), RingError> {
    for peer in manager.peers() {
        let call = client::peers::keyring(manager.dialer(), peer.id.as_str());
        if let Ok(Ok(keys)) = timeout(Duration::from_millis(FORWARD_MS_MAX), call).await
            && manager.keys().import_matching(&keys, expected)?
        {
            return Ok(());
        }
    }
    Err(RingError::NotFound)
}
