//! The node's agent. It starts the tasks that are assigned to this node, delivers their secrets and
//! configs, reports their status, and stops them.

pub mod assignments;
pub mod attach;
mod budget;
pub mod certificates;
mod container_settings;
mod containers;
mod delivery;
mod handed_over_task;
mod handle;
mod health;
pub mod image_credentials;
pub mod log_broker;
pub(crate) mod log_output;
mod logs;
mod opens;
mod private_images;
pub mod pulse;
mod reports;
mod run;
pub mod session;
mod takeover;
mod task_content;
mod task_files;
mod task_start;
mod task_versions;
pub mod templates;
mod volume_copies;
pub mod volumes;
mod work;
pub mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use coffer_core::id::{NodeId, TaskId};
use coffer_core::service::TaskSpec;
use coffer_core::service::assignment::{Assignment, TaskMetadata};
use coffer_core::service::task::TaskState;
use coffer_runner::supervisor::client::SupervisorClient;
use coffer_runner::{Confiner, Engine, NetworkPool};
use tokio::sync::watch;
use tokio::task::JoinSet;

use volumes::Volumes;

pub use budget::Budget;
use certificates::CertificateClient;
use containers::Containers;
pub use delivery::{Delivery, DeliveryContext, DeliveryError};
pub use handed_over_task::HandedOverTask;
pub use handle::AgentHandle;
pub use logs::{LINE_KIB_MAX, LogLine, Logs, Range, TaskSelection};
pub use reports::RoleHandle;
use reports::{Reports, RoleReceiver};
use run::{TaskCommand, TaskOrigin};
pub use takeover::{InheritedTasks, TakeoverError, inherit};
use templates::TemplateNode;
pub use work::{Value, ValueReader, Values, Work};

/// The settings and resources for running tasks on this node.
pub struct AgentSetup {
    pub delivery: Arc<Delivery>,
    pub logs: Logs,
    pub offers: Arc<attach::Offers>,
    pub budget: Budget,
    /// Whether this node starts tasks. It is `false` if the daemon was run with `--no-tasks`.
    pub starts_tasks: bool,
    /// The directory that records which images were pulled with a credential.
    pub private_images: PathBuf,
    /// Whether the daemon runs as an ordinary user, and is root only in a user namespace.
    pub is_rootless: bool,
    /// Directories that must appear empty to tasks.
    pub hide: Vec<PathBuf>,
    pub confiner: Confiner,
    /// The Docker Engine, if this node runs containers.
    pub engine: Option<Engine>,
    /// The address pool for container networks.
    pub network_pool: NetworkPool,
    /// The directory of the daemon's socket.
    pub run_dir: PathBuf,
    /// The supervisor, which keeps tasks running if this process exits.
    pub supervisor: SupervisorClient,
    /// The volumes that serve secrets to containers and systemd units that are not tasks. Requires
    /// root.
    pub volumes: Option<Arc<Volumes>>,
}

/// The tasks that this process runs.
struct Agent {
    /// Publishes the current assignments and values to the running tasks. It is empty while the
    /// node's role changes.
    works: watch::Sender<Arc<Work>>,
    setup: Arc<AgentSetup>,
    reports: Reports,
    /// The job that reports which versions the tasks have opened.
    open_reports: JoinSet<()>,
    certificates: Arc<CertificateClient>,
    /// The channel for sending instructions to each running task.
    running: BTreeMap<TaskId, watch::Sender<TaskCommand>>,
    /// Every task that this process has started and that the cluster still lists. If such a task is
    /// no longer running, its final report is on its way, so it must not be reported as lost.
    started: BTreeSet<TaskId>,
    /// The volumes that are assigned to this node.
    copies: BTreeMap<TaskId, volume_copies::LocalCopy>,
    users: run::Users,
    /// Tasks from a previous daemon that have not been adopted yet.
    inherited: BTreeMap<TaskId, (HandedOverTask, run::UserLease)>,
    /// Whether the cluster has confirmed this node's assignments.
    is_confirmed: bool,
    node: TemplateNode,
    containers: Option<Arc<Containers>>,
}

/// Runs the node's tasks, across any role changes, until `stop` is set. Then stops them.
async fn serve(
    node_id: NodeId,
    mut roles: RoleReceiver,
    certificates: Arc<CertificateClient>,
    setup: AgentSetup,
    inherited: Vec<HandedOverTask>,
    mut stop: watch::Receiver<bool>,
) {
    // Only a FUSE file system can record which files a task opens.
    let tasks_unaudited = setup.delivery.is_in_memory();

    // These two futures never return, and keep their state across role changes.
    let mut volume_watcher =
        Box::pin(volumes::watch(setup.volumes.clone(), roles.clone(), tasks_unaudited));
    let mut certificate_reports = Box::pin(certificates.forward_reports());
    let mut agent = Agent::new(node_id, &roles, Arc::clone(&certificates), setup, inherited);

    let mut is_first_role = true;
    loop {
        let role = roles.borrow_and_update().clone();
        tokio::select! {
            () = agent.follow_role(role, is_first_role) => {}
            () = &mut volume_watcher => {}
            () = &mut certificate_reports => {}
            changed = roles.changed() => if changed.is_err() { break },
            _ = stop.wait_for(|stop| *stop) => break,
        }

        // Drop the previous assignments, because they may hold a reference to a manager that needs
        // to shut down and close its files.
        agent.works.send_replace(Arc::default());
        is_first_role = false;
    }

    // Stop the background reporting before the tasks are stopped.
    drop(certificate_reports);
    agent.open_reports.shutdown().await;
    agent.stop_all().await;
}

