//! The replicated cluster state. It changes only through `State::apply`.
//!
//! The submodules follow the crate's domains. A rule that needs only one object is in its domain
//! (`secret`), and a rule that reads or changes the rest of the state is here (`state::secret`).
//!
//! Clones share their structure, so taking a view for a reader or a snapshot is cheap and does not
//! block writes.

pub mod command;
pub mod event;
pub mod filter;
pub mod object_kind;
pub mod table;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::access::{Approver, Author, Permissions, Policy, RefusalKind};
use crate::acme::Acme;
use crate::audit::ClusterAction;
use crate::catalog::registration::Registrations;
use crate::cluster::Cluster;
use crate::cluster::hold::TimeHistory;
use crate::cluster::pending_actions::PendingActions;
use crate::cluster::restore::Restore;
use crate::cluster::settings::SettingsChange;
use crate::environment::Folder;
use crate::exposure::{CaseAction, ClusterKey, Exposure};
use crate::id::{NodeId, ObjectId, ServiceId, TaskId};
use crate::keys::seal::{Epoch, KeyDigest};
use crate::kv::{Mount, MountName};
use crate::limits::{REQUEST_OBJECTS_KEPT, TASK_ERROR_BYTES_MAX};
use crate::node::Node;
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::secret::canary::CanaryOutcome;
use crate::secret::trash::Trash;
use crate::secret::{Class, Meta, Secret, VersionRef};
use crate::service::Service;
use crate::service::task::{Task, TaskState, TaskStatus};
use crate::state::command::outcome_cache::OutcomeCache;
use crate::state::command::{
    Action, Applied, Command, CreateCluster, NewTask, ObjectKind, Outcome, RaiseLevel, Refusal,
    TaskChange, TaskReport, UseEpoch,
};
use crate::state::event::{Event, EventAction};
use crate::state::table::Table;
use crate::time::Timestamp;
use crate::workload::Workload;

mod access;
mod acme;
mod apply;
mod audit;
mod builder;
mod catalog;
mod cluster;
mod consul_kv;
mod exposure;
mod keys;
mod kv;
mod node;
mod read;
mod secret;
mod service;
mod webhook;
mod workload;

pub use access::effects::{Effect, Effects, PermissionChange, Sample};
pub use access::policy_file::{ExportedPolicy, FactChange, Plan};
pub use acme::{AcmePlan, AcmeSender, AcmeUpdate};
pub use builder::StateBuilder;
pub use cluster::issued_certificates::{IssuedCertificates, Revoked};
pub use cluster::join_tokens::JoinTokens;
pub(crate) use cluster::time::ExpiryMap;
pub use cluster::time::RevivedCredentials;
pub use command::cost::COST_MAX;
pub use exposure::{
    CreationKind, Duplicates, Entry, NextStep, Report, ReportValidity, VARIABLES_PREFIX,
};
use node::table::NodeTable;
pub use secret::SecretTable;
pub use secret::expiry::{ExpiringSecret, ExpiryProblems};
pub use secret::held::{CanaryOrders, HeldCount};
pub use secret::holders::{Holder, HolderGroup};
pub use secret::problems::{DeliveryProblems, HolderProblem};
pub use secret::rotation::DueStep;
pub use secret::transfer::Transfer;
pub use secret::verdict::{ChangeState, Verdict};
pub use service::copies::VolumeCopy;
pub use service::expansion::{FolderProblem, Omission};
pub use service::folders::FolderNotices;
pub use service::tasks::Tasks;
use service::volumes::VolumeReports;
pub use workload::{
    Blocker, CertificateProblems, CertificateStatus, TaskCertificatePlan, TaskCertificateState,
};

