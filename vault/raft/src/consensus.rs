//! The handle to Raft, used to propose commands and to make linearizable reads.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coffer_audit::Audit;
use coffer_core::feature::Level;
use coffer_core::id::ClusterId;
use coffer_core::limits::LEADER_SILENT_MS;
use coffer_core::node::election::{ElectionReason, ElectionTimeout};
use coffer_core::node::handover::{Candidate, Fitness, fitter_successor, successor};
use coffer_core::node::manager_list::ListedManager;
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_core::state::State;
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::command::{Command, Outcome};
use coffer_os::clock::Stamps;
use coffer_os::entropy;
use coffer_storage::dir::Dir;
use coffer_storage::keys::Keys;
use coffer_storage::log::{self, Fault, KeySwitchHandle, LogKey, TornTail};
use coffer_storage::watch::{DiskState, DiskTimeouts, DiskWatch};
use coffer_tls::Dialer;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::{Raft, ReadPolicy};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::batcher::{ProposalBatcher, RaftStopped};
use super::config::config;
use super::conflict::{Conflict, ConflictRecord};
use super::deadline::{CONSENSUS_TIMEOUT, call_deadline};
use super::digests::Digests;
use super::events::Events;
use super::followers::Followers;
use super::housekeeping::{SnapshotSchedule, run_housekeeping};
use super::leader_changes::LeaderChanges;
use super::leadership::{self, step_down_on_disk_hang, watch_leadership};
use super::machine::{Machine, SnapshotContext, View};
use super::members::{self, MemberChange, MemberChangeError, RaftStatus};
use super::network::{Envelope, ForwardError, LastEventTime, Network, Peers, RpcHandler};
use super::reads::{Freshness, ReadBatcher, ReadTarget};
use super::start::{LogKeys, OpenedLog, StartError, open_log};
use super::types::{Member, Proposal, Types, with_jitter};

/// The delay before repeating a snapshot request that Raft may have dropped.
const SNAPSHOT_RETRY: Duration = Duration::from_millis(100);
/// The delay between attempts while there is no leader.
const RETRY: Duration = Duration::from_millis(20);

/// The parameters for starting consensus.
pub struct ConsensusOptions {
    pub cluster: ClusterId,
    pub raft_id: u64,
    pub recovery_epoch: u32,
    pub election_timeout: ElectionTimeout,
    /// Connects to the other managers.
    pub dialer: Arc<Dialer>,
    pub keys: Arc<Keys>,
    pub log_key: LogKey,
    pub log_location: log::LogLocation,
    pub log_options: log::Options,
    pub snapshot_folder: Arc<dyn Dir>,
    /// Notified of each applied client command.
    pub audit: Audit,
    /// Called once if the disk fails. Nothing is acknowledged after that.
    pub on_fault: Box<dyn FnOnce(Fault) + Send>,
    /// The timeouts for disk operations.
    pub disk_timeouts: DiskTimeouts,
    /// Called once if a write or flush times out.
    pub on_disk_timeout: Box<dyn FnOnce(&'static str, Duration) + Send>,
}

/// An error from proposing a command or reading the state.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    #[error(
        "The cluster does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
    /// The request timed out, but this is the cluster's only manager, so the cause is not a lost
    /// quorum.
    #[error(
        "this manager did not respond within {} s because it or its disk is busy. Nothing was changed; try again",
        CONSENSUS_TIMEOUT.as_secs()
    )]
    Busy,
    #[error(
        "the managers did not respond within {} s, so the change may or may not have been applied. Check the result and run coffer status before you retry",
        CONSENSUS_TIMEOUT.as_secs()
    )]
    Unknown,
    #[error("this manager is stopping")]
    Stopped,
    #[error(
        "this manager's disk has not responded for {millis} ms: nothing was changed. Reads still work, and writes will resume when the disk responds"
    )]
    DiskHangs { millis: u128 },
    #[error(
        "this manager is at log index {index} and did not reach {target} within {} s: try another manager, or run coffer status to find the cause",
        CONSENSUS_TIMEOUT.as_secs()
    )]
    Behind { index: u64, target: u64 },
    #[error(
        "this manager has stopped serving because its data conflicts with the leader's: use another manager, and run coffer status here"
    )]
    Conflict,
}

