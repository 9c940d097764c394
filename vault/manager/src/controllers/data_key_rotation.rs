//! Data key rotation: generates a new key, re-encrypts every value under it, and then destroys the
//! old keys.
//!
//! Every step is idempotent, so the controller simply starts over after a crash or a leadership
//! change. The cluster state records three key epochs: the requested one, the current one, and the
//! oldest one that is still needed.

mod ring;

use std::sync::Arc;
use std::time::{Duration, Instant};

use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::id::ClusterId;
use coffer_core::keys::seal::{Epoch, KeyDigest, Kind, OpenError, SealContext, Sealed, open, seal};
use coffer_core::limits::{KEY_AFTER_LOCK_DELAY, RESEAL_BATCH_BYTES};
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_core::state::command::{Action, KeysAction, Resealed, SealedAt, UseEpoch};
use coffer_os::entropy;
use coffer_raft::{ProposeError, View};
use coffer_storage::keyring::Keyring;
use coffer_storage::keys::KeyChangeError;

use super::{Controller, Next, run};
use crate::manager::{CallError, Manager};

/// The delay before retrying after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// An error that stalls a rotation.
#[derive(Debug, thiserror::Error)]
enum RotationError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Keys(#[from] KeyChangeError),
    #[error(transparent)]
    Ring(#[from] ring::RingError),
    #[error("cannot decrypt a value sealed under epoch {epoch}")]
    Value {
        epoch: u32,
        #[source]
        source: OpenError,
    },
    #[error("the key for epoch {epoch} is missing, but values are still sealed under it")]
    KeyGone { epoch: u32 },
}

/// Keeps this manager's keyring in sync with the state until consensus stops. On the leader, it
/// also drives rotations.
pub async fn sync_data_keys(manager: Arc<Manager>) {
    Box::pin(run(DataKeyRotation::default(), manager)).await;
}

#[derive(Default)]
struct DataKeyRotation(LeaderProgress);

impl Controller for DataKeyRotation {
    const NAME: &'static str = "data-key-rotation";
    const RETRY: Duration = RETRY;
    type Watched = ([Epoch; 3], PendingActions);
    type Error = RotationError;

    fn watched(&self, state: &State) -> Self::Watched {
        ([state.requested_epoch(), state.epoch(), state.oldest_epoch()], state.pending_actions())
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _is_leader: bool,
    ) -> Result<Next, RotationError> {
        if view.state.cluster().is_some() {
            sync_keyring(manager, &view.state).await?;
            drive_rotation(manager, &view.state, &mut self.0).await?;
        }
        let is_waiting = view.state.pending_actions().key_after_lock.is_some();
        Ok(if is_waiting { Next::Within(RETRY) } else { Next::Change })
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "data key rotation is stalled; retrying");
    }
}

/// A leader's in-memory progress in a rotation. A new leader starts over.
#[derive(Default)]
struct LeaderProgress {
    /// The reason why this leader generated a key, and that key's epoch and digest.
    generated: Option<(KeyReason, (Epoch, KeyDigest))>,
    /// The index of the pending action that requested a new key, and when this leader first saw
    /// that its own disk was locked.
    locked: Option<(u64, Instant)>,
}

/// The reason for generating a key: the requested epoch, and the log indexes of the pending actions
/// that need a new key.
type KeyReason = (Epoch, Vec<u64>);

/// Fetches the current data key if this manager lacks it, and destroys the keys that are obsolete.
async fn sync_keyring(manager: &Manager, state: &State) -> Result<(), RotationError> {
    let key_in_use = state.key_in_use();
    // Fetch a missing key only if an up-to-date view still uses it. While a manager replays its
    // log, it passes through old epochs whose keys the leader has already destroyed.
    if !manager.keys().ring().has(key_in_use)
        && manager.read().await?.state.key_in_use() == key_in_use
    {
        ring::fetch(manager, key_in_use).await?;
    }

    if manager.keys().ring().epochs().any(|epoch| epoch < state.oldest_epoch()) {
        // Write a new snapshot before destroying the old keys, because the current snapshot may
        // still need one of them.
        manager.consensus().snapshot_now().await?;
        manager.keys().drop_before(state.oldest_epoch())?;
        tracing::info!(
            "re-encrypted all values with the newest data key and destroyed the old keys"
        );
    }
    Ok(())
}

/// Starts a rotation that is due, or continues the one in progress. Only the leader does so.
async fn drive_rotation(
    manager: &Manager,
    state: &State,
    progress: &mut LeaderProgress,
) -> Result<(), RotationError> {
    if !manager.consensus().raft_status().is_leader {
        *progress = LeaderProgress::default();
        return Ok(());
    }

    let due = state.pending_actions().due_keys(progress.has_locked(manager, state));
    if !due.is_empty() || state.requested_epoch() > state.epoch() {
        begin_rotation(manager, state.epoch(), (state.requested_epoch(), due), progress).await?;
    } else if state.epoch() != state.oldest_epoch() {
        reseal(manager).await?;
    }
    Ok(())
}

