//! The manager role: creates and opens the cluster's files, and turns requests into commands.

mod access;
pub mod admission;
pub mod audit;
mod autolock;
pub(crate) mod cases;
mod changed;
pub mod client_certificates;
mod consul_kv;
pub mod controller_status;
mod crl;
pub mod disk_lock;
pub mod enrollment;
mod external_ca;
mod field_variables;
mod files;
mod growth;
mod holder_reports;
mod https;
pub mod init;
mod issuer_keys;
mod join_tokens;
mod kv;
mod logins;
pub mod manager_poll;
pub mod membership_view;
pub mod metrics;
pub mod node_sessions;
mod oidc;
pub mod own_certificate;
pub mod peer_key;
mod peer_probe;
mod queue_slots;
mod rate_limit;
mod reads;
mod registrations;
pub mod reports;
mod roots;
mod secrets;
mod services;
pub mod stored_certificates;
mod time;
pub mod unlock_command;
mod volumes;
pub mod webhook;
pub(crate) mod workload;

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use coffer_core::secret::fields::FieldsError;
use coffer_core::state::command::KeysAction;

pub use changed::Changed;
use coffer_audit::{Audit, AuditContext, Settings};
use coffer_core::access::Permissions;
use coffer_core::audit::attribution::Note;
use coffer_core::cluster::Cluster;
use coffer_core::cluster::renewal::RenewalLimiter;
use coffer_core::feature::{self, LevelTooLow};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::keys::seal::{Kind, OpenError, Plaintext, SealContext, Sealed, open, seal};
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::labels::LabelsError;
use coffer_core::limits::DISK_HANGS_AFTER;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::secret::Class;
use coffer_core::service::volume::VolumeInUse;
use coffer_core::service::{ChangeError, SpecError};
use coffer_core::state::State;
use coffer_core::state::command::growth::CapacityError;
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::command::{Action, Actor, Command, Refusal};
use coffer_core::template::TemplateError;
use coffer_memory::GuardError;
use coffer_os::disk_space::{RESERVE_BYTES, Space};
use coffer_os::entropy;
use coffer_os::state_dir::StateDirError;
use coffer_pki::rotation::Generation;
use coffer_raft::{Consensus, ConsensusOptions, Freshness, ProposeError, StartError, View};
use coffer_storage::disk_key::DiskKeyError;
use coffer_storage::home;
use coffer_storage::keyring::KeyringError;
use coffer_storage::keys::{KeyChangeError, Keys};
use coffer_storage::log::{self, LogError, LogKey, MarkFile};
use coffer_storage::node::Membership;
use coffer_storage::seal::FileError;
use coffer_storage::watch::DiskTimeouts;
use coffer_tls::{Dialer, Tls, TlsError};
use parking_lot::Mutex;

use controller_status::Controllers;
use disk_lock::DiskLock;
use growth::InFlightGrowth;
use issuer_keys::IssuerKeys;
use metrics::Metrics;
use node_sessions::Sessions;
use queue_slots::QueueSlots;
use rate_limit::RateLimits;
use reports::Reports;

pub use access::{AccessError, GuessCharge, ReadValue};
pub use admission::{AdmitError, Applicant, IssueError};
pub use autolock::{LockProgress, LockingError, UnlockKeys};
pub use coffer_storage::disk_key::OpenedUnlockKey;
pub use crl::SignCrlError;
pub use external_ca::ExternalError;
pub use files::Files;
pub use https::HttpsError;
pub use init::{ClusterInitError, ClusterInitOptions, DRAFT, init_cluster, remove_draft};
pub use issuer_keys::FetchError;
pub use join_tokens::{CreateTokenError, JoinTokenOptions, Reenrollment};
pub use kv::{KvChange, KvWrite};
pub use logins::{JwtLoginError, SetIssuerError};
pub use oidc::{OidcAttempt, OidcGrant, PROVIDER_TIMEOUT};
pub use peer_key::PeerKeyError;
pub use peer_probe::Probes;
pub use rate_limit::RateLimitKind;
pub use roots::{
    RootError, RootRotationOptions, SuppliedRoot, SuppliedRootError, parse_external_cas,
};
pub use secrets::batch::SecretChanges;
pub use secrets::{NewSecret, NextVersion, Readers};
pub use time::TimeError;
pub use workload::{CaChange, CertError, SignRequest, SignedCertificate, TaskCertificate};