impl Agent {
    /// Creates an agent that runs no tasks yet, and starts its background jobs.
    fn new(
        node_id: NodeId,
        roles: &RoleReceiver,
        certificates: Arc<CertificateClient>,
        setup: AgentSetup,
        inherited_tasks: Vec<HandedOverTask>,
    ) -> Self {
        let node = TemplateNode { node_id: node_id.to_string(), hostname: coffer_os::hostname() };

        let mut containers = None;
        if let Some(engine) = setup.engine.clone() {
            containers::clear_staging_dirs(&setup.run_dir);
            let task_ids = inherited_tasks.iter().map(|task| task.id);
            let node_id = node.node_id.clone();
            containers = Some(Containers::start(engine, node_id, setup.network_pool, task_ids));
        }

        let mut open_reports = JoinSet::new();
        open_reports.spawn(Arc::clone(setup.delivery.task_opens()).forward(roles.clone()));

        let users = run::Users::default();
        let mut inherited = BTreeMap::new();
        for task in inherited_tasks {
            // Reserve the task's user ID before it can be assigned to a new task.
            let user_lease = users.reserve(task.record.uid);
            inherited.insert(task.id, (task, user_lease));
        }

        Self {
            works: watch::Sender::new(Arc::default()),
            setup: Arc::new(setup),
            reports: Reports::start(roles.clone()),
            open_reports,
            certificates,
            running: BTreeMap::new(),
            started: BTreeSet::new(),
            copies: BTreeMap::new(),
            users,
            inherited,
            is_confirmed: false,
            node,
            containers,
        }
    }

    /// Keeps the running tasks in line with the assignments from one role handle. Never returns. If
    /// there is no handle, tasks keep running with their current values.
    ///
    /// The daemon's first handle (`is_first_role`) is followed at once, before the cluster has
    /// confirmed its assignments. A later handle is followed only after that confirmation.
    async fn follow_role(&mut self, role: Option<RoleHandle>, is_first_role: bool) {
        let Some(role) = role else { return std::future::pending().await };
        if !is_first_role {
            // Right after a role change, the new handle has no assignments yet or is replaying old
            // ones. Following them would stop the running tasks.
            role.wait_until_synced().await;
            self.is_confirmed = true;
        }

        let mut works = role.works();
        let mut confirmation = Box::pin(role.wait_until_synced());
        loop {
            let work = Arc::clone(&works.borrow_and_update());
            self.works.send_replace(Arc::clone(&work));
            self.reconcile_volumes(&work);
            self.reconcile(&role, &work);
            // `work` may hold a reference to the manager, so do not keep it while waiting.
            drop(work);

            tokio::select! {
                // A volume whose files are gone from this node has to be reconciled again.
                () = volumes::wait_for_release(self.setup.volumes.as_deref()) => {}
                () = &mut confirmation, if !self.is_confirmed => {
                    self.is_confirmed = true;
                    // A manager's earlier assignments may come from an old part of its log.
                    works = role.works();
                }
                // This fails if the manager has stopped. The daemon then decides about the tasks.
                Ok(()) = works.changed() => {}
            }
        }
    }

    /// Reconciles the running tasks with the node's assignments.
    fn reconcile(&mut self, role: &RoleHandle, work: &Arc<Work>) {
        self.running.retain(|_, order| !order.is_closed());
        let tasks = &work.assignments;
        self.started.retain(|id| tasks.contains_key(id));
        for (id, task) in tasks.iter().filter(|(_, task)| task.volume.is_none()) {
            self.reconcile_task(role, work, *id, task);
        }
        if self.is_confirmed {
            // Stop inherited tasks that the cluster no longer knows.
            let removed = self.inherited.extract_if(.., |id, _| !role.has(*id));
            for (_, inherited) in removed.collect::<Vec<_>>() {
                self.adopt(inherited, TaskCommand::Revoke);
            }
        }
        for (id, order) in &self.running {
            if !tasks.contains_key(id) {
                order.send_replace(TaskCommand::Revoke);
            }
        }
        self.setup.logs.retain(|id| tasks.contains_key(&id));
    }

