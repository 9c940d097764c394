//! The agent of this node: starts the tasks that were placed here, delivers what they were granted, says
//! how they do, and stops them.

pub(crate) mod assignments;
mod container_settings;
mod containers;
mod delivery;
mod filling;
mod handed_over_task;
mod health;
pub(crate) mod image_credentials;
pub(crate) mod log_broker;
pub(crate) mod log_output;
mod logs;
pub(crate) mod pulse;
mod reports;
mod run;
mod run_error;
pub(crate) mod session;
mod takeover;
mod task_files;
mod task_start;
mod task_versions;
pub mod volumes;
mod work;
pub mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use vault_core::assignment::{Assignment, Facts};
use vault_core::id::TaskId;
use vault_core::service::TaskSpec;
use vault_core::task::TaskState;

use crate::runner::{Confiner, Engine, NetworkPool};
use crate::supervisor::client::SupervisorClient;
use volumes::Volumes;

use containers::Containers;
pub use delivery::{Delivery, DeliveryError, Means};
use filling::Here;
pub use handed_over_task::HandedOverTask;
pub(crate) use logs::{LINE_KIB_MAX, Range, Wanted};
pub use logs::{LogLine, Logs};
use reports::Reports;
pub(crate) use reports::Seat;
use run::{Beginning, Order};
pub(crate) use takeover::{HeldError, Inherited, inherit};
pub(crate) use work::{Value, Values, Work};

/// How this node runs tasks.
pub struct Setup {
    pub delivery: Arc<Delivery>,
    pub logs: Logs,
    /// The daemon is an ordinary user's, root only in a user namespace.
    pub is_rootless: bool,
    /// Directories that tasks must find empty.
    pub hide: Vec<PathBuf>,
    pub confiner: Confiner,
    /// What runs images, if they are run here.
    pub engine: Option<Engine>,
    /// The addresses of its containers' networks.
    pub network_pool: NetworkPool,
    /// The directory of the daemon's socket.
    pub run_dir: PathBuf,
    /// Whom tasks are left with, should this process end.
    pub supervisor: SupervisorClient,
    /// What tasks read, for containers and units of systemd that are none. Not without root.
    pub volumes: Option<Arc<Volumes>>,
}

/// The tasks that this process runs.
struct Agent {
    seat: Seat,
    works: watch::Receiver<Arc<Work>>,
    setup: Arc<Setup>,
    reports: Reports,
    /// What each running task is told to do.
    running: BTreeMap<TaskId, watch::Sender<Order>>,
    /// Every task that this process ever started and the cluster still has: those that it does not run are
    /// not lost, their end is on its way.
    started: BTreeSet<TaskId>,
    users: run::Users,
    /// Tasks of a daemon before this one that were not taken up yet.
    held: BTreeMap<TaskId, (HandedOverTask, run::LentUser)>,
    /// Whether the cluster has said for certain what is to run here.
    is_known: bool,
    here: Here,
    containers: Option<Arc<Containers>>,
}

/// Runs the node's tasks until `stop` says so; then ends them all.
pub(crate) async fn serve(
    seat: Seat,
    setup: Setup,
    held: Vec<HandedOverTask>,
    mut stop: watch::Receiver<bool>,
) {
    let mut works = seat.works();
    let asked = seat.clone();
    let mut known = Box::pin(async move { asked.known().await });
    let here = Here { node_id: seat.node_id().to_string(), hostname: crate::os::hostname() };
    let mut readers = Box::pin(volumes::watch(setup.volumes.clone(), setup.logs.clone()));
    let containers = setup.engine.clone().map(|engine| {
        containers::clear_ways(&setup.run_dir);
        Containers::start(
            engine,
            here.node_id.clone(),
            setup.network_pool,
            held.iter().map(|task| task.id),
        )
    });
    let mut agent = Agent {
        works: works.clone(),
        reports: Reports::start(seat.clone()),
        here,
        containers,
        seat,
        setup: Arc::new(setup),
        running: BTreeMap::new(),
        started: BTreeSet::new(),
        users: run::Users::default(),
        held: BTreeMap::new(),
        is_known: false,
    };
    for task in held {
        // Before anybody new gets one.
        let lent = agent.users.lend_again(task.record.uid);
        agent.held.insert(task.id, (task, lent));
    }
    loop {
        let work = Arc::clone(&works.borrow_and_update());
        agent.follow(&work);
        let volumes_due = agent.keep_volumes(&work);
        drop(work);
        let at = volumes_due.unwrap_or_else(Instant::now);
        tokio::select! {
            () = sleep_until(at), if volumes_due.is_some() => {}
            () = &mut known, if !agent.is_known => agent.is_known = true,
            () = &mut readers => {}
            changed = works.changed() => if changed.is_err() { break },
            _ = stop.wait_for(|stop| *stop) => break,
        }
    }
    agent.end().await;
}

