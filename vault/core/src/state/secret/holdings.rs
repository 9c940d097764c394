//! Lists every task, container and systemd unit that holds a version of a secret or config, and
//! finds the ones whose version is outdated.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::{NodeId, ObjectId};
use crate::limits::LAG_WARN_SECS;
use crate::node::{NodeStatus, Role};
use crate::secret::canary::CanaryResult;
use crate::secret::{Class, Secret, VersionLabel, VersionRef};
use crate::service::task::{HeldVersion, Task};
use crate::service::volume::{Consumer, CopyState, HolderKind, OnRotation, Restart, VolumeUse};
use crate::service::{Delivery, Follow, Grant, Service};
use crate::state::State;
use crate::time::Timestamp;

/// A task, container or systemd unit that holds a version of a secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    pub version: u32,
    pub kind: HolderKind,
    /// The name of the service or volume.
    pub service: String,
    /// The name of the task (`web.1`), container or unit.
    pub name: String,
    pub node: NodeId,
    /// The reason that the holder's version is outdated, or `None` if it is up to date.
    pub lag: Option<Lag>,
}

/// The reason why a holder does not have the version that it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lag {
    Delivering,
    /// A volume has the new version, but a container may have started with the old one.
    Unconfirmed,
    NodeDown,
    /// The cluster has lost the write that created the version.
    Lost,
    /// The service opted out of updates.
    Pinned,
    /// The node cannot render the volume, or the placement no longer includes the node.
    VolumeFrozen,
    /// The systemd unit did not opt in to automatic restarts, so it must be restarted manually.
    NeedsRestart,
    AwaitsRestart,
    RestartFailed(String),
}

/// The problems with nodes and secret rotations that `coffer status` warns about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryProblems {
    pub down_workers: Vec<String>,
    /// The secrets and configs for which some task, container or unit still has an outdated
    /// version.
    pub lagging: Vec<(Class, String)>,
    pub failed_canaries: Vec<(Class, String)>,
    /// The volumes whose rolling restart stopped because of a failure.
    pub failed_restarts: Vec<String>,
    /// The services with tasks that are taking a long time to stop. A removed service is listed by
    /// its ID.
    pub slow_to_stop: Vec<String>,
    pub unplaced_volumes: Vec<String>,
    pub failed_volumes: Vec<String>,
    pub retained_volumes: Vec<String>,
    /// The nodes whose volume driver is off, although containers use it.
    pub driverless_nodes: Vec<String>,
    /// The workers that have not returned since a restore.
    pub dormant_workers: Vec<String>,
    pub is_restore_confirmed: bool,
    /// The nodes that a second machine has claimed to be.
    pub claimed_twice: Vec<String>,
    /// The files that the cluster has lost, each with its volume's name.
    pub newer_files: Vec<(String, String)>,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delivering => f.write_str("the new version has not reached it yet"),
            Self::Unconfirmed => {
                f.write_str("its node has not reported its containers since the version changed")
            }
            Self::NodeDown => f.write_str("its node is down"),
            Self::Lost => {
                f.write_str("the cluster has lost its version; the next rotation replaces it")
            }
            Self::VolumeFrozen => f.write_str("it gets no new files; see: coffer volume ls"),
            Self::Pinned => f.write_str("it is pinned until its service is updated"),
            Self::NeedsRestart => f.write_str("it keeps this version until you restart it"),
            Self::AwaitsRestart => f.write_str("it is waiting for its restart"),
            Self::RestartFailed(reason) => write!(f, "restarts have stopped: {reason}"),
        }
    }
}

impl Service {
    /// Returns whether this service is supposed to have the given version, either because one of
    /// its grants resolves to it or because a canary is testing it.
    pub fn expects(&self, object: &Secret, held: &HeldVersion) -> bool {
        let version = held.version;
        let current = VersionRef::Label(VersionLabel::current());
        let mut grants = self.spec.task.grants.iter().filter(|grant| grant.delivers(held));
        grants.any(|grant| {
            object.resolve(&grant.version).is_some_and(|resolved| resolved.number == version)
                || grant.version == current && object.canary_version() == Some(version)
                || held.is_standby && object.canary > 0 && object.current() == version
        })
    }
}

