//! Tracks which secret and config versions each task holds, so that holders can be listed and
//! versions in use are not destroyed.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::access::Names;
use crate::id::{NodeId, ObjectId, ServiceId};
use crate::labels::Labels;
use crate::limits::HOLDERS_NAMED_MAX;
use crate::number::saturate;
use crate::secret::{Class, Move, Secret, VersionLabel, VersionLimit, VersionRef};
use crate::service::assignment::{Assignment, Assignments, TaskMetadata};
use crate::service::task::{ContainerStatus, HeldVersion, Task, TaskState, TaskStatus};
use crate::service::volume::OnRotation;
use crate::service::{Grant, Service, TaskSpec};
use crate::state::command::{HolderName, Refusal, TaskReport};
use crate::state::{State, version_needed};
use crate::time::Timestamp;
use crate::words::quoted;

/// The number of tasks in one service that hold a particular version of a secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldCount {
    pub version: u32,
    pub service: ServiceId,
    pub tasks: u64,
}

/// A cache of the order in which each service's tasks are chosen for a canary. It is valid for only
/// one `State`. Computing an order iterates over all of the service's tasks, so it must not be
/// repeated for each task.
#[derive(Default)]
pub struct CanaryOrders {
    slots: BTreeMap<ServiceId, BTreeMap<u64, u8>>,
    nodes: BTreeMap<ServiceId, BTreeMap<NodeId, u8>>,
}

impl Grant {
    pub(super) fn follows_current(&self) -> bool {
        self.version == VersionRef::Label(VersionLabel::current())
    }
}

impl State {
    /// Returns how many tasks of each service hold each version of an object, ordered by version
    /// and then by service.
    pub fn held_counts(&self, object: ObjectId) -> impl Iterator<Item = HeldCount> {
        self.tasks.held_counts(object)
    }

    /// Returns a service's name, or its ID if it has been removed and only its tasks remain.
    pub fn holder_name(&self, service: ServiceId) -> String {
        let existing = self.services.get(service.object());
        existing.map_or_else(|| service.to_string(), |service| service.spec.name.to_string())
    }

    /// Returns the versions that a new task is currently expected to receive.
    pub(crate) fn initial_versions(&self, service: &Service) -> Vec<HeldVersion> {
        let files = service.spec.task.grants.iter().filter(|grant| grant.is_file());
        let held =
            files.filter_map(|grant| Some(grant.held(self.granted_version(service.id, grant)?)));
        sort_and_dedup(held)
    }

    /// Returns the time of the latest change to any secret or config that the spec refers to by
    /// version label.
    pub(crate) fn values_changed_at(&self, spec: &TaskSpec) -> Timestamp {
        let follows_label =
            |grant: &&Grant| grant.is_file() && matches!(grant.version, VersionRef::Label(_));
        let objects = spec.grants.iter().filter(follows_label);
        let objects = objects.filter_map(|grant| self.of_class(grant.class).get(grant.object));
        objects.map(|object| object.meta.updated_at).max().unwrap_or_default()
    }

    /// Returns the version that a grant currently resolves to.
    pub fn version_of(&self, grant: &Grant) -> Option<u32> {
        let object = self.of_class(grant.class).get(grant.object)?;
        object.resolve(&grant.version).map(|version| version.number)
    }

    /// Returns a node's current assignments. A removed node has none.
    pub fn assignments(&self, node: NodeId) -> Assignments {
        self.assignments_with(node, &mut CanaryOrders::default())
    }

    /// Like `assignments`, but shares the `orders` cache across several nodes.
    pub fn assignments_with(&self, node: NodeId, orders: &mut CanaryOrders) -> Assignments {
        if !self.nodes.contains(&node) {
            return Assignments::new();
        }
        self.tasks.on_node(node).map(|task| (task.id, self.assignment(task, orders))).collect()
    }

    /// Returns what a task's node must know to run it, or to stop it.
    fn assignment(&self, task: &Task, orders: &mut CanaryOrders) -> Assignment {
        let spec = self.spec_to_send(task);
        let grants = spec.map_or(&[][..], |spec| &spec.grants);
        // A volume's copy gets nothing new once the volume's placement excludes its node.
        let versions: Vec<_> = if self.is_displaced(task) {
            vec![None; grants.len()]
        } else {
            grants.iter().map(|grant| self.version_for(task, grant, orders)).collect()
        };

        let (seen, changed_at) = self.last_change(task.service, grants);
        let certificates_revision = match spec {
            Some(spec) if !spec.certificates.is_empty() => self.workload.revision_of(task.service),
            Some(_) | None => 0,
        };
        Assignment {
            facts: Some(Arc::new(self.task_metadata(task))),
            desired: self.state_to_send(task),
            volume: self.volume_assignment(task, &versions),
            reached: task.status.state,
            versions,
            seen,
            changed_at,
            certificates_revision,
            spec: spec.cloned(),
        }
    }

