//! Maintains a worker's session with the leader, reconnecting through any manager when it is lost.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{SESSION_RETRY_FIRST, SESSION_RETRY_MOST, WORKER_CALL_MAX};
use coffer_core::node::{Described, Role};
use coffer_core::time::Timestamp;
use coffer_manager::client::certificate::ANY_MANAGER;
use coffer_os::entropy;
use coffer_storage::worker::Peer;
use coffer_tls::{UNKNOWN_KEY, dial_once, is_believed};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use super::assigned::Sheet;
use super::{Seen, Worker, WorkerError};
use crate::Logs;
use crate::assignments::Reporter;
use crate::session::{self, News};

/// The TLS server name of the leader. Other managers forward such connections to the leader.
pub(super) const LEADER: &str = "swarm-manager";
/// The minimum heartbeat interval, regardless of what the manager requests.
const BEAT_LEAST: Duration = Duration::from_millis(100);
/// The maximum heartbeat interval.
const BEAT_MOST: Duration = Duration::from_mins(1);
/// The number of recent errors to remember, so that alternating errors from several managers are
/// not logged repeatedly.
const SAID_MAX: usize = 16;

/// An instruction from the daemon to its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    GoOn,
    /// The daemon is shutting down.
    End,
    /// The node is leaving the cluster and should notify the leader.
    Leave,
}

/// The reason that the session loop exited.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// Both the node's record and its certificate now have the manager role.
    Promoted,
}

/// The outcome of a single session.
enum Over {
    /// The certificate was renewed, so a new session starts immediately.
    Renewed,
    Ended(Ended),
}

