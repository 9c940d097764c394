//! Decides whether a scheduled rotation may disable older versions, and activate a new one.

use std::collections::BTreeSet;

use crate::id::{NodeId, ObjectId, ServiceId};
use crate::node::NodeStatus;
use crate::secret::Secret;
use crate::secret::canary::Failure;
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::volume::{Consumer, HolderKind, OnRotation, VolumeUse};
use crate::service::{Grant, Service};
use crate::state::State;

/// Something that a round must wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state) struct Blocker {
    /// The service or volume, and a stable reason that says what to do.
    pub(in crate::state) cause: Failure,
    /// Whether it needs an operator. Other obstacles are reported only after a minute.
    pub(in crate::state) is_lasting: bool,
}

/// A search for holders that do not have the expected version.
struct HolderSearch<'a> {
    state: &'a State,
    secret: &'a Secret,
    /// The expected version. Its `is_standby` selects the grants that the search covers.
    expected: HeldVersion,
}

impl State {
    /// Returns `None` only if every version but the current one can be destroyed and disabled: no
    /// grant names one, and no task, container or unit holds or may hold one, except as `standby`.
    /// A lasting obstacle takes precedence. This runs in `apply`.
    pub(in crate::state) fn dependent_on_older(&self, secret: &Secret) -> Option<Blocker> {
        // There has never been another version.
        if (secret.current(), secret.next) == (1, 2) {
            return None;
        }
        let pins = self
            .services_granted(secret.id)
            .filter_map(|service| find_pinned_grant(service, secret));
        let canary = secret.canary_version().map(|version| {
            let reason =
                format!("a canary is testing version {version}: wait for it, or roll it back");
            new_blocker("", reason, false)
        });
        let expected = HeldVersion::new(secret.id, secret.current());
        most_urgent(pins.chain(canary).chain(HolderSearch { state: self, secret, expected }.run()))
    }

    /// Returns `None` only if every task, container and unit that was granted `standby` has the
    /// pending version. Jobs do not count.
    pub(in crate::state) fn lacking_pending(&self, secret: &Secret) -> Option<Blocker> {
        let expected =
            HeldVersion { object: secret.id, version: secret.standby(), is_standby: true };
        HolderSearch { state: self, secret, expected }.run()
    }

    /// Returns whether a task on a lost node must not be orphaned. It may still be running with a
    /// scheduled secret, and its record is what keeps that version valid.
    pub(crate) fn is_awaited_by_rotation(&self, task: &Task) -> bool {
        let is_scheduled =
            |id: ObjectId| self.any_value(id).is_some_and(|object| object.rotation().is_some());
        self.is_unreachable(task.node) && task.held.iter().any(|held| is_scheduled(held.object))
    }

    /// Returns whether a node is still a member, but has stopped reporting.
    pub(in crate::state) fn is_unreachable(&self, node: NodeId) -> bool {
        self.node(node).is_some() && !self.is_ready(node)
    }
}