    /// Returns the state that a task's node should bring it to.
    fn state_to_send(&self, task: &Task) -> TaskState {
        let has_ended = task.status.state.has_ended();
        if self.services.get(task.service.object()).is_none() {
            // Do not wait for the scheduler. The node could report a volume's copy as ended first,
            // and would then never be told to remove its files.
            task.desired.max(TaskState::Remove)
        } else if task.is_draining && self.spec_to_send(task).is_some() && !has_ended {
            // It keeps running until the catalog's clients have stopped sending it requests.
            TaskState::Running
        } else if self.is_displaced(task) {
            task.desired.max(TaskState::Shutdown)
        } else {
            task.desired
        }
    }

    /// Returns a task's spec, unless its node no longer needs it or must not keep its files.
    fn spec_to_send(&self, task: &Task) -> Option<&Arc<TaskSpec>> {
        let spec = self.task_spec(task)?;
        // A Docker Engine keeps a task's output only as long as the task is assigned to it, so it
        // gets the spec even after the task has exited.
        if self.is_on_engine(task) {
            return Some(spec);
        }
        if task.status.state.has_ended() {
            return None;
        }

        // Omit the spec of a stopping task if one of its secrets or configs was removed. This makes
        // the node delete the task's files.
        let exists = |grant: &Grant| self.of_class(grant.class).get(grant.object).is_some();
        (task.desired == TaskState::Running || spec.grants.iter().all(exists)).then_some(spec)
    }

    fn task_metadata(&self, task: &Task) -> TaskMetadata {
        let service = self.services.get(task.service.object());
        let team = service.and_then(|service| service.team.as_ref());
        TaskMetadata {
            service: task.service,
            service_name: self.holder_name(task.service),
            labels: service.map_or_else(Labels::default, |service| service.spec.labels.clone()),
            slot: task.slot,
            team: team.map_or("", Names::prefix).to_owned(),
        }
    }

    /// Returns the log index and the time of the latest change to any granted object or, for a
    /// volume, to anything else that determines its files.
    pub(in crate::state) fn last_change(
        &self,
        id: ServiceId,
        grants: &[Grant],
    ) -> (u64, Timestamp) {
        let objects =
            grants.iter().filter_map(|grant| self.of_class(grant.class).get(grant.object));
        let changes = objects.map(|object| (object.meta.version_index, object.meta.updated_at));
        let volume = self.services.get(id.object()).filter(|service| service.spec.is_volume());
        let own_change = volume.map(|volume| (volume.meta.version_index, volume.meta.updated_at));
        let (index, time) = changes.chain(own_change).max().unwrap_or_default();
        let has_roots = volume.is_some_and(|volume| volume.spec.task.has_roots);
        (if has_roots { index.max(self.workload.revision) } else { index }, time)
    }

    /// Returns the version of a granted object to send to a task. Nothing new is sent if the grant
    /// was removed or the task is stopping. `None` means that a running task keeps the version that
    /// it has.
    fn version_for(&self, task: &Task, grant: &Grant, orders: &mut CanaryOrders) -> Option<u32> {
        if !grant.is_file() {
            // Registry credentials are no longer needed once the image has been pulled.
            let is_pulled = task.status.state >= TaskState::Running;
            return if is_pulled { None } else { self.granted_version(task.service, grant) };
        }
        if self.is_on_engine(task) {
            return self.version_on_engine(task, grant);
        }

        if task.desired != TaskState::Running {
            return None;
        }

        // A task follows its grant until it starts or, with live updates, for as long as it runs.
        let is_new = task.status.state <= TaskState::Assigned;
        let is_live = self.gets_live_updates(task);
        if (is_new || is_live) && self.granted.contains(&(grant.object, task.service)) {
            if is_live && let Some(version) = self.canary_version_for(task, grant, orders) {
                return Some(version);
            }
            return self.granted_version(task.service, grant);
        }

        // A task that has not started yet receives the versions that it was created with.
        let initial = task.held.iter().find(|held| grant.delivers(held))?;
        is_new.then_some(initial.version)
    }

    /// Returns whether a task runs on a stock Docker Engine. Engines treat secrets and configs as
    /// immutable, so their tasks keep their initial versions and are replaced when those become
    /// outdated.
    pub(crate) fn is_on_engine(&self, task: &Task) -> bool {
        self.node(task.node).is_some_and(|node| node.engine.is_some())
    }