/// The cluster state that Raft replicates to every manager.
#[derive(Clone, Debug)]
pub struct State {
    /// The latest timestamp of any applied entry. It goes backward only when a new era begins.
    clock: Timestamp,
    time: TimeHistory,
    /// The index of the last applied entry.
    index: u64,
    /// The index of the last entry that did more than log a read or the heads of an audit log.
    change_index: u64,
    /// The index of the last entry that changed a node, service or task. The scheduler watches it.
    workload_index: u64,
    /// The index of the last entry that changed an instance or a node in the service catalog.
    catalog_index: u64,
    /// The index of the last entry that changed a secret or config in use, for example by moving
    /// a version label. The code that delivers secrets to nodes watches this index.
    delivery_index: u64,
    /// The epoch of the data key that is used to seal new values.
    epoch: Epoch,
    /// The requested data key epoch. It is ahead of `epoch` while a requested key rotation has not
    /// yet started.
    requested_epoch: Epoch,
    /// The oldest epoch whose data key may still be needed to decrypt a stored value.
    oldest_epoch: Epoch,
    /// The digest of the current epoch's data key, if it was recorded.
    key_digest: Option<KeyDigest>,
    pending_actions: PendingActions,
    cluster: Option<Arc<Cluster>>,
    nodes: NodeTable,
    /// The removed nodes, each with the expiry of its last certificate in Unix seconds. An entry is
    /// kept until after that certificate has expired.
    removed: OrdMap<NodeId, u64>,
    tokens: JoinTokens,
    issued: IssuedCertificates,
    trash: Trash,
    secrets: SecretTable,
    configs: SecretTable,
    /// The index of the last entry that deleted one of Consul's keys.
    key_deletion_index: u64,
    /// The outcome of the most recent canary of each secret or config.
    canary_outcomes: OrdMap<ObjectId, Arc<CanaryOutcome>>,
    /// The identity or group that started each running canary. Canaries started by root have no
    /// entry.
    canary_authors: OrdMap<ObjectId, Approver>,
    /// The mounts that have settings.
    mounts: OrdMap<MountName, Mount>,
    services: Table<Service>,
    /// An index from each secret or config to the services whose current spec refers to it.
    granted: OrdSet<(ObjectId, ServiceId)>,
    /// An index from each folder to the services and volumes that follow it.
    followed: OrdSet<(Folder, ServiceId)>,
    tasks: Tasks,
    volume_reports: VolumeReports,
    restore: Restore,
    requests: OutcomeCache,
    policy: Arc<Policy>,
    workload: Arc<Workload>,
    acme: Arc<Acme>,
    registrations: Registrations,
    exposure: Exposure,
}

impl Default for State {
    fn default() -> Self {
        Self {
            clock: Timestamp::default(),
            time: TimeHistory::default(),
            index: 0,
            change_index: 0,
            workload_index: 0,
            catalog_index: 0,
            delivery_index: 0,
            epoch: Epoch(1),
            requested_epoch: Epoch(1),
            oldest_epoch: Epoch(1),
            key_digest: None,
            pending_actions: PendingActions::default(),
            cluster: None,
            nodes: NodeTable::default(),
            removed: OrdMap::new(),
            tokens: JoinTokens::default(),
            issued: IssuedCertificates::default(),
            trash: Trash::default(),
            secrets: SecretTable::new(Class::Secret),
            configs: SecretTable::new(Class::Config),
            key_deletion_index: 0,
            canary_outcomes: OrdMap::new(),
            canary_authors: OrdMap::new(),
            mounts: OrdMap::new(),
            services: Table::default(),
            granted: OrdSet::new(),
            followed: OrdSet::new(),
            tasks: Tasks::default(),
            volume_reports: VolumeReports::default(),
            restore: Restore::default(),
            requests: OutcomeCache::default(),
            policy: Arc::default(),
            workload: Arc::default(),
            acme: Arc::default(),
            registrations: Registrations::default(),
            exposure: Exposure::default(),
        }
    }
}

/// The outcome of an action, or the reason that it was refused.
type ActionResult = Result<Outcome, Refusal>;

/// The index and time of the entry being applied, and the events it has produced so far.
struct Stamp {
    index: u64,
    at: Timestamp,
    /// The identity or built-in group that issued the command, or `None` if root issued it.
    author: Option<Approver>,
    /// The same caller, with its credential and its sponsors.
    caller: Option<Author>,
    /// Whether the caller approves the folders of a service or volume.
    approves_folders: bool,
    /// Whether root issued the command, as opposed to another caller or the cluster itself.
    is_by_root: bool,
    events: Vec<Event>,
    /// An identity and a description for the audit log. If set, even a command without a caller is
    /// audited.
    audited: Option<(String, String)>,
    /// The kind of the audit record, in case the command has no caller.
    audit_kind: Option<ClusterAction>,
}

