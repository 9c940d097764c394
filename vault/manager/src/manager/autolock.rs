//! Handles autolock requests: turning autolock on or off, and creating and activating unlock keys.
//!
//! A new unlock key stays pending until the client has displayed it to the operator and activated
//! it. `super::disk_lock` applies the active key to the disk.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::{Cluster, VersionedUnlockKey};
use coffer_core::id::NodeId;
use coffer_core::keys::seal::{Kind, OpenError, Plaintext, Sealed, seal};
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::limits::{DISK_LOCK_TIMEOUT, LOCK_SILENCE_TIMEOUT};
use coffer_core::state::State;
use coffer_core::state::command::{Action, KeysAction, Refusal};
use coffer_os::entropy;
use coffer_raft::Freshness;
use coffer_storage::disk_key::OpenedUnlockKey;
use tokio::time::{Instant, sleep};

use super::disk_lock::DiskLock;
use super::reports::{self, PeerReport, PeerReports};
use super::{CallError, Manager, RequestContext, SEAL_ATTEMPTS, ValueError};

/// The interval for asking the other managers whether they have updated their disks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An error from an autolock request.
#[derive(Debug, thiserror::Error)]
pub enum LockingError {
    /// Matches Swarm's message.
    #[error("cannot rotate because autolock is not turned on")]
    Off,
    #[error(
        "another command replaced or discarded this unlock key; \
         run 'coffer cluster unlock-key' to see the current one"
    )]
    Superseded,
    #[error(
        "this manager has not applied the autolock change to its disk yet; \
         it will keep trying; see its log for the cause"
    )]
    DiskTimeout,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot decrypt a cluster value: {0}")]
    Value(#[from] ValueError),
}

/// The unlock keys of a cluster.
pub struct UnlockKeys {
    pub active: Option<OpenedUnlockKey>,
    pub pending: Option<OpenedUnlockKey>,
}

/// The hostnames of the managers that have not completed an autolock change.
pub struct LockProgress {
    /// The other managers that did not confirm the change in time.
    pub unconfirmed: Vec<String>,
    /// The managers whose unlock command has not stored a copy of the key.
    pub unenrolled: Vec<String>,
}

/// Generates an unlock key.
pub(super) fn generate_unlock_key() -> UnlockKey {
    let bytes = zeroize::Zeroizing::new(entropy::random());
    UnlockKey::new(&bytes)
}

impl Manager {
    /// Returns this manager's disk lock state.
    pub fn disk_lock(&self) -> &DiskLock {
        &self.locking
    }

    /// Turns autolock off, or prepares to turn it on. In the second case, creates and returns a
    /// pending unlock key, and autolock takes effect when that key is activated. Does nothing if
    /// autolock is already in the requested state.
    pub async fn set_autolock(
        &self,
        context: RequestContext,
        is_on: bool,
    ) -> Result<Option<OpenedUnlockKey>, LockingError> {
        let cluster = self.read_cluster(Freshness::Newest).await?;
        if is_on && cluster.unlock_key.is_none() {
            let action = |key| Action::Keys(KeysAction::SetAutolock(Some(key)));
            self.act_with_key(context, Kind::PendingUnlockKey, &generate_unlock_key(), action)
                .await?;
            return Ok(self.unlock_keys(Freshness::Newest).await?.pending);
        }
        if !is_on && cluster.wants_autolock() {
            self.act_for(context, Action::Keys(KeysAction::SetAutolock(None))).await?;
        }
        Ok(None)
    }

    /// Creates and returns a pending unlock key. The disks stay locked under the old key until the
    /// new one is activated.
    pub async fn rotate_unlock_key(
        &self,
        context: RequestContext,
    ) -> Result<OpenedUnlockKey, LockingError> {
        if !self.read_cluster(Freshness::Newest).await?.wants_autolock() {
            return Err(LockingError::Off);
        }
        let kind = Kind::PendingUnlockKey;
        let key = generate_unlock_key();
        let rotate = |key| Action::Keys(KeysAction::RotateUnlockKey(key));
        match self.act_with_key(context, kind, &key, rotate).await {
            Err(CallError::Refused(Refusal::OutOfSequence)) => return Err(LockingError::Off),
            other => other?,
        }
        self.unlock_keys(Freshness::Newest).await?.pending.ok_or(LockingError::Superseded)
    }

    /// Activates the pending unlock key with this version, and also succeeds if that key is already
    /// active. Call this only after the key has been displayed to the operator, because a disk that
    /// is locked under an unknown key cannot be recovered.
    pub async fn activate_unlock_key(
        &self,
        context: RequestContext,
        version: u32,
    ) -> Result<(), LockingError> {
        let cluster = self.read_cluster(Freshness::Newest).await?;
        let Some(pending) =
            self.open_pending_unlock_key(&cluster)?.filter(|key| key.version == version)
        else {
            let is_active = cluster.active_lock_version() == Some(version);
            return if is_active { Ok(()) } else { Err(LockingError::Superseded) };
        };
        let action =
            |key| Action::Keys(KeysAction::ActivateUnlockKey(VersionedUnlockKey { version, key }));
        match self.act_with_key(context, Kind::UnlockKey, &pending.key, action).await {
            Err(CallError::Refused(Refusal::OutOfSequence)) => Err(LockingError::Superseded),
            other => Ok(other?),
        }
    }

