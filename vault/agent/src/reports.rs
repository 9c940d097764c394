//! Batches this node's task status reports, and sends them to the Raft log or to the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::{NodeId, TaskId};
use coffer_core::limits::{HELD_REPORTED_MAX, TASK_CHANGES_MAX, WORKER_CALL_MAX};
use coffer_core::service::holder::{HolderReport, Receipt};
use coffer_core::service::task::{ContainerStatus, HeldVersion, TaskState, TaskStatus};
use coffer_core::state::command::{Action, ServiceAction, TaskReport};
use coffer_manager::{CallError, Manager};
use coffer_os::clock;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::opens::tasks::{Flushed, NodeOpens};
use super::work::{self, Work};
use super::worker::Worker;

/// The retry interval while there is no leader.
const RETRY: Duration = Duration::from_millis(200);
/// How long an exiting daemon tries to report its tasks' final states.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle to the node's current role, which supplies assignments and accepts reports.
#[derive(Clone)]
pub enum RoleHandle {
    /// A manager reads its assignments from its own state.
    Manager(Arc<Manager>),
    Worker(Arc<Worker>),
}

/// The agent's current role handle, which is `None` during a role change.
pub(super) type RoleReceiver = watch::Receiver<Option<RoleHandle>>;

impl RoleHandle {
    pub(super) fn node_id(&self) -> NodeId {
        match self {
            Self::Manager(manager) => manager.node_id(),
            Self::Worker(worker) => worker.node_id(),
        }
    }

    /// Returns the ports on which the managers accept connections from other nodes.
    pub(super) fn node_ports(&self) -> Vec<u16> {
        let port_of = |addr: &str| addr.rsplit_once(':')?.1.parse().ok();
        let ports: BTreeSet<u16> = match self {
            Self::Manager(manager) => manager.consensus().with_state(|state| {
                state.managers().filter_map(|node| port_of(&node.addr)).collect()
            }),
            Self::Worker(worker) => {
                worker.addresses().managers.iter().filter_map(|peer| port_of(&peer.addr)).collect()
            }
        };
        ports.into_iter().collect()
    }

    /// Returns the cluster's ports for the APIs and DNS, if this node is a manager.
    pub(super) fn api_ports(&self) -> Vec<u16> {
        let Self::Manager(manager) = self else { return Vec::new() };
        let ports =
            manager.consensus().with_state(|state| Some(state.cluster()?.settings.api.ports()));
        ports.into_iter().flatten().collect()
    }

    pub(super) fn works(&self) -> watch::Receiver<Arc<Work>> {
        match self {
            Self::Manager(manager) => work::watch_manager(Arc::clone(manager)),
            Self::Worker(worker) => worker.assigned().works(),
        }
    }

    /// Waits until this node's assignments are known to be current.
    pub(super) async fn wait_until_synced(&self) {
        match self {
            Self::Manager(manager) => {
                while manager.read().await.is_err() {
                    sleep(RETRY).await;
                }
            }
            Self::Worker(worker) => {
                let mut works = worker.assigned().works();
                // This cannot fail, because the worker owns the sender.
                works.wait_for(|work| work.is_synced).await.ok();
            }
        }
    }

    /// Returns whether a task is assigned to this node, according to local state.
    pub(super) fn has(&self, task: TaskId) -> bool {
        match self {
            Self::Manager(manager) => {
                let view = manager.consensus().view();
                view.state.tasks().get(task).is_some_and(|task| task.node == manager.node_id())
            }
            Self::Worker(worker) => worker.assigned().has(task),
        }
    }

    /// Makes one attempt to report what this node's programs hold.
    async fn report_holders(&self, report: HolderReport) -> Result<Receipt, String> {
        match self {
            Self::Manager(manager) => {
                let node = manager.node_id();
                let to_message = |error: CallError| error.to_string();
                let changes =
                    manager.filter_holder_report(node, report).await.map_err(to_message)?;
                manager.store_holder_report(node, changes).await.map_err(to_message)
            }
            Self::Worker(worker) => {
                let mut reporter = worker
                    .assigned()
                    .reporter()
                    .ok_or("this node has no session with a manager")?;
                reporter.report_holders(&report).await.map_err(|status| status.message().to_owned())
            }
        }
    }