impl Stamp {
    /// Returns the metadata of an object that this entry creates.
    fn meta(&self) -> Meta {
        Meta { version_index: self.index, created_at: self.at, updated_at: self.at }
    }

    /// Returns the metadata of an object that this entry changes.
    fn updated(&self, before: Meta) -> Meta {
        Meta { created_at: before.created_at, ..self.meta() }
    }

    /// Describes the entry in the audit log, without naming an identity.
    fn audit(&mut self, detail: String) {
        self.audited = Some((String::new(), detail));
    }

    /// Adds an event and returns it, so that the caller can list the attributes that changed.
    fn record_event(
        &mut self,
        kind: ObjectKind,
        action: EventAction,
        id: ObjectId,
        name: impl Into<Arc<str>>,
    ) -> &mut Event {
        let Self { index, at, is_by_root, .. } = *self;
        let name = name.into();
        self.events.push_mut(Event { index, at, kind, action, id, name, changes: None, is_by_root })
    }

    fn record_cluster_event(&mut self, action: EventAction, cluster: &Cluster) {
        self.record_event(ObjectKind::Cluster, action, cluster.id.object(), "default");
    }

    /// Advances the cluster's version index, and records an event.
    fn mark_updated(&mut self, cluster: &mut Cluster) {
        cluster.meta = self.updated(cluster.meta);
        self.record_cluster_event(EventAction::Update, cluster);
    }

    fn record_node_event(&mut self, action: EventAction, node: &Node) -> &mut Event {
        self.record_event(ObjectKind::Node, action, node.id.object(), node.hostname.as_str())
    }
}

impl State {
    /// Applies the entry at `index`. The same entries in the same order give the same state and the
    /// same outcomes, on every manager and after every restart.
    pub fn apply(&mut self, index: u64, command: Command) -> Applied {
        self.index = index;
        if !command.action.is_only_a_record() {
            self.change_index = index;
        }
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::MemoryLeakedByEachEntry) {
            std::hint::black_box(Box::leak(Box::new([index; 32])));
        }

        // A command that was proposed before the time was set back must not move it forward again.
        if command.era == self.time.era {
            self.advance_time(command.at);
            self.end_restore_gap();
        }

        let permissions = self.permissions(command.actor.as_ref(), self.clock);
        // Describe the caller's command for the audit log before it changes anything.
        let has_actor = command.actor.is_some();
        let mut attribution =
            if has_actor { self.attribute(&permissions, &command.action) } else { None };

        // A retry gets the outcome of the first attempt, and changes nothing.
        let request_id = command.request;
        let cached = request_id.and_then(|id| self.requests.outcome(id));
        #[cfg(any(test, feature = "planted"))]
        let cached = cached.filter(|_| !planted::on(Bug::RetryAppliedTwice));
        if let Some(outcome) = cached {
            let outcome = outcome.clone();
            return Applied { outcome, events: Vec::new(), attribution, audit_kind: None };
        }

        let mut stamp = self.stamp_for(&command, &permissions);
        let outcome =
            self.execute(&mut stamp, permissions, command).unwrap_or_else(Outcome::Refused);
        if self.nodes.take_catalog_change() {
            self.catalog_index = index;
        }

        // The manager proposes a request again after resealing it, so do not cache that refusal.
        let will_retry = matches!(&outcome, Outcome::Refused(refusal) if refusal.needs_reseal());
        if !will_retry && let Some(id) = request_id {
            self.requests.insert(id, outcome.clone(), REQUEST_OBJECTS_KEPT);
        }