    /// Returns the active and the pending unlock key.
    pub async fn unlock_keys(&self, freshness: Freshness) -> Result<UnlockKeys, LockingError> {
        let cluster = self.read_cluster(freshness).await?;
        Ok(UnlockKeys {
            active: self.open_active_unlock_key(&cluster)?,
            pending: self.open_pending_unlock_key(&cluster)?,
        })
    }

    /// Decrypts the active unlock key. Returns `None` if autolock is off.
    pub fn open_active_unlock_key(
        &self,
        cluster: &Cluster,
    ) -> Result<Option<OpenedUnlockKey>, ValueError> {
        let decrypt = |version| parse_key(&self.open_internal(cluster, Kind::UnlockKey)?, version);
        cluster.active_lock_version().map(decrypt).transpose()
    }

    /// Waits until every manager's disk is locked under the active key, or is unlocked if autolock
    /// is off. Fails if this manager's own disk times out. Other managers that time out are only
    /// listed in the result.
    pub async fn wait_for_disks(&self) -> Result<LockProgress, LockingError> {
        let state = self.read().await?.state;
        let version = state.lock_version();
        let deadline = Instant::now() + DISK_LOCK_TIMEOUT;
        if !self.locking.wait_for_version(version).await {
            return Err(LockingError::DiskTimeout);
        }

        let mut unconfirmed = Vec::new();
        let mut unenrolled = Vec::new();
        for (id, peer_report) in self.wait_for_others(version, deadline).await {
            if !has_reached(&peer_report, version) {
                unconfirmed.push(hostname(&state, id));
            } else if let PeerReport::Report(report) = &peer_report
                && report.has_unlock_problem
            {
                unenrolled.push(hostname(&state, id));
            }
        }
        if self.locking.enrollment.problem().is_some() {
            unenrolled.push(hostname(&state, self.node_id().to_string()));
        }

        Ok(LockProgress { unconfirmed, unenrolled })
    }

    /// Polls the other managers until they reach `version` or time out. Returns the last reports.
    async fn wait_for_others(&self, version: u32, deadline: Instant) -> PeerReports {
        let mut last_response = Instant::now();
        loop {
            let reports = reports::fetch_all(self).await;
            let lagging: Vec<_> =
                reports.values().filter(|report| !has_reached(report, version)).collect();
            if lagging.iter().any(|peer_report| matches!(peer_report, PeerReport::Report(_))) {
                last_response = Instant::now();
            }
            let deadline = deadline.min(last_response + LOCK_SILENCE_TIMEOUT);
            if lagging.is_empty() || Instant::now() >= deadline {
                return reports;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn open_pending_unlock_key(
        &self,
        cluster: &Cluster,
    ) -> Result<Option<OpenedUnlockKey>, ValueError> {
        let Some(pending) = &cluster.pending_unlock_key else { return Ok(None) };
        // Do not use `open_internal` here. It may fall back to a newer view, in which the pending
        // key could have a different version.
        let context = Cluster::seal_context(cluster.id, Kind::PendingUnlockKey);
        parse_key(&self.open_plain(&context, &pending.key)?, pending.version).map(Some)
    }

    async fn read_cluster(&self, freshness: Freshness) -> Result<Arc<Cluster>, CallError> {
        let view = self.read_as(freshness).await?;
        let cluster = view.state.cluster().ok_or(Refusal::NoCluster)?;
        Ok(Arc::clone(cluster))
    }

    /// Seals `key` and proposes it, retrying if the data key was rotated in between.
    async fn act_with_key(
        &self,
        context: RequestContext,
        kind: Kind,
        key: &UnlockKey,
        action: impl Fn(Sealed) -> Action,
    ) -> Result<(), CallError> {
        self.act_with_sealed(context, kind, &Plaintext::new(key.expose().to_vec()), action).await
    }

    /// Seals and proposes a value for the cluster record. Retries if the data key has changed.
    pub(super) async fn act_with_sealed(
        &self,
        context: RequestContext,
        kind: Kind,
        value: &Plaintext,
        action: impl Fn(Sealed) -> Action,
    ) -> Result<(), CallError> {
        let seal_context = Cluster::seal_context(self.membership().cluster, kind);
        for _ in 0..SEAL_ATTEMPTS {
            // Take the keyring before the state. If a rotation comes in between, the value is at
            // worst sealed under an old key, which the state machine refuses.
            let ring = self.keys.ring();
            let data_key = ring.sealing_key(self.consensus.with_state(State::key_in_use));
            let sealed = seal(data_key, &seal_context, entropy::random(), value);
            match self.act_for(context.clone(), action(sealed)).await {
                Err(CallError::Refused(Refusal::OldKey)) => {}
                other => return other.map(drop),
            }
        }
        Err(Refusal::OldKey.into())
    }
}

/// Returns a node's hostname, or its ID if it has no record.
fn hostname(state: &State, id: String) -> String {
    let node = NodeId::parse(&id).ok().and_then(|id| state.node(id));
    node.map_or(id, |node| node.hostname.clone())
}

fn has_reached(peer_report: &PeerReport, version: u32) -> bool {
    matches!(peer_report, PeerReport::Report(report) if report.lock_version >= version)
}

fn parse_key(plaintext: &Plaintext, version: u32) -> Result<OpenedUnlockKey, ValueError> {
    let bytes = plaintext.expose().try_into().map_err(|_| OpenError)?;
    Ok(OpenedUnlockKey { key: UnlockKey::new(bytes), version })
}