/// The directory for the cluster's files, inside the state directory.
pub const CLUSTER: &str = "cluster";
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const AUDIT: &str = "audit";
/// The files that record the newest segment of the Raft log and of the audit log.
pub(crate) const LOG_MARK: &str = "log.mark";
pub(crate) const AUDIT_MARK: &str = "audit.mark";
/// The maximum number of attempts to seal a value if its version number or the data key keeps
/// changing.
const SEAL_ATTEMPTS: usize = 10;

/// An error from starting a manager.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    #[error("cannot open {file}")]
    Io {
        file: &'static str,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Home(#[from] StateDirError),
    #[error(transparent)]
    DiskKey(#[from] DiskKeyError),
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot open the audit log")]
    Audit(#[source] LogError),
    #[error("cannot load this manager's certificate and keys")]
    Identity(#[source] TlsError),
    #[error(transparent)]
    Start(#[from] StartError),
}

/// An error from handling a request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    NoRoom(#[from] CapacityError),
    #[error(
        "the disk is nearly full: {free} bytes are free and {reserve} are reserved. Tasks keep their secrets. Writes and audited reads will resume once space is freed"
    )]
    DiskFull { free: u64, reserve: u64 },
    #[error(transparent)]
    Level(#[from] LevelTooLow),
    #[error(transparent)]
    Keys(#[from] KeyChangeError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Labels(#[from] LabelsError),
    #[error(transparent)]
    Fields(#[from] FieldsError),
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Service(#[from] ChangeError),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    VolumeInUse(#[from] VolumeInUse),
}

/// A request's caller and deduplication ID.
#[derive(Clone, Debug, Default)]
pub struct RequestContext {
    /// The caller, or `None` for the cluster's internal requests, which are always allowed.
    pub actor: Option<Actor>,
    pub request: Option<RequestId>,
    pub audited: Option<Arc<AuditContext>>,
    /// Whether the caller accepts that the change keeps a volume from being updated, or brings back
    /// an exposed value.
    pub is_forced: bool,
}

impl RequestContext {
    #[must_use]
    pub fn forced_if(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Adds caller-supplied text to this call's audit record, even if the call is later rejected.
    pub fn add_audit_note(&self, text: &str) {
        self.audited.iter().for_each(|audited| *audited.note.lock() = Note::new(text));
    }
}

/// A manager's resource limits and other local settings.
#[derive(Clone)]
pub struct Limits {
    /// The memory budget for secrets, configs and services, in bytes.
    pub memory_budget: u64,
    /// The percentage of the memory budget and task limit that one name prefix may use.
    pub prefix_share: u8,
    pub election_timeout: ElectionTimeout,
    pub space: Space,
    pub log: log::Options,
    pub audit: Settings,
    pub meters: Arc<Metrics>,
    pub unlock_command: Option<Arc<unlock_command::UnlockCommand>>,
}

/// An error from decrypting a sealed value.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error("epoch {epoch} is not in this node's keyring")]
    Epoch { epoch: u32 },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot allocate memory for the value")]
    Memory(#[from] GuardError),
}

/// A running manager.
pub struct Manager {
    membership: Membership,
    keys: Arc<Keys>,
    consensus: Consensus,
    tls: Arc<Tls>,
    dialer: Arc<Dialer>,
    audit: Audit,
    locking: DiskLock,
    space: Space,
    memory_budget: u64,
    prefix_share: u8,
    in_flight: InFlightGrowth,
    queue_slots: QueueSlots,
    first_reads: reads::FirstReads,
    key_queues: kv::KeyQueues,
    meters: Arc<Metrics>,
    /// Decrypted on first use, because every write of a secret needs it.
    fingerprint_key: OnceLock<Plaintext>,
    sessions: Sessions,
    renewals: Mutex<RenewalLimiter>,
    rate_limits: RateLimits,
    issuer_keys: IssuerKeys,
    provider_calls: oidc::ProviderCalls,
    reports: Reports,
    probes: Probes,
    controllers: Controllers,
    signing: workload::SigningState,
    holder_reports: holder_reports::ReportQueue,
    check_timers: Mutex<registrations::LeaderTimers>,
}

impl Manager {
    /// Opens this node's cluster files. Returns `None` if the node is not in a cluster.
    pub async fn open(state_dir: &Path, limits: Limits) -> Result<Option<Self>, ManagerError> {
        Self::open_with(state_dir, None, limits).await
    }

    /// Like `open`, but for a disk that may be locked. It never waits for another manager.
    pub async fn open_with(
        state_dir: &Path,
        unlock_key: Option<&UnlockKey>,
        limits: Limits,
    ) -> Result<Option<Self>, ManagerError> {
        if !home::at(state_dir).contains(Path::new(CLUSTER)) {
            return Ok(None);
        }
        let files = Files::read(&state_dir.join(CLUSTER), unlock_key)?;
        let manager = Self::start(files, limits).await?;
        if let Some(torn) = manager.consensus.torn_tail() {
            tracing::warn!(
                file = torn.file,
                offset = torn.offset,
                "the log's last batch was incomplete and never acknowledged, so it was discarded"
            );
        }
        Ok(Some(manager))
    }

    /// Starts a manager from files that have already been read.
    pub async fn start(files: Files, limits: Limits) -> Result<Self, ManagerError> {
        let Files { dir, disk_key, keyring, membership, credentials, peer } = files;

        // Other managers know this one by its peer key, and all other nodes by its certificate.
        let tls = Arc::new(Tls::new(&credentials).map_err(ManagerError::Identity)?);
        tls.use_peer_key(peer.current.expose()).map_err(ManagerError::Identity)?;
        let dialer = Arc::new(Dialer::new(Arc::clone(&tls)));
        dialer.update(|peers| peers.set_joined(peer.joined));

        let subdir = |file| dir.subdir(file).map_err(|source| ManagerError::Io { file, source });
        let snapshot_dir = subdir(SNAPSHOTS)?;
        let mark = MarkFile { dir: Arc::clone(&dir), name: LOG_MARK.to_owned() };
        let log_location = log::LogLocation { dir: subdir(LOG)?, mark };

        // The disk key encrypts the Raft log, the audit log and the keyring.
        let disk_key = Arc::new(disk_key);
        let context = membership.context();
        let log_key = LogKey { context: context.clone(), disk_key: Arc::clone(&disk_key) };
        let audit = audit::open(&dir, &log_key, limits.audit)?;
        let locking = DiskLock::new(&dir, &disk_key, limits.unlock_command);
        let keys = Arc::new(Keys::new(keyring, dir, disk_key, context));

        let consensus = Consensus::start(ConsensusOptions {
            cluster: membership.cluster,
            raft_id: membership.raft_id,
            recovery_epoch: membership.recovery_epoch,
            election_timeout: limits.election_timeout,
            dialer: Arc::clone(&dialer),
            keys: Arc::clone(&keys),
            log_key,
            log_location,
            log_options: limits.log,
            snapshot_folder: snapshot_dir,
            audit: audit.clone(),
            on_fault: Box::new(|fault| coffer_os::fail_stop::after_disk_fault(&fault)),
            // A leader whose disk hangs steps down, and a paused machine looks the same.
            disk_timeouts: DiskTimeouts {
                hangs_after: limits.election_timeout.scale(DISK_HANGS_AFTER),
                ..DiskTimeouts::default()
            },
            on_disk_timeout: Box::new(coffer_os::fail_stop::after_disk_lost),
        })
        .await?;

        // TLS and the audit log were needed to start consensus, so they get access to it only now.
        tls.correct_clock_with(consensus.stamps());
        let views = consensus.views();
        audit.look_up_names_in(move || views.borrow().state.clone());

        let Limits { memory_budget, prefix_share, space, meters, .. } = limits;
        Ok(Self {
            membership,
            keys,
            consensus,
            tls,
            dialer,
            audit,
            locking,
            space,
            memory_budget,
            prefix_share,
            in_flight: InFlightGrowth::default(),
            queue_slots: QueueSlots::default(),
            first_reads: reads::FirstReads::default(),
            key_queues: kv::KeyQueues::default(),
            meters,
            fingerprint_key: OnceLock::new(),
            sessions: Sessions::default(),
            renewals: Mutex::default(),
            rate_limits: RateLimits::default(),
            issuer_keys: IssuerKeys::default(),
            provider_calls: oidc::ProviderCalls::default(),
            reports: Reports::default(),
            probes: Probes::new(peer.rollovers),
            controllers: Controllers::default(),
            signing: workload::SigningState::default(),
            holder_reports: holder_reports::ReportQueue::default(),
            check_timers: Mutex::default(),
        })
    }

    pub fn node_id(&self) -> NodeId {
        self.membership.node
    }

    /// Returns the disk space monitor.
    pub fn space(&self) -> &Space {
        &self.space
    }

    pub fn memory_budget(&self) -> u64 {
        self.memory_budget
    }

    pub fn controllers(&self) -> &Controllers {
        &self.controllers
    }

    pub fn metrics(&self) -> &Metrics {
        &self.meters
    }

    /// Returns this manager's cluster, node and Raft IDs.
    pub fn membership(&self) -> Membership {
        self.membership
    }

    /// Returns this node's TLS configuration.
    pub fn tls(&self) -> &Arc<Tls> {
        &self.tls
    }

    /// Returns the node sessions, which only exist while this manager is the leader.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub fn reports(&self) -> &Reports {
        &self.reports
    }

    /// Returns the dialer for connections to other nodes.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Returns a view that reflects everything acknowledged before this call.
    pub async fn read(&self) -> Result<View, CallError> {
        self.catch_up().await?;
        Ok(self.consensus.view())
    }

    /// Waits until the local state reflects everything acknowledged before this call, and returns
    /// its last index.
    pub async fn catch_up(&self) -> Result<u64, CallError> {
        let index = self.consensus.catch_up().await;
        self.meters.record_read(&index);
        Ok(index?)
    }

    /// Returns a view with the requested freshness.
    pub async fn read_as(&self, freshness: Freshness) -> Result<View, CallError> {
        let view = self.consensus.read_with_freshness(freshness).await;
        self.meters.record_read(&view);
        Ok(view?)
    }

    /// Proposes an action as the daemon itself. A rejection is returned as an error.
    pub async fn act(&self, action: Action) -> Result<Changed, CallError> {
        self.act_for(RequestContext::default(), action).await
    }

    /// Proposes an action on behalf of a caller.
    pub async fn act_for(
        &self,
        context: RequestContext,
        action: Action,
    ) -> Result<Changed, CallError> {
        let result = self.act_uncounted(context, action).await;
        self.meters.record_change(&result);
        result
    }

    fn require_disk_space(&self) -> Result<(), CallError> {
        match self.space.free_if_low() {
            Some(free) => Err(CallError::DiskFull { free, reserve: RESERVE_BYTES }),
            None => Ok(()),
        }
    }

    /// Checks that a write would currently be accepted, which needs free disk space and a leader.
    pub async fn require_writable(&self) -> Result<(), CallError> {
        self.require_disk_space()?;
        self.catch_up().await.map(drop)
    }

    /// Checks an action and proposes it, without counting it in the metrics as `act_for` does.
    async fn act_uncounted(
        &self,
        context: RequestContext,
        action: Action,
    ) -> Result<Changed, CallError> {
        // Low disk space blocks users' changes, and all changes on the leader. A follower's own
        // changes, such as its tasks' statuses, are exempt so that it cannot hold up the cluster.
        if context.actor.is_some() || *self.consensus.watch_is_leader().borrow() {
            self.require_disk_space()?;
        }
        // The feature level never decreases, so checking against a stale view is safe.
        feature::require_level(feature::required_to_propose(&action), self.consensus.level())?;

        self.check_permission(&context, &action).await?;
        let permissions = self.permissions_now(context.actor.as_ref());
        self.require_audit_space(&context, &permissions, &action)?;
        self.protect_from_exposed(&context, &permissions, &action)?;
        self.protect_placeholders(&context, &action)?;

        // Reserve the budget first, so that queued commands count toward the caller's memory share.
        let _reservation = self.require_budget(context.actor.as_ref(), &action).await?;
        let slot = self.take_queue_slot(&context, &permissions, &action).await;
        if context.actor.is_some() && self.may_affect_volumes(&action) {
            Box::pin(self.protect_volumes(&context, &action)).await?;
        }

        let RequestContext { actor, request, audited, .. } = context;
        let note = audited.as_ref().map_or(Note::NONE, |audited| audited.note.lock().clone());
        let actor = actor.map(|actor| Actor { node: Some(self.node_id()), note, ..actor });
        let times = self.times();
        let command = Command { at: times.stamp, era: times.era, request, actor, action };

        // Boxed because it would otherwise dominate the size of every future that writes.
        let proposed = Box::pin(self.consensus.propose(command)).await;
        slot.finish();

        let (index, outcome) = proposed?;
        if let Some(audited) = audited {
            // Applying the entry has produced the call's audit record.
            audited.is_logged.store(true, Ordering::Relaxed);
        }
        Changed::from_outcome(index, outcome)
    }

    /// Returns the permissions that a request's caller has in the given state.
    pub fn permissions(&self, state: &State, context: &RequestContext) -> Permissions {
        state.permissions(context.actor.as_ref(), self.now())
    }

    /// Returns a caller's permissions according to this manager's current state.
    pub fn permissions_now(&self, actor: Option<&Actor>) -> Permissions {
        let now = self.now();
        self.consensus.with_state(|state| state.permissions(actor, now))
    }

    /// Rejects an action before it is proposed if the caller lacks permission. The check is
    /// repeated when the action is applied.
    pub async fn check_permission(
        &self,
        context: &RequestContext,
        action: &Action,
    ) -> Result<(), CallError> {
        let authorize = || {
            let actor = context.actor.as_ref();
            let now = self.now();
            // This check can be slow, so use a view: locking the state would block new entries.
            let state = self.consensus.view().state;
            state.authorize(&state.permissions(actor, now), action, now)
        };
        if context.actor.is_none() || authorize().is_ok() {
            return Ok(());
        }
        // Catch up and check again, in case another manager has just granted the permission.
        Box::pin(self.catch_up()).await?;
        Ok(authorize()?)
    }

    /// Like `act_for`, but reports `objects` as the changed objects.
    async fn change(
        &self,
        context: RequestContext,
        objects: Vec<ObjectId>,
        action: Action,
    ) -> Result<Changed, CallError> {
        let changed = self.act_for(context, action).await?;
        Ok(Changed { objects, ..changed })
    }

    /// Asks the leader to rotate the data key, unless a rotation is already in progress.
    pub async fn rotate_keys(&self, context: RequestContext) -> Result<(), CallError> {
        let epoch = self.consensus.view().state.epoch();
        self.act_for(context, Action::Keys(KeysAction::WantEpochAfter(epoch))).await?;
        Ok(())
    }

    /// Decrypts one of the cluster's internal values, such as a join token. Like `open_version`, it
    /// falls back to the re-encrypted copy if the data key has been destroyed.
    pub fn open_internal(&self, cluster: &Cluster, kind: Kind) -> Result<Plaintext, ValueError> {
        let opened = self.open_internal_from(cluster, kind);
        let Err(ValueError::Epoch { .. }) = opened else { return opened };
        let view = self.consensus.view();
        view.state.cluster().map_or(opened, |latest| self.open_internal_from(latest, kind))
    }

    fn open_internal_from(&self, cluster: &Cluster, kind: Kind) -> Result<Plaintext, ValueError> {
        let sealed = cluster.sealed(kind).ok_or(ValueError::Open(OpenError))?;
        self.open_plain(&Cluster::seal_context(cluster.id, kind), sealed)
    }

    /// Decrypts a root CA's private key, if it is still stored. Like `open_version`, it falls back
    /// to the re-encrypted copy if the data key has been destroyed.
    pub(crate) fn open_root(
        &self,
        cluster: &Cluster,
        generation: Generation,
    ) -> Result<Plaintext, ValueError> {
        let decrypt = |cluster: &Cluster| {
            let root = cluster.root(generation).ok_or(ValueError::Open(OpenError))?;
            let key = root.key.ok_or(ValueError::Open(OpenError))?;
            self.open_plain(&Cluster::root_seal_context(cluster.id, generation), key)
        };
        let opened = decrypt(cluster);
        let Err(ValueError::Epoch { .. }) = opened else { return opened };
        let view = self.consensus.view();
        view.state.cluster().map_or(opened, |latest| decrypt(latest))
    }

    fn open_plain(&self, context: &SealContext, sealed: &Sealed) -> Result<Plaintext, ValueError> {
        let epoch = sealed.epoch;
        let ring = self.keys.ring();
        let key = ring.key(epoch).ok_or(ValueError::Epoch { epoch: epoch.0 })?;
        Ok(open(key, context, sealed)?)
    }

    /// Seals a value under the data key that `state` uses.
    fn seal_value(&self, state: &State, context: &SealContext, value: &Plaintext) -> Sealed {
        seal(self.keys.ring().sealing_key(state.key_in_use()), context, entropy::random(), value)
    }

    fn seal_context(&self, class: Class, object: ObjectId, version: u32) -> SealContext {
        let kind = Kind::of_values(class);
        SealContext { cluster: self.membership.cluster, kind, object, version }
    }
}
