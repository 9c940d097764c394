//! Decides the outcome of canaries. A new version is rolled out to all tasks if the canary tasks
//! stay healthy, and is rolled back if any of them fails.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{NodeId, ObjectId, ServiceId};
use crate::secret::canary::{CanaryResult, Decision, Failure};
use crate::secret::{Class, Secret, Version, VersionLabel, VersionRef};
use crate::service::holder::Cause;
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::volume::HolderKind;
use crate::service::{Follow, RestartCondition, Service, TaskSpec};
use crate::state::{Holder, State};
use crate::time::Timestamp;

/// How long a canary with a shorter monitor period waits for an open to be reported.
const OPEN_TIMEOUT_NS: u64 = 5_000_000_000;

/// The current assessment of a canary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// The canary tasks have the version and have been healthy for long enough.
    Healthy,
    Wait,
    /// A canary task failed.
    Failed(Failure),
}

/// The time at which this manager first saw all canary tasks holding each version.
#[derive(Debug, Default)]
pub struct CanaryTimers {
    healthy_since: BTreeMap<(ObjectId, u32), Timestamp>,
}

/// Verdicts grouped by class and start time.
type RotationGroups = BTreeMap<(Class, Timestamp), Vec<((ObjectId, u32), Verdict)>>;

/// Returns a decision for every canary that has passed or failed by `now`.
pub fn decide(state: &State, now: Timestamp, timers: &mut CanaryTimers) -> Vec<Decision> {
    let mut groups = RotationGroups::new();
    let previous_timers = std::mem::take(&mut timers.healthy_since);
    let subscribers_by_object = subscribers(state);
    let mut canary_targets = CanaryTargets::new();

    let secrets = state.canaries(Class::Secret).map(|object| (Class::Secret, object));
    let configs = state.canaries(Class::Config).map(|object| (Class::Config, object));
    for (class, object) in secrets.chain(configs) {
        let Some(version) = object.pending() else { continue };
        let subscribers = subscribers_by_object.get(&object.id).map_or(&[][..], Vec::as_slice);
        let trial = Trial { state, object, version };

        let mut verdict = trial.verdict(subscribers, &mut canary_targets);
        if let Some(author) = state.revoked_canary_author(class, object, now) {
            let reason = format!(
                "{author} started the canary but is no longer allowed to change this {class}"
            );
            verdict = Verdict::Failed(Failure { service: String::new(), reason });
        }

        // Only a healthy canary keeps its timer. For any other, the monitor period starts again.
        let key = (object.id, version.number);
        let since = previous_timers.get(&key).copied().unwrap_or(now);
        if verdict == Verdict::Healthy {
            timers.healthy_since.insert(key, since);
            if trial.must_wait(subscribers, since, now) {
                verdict = Verdict::Wait;
            }
        }

        // Objects whose canaries started at the same time were rotated together.
        let started_at = object.canary_started_at(version);
        groups.entry((class, started_at)).or_default().push((key, verdict));
    }

    decide_groups(state, groups)
}

/// Combines the verdicts of objects that were rotated together, since they pass or fail together.
fn decide_groups(state: &State, groups: RotationGroups) -> Vec<Decision> {
    let outcomes = state.canary_outcomes().map(|(_, outcome)| outcome);
    let aborted = outcomes.filter(|outcome| outcome.result == CanaryResult::Aborted);
    let aborted: BTreeSet<_> = aborted.map(|outcome| outcome.started_at).collect();

    let mut decisions = Vec::new();
    for ((class, started_at), objects) in groups {
        let (targets, mut verdicts): (Vec<_>, Vec<_>) = objects.into_iter().unzip();
        if aborted.contains(&started_at) {
            verdicts.push(aborted_sibling());
        }

        let failure = match verdicts.into_iter().max() {
            Some(Verdict::Wait) | None => continue,
            Some(Verdict::Healthy) => None,
            Some(Verdict::Failed(failure)) => Some(failure),
        };
        decisions.push(Decision { class, targets, failure });
    }
    decisions
}

