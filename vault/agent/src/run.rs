//! The lifecycle of one task on this node: its files, namespaces, command, output and exit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::assignment::{Assignment, TaskMetadata};
use coffer_core::service::task::{ContainerStatus, TaskState};
use coffer_core::service::{Health, Stop, TaskSpec};
use coffer_runner::output::{GAP, Stream};
use coffer_runner::supervisor::client::SupervisorClient;
use coffer_runner::{RunningTask, StopHandle, TaskDescriptors, TaskExit};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::AgentSetup;
use super::attach::Client;
use super::budget::Charge;
use super::certificates::{CertificateClient, Notifier, Renewer, RenewerHandle, Update};
use super::containers::Containers;
use super::handed_over_task::{self, HandedOverTask, SavedBackend, SavedTaskRecord};
use super::health::{self, HealthState};
use super::logs::Logs;
use super::reports::Reports;
use super::task_files::DeliveredFiles;
use super::task_start::RunError;
use super::task_versions::TaskVersions;
use super::templates::TemplateNode;
use super::work::{self, Work};

/// The first dynamic user ID. No distribution assigns this range to people, services or containers.
const USERS_FIRST: u32 = coffer_core::limits::TASK_USERS_FIRST;
/// The minimum time between saves that opens cause, since a save copies all of a task's values.
const SAVE_OPENS_EVERY: Duration = Duration::from_millis(500);
const OUTPUT_CHUNK: usize = 16 << 10;
/// The longest that a daemon waits for a task when it exits or leaves the cluster. A service's own
/// grace period can be days.
const END_GRACE_MAX_NS: u64 = 30_000_000_000;
/// How long a task keeps its files after its service or one of its secrets is removed, so that it
/// can shut down cleanly.
const REVOKE_AFTER: Duration = Duration::from_secs(20);
/// How long the client of a task that the cluster has stopped may take to read the remaining
/// output.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// An instruction from the agent to a task. Later variants take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskCommand {
    Run,
    Stop,
    /// Stop the task and revoke its files after a short delay, because its service or one of its
    /// secrets was removed.
    Revoke,
    /// Stop because the agent is shutting down.
    End,
    /// Exit immediately, at an operator's request.
    Kill,
}

impl TaskCommand {
    /// Returns the instruction that matches a task's assignment.
    pub(super) fn of(task: &Assignment) -> Self {
        if task.desired == TaskState::KILL {
            Self::Kill
        } else if task.desired == TaskState::Running && !task.reached.has_ended() {
            Self::Run
        } else if task.spec.is_some() {
            Self::Stop
        } else {
            Self::Revoke
        }
    }

    /// Returns how long the task may take to stop.
    fn grace_ns(self, stop: Stop) -> u64 {
        match self {
            Self::Run | Self::Stop | Self::Revoke => stop.grace_ns,
            Self::End => stop.grace_ns.min(END_GRACE_MAX_NS),
            Self::Kill => 0,
        }
    }
}

/// The dynamic user IDs in use by this node's tasks. No two running tasks share an ID.
#[derive(Clone, Default)]
pub(super) struct Users(Arc<Mutex<BTreeSet<u32>>>);

/// A dynamic user that is reserved for one task until this is dropped.
pub(super) struct UserLease {
    users: Users,
    pub(super) uid: u32,
}

impl Users {
    pub(super) fn allocate(&self) -> UserLease {
        let mut in_use = self.0.lock();
        let free = (USERS_FIRST..u32::MAX).find(|uid| !in_use.contains(uid));
        let uid = free.expect("a node runs far fewer tasks than there are user IDs");
        in_use.insert(uid);
        UserLease { users: self.clone(), uid }
    }

    /// Reserves a user ID that a running task already has.
    pub(super) fn reserve(&self, uid: u32) -> UserLease {
        self.0.lock().insert(uid);
        UserLease { users: self.clone(), uid }
    }
}

impl Drop for UserLease {
    fn drop(&mut self) {
        self.users.0.lock().remove(&self.uid);
    }
}

