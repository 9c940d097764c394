//! Maintains a worker's session with the leader, reconnecting through any manager when it is lost.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error as _;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{SESSION_RETRY_FIRST, SESSION_RETRY_MAX, WORKER_CALL_MAX};
use coffer_core::node::{Role, WorkerDescription};
use coffer_core::time::Timestamp;
use coffer_manager::client::certificate::ANY_MANAGER;
use coffer_os::entropy;
use coffer_storage::worker::Peer;
use coffer_tls::{dial_with_chain, is_trusted_by_server, is_unknown_key};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::assigned::ReceivedAssignments;
use super::{SessionStatus, Worker, WorkerError};
use crate::Logs;
use crate::assignments::Reporter;
use crate::attach::Offers;
use crate::session::{self, Session, SessionUpdate, SessionUpdates};

/// The TLS server name of the leader. Other managers forward such connections to the leader.
pub(super) const LEADER: &str = "swarm-manager";
/// The minimum heartbeat interval, regardless of what the manager requests.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum heartbeat interval.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The shortest pause after a manager has turned this worker away. An earlier attempt would find
/// the same queue, and only take CPU time from it.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(1);
const OVERLOAD_REFRESH_INTERVAL: Duration = Duration::from_mins(1);
/// The longest delay between opening a session and opening its output connection.
const OUTPUT_DELAY_MAX: Duration = OVERLOAD_PAUSE.saturating_mul(2);
/// The number of recent errors to remember, so that alternating errors from several managers are
/// not logged repeatedly.
const RECENT_ERRORS_MAX: usize = 16;

/// An instruction from the daemon to its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerControl {
    Continue,
    /// The daemon is shutting down.
    Stop,
    /// The node is leaving the cluster and should notify the leader.
    Leave,
}

/// The reason that the session loop exited.
#[derive(Debug, PartialEq, Eq)]
pub enum LoopExit {
    Stopped,
    /// Both the node's record and its certificate now have the manager role.
    Promoted,
}

