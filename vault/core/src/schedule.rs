//! The scheduler, which decides from the state which tasks should run where. Its changes are
//! proposed as one command.
//!
//! Each slot of a service is evaluated separately, based on its tasks, their nodes and their specs.

mod drain;
mod history;
mod job;
mod placement;
mod problems;
mod rejected;
mod resources;
mod restart;
mod rollout;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::{NodeId, TaskId};
use crate::limits::TASK_CHANGES_MAX;
use crate::node::{Availability, Node, NodeStatus};
use crate::service::task::{Task, TaskState};
use crate::service::{Follow, Order, Service, ServiceSpec};
use crate::state::State;
use crate::state::command::{NewTask, TaskChange};
use crate::time::Timestamp;
pub use drain::DrainTimers;
pub use job::JobProgress;
use placement::{Load, NodeEligibility, eligibility, grace_deadline};
pub use placement::{desired_tasks, runs_tasks};
pub use problems::{ServiceProblems, service_problems};
use rejected::{RejectingNodes, RejectionStreak};
use resources::Reservations;
use rollout::{ReplacementReasons, Rollout};

/// The number of every slot of a global service. Replicas are numbered from 1.
const GLOBAL_SLOT: u64 = 0;

/// The task changes to make now, and when to run the scheduler again if nothing else triggers it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub changes: Vec<TaskChange>,
    pub wake_at: Option<Timestamp>,
}

/// Computes the next plan. `new_id` generates an ID for each new task.
pub fn plan(state: &State, now: Timestamp, new_id: &mut dyn FnMut() -> TaskId) -> Plan {
    // A volume's copy is stored as a task, but puts no load on its node.
    let tasks = state.tasks().iter();
    let live =
        tasks.filter(|task| !task.status.state.has_ended() && state.volume_of(task).is_none());
    let available = state.nodes().filter(|node| {
        node.status == NodeStatus::Ready
            && node.availability == Availability::Active
            && runs_tasks(node)
    });

    let mut planner = Planner {
        state,
        now,
        new_id,
        nodes: available.collect(),
        load: Load::of(live.map(|task| task.node)),
        reservations: Reservations::of(state),
        rejecting: RejectingNodes::of(state, now),
        plan: Plan::default(),
    };

    // Nothing in the state changes when a grace period ends, so that needs a timer.
    let deadlines = state.nodes().filter_map(|node| grace_deadline(node));
    for deadline in deadlines.filter(|deadline| now < *deadline) {
        planner.schedule_wakeup(deadline);
    }

    // The tasks of removed services take their turn in the rotation too, as the `None` entry.
    let mut services: Vec<_> = state.services().iter().map(Some).chain([None]).collect();
    let first = pick_first_service(state, services.len());
    services.rotate_left(first);
    for service in services {
        match service {
            Some(volume) if volume.spec.is_volume() => planner.plan_volume(volume),
            Some(service) => planner.plan_service(service),
            None => planner.discard_orphans(),
        }
    }

    planner.plan
}

/// Picks the service to plan first. The choice varies, because a plan has a size limit and a
/// service whose tasks keep failing could otherwise starve the others.
fn pick_first_service(state: &State, count: usize) -> usize {
    if state.tasks().len() < TASK_CHANGES_MAX / 2 {
        return 0;
    }
    let scattered = state.index().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    usize::try_from(scattered).unwrap_or(0).checked_rem(count).unwrap_or(0)
}

/// Returns whether a new secret or config version could require replacing tasks, rather than just
/// updating their files.
pub fn depends_on_values(state: &State) -> bool {
    let has_engines = state.nodes().any(|node| node.engine.is_some());
    state.services().iter().any(|service| match service.spec.task.follow {
        Follow::Restart => true,
        Follow::Live(_) => has_engines && service.spec.task.image.is_some(),
        Follow::Pinned => false,
    })
}

/// Returns why no node can accept another task of a service, or `None` if one can or no more tasks
/// are needed.
pub fn placement_blocker(state: &State, service: &Service) -> Option<String> {
    if !service.spec.is_job() {
        return placement::describe_blockers(state, service, desired_tasks(state, service));
    }
    let progress = JobProgress::of(state, service);
    let remaining = progress.desired_running(&service.spec);
    let is_finished = progress.desired > 0 && remaining == 0;
    placement::describe_blockers(state, service, remaining).filter(|_| !is_finished)
}

/// A slot, which runs one of a service's tasks at a time. It is identified by a number or, for a
/// global service, by a node.
struct Slot<'a> {
    number: u64,
    node: Option<NodeId>,
    /// The slot's tasks, from oldest to newest.
    tasks: Vec<&'a Arc<Task>>,
}

