//! Compares the versions that each task, volume, container and unit holds with those that it should
//! hold, and explains each difference. Unlike `holdings`, it covers those that hold nothing yet.

use std::collections::BTreeMap;
use std::fmt;

use crate::id::NodeId;
use crate::schedule::desired_tasks;
use crate::secret::{Secret, VersionLabel, VersionRef};
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::volume::HolderKind;
use crate::service::{Follow, Grant, Progress, Service};
use crate::state::{CanaryOrders, Lag, State};

/// The recipients of a secret or config in one service or volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecipientGroup {
    pub recipients: Vec<Recipient>,
    /// The number of tasks that should run but do not.
    pub missing: u64,
}

/// A task, volume, container or systemd unit that holds a version, or should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    pub kind: HolderKind,
    pub name: String,
    pub node: NodeId,
    /// The versions that it holds, starting with that of its main grant.
    pub held: Vec<u32>,
    /// The version that its main grant should deliver. A grant of `current` is the main one.
    pub expected: Option<u32>,
    pub is_canary: bool,
    pub status: RecipientStatus,
}

/// How the versions that a recipient holds compare with those that it should hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecipientStatus {
    Settled,
    /// The recipient has its granted version, but the grant does not follow `current`.
    Exempt(VersionRef),
    Starting,
    Stopping,
    JobRunning,
    UpdatePaused,
    LoadFailed,
    Lagging(Lag),
}

impl RecipientStatus {
    /// Returns whether the recipient cannot catch up without an operator.
    pub fn is_blocked(&self) -> bool {
        matches!(
            self,
            Self::UpdatePaused
                | Self::LoadFailed
                | Self::Lagging(Lag::NodeDown | Lag::NeedsRestart | Lag::RestartFailed(_))
        )
    }
}

impl fmt::Display for RecipientStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settled => Ok(()),
            Self::Exempt(label @ VersionRef::Label(_)) => write!(f, "it follows @{label}"),
            Self::Exempt(number) => write!(f, "it is pinned to version {number}"),
            Self::Starting => f.write_str("it is starting"),
            Self::Stopping => f.write_str("it is stopping"),
            Self::JobRunning => f.write_str("it keeps this version until its job finishes"),
            Self::UpdatePaused => f.write_str("its service's update is paused after a failure"),
            Self::LoadFailed => {
                f.write_str("it could not load the new version: check its node's log")
            }
            Self::Lagging(lag) => lag.fmt(f),
        }
    }
}

/// Grants of one object, each with the version that it should deliver. The main grant is first.
type Deliveries<'a> = Vec<(&'a Grant, HeldVersion)>;

/// The versions of one object that a recipient holds, and those that it should hold.
struct Comparison<'a> {
    object: &'a Secret,
    held: Vec<HeldVersion>,
    expected: Deliveries<'a>,
}

impl State {
    /// Returns the recipients of an object, by the name of their service or volume.
    pub fn recipients(&self, object: &Secret) -> BTreeMap<String, RecipientGroup> {
        let mut groups = BTreeMap::new();
        let mut orders = CanaryOrders::default();
        let mut by_node = BTreeMap::new();
        for id in self.services_holding(object.id) {
            let service = self.services.get(id.object()).map(AsRef::as_ref);
            let name = self.holder_name(id);
            let granted = deliveries(service, object);
            let long_running =
                service.filter(|service| !granted.is_empty() && !service.spec.is_job());
            let mut missing = long_running.map_or(0, |service| desired_tasks(self, service));
            let mut recipients = Vec::new();
            for task in self.tasks.of_service(id).filter(|task| !task.status.state.has_ended()) {
                missing = missing.saturating_sub(1);
                let expected = self.with_canary(task, granted.clone(), &mut orders);
                by_node.entry((id, task.node)).or_insert_with(|| expected.clone());
                let versions = Comparison::new(object, &task.held, expected);
                recipients.extend(self.task_recipient(task, &name, &versions));
            }
            if !granted.is_empty() || !recipients.is_empty() {
                groups.insert(name, RecipientGroup { recipients, missing });
            }
        }
        for (node, usage, consumer) in self.consumers_holding(object.id) {
            if !consumer.held.iter().any(|held| held.object == object.id) {
                continue;
            }
            let service = self.service_named(&usage.volume);
            let expected = service.and_then(|service| by_node.get(&(service.id, node))).cloned();
            let expected = expected.unwrap_or_else(|| deliveries(service, object));
            let versions = Comparison::new(object, &consumer.held, expected).retain_loaded_files();
            let is_lagging = versions.has_unexpected() || !self.is_ready(node);
            let lag = is_lagging.then(|| RecipientStatus::Lagging(self.lag(node, usage, consumer)));
            let recipient = versions.recipient(consumer.kind, consumer.name.clone(), node, lag);
            groups.entry(usage.volume.clone()).or_default().recipients.push(recipient);
        }
        groups
    }

    fn gets_live_updates(&self, task: &Task) -> bool {
        task.desired == TaskState::Running
            && !self.is_on_engine(task)
            && self.task_spec(task).is_some_and(|spec| matches!(spec.follow, Follow::Live(_)))
    }