        // An action may supply its own description, but the caller's identity always stands.
        if let Some((identity, detail)) = stamp.audited {
            let attribution = attribution.get_or_insert_default();
            attribution.detail = detail;
            if !has_actor {
                attribution.identity = identity;
            }
        }
        Applied { outcome, events: stamp.events, attribution, audit_kind: stamp.audit_kind }
    }

    /// Describes the current entry and its caller, as they are before the command takes effect.
    fn stamp_for(&self, command: &Command, permissions: &Permissions) -> Stamp {
        let sponsors = self.sponsors_for(permissions, &command.action);
        // Whoever adopts a service approves its folders as if creating it.
        let recreation = if let Action::Case(CaseAction::Adopt(case, key)) = &command.action {
            self.recreation(*case, key)
        } else {
            None
        };
        let authored = recreation.as_ref().unwrap_or(&command.action);

        Stamp {
            index: self.index,
            at: self.clock,
            author: permissions.approver(),
            caller: command.actor.as_ref().and_then(|actor| permissions.author(actor, sponsors)),
            approves_folders: self.approves_folders(permissions, authored),
            is_by_root: command.actor.is_some() && permissions.is_root(),
            events: Vec::new(),
            audited: None,
            audit_kind: None,
        }
    }

    /// Authorizes and applies a command's action, and then updates whatever depends on it.
    fn execute(
        &mut self,
        stamp: &mut Stamp,
        permissions: Permissions,
        command: Command,
    ) -> ActionResult {
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::ApplyDiffersByNode) {
            stamp.at = stamp.at.plus(u64::from(std::process::id()));
        }

        let Command { action, era, .. } = command;
        let permissions = self.authorize_entry(permissions, &action)?;
        if era != self.time.era && action.carries_dates() {
            let text = "the cluster's time was just set back, so nothing was changed: try again";
            return Err(invalid(text));
        }

        let canaries = secret::canaries::canaries_started(&action);
        let outcome =
            self.apply_action(stamp, action).map_err(|refusal| permissions.redact(refusal))?;

        if let Some(author) = &stamp.author {
            self.canary_authors.extend(canaries.into_iter().map(|id| (id, author.clone())));
        }
        self.follow_folders(stamp);
        self.sweep_links();
        Ok(outcome)
    }

    /// Advances the indexes that controllers and clients watch, after a change to the whole state.
    fn wake_watchers(&mut self) {
        self.workload_index = self.index;
        self.delivery_index = self.index;
        self.catalog_index = self.index;
    }

    fn cluster_mut(&mut self) -> Result<&mut Cluster, Refusal> {
        Ok(Arc::make_mut(self.cluster.as_mut().ok_or(Refusal::NoCluster)?))
    }

    fn create_cluster(&mut self, stamp: &mut Stamp, create_args: CreateCluster) -> ActionResult {
        if self.cluster.is_some() {
            return Err(Refusal::ClusterExists);
        }

        let CreateCluster { cluster, node } = create_args;
        let id = cluster.id.object();
        stamp.record_cluster_event(EventAction::Create, &cluster);
        stamp.record_node_event(EventAction::Create, &node);

        for certificate in [&cluster.root_certificate, &node.certificate] {
            self.record_issued(stamp.at, certificate);
        }

        self.cluster = Some(Arc::new(Cluster { meta: stamp.meta(), ..cluster }));
        self.nodes.insert(Node { meta: stamp.meta(), ..node });
        self.track_everything();
        self.workload_index = stamp.index;
        Ok(Outcome::Created(vec![id]))
    }

    fn configure(&mut self, stamp: &mut Stamp, change: SettingsChange) -> ActionResult {
        self.require_api_secrets(change.api.certificate.unwrap_or_default())?;
        let cluster = self.cluster_mut()?;
        cluster.configure(change);
        stamp.mark_updated(cluster);
        // Wake the scheduler, because the new settings may require it to prune task history.
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    fn request_epoch_after(&mut self, epoch: Epoch) -> Outcome {
        let next = Epoch(epoch.0.saturating_add(1));
        // Ignore the request if a data key rotation is already in progress.
        if epoch == self.epoch && self.oldest_epoch == self.epoch {
            self.requested_epoch = self.requested_epoch.max(next);
        }
        Outcome::Done
    }

    /// Advances `oldest_epoch` to `epoch`, provided that no value is still sealed under an older
    /// data key.
    fn drop_epochs_before(&mut self, epoch: Epoch) -> Outcome {
        if epoch <= self.epoch && self.count_sealed_before(epoch) == 0 {
            self.oldest_epoch = self.oldest_epoch.max(epoch);
        }
        Outcome::Done
    }

    /// Switches to the data key of a newer epoch. A request for the current epoch or an older one
    /// is ignored, because it may refer to a different key that has the same epoch number.
    fn use_epoch(&mut self, next: UseEpoch) -> Outcome {
        let UseEpoch { epoch, digest, fulfils } = next;
        if epoch > self.epoch {
            self.epoch = epoch;
            self.key_digest = digest;
            self.requested_epoch = self.requested_epoch.max(epoch);
            self.pending_actions.key_changed(&fulfils);
            self.track_replacement(ClusterKey::DataKey);
        }
        Outcome::Done
    }

    /// Raises the feature level. A level at or below the current one is ignored.
    fn raise_level(&mut self, stamp: &mut Stamp, raise: RaiseLevel) -> ActionResult {
        let cluster = self.cluster.as_mut().ok_or(Refusal::NoCluster)?;
        if cluster.level < raise.level {
            let cluster = Arc::make_mut(cluster);
            cluster.level = raise.level;
            cluster.level_version = raise.version;
            stamp.mark_updated(cluster);
            // Wake the watchers, because the new level may enable more features on nodes.
            self.workload_index = stamp.index;
        }
        Ok(Outcome::Done)
    }

    fn change_tasks(&mut self, stamp: &mut Stamp, changes: Vec<TaskChange>) -> Outcome {
        for change in changes {
            self.change_task(stamp, change);
        }
        Outcome::Done
    }

    /// Applies one scheduler decision. Stale decisions, such as those for a removed service or
    /// slot, are ignored, and the scheduler plans again from the newer state.
    fn change_task(&mut self, stamp: &mut Stamp, change: TaskChange) {
        let changed = match change {
            TaskChange::Create(new) => self.new_task(stamp, new),
            TaskChange::Desire(id, desired) => match self.tasks.get(id) {
                // Like the actual state, the desired state only moves forward.
                Some(task) if task.desired < desired => Some(Task {
                    desired,
                    stopping_since: task.stopping_since.or(Some(stamp.at)),
                    is_draining: self.must_drain(task, desired),
                    ..Task::clone(task)
                }),
                Some(_) | None => None,
            },
            TaskChange::EndDrain(id) => {
                self.tasks.get(id).map(|task| Task { is_draining: false, ..Task::clone(task) })
            }
            TaskChange::Orphan(id) => self.tasks.get(id).and_then(|task| orphaned(task, stamp.at)),
            TaskChange::Forget(id) => return self.forget_task(id),
            TaskChange::UpdateTransition(service, since, transition) => {
                return self.advance_update(stamp, service, since, transition);
            }
        };

        if let Some(task) = changed {
            self.put_task(stamp, task);
            self.workload_index = stamp.index;
        }
    }

    /// Removes a task's record, provided that the task has ended.
    fn forget_task(&mut self, id: TaskId) {
        if self.tasks.get(id).is_some_and(|task| task.status.state.has_ended()) {
            self.tasks.remove(id);
            self.forget_holdings(id);
            self.workload_index = self.index;
        }
    }

    /// Builds the task that the scheduler asked for, or returns `None` if that decision is stale.
    fn new_task(&self, stamp: &Stamp, new: NewTask) -> Option<Task> {
        let NewTask { id, service: service_id, slot, node, attempt, beside } = new;
        let service = self.services.get(service_id.object())?;
        let spec = &service.spec;

        // Replicas are numbered from 1, and the tasks of a global service all use slot 0.
        let is_valid_slot =
            if spec.is_global() { slot == 0 } else { (1..=spec.replicas).contains(&slot) };

        // Check whether the slot already has a task. Two managers may both briefly act as the
        // leader and try to fill the same slot.
        let fills_slot = |task: &Task| {
            task.slot == slot && !task.status.state.has_ended() && !beside.contains(&task.id)
        };
        let is_filled = if spec.is_global() {
            self.tasks.any_on_node(service_id, node, fills_slot)
        } else {
            self.tasks.of_slot(service_id, slot).any(|task| fills_slot(task))
        };

        let is_duplicate = is_filled || self.tasks.get(id).is_some();
        if is_duplicate || !is_valid_slot || !self.nodes.contains(&node) {
            return None;
        }

        Some(Task {
            slot,
            spec_index: service.spec_index,
            attempt,
            claim: spec.task.claim().map(Arc::new),
            held: self.initial_versions(service),
            ..assigned_task(stamp, id, service_id, node)
        })
    }

    fn report_tasks(
        &mut self,
        stamp: &mut Stamp,
        node: NodeId,
        reports: Vec<TaskReport>,
    ) -> Outcome {
        for report in reports {
            self.report_task(stamp, node, report);
        }
        Outcome::Done
    }

    /// Applies a task report. A node may only report on its own tasks, and a task's state only
    /// moves forward.
    fn report_task(&mut self, stamp: &mut Stamp, node: NodeId, report: TaskReport) {
        let TaskReport { task, status, held, seen } = report;
        let Some(before) = self.tasks.get(task) else { return };
        if before.node != node || status.state < before.status.state {
            return;
        }

        let mut after = Task::clone(before);
        // While a task is only assigned, `held` decides which versions it is sent, so its node must
        // not be able to set it.
        if status.state > TaskState::Assigned
            && let Some(held) = held.and_then(|held| self.only_granted(before, &held))
        {
            after.held = held;
            // A node cannot have seen an entry that comes after this one.
            after.seen = before.seen.max(seen.min(stamp.index));
        }

        let has_advanced = before.status.state < status.state;
        if status.state == TaskState::Running && has_advanced {
            after.started = Some(stamp.at);
        }
        // The status changes only with the state, except for the error of a volume's copy.
        if has_advanced || self.changes_volume_error(before, &status) {
            let container =
                self.container_of(before, &status).or_else(|| before.status.container.clone());
            after.status = TaskStatus { at: stamp.at, container, ..status };
            let end = after.status.error.floor_char_boundary(TASK_ERROR_BYTES_MAX);
            after.status.error.truncate(end);
            self.workload_index = stamp.index;
        }

        // A task that has exited no longer uses any version.
        if after.status.state.has_ended() {
            after.held.clear();
            after.opened.clear();
        }

        self.put_task(stamp, after);
    }
}