impl<'a> Slot<'a> {
    /// Returns the live tasks that should keep running.
    fn retained_tasks(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.live().filter(|task| task.desired <= TaskState::Running)
    }

    /// Returns the tasks that are not known to have exited.
    fn live(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks.iter().copied().filter(|task| !task.status.state.has_ended())
    }
}

/// The live tasks of a slot, apart from those on nodes that are lost.
#[derive(Default)]
struct LiveTasks<'a> {
    /// The tasks that should keep running, from oldest to newest.
    staying: Vec<&'a Arc<Task>>,
    /// Whether any other task has yet to stop.
    has_stopping: bool,
}

struct Planner<'a> {
    state: &'a State,
    now: Timestamp,
    new_id: &'a mut dyn FnMut() -> TaskId,
    /// The nodes that accept new tasks.
    nodes: Vec<&'a Arc<Node>>,
    load: Load,
    reservations: Reservations,
    rejecting: RejectingNodes,
    plan: Plan,
}

impl<'a> Planner<'a> {
    /// Plans the tasks of a service or a job, and the next step of its rolling update.
    fn plan_service(&mut self, service: &'a Arc<Service>) {
        let slots = self.slots(service);
        let live = slots.iter().flat_map(Slot::live);
        // A surplus task that still serves requests holds its node's port.
        let surplus = self.catalog_tasks(service).filter(|task| task.slot > service.spec.replicas);
        let mut service_load = Load::of(live.chain(surplus).map(|task| task.node));

        if service.spec.is_job() {
            self.plan_job(service, &slots, &mut service_load);
            return;
        }

        let reasons = self.replacement_reasons(service, &slots);
        let mut rollout = Rollout::of(service, reasons, &slots, self.now);
        if let Some(transition) = rollout.transition {
            // Identify the update by the log index at which it began, or by 0 if there is none.
            let since = service.update.as_ref().map_or(0, |update| update.since);
            self.push(TaskChange::UpdateTransition(service.id, since, transition));
        }
        if let Some(time) = rollout.wake_at {
            self.schedule_wakeup(time);
        }

        for slot in &slots {
            self.plan_slot(service, slot, &mut rollout, &mut service_load);
        }
    }

    /// Finds the reasons to replace a service's tasks even if its spec has not changed.
    fn replacement_reasons(&self, service: &Service, slots: &[Slot<'_>]) -> ReplacementReasons {
        let state = self.state;
        let spec = &service.spec;
        let tasks = slots.iter().flat_map(|slot| &slot.tasks);
        let mut reasons = ReplacementReasons::default();

        // Nodes that run `cofferd` update a task's values in place, but a task on a stock engine
        // must be replaced.
        let replaces_for_values = match spec.task.follow {
            Follow::Restart => true,
            Follow::Live(_) => tasks.clone().any(|task| state.is_on_engine(task)),
            Follow::Pinned => false,
        };
        if replaces_for_values && !state.is_frozen(service.id) {
            let versions = state.initial_versions(service);
            reasons.held = Some((versions, state.values_changed_at(&spec.task)));
            if matches!(spec.task.follow, Follow::Live(_)) {
                let updated_in_place = tasks.clone().filter(|task| !state.is_on_engine(task));
                reasons.live = updated_in_place.map(|task| task.id).collect();
            }
        }

        // A node may have stopped meeting the placement rules since it got its task.
        if !spec.placement.constraints.is_empty() || !spec.placement.platforms.is_empty() {
            let misfits = tasks.filter(|task| {
                self.eligibility_for(service, task.node) == NodeEligibility::Unsuitable
            });
            reasons.misfits = misfits.map(|task| task.id).collect();
        }
        reasons
    }

    /// Returns the slots that should have a task, and discards the tasks in all other slots.
    fn slots(&mut self, service: &Service) -> Vec<Slot<'a>> {
        let spec = &service.spec;

        // The key is a slot's number and, for a global service, its node.
        let mut by_slot: BTreeMap<(u64, Option<NodeId>), Vec<&'a Arc<Task>>> = BTreeMap::new();
        if spec.is_global() {
            let suitable = self.nodes.iter().filter(|node| spec.admits(node));
            by_slot.extend(suitable.map(|node| ((GLOBAL_SLOT, Some(node.id)), Vec::new())));
        } else {
            by_slot.extend((1..=spec.replicas).map(|slot| ((slot, None), Vec::new())));
        }

        let spare = self.surplus_task_to_keep(service);
        for task in self.state.tasks().of_service(service.id) {
            let node = spec.is_global().then_some(task.node);
            let is_global_task = spec.is_global() && task.slot == GLOBAL_SLOT;
            if let Some(tasks) = by_slot.get_mut(&(task.slot, node)) {
                tasks.push(task);
            } else if is_global_task && self.keeps_slot(service, task.node) {
                by_slot.insert((GLOBAL_SLOT, node), vec![task]);
            } else if spare != Some(task.id) {
                self.discard(task);
            }
        }

        let slots = by_slot.into_iter().map(|((number, node), mut tasks)| {
            tasks.sort_by_key(|task| (task.created_index, task.id));
            Slot { number, node, tasks }
        });
        slots.collect()
    }