/// Returns whether a holder has the current version or, as `standby`, the standby version.
fn is_latest(object: &Secret, held: &HeldVersion) -> bool {
    held.version == if held.is_standby { object.standby() } else { object.current() }
}

/// Returns whether a holder's version is outdated. `service` is `None` if the holder's service was
/// removed.
fn is_outdated(service: Option<&Service>, object: &Secret, held: &[HeldVersion]) -> bool {
    held.iter().any(|held| {
        !is_latest(object, held) && !service.is_some_and(|service| service.expects(object, held))
    })
}

/// Returns each held version of an object, with its entries in `held`.
fn versions_of(
    held: &[HeldVersion],
    object: ObjectId,
) -> impl Iterator<Item = (u32, &[HeldVersion])> {
    HeldVersion::grouped(held).filter_map(move |group| {
        Some((group.first().filter(|held| held.object == object)?.version, group))
    })
}

impl State {
    /// Returns the secret or config with this ID.
    pub fn any_value(&self, id: ObjectId) -> Option<&Secret> {
        self.secrets().get(id).or_else(|| self.configs().get(id)).map(AsRef::as_ref)
    }

    /// Returns every task, container and systemd unit that holds a version of an object, according
    /// to the latest node reports.
    pub fn holdings(&self, object: &Secret) -> Vec<Holding> {
        let services = self.services_holding(object.id).into_iter();
        let tasks = services.flat_map(|service| self.tasks.of_service(service));
        let task_holdings = tasks.flat_map(|task| {
            versions_of(&task.held, object.id)
                .map(|(version, held)| self.task_holding(task, object, version, held))
        });
        task_holdings.chain(self.consumer_holdings(object)).collect()
    }

    fn task_holding(
        &self,
        task: &Task,
        object: &Secret,
        version: u32,
        held: &[HeldVersion],
    ) -> Holding {
        let service = self.services.get(task.service.object()).map(AsRef::as_ref);
        let is_pinned = self.task_spec(task).is_some_and(|spec| spec.follow == Follow::Pinned);
        let lag = is_outdated(service, object, held).then(|| match self.is_ready(task.node) {
            false => Lag::NodeDown,
            true if is_pinned => Lag::Pinned,
            true if self.is_displaced(task) || !task.status.error.is_empty() => Lag::VolumeFrozen,
            true if version == HeldVersion::LOST => Lag::Lost,
            true => Lag::Delivering,
        });
        let is_volume = service.is_some_and(|service| service.spec.is_volume());
        let kind = if is_volume { HolderKind::Volume } else { HolderKind::Task };
        let service = self.holder_name(task.service);
        let reported = self.volume_report(task.node).and_then(|report| report.volume(&service));
        let is_stale = reported.is_some_and(|usage| held.iter().any(|held| usage.predates(*held)));
        let lag = lag.or_else(|| is_stale.then_some(Lag::Unconfirmed));
        Holding { version, kind, name: task.name(&service), service, node: task.node, lag }
    }

    /// Returns the containers and units that hold a version of an object.
    pub fn consumer_holdings(&self, object: &Secret) -> Vec<Holding> {
        let mut holdings = Vec::new();
        for (node, usage, consumer) in self.consumers_holding(object.id) {
            let service = self.service_named(&usage.volume);
            holdings.extend(versions_of(&consumer.held, object.id).map(|(version, held)| {
                Holding {
                    version,
                    kind: consumer.kind,
                    service: usage.volume.clone(),
                    name: consumer.name.clone(),
                    node,
                    lag: is_outdated(service, object, held)
                        .then(|| self.lag(node, usage, consumer)),
                }
            }));
        }
        holdings
    }