/// Returns the verdict for a rotation of several objects after an operator has rolled one of them
/// back.
fn aborted_sibling() -> Verdict {
    let reason = "another object in the same rotation was rolled back".to_owned();
    Verdict::Failed(Failure { service: String::new(), reason })
}

/// Returns the secrets and configs whose new versions are delivered to running tasks with this
/// spec.
fn followed_objects(task: &TaskSpec) -> impl Iterator<Item = ObjectId> {
    let current = VersionRef::Label(VersionLabel::current());
    let grants = task.grants.iter().filter(|_| matches!(task.follow, Follow::Live(_)));
    grants
        .filter(move |grant| grant.is_file() && grant.version == current)
        .map(|grant| grant.object)
}

/// Returns whether any service would take part in a canary of this object.
pub(crate) fn has_canary_services(state: &State, object: ObjectId) -> bool {
    let services = state.readers_of(object).filter(|service| !service.spec.is_job());
    services.flat_map(|service| followed_objects(&service.spec.task)).any(|id| id == object)
}

/// Returns the services that take part in each object's canary. Each service comes with the indexes
/// of its specs that receive live updates of the object. This makes one pass over the services,
/// regardless of the number of canaries.
fn subscribers(state: &State) -> BTreeMap<ObjectId, Vec<Subscriber<'_>>> {
    let mut by_object = BTreeMap::<_, Vec<_>>::new();
    for service in state.services().iter().filter(|service| !service.spec.is_job()) {
        let mut specs_by_object = BTreeMap::<_, BTreeSet<u64>>::new();
        for (index, task) in
            service.earlier_specs.iter().chain([(&service.spec_index, &service.spec.task)])
        {
            let canaries = followed_objects(task)
                .filter(|id| state.any_value(*id).is_some_and(|object| object.canary > 0));
            for id in canaries {
                specs_by_object.entry(id).or_default().insert(*index);
            }
        }
        for (id, specs) in specs_by_object {
            by_object.entry(id).or_default().push(Subscriber { service, specs });
        }
    }
    by_object
}

struct Subscriber<'a> {
    service: &'a Service,
    specs: BTreeSet<u64>,
}

/// The nodes and slots that receive a canary version, keyed by service and number of canary tasks.
type CanaryTargets = BTreeMap<(ServiceId, u8), Targets>;

struct Targets {
    nodes: BTreeSet<NodeId>,
    slots: BTreeSet<u64>,
}

/// A version that is being tried by canary tasks.
struct Trial<'a> {
    state: &'a State,
    object: &'a Secret,
    version: &'a Version,
}