#[derive(Debug, thiserror::Error)]
enum LostError {
    #[error("cannot reach {addr}: {text}")]
    Dial { addr: String, text: String },
    #[error("timed out")]
    Late,
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Own(#[from] WorkerError),
    #[error("cannot save the manager list")]
    Io(#[from] std::io::Error),
}

/// The information that a worker reports about itself.
#[derive(Clone)]
pub struct Said {
    pub described: Described,
    /// The location of this node's log of secret opens.
    pub opens: PathBuf,
    /// The output of this node's tasks.
    pub logs: Logs,
    /// The time at which the Docker Engine stopped responding.
    pub engine_silent_since: watch::Receiver<Option<Timestamp>>,
}

impl Said {
    fn now(&mut self) -> Described {
        let mut now = self.described.clone();
        now.machine.engine_silent_since = *self.engine_silent_since.borrow_and_update();
        now
    }

    /// Waits until the node's description changes.
    async fn changed(&mut self) {
        if self.engine_silent_since.changed().await.is_err() {
            // There is no engine.
            std::future::pending::<()>().await;
        }
    }
}

impl LostError {
    /// Returns whether the manager presented an unknown key, because it is new or has rotated its
    /// key.
    fn is_unknown_key(&self) -> bool {
        matches!(self, Self::Dial { text, .. } if text.ends_with(UNKNOWN_KEY))
    }
}

/// Maintains a session until the daemon stops it or the node is promoted. `said` is what the worker
/// reports about itself.
pub async fn keep_session(
    worker: &Arc<Worker>,
    said: &mut Said,
    words: &mut watch::Receiver<Word>,
) -> Ended {
    let mut tries = Tries { pause: SESSION_RETRY_FIRST, said: Vec::new() };
    // Refresh the list first, because a manager may have been removed while this node was offline.
    let mut asks = true;
    loop {
        if std::mem::take(&mut asks) {
            tokio::select! {
                asked = worker.ask_managers() => {
                    if let Err(error) = asked {
                        tries.tell(&error.to_string(), "cannot save the manager list");
                    }
                }
                _ = told(words) => return Ended::Stopped,
            }
        }
        for peer in worker.managers() {
            let begun = Instant::now();
            let held = hold(worker, said, &peer, words).await;
            worker.seen.send_modify(|seen| seen.through = None);
            match held {
                Ok(Over::Ended(ended)) => return ended,
                Ok(Over::Renewed) => tries.pause = SESSION_RETRY_FIRST,
                Err(error) => {
                    asks |= error.is_unknown_key() || tries.pause == SESSION_RETRY_MOST;
                    tries.failed(&peer, &error, begun.elapsed());
                }
            }
            if *words.borrow() != Word::GoOn {
                return Ended::Stopped;
            }
        }
        let back = tokio::select! {
            back = come_back(worker) => back,
            _ = told(words) => return Ended::Stopped,
        };
        match back {
            Ok(has_renewed) => asks |= has_renewed,
            Err(error) => {
                let error = coffer_os::error_chain::chain(&error);
                tries.tell(&error, "the managers reject this worker's certificate");
            }
        }
        // Add jitter, so that nodes that lost the leader together do not all reconnect at once.
        let draw = f64::from(u32::from_le_bytes(entropy::random())) / f64::from(u32::MAX);
        tokio::select! {
            () = sleep(tries.pause.mul_f64(0.5 + draw / 2.0)) => {}
            _ = told(words) => return Ended::Stopped,
        }
        tries.pause = (tries.pause * 2).min(SESSION_RETRY_MOST);
    }
}

/// The retry state of the session loop.
struct Tries {
    pause: Duration,
    /// Recent errors, each of which is logged only once.
    said: Vec<String>,
}

impl Tries {
    fn failed(&mut self, peer: &Peer, error: &LostError, lasted: Duration) {
        // A long-lived session counts as a success and resets the backoff.
        if lasted > SESSION_RETRY_MOST {
            self.pause = SESSION_RETRY_FIRST;
        }
        let error = format!("{}: {}", peer.addr, coffer_os::error_chain::chain(error));
        self.tell(&error, "no session with the managers");
    }

    fn tell(&mut self, error: &str, what: &str) {
        if !self.said.iter().any(|said| said == error) {
            tracing::warn!(error, "{what}");
            self.said.push(error.to_owned());
            let surplus = self.said.len().saturating_sub(SAID_MAX);
            self.said.drain(..surplus);
        }
    }
}

/// Renews the certificate if a reachable manager rejects it, because it has expired or its root CA
/// was retired. Returns whether it was renewed.
async fn come_back(worker: &Worker) -> Result<bool, WorkerError> {
    for peer in worker.managers() {
        let known = is_believed(worker.tls.client(), &peer.addr, ANY_MANAGER).await;
        if matches!(known, Ok(false)) {
            return worker.renew().await.map(|()| true);
        }
    }
    Ok(false)
}

/// Waits for the daemon to request a stop or a leave. A closed channel counts as a stop.
async fn told(words: &mut watch::Receiver<Word>) -> Word {
    words.wait_for(|word| *word != Word::GoOn).await.map_or(Word::End, |word| *word)
}

async fn hold(
    worker: &Arc<Worker>,
    said: &mut Said,
    peer: &Peer,
    words: &mut watch::Receiver<Word>,
) -> Result<Over, LostError> {
    let mut renewed = worker.renewed.subscribe();
    let client = worker.client().map_err(WorkerError::from)?;
    let dialling = dial_once(client, &peer.addr, LEADER);
    let channel = tokio::select! {
        dialled = dialling => dialled.map_err(|error| LostError::Dial {
            addr: peer.addr.clone(),
            text: coffer_os::error_chain::chain(&error),
        })?,
        _ = told(words) => return Ok(Over::Ended(Ended::Stopped)),
    };
    let mut roots = worker.tls.roots();
    let begun = timeout(WORKER_CALL_MAX, session::begin(channel, &said.now(), &roots)).await;
    let (mut session, mut tidings, first) = begun.map_err(|_| LostError::Late)??;
    tracing::info!(manager = peer.addr, "this worker has a session");
    worker.seen.send_modify(|seen| seen.through = Some(peer.clone()));
    if take(worker, first).await? {
        return Ok(Over::Ended(Ended::Promoted));
    }
    let mut assignments =
        timeout(WORKER_CALL_MAX, session.assignments()).await.map_err(|_| LostError::Late)??;
    let mut sheet = Sheet::default();
    let _speaking = Speaking::begin(worker, session.reporter());
    // Dropping the set aborts the task when the session closes.
    let mut output = JoinSet::new();
    output.spawn(tell_output(Arc::clone(worker), peer.addr.clone(), said.clone()));
    let mut beat_at = Instant::now();
    loop {
        let trusted = worker.tls.roots();
        if trusted != roots {
            // Root CA rotation waits for this report.
            timeout(WORKER_CALL_MAX, session.trusts(&trusted))
                .await
                .map_err(|_| LostError::Late)??;
            roots = trusted;
        }
        tokio::select! {
            news = tidings.next() => {
                if take(worker, news?).await? {
                    return Ok(Over::Ended(Ended::Promoted));
                }
            }
            given = assignments.next() => worker.assigned.take(&mut sheet, given?),
            () = sleep_until(beat_at) => {
                let period = timeout(WORKER_CALL_MAX, session.beat(&said.now())).await;
                let period = period.map_err(|_| LostError::Late)??;
                beat_at = Instant::now() + period.clamp(BEAT_LEAST, BEAT_MOST);
            }
            () = said.changed() => beat_at = Instant::now(),
            changed = renewed.changed() => {
                if changed.is_ok() {
                    return Ok(Over::Renewed);
                }
            }
            word = told(words) => {
                if word == Word::Leave {
                    // If this fails, the leader finds out through the missing heartbeats.
                    timeout(WORKER_CALL_MAX, session.leave()).await.ok();
                }
                return Ok(Over::Ended(Ended::Stopped));
            }
        }
    }
}

/// Serves task output and open records on a separate connection, so that a slow reader does not
/// block the session.
async fn tell_output(worker: Arc<Worker>, addr: String, Said { opens, logs, .. }: Said) {
    let Ok(client) = worker.client() else { return };
    match dial_once(client, &addr, LEADER).await {
        Ok(channel) => {
            let works = worker.assigned.works();
            let output = crate::log_output::serve(channel.clone(), logs, works);
            if let ((), Err(status)) =
                tokio::join!(output, coffer_manager::client::audit::serve(channel, opens))
            {
                tracing::debug!(error = status.message(), "cannot send this node's secret opens to the managers");
            }
        }
        Err(error) => {
            let error = coffer_os::error_chain::chain(&error);
            tracing::debug!(error, "cannot send this node's task output to the managers");
        }
    }
}

/// A guard that enables task status reports until it is dropped.
struct Speaking<'a>(&'a Worker);

impl<'a> Speaking<'a> {
    fn begin(worker: &'a Worker, reporter: Reporter) -> Self {
        worker.assigned.through(Some(reporter));
        Self(worker)
    }
}

impl Drop for Speaking<'_> {
    fn drop(&mut self) {
        self.0.assigned.through(None);
    }
}

/// Applies a session update. Returns whether this node has been promoted to manager.
async fn take(worker: &Worker, news: News) -> Result<bool, LostError> {
    let News { role, availability, managers, roots, is_renewal_wanted } = news;
    worker.told.send_replace(managers);
    worker.seen.send_modify(|seen| {
        *seen = Seen { availability: Some(availability), ..std::mem::take(seen) };
    });
    worker.believe(&roots).await?;
    let is_certified = worker.is_certified(role);
    if role == Role::Manager {
        if !is_certified {
            worker.renew().await?;
        }
        return Ok(worker.is_certified(role));
    }
    if is_renewal_wanted || !is_certified {
        worker.wants_renewal.notify_one();
    }
    Ok(false)
}