    fn version_on_engine(&self, task: &Task, grant: &Grant) -> Option<u32> {
        let held = task.held.iter().filter(|held| grant.delivers(held));
        let mut held = held.map(|held| held.version).peekable();
        let first = held.peek().copied();
        let latest = self.granted_version(task.service, grant);
        held.find(|version| Some(*version) == latest).or(first)
    }

    /// Returns the pending version if this task was chosen to test it in a canary. Job tasks are
    /// never chosen, because their work cannot be undone.
    ///
    /// A chosen task gets the current version as `standby`, as it will after the activation.
    /// Otherwise it would reject the key that all other tasks still use.
    pub(in crate::state) fn canary_version_for(
        &self,
        task: &Task,
        grant: &Grant,
        orders: &mut CanaryOrders,
    ) -> Option<u32> {
        let object = self.of_class(grant.class).get(grant.object)?;
        if object.canary == 0 || self.is_frozen(task.service) {
            return None;
        }
        if self.services.get(task.service.object())?.spec.is_job() {
            return None;
        }

        let is_current = |grant: &Grant| grant.object == object.id && grant.follows_current();
        let takes_part = if grant.is_standby() {
            self.task_spec(task)?.grants.iter().any(is_current)
        } else {
            is_current(grant)
        };
        if !takes_part || self.canary_rank(task, orders)? >= object.canary {
            return None;
        }

        let pending = object.pending()?;
        Some(if grant.is_standby() { object.current() } else { pending.number })
    }

    /// Returns a task's position in the canary order, based on its slot or, for a global service,
    /// its node.
    fn canary_rank(&self, task: &Task, orders: &mut CanaryOrders) -> Option<u8> {
        if task.slot > 0 {
            let ranks = orders.slots.entry(task.service).or_insert_with(|| {
                let slots = self.first_canary_slots(task.service, u8::MAX);
                slots.into_iter().zip(0..=u8::MAX).collect()
            });
            return ranks.get(&task.slot).copied();
        }
        let nodes = || self.canary_nodes(task.service).zip(0..=u8::MAX).collect();
        orders.nodes.entry(task.service).or_insert_with(nodes).get(&task.node).copied()
    }

    /// Returns the slots whose tasks receive a new version first in a canary. Tasks on Docker
    /// Engines are excluded because they would have to be replaced.
    pub(crate) fn first_canary_slots(&self, service: ServiceId, count: u8) -> BTreeSet<u64> {
        let on_engines = self.tasks.of_service(service).filter(|task| self.is_on_engine(task));
        let on_engines: BTreeSet<u64> = on_engines.map(|task| task.slot).collect();
        (1..).filter(|slot| !on_engines.contains(slot)).take(count.into()).collect()
    }

    /// Returns the nodes on which a global service receives a new version first in a canary.
    pub(crate) fn first_canary_nodes(&self, service: ServiceId, count: u8) -> BTreeSet<NodeId> {
        self.canary_nodes(service).take(count.into()).collect()
    }

    /// Returns the nodes of a global service in the order in which they are chosen for a canary.
    ///
    /// Nodes that already have a canary version come first, so that the choice is stable. Ready
    /// nodes come next, especially those with containers or systemd units that use the volume,
    /// since those would fail on a bad version.
    fn canary_nodes(&self, service: ServiceId) -> impl Iterator<Item = NodeId> {
        let name = self.holder_name(service);
        let mut ranked = BTreeSet::new();
        for task in self.tasks.of_service(service) {
            let is_staying = match self.volume_of(task) {
                Some(_) => self.is_ready(task.node) && !self.is_displaced(task),
                None => task.desired < TaskState::Remove && !self.is_on_engine(task),
            };
            if !is_staying {
                continue;
            }

            let usage = self.volume_report(task.node).and_then(|report| report.volume(&name));
            let holders = usage.map_or(&[][..], |usage| &usage.holders);
            // Arrays compare in order, so the most important preference comes first. `Reverse`
            // sorts `true` before `false`.
            let preferences = [
                task.held.iter().any(|held| self.is_canary_version(held)),
                self.is_ready(task.node),
                holders.iter().any(|holder| holder.failure.is_some()),
                holders.iter().any(|holder| holder.on_rotation == OnRotation::Restart),
                !holders.is_empty(),
            ];
            ranked.insert((Reverse(preferences), task.node));
        }

        // A node with several tasks keeps the rank of its best task.
        let mut seen = BTreeSet::new();
        ranked.into_iter().map(|(_, node)| node).filter(move |node| seen.insert(*node))
    }