impl Agent {
    /// Does what is said of this node's tasks.
    fn follow(&mut self, work: &Arc<Work>) {
        self.running.retain(|_, order| !order.is_closed());
        let tasks = &work.assignments;
        self.started.retain(|id| tasks.contains_key(id));
        for (id, task) in tasks {
            self.task(work, *id, task);
        }
        if self.is_known {
            // The cluster knows nothing of them any more.
            let gone = self.held.extract_if(.., |id, _| !self.seat.has(*id));
            for (_, held) in gone.collect::<Vec<_>>() {
                self.go_on(held, TaskState::Shutdown);
            }
        }
        for (id, order) in &self.running {
            if !tasks.contains_key(id) {
                order.send_replace(Order::Stop);
            }
        }
        self.setup.logs.keep(|id| tasks.contains_key(&id));
    }

    /// Says when to look again.
    fn keep_volumes(&self, work: &Work) -> Option<Instant> {
        // Until the cluster has said what is to run here, nothing is taken from anybody.
        let volumes = self.setup.volumes.as_ref().filter(|_| self.is_known)?;
        let all = work.assignments.values().filter_map(|task| task.facts.as_ref());
        volumes.assign(all.map(|facts| facts.service_name.clone()).collect());
        let live = work.assignments.values().filter(|task| !task.reached.has_ended());
        let services = live.filter_map(|task| task.facts.as_ref());
        volumes.keep(&services.map(|facts| facts.service_name.as_str()).collect())
    }

    fn task(&mut self, work: &Arc<Work>, id: TaskId, task: &Assignment) {
        if self.started.contains(&id) && !self.running.contains_key(&id) {
            return;
        }
        if let Some(order) = self.running.get(&id) {
            if task.desired != TaskState::Running {
                order.send_replace(Order::Stop);
            }
        } else if let Some(held) = self.held.remove(&id) {
            let desired = if task.reached.has_ended() { TaskState::Shutdown } else { task.desired };
            self.go_on(held, desired);
        } else if let Some((state, error)) = end_of_stranger(task.reached, task.desired) {
            self.reports.ended(id, state, error, None);
        } else if !task.reached.has_ended() {
            self.start(work, id, task);
        }
    }

    fn start(&mut self, work: &Arc<Work>, id: TaskId, task: &Assignment) {
        let Some(spec) = &task.spec else {
            let unknown = "its service was changed, and what it was to run is not known any more";
            return self.reports.ended(id, TaskState::Rejected, unknown, None);
        };
        let job = self.job(id, Arc::clone(spec), task.facts.clone(), self.users.lend());
        self.begin(job, Beginning::New(Arc::clone(work)), Order::Run);
    }

    /// Takes up a task that runs.
    fn go_on(&mut self, (held, lent): (HandedOverTask, run::LentUser), desired: TaskState) {
        let order = if desired == TaskState::Running { Order::Run } else { Order::Stop };
        let (spec, facts) = (Arc::clone(&held.record.spec), held.record.facts.clone());
        // What it was told of its node stays as it was.
        let here = held.record.here.clone();
        let job = run::Job { here, ..self.job(held.id, spec, facts, lent) };
        self.begin(job, Beginning::Held(Box::new(held)), order);
    }

    fn job(
        &self,
        task: TaskId,
        spec: Arc<TaskSpec>,
        facts: Option<Arc<Facts>>,
        lent: run::LentUser,
    ) -> run::Job {
        let (setup, reports) = (Arc::clone(&self.setup), self.reports.clone());
        let containers = self.containers.clone().filter(|_| spec.image.is_some());
        let (here, node_ports) = (self.here.clone(), self.seat.node_ports());
        run::Job { task, spec, facts, setup, reports, lent, here, node_ports, containers }
    }

    fn begin(&mut self, job: run::Job, beginning: Beginning, first: Order) {
        let (order, orders) = watch::channel(first);
        self.running.insert(job.task, order);
        self.started.insert(job.task);
        tokio::spawn(job.run(beginning, self.works.clone(), orders));
    }

    /// Stops all tasks and waits until nothing of them runs, for a bounded time whatever their services say.
    async fn end(mut self) {
        // Whoever was not taken up yet would go on without anybody.
        for (_, held) in std::mem::take(&mut self.held) {
            self.go_on(held, TaskState::Shutdown);
        }
        for order in self.running.values() {
            order.send_replace(Order::End);
        }
        for order in self.running.values() {
            order.closed().await;
        }
        self.reports.flush().await;
    }
}

/// What is to be said of a task that this process never ran, and that is over without a word of it. It did not end
/// by itself: rules for restarts and updates do not count it.
fn end_of_stranger(reached: TaskState, desired: TaskState) -> Option<(TaskState, &'static str)> {
    if reached.has_ended() {
        None
    } else if desired != TaskState::Running {
        Some((TaskState::Shutdown, ""))
    } else if reached > TaskState::Assigned {
        Some((TaskState::Shutdown, "the daemon that ran it ended"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_ended_with_its_daemon_did_not_fail() {
        use TaskState::{Assigned, Complete, Running, Shutdown};
        let lost = "the daemon that ran it ended";
        for (state, desired, expected) in [
            (Assigned, Running, None),
            (Assigned, Shutdown, Some((Shutdown, ""))),
            (Running, Running, Some((Shutdown, lost))),
            (Running, Shutdown, Some((Shutdown, ""))),
            (Complete, Running, None),
        ] {
            assert_eq!(end_of_stranger(state, desired), expected, "{state:?} {desired:?}");
        }
    }
}
