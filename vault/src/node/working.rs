//! This node as a worker: from a join with a worker's token on, until it leaves or is made a manager.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_agent::Seat;
use coffer_agent::worker::{
    Ended, Said, Word, Worker, keep_certificate, keep_managers, keep_session,
};
use coffer_manager::Manager;
use coffer_manager::controllers::peer_watch;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::join::{self, JoinError};
use super::{CallError, Daemon, InitError, JOIN_PATIENCE, Tasks};

/// After a promotion that did not come about.
const RETRY: Duration = Duration::from_secs(1);

/// What runs while this node is a worker.
pub(super) struct Working {
    words: watch::Sender<Word>,
    task: JoinHandle<()>,
}

impl Daemon {
    /// The worker that this node is.
    pub fn worker(&self) -> Option<Arc<Worker>> {
        self.worker.read().clone()
    }

    /// From here on this node is a worker.
    pub(super) async fn take_up_worker(&self, worker: Worker) -> Arc<Worker> {
        let worker = Arc::new(worker.with_hints(self.config.managers.clone()));
        let (words, heard) = watch::channel(Word::GoOn);
        *self.worker.write() = Some(Arc::clone(&worker));
        let working = work(Weak::clone(&self.own), Arc::clone(&worker), heard);
        let task = tokio::spawn(working);
        self.seat_agent(Seat::Worker(Arc::clone(&worker)));
        *self.working.lock().await = Some(Working { words, task });
        worker
    }

    /// The same right after a join: whether it has a session before anybody loses patience.
    pub(super) async fn work_at_once(&self, worker: Worker) -> bool {
        let worker = self.take_up_worker(worker).await;
        timeout(JOIN_PATIENCE, worker.in_session()).await.is_ok()
    }

    /// This node is no worker any more. The managers hear of it if it leaves.
    pub(super) async fn stop_working(&self, word: Word) {
        let Some(working) = self.working.lock().await.take() else { return };
        self.release_agent(Tasks::Stop).await;
        working.words.send_replace(word);
        // A panic in it was reported where it happened.
        working.task.await.ok();
        *self.worker.write() = None;
    }

    /// The record says manager: takes part as one. Nothing changes if that fails.
    async fn become_manager(&self, worker: &Worker) -> Result<(), InitError> {
        // Whoever founds, leaves or unlocks goes first, and may wait for this very task.
        let Ok(_alone) = self.founding.try_lock() else { return Err(InitError::Exists) };
        // The flag is newer than the address that the node joined with.
        let joined_at =
            if self.config.advertise.is_some() { String::new() } else { worker.known().own };
        let (port, addr) = self.node_port(&joined_at).await?;
        let limits = self.config.limits.clone();
        let place = self.own_place(addr);
        let manager = join::promoted(&self.config.state_dir, worker, &place, limits).await?;
        tracing::info!(node = %manager.node_id(), "this worker is a manager from now on");
        *self.worker.write() = None;
        // Its session is this very task, and over.
        *self.working.lock().await = None;
        self.start_manager(Arc::new(manager), port).await;
        Ok(())
    }

    /// Erases this manager's copy of the store, and continues as a worker.
    async fn become_worker(&self, demoted: &Weak<Manager>) -> Result<(), InitError> {
        let _alone = self.founding.lock().await;
        // Meanwhile this node may have left, or be another cluster's.
        let manager = self.manager().ok().filter(|now| Arc::downgrade(now).ptr_eq(demoted));
        let Some(manager) = manager else { return Ok(()) };
        // The worker replaces this certificate as soon as it has a session.
        let credentials = manager.locking().read_identity().map_err(JoinError::from)?;
        let files = join::demoted(&self.config.state_dir, &manager, credentials)?;
        let node = manager.node_id();
        // Its files are let go of once nobody has it.
        drop(manager);
        self.stop_managing(Tasks::Keep).await;
        let settled = join::settle(&self.config.state_dir).map_err(JoinError::from);
        match settled.and_then(|()| Ok(Worker::of(files)?)) {
            Ok(worker) => drop(self.take_up_worker(worker).await),
            // Neither one nor the other here: a new process finds one of them on the disk.
            Err(error) => coffer_os::fail_stop::between_roles(&error),
        }
        tracing::info!(%node, "this manager is a worker from now on");
        Ok(())
    }

    /// What a call that only a manager answers is told here.
    pub(super) fn no_manager(&self) -> CallError {
        if self.locked.is_locked() {
            CallError::Locked
        } else if self.worker().is_some() {
            CallError::Worker
        } else {
            CallError::NotInACluster
        }
    }
}

/// Keeps a manager in touch with the others, until it ends or is a worker. Boxed, because a worker may become a manager
/// and begin this anew.
pub(super) fn manage(
    daemon: Weak<Daemon>,
    manager: Arc<Manager>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(stay(daemon, manager))
}

async fn stay(daemon: Weak<Daemon>, manager: Arc<Manager>) {
    if !peer_watch::until_removed(&manager).await {
        return;
    }
    // The manager's files are closed only when nothing holds it.
    let demoted = Arc::downgrade(&manager);
    drop(manager);
    while let Some(daemon) = daemon.upgrade()
        && let Err(error) = daemon.become_worker(&demoted).await
    {
        let error = coffer_os::error_chain::chain(&error);
        tracing::warn!(error, "this manager could not become a worker yet; retrying");
        drop(daemon);
        sleep(RETRY).await;
    }
}

async fn work(daemon: Weak<Daemon>, worker: Arc<Worker>, mut words: watch::Receiver<Word>) {
    let said = daemon.upgrade().map(|daemon| Said {
        opens: daemon.config.state_dir.join(coffer_audit::secret_access::DIRECTORY),
        logs: daemon.logs.clone(),
        described: daemon.described(),
        engine_silent_since: daemon.engine_silent_since.clone(),
    });
    let Some(mut said) = said else { return };
    loop {
        let ended = tokio::select! {
            ended = keep_session(&worker, &mut said, &mut words) => ended,
            () = keep_certificate(&worker) => return,
            () = keep_managers(&worker) => return,
        };
        let Some(daemon) = daemon.upgrade().filter(|_| ended == Ended::Promoted) else { return };
        match daemon.become_manager(&worker).await {
            Ok(()) => return,
            Err(error) => {
                let error = coffer_os::error_chain::chain(&error);
                tracing::warn!(error, "this worker could not be promoted yet; retrying");
            }
        }
        drop(daemon);
        sleep(RETRY).await;
    }
}
