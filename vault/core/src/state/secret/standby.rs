//! Decides whether a scheduled rotation may disable older versions, and activate a new one.

use std::collections::BTreeSet;

use crate::id::{NodeId, ObjectId, ServiceId};
use crate::limits::LAG_WARN_SECS;
use crate::node::NodeStatus;
use crate::secret::Secret;
use crate::secret::canary::Failure;
use crate::secret::rotation::RoundStep;
use crate::service::holder::{Cause, HolderState};
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::volume::{HolderKind, VolumeUse};
use crate::service::{Grant, Service};
use crate::state::{Holder, State};
use crate::words::quoted;

/// The time that an open may take to be reported.
const STALE_GRACE_SECS_MIN: u64 = 5;
/// A stale holder has the schedule's interval, divided by this, to reload before it is reported.
const STALE_GRACE_DIVISOR: u64 = 10;

/// Something that a round must wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state) struct Blocker {
    /// The service or volume, and a stable reason that says what to do.
    pub(in crate::state) cause: Failure,
    /// How long the round waits before it reports this as a problem.
    pub(in crate::state) grace_secs: u64,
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
            .filter(|service| !self.is_left_behind(secret, service.id))
            .filter_map(|service| find_pinned_grant(service, secret));
        let canary = secret.canary_version().map(|version| {
            let reason =
                format!("a canary is testing version {version}: wait for it, or roll it back");
            new_blocker("", reason, LAG_WARN_SECS)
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

    /// Returns the holder or grant that a running round is waiting for.
    pub fn round_waits_for(&self, secret: &Secret) -> Option<Failure> {
        let rotation = secret.rotation().filter(|rotation| rotation.paused_index.is_none())?;
        let blocker = match rotation.step {
            RoundStep::Waiting => self.dependent_on_older(secret),
            RoundStep::Testing { .. } => self.lacking_pending(secret),
            RoundStep::Idle | RoundStep::Canary { .. } | RoundStep::Halted { .. } => None,
        };
        blocker.map(|blocker| blocker.cause)
    }

    /// Returns whether a task on a lost node must not be orphaned. It may still be running with a
    /// scheduled secret, and its record is what keeps that version valid.
    pub(crate) fn is_awaited_by_rotation(&self, task: &Task) -> bool {
        let is_scheduled =
            |id: ObjectId| self.any_value(id).is_some_and(|object| object.rotation().is_some());
        self.is_unreachable(task.node) && task.held.iter().any(|held| is_scheduled(held.object))
    }

    /// Returns whether a task was given up while its node is unreachable, and so may still be
    /// running.
    pub(super) fn is_lost(&self, task: &Task) -> bool {
        task.status.state == TaskState::Orphaned && self.is_unreachable(task.node)
    }

    /// Returns whether a node is still a member, but has stopped reporting.
    pub(in crate::state) fn is_unreachable(&self, node: NodeId) -> bool {
        self.node(node).is_some() && !self.is_ready(node)
    }
}

impl HolderSearch<'_> {
    /// Returns the most urgent blocker among all holders, or `None` if the round may go on.
    fn run(&self) -> Option<Blocker> {
        let Self { state, secret, .. } = self;
        // An operator has told this round not to wait for its holders.
        if secret.rotation().is_some_and(|rotation| rotation.is_forced) {
            return None;
        }

        let mut services = state.services_holding(secret.id);
        services.retain(|service| !state.is_left_behind(secret, *service));

        // Tasks that have exited count, because a volume's files outlive its task.
        let tasks = services.iter().flat_map(|service| state.tasks.of_service(*service));
        let reporting_nodes = state.volume_reports.holding(secret.id).map(|(node, _)| node);
        let nodes: BTreeSet<_> = tasks.map(|task| task.node).chain(reporting_nodes).collect();

        let mut blockers = Vec::new();
        let groups = state.holders(secret);
        for (name, group) in groups.iter().filter(|(name, _)| self.waits_for(name)) {
            let holders = group.holders.iter();
            blockers.extend(holders.filter_map(|holder| self.holder_blocker(name, holder)));
        }

        // The known holders are not enough: a node may have some that it has not reported.
        blockers.extend(services.iter().filter_map(|service| self.find_task_blocker(*service)));
        blockers.extend(nodes.into_iter().filter_map(|node| self.find_volume_blocker(node)));
        most_urgent(blockers.into_iter())
    }

    fn waits_for(&self, service: &str) -> bool {
        self.state
            .service_named(service)
            .is_none_or(|service| !self.state.is_left_behind(self.secret, service.id))
    }

    fn covers(&self, held: &HeldVersion) -> bool {
        (held.object, held.is_standby) == (self.expected.object, self.expected.is_standby)
    }

    fn is_behind(&self, held: &[HeldVersion]) -> bool {
        held.iter().any(|held| self.covers(held) && *held != self.expected)
    }

    /// Finds a task that may have a version that its node has not reported.
    fn find_task_blocker(&self, id: ServiceId) -> Option<Blocker> {
        let Self { state, secret, expected } = self;
        let service = state.services.get(id.object());
        // A round does not wait for jobs to receive the pending version.
        if expected.is_standby && service.is_some_and(|service| service.spec.is_job()) {
            return None;
        }

        let mut grants =
            service.iter().flat_map(|service| service.task_specs()).flat_map(|spec| &spec.grants);
        let is_granted = grants.any(|grant| grant.delivers(expected));
        // A task that has not seen this log index may still get an unexpected version.
        let moved_index = state.last_move(secret, id, |number| number != expected.version);

        let blocking = state.tasks.of_service(id).filter(|task| {
            let is_in_transit =
                !expected.is_standby && state.may_hold_unreported(task) && task.seen < moved_index;
            // Such a task was orphaned before the secret had a schedule.
            let is_lost = is_granted && state.is_lost(task);
            is_in_transit || is_lost
        });

        // Prefer a node that is down (`false` sorts first), because that is reported at once.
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
        let mut blockers = Vec::new();

        // A container or unit may have started with these versions since the report.
        let mut volumes = report.volumes.iter();
        if let Some(usage) =
            volumes.find(|usage| self.is_behind(&usage.shown) && self.waits_for(&usage.volume))
        {
            let holder = format!("volume {}", usage.volume);
            let advice = "check that node's log";
            blockers.push(self.lagging_holder_blocker(&usage.volume, &holder, node, advice));
        }

        if let Some(reason) = report.incomplete_reason(|usage| self.is_relevant(usage)) {
            let advice = format!("repair that node ({reason})");
            blockers.push(self.lagging_holder_blocker("", "a container or unit", node, &advice));
        }

        most_urgent(blockers.into_iter())
    }

    /// Returns whether a volume may have holders that the round must wait for.
    fn is_relevant(&self, usage: &VolumeUse) -> bool {
        let consumed = usage.holders.iter().flat_map(|holder| &holder.held);
        let is_held = usage.shown.iter().chain(consumed).any(|held| self.covers(held));
        (is_held || self.state.may_omit(usage, self.secret.id)) && self.waits_for(&usage.volume)
    }

    /// Returns a blocker if the round must wait for this holder in the service or volume `service`.
    fn holder_blocker(&self, service: &str, holder: &Holder) -> Option<Blocker> {
        // A round does not wait for jobs to receive the pending version.
        let is_job = self.state.service_named(service).is_some_and(|found| found.spec.is_job());
        if self.expected.is_standby && is_job {
            return None;
        }

        // A failing holder may need a rollback to the version that the round would disable.
        let may_fail =
            holder.state == HolderState::Failing || holder.cause == Some(Cause::Settling);
        let needs_previous = may_fail && !self.expected.is_standby;
        if !needs_previous && !self.is_behind(&holder.needed) {
            return None;
        }

        // A stale holder has the new files, but its program has not opened them.
        let is_stale = holder.state == HolderState::Stale && !holder.is_pending();
        let description = if holder.kind == HolderKind::Task && !is_stale {
            format!("a task of {service}")
        } else {
            format!("{} {}", holder.kind, holder.name)
        };

        let advice = if is_stale { holder.reason() } else { advice_for(service, holder) };
        let mut blocker = self.lagging_holder_blocker(service, &description, holder.node, &advice);
        if is_stale {
            // The program may still reload by itself, so give it a part of the interval.
            blocker.grace_secs = self.secret.rotation().map_or(0, |rotation| {
                (rotation.schedule.every_secs / STALE_GRACE_DIVISOR).max(STALE_GRACE_SECS_MIN)
            });
        } else if holder.has_failed() && holder.kind != HolderKind::Task {
            // Waiting will not help, so report it at once.
            blocker.grace_secs = 0;
        }
        Some(blocker)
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
        let force =
            format!("coffer secret rotate --generate --force {}", quoted(&self.secret.name));
        let down_advice = format!("the node is down, so start it or run 'coffer node rm {host}'");
        let advice = if is_down { &down_advice } else { advice };
        new_blocker(
            service,
            format!("{holder} on {host} {problem}: {advice}. To go on without it: {force}"),
            if is_down { 0 } else { LAG_WARN_SECS },
        )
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
    Some(new_blocker(name, reason, 0))
}

pub(super) fn new_blocker(service: &str, reason: String, grace_secs: u64) -> Blocker {
    Blocker { cause: Failure { service: service.to_owned(), reason }, grace_secs }
}

/// Returns the blocker that becomes a problem first.
fn most_urgent(blockers: impl Iterator<Item = Blocker>) -> Option<Blocker> {
    blockers.min_by_key(|blocker| blocker.grace_secs)
}

/// Says what to do about a holder that lags. The text must not vary from one moment to the next,
/// because each change to it costs a log entry.
fn advice_for(service: &str, holder: &Holder) -> String {
    match holder.kind {
        _ if holder.cause == Some(Cause::FrozenByCase) => holder.reason(),
        _ if holder.cause == Some(Cause::Stopping) => "wait for it to stop".to_owned(),
        HolderKind::Task => format!("check 'coffer service ps {service}' and that node's log"),
        HolderKind::Volume | HolderKind::Container | HolderKind::Unit => {
            format!("see 'coffer volume ps {service}'")
        }
    }
}