/// The failure of a single attempt.
enum AttemptError {
    /// The command was not applied.
    NotAccepted,
    /// The command may have been applied.
    Unknown,
    Stopped,
}

/// This manager's Raft instance.
pub struct Consensus {
    raft: Raft<Types, Machine>,
    batcher: ProposalBatcher,
    peers: Peers,
    rpc_handler: RpcHandler,
    reads: ReadBatcher,
    stamps: Arc<Stamps>,
    digests: Digests,
    is_leader: watch::Receiver<bool>,
    /// The time at which this manager became the leader.
    leader_since: LastEventTime,
    views: watch::Receiver<View>,
    events: Events,
    torn: Option<TornTail>,
    disk: DiskWatch,
    log_keys: LogKeys,
}

/// Starts Raft, and waits until its metrics show the stored membership.
async fn start_raft(peers: &Peers, machine: Machine) -> Result<Raft<Types, Machine>, StartError> {
    let Envelope { cluster, raft_id, .. } = peers.envelope;
    let mut config = config(&cluster, peers.election_timeout).map_err(StartError::Raft)?;
    // A manager whose log conflicts with the cluster's must never lead it.
    config.enable_elect = peers.conflict.index().is_none();

    let network = Network(peers.clone());
    let raft = Raft::new(raft_id, Arc::new(config), network, peers.log.clone(), machine);
    let raft = raft.await.map_err(|fatal| StartError::Raft(fatal.to_string()))?;
    let ready = members::wait_for_membership_metrics(&raft).await;
    ready.map_err(|fatal| StartError::Raft(fatal.to_string()))?;
    Ok(raft)
}

impl Consensus {
    /// Opens the log and snapshots, and starts Raft.
    pub async fn start(options: ConsensusOptions) -> Result<Self, StartError> {
        let ConsensusOptions { cluster, raft_id, recovery_epoch, election_timeout, .. } = options;
        let mut pulses = options.audit.pulses();

        // Load the snapshot first, because the log is read from where the snapshot ends.
        let machine = Machine::restore(SnapshotContext {
            folder: Arc::clone(&options.snapshot_folder),
            keys: Arc::clone(&options.keys),
            audit: options.audit.clone(),
            cluster,
        })?;
        // Raft takes ownership of the machine, so keep these handles to it.
        let views = machine.views();
        let events = machine.events();
        let stamps = Arc::clone(&machine.stamps);
        let digests = machine.digests.clone();

        // A conflict with the leader that was found before a restart still applies.
        let conflict = Conflict::load(Arc::clone(&options.log_location.mark.dir));
        let conflict = Arc::new(conflict.map_err(StartError::Conflict)?);

        let OpenedLog { log, keys: log_keys, unapplied, torn, segment_bytes } = open_log(
            options.log_location,
            options.log_key,
            options.log_options,
            options.on_fault,
            machine.applied_index(),
        )?;
        // A snapshot that was written outside Raft, such as by a restore, comes without a vote.
        if let Some(applied) = &views.borrow().applied {
            log.set_vote_if_missing(applied);
        }

        // Watch the writers of the audit logs and of the Raft log for a disk that hangs.
        pulses.push(("log", log.pulse()));
        let disk = DiskWatch::start(pulses, options.disk_timeouts, options.on_disk_timeout);
        let disk = disk.map_err(StartError::Watch)?;

        let peers = Peers {
            election_timeout,
            leader_changes: LeaderChanges::new(Arc::clone(&options.dialer), log.vote()),
            envelope: Envelope { cluster, recovery_epoch, raft_id },
            dialer: options.dialer,
            keys: options.keys,
            conflict,
            followers: Followers::default(),
            views: views.clone(),
            log,
        };
        let raft = start_raft(&peers, machine).await?;
        members::publish_peers(&raft, Arc::clone(&peers.dialer), Arc::clone(&stamps));

        let schedule = SnapshotSchedule::new(segment_bytes, unapplied);
        tokio::spawn(run_housekeeping(raft.clone(), peers.clone(), schedule));
        // Loading the snapshot and the log causes a brief peak in memory use.
        coffer_memory::sys::release_free_memory();

        // Start the tasks that serve proposals and reads, and those that follow the leadership.
        let batcher = ProposalBatcher::start(raft.clone());
        let rpc_handler = RpcHandler {
            raft: raft.clone(),
            batcher: batcher.clone(),
            snapshots: options.snapshot_folder,
            stamps: Arc::clone(&stamps),
            leader_contact: LastEventTime::new(),
            copy_progress: LastEventTime::new(),
            peers: peers.clone(),
        };
        let reads = ReadBatcher::start(raft.clone(), peers.clone());
        tokio::spawn(step_down_on_disk_hang(raft.clone(), disk.states(), peers.clone()));
        let leader_since = LastEventTime::new();
        let is_leader = watch_leadership(&raft, leader_since.clone(), peers.leader_changes.clone());

        Ok(Self {
            raft,
            batcher,
            peers,
            rpc_handler,
            reads,
            stamps,
            digests,
            is_leader,
            leader_since,
            views,
            events,
            torn,
            disk,
            log_keys,
        })
    }

