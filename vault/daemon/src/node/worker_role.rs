//! The worker role, from joining with a worker token until the node leaves or is promoted.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_agent::RoleHandle;
use coffer_agent::worker::{
    LoopExit, Worker, WorkerControl, WorkerInfo, maintain_session, refresh_managers_loop,
    renew_certificate_loop,
};
use coffer_manager::Manager;
use coffer_manager::controllers::peer_watch;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::join::{self, JoinError};
use super::{CallError, Daemon, InitError, JOIN_TIMEOUT, TaskDisposition};

/// The delay before retrying a failed role change.
const RETRY: Duration = Duration::from_secs(1);

/// The background task that runs while this node is a worker.
pub(super) struct WorkerTask {
    control: watch::Sender<WorkerControl>,
    task: JoinHandle<()>,
}

impl Daemon {
    /// Returns this node's worker, if it is in that role.
    pub fn worker(&self) -> Option<Arc<Worker>> {
        self.worker.read().clone()
    }

    /// Starts the worker role.
    pub(super) async fn start_worker(&self, worker: Worker) -> Arc<Worker> {
        let worker = Arc::new(worker.with_hints(self.config.managers.clone()));
        let (control, control_rx) = watch::channel(WorkerControl::Continue);
        *self.worker.write() = Some(Arc::clone(&worker));
        let run = run_worker(Weak::clone(&self.weak_self), Arc::clone(&worker), control_rx);
        let task = tokio::spawn(run);
        self.set_agent_role(RoleHandle::Worker(Arc::clone(&worker)));
        *self.worker_task.lock().await = Some(WorkerTask { control, task });
        worker
    }

    /// Starts the worker role after a join, and returns whether it got a session before the
    /// timeout.
    pub(super) async fn start_worker_and_wait(&self, worker: Worker) -> bool {
        let worker = self.start_worker(worker).await;
        timeout(JOIN_TIMEOUT, worker.wait_for_session()).await.is_ok()
    }

    /// Stops the worker role. The managers are notified if the node is leaving.
    pub(super) async fn stop_worker(&self, command: WorkerControl) {
        let Some(worker_task) = self.worker_task.lock().await.take() else { return };
        self.release_agent(TaskDisposition::Stop).await;
        worker_task.control.send_replace(command);
        // If the task panicked, the panic has already been reported.
        worker_task.task.await.ok();
        *self.worker.write() = None;
    }

    /// Switches a promoted worker to the manager role. Nothing changes on failure.
    async fn become_manager(&self, worker: &Worker) -> Result<(), InitError> {
        // Do not wait for the lock. An init, leave or unlock has priority, and may be waiting for
        // this task. The caller retries after any error.
        let Ok(_guard) = self.role_change.try_lock() else { return Err(InitError::Exists) };

        // `--advertise-addr` takes precedence over the address that the node joined with, which may
        // be out of date. An empty address makes `node_port` use the configured one.
        let join_addr = match self.config.advertise {
            Some(_) => String::new(),
            None => worker.addresses().local_addr,
        };
        let (port, addr) = self.node_port(&join_addr).await?;

        let limits = self.config.limits.clone();
        let description = self.manager_description(addr);
        let manager =
            join::promote_to_manager(&self.config.state_dir, worker, &description, limits).await?;
        tracing::info!(node = %manager.node_id(), "this worker is now a manager");

        *self.worker.write() = None;
        // The worker's session ran in this same task, and has already ended.
        *self.worker_task.lock().await = None;
        self.start_manager(Arc::new(manager), port).await;
        Ok(())
    }

    /// Erases this manager's copy of the store, and continues as a worker.
    async fn become_worker(&self, demoted: &Weak<Manager>) -> Result<(), InitError> {
        let _guard = self.role_change.lock().await;
        // In the meantime, this node may have left or joined another cluster.
        let manager = self.manager().ok().filter(|current| Arc::downgrade(current).ptr_eq(demoted));
        let Some(manager) = manager else { return Ok(()) };
        // The worker replaces this certificate as soon as it has a session.
        let credentials = manager.disk_lock().read_identity().map_err(JoinError::from)?;
        let files = join::write_worker_files(&self.config.state_dir, &manager, credentials)?;
        let node = manager.node_id();
        // The manager's files are closed only when the last reference is dropped.
        drop(manager);
        self.stop_managing(TaskDisposition::Keep).await;
        let committed = join::commit_draft(&self.config.state_dir).map_err(JoinError::from);
        match committed.and_then(|()| Ok(Worker::from_files(files)?)) {
            Ok(worker) => drop(self.start_worker(worker).await),
            // This process now has neither role. After a restart, it finds one of them on disk.
            Err(error) => coffer_os::fail_stop::after_role_change_failed(&error),
        }
        tracing::info!(%node, "this manager is now a worker");
        Ok(())
    }

    /// Returns the error for a manager-only call on this node.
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

/// Watches for this manager's removal from Raft, and then turns the node into a worker. The future
/// is boxed because it is recursive: a worker can become a manager again.
pub(super) fn run_manager(
    daemon: Weak<Daemon>,
    manager: Arc<Manager>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(watch_for_demotion(daemon, manager))
}

async fn watch_for_demotion(daemon: Weak<Daemon>, manager: Arc<Manager>) {
    if !peer_watch::wait_until_removed(&manager).await {
        return;
    }
    // Keep only a weak reference, because the manager's files stay open until its last reference is
    // dropped.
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

/// Runs the worker role until it is stopped, or until this node has become a manager.
async fn run_worker(
    daemon: Weak<Daemon>,
    worker: Arc<Worker>,
    mut control: watch::Receiver<WorkerControl>,
) {
    // The daemon owns this task, so hold a strong reference to it only briefly.
    let info = daemon.upgrade().map(|daemon| WorkerInfo {
        opens: daemon.config.state_dir.join(coffer_audit::secret_access::DIRECTORY),
        logs: daemon.logs.clone(),
        offers: Arc::clone(&daemon.offers),
        description: daemon.worker_description(&worker.addresses().local_addr),
        engine_silent_since: daemon.engine_silent_since.clone(),
    });
    let Some(mut info) = info else { return };

    loop {
        // Only the session ever ends. The other two loops run alongside it.
        let exit = tokio::select! {
            exit = maintain_session(&worker, &mut info, &mut control) => exit,
            () = renew_certificate_loop(&worker) => return,
            () = refresh_managers_loop(&worker) => return,
        };
        if exit == LoopExit::Stopped {
            return;
        }

        // The session ended because this node was promoted. If it cannot switch roles yet, it
        // carries on as a worker and tries again.
        let Some(daemon) = daemon.upgrade() else { return };
        let Err(error) = daemon.become_manager(&worker).await else { return };
        let error = coffer_os::error_chain::chain(&error);
        tracing::warn!(error, "this worker could not be promoted yet; retrying");

        drop(daemon);
        sleep(RETRY).await;
    }
}