/// The outcome of a single session.
enum SessionOutcome {
    /// The certificate was renewed, so a new session starts immediately.
    Renewed,
    LoopExit(LoopExit),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    #[error("cannot reach {addr}: {text}")]
    Dial { addr: String, text: String, is_unknown_key: bool },
    #[error("the manager closed the connection without a handshake, so it is probably overloaded")]
    Overloaded,
    /// The connection closed before the manager said anything.
    #[error("{}", .0.message())]
    Unanswered(Status),
    #[error("the request to the manager timed out")]
    TimedOut,
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Own(#[from] WorkerError),
    #[error("cannot save the manager list")]
    Io(#[from] std::io::Error),
}

/// The information that a worker reports about itself.
#[derive(Clone)]
pub struct WorkerInfo {
    pub description: WorkerDescription,
    /// The location of this node's log of secret opens.
    pub opens: PathBuf,
    /// The output of this node's tasks.
    pub logs: Logs,
    pub offers: Arc<Offers>,
    /// The time at which the Docker Engine stopped responding.
    pub engine_silent_since: watch::Receiver<Option<Timestamp>>,
}

impl WorkerInfo {
    fn current_description(&mut self) -> WorkerDescription {
        let mut description = self.description.clone();
        description.machine.engine_silent_since = *self.engine_silent_since.borrow_and_update();
        description
    }

    /// Waits until the node's description changes.
    async fn changed(&mut self) {
        if self.engine_silent_since.changed().await.is_err() {
            // This node has no Docker Engine, so its description never changes.
            std::future::pending::<()>().await;
        }
    }
}

impl Worker {
    fn withdraw_if_removed(&self, error: &SessionError) {
        if matches!(error, SessionError::Refused(status) if session::is_node_removed(status)) {
            self.assigned.withdraw();
        }
    }
}

impl SessionError {
    /// Returns whether the manager presented an unknown key, because it is new or has rotated its
    /// key.
    fn is_unknown_key(&self) -> bool {
        matches!(self, Self::Dial { is_unknown_key: true, .. })
    }

    /// Returns the shortest pause before the next attempt.
    fn pause_min(&self) -> Duration {
        if matches!(self, Self::Overloaded) { OVERLOAD_PAUSE } else { SESSION_RETRY_FIRST }
    }
}

/// Maintains a session until the daemon stops it or the node is promoted. `info` is the information
/// that the worker reports about itself.
pub async fn maintain_session(
    worker: &Worker,
    info: &mut WorkerInfo,
    control: &mut watch::Receiver<WorkerControl>,
) -> LoopExit {
    // Refresh the manager list first, because a manager may have been removed while this node was
    // offline.
    let mut retry =
        RetryState { pause: SESSION_RETRY_FIRST, needs_refresh: true, ..RetryState::default() };
    loop {
        // Refresh again if the hinted addresses have changed during the refresh.
        while retry.begin_refresh(worker.hints.addresses()) {
            tokio::select! {
                result = worker.refresh_managers() => {
                    if let Err(error) = result {
                        retry.warn_once(&error.to_string(), "cannot save the manager list");
                    }
                }
                _ = stop_requested(control) => return LoopExit::Stopped,
            }
        }

        if let Some(exit) = try_managers(worker, info, control, &mut retry).await {
            return exit;
        }

        tokio::select! {
            () = retry.prepare_next_round(worker) => {}
            _ = stop_requested(control) => return LoopExit::Stopped,
        }
    }
}

/// Tries each manager until one gives this worker a session, and returns when that session ends.
/// Returns `None` if the caller should begin another round.
async fn try_managers(
    worker: &Worker,
    info: &mut WorkerInfo,
    control: &mut watch::Receiver<WorkerControl>,
    retry: &mut RetryState,
) -> Option<LoopExit> {
    let mut managers = worker.managers();
    // The sort is stable, so the other managers stay in their random order.
    managers.sort_by_key(|peer| retry.try_last.as_ref() == Some(peer));

    for peer in managers {
        let start = Instant::now();
        let outcome = run_session(worker, info, &peer, control).await;

        // `run_session` sets `through` once the session is open.
        let had_session = worker.session_status().through.is_some();
        worker.session_status.send_modify(|status| status.through = None);
        if had_session {
            retry.record_session(worker.hints.addresses());
        }

        let is_overloaded = matches!(outcome, Err(SessionError::Overloaded));
        match outcome {
            Ok(SessionOutcome::LoopExit(exit)) => return Some(exit),
            Ok(SessionOutcome::Renewed) => retry.pause = SESSION_RETRY_FIRST,
            Err(error) => {
                worker.withdraw_if_removed(&error);
                // A long-lived session counts as a success and resets the backoff.
                if had_session && start.elapsed() > SESSION_RETRY_MAX {
                    retry.pause = SESSION_RETRY_FIRST;
                }
                retry.record_failure(&peer, &error);
            }
        }

        if *control.borrow() != WorkerControl::Continue {
            return Some(LoopExit::Stopped);
        }

        // All managers lead to the same leader, so after an overload the next one is no better.
        if had_session || is_overloaded {
            retry.try_last = Some(peer);
            break;
        }
    }
    None
}

/// The retry state of the session loop.
#[derive(Default)]
struct RetryState {
    pause: Duration,
    /// Whether to ask for the list of managers before the next round.
    needs_refresh: bool,
    /// When this worker last asked for that list, or had a session, which keeps it up to date.
    refreshed_at: Option<Instant>,
    /// The addresses from `--manager-addr` at that time.
    hints: BTreeSet<String>,
    /// Whether this worker has asked for the list since its last session.
    has_asked: bool,
    /// The manager that ended the last round. It may have lost power, and then dialing it takes
    /// seconds.
    try_last: Option<Peer>,
    /// The managers that may have rejected this worker's certificate in this round.
    suspected_rejections: Vec<Peer>,
    /// Recent errors, each of which is logged only once.
    recent_errors: Vec<String>,
}

impl RetryState {
    /// Returns whether to ask for the list of managers now. A host name may have been resolved
    /// since the last time, or even while the worker was asking.
    fn begin_refresh(&mut self, hints: BTreeSet<String>) -> bool {
        let is_due = std::mem::take(&mut self.needs_refresh) || hints != self.hints;
        if is_due {
            self.record_refresh(hints);
            self.has_asked = true;
        }
        is_due
    }

    /// A session keeps the list of managers up to date, so it counts as a refresh.
    fn record_session(&mut self, hints: BTreeSet<String>) {
        self.record_refresh(hints);
        self.has_asked = false;
    }

    fn record_refresh(&mut self, hints: BTreeSet<String>) {
        self.refreshed_at = Some(Instant::now());
        self.hints = hints;
    }

    fn record_failure(&mut self, peer: &Peer, error: &SessionError) {
        self.pause = self.pause.max(error.pause_min());
        self.needs_refresh |= error.is_unknown_key() || self.is_list_suspect(error);
        if self.may_be_rejection(error) {
            self.suspected_rejections.push(peer.clone());
        }

        let error = format!("{}: {}", peer.addr, coffer_os::error_chain::chain(error));
        self.warn_once(&error, "no session with the managers");
    }

    /// Returns whether the manager may have rejected this worker's certificate. In TLS 1.3, that
    /// closes the connection just after the handshake.
    fn may_be_rejection(&self, error: &SessionError) -> bool {
        // A worker with a rejected certificate cannot fetch a manager's new key. Checking for that
        // takes a second for each manager, so try to fetch the key first.
        matches!(error, SessionError::Unanswered(_)) || (error.is_unknown_key() && self.has_asked)
    }

    /// Returns whether this worker has failed for so long that the managers may have moved.
    fn is_list_suspect(&self, error: &SessionError) -> bool {
        // Asking costs each manager a handshake, which an overloaded one can rarely afford.
        let is_recent =
            self.refreshed_at.is_some_and(|time| time.elapsed() < OVERLOAD_REFRESH_INTERVAL);
        self.pause == SESSION_RETRY_MAX && !(is_recent && matches!(error, SessionError::Overloaded))
    }

    /// Renews the certificate if that is the problem, and backs off.
    async fn prepare_next_round(&mut self, worker: &Worker) {
        match renew_if_rejected(worker, &std::mem::take(&mut self.suspected_rejections)).await {
            Ok(has_renewed) => self.needs_refresh |= has_renewed,
            Err(error) => {
                let error = coffer_os::error_chain::chain(&error);
                self.warn_once(&error, "the managers are rejecting this worker's certificate");
            }
        }

        sleep(with_jitter(self.pause)).await;
        self.pause = (self.pause * 2).min(SESSION_RETRY_MAX);
    }

    fn warn_once(&mut self, error: &str, message: &str) {
        if !self.recent_errors.iter().any(|recent| recent == error) {
            tracing::warn!(error, "{message}");
            self.recent_errors.push(error.to_owned());
            let surplus = self.recent_errors.len().saturating_sub(RECENT_ERRORS_MAX);
            self.recent_errors.drain(..surplus);
        }
    }
}

/// Shortens a pause by up to half, so that nodes that failed together do not all retry at once.
fn with_jitter(pause: Duration) -> Duration {
    let jitter = f64::from(u32::from_le_bytes(entropy::random())) / f64::from(u32::MAX);
    pause.mul_f64(0.5 + jitter / 2.0)
}

/// Renews the certificate if one of these managers rejects it, because it has expired or its root
/// CA was retired. Returns whether it was renewed.
async fn renew_if_rejected(worker: &Worker, managers: &[Peer]) -> Result<bool, WorkerError> {
    for peer in managers {
        let is_trusted = is_trusted_by_server(worker.tls.client(), &peer.addr, ANY_MANAGER).await;
        if matches!(is_trusted, Ok(false)) {
            return worker.renew().await.map(|()| true);
        }
    }
    Ok(false)
}

/// Waits for the daemon to request a stop or a leave. A closed channel counts as a stop.
async fn stop_requested(control: &mut watch::Receiver<WorkerControl>) -> WorkerControl {
    control
        .wait_for(|instruction| *instruction != WorkerControl::Continue)
        .await
        .map_or(WorkerControl::Stop, |instruction| *instruction)
}

/// A session that has just been opened.
struct OpenedSession {
    session: Session,
    updates: SessionUpdates,
    /// The root certificates that the leader knows this worker to trust.
    roots: Arc<str>,
    /// Changes when the certificate that opened the session has been replaced.
    renewed: watch::Receiver<u64>,
}

/// Opens a session through one manager, and follows it until it ends.
async fn run_session(
    worker: &Worker,
    info: &mut WorkerInfo,
    peer: &Peer,
    control: &mut watch::Receiver<WorkerControl>,
) -> Result<SessionOutcome, SessionError> {
    let start = Instant::now();
    // Subscribe before dialing, so that a renewal during the handshake is not missed.
    let renewed = worker.renewed.subscribe();
    let channel = tokio::select! {
        channel = dial(worker, &peer.addr, LEADER) => channel?,
        _ = stop_requested(control) => return Ok(SessionOutcome::LoopExit(LoopExit::Stopped)),
    };

    let roots = worker.tls.roots();
    let description = info.current_description();
    let response = with_timeout(session::begin(channel, &description, &roots)).await?;
    let (session, updates, first_update) = match response {
        // A status sent by the manager has no source error, but a transport failure does.
        Err(status) if status.source().is_some() => return Err(SessionError::Unanswered(status)),
        response => response?,
    };

    tracing::info!(manager = peer.addr, "opened a session with the managers");
    worker.session_status.send_modify(|status| status.through = Some(peer.clone()));
    let is_promoted = apply_update(worker, first_update).await?;
    if is_promoted {
        return Ok(SessionOutcome::LoopExit(LoopExit::Promoted));
    }

    let opened = OpenedSession { session, updates, roots, renewed };

    // If the leader was slow, delay the output connection by as long as the session took to open,
    // so that other workers can open their sessions first.
    let delay = start.elapsed().min(OUTPUT_DELAY_MAX);
    let output = Box::pin(maintain_output_connection(worker, &peer.addr, info.clone(), delay));
    tokio::select! {
        outcome = follow_session(worker, info, opened, control) => outcome,
        never = output => match never {},
    }
}

/// Receives assignments and sends heartbeats until the session ends.
async fn follow_session(
    worker: &Worker,
    info: &mut WorkerInfo,
    opened: OpenedSession,
    control: &mut watch::Receiver<WorkerControl>,
) -> Result<SessionOutcome, SessionError> {
    let OpenedSession { mut session, mut updates, mut roots, mut renewed } = opened;
    let mut assignments = with_timeout(session.assignments()).await??;
    let mut received = ReceivedAssignments::default();
    let _reporter_guard = ReporterGuard::begin(worker, session.reporter());

    let mut next_heartbeat = Instant::now();
    loop {
        let current_roots = worker.tls.roots();
        if current_roots != roots {
            // Report the new root certificates, because a root CA rotation waits until the nodes
            // trust them.
            with_timeout(session.report_trusted_roots(&current_roots)).await??;
            roots = current_roots;
        }

        tokio::select! {
            update = updates.next() => {
                let is_promoted = apply_update(worker, update?).await?;
                if is_promoted {
                    return Ok(SessionOutcome::LoopExit(LoopExit::Promoted));
                }
            }
            update = assignments.next() => worker.assigned.apply(&mut received, update?),
            () = sleep_until(next_heartbeat) => {
                let description = info.current_description();
                let requested = with_timeout(session.heartbeat(&description)).await??;
                let period = requested.clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL_MAX);
                next_heartbeat = Instant::now() + period;
            }
            // A heartbeat carries the description, so send one now.
            () = info.changed() => next_heartbeat = Instant::now(),
            changed = renewed.changed() => {
                if changed.is_ok() {
                    return Ok(SessionOutcome::Renewed);
                }
            }
            instruction = stop_requested(control) => {
                if instruction == WorkerControl::Leave {
                    // If this fails, the leader finds out through the missing heartbeats.
                    with_timeout(session.leave()).await.ok();
                }
                return Ok(SessionOutcome::LoopExit(LoopExit::Stopped));
            }
        }
    }
}

/// Limits the duration of one call to a manager.
async fn with_timeout<T>(call: impl Future<Output = T>) -> Result<T, SessionError> {
    timeout(WORKER_CALL_MAX, call).await.map_err(|_| SessionError::TimedOut)
}

/// Serves task output and the log of secret opens on a separate connection, so that a slow reader
/// does not block the session. That connection can fail on its own, so it is reopened until the
/// session ends.
async fn maintain_output_connection(
    worker: &Worker,
    addr: &str,
    info: WorkerInfo,
    delay: Duration,
) -> Infallible {
    sleep(delay).await;

    let mut pause = SESSION_RETRY_FIRST;
    loop {
        if let Err(error) = serve_output(worker, addr, &info).await {
            pause = pause.max(error.pause_min());
            let error = coffer_os::error_chain::chain(&error);
            tracing::debug!(error, "cannot send task output and secret opens to the managers");
        }
        sleep(with_jitter(pause)).await;
        pause = (pause * 2).min(SESSION_RETRY_MAX);
    }
}

async fn serve_output(worker: &Worker, addr: &str, info: &WorkerInfo) -> Result<(), SessionError> {
    let channel = dial_with_key_refresh(worker, addr, LEADER).await?;
    let works = worker.assigned.works();
    Ok(tokio::select! {
        result = crate::log_output::serve(channel.clone(), &info.logs, &works) => result,
        result = info.offers.relay(channel.clone()) => result,
        result = coffer_manager::client::audit::serve(channel, info.opens.clone()) => result,
    }?)
}

/// Opens an additional connection during a session. A session survives a rotation of the manager's
/// key, so if the key is unknown, this refreshes the manager list and retries once.
pub(super) async fn dial_with_key_refresh(
    worker: &Worker,
    addr: &str,
    name: &'static str,
) -> Result<Channel, SessionError> {
    match dial(worker, addr, name).await {
        Err(error) if error.is_unknown_key() => {
            worker.refresh_managers().await?;
            dial(worker, addr, name).await
        }
        result => result,
    }
}

/// Connects to `addr` with the given TLS server name, and accepts only a known manager's key. The
/// channel never reconnects, because that would bypass the backoff.
async fn dial(worker: &Worker, addr: &str, name: &'static str) -> Result<Channel, SessionError> {
    let client = worker.tls_client_config().map_err(WorkerError::from)?;
    match dial_with_chain(client, addr, name).await {
        Ok((channel, _)) => Ok(channel),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
            ) =>
        {
            Err(SessionError::Overloaded)
        }
        Err(error) => Err(SessionError::Dial {
            addr: addr.to_owned(),
            text: coffer_os::error_chain::chain(&error),
            is_unknown_key: is_unknown_key(&error),
        }),
    }
}