impl HolderSearch<'_> {
    fn run(&self) -> Option<Blocker> {
        let state = self.state;
        let id = self.secret.id;
        let services = state.services_holding(id);
        // Tasks that have exited count, because a volume's files outlive its task.
        let tasks = services.iter().flat_map(|service| state.tasks.of_service(*service));
        let consuming = state.volume_reports.holding(id).map(|(node, _)| node);
        let nodes: BTreeSet<_> = tasks.map(|task| task.node).chain(consuming).collect();
        let task_blockers = services.iter().filter_map(|service| self.find_task_blocker(*service));
        most_urgent(
            task_blockers
                .chain(nodes.into_iter().filter_map(|node| self.find_volume_blocker(node))),
        )
    }

    fn covers(&self, held: &HeldVersion) -> bool {
        (held.object, held.is_standby) == (self.expected.object, self.expected.is_standby)
    }

    fn is_behind(&self, held: &[HeldVersion]) -> bool {
        held.iter().any(|held| self.covers(held) && *held != self.expected)
    }

    fn find_task_blocker(&self, id: ServiceId) -> Option<Blocker> {
        let Self { state, secret, expected } = self;
        let service = state.services.get(id.object());
        if expected.is_standby && service.is_some_and(|service| service.spec.is_job()) {
            return None;
        }
        let mut grants =
            service.iter().flat_map(|service| service.task_specs()).flat_map(|spec| &spec.grants);
        let is_granted = grants.any(|grant| grant.delivers(expected));
        let moved_index = state.last_move(secret, id, |number| number != expected.version);
        let blocking = state.tasks.of_service(id).filter(|task| {
            let is_in_transit =
                !expected.is_standby && state.may_hold_unreported(task) && task.seen < moved_index;
            // The task was orphaned before the secret had a schedule.
            let is_lost =
                task.status.state == TaskState::Orphaned && state.is_unreachable(task.node);
            is_in_transit || is_lost && is_granted || self.is_behind(&task.held)
        });
        let task = blocking.min_by_key(|task| (!self.is_down(task.node), task.node))?;
        let name = state.holder_name(id);
        let advice = if service.is_none() || task.desired > TaskState::Running {
            "wait for it to stop".to_owned()
        } else {
            format!("check 'coffer service ps {name}' and that node's log")
        };
        Some(self.lagging_holder_blocker(&name, &format!("a task of {name}"), task.node, &advice))
    }

    fn find_volume_blocker(&self, node: NodeId) -> Option<Blocker> {
        let report = self.state.volume_report(node)?;
        let consumer_blockers = report.volumes.iter().filter_map(|usage| {
            let outdated = usage.consumers.iter().filter(|consumer| self.is_behind(&consumer.held));
            let first = outdated.min_by_key(|consumer| !needs_manual_restart(consumer))?;
            Some(self.consumer_blocker(node, &usage.volume, first))
        });
        // A container or unit may have started with these versions since the report.
        let stale = report.volumes.iter().find(|usage| self.is_behind(&usage.shown)).map(|usage| {
            self.lagging_holder_blocker(
                &usage.volume,
                &format!("volume {}", usage.volume),
                node,
                "check that node's log",
            )
        });
        let is_relevant = |usage: &VolumeUse| {
            let consumed = usage.consumers.iter().flat_map(|consumer| &consumer.held);
            usage.shown.iter().chain(consumed).any(|held| self.covers(held))
                || self.state.may_omit(usage, self.secret.id)
        };
        let blind_spot = report.incomplete_reason(is_relevant).map(|reason| {
            self.lagging_holder_blocker(
                "",
                "a container or unit",
                node,
                &format!("repair that node ({reason})"),
            )
        });
        most_urgent(consumer_blockers.chain(stale).chain(blind_spot))
    }

    fn consumer_blocker(&self, node: NodeId, volume: &str, consumer: &Consumer) -> Blocker {
        let is_stuck =
            needs_manual_restart(consumer) || self.state.restart_failure(volume).is_some();
        let action = if is_stuck { "restart it" } else { "wait for it" };
        let advice = format!("{action}, and see 'coffer volume ps {volume}'");
        let blocker = self.lagging_holder_blocker(
            volume,
            &format!("{} {}", consumer.kind, consumer.name),
            node,
            &advice,
        );
        Blocker { is_lasting: blocker.is_lasting || is_stuck, ..blocker }
    }

    /// Describes a holder that is behind. `advice` applies unless its node is down.
    fn lagging_holder_blocker(
        &self,
        service: &str,
        holder: &str,
        node: NodeId,
        advice: &str,
    ) -> Blocker {
        let host = self.state.node_name(node);
        let is_down = self.is_down(node);
        let problem = if self.expected.is_standby {
            "may not have the new version as standby yet"
        } else {
            "may still use an old version"
        };
        let down_advice = format!("the node is down, so start it or run 'coffer node rm {host}'");
        let advice = if is_down { &down_advice } else { advice };
        new_blocker(service, format!("{holder} on {host} {problem}: {advice}"), is_down)
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.status == NodeStatus::Down)
    }
}

/// Finds a grant of a version other than the current one, whether or not the service has tasks.
fn find_pinned_grant(service: &Service, secret: &Secret) -> Option<Blocker> {
    let is_pin = |grant: &&Grant| {
        grant.object == secret.id
            && !grant.is_standby()
            && secret
                .resolve(&grant.version)
                .is_some_and(|version| version.number != secret.current())
    };
    let version = &service.spec.task.grants.iter().find(is_pin)?.version;
    let kind = service.spec.kind();
    let name = service.spec.name.as_str();
    let reason = format!(
        "{kind} {name} is pinned to @{version}: grant it the current version with 'coffer {kind} update {name}', or remove it"
    );
    Some(new_blocker(name, reason, true))
}

fn needs_manual_restart(consumer: &Consumer) -> bool {
    consumer.kind == HolderKind::Unit && consumer.on_rotation != OnRotation::Restart
}

fn new_blocker(service: &str, reason: String, is_lasting: bool) -> Blocker {
    Blocker { cause: Failure { service: service.to_owned(), reason }, is_lasting }
}

/// Returns the first persistent obstacle, or the first obstacle if none is persistent.
fn most_urgent(blockers: impl Iterator<Item = Blocker>) -> Option<Blocker> {
    blockers.min_by_key(|blocker| !blocker.is_lasting)
}