    pub(in crate::state) fn consumers_holding(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = (NodeId, &VolumeUse, &Consumer)> {
        self.volume_reports.holding(object).flat_map(|(node, report)| {
            let uses = report.volumes.iter();
            uses.flat_map(move |usage| {
                usage.consumers.iter().map(move |consumer| (node, usage, consumer))
            })
        })
    }

    /// Returns the versions of an object that containers and units hold.
    pub(in crate::state) fn consumed_versions(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = &HeldVersion> {
        let held = self.consumers_holding(object).flat_map(|(.., consumer)| &consumer.held);
        held.filter(move |held| held.object == object)
    }

    pub(in crate::state) fn lag(
        &self,
        node: NodeId,
        usage: &VolumeUse,
        consumer: &Consumer,
    ) -> Lag {
        match (consumer.kind, consumer.on_rotation) {
            _ if !self.is_ready(node) => Lag::NodeDown,
            (_, OnRotation::Restart) => {
                self.restart_failure(&usage.volume).map_or(Lag::AwaitsRestart, Lag::RestartFailed)
            }
            (HolderKind::Unit, _) => Lag::NeedsRestart,
            _ => Lag::Delivering,
        }
    }

    /// Returns a description of the failure that stopped a volume's rolling restart, if there was
    /// one.
    pub fn restart_failure(&self, volume: &str) -> Option<String> {
        self.volume_uses(volume).find_map(|(node, usage)| match &usage.restart {
            Restart::Failed(reason) if self.shows_newest(usage) => {
                Some(format!("on {}, {reason}", self.node_name(node)))
            }
            Restart::Failed(_) | Restart::Idle | Restart::Wanted | Restart::Granted => None,
        })
    }

    /// Returns the services that have been granted a secret or config.
    pub fn readers_of(&self, object: ObjectId) -> impl Iterator<Item = &Service> {
        self.services_granted(object).map(AsRef::as_ref)
    }

    /// Returns a warning for each of these nodes whose report of containers and units may be
    /// incomplete. Only volumes for which `is_relevant` returns true are considered.
    pub fn holder_blind_spots(
        &self,
        nodes: BTreeSet<NodeId>,
        is_relevant: impl Fn(&VolumeUse) -> bool,
    ) -> Vec<String> {
        let explain = |node| {
            let name = self.node_name(node);
            if !self.is_ready(node) {
                return Some(format!("{name} is down: showing the holders that it last reported"));
            }
            let reason = self.volume_report(node)?.incomplete_reason(&is_relevant)?;
            Some(format!("holders on {name} may be missing: {reason}"))
        };
        nodes.into_iter().filter_map(explain).collect()
    }

    /// Describes the ways in which a service can currently read an object without leaving an audit
    /// record.
    pub fn audit_blind_spots(&self, service: &Service, object: ObjectId) -> BTreeSet<String> {
        let name = &service.spec.name;
        let is_volume = service.spec.is_volume();
        let explain = |node| {
            let host = self.node_name(node);
            let report = self.volume_report(node);
            let reason = if is_volume {
                report.filter(|report| report.volumes_unaudited)?;
                format!("{host} cannot use fanotify")
            } else if service.spec.task.delivery == Delivery::Memory {
                "it uses --isolation memory".to_owned()
            } else if self.node(node)?.engine.is_some() {
                format!("{host} is a Docker Engine")
            } else {
                report.filter(|report| report.tasks_unaudited)?;
                format!("{host} does not use FUSE")
            };
            let kind = service.spec.kind();
            Some(format!("opens by {kind} {name} are not recorded: {reason}"))
        };
        let describe_copy = |grant: &Grant| {
            if grant.object == object {
                grant.variable.as_ref()?;
                return Some(format!(
                    "{name} receives the value in an environment variable, so reads are not recorded"
                ));
            }
            self.any_value(grant.object).filter(|other| other.is_template)?;
            Some(format!("{name} may read it through the template {}", grant.name))
        };
        let copies = service.spec.task.grants.iter().filter_map(describe_copy);
        self.nodes_running(service).into_iter().filter_map(explain).chain(copies).collect()
    }

    /// Collects the node and rotation problems that `coffer status` warns about.
    pub fn delivery_problems(&self, now: Timestamp) -> DeliveryProblems {
        let down = self
            .nodes()
            .filter(|node| node.role == Role::Worker && node.status == NodeStatus::Down);
        let uses = self.volume_reports().flat_map(|(_, report)| &report.volumes);
        let failed = uses.filter(|usage| matches!(usage.restart, Restart::Failed(_)));
        let failed: BTreeSet<&String> = failed.map(|usage| &usage.volume).collect();
        let failed = failed.into_iter().filter(|name| self.restart_failure(name).is_some());
        let mut problems = DeliveryProblems {
            down_workers: down.map(|node| node.hostname.clone()).collect(),
            failed_restarts: failed.cloned().collect(),
            slow_to_stop: self.slow_to_stop(now),
            ..DeliveryProblems::default()
        };
        self.add_volume_problems(&mut problems);
        let consumed = self.volume_reports().flat_map(|(_, report)| report.held());
        let held = self.tasks.iter().flat_map(|task| &task.held).chain(consumed);
        let old = held.filter(|held| {
            self.any_value(held.object).is_some_and(|object| !is_latest(object, held))
        });
        for (class, object) in self.values_of(old.map(|held| held.object).collect()) {
            if self.has_persistent_lag(object, now) {
                problems.lagging.push((class, object.name.to_string()));
            }
        }
        for (class, object) in self.values_of(self.canary_outcomes.keys().copied().collect()) {
            let outcome = self
                .reverted_canary(object)
                .filter(|outcome| object.version(outcome.version).is_some());
            if outcome.is_some_and(|outcome| matches!(outcome.result, CanaryResult::Failed(_))) {
                problems.failed_canaries.push((class, object.name.to_string()));
            }
        }
        problems
    }

    fn add_volume_problems(&self, problems: &mut DeliveryProblems) {
        for volume in self.volumes() {
            let copies = self.copies(volume);
            let has = |state| copies.iter().any(|(actual, ..)| *actual == state);
            let name = || volume.spec.name.to_string();
            let mut nodes = self.nodes().map(AsRef::as_ref).chain(self.restore.dormant_workers());
            let is_placed = nodes.any(|node| volume.spec.admits(node));
            problems.unplaced_volumes.extend((!is_placed).then(name));
            problems.failed_volumes.extend(has(CopyState::Failed).then(name));
            problems.retained_volumes.extend(has(CopyState::Retained).then(name));
        }
        problems.dormant_workers =
            self.restore.dormant_workers().map(|node| node.hostname.clone()).collect();
        problems.is_restore_confirmed = self.restore.is_confirmed;
        let disputed = self.restore.nodes.values().filter(|record| record.claims > 1);
        problems.claimed_twice = disputed.map(|record| record.node.id.to_string()).collect();
        problems.newer_files = self.newer_files().collect();
        let driverless = self.volume_reports().filter(|(_, report)| report.needs_driver);
        problems.driverless_nodes = driverless.map(|(node, _)| self.node_name(node)).collect();
    }

    fn values_of(&self, ids: BTreeSet<ObjectId>) -> impl Iterator<Item = (Class, &Secret)> {
        ids.into_iter().filter_map(|id| {
            let lookup = |class| Some((class, self.of_class(class).get(id)?.as_ref()));
            lookup(Class::Secret).or_else(|| lookup(Class::Config))
        })
    }

    fn has_persistent_lag(&self, object: &Secret, now: Timestamp) -> bool {
        let is_late = now.secs().saturating_sub(object.meta.updated_at.secs()) >= LAG_WARN_SECS;
        self.holdings(object).into_iter().filter_map(|holding| holding.lag).any(|lag| match lag {
            Lag::NodeDown
            | Lag::VolumeFrozen
            | Lag::Lost
            | Lag::NeedsRestart
            | Lag::RestartFailed(_) => true,
            Lag::Delivering | Lag::Unconfirmed | Lag::AwaitsRestart => is_late,
            Lag::Pinned => false,
        })
    }
}