/// A guard that enables task status reports until it is dropped.
struct ReporterGuard<'a>(&'a Worker);

impl<'a> ReporterGuard<'a> {
    fn begin(worker: &'a Worker, reporter: Reporter) -> Self {
        worker.assigned.set_reporter(Some(reporter));
        Self(worker)
    }
}

impl Drop for ReporterGuard<'_> {
    fn drop(&mut self) {
        self.0.assigned.set_reporter(None);
    }
}

/// Applies a session update. Returns whether this node has been promoted to manager.
async fn apply_update(worker: &Worker, update: SessionUpdate) -> Result<bool, SessionError> {
    let SessionUpdate { role, availability, managers, roots, is_renewal_requested } = update;
    worker.announced.send_replace(managers);
    worker.session_status.send_modify(|status| {
        *status = SessionStatus { availability: Some(availability), ..std::mem::take(status) };
    });
    worker.trust_roots(&roots).await?;
    let is_certified = worker.is_certified(role);
    if role == Role::Manager {
        if !is_certified {
            worker.renew().await?;
        }
        return Ok(worker.is_certified(role));
    }
    if is_renewal_requested || !is_certified {
        worker.wants_renewal.notify_one();
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newly_resolved_address_causes_one_refresh() {
        let mut retry = RetryState::default();
        let resolved = BTreeSet::from(["10.0.0.1:2377".to_owned()]);

        assert!(!retry.begin_refresh(BTreeSet::new()));
        assert!(retry.begin_refresh(resolved.clone()));
        assert!(!retry.begin_refresh(resolved));
    }

    #[test]
    fn worker_asks_for_an_unknown_key_before_it_doubts_its_certificate() {
        let peer = Peer { node_id: "manager".to_owned(), addr: "10.0.0.1:2377".to_owned() };
        let unknown_key = SessionError::Dial {
            addr: peer.addr.clone(),
            text: String::new(),
            is_unknown_key: true,
        };
        let mut retry = RetryState { needs_refresh: true, ..RetryState::default() };
        assert!(retry.begin_refresh(BTreeSet::new()));
        retry.record_session(BTreeSet::new());

        retry.record_failure(&peer, &unknown_key);
        assert!(retry.suspected_rejections.is_empty());
        assert!(retry.begin_refresh(BTreeSet::new()));

        retry.record_failure(&peer, &unknown_key);
        assert_eq!(retry.suspected_rejections, [peer]);
    }

    #[test]
    fn refused_worker_pauses_and_makes_no_other_handshake() {
        let mut retry = RetryState::default();
        retry.record_refresh(BTreeSet::new());
        let peer = Peer { node_id: "manager".to_owned(), addr: "10.0.0.1:2377".to_owned() };

        for pause in [SESSION_RETRY_FIRST, SESSION_RETRY_MAX] {
            retry.pause = pause;
            retry.record_failure(&peer, &SessionError::Overloaded);
            assert!(retry.pause >= OVERLOAD_PAUSE);
            assert!(retry.suspected_rejections.is_empty());
            assert!(!retry.begin_refresh(BTreeSet::new()));
        }
    }
}
