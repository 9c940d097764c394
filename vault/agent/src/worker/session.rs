//! A worker's session with whoever leads: held while it lasts, and begun anew through any manager.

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

/// Whoever leads answers by this name, or is handed the connection.
pub(super) const LEADER: &str = "swarm-manager";
/// No manager is asked more often, whatever it says.
const BEAT_LEAST: Duration = Duration::from_millis(100);
/// Nor more rarely.
const BEAT_MOST: Duration = Duration::from_mins(1);
/// Failures that are remembered, so that those of several managers are not told by turns.
const SAID_MAX: usize = 16;

/// What a worker is told by its own daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    GoOn,
    /// The daemon ends.
    End,
    /// The node leaves the cluster, and says so.
    Leave,
}

/// Why there is no session any more.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// The record says manager, and so does the certificate.
    Promoted,
}

/// One session's end.
enum Over {
    /// With another certificate it begins anew at once.
    Renewed,
    Ended(Ended),
}

#[derive(Debug, thiserror::Error)]
enum LostError {
    #[error("cannot reach {addr}: {text}")]
    Dial { addr: String, text: String },
    #[error("no answer in time")]
    Late,
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Own(#[from] WorkerError),
    #[error("cannot write what was told of the managers")]
    Io(#[from] std::io::Error),
}

/// What a worker says of itself.
#[derive(Clone)]
pub struct Said {
    pub described: Described,
    /// Where its records of opens are.
    pub opens: PathBuf,
    /// The output of this node's tasks.
    pub logs: Logs,
    /// Since when its Docker Engine does not answer.
    pub engine_silent_since: watch::Receiver<Option<Timestamp>>,
}

impl Said {
    fn now(&mut self) -> Described {
        let mut now = self.described.clone();
        now.machine.engine_silent_since = *self.engine_silent_since.borrow_and_update();
        now
    }

    /// Returns when something of it is otherwise.
    async fn changed(&mut self) {
        if self.engine_silent_since.changed().await.is_err() {
            // There is no engine.
            std::future::pending::<()>().await;
        }
    }
}

impl LostError {
    /// Whether a manager answered that took another key, or is new.
    fn is_unknown_key(&self) -> bool {
        matches!(self, Self::Dial { text, .. } if text.ends_with(UNKNOWN_KEY))
    }
}

/// Holds sessions until the daemon says otherwise, or the node is made a manager. `said` is what it says of itself.
pub async fn keep_session(
    worker: &Arc<Worker>,
    said: &mut Said,
    words: &mut watch::Receiver<Word>,
) -> Ended {
    let mut tries = Tries { pause: SESSION_RETRY_FIRST, said: Vec::new() };
    // One of them may have been removed while this node was away.
    let mut asks = true;
    loop {
        if std::mem::take(&mut asks) {
            tokio::select! {
                asked = worker.ask_managers() => {
                    if let Err(error) = asked {
                        tries.tell(&error.to_string(), "cannot write down who the managers are");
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
        // Nodes that lost one leader at one time do not come back at one time.
        let draw = f64::from(u32::from_le_bytes(entropy::random())) / f64::from(u32::MAX);
        tokio::select! {
            () = sleep(tries.pause.mul_f64(0.5 + draw / 2.0)) => {}
            _ = told(words) => return Ended::Stopped,
        }
        tries.pause = (tries.pause * 2).min(SESSION_RETRY_MOST);
    }
}

/// What came of the tries so far.
struct Tries {
    pause: Duration,
    /// The last failures, each told once.
    said: Vec<String>,
}

impl Tries {
    fn failed(&mut self, peer: &Peer, error: &LostError, lasted: Duration) {
        // One that lasted was a good one.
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

/// Takes another certificate if a manager answers and does not believe the one that there is: it has ended, or its root
/// is gone. Gives whether it did.
async fn come_back(worker: &Worker) -> Result<bool, WorkerError> {
    for peer in worker.managers() {
        let known = is_believed(worker.tls.client(), &peer.addr, ANY_MANAGER).await;
        if matches!(known, Ok(false)) {
            return worker.renew().await.map(|()| true);
        }
    }
    Ok(false)
}

/// Waits for the daemon's word. Without a daemon it is the end.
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
    // Ends with this.
    let mut output = JoinSet::new();
    output.spawn(tell_output(Arc::clone(worker), peer.addr.clone(), said.clone()));
    let mut beat_at = Instant::now();
    loop {
        let trusted = worker.tls.roots();
        if trusted != roots {
            // A rotation of the root waits for this.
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
                    // Who does not hear it waits for beats that do not come.
                    timeout(WORKER_CALL_MAX, session.leave()).await.ok();
                }
                return Ok(Over::Ended(Ended::Stopped));
            }
        }
    }
}

/// What tasks write and open goes over a connection of its own: whoever reads it slowly holds up nothing else.
async fn tell_output(worker: Arc<Worker>, addr: String, Said { opens, logs, .. }: Said) {
    let Ok(client) = worker.client() else { return };
    match dial_once(client, &addr, LEADER).await {
        Ok(channel) => {
            let works = worker.assigned.works();
            let output = crate::log_output::serve(channel.clone(), logs, works);
            if let ((), Err(status)) =
                tokio::join!(output, coffer_manager::client::audit::serve(channel, opens))
            {
                tracing::debug!(error = status.message(), "nobody hears who opens secrets here");
            }
        }
        Err(error) => {
            let error = coffer_os::error_chain::chain(&error);
            tracing::debug!(error, "nobody hears what tasks write here");
        }
    }
}

/// Tasks are spoken of as long as this is there.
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

/// Takes up what was told. Gives whether this node is a manager from now on.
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