/// Returns a task as it is once its node is given up, or `None` if it has already ended.
fn orphaned(task: &Task, at: Timestamp) -> Option<Task> {
    if task.status.state.has_ended() {
        return None;
    }
    let error = "its node is gone".to_owned();
    let container = task.status.container.clone();
    let status = TaskStatus { state: TaskState::Orphaned, at, error, exit_code: None, container };
    Some(Task { status, held: Vec::new(), opened: Vec::new(), ..task.clone() })
}

/// Returns a task that has just been assigned to `node`. Its slot and spec index are 0, and it
/// holds no versions, unless the caller overrides those fields.
fn assigned_task(stamp: &Stamp, id: TaskId, service: ServiceId, node: NodeId) -> Task {
    Task {
        id,
        service,
        created_index: stamp.index,
        created_at: stamp.at,
        slot: 0,
        node,
        spec_index: 0,
        status: TaskStatus {
            state: TaskState::Assigned,
            at: stamp.at,
            error: String::new(),
            exit_code: None,
            container: None,
        },
        started: None,
        attempt: 0,
        desired: TaskState::Running,
        stopping_since: None,
        is_draining: false,
        claim: None,
        held: Vec::new(),
        opened: Vec::new(),
        seen: stamp.index,
    }
}

fn invalid(text: impl Into<String>) -> Refusal {
    RefusalKind::Invalid.with_message(text).into()
}

fn not_found(kind: impl Into<ObjectKind>, id: ObjectId) -> Refusal {
    Refusal::NotFound { kind: kind.into(), reference: id.to_string() }
}

fn no_version(class: Class, object: &Secret, version: &VersionRef) -> Refusal {
    let name = object.name.clone();
    let version = version.clone();
    Refusal::NoVersion { kind: class.into(), name, version }
}

fn version_needed(class: Class, object: &Secret, number: u32, reason: &str) -> Refusal {
    let name = object.name.clone();
    Refusal::VersionNeeded { kind: class.into(), name, number, reason: reason.to_owned() }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) mod tests;