    /// Returns this manager's disk monitor. A leader whose disk hangs must transfer leadership.
    pub fn disk(&self) -> &DiskWatch {
        &self.disk
    }

    pub fn rpc_handler(&self) -> RpcHandler {
        self.rpc_handler.clone()
    }

    /// Returns the torn log tail that was truncated at startup, so that the caller can report it.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.torn.as_ref()
    }

    /// Makes this manager the only voter of a new cluster.
    pub async fn bootstrap(&self, local: ListedManager) -> Result<(), StartError> {
        let members = BTreeMap::from([(local.raft_id, Member::from(local))]);
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(StartError::Raft(error.to_string())),
        }
    }

    /// Waits until this manager is the leader and has applied all previously committed entries.
    pub async fn wait_until_leader(&self) -> Result<(), ProposeError> {
        // A single voter does not need to wait for the election timeout.
        self.raft.trigger().elect(false).await.map_err(|_| ProposeError::Stopped)?;
        let wait_for_leadership = async {
            let mut metrics = self.raft.metrics();
            while self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_err()
                && metrics.changed().await.is_ok()
            {}
        };
        timeout(CONSENSUS_TIMEOUT, wait_for_leadership).await.map_err(|_| self.no_response_error())
    }

    /// Commits and applies a command through the leader, and returns its index and outcome.
    pub fn propose(
        &self,
        mut command: Command,
    ) -> impl Future<Output = Result<(u64, Outcome), ProposeError>> {
        if command.request.is_none() && !self.is_alone() {
            // The ID prevents a retry after a leader change from applying the command twice.
            command.request = Some(RequestId(entropy::random()));
        }
        command.at = with_jitter(command.at);

        // Move the command to the heap to keep the future small, because the future is copied and
        // wiped for every change.
        self.propose_shared(Arc::new(command))
    }

    async fn propose_shared(&self, command: Arc<Command>) -> Result<(u64, Outcome), ProposeError> {
        self.require_no_conflict()?;
        // If the disk hangs, reject new proposals instead of queuing them behind the stuck ones. A
        // follower can still forward commands to the leader.
        if let DiskState::Hangs { since } = self.disk.state()
            && (self.is_alone() || self.raft_status().is_leader)
        {
            return Err(ProposeError::DiskHangs { millis: since.elapsed().as_millis() });
        }

        if self.may_forward(&command) {
            return self.propose_with_retries(command).await;
        }

        // The command cannot be forwarded, so there is no need to keep a copy for a retry.
        match timeout_at(call_deadline(), self.propose_once(command)).await {
            Ok(Ok(applied)) => Ok(applied),
            Ok(Err(AttemptError::Stopped)) => Err(ProposeError::Stopped),
            Ok(Err(AttemptError::NotAccepted)) => Err(self.no_response_error()),
            Ok(Err(AttemptError::Unknown)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Proposes a command until it is applied, a retry would be unsafe, or the call times out.
    async fn propose_with_retries(
        &self,
        command: Arc<Command>,
    ) -> Result<(u64, Outcome), ProposeError> {
        let deadline = call_deadline();
        let mut may_be_applied = false;
        loop {
            match timeout_at(deadline, self.propose_once(Arc::clone(&command))).await {
                Ok(Ok(applied)) => return Ok(applied),
                Ok(Err(AttemptError::Stopped)) => return Err(ProposeError::Stopped),
                Ok(Err(AttemptError::NotAccepted)) => {}
                Ok(Err(AttemptError::Unknown)) | Err(_) => may_be_applied = true,
            }

            // Without a request ID, a retry could apply the command twice.
            let is_retry_safe = !may_be_applied || command.request.is_some();
            if !is_retry_safe || Instant::now() + RETRY > deadline {
                break;
            }
            self.pause().await?;
        }
        Err(if may_be_applied { ProposeError::Unknown } else { self.no_response_error() })
    }

    /// Returns whether the command may be forwarded to another manager.
    fn may_forward(&self, command: &Command) -> bool {
        !self.is_alone() && !command.action.is_leader_only()
    }

    /// Waits briefly before the next attempt, or until the leader changes. Fails if Raft has
    /// stopped, because the wait would then return immediately and the caller would spin.
    pub(super) async fn pause(&self) -> Result<(), ProposeError> {
        let mut metrics = self.raft.server_metrics();
        let leader = metrics.borrow_watched().current_leader;
        let changed = metrics.wait_until(|latest| latest.current_leader != leader);
        match Box::pin(timeout(RETRY, changed)).await {
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Tries once to commit a command: locally if this is the leader, or else by forwarding.
    /// Returns the command's log index and its outcome.
    async fn propose_once(&self, command: Arc<Command>) -> Result<(u64, Outcome), AttemptError> {
        if members::has_lost_quorum(&self.raft) {
            // A command accepted now could be applied long after the caller has given up.
            return Err(AttemptError::NotAccepted);
        }

        // The batcher consumes the command, so keep a handle in case this is not the leader.
        let forwardable = self.may_forward(&command).then(|| Arc::clone(&command));
        let result = self.batcher.write(Proposal(command)).await;
        let redirect = match result.map_err(|_: RaftStopped| AttemptError::Stopped)? {
            Ok(response) => {
                let outcome = response.data.0.expect("a command has an outcome");
                return Ok((response.log_id.index(), outcome));
            }
            Err(ClientWriteError::ForwardToLeader(redirect)) => redirect,
            Err(_) => return Err(AttemptError::Unknown),
        };

        // Raft cannot name the leader to a new manager whose log has not caught up yet.
        let named_leader = redirect.leader_id.zip(redirect.leader_node);
        let leader =
            named_leader.or_else(|| members::leader_while_joining(&self.raft, &self.peers.dialer));
        let Some((leader_id, member)) = leader else {
            // Leadership may have been lost after the command was appended to the log.
            return Err(AttemptError::Unknown);
        };
        let Some(command) = forwardable else { return Err(AttemptError::NotAccepted) };

        // Box the RPC future. Otherwise it would add kilobytes to every proposal, even on the
        // leader.
        let call = self.peers.propose(leader_id, &member, &command);
        match Box::pin(leadership::unless_replaced(&self.raft, leader_id, call)).await {
            Some(Ok(applied)) => Ok(applied),
            Some(Err(ForwardError::NotAccepted)) => Err(AttemptError::NotAccepted),
            Some(Err(ForwardError::Unknown)) | None => Err(AttemptError::Unknown),
        }
    }

    /// If this manager is the only member, waits until it is the leader. This is called at startup,
    /// so it reads the membership directly from Raft's state.
    pub async fn wait_until_leader_if_alone(&self) -> Result<(), ProposeError> {
        // Check that the only member is this manager. A new manager's log may end at the first
        // membership entry, which lists only the cluster's first manager.
        let local_id = *self.raft.node_id();
        let is_alone = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            membership.nodes().map(|(id, _)| *id).eq([local_id])
        });
        match is_alone.await {
            Ok(true) => self.wait_until_leader().await,
            Ok(false) => Ok(()),
            Err(_) => Err(ProposeError::Stopped),
        }
    }

    /// Returns the last index that this manager had committed when it found a conflict with the
    /// leader's log, if it has found one. It then takes no further part in consensus.
    pub fn conflict_index(&self) -> Option<u64> {
        self.peers.conflict.index()
    }

    /// Returns whether this manager has stopped because of a history in which it is not a member.
    /// It then has to rejoin, because the others cannot demote it.
    pub fn is_unlisted(&self) -> bool {
        self.peers.conflict.is_unlisted()
    }

    /// Records a conflict that probes have found, so that this manager stops serving. `is_listed`
    /// says whether it is a member in the other history.
    pub async fn record_conflict(&self, is_listed: bool) {
        let record = ConflictRecord { index: self.applied_index(), is_listed };
        self.peers.conflict.record(&self.raft, record).await;
    }

    fn require_no_conflict(&self) -> Result<(), ProposeError> {
        self.conflict_index().map_or(Ok(()), |_| Err(ProposeError::Conflict))
    }

    /// Returns the error for a request that got no response and changed nothing.
    pub(super) fn no_response_error(&self) -> ProposeError {
        if self.is_alone() { ProposeError::Busy } else { ProposeError::NoLeader }
    }

    /// Returns whether this manager is the only Raft member. Counting the members is not enough,
    /// because a new manager's log starts empty, and then lists only the cluster's first manager.
    pub fn is_alone(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, _)| id).eq([self.raft.node_id()])
    }

    /// Waits until this manager is a voter and the membership change is committed. Returns `false`
    /// if Raft stops, or if none of the cluster's existing data has arrived for `idle_limit`.
    ///
    /// The future does not borrow this handle, so it does not keep a stopping manager alive.
    pub fn wait_until_voter(&self, idle_limit: Duration) -> impl Future<Output = bool> + use<> {
        members::wait_until_voter(&self.raft, self.rpc_handler.copy_progress.clone(), idle_limit)
    }

    /// Returns a view that includes everything any manager acknowledged before this call.
    pub async fn read(&self) -> Result<View, ProposeError> {
        self.catch_up().await?;
        Ok(self.view())
    }

    /// Waits until the local state includes everything acknowledged before this call, and returns
    /// the last applied index.
    pub async fn catch_up(&self) -> Result<u64, ProposeError> {
        self.require_no_conflict()?;
        let deadline = call_deadline();
        loop {
            match timeout_at(deadline, self.catch_up_once()).await {
                Ok(Ok(())) => return Ok(self.applied_index()),
                Ok(Err(AttemptError::Stopped)) => return Err(ProposeError::Stopped),
                Ok(Err(_)) if Instant::now() + RETRY < deadline => self.pause().await?,
                Ok(Err(_)) | Err(_) => return Err(self.no_response_error()),
            }
        }
    }

    /// Returns a view with the requested freshness.
    pub async fn read_with_freshness(&self, freshness: Freshness) -> Result<View, ProposeError> {
        self.require_no_conflict()?;
        match freshness {
            Freshness::Newest => return self.read().await,
            Freshness::AtLeast(min_index) if min_index > self.applied_index() => {
                let reached =
                    Box::pin(timeout_at(call_deadline(), self.wait_until_applied(min_index))).await;
                let behind_error = |_| ProposeError::Behind {
                    index: self.view().state.index(),
                    target: min_index,
                };
                reached.map_err(behind_error)?.map_err(|RaftStopped| ProposeError::Stopped)?;
            }
            Freshness::AtLeast(_) | Freshness::Own => {}
        }
        Ok(self.view())
    }

    async fn catch_up_once(&self) -> Result<(), AttemptError> {
        #[cfg(feature = "planted")]
        if planted::on(if self.raft_status().is_leader {
            Bug::StaleReadByOldLeader
        } else {
            Bug::StaleReadByFollower
        }) {
            return Ok(());
        }
        match self.reads.read_target().await {
            ReadTarget::Reached => Ok(()),
            ReadTarget::Index(index) => {
                self.wait_until_applied(index).await.map_err(|RaftStopped| AttemptError::Stopped)
            }
            ReadTarget::Unknown => Err(AttemptError::NotAccepted),
            ReadTarget::Stopped => Err(AttemptError::Stopped),
        }
    }

    /// Waits until the entry at `index` has been applied locally.
    async fn wait_until_applied(&self, index: u64) -> Result<(), RaftStopped> {
        let mut applied = self.raft.watch_apply_progress();
        let reached = applied.wait_until(|id| id.is_some_and(|id| id.index() >= index)).await;
        reached.map(drop).map_err(|_| RaftStopped)
    }

    fn applied_index(&self) -> u64 {
        self.with_view(View::applied_index)
    }

    /// Returns the Raft status as seen by this manager.
    pub fn raft_status(&self) -> RaftStatus {
        let mut raft_status = members::raft_status(&self.raft);
        // How long it has been since the leader was known to be alive. A leader knows that from
        // its majority's responses, which it does not need if it is alone.
        let silent_millis = if !raft_status.is_leader {
            self.rpc_handler.leader_contact.elapsed_millis()
        } else if raft_status.members.len() == 1 {
            0
        } else {
            raft_status.millis_since_quorum.unwrap_or(u64::MAX)
        };

        // Raft keeps reporting a leader long after it has gone.
        let silent_millis_max = self.election_timeout().scale_ms(LEADER_SILENT_MS);
        if silent_millis >= silent_millis_max {
            raft_status.leader = None;
        }

        if *self.is_leader.borrow() {
            self.add_follower_progress(&mut raft_status);
        }
        raft_status
    }

    /// Records how long each member has been silent or stuck, which only the leader knows.
    fn add_follower_progress(&self, status: &mut RaftStatus) {
        // A member that never responded to this leader counts as silent since the election.
        let leading_millis = self.leader_since.elapsed_millis();
        for member in &mut status.members {
            member.silent_millis.get_or_insert(leading_millis);
            if member.raft_id != *self.raft.node_id() && member.matched < Some(status.last_index) {
                member.stuck_millis = self.peers.followers.stuck_millis(member.raft_id);
            }
        }
    }

    pub fn election_timeout(&self) -> ElectionTimeout {
        self.peers.election_timeout
    }

    /// Returns how often the leader has changed for this reason since this manager started.
    pub fn leader_changes(&self, reason: ElectionReason) -> u64 {
        self.peers.leader_changes.count(reason)
    }

    /// Returns a receiver that tracks whether this manager is the leader.
    pub fn watch_is_leader(&self) -> watch::Receiver<bool> {
        self.is_leader.clone()
    }

    /// Changes the membership, provided that it is still the one at `index`.
    pub async fn change_members(
        &self,
        index: u64,
        change: MemberChange,
    ) -> Result<(), MemberChangeError> {
        members::change(&self.raft, index, change).await
    }

    /// Returns the members that respond to a fresh round of heartbeats. Call this on the leader.
    pub async fn heartbeat_round(&self) -> BTreeSet<u64> {
        members::heartbeat_round(&self.raft).await
    }

    /// Transfers leadership to another voter, and returns whether one has taken it.
    pub async fn hand_over(&self, reason: ElectionReason) -> bool {
        leadership::hand_over(&self.raft, &self.peers, successor(&self.candidates()), reason).await
    }

    /// Transfers leadership if a caught-up voter is fitter than `local`. Returns whether it tried.
    pub async fn hand_over_to_fitter(&self, local: Fitness) -> bool {
        let candidates = self.candidates();
        let Some(next) = fitter_successor(local, &candidates) else { return false };

        let reason = local.weakness();
        tracing::warn!(reason = reason.label(), "handing leadership to a fitter manager");
        leadership::hand_over(&self.raft, &self.peers, Some(next), reason).await;
        true
    }

    fn candidates(&self) -> Vec<Candidate> {
        let managers = self.with_state(State::recorded_managers);
        let demoted = managers.iter().filter(|manager| manager.raft_peer.demotion.is_some());
        let demoted: Vec<_> = demoted.map(|manager| manager.raft_id).collect();
        leadership::candidates(&self.raft, &self.peers.followers, &demoted)
    }

    /// Records how well another manager could lead, or `None` if it did not respond.
    pub fn set_fitness(&self, raft_id: u64, fitness: Option<Fitness>) {
        self.peers.followers.set_fitness(raft_id, fitness);
    }

    /// Returns this manager's latest view, which may be stale.
    pub fn view(&self) -> View {
        self.with_view(View::clone)
    }

    pub fn level(&self) -> Level {
        self.with_state(State::level)
    }

    /// Runs a closure on the latest local state. Keep it short, because it blocks new entries.
    ///
    /// The closure must not read the state again, because that can deadlock with an entry being
    /// applied.
    pub fn with_state<T>(&self, read_state: impl FnOnce(&State) -> T) -> T {
        self.with_view(|view| read_state(&view.state))
    }

    /// Runs a closure on the latest view. A nested call would deadlock only if another thread
    /// applied an entry at that moment, so debug builds panic on every nested call.
    fn with_view<T>(&self, read_view: impl FnOnce(&View) -> T) -> T {
        thread_local!(static IS_BORROWED: Cell<bool> = const { Cell::new(false) });
        debug_assert!(!IS_BORROWED.replace(true), "a thread must not lock the state twice");
        let output = read_view(&self.views.borrow());
        debug_assert!(IS_BORROWED.replace(false));
        output
    }

    /// Returns the source of the cluster's time.
    pub fn stamps(&self) -> &Arc<Stamps> {
        &self.stamps
    }

    pub fn digests(&self) -> &Digests {
        &self.digests
    }

    /// Returns a receiver that is notified when tasks, their values or the cluster's keys change.
    pub fn views(&self) -> watch::Receiver<View> {
        self.views.clone()
    }

    pub fn events(&self) -> &Events {
        &self.events
    }

    /// Waits until a snapshot covers everything applied before this call.
    pub async fn snapshot_now(&self) -> Result<(), ProposeError> {
        let target = self.view().applied;
        let mut metrics = self.raft.metrics();
        let mut snapshot_done = pin!(async {
            while metrics.borrow_watched().snapshot < target {
                metrics.changed().await.map_err(|_| ProposeError::Stopped)?;
            }
            Ok(())
        });
        loop {
            // Raft drops the request while it is writing an older snapshot, so keep retrying.
            self.raft.trigger().snapshot().await.map_err(|_| ProposeError::Stopped)?;
            if let Ok(result) = timeout(SNAPSHOT_RETRY, &mut snapshot_done).await {
                return result;
            }
        }
    }

    /// Purges the log entries covered by the newest snapshot, except for the last one.
    pub async fn purge_behind_snapshot(&self) -> Result<(), ProposeError> {
        let snapshot = self.raft.metrics().borrow_watched().snapshot.map(|id| id.index());
        let Some(purge_index) = snapshot.and_then(|index| index.checked_sub(1)) else {
            return Ok(());
        };
        self.raft.trigger().purge_log(purge_index).await.map_err(|_| ProposeError::Stopped)
    }

    /// Returns the handle that switches the log to the newest disk key.
    pub fn log_renewal(&self) -> &KeySwitchHandle {
        &self.log_keys.renewal
    }

    /// Returns the oldest disk key generation that the log still uses.
    pub fn oldest_disk_key(&self) -> Option<usize> {
        self.log_keys.reader.oldest_generation()
    }

    /// Stops Raft. Acknowledged changes are preserved.
    pub async fn stop(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(error = %error, "raft did not shut down cleanly");
        }
        self.peers.log.write_committed().await;
    }
}