/// A task, with the settings and resources needed to run it.
pub(super) struct Job {
    pub task: TaskId,
    pub spec: Arc<TaskSpec>,
    pub facts: Option<Arc<TaskMetadata>>,
    pub setup: Arc<AgentSetup>,
    pub reports: Reports,
    pub certificates: Arc<CertificateClient>,
    pub user_lease: UserLease,
    pub charge: Charge,
    pub node: TemplateNode,
    /// The managers' node ports at the time the task starts. The task is blocked from using them.
    pub node_ports: Vec<u16>,
    /// The API ports at the time the task starts. The task may connect to them, but not bind them.
    pub api_ports: Vec<u16>,
    /// The tracker of this node's containers, if the task is a container and this node has a Docker
    /// Engine.
    pub containers: Option<Arc<Containers>>,
}

/// The origin of a task: newly assigned or inherited.
pub(super) enum TaskOrigin {
    New(Arc<Work>),
    /// A running task inherited from a previous daemon.
    Held(Box<HandedOverTask>),
}

/// A task that was started or adopted.
pub(super) struct StartedTask {
    pub delivered: DeliveredFiles,
    pub running: RunningTask,
    /// The descriptors to save with the supervisor, if there is one.
    pub task_fds: Option<TaskDescriptors>,
    /// The image's health check, if the service does not specify one.
    pub image_health: Option<Health>,
    /// The container's status, if the task is a container that was just started.
    pub container: Option<ContainerStatus>,
    /// The client of `coffer run`, which gets the output instead of the log.
    pub client: Option<Client>,
}

/// The parts of a running task that are saved with the supervisor along with its versions.
pub(super) struct TaskResources {
    pub delivered: DeliveredFiles,
    init_pid: u32,
    /// `None` if the task does not outlive this daemon, and so is never saved.
    task_fds: Option<TaskDescriptors>,
}

/// The main loop of a running task.
struct Supervision<'a> {
    job: &'a Job,
    resources: &'a TaskResources,
    versions: &'a mut TaskVersions,
    renewals: &'a mut RenewerHandle,
    commands: &'a mut watch::Receiver<TaskCommand>,
    stop_handle: StopHandle,
    last_command: TaskCommand,
    /// When a removed task that is still stopping loses its files.
    revoke_at: Option<Instant>,
}

impl StartedTask {
    pub(super) fn new(
        delivered: DeliveredFiles,
        running: RunningTask,
        task_fds: Option<TaskDescriptors>,
    ) -> Self {
        Self { delivered, running, task_fds, image_health: None, container: None, client: None }
    }
}

impl Job {
    /// Runs the task until it exits. The agent considers it running for as long as `commands` is
    /// open.
    pub(super) async fn run(
        mut self,
        origin: TaskOrigin,
        works: watch::Receiver<Arc<Work>>,
        mut commands: watch::Receiver<TaskCommand>,
    ) {
        let id = self.task;
        let mut versions = TaskVersions::new(&self.spec.grants);
        let _claim =
            self.containers.as_ref().map(|containers| containers.claim(id, self.spec.networks()));
        let mut renewer =
            Renewer::new(&self.recipient(), &self.charge, &self.certificates, works.clone());
        let started =
            self.start_or_adopt(origin, &mut versions, &mut renewer, &works, &mut commands).await;
        let Some(mut started) = started else { return };
        self.reports.set_container(started.container.take());
        self.record_gap_if_unaudited(&started.delivered, &versions);
        if let Some(health) = started.image_health.take() {
            // Store the image's check in the spec, so that the next daemon has it too.
            let spec = TaskSpec { health: Some(health), ..TaskSpec::clone(&self.spec) };
            self.spec = Arc::new(spec);
        }
        let renewals =
            renewer.start(&versions.certificates, Notifier::for_program(started.running.prober()));
        self.supervise(started, versions, renewals, works, commands).await;
    }