    /// Returns whether a global service keeps its slot on a node that accepts no new tasks.
    fn keeps_slot(&self, service: &Service, node: NodeId) -> bool {
        // A job keeps its tasks on an unavailable node, or it would run again when that returns.
        let is_job_record = service.spec.is_job() && self.state.node(node).is_some();
        is_job_record || self.eligibility_for(service, node) == NodeEligibility::Keeps
    }

    /// Returns the tasks to which clients of the catalog may be sending requests.
    fn catalog_tasks(&self, service: &Service) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let state = self.state;
        state.tasks().of_service(service.id).filter(move |task| {
            !task.status.state.has_ended() && state.must_drain(task, TaskState::Remove)
        })
    }

    /// Returns a surplus task to keep for now. Scaling down keeps the first slots, which would
    /// cause an outage while all of their tasks are being replaced.
    fn surplus_task_to_keep(&mut self, service: &Service) -> Option<TaskId> {
        const KEEP_NS: u64 = 30_000_000_000;
        let until = service.meta.updated_at.plus(KEEP_NS);
        if service.spec.replicas == 0 || self.now >= until {
            return None;
        }
        let first = self
            .catalog_tasks(service)
            .filter(|task| !task.is_draining)
            .min_by_key(|task| task.slot);
        let spare = first.filter(|task| task.slot > service.spec.replicas)?;
        self.schedule_wakeup(until);
        Some(spare.id)
    }

    fn eligibility_for(&self, service: &Service, node: NodeId) -> NodeEligibility {
        let node = self.state.node(node).map(Arc::as_ref);
        eligibility(node, Some(&service.spec), self.now)
    }

    /// Fills a slot if it is empty, and starts to update it if it is outdated and it is its turn.
    fn plan_slot(
        &mut self,
        service: &Service,
        slot: &Slot<'a>,
        rollout: &mut Rollout<'_>,
        service_load: &mut Load,
    ) {
        self.trim_history(service, &slot.tasks);

        let live = self.evict_tasks(service, slot);
        let Some((newest, older)) = live.staying.split_last() else {
            // Start the next task only after the previous ones have stopped.
            if !live.has_stopping {
                self.fill_slot(service, slot, service_load);
            }
            return;
        };

        // A start-first update keeps the older tasks until the newest one runs.
        let is_running = newest.status.state == TaskState::Running;
        if is_running {
            for task in older {
                self.set_desired_state(task, TaskState::Shutdown);
            }
        }

        if !rollout.is_old(newest) || rollout.capacity == 0 {
            return;
        }

        // A start-first update adds the replacement beside the outdated task. But if that task has
        // yet to start and an older one is still there, stop it instead of adding a third.
        let is_alone = is_running || older.is_empty();
        let has_begun = match rollout.rules.order {
            Order::StartFirst if is_alone => self.fill_slot(service, slot, service_load),
            Order::StartFirst | Order::StopFirst => {
                self.set_desired_state(newest, TaskState::Shutdown);
                true
            }
        };

        // If no node has room for a second task, let another slot be updated instead.
        if has_begun {
            rollout.capacity = rollout.capacity.saturating_sub(1);
        }
    }

    /// Stops or orphans the tasks whose nodes can no longer run them. Returns the tasks that stay,
    /// and whether the slot must wait for another one to stop.
    fn evict_tasks(&mut self, service: &Service, slot: &Slot<'a>) -> LiveTasks<'a> {
        let mut live = LiveTasks::default();
        for task in slot.live() {
            match self.eligibility_for(service, task.node) {
                NodeEligibility::Gone if !self.state.is_awaited_by_rotation(task) => {
                    self.push(TaskChange::Orphan(task.id));
                }
                // Mark the task for shutdown, so that the node stops it if it comes back. The slot
                // does not wait for that.
                NodeEligibility::Gone | NodeEligibility::Lost => {
                    self.set_desired_state(task, TaskState::Shutdown);
                }
                NodeEligibility::Draining => {
                    self.set_desired_state(task, TaskState::Shutdown);
                    live.has_stopping = true;
                }
                _ if task.desired > TaskState::Running => live.has_stopping = true,
                NodeEligibility::Accepts | NodeEligibility::Keeps | NodeEligibility::Unsuitable => {
                    live.staying.push(task);
                }
            }
        }
        live
    }

    /// Removes finished tasks beyond the history limit.
    fn trim_history(&mut self, service: &Service, tasks: &[&Arc<Task>]) {
        let (limit, shrinks_at) = history::retention_limit(self.state, service, tasks, self.now);
        if let Some(time) = shrinks_at {
            self.schedule_wakeup(time);
        }
        let older = tasks.split_last().map_or(&[][..], |(_, older)| older);
        let ended: Vec<_> = older.iter().filter(|task| task.status.state.has_ended()).collect();
        let surplus = ended.len().saturating_sub(limit.saturating_sub(1));
        for task in
            ended.into_iter().take(surplus).filter(|task| !job::is_completion_record(service, task))
        {
            self.push(TaskChange::Forget(task.id));
        }
    }

    /// Creates a slot's next task if the restart policy allows it now. Returns whether it did.
    fn fill_slot(&mut self, service: &Service, slot: &Slot<'_>, service_load: &mut Load) -> bool {
        let last = slot.tasks.last().filter(|task| task.status.state.has_ended());
        let streak = RejectionStreak::of(&slot.tasks);
        let attempt = last.map_or(Some(0), |last| self.attempt_after(service, last, &streak));
        attempt.is_some_and(|attempt| self.create(service, slot, attempt, &streak, service_load))
    }

    /// Returns the next restart attempt number, or `None` if the task should not be restarted yet
    /// or at all.
    fn attempt_after(
        &mut self,
        service: &Service,
        last: &Task,
        streak: &RejectionStreak,
    ) -> Option<u32> {
        self.set_desired_state(last, TaskState::Shutdown);
        // The spec has changed, so the restart policy for the old task does not apply.
        if last.spec_index != service.spec_index {
            return Some(0);
        }
        let next = restart::next_attempt(last, &service.spec.restart_rules(), streak.length())?;
        if next.due > self.now {
            self.schedule_wakeup(next.due);
            return None;
        }
        Some(next.attempt)
    }

    /// Creates a task on a suitable node. Returns false if there is none, or if the plan is full.
    fn create(
        &mut self,
        service: &Service,
        slot: &Slot<'_>,
        attempt: u32,
        streak: &RejectionStreak,
        service_load: &mut Load,
    ) -> bool {
        if self.is_full() {
            return false;
        }

        let spec = &service.spec;
        let node = match slot.node {
            // A global service's slot is tied to its node.
            Some(id) => {
                self.nodes.iter().any(|node| node.id == id && self.fits(node, spec)).then_some(id)
            }
            None => self.choose_node(spec, service_load, streak),
        };
        let Some(node) = node else { return false };

        // Count the task now, so that the rest of this plan takes it into account.
        self.load.add(node);
        self.reservations.add(node, &spec.task);
        service_load.add(node);

        let id = (self.new_id)();
        let beside = slot.live().map(|task| task.id).collect();
        let new = NewTask { id, service: service.id, slot: slot.number, node, attempt, beside };
        self.push(TaskChange::Create(new));
        true
    }

    /// Returns whether a node meets a service's requirements, and has room for another of its
    /// tasks.
    fn fits(&self, node: &Node, spec: &ServiceSpec) -> bool {
        spec.admits(node) && self.reservations.shortage(node, &spec.task).is_none()
    }

    /// Discards the tasks of removed services.
    fn discard_orphans(&mut self) {
        let state = self.state;
        for task in state.tasks().iter() {
            if state.services().get(task.service.object()).is_none() {
                self.discard(task);
            }
        }
    }

    /// Stops a task, and deletes it once it is no longer running.
    fn discard(&mut self, task: &Task) {
        let node = self.state.node(task.node).map(Arc::as_ref);
        let is_gone = || eligibility(node, None, self.now) == NodeEligibility::Gone;
        if task.status.state.has_ended() {
            self.push(TaskChange::Forget(task.id));
        } else if is_gone() && !self.state.is_awaited_by_rotation(task) {
            self.push(TaskChange::Orphan(task.id));
        } else {
            self.set_desired_state(task, TaskState::Remove);
        }
    }

    fn set_desired_state(&mut self, task: &Task, desired: TaskState) {
        if task.desired < desired {
            self.push(TaskChange::Desire(task.id, desired));
        }
    }

    fn schedule_wakeup(&mut self, time: Timestamp) {
        self.plan.wake_at = Some(self.plan.wake_at.map_or(time, |before| before.min(time)));
    }

    fn is_full(&self) -> bool {
        self.plan.changes.len() >= TASK_CHANGES_MAX
    }

    /// Adds a change unless the plan is full. Applying the plan triggers the scheduler again, so
    /// skipped changes are only deferred.
    fn push(&mut self, change: TaskChange) {
        if !self.is_full() {
            self.plan.changes.push(change);
        }
    }
}

#[cfg(test)]
mod tests;