impl LeaderProgress {
    /// Returns whether this manager's disk is locked and the other managers have had time to lock
    /// theirs.
    fn has_locked(&mut self, manager: &Manager, state: &State) -> bool {
        let request_index = state.pending_actions().key_after_lock;
        let request_index = request_index.filter(|_| manager.disk_lock().disk_key.is_locked());
        let existing = self.locked.filter(|(index, _)| Some(*index) == request_index);
        self.locked = existing.or_else(|| Some((request_index?, Instant::now())));
        self.locked.is_some_and(|(_, since)| since.elapsed() >= KEY_AFTER_LOCK_DELAY)
    }
}

/// Makes a new data key the current one. The key is always generated by this process, because any
/// other key in the keyring may be known to a manager that has since left.
async fn begin_rotation(
    manager: &Manager,
    in_use: Epoch,
    reason: KeyReason,
    progress: &mut LeaderProgress,
) -> Result<(), RotationError> {
    let is_usable = |(epoch, digest): (Epoch, KeyDigest)| {
        epoch > in_use && manager.keys().ring().has((epoch, Some(digest)))
    };
    let (epoch, digest) = match &progress.generated {
        Some((previous, key)) if *previous == reason && is_usable(*key) => *key,
        _ => {
            let key = manager.keys().add_epoch(in_use, !manager.consensus().is_alone())?;
            tracing::info!(epoch = key.0.0, "generated a new data key");
            key
        }
    };
    let fulfils = reason.1.clone();
    progress.generated = Some((reason, (epoch, digest)));
    // Replication sends the new key before this log entry, so a majority of managers has the key
    // once the entry commits.
    manager
        .act(Action::Keys(KeysAction::UseEpoch(UseEpoch { epoch, digest: Some(digest), fulfils })))
        .await?;
    reseal(manager).await
}

/// Re-encrypts all values under the current data key, which another leader may have generated in
/// the meantime.
async fn reseal(manager: &Manager) -> Result<(), RotationError> {
    loop {
        let view = manager.read().await?;
        let ring = manager.keys().ring();
        let epoch = view.state.epoch();
        if !ring.has(view.state.key_in_use()) {
            return Err(RotationError::KeyGone { epoch: epoch.0 });
        }
        let batch = next_batch(&view.state, &ring, epoch)?;
        if batch.is_empty() {
            manager.act(Action::Keys(KeysAction::DropEpochsBefore(epoch))).await?;
            return Ok(());
        }
        manager.act(Action::Keys(KeysAction::Reseal(batch))).await?;
    }
}

/// Re-encrypts the next batch of values, up to a size limit.
fn next_batch(
    state: &State,
    ring: &Keyring,
    newest: Epoch,
) -> Result<Vec<Resealed>, RotationError> {
    let Some(cluster) = state.cluster() else { return Ok(Vec::new()) };
    let new_key = ring.key(newest).ok_or(RotationError::KeyGone { epoch: newest.0 })?;
    let values = state.internal_sealed().chain(sealed_versions(state, cluster.id));

    let mut batch = Vec::new();
    let mut bytes = 0;
    for (location, context, old) in values.filter(|(.., sealed)| sealed.epoch < newest) {
        if bytes >= RESEAL_BATCH_BYTES {
            break;
        }
        let epoch = old.epoch.0;
        let old_key = ring.key(old.epoch).ok_or(RotationError::KeyGone { epoch })?;
        let value = open(old_key, &context, old)
            .map_err(|source| RotationError::Value { epoch, source })?;
        let sealed = seal(new_key, &context, entropy::random(), &value);
        bytes += sealed.text.len();
        batch.push(Resealed { location, sealed });
    }
    Ok(batch)
}

/// Like `State::internal_sealed`, but for the versions of secrets and configs, even deleted ones.
fn sealed_versions(
    state: &State,
    cluster: ClusterId,
) -> impl Iterator<Item = (SealedAt, SealContext, &Sealed)> {
    [Class::Secret, Class::Config].into_iter().flat_map(move |class| {
        let kind = Kind::of_values(class);
        state.objects_including_deleted(class).flat_map(move |object| {
            object.versions.iter().map(move |version| {
                let context =
                    SealContext { cluster, kind, object: object.id, version: version.number };
                (SealedAt::Version(class, object.id, version.number), context, &version.sealed)
            })
        })
    })
}