    /// Keeps a started task up to date until it exits, and then reports its final state.
    async fn supervise(
        self,
        StartedTask { delivered, mut running, task_fds, client, .. }: StartedTask,
        mut versions: TaskVersions,
        mut renewals: RenewerHandle,
        mut works: watch::Receiver<Arc<Work>>,
        mut commands: watch::Receiver<TaskCommand>,
    ) {
        let resources = TaskResources { delivered, init_pid: running.init_pid(), task_fds };

        // Set this before the health checks start, so that their opens are not the program's.
        versions.opens.set_init(resources.init_pid, &self.spec);
        let mut health = self.watch_health(&running, &mut versions);
        self.save_state(&versions, &resources);
        self.report(&versions);
        let output_copied = self.copy_streams(&mut running, client, commands.clone());

        let mut supervision = Supervision {
            job: &self,
            resources: &resources,
            versions: &mut versions,
            renewals: &mut renewals,
            commands: &mut commands,
            stop_handle: running.stop_handle(),
            last_command: TaskCommand::Run,
            revoke_at: None,
        };
        let exit = supervision.run(&mut running, &mut works, &mut health).await;
        let last_command = supervision.last_command;

        // Collect the last output and remove the files before anyone learns of the exit.
        output_copied.await;
        drop(renewals);
        drop(resources.delivered);
        self.setup.logs.end(self.task, self.setup.budget.finished_task_reserve());

        self.report_exit(&exit, last_command, versions.unhealthy);

        // Only a task with descriptors was saved with the supervisor.
        if resources.task_fds.is_some() {
            self.forget_saved_state().await;
        }
    }

    /// Starts copying the task's output to its client or its log, and returns a future for the end.
    fn copy_streams(
        &self,
        running: &mut RunningTask,
        client: Option<Client>,
        mut commands: watch::Receiver<TaskCommand>,
    ) -> BoxFuture<'static, ()> {
        let Some(client) = client else {
            return capture_output(&self.setup.logs, self.task, running).boxed();
        };

        // A client that does not read must not keep the cluster from stopping the task.
        let stop = self.spec.stop;
        let cutoff = async move {
            let mut command = next_command(&mut commands, TaskCommand::Run).await;
            loop {
                let delay = Duration::from_nanos(command.grace_ns(stop)).saturating_add(DRAIN_MAX);
                tokio::select! {
                    () = sleep(delay) => return,
                    next = next_command(&mut commands, command) => command = next,
                }
            }
        };