    fn is_canary_version(&self, held: &HeldVersion) -> bool {
        !held.is_standby
            && self.any_value(held.object).and_then(Secret::canary_version) == Some(held.version)
    }

    /// Sanitizes a task report by removing versions of objects that the task was not granted, and
    /// by ignoring a `seen` index that refers to a change that never happened. Returns `None` if
    /// the sanitized report would not change the task.
    pub fn filter_report(&self, task: &Task, report: TaskReport) -> Option<TaskReport> {
        // Engines do not report held versions, which are fixed when a task is created.
        let held = report
            .held
            .filter(|_| !self.is_on_engine(task) && report.status.state > TaskState::Assigned);
        let held = held.and_then(|held| self.only_granted(task, &held));
        let last_change =
            self.task_spec(task).map_or(0, |spec| self.last_change(task.service, &spec.grants).0);
        let has_held_change = held
            .as_ref()
            .is_some_and(|held| *held != task.held || task.seen < report.seen.min(last_change));
        let has_changed = match task.status.state.cmp(&report.status.state) {
            Ordering::Less => true,
            Ordering::Equal => has_held_change || self.changes_volume_error(task, &report.status),
            Ordering::Greater => false,
        };
        let container = self.container_of(task, &report.status);
        let status = TaskStatus { container, ..report.status };
        has_changed.then_some(TaskReport { status, held, ..report })
    }

    /// Returns whether a report sets or clears the error of a volume's copy, which keeps running.
    pub(in crate::state) fn changes_volume_error(&self, task: &Task, status: &TaskStatus) -> bool {
        task.status.error != status.error && self.volume_of(task).is_some()
    }

    /// Returns the sanitized container status from a node's report, or `None` if the task is not
    /// known to run an image.
    pub(in crate::state) fn container_of(
        &self,
        task: &Task,
        reported: &TaskStatus,
    ) -> Option<Arc<ContainerStatus>> {
        let reported = reported.container.as_ref()?;
        reported.sanitized(&self.task_spec(task)?.image.as_ref()?.options.ports).map(Arc::new)
    }

    /// Filters the versions that a node reported down to those the task was granted, so that a node
    /// cannot block the destruction of unrelated versions. Returns `None` if the task's spec is no
    /// longer known.
    pub(in crate::state) fn only_granted(
        &self,
        task: &Task,
        held: &[HeldVersion],
    ) -> Option<Vec<HeldVersion>> {
        let spec = self.task_spec(task)?;
        let granted: BTreeSet<_> = spec.grants.iter().map(|grant| grant.object).collect();
        let mut held = self.filter_held(held, &granted);
        held.truncate(spec.grants.len());
        Some(held)
    }

    /// Returns the reported versions of `objects`, and marks those that the cluster has lost.
    pub(in crate::state) fn filter_held(
        &self,
        reported: &[HeldVersion],
        objects: &BTreeSet<ObjectId>,
    ) -> Vec<HeldVersion> {
        let mark_lost = |held: &HeldVersion| {
            let is_lost =
                self.any_value(held.object).is_some_and(|object| held.version >= object.next);
            if is_lost { HeldVersion { version: HeldVersion::LOST, ..*held } } else { *held }
        };
        sort_and_dedup(reported.iter().filter(|held| objects.contains(&held.object)).map(mark_lost))
    }

    /// Drops the versions that exceed the object's version limit, except those that are granted to
    /// services or held by tasks. Versions that tasks may have received but not yet reported are
    /// also kept, but only up to `VersionLimit::MAX`, so that an unresponsive node cannot exhaust
    /// memory.
    pub(in crate::state) fn drop_old(&self, class: Class, object: &mut Secret) {
        let limit = self.version_limit(class, object);
        if !object.exceeds_limit(limit) {
            return object.prune_lifecycle(limit);
        }
        let mut needed = self.pins(object);
        needed.extend(self.held_counts(object.id).map(|holder| holder.version));
        needed.extend(self.consumed_versions(object.id).map(|held| held.version));
        let versions_in_transit = self.versions_in_transit(object);

        object.drop_old(limit, |number| {
            needed.contains(&number) || versions_in_transit.contains(&number)
        });
        object.drop_old(VersionLimit::MAX, |number| needed.contains(&number));
        object.prune_lifecycle(limit);
    }