    fn reconcile_task(
        &mut self,
        role: &RoleHandle,
        work: &Arc<Work>,
        id: TaskId,
        task: &Assignment,
    ) {
        if self.started.contains(&id) && !self.running.contains_key(&id) {
            return;
        }
        if let Some(order) = self.running.get(&id) {
            if task.desired != TaskState::Running {
                order.send_replace(TaskCommand::of(task));
            }
        } else if let Some(inherited) = self.inherited.remove(&id) {
            self.adopt(inherited, TaskCommand::of(task));
        } else if let Some((state, error)) = final_state_of_lost_task(task.reached, task.desired) {
            self.reports.report_ended(id, state, error, None);
        } else if !task.reached.has_ended() {
            self.start(role, work, id, task);
        }
    }

    fn start(&mut self, role: &RoleHandle, work: &Arc<Work>, id: TaskId, task: &Assignment) {
        let Some(spec) = &task.spec else {
            let reason =
                "the service was changed, and this task's specification is no longer available";
            return self.reports.report_ended(id, TaskState::Rejected, reason, None);
        };
        if !self.setup.starts_tasks {
            let reason = "this node's cofferd was started with --no-tasks or --dedicated";
            return self.reports.report_ended(id, TaskState::Rejected, reason, None);
        }
        let job = self.new_job(id, Arc::clone(spec), task.facts.clone(), self.users.allocate());
        let job = run::Job { node_ports: role.node_ports(), api_ports: role.api_ports(), ..job };
        self.spawn_job(job, TaskOrigin::New(Arc::clone(work)), TaskCommand::Run);
    }

    /// Adopts a running task from a previous daemon.
    fn adopt(
        &mut self,
        (inherited, user_lease): (HandedOverTask, run::UserLease),
        order: TaskCommand,
    ) {
        let spec = Arc::clone(&inherited.record.spec);
        let facts = inherited.record.facts.clone();
        // Keep the node details that the task's templates were rendered with.
        let node = inherited.record.node.clone();
        let job = run::Job { node, ..self.new_job(inherited.id, spec, facts, user_lease) };
        self.spawn_job(job, TaskOrigin::Held(Box::new(inherited)), order);
    }

    fn new_job(
        &self,
        task: TaskId,
        spec: Arc<TaskSpec>,
        facts: Option<Arc<TaskMetadata>>,
        user_lease: run::UserLease,
    ) -> run::Job {
        let containers = self.containers.clone().filter(|_| spec.image.is_some());

        let (team, service) =
            facts.as_ref().map_or(("", ""), |facts| (&facts.team, &facts.service_name));
        let charge = self.setup.budget.new_charge(team, service);

        run::Job {
            task,
            spec,
            facts,
            setup: Arc::clone(&self.setup),
            reports: self.reports.clone(),
            certificates: Arc::clone(&self.certificates),
            user_lease,
            charge,
            node: self.node.clone(),
            // The node ports are needed only to confine a new task, and `start` sets them.
            node_ports: Vec::new(),
            api_ports: Vec::new(),
            containers,
        }
    }

    fn spawn_job(&mut self, job: run::Job, origin: TaskOrigin, initial_order: TaskCommand) {
        let (order, orders) = watch::channel(initial_order);
        self.running.insert(job.task, order);
        self.started.insert(job.task);
        tokio::spawn(job.run(origin, self.works.subscribe(), orders));
    }

    /// Stops all tasks and waits for them to exit. The wait is bounded regardless of their grace
    /// periods.
    async fn stop_all(mut self) {
        self.copies.clear();
        // Adopt any remaining inherited tasks first, or they would keep running unmanaged.
        for (_, inherited) in std::mem::take(&mut self.inherited) {
            self.adopt(inherited, TaskCommand::Stop);
        }
        for order in self.running.values() {
            order.send_replace(TaskCommand::End);
        }
        for order in self.running.values() {
            order.closed().await;
        }
        self.reports.flush().await;
    }
}

/// Returns the final state to report for a task that this process never ran and whose exit was
/// never reported. The state is `Shutdown` rather than `Failed`, because the task did not exit on
/// its own and should not count toward restart and update policies.
fn final_state_of_lost_task(
    reached: TaskState,
    desired: TaskState,
) -> Option<(TaskState, &'static str)> {
    if reached.has_ended() {
        None
    } else if desired != TaskState::Running {
        Some((TaskState::Shutdown, ""))
    } else if reached > TaskState::Assigned {
        Some((TaskState::Shutdown, "the daemon that ran the task exited"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_lost_with_its_daemon_is_not_a_failure() {
        use TaskState::{Assigned, Complete, Running, Shutdown};
        let reason = "the daemon that ran the task exited";
        for (state, desired, expected) in [
            (Assigned, Running, None),
            (Assigned, Shutdown, Some((Shutdown, ""))),
            (Running, Running, Some((Shutdown, reason))),
            (Running, Shutdown, Some((Shutdown, ""))),
            (Complete, Running, None),
        ] {
            assert_eq!(final_state_of_lost_task(state, desired), expected, "{state:?} {desired:?}");
        }
    }
}