        let grace = Duration::from_nanos(stop.grace_ns);
        tokio::spawn(client.serve(running, grace, cutoff)).map(drop).boxed()
    }

    /// Reports the task's final state. A task that was told to stop has not failed, however it
    /// exited.
    fn report_exit(&self, exit: &TaskExit, last_command: TaskCommand, unhealthy: Option<String>) {
        let (state, error) = match unhealthy.or_else(|| describe_failure(exit)) {
            _ if last_command > TaskCommand::Run => (TaskState::Shutdown, String::new()),
            Some(failure) => (TaskState::Failed, failure),
            None => (TaskState::Complete, String::new()),
        };
        self.reports.report_ended(self.task, state, &error, exit_code(exit));
    }

    /// Removes the supervisor's record once the exit has been reported. Until then, the next daemon
    /// needs it to know that the task ran.
    async fn forget_saved_state(&self) {
        let supervisor = self.setup.supervisor.clone();
        if self.reports.flush().await {
            handed_over_task::forget(&supervisor, self.task);
        } else {
            tokio::spawn(forget_once_reported(supervisor, self.reports.clone(), self.task));
        }
    }

    /// Starts or adopts the task. If that does not succeed, reports the outcome and returns `None`.
    async fn start_or_adopt(
        &self,
        origin: TaskOrigin,
        versions: &mut TaskVersions,
        renewer: &mut Renewer,
        works: &watch::Receiver<Arc<Work>>,
        commands: &mut watch::Receiver<TaskCommand>,
    ) -> Option<StartedTask> {
        let result = match origin {
            TaskOrigin::New(work) => {
                self.start_unless_stopped(work, versions, renewer, works, commands).await
            }
            TaskOrigin::Held(inherited) => {
                let adopted = self.adopt(*inherited, versions);
                if adopted.is_ok() {
                    self.charge_inherited(versions).await;
                } else {
                    // The task stops when the supervisor closes its last descriptor.
                    handed_over_task::forget(&self.setup.supervisor, self.task);
                }
                adopted.map(Some)
            }
        };

        match result {
            Ok(Some(started)) => return Some(started),
            // The task was stopped before it could start.
            Ok(None) => self.reports.report_ended(self.task, TaskState::Shutdown, "", None),
            Err(error) => self.report_failed_start(&error),
        }
        None
    }

    fn report_failed_start(&self, error: &RunError) {
        let code = match error {
            RunError::Launch(launch) => Some(launch.exit_code()),
            _ => None,
        };
        let reason = coffer_os::error_chain::chain(error);
        tracing::info!(task = %self.task, reason, "task failed to start");
        self.reports.report_ended(self.task, TaskState::Rejected, &reason, code);
    }

    /// Starts the task. Returns `None` if it is stopped while it waits for its client,
    /// certificates, templates or image.
    async fn start_unless_stopped(
        &self,
        work: Arc<Work>,
        versions: &mut TaskVersions,
        renewer: &mut Renewer,
        works: &watch::Receiver<Arc<Work>>,
        commands: &mut watch::Receiver<TaskCommand>,
    ) -> Result<Option<StartedTask>, RunError> {
        // A task of `coffer run` starts only once its client has connected.
        let mut client = None;
        if self.spec.client_digest.is_some() {
            let connected = tokio::select! {
                connected = self.setup.offers.wait_for_client(self.task) => connected,
                _ = next_command(commands, TaskCommand::Run) => return Ok(None),
            };
            client = Some(connected.ok_or(RunError::NoClient)?);
        }

        // Take the start permit only once the certificates have arrived. It is declared outside the
        // future so that it is still held while a command starts.
        let mut permit = None;
        let preparing = async {
            let work = self.fetch_certificates(work, versions, renewer, works.clone()).await?;
            permit = self.charge.acquire_start_permit().await;
            self.prepare(latest_work(works, self.task, work), versions).await
        };
        let prepared = tokio::select! {
            biased;
            _ = next_command(commands, TaskCommand::Run) => return Ok(None),
            Some(()) = OptionFuture::from(client.as_ref().map(Client::gone)) => return Ok(None),
            prepared = preparing => prepared,
        };

        let starting = async {
            let started = self.start(prepared?, versions, works).await?;
            Ok(Some(StartedTask { client, ..started }))
        };

        // A command starts quickly, so it keeps the permit and is not interrupted.
        if self.spec.image.is_none() {
            return starting.await;
        }

        // Pulling the image may take an hour, so release the permit and allow a stop meanwhile.
        drop(permit);
        self.reports.report_preparing(self.task);
        tokio::select! {
            result = starting => result,
            _ = next_command(commands, TaskCommand::Run) => Ok(None),
        }
    }

    /// Waits until one of the task's secrets or configs changes, and then for the task's turn in
    /// its team's queue. Never returns once the agent has stopped.
    async fn next_change(
        &self,
        works: &mut watch::Receiver<Arc<Work>>,
        versions: &TaskVersions,
    ) -> Arc<Work> {
        let has_changed = |assignment: &Assignment| versions.is_changed_by(assignment);
        let work = work::wait_for(works, self.task, has_changed).await;
        self.charge.wait_for_turn().await;
        latest_work(works, self.task, work)
    }

    fn watch_health(
        &self,
        running: &RunningTask,
        versions: &mut TaskVersions,
    ) -> watch::Receiver<HealthState> {
        let engine = self.containers.as_ref().map(|containers| containers.engine.clone());
        // The previous daemon may already have found the task healthy.
        let mut health =
            health::watch(self.spec.health.clone(), running.prober(), engine, versions.is_healthy);
        versions.is_healthy = *health.borrow_and_update() == HealthState::Healthy;
        health
    }

    /// Reports that the task is running, and which versions it holds.
    pub(super) fn report(&self, versions: &TaskVersions) {
        let state = if versions.is_healthy { TaskState::Running } else { TaskState::Starting };
        self.reports.report_running(self.task, state, versions.held(), versions.seen);
    }

    /// Adopts a running task from a previous daemon.
    fn adopt(
        &self,
        inherited: HandedOverTask,
        versions: &mut TaskVersions,
    ) -> Result<StartedTask, RunError> {
        let HandedOverTask { record, task_fds, files: mut delivered, .. } = inherited;
        delivered.take_ownership();
        *versions = record.versions;
        let running = RunningTask::adopt(&task_fds, record.init_pid).map_err(RunError::Admit)?;
        self.record_audit_gap(
            versions,
            "cofferd was killed or reloaded, and lost its latest records",
        );
        // The previous daemon's log was in its memory.
        self.setup.logs.push(self.task, Stream::Stdout, format!("{GAP}\n").as_bytes());
        tracing::info!(task = %self.task, "adopted a running task from the previous daemon");
        Ok(StartedTask::new(delivered, running, Some(task_fds)))
    }

    /// Saves the task's current state with the supervisor, so that the next daemon can adopt it.
    /// Does nothing for a task that cannot outlive this daemon.
    pub(super) fn save_state(&self, versions: &TaskVersions, resources: &TaskResources) {
        let TaskResources { delivered, init_pid, task_fds: Some(task_fds) } = resources else {
            return;
        };

        let secrets = SavedBackend::of(&delivered.secrets);
        let configs = delivered.configs.as_ref().map(SavedBackend::of);
        let is_in_memory = secrets == SavedBackend::Memory
            && configs.is_none_or(|backend| backend == SavedBackend::Memory);

        let mut versions = versions.clone();
        if is_in_memory {
            // The kernel keeps open in-memory files alive, so previous versions need not be saved.
            versions.files.iter_mut().for_each(|file| file.previous = None);
            versions.drop_unused();
        }

        let record = SavedTaskRecord {
            spec: Arc::clone(&self.spec),
            init_pid: *init_pid,
            uid: self.user_lease.uid,
            versions,
            facts: self.facts.clone(),
            node: self.node.clone(),
            secrets,
            configs,
        };

        if let Err(error) = record.save(&self.setup.supervisor, self.task, task_fds, delivered) {
            tracing::warn!(
                task = %self.task, %error,
                "cannot save the task with the supervisor; it will stop when this daemon exits"
            );
            // Remove the previous record, or the next daemon would restore old secrets from it.
            handed_over_task::forget(&self.setup.supervisor, self.task);
        }
    }
}