    /// Returns the versions that tasks may have received but not yet reported.
    fn versions_in_transit(&self, object: &Secret) -> BTreeSet<u32> {
        let mut numbers = BTreeSet::new();
        for service in self.services_holding(object.id) {
            let tasks = self.tasks.of_service(service);
            let running = tasks.filter(|task| self.may_hold_unreported(task));
            let Some(min_seen) = running.map(|task| task.seen).min() else { continue };
            let moves = self
                .label_history(object, service)
                .filter(|label_move| label_move.index > min_seen);
            numbers.extend(moves.map(|label_move| label_move.number));
        }
        numbers
    }

    /// Returns whether a task may have received another version since its node last reported. This
    /// is never true for tasks on a Docker Engine.
    pub(in crate::state) fn may_hold_unreported(&self, task: &Task) -> bool {
        !task.status.state.has_ended() && !self.is_on_engine(task)
    }

    /// Returns the services whose tasks have any version of the object, including removed services.
    pub(in crate::state) fn services_holding(&self, object: ObjectId) -> BTreeSet<ServiceId> {
        let granted = self.services_granted(object).map(|service| service.id);
        granted.chain(self.held_counts(object).map(|holder| holder.service)).collect()
    }

    /// Returns the history of the version labels that a service's grants use for this object. The
    /// grants of a removed service are unknown, so in that case the history of all labels is
    /// returned.
    fn label_history<'a>(
        &self,
        object: &'a Secret,
        service: ServiceId,
    ) -> impl Iterator<Item = &'a Move> {
        let followed: Option<Vec<_>> = self.services.get(service.object()).map(|service| {
            let grants = service.task_specs().flat_map(|task| &task.grants);
            let grants = grants.filter(|grant| grant.object == object.id);
            grants.map(|grant| grant.version.clone()).collect()
        });
        object.versions.moves().iter().filter(move |label_move| {
            let is_same_label =
                |version: &VersionRef| *version == VersionRef::Label(label_move.label.clone());
            followed.as_ref().is_none_or(|followed| followed.iter().any(is_same_label))
        })
    }

    /// Returns the log index at which a label that the service follows, other than `standby`, last
    /// left a version that matches. A task that has not seen that index may hold the version.
    pub(in crate::state) fn last_move(
        &self,
        object: &Secret,
        service: ServiceId,
        matches: impl Fn(u32) -> bool,
    ) -> u64 {
        let moves = self.label_history(object, service);
        let moves = moves.filter(|label_move| {
            matches(label_move.number) && label_move.label != VersionLabel::standby()
        });
        moves.map(|label_move| label_move.index).max().unwrap_or(0)
    }

    /// Counts a service's tasks that hold or may hold a version. A task may hold the version if a
    /// label that the task follows has pointed to that version since the task's node last reported.
    fn count_possible_holders(&self, object: &Secret, number: u32, service: ServiceId) -> u64 {
        let until = self.last_move(object, service, |moved| moved == number);
        let held = HeldVersion::new(object.id, number);
        let tasks = self.tasks.live(service).filter(|task| {
            let is_unreported = self.may_hold_unreported(task) && task.seen < until;
            is_unreported || task.held.contains(&held) || task.opened.contains(&held)
        });
        saturate::<u64>(tasks.count())
    }

    /// Rejects destroying a version that tasks hold or may hold, except as `standby`.
    pub(in crate::state) fn refuse_held(
        &self,
        class: Class,
        object: &Secret,
        number: u32,
    ) -> Result<(), Refusal> {
        let services = self.services_holding(object.id).into_iter();
        let counts = services.map(|service| HolderName {
            service: self.holder_name(service),
            tasks: self.count_possible_holders(object, number, service),
        });
        let mut holders: Vec<_> = counts.filter(|holder| holder.tasks > 0).collect();
        if holders.is_empty() {
            let version = HeldVersion::new(object.id, number);
            if !self.consumed_versions(object.id).any(|held| *held == version) {
                return Ok(());
            }
            let name = quoted(&object.name);
            let reason = format!(
                "held by a container or a systemd unit: see 'coffer {class} versions {name}', or use --force"
            );
            return Err(version_needed(class, object, number, &reason));
        }

        holders.sort_by(|a, b| a.service.cmp(&b.service));
        let others = saturate::<u64>(holders.len().saturating_sub(HOLDERS_NAMED_MAX));
        holders.truncate(HOLDERS_NAMED_MAX);
        let name = object.name.clone();
        Err(Refusal::VersionHeld { kind: class.into(), name, number, holders, others })
    }
}

/// Sorts and deduplicates the versions.
fn sort_and_dedup(held: impl Iterator<Item = HeldVersion>) -> Vec<HeldVersion> {
    held.collect::<BTreeSet<_>>().into_iter().collect()
}