    fn with_canary<'a>(
        &self,
        task: &Task,
        mut granted: Deliveries<'a>,
        orders: &mut CanaryOrders,
    ) -> Deliveries<'a> {
        if self.gets_live_updates(task) {
            for (grant, expected) in &mut granted {
                expected.version =
                    self.canary_version_for(task, grant, orders).unwrap_or(expected.version);
            }
        }
        granted
    }

    fn task_recipient(
        &self,
        task: &Task,
        name: &str,
        versions: &Comparison<'_>,
    ) -> Option<Recipient> {
        if versions.held.is_empty() && versions.expected.is_empty() {
            return None;
        }
        let service = self.services.get(task.service.object());
        let reported = self.volume_report(task.node).and_then(|report| report.volume(name));
        let lag = match service.filter(|_| task.desired == TaskState::Running) {
            _ if !self.is_ready(task.node) => Some(RecipientStatus::Lagging(Lag::NodeDown)),
            None => Some(RecipientStatus::Stopping),
            Some(_) if task.status.state < TaskState::Running => Some(RecipientStatus::Starting),
            Some(service) if versions.has_unexpected() || versions.lacks_expected() => {
                Some(self.running_lag(service, task, versions.object))
            }
            Some(_) => reported
                .filter(|usage| versions.held.iter().any(|held| usage.predates(*held)))
                .map(|_| RecipientStatus::Lagging(Lag::Unconfirmed)),
        };
        let is_volume = service.is_some_and(|service| service.spec.is_volume());
        let kind = if is_volume { HolderKind::Volume } else { HolderKind::Task };
        let mut recipient = versions.recipient(kind, task.name(name), task.node, lag);
        if task.status.state < TaskState::Starting {
            // Until a task starts, its record only lists what it is going to receive.
            recipient.held.clear();
        }
        Some(recipient)
    }

    /// Explains why a running task on a ready node does not have the expected versions.
    fn running_lag(&self, service: &Service, task: &Task, object: &Secret) -> RecipientStatus {
        let is_live = self.gets_live_updates(task) && task.spec_index == service.spec_index;
        if is_live && task.seen >= object.meta.version_index {
            RecipientStatus::LoadFailed
        } else if is_live {
            RecipientStatus::Lagging(Lag::Delivering)
        } else if service.spec.is_job() {
            RecipientStatus::JobRunning
        } else if service.update.as_ref().is_some_and(|update| update.progress == Progress::Paused)
        {
            RecipientStatus::UpdatePaused
        } else {
            RecipientStatus::Lagging(Lag::AwaitsRestart)
        }
    }
}

impl<'a> Comparison<'a> {
    fn new(object: &'a Secret, held: &[HeldVersion], expected: Deliveries<'a>) -> Self {
        let held = held.iter().filter(|held| held.object == object.id).copied().collect();
        Self { object, held, expected }
    }

    /// Ignores the grants that a consumer does not use. A unit may load only some of the files.
    fn retain_loaded_files(mut self) -> Self {
        if !self.has_unexpected() {
            self.expected.retain(|(_, expected)| self.held.contains(expected));
        }
        self
    }

    fn expects(&self, held: &HeldVersion) -> bool {
        self.expected.iter().any(|(_, expected)| expected == held)
    }

    fn has_unexpected(&self) -> bool {
        !self.held.iter().all(|held| self.expects(held))
    }

    fn lacks_expected(&self) -> bool {
        !self.expected.iter().all(|(_, expected)| self.held.contains(expected))
    }

    fn recipient(
        &self,
        kind: HolderKind,
        name: String,
        node: NodeId,
        lag: Option<RecipientStatus>,
    ) -> Recipient {
        let (grant, expected) = self.expected.first().copied().unzip();
        let mut held = self.held.clone();
        held.sort_by_key(|held| (Some(*held) != expected, held.is_standby, self.expects(held)));
        let mut held: Vec<_> = held.iter().map(|held| held.version).collect();
        held.dedup();
        let expected = expected.map(|expected| expected.version);
        let is_canary = grant.is_some_and(is_current) && expected == self.object.canary_version();
        let exempt = grant.filter(|grant| !is_current(grant));
        let exempt = exempt.map(|grant| RecipientStatus::Exempt(grant.version.clone()));
        let status = lag.or(exempt).unwrap_or(RecipientStatus::Settled);
        Recipient { kind, name, node, held, expected, is_canary, status }
    }
}

fn deliveries<'a>(service: Option<&'a Service>, object: &Secret) -> Deliveries<'a> {
    let grants = service.into_iter().flat_map(|service| &service.spec.task.grants);
    let mut deliveries: Deliveries<'a> = grants
        .filter(|grant| grant.object == object.id && grant.is_file())
        .filter_map(|grant| Some((grant, grant.held(object.resolve(&grant.version)?.number))))
        .collect();
    deliveries.sort_by_key(|(grant, held)| (!is_current(grant), held.is_standby, held.version));
    deliveries.dedup_by_key(|(grant, _)| grant.version.clone());
    deliveries
}

fn is_current(grant: &Grant) -> bool {
    grant.version == VersionRef::Label(VersionLabel::current())
}