impl Supervision<'_> {
    /// Handles changes and commands until the task exits.
    async fn run(
        &mut self,
        running: &mut RunningTask,
        works: &mut watch::Receiver<Arc<Work>>,
        health: &mut watch::Receiver<HealthState>,
    ) -> TaskExit {
        if self.versions.unhealthy.is_some() {
            // The previous daemon may have exited before it could stop the task.
            self.stop(self.job.spec.stop.grace_ns).await;
        }

        let delivered = &self.resources.delivered;
        let mut save_opens_at = Instant::now();
        loop {
            // Commands only escalate, from `Run` to `Kill`. After `Stop`, a task still gets new
            // secrets but no new certificates. From `Revoke` on, it gets neither.
            let follows_secrets = self.last_command < TaskCommand::Revoke;
            let follows_certificates = self.last_command == TaskCommand::Run;
            let follows_health = self.versions.unhealthy.is_none();
            let follows_commands = self.last_command < TaskCommand::Kill;

            tokio::select! {
                exit = running.wait() => return exit,
                // Save new opens at most once per `SAVE_OPENS_EVERY`.
                () = self.versions.opens.changed(save_opens_at) => {
                    self.job.save_state(self.versions, self.resources);
                    save_opens_at = Instant::now() + SAVE_OPENS_EVERY;
                }
                work = self.job.next_change(works, self.versions), if follows_secrets => {
                    self.update_secrets(work).await;
                }
                Some(update) = self.renewals.updates.recv(), if follows_certificates => {
                    self.update_certificates(update).await;
                }
                Some(()) = OptionFuture::from(self.revoke_at.map(sleep_until)) => {
                    self.revoke_at = None;
                    self.job.revoke(delivered, self.versions);
                    self.job.save_state(self.versions, self.resources);
                }
                state = next_condition(health, delivered), if follows_health => {
                    self.handle_health(state).await;
                }
                command = next_command(self.commands, self.last_command), if follows_commands => {
                    self.handle_command(command).await;
                }
            }
        }
    }

    /// Delivers new versions and signals the task. A command interrupts this, because the task's
    /// templates may wait a long time to be rendered.
    async fn update_secrets(&mut self, work: Arc<Work>) {
        let signal = tokio::select! {
            biased;
            signal = self.job.redeliver(work, self.resources, self.versions) => signal,
            _ = next_command(self.commands, self.last_command) => None,
        };
        if let Some(signal) = signal {
            self.stop_handle.signal(signal.number().into()).await.ok();
        }
    }

    /// Delivers renewed certificates, unless a command arrives first.
    async fn update_certificates(&mut self, update: Update) {
        tokio::select! {
            biased;
            _ = next_command(self.commands, self.last_command) => {}
            () = self.job.update_certificates(update, self.resources, self.versions) => {}
        }
    }

    /// Records a change in the task's health, and stops the task if it has become unhealthy.
    async fn handle_health(&mut self, state: HealthState) {
        let reason = if let HealthState::Unhealthy(reason) = state { Some(reason) } else { None };
        self.versions.is_healthy = reason.is_none();
        self.versions.unhealthy = reason;

        // Save the health state first, or the next daemon would misreport why the task exited.
        self.job.save_state(self.versions, self.resources);
        if self.versions.is_healthy {
            self.job.report(self.versions);
        } else if self.last_command == TaskCommand::Run {
            let reason = self.versions.unhealthy.as_deref();
            tracing::info!(task = %self.job.task, reason, "stopping an unhealthy task");
            self.renewals.stop();
            self.stop(self.job.spec.stop.grace_ns).await;
        }
    }

    /// Carries out a command. Every command after `Run` stops the task.
    async fn handle_command(&mut self, command: TaskCommand) {
        self.renewals.stop();
        if command == TaskCommand::Revoke {
            self.revoke_at = Some(Instant::now() + REVOKE_AFTER);
        }

        // Do not signal again, because many programs treat a second signal as a request to abort.
        let was_signaled = self.last_command == TaskCommand::Stop && command == TaskCommand::Revoke;
        self.last_command = command;
        if !was_signaled {
            self.stop(command.grace_ns(self.job.spec.stop)).await;
        }
    }

    /// Sends the stop signal to the task's command.
    async fn stop(&self, grace_ns: u64) {
        let signal = self.job.spec.stop.signal.number().into();
        if let Err(error) = self.stop_handle.stop(signal, Duration::from_nanos(grace_ns)).await {
            tracing::debug!(task = %self.job.task, %error, "task exited before it could be stopped");
        }
    }
}