impl Trial<'_> {
    /// Returns the worst verdict among the services and the holders of volumes.
    fn verdict(&self, subscribers: &[Subscriber<'_>], targets: &mut CanaryTargets) -> Verdict {
        let has_volumes = subscribers.iter().any(|subscriber| subscriber.service.spec.is_volume());
        let holders = if has_volumes { self.judge_holders() } else { Verdict::Healthy };
        let services = subscribers.iter().map(|subscriber| self.judge_service(subscriber, targets));
        services.fold(holders, Verdict::max)
    }

    /// Returns whether a canary that has been healthy `since` then is still being monitored, or is
    /// still waiting for a program to open its version.
    fn must_wait(&self, subscribers: &[Subscriber<'_>], since: Timestamp, now: Timestamp) -> bool {
        let periods =
            subscribers.iter().map(|subscriber| subscriber.service.spec.update.monitor_ns);
        let is_monitored = now < since.plus(periods.max().unwrap_or(0));
        let expects_open = !subscribers.is_empty() && now < since.plus(OPEN_TIMEOUT_NS);
        is_monitored || (expects_open && !self.state.is_opened(self.object, self.version.number))
    }

    /// Returns the worst verdict among a service's canary tasks.
    fn judge_service(
        &self,
        subscriber: &Subscriber<'_>,
        canary_targets: &mut CanaryTargets,
    ) -> Verdict {
        let Subscriber { service, specs } = subscriber;
        let count = self.object.canary;
        let entry = canary_targets.entry((service.id, count));
        let Targets { nodes, slots } = entry.or_insert_with(|| Targets {
            nodes: self.state.first_canary_nodes(service.id, count),
            slots: self.state.first_canary_slots(service.id, count),
        });

        let tasks = self.state.tasks().of_service(service.id).filter(|task| {
            // A global service's tasks have no slot number.
            let is_canary =
                if task.slot > 0 { slots.contains(&task.slot) } else { nodes.contains(&task.node) };
            // Skip a task that is shutting down, because its replacement will be judged instead.
            let is_leaving = task.desired > TaskState::Running && !task.status.state.has_ended();
            is_canary && !is_leaving && specs.contains(&task.spec_index)
        });

        let mut worst = Verdict::Healthy;
        let mut healthy = BTreeSet::new();
        for task in tasks {
            let Some(verdict) = self.judge_task(service, task) else { continue };
            if verdict == Verdict::Healthy {
                healthy.insert((task.slot, task.node));
            }
            worst = worst.max(verdict);
        }

        // Wait for the canary tasks that have yet to start. They will use the current spec, so
        // they matter only if that spec follows the object.
        let spec = &service.spec;
        let desired_slots = slots.iter().filter(|slot| **slot <= spec.replicas);
        let expected = if spec.is_global() { nodes.len() } else { desired_slots.count() };
        let lacks_tasks = specs.contains(&service.spec_index) && healthy.len() < expected;
        if lacks_tasks { worst.max(Verdict::Wait) } else { worst }
    }

    /// Judges one task. Returns `None` if the task gives no evidence about the version.
    fn judge_task(&self, service: &Service, task: &Task) -> Option<Verdict> {
        let state = task.status.state;
        let is_long_running = service.spec.restart.condition == RestartCondition::Always;
        let has_failed = [TaskState::Failed, TaskState::Rejected].contains(&state)
            || (state == TaskState::Complete && is_long_running);

        let canary_version = HeldVersion::new(self.object.id, self.version.number);
        if has_failed {
            let error = if task.status.error.is_empty() { "it exited" } else { &task.status.error };
            // A failure from before the canary says nothing about the new version.
            let is_recent = task.status.at >= self.object.canary_started_at(self.version);
            is_recent.then(|| self.task_failed(service, task, error))
        } else if state.has_ended() {
            (state == TaskState::Complete).then_some(Verdict::Healthy)
        } else if state < TaskState::Running {
            Some(Verdict::Wait)
        } else if task.held.binary_search(&canary_version).is_ok() {
            Some(Verdict::Healthy)
        } else if task.seen >= self.object.meta.version_index {
            // The task has seen the change, but does not hold the version.
            Some(self.task_failed(service, task, "it could not load the new version"))
        } else {
            Some(Verdict::Wait)
        }
    }

    /// Judges the volumes, containers and units that take part in the canary.
    fn judge_holders(&self) -> Verdict {
        let judge = |volume: &str, holder: &Holder| match &holder.cause {
            _ if !holder.is_canary || holder.kind == HolderKind::Task => Verdict::Healthy,
            Some(Cause::Failed(reason)) => {
                let node = self.state.node_name(holder.node);
                let reason =
                    format!("{} {} on {node} is failing: {reason}", holder.kind, holder.name);
                Verdict::Failed(Failure { service: volume.to_owned(), reason })
            }
            _ if holder.is_pending() => Verdict::Wait,
            _ => Verdict::Healthy,
        };
        let groups = self.state.holders(self.object);
        let verdicts = groups
            .iter()
            .flat_map(|(volume, group)| group.holders.iter().map(|holder| judge(volume, holder)));
        verdicts.max().unwrap_or(Verdict::Healthy)
    }

    fn task_failed(&self, service: &Service, task: &Task, error: &str) -> Verdict {
        let service = service.spec.name.to_string();
        let node = self.state.node_name(task.node);

        // Like Docker's, a task's errors begin with "task: ", which would read badly here.
        let error = error.strip_prefix("task: ").unwrap_or(error);
        let reason = format!("task {} on {node} failed: {error}", task.name(&service));
        Verdict::Failed(Failure { service, reason })
    }
}