    /// Makes one attempt to send the reports.
    async fn report(&self, reports: Vec<TaskReport>) -> Result<(), String> {
        match self {
            Self::Manager(manager) => {
                let action =
                    Action::Service(ServiceAction::ReportTasks(manager.node_id(), reports));
                manager.act(action).await.map(drop).map_err(|error| error.to_string())
            }
            Self::Worker(worker) => worker.assigned().report(&reports).await,
        }
    }
}

/// Reports what this node's programs hold. Returns `None` if the call failed.
pub(super) async fn report_holders(
    roles: &mut RoleReceiver,
    report: HolderReport,
) -> Option<Receipt> {
    let role = roles.borrow_and_update().clone()?;
    let response = tokio::select! {
        result = tokio::time::timeout(WORKER_CALL_MAX, role.report_holders(report)) => result.ok()?,
        // Release the reference to a manager that is shutting down.
        _ = roles.changed() => return None,
    };
    response.inspect_err(|error| tracing::debug!(error, "cannot report holders")).ok()
}

enum QueueMessage {
    AfterOpens(Arc<NodeOpens>),
    Report(TaskReport),
    Flush(oneshot::Sender<()>),
}

/// A handle for reporting task status. Clones share one ordered queue.
#[derive(Clone)]
pub(super) struct Reports {
    items: mpsc::UnboundedSender<QueueMessage>,
    /// The container's status. It is included in every report, because a manager may keep only the
    /// last of several reports.
    container: Option<Arc<ContainerStatus>>,
}

impl Reports {
    pub(super) fn start(roles: RoleReceiver) -> Self {
        // The channel is bounded in practice, because each of the node's tasks goes through only a
        // few states.
        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(forward(roles, receiver));
        Self { items: sender, container: None }
    }

    /// Sets the container that this clone includes in its reports.
    pub(super) fn set_container(&mut self, container: Option<ContainerStatus>) {
        self.container = container.map(Arc::new);
    }

    /// Reports that a task is running or starting. `held` lists all the versions in its files, and
    /// `seen` is the index of the latest secret or config change that they reflect.
    pub(super) fn report_running(
        &self,
        task: TaskId,
        state: TaskState,
        held: Vec<HeldVersion>,
        seen: u64,
    ) {
        let status = status(state, "", None);
        self.send(TaskReport { task, status, held: Some(held), seen });
    }

    /// Reports the versions in a volume's files, and why they are not the assigned ones, if so.
    pub(super) fn report_volume(
        &self,
        task: TaskId,
        held: Vec<HeldVersion>,
        seen: u64,
        error: &str,
    ) {
        let status = status(TaskState::Running, error, None);
        self.send(TaskReport { task, status, held: Some(held), seen });
    }

    /// Reports that a task is being prepared. The task has no files yet, so the managers keep the
    /// versions that they recorded when they created it.
    pub(super) fn report_preparing(&self, task: TaskId) {
        let status = status(TaskState::Preparing, "", None);
        self.send(TaskReport { task, status, held: None, seen: 0 });
    }

    pub(super) fn report_ended(
        &self,
        task: TaskId,
        state: TaskState,
        error: &str,
        code: Option<i32>,
    ) {
        self.send(TaskReport { task, status: status(state, error, code), held: None, seen: 0 });
    }

    /// Holds back the following reports until the managers know of all opens so far.
    pub(super) fn wait_for_opens(&self, opens: &Arc<NodeOpens>) {
        self.items.send(QueueMessage::AfterOpens(Arc::clone(opens))).ok();
    }

    fn send(&self, mut report: TaskReport) {
        report.status.container.clone_from(&self.container);
        // The receiver lives until the process exits.
        self.items.send(QueueMessage::Report(report)).ok();
    }

    /// Waits until all earlier reports have been accepted. Returns `false` on timeout.
    pub(super) async fn flush(&self) -> bool {
        let (sender, flushed) = oneshot::channel();
        // The receiver lives until the process exits.
        self.items.send(QueueMessage::Flush(sender)).is_err()
            || tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_ok()
    }
}