/// Keeps the supervisor's record of a finished task until a manager has accepted its final report.
async fn forget_once_reported(supervisor: SupervisorClient, reports: Reports, id: TaskId) {
    while !reports.flush().await {}
    handed_over_task::forget(&supervisor, id);
}

/// Returns the latest assignments, unless a change of the node's role has emptied them.
fn latest_work(works: &watch::Receiver<Arc<Work>>, task: TaskId, previous: Arc<Work>) -> Arc<Work> {
    let latest = Arc::clone(&works.borrow());
    if latest.assignments.contains_key(&task) { latest } else { previous }
}

/// Waits for the task's health to change, or for its secrets file system to be aborted. Once the
/// checks have stopped, only the latter can happen.
async fn next_condition(
    health: &mut watch::Receiver<HealthState>,
    files: &DeliveredFiles,
) -> HealthState {
    let changed = async {
        match health.changed().await {
            Ok(()) => health.borrow_and_update().clone(),
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        changed = changed => changed,
        () = files.secrets.wait_for_abort() => {
            HealthState::Unhealthy("task: its secrets file system was aborted on the node".to_owned())
        }
    }
}

/// Waits for an instruction that takes precedence over `last_command`. Returns `TaskCommand::End` if
/// the agent is gone.
async fn next_command(
    commands: &mut watch::Receiver<TaskCommand>,
    last_command: TaskCommand,
) -> TaskCommand {
    match commands.wait_for(|command| *command > last_command).await.map(|command| *command) {
        Ok(command) => command,
        Err(_) if last_command < TaskCommand::End => TaskCommand::End,
        Err(_) => std::future::pending().await,
    }
}

/// Copies a task's output into its ring buffer until both streams are closed.
fn capture_output(
    logs: &Logs,
    id: TaskId,
    running: &mut RunningTask,
) -> impl Future<Output = ()> + use<> {
    let streams = running.take_output().map(|output| {
        let out = tokio::spawn(copy(logs.clone(), id, Stream::Stdout, output.stdout));
        let err = tokio::spawn(copy(logs.clone(), id, Stream::Stderr, output.stderr));
        (out, err)
    });
    async move {
        if let Some((out, err)) = streams {
            // Both copy jobs finish when the task's last process exits. If one panicked, the panic
            // has already been reported.
            out.await.ok();
            err.await.ok();
        }
    }
}

async fn copy(logs: Logs, id: TaskId, stream: Stream, mut source: impl AsyncRead + Unpin) {
    let mut chunk = vec![0; OUTPUT_CHUNK];
    while let Ok(length @ 1..) = source.read(&mut chunk).await {
        logs.push(id, stream, &chunk[..length]);
    }
    logs.finish(id, stream);
}

/// Returns the exit code as a shell would report it, or `None` if it is unknown.
pub(super) fn exit_code(exit: &TaskExit) -> Option<i32> {
    match exit {
        TaskExit::Exited(code) => Some(*code),
        TaskExit::Signalled(signal) => Some(128 + signal),
        // The kernel ends such a task with SIGKILL, which is signal 9.
        TaskExit::OutOfMemory { .. } => Some(128 + 9),
        TaskExit::Lost(_) => None,
    }
}

/// Returns the error message for a task's exit, or `None` if the task succeeded.
pub(super) fn describe_failure(exit: &TaskExit) -> Option<String> {
    Some(match exit {
        TaskExit::Exited(0) => return None,
        TaskExit::Exited(code) => format!("task: non-zero exit ({code})"),
        TaskExit::Signalled(signal) => format!("task: killed by signal {signal}"),
        TaskExit::OutOfMemory { is_at_own_limit: true } => {
            "task: out of memory: it reached its --limit-memory".to_owned()
        }
        TaskExit::OutOfMemory { is_at_own_limit: false } => {
            "task: out of memory: the node's tasks together reached cofferd's --tasks-memory, or the machine ran out of memory".to_owned()
        }
        TaskExit::Lost(reason) => format!("task: lost: {reason}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_shutdown_caps_grace_periods_at_30_seconds() {
        let week = 7 * 86_400;
        for (command, requested, expected) in [
            (TaskCommand::Stop, week, week),
            (TaskCommand::End, week, 30),
            (TaskCommand::End, 10, 10),
        ] {
            let stop = Stop { grace_ns: requested * 1_000_000_000, ..Stop::default() };
            assert_eq!(command.grace_ns(stop), expected * 1_000_000_000, "{command:?} {requested}");
        }
    }
}