fn status(state: TaskState, error: &str, exit_code: Option<i32>) -> TaskStatus {
    TaskStatus { state, at: clock::now(), error: error.to_owned(), exit_code, container: None }
}

/// Sends the queued reports in order, until the agent has dropped all its handles.
async fn forward(mut roles: RoleReceiver, mut receiver: mpsc::UnboundedReceiver<QueueMessage>) {
    let mut pending = Vec::new();
    while receiver.recv_many(&mut pending, TASK_CHANGES_MAX).await > 0 {
        let mut reports = Vec::new();
        let mut flushes = Vec::new();
        // One flush covers all opens on this node, so it serves every such request in the batch.
        let mut opens_to_flush = None;
        for message in pending.drain(..) {
            match message {
                QueueMessage::Report(report) => reports.push(report),
                QueueMessage::Flush(done) => flushes.push(done),
                QueueMessage::AfterOpens(opens) => opens_to_flush = Some(opens),
            }
        }

        // The opens go first, or a version that a task has just opened would look unused. Retry
        // until they are sent, unless the agent has stopped.
        while let Some(opens) = &opens_to_flush
            && opens.flush(&mut roles).await == Flushed::Failed
            && !receiver.is_closed()
        {
            sleep(RETRY).await;
        }

        for batch in split_batches(reports) {
            send_with_retry(&mut roles, batch, || receiver.is_closed()).await;
        }
        for done in flushes {
            done.send(()).ok();
        }
    }
}

/// Splits reports into ordered batches, so that each command stays small no matter how many
/// versions the tasks hold.
fn split_batches(reports: Vec<TaskReport>) -> Vec<Vec<TaskReport>> {
    let mut batches: Vec<Vec<TaskReport>> = Vec::new();
    let mut capacity = 0_usize;
    for report in reports {
        let version_count = report.held.as_ref().map_or(0, Vec::len);
        match (batches.last_mut(), capacity.checked_sub(version_count)) {
            (Some(batch), Some(remaining)) => {
                batch.push(report);
                capacity = remaining;
            }
            (None, _) | (Some(_), None) => {
                batches.push(vec![report]);
                capacity = HELD_REPORTED_MAX.saturating_sub(version_count);
            }
        }
    }
    batches
}

/// Retries until the reports are accepted or the agent stops, because no other node has this
/// information.
async fn send_with_retry(
    roles: &mut RoleReceiver,
    reports: Vec<TaskReport>,
    is_stopped: impl Fn() -> bool,
) {
    loop {
        let role = roles.borrow_and_update().clone();
        let attempt = async {
            let role = role.ok_or("this node is changing its role")?;
            role.report(reports.clone()).await
        };
        let result = tokio::select! {
            result = attempt => result,
            Ok(()) = roles.changed() => continue,
        };
        let Err(error) = result else { return };
        if is_stopped() {
            return;
        }
        tracing::debug!(error, "cannot send task reports; retrying");
        sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;

    use super::*;

    #[test]
    fn report_batches_keep_order_and_limit_version_count() {
        let max = HELD_REPORTED_MAX;
        for (counts, expected) in [
            (&[][..], &[][..]),
            (&[0, 1, 2], &[3]),
            (&[max, 1, 2], &[1, 2]),
            (&[max - 1, 1, 1], &[2, 1]),
            (&[max + 1, max + 1, 0], &[1, 2]),
        ] {
            let report = |(number, count): (u8, &usize)| {
                let version = HeldVersion::new(ObjectId::from_entropy([1; 17]), 1);
                let task = TaskId::from_entropy([number; 17]);
                let held = Some(vec![version; *count]);
                let status = status(TaskState::Running, "", None);
                TaskReport { task, status, held, seen: 0 }
            };
            let reports: Vec<_> = (0..).zip(counts).map(report).collect();
            let batches = split_batches(reports.clone());
            assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), expected, "{counts:?}");
            assert_eq!(batches.concat(), reports, "{counts:?}");
        }
    }
}
