//! Decides where each holder stands. Every screen, `--wait`, canaries and schedules rely on this.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{NodeId, ObjectId, ServiceId};
use crate::number::saturate;
use crate::schedule::desired_tasks;
use crate::secret::{Secret, VersionRef};
use crate::service::container_name::ContainerName;
use crate::service::holder::{Cause, HolderState, certificate_slot};
use crate::service::task::{HeldVersion, Task, TaskState};
use crate::service::volume::{
    HolderKind, OnRotation, Proof, ReportedHolder, VolumeUse, swarm_slot,
};
use crate::service::{Cause as UpdateCause, Delivery, Follow, Grant, Progress, Service, Update};
use crate::state::workload::TaskCertificateState;
use crate::state::{CanaryOrders, State};
use crate::words::quoted;

/// The holders of a secret or config in one service or volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HolderGroup {
    pub holders: Vec<Holder>,
    /// The number of tasks that should run, and are neither running nor listed.
    pub missing: u64,
}

/// A task, volume, container or systemd unit that holds a version, or should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub kind: HolderKind,
    pub name: String,
    pub node: NodeId,
    /// The versions that it uses, starting with that of its main grant.
    pub held: Vec<u32>,
    /// The version that its main grant should deliver. A grant of `current` is the main one.
    pub expected: Option<u32>,
    pub is_canary: bool,
    pub state: HolderState,
    pub cause: Option<Cause>,
    /// The versions that must stay valid for it.
    pub(crate) needed: Vec<HeldVersion>,
}

/// The versions that the grants of one object should deliver to a holder.
#[derive(Clone, Default)]
struct Desired {
    /// The version of the main grant is first.
    versions: Vec<HeldVersion>,
    /// The label or number that the main grant follows, unless that is `current`.
    exempt: Option<VersionRef>,
    is_canary: bool,
    is_delivery_only: bool,
}

/// The desired versions of each copy of a volume, and the cause of any delay.
type Copies = BTreeMap<(ServiceId, NodeId), (Desired, Option<Cause>)>;

/// A volume on one node, as that node reports it.
#[derive(Clone, Copy)]
struct NodeVolume<'a> {
    node: NodeId,
    usage: &'a VolumeUse,
    are_restarts_paused: bool,
}

/// A node's report on one holder and one object.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Evidence<'a> {
    kind: HolderKind,
    name: String,
    node: NodeId,
    /// The versions that it was given, and those that its program last opened.
    given: &'a [HeldVersion],
    opened: &'a [HeldVersion],
    /// Why it is not running properly.
    failure: Option<Cause>,
    /// Why its files are not the desired ones.
    delay: Option<Cause>,
    /// The restart or signal that is still outstanding.
    action: Option<Cause>,
    has_copies: bool,
    is_notified: bool,
    is_observed: bool,
    is_delivery_only: bool,
}

impl Evidence<'_> {
    /// Compares the evidence with the desired versions.
    fn assess(mut self, desired: &Desired) -> Holder {
        self.is_delivery_only |= desired.is_delivery_only;
        let state = self.state(desired);
        let cause = self.cause(state, desired);

        // A holder that only needs its files delivered does not keep a version valid, unless
        // something is still pending for it.
        let is_waived = self.is_delivery_only && !cause.as_ref().is_some_and(Cause::is_pending);
        let needed = if is_waived { Vec::new() } else { [self.given, self.opened].concat() };

        // A failing holder is listed under the versions that it failed with.
        let opened = if state == HolderState::Failing { &[] } else { self.opened };
        Holder {
            kind: self.kind,
            name: self.name,
            node: self.node,
            held: desired.in_display_order(HeldVersion::in_use(self.given, opened)),
            expected: desired.versions.first().map(|main| main.version),
            is_canary: desired.is_canary,
            state,
            cause,
            needed,
        }
    }

    fn state(&self, desired: &Desired) -> HolderState {
        let has_opened_other = !desired.covers(self.opened);
        if self.failure.is_some() {
            HolderState::Failing
        } else if self.delay.is_some() {
            HolderState::Behind
        } else if has_opened_other && !self.is_delivery_only {
            HolderState::Stale
        } else if has_opened_other || self.opened.is_empty() {
            HolderState::Delivered
        } else {
            HolderState::Opened
        }
    }

    /// Returns the most useful explanation for a state.
    fn cause(&self, state: HolderState, desired: &Desired) -> Option<Cause> {
        match state {
            HolderState::Failing => self.failure.clone(),
            HolderState::Behind => self.delay.clone(),
            _ if self.action.is_some() => self.action.clone(),
            HolderState::Stale if self.has_copies => Some(Cause::Copied),
            HolderState::Stale if !self.is_observed => Some(Cause::Assumed),
            HolderState::Stale if self.is_notified => Some(Cause::IgnoredSignal),
            HolderState::Stale => Some(Cause::NotNotified),
            _ if let Some(version) = &desired.exempt => Some(Cause::Exempt(version.clone())),
            HolderState::Delivered if self.is_delivery_only => Some(Cause::DeliveryOnly),
            HolderState::Delivered if !self.is_observed => Some(Cause::Unobserved),
            HolderState::Delivered | HolderState::Opened => None,
        }
    }
}

impl Desired {
    /// `canary` returns the version that a grant delivers to this holder during a canary.
    fn new(
        object: &Secret,
        grants: &[&Grant],
        mut canary: impl FnMut(&Grant) -> Option<u32>,
    ) -> Self {
        let Some(main) = grants.first() else {
            // A holder whose grant or service was removed is fine until the next rotation.
            let current = HeldVersion::new(object.id, object.current());
            let standby = HeldVersion { version: object.standby(), is_standby: true, ..current };
            return Self { versions: vec![current, standby], ..Self::default() };
        };
        let is_canary = main.follows_current() && canary(main).is_some();
        let versions = grants.iter().filter_map(|grant| {
            let resolved = object.resolve(&grant.version)?.number;
            Some(grant.held(canary(grant).unwrap_or(resolved)))
        });
        Self {
            versions: versions.collect(),
            exempt: (!main.follows_current()).then(|| main.version.clone()),
            is_canary,
            is_delivery_only: grants.iter().all(|grant| grant.is_delivery_only),
        }
    }

    /// Returns the distinct numbers of versions: outdated ones first, then that of the main grant,
    /// and those held as `standby` last.
    fn in_display_order(&self, mut versions: Vec<HeldVersion>) -> Vec<u32> {
        let main = self.versions.first();
        versions.sort_by_key(|held| {
            (held.is_standby, self.versions.contains(held), Some(held) != main)
        });
        let mut listed = BTreeSet::new();
        versions.iter().map(|held| held.version).filter(|number| listed.insert(*number)).collect()
    }

    fn covers(&self, versions: &[HeldVersion]) -> bool {
        versions.iter().all(|held| self.versions.contains(held))
    }
}

impl Holder {
    pub fn is_pending(&self) -> bool {
        self.cause.as_ref().is_some_and(Cause::is_pending)
    }

    pub fn has_failed(&self) -> bool {
        self.cause.as_ref().is_some_and(Cause::has_failed)
    }

    pub fn needs_operator(&self) -> bool {
        self.cause.as_ref().is_some_and(Cause::needs_operator)
    }

    /// Returns the versions that it uses besides the expected one, even if its node is down.
    pub(crate) fn other_versions(&self) -> impl Iterator<Item = u32> {
        self.needed.iter().map(|held| held.version).filter(|number| Some(*number) != self.expected)
    }

    /// Returns whether it counts as a holder. A volume's copy on a node never does.
    pub fn is_counted(&self) -> bool {
        self.kind != HolderKind::Volume
    }

    /// Returns whether a screen names it. A volume's copy is named while it is behind.
    pub fn is_listed(&self) -> bool {
        self.is_counted() || self.state == HolderState::Behind
    }

    /// Describes a volume's copy that does not have the newest files.
    pub(super) fn copy_behind(name: &str, node: NodeId, cause: Cause) -> Self {
        Self {
            kind: HolderKind::Volume,
            name: name.to_owned(),
            node,
            held: Vec::new(),
            expected: None,
            is_canary: false,
            state: HolderState::Behind,
            cause: Some(cause),
            needed: Vec::new(),
        }
    }

    /// Returns the reason for its state and, if it is stale, what to do about it. The text is empty
    /// if there is nothing to explain.
    pub fn reason(&self) -> String {
        let Some(cause) = &self.cause else { return String::new() };
        if self.state != HolderState::Stale || cause.is_pending() || *cause == Cause::Copied {
            return cause.to_string();
        }

        // The name of a task, or of a Swarm container, starts with that of its service.
        let service = self.name.split('.').next().unwrap_or_default();
        let advice = match self.kind {
            HolderKind::Container if swarm_slot(&self.name).is_some() => format!(
                "'docker service update --force {}', or add the container label \
                 coffer.on-rotation=restart",
                quoted(service)
            ),
            HolderKind::Container => {
                let command = ContainerName::parse(&self.name).command("restart");
                format!("'{command}', or add the label coffer.on-rotation=restart")
            }
            HolderKind::Unit => format!(
                "'systemctl restart {}', or set Environment=COFFER_ON_ROTATION=restart",
                quoted(&self.name)
            ),
            HolderKind::Task | HolderKind::Volume => {
                format!("'coffer service update --force {service}'")
            }
        };
        format!("{cause}; restart it with {advice}")
    }
}

impl State {
    /// Returns the holders of an object, by the name of their service or volume.
    pub fn holders(&self, object: &Secret) -> BTreeMap<String, HolderGroup> {
        let services = self.services_holding(object.id);
        self.holders_among(object, services, self.reported_holders(object.id))
    }

    /// Like `holders`, but considers only these services, and the containers and units in
    /// `reports`.
    fn holders_among<'a>(
        &self,
        object: &Secret,
        services: impl IntoIterator<Item = ServiceId>,
        reports: impl Iterator<Item = (NodeId, &'a VolumeUse, &'a ReportedHolder)>,
    ) -> BTreeMap<String, HolderGroup> {
        // Assess the tasks first, because a container depends on the copy of its volume on its
        // node.
        let mut groups = BTreeMap::<_, HolderGroup>::new();
        let mut by_copy = BTreeMap::new();
        for id in services {
            if let Some(group) = self.task_holders(id, object, &mut by_copy) {
                groups.insert(self.holder_name(id), group);
            }
        }

        // `are_restarts_paused` reads the reports of all nodes, so its results are cached.
        let mut pause_cache = BTreeMap::new();
        for (node, usage, reported) in reports {
            let given = reported.given(object.id);
            if given.is_empty() {
                continue;
            }

            // A container can outlive its volume's copy, or the volume itself. It then takes part
            // in no canary, and has no delay to inherit.
            let volume = self.service_named(&usage.volume);
            let copy = volume.and_then(|volume| by_copy.get(&(volume.id, node))).cloned();
            let (desired, delay) = copy.unwrap_or_else(|| {
                let grants = grants_of(volume, object.id);
                (Desired::new(object, &grants, |_| None), None)
            });

            let are_restarts_paused = *pause_cache
                .entry((&usage.volume, usage.is_rollback, usage.is_needed))
                .or_insert_with(|| self.are_restarts_paused(usage));
            let is_outdated = !desired.covers(HeldVersion::of_object(&reported.held, object.id));
            let node_volume = NodeVolume { node, usage, are_restarts_paused };
            let mut evidence = self.holder_evidence(node_volume, reported, is_outdated);
            evidence.given = given;
            evidence.opened = HeldVersion::of_object(&reported.opened, object.id);

            // Until the volume has the new files, its holders wait for the same reason as its copy.
            if !desired.covers(HeldVersion::of_object(&usage.shown, object.id)) {
                evidence.delay = evidence.delay.or(delay).or(Some(Cause::Delivering));
            }

            groups.entry(usage.volume.clone()).or_default().holders.push(evidence.assess(&desired));
        }

        groups
    }

    /// Returns the tasks of a service or the copies of a volume, or `None` if it has nothing to do
    /// with the object. Also records the desired versions and the delay of each in `by_copy`, for
    /// the containers and units that read from it.
    fn task_holders(
        &self,
        id: ServiceId,
        object: &Secret,
        by_copy: &mut Copies,
    ) -> Option<HolderGroup> {
        let mut orders = CanaryOrders::default();
        let service = self.services.get(id.object()).map(AsRef::as_ref);
        let name = self.holder_name(id);
        let grants = grants_of(service, object.id);

        let mut holders = Vec::new();
        for task in self.tasks.live(id) {
            let desired = Desired::new(object, &grants, |grant| {
                let version = self.canary_version_for(task, grant, &mut orders)?;
                self.gets_live_updates(task).then_some(version)
            });
            let mut evidence = self.task_evidence(task, &name, object.id);
            if evidence.given.is_empty() && grants.is_empty() {
                continue;
            }

            // The task is up to date if it has all of the desired versions, and no others.
            let is_complete = grants.is_empty()
                || desired.versions.iter().all(|held| evidence.given.contains(held));
            evidence.delay = if is_complete && desired.covers(evidence.given) {
                self.doubt_about(task, &name, evidence.given)
            } else {
                Some(self.task_delay(service, task, object))
            };

            let is_settling = service.is_some_and(|service| is_monitored(service, task));
            evidence.action = is_settling.then_some(Cause::Settling);
            let delay = evidence.delay.clone();
            holders.push(evidence.assess(&desired));
            by_copy.insert((id, task.node), (desired, delay));
        }

        // A long-running service also accounts for the tasks that should be running, but are not.
        let mut missing = 0;
        if let Some(service) = service
            && !grants.is_empty()
            && !service.spec.is_job()
        {
            // Tasks that have ended take part in no canary.
            let desired = Desired::new(object, &grants, |_| None);
            let ended = self.unreplaced_tasks(service, object).into_iter();
            holders.extend(ended.map(|evidence| evidence.assess(&desired)));
            let listed = saturate::<u64>(holders.len());
            missing = desired_tasks(self, service).saturating_sub(listed);
        }

        let is_relevant = !grants.is_empty() || !holders.is_empty();
        is_relevant.then_some(HolderGroup { holders, missing })
    }

    /// Returns the holders of a task's certificate: the task, or a volume and its holders.
    pub fn certificate_holders(
        &self,
        certificate: &TaskCertificateState<'_>,
        now_secs: u64,
    ) -> Vec<Holder> {
        let TaskCertificateState { service, task, grant, record, .. } = certificate;
        let slot = certificate_slot(&grant.target);
        let current =
            record.map(|record| HeldVersion::of_certificate(&grant.target, record.serial));
        let desired = Desired { versions: Vec::from_iter(current), ..Desired::default() };

        let delay = if self.is_ready(task.node) {
            (!certificate.is_current(self, now_secs)).then_some(Cause::Delivering)
        } else {
            Some(Cause::NodeDown)
        };

        // An error counts only once the task has the newest files.
        let error = certificate.holding.map(|holding| &holding.report.error);
        let failure = error.filter(|error| !error.is_empty() && delay.is_none());
        let name = service.spec.name.as_str();
        let mut all_evidence = vec![Evidence {
            failure: failure.cloned().map(Cause::Failed),
            is_notified: grant.notifies(),
            ..self.task_evidence(task, name, slot)
        }];

        // Containers and units report a volume's certificates under the ID of the volume.
        let id = service.id.object();
        if let Some(usage) = self.volume_report(task.node).and_then(|report| report.volume(name)) {
            let node_volume = NodeVolume { node: task.node, usage, are_restarts_paused: false };
            let reports = usage.holders.iter();
            let holders = reports.map(|holder| (holder, HeldVersion::of_object(&holder.held, id)));
            for (reported, given) in holders.filter(|(_, given)| !given.is_empty()) {
                let is_outdated = !given.iter().all(|held| usage.shown.contains(held));
                let opened = HeldVersion::of_object(&reported.opened, slot);
                let evidence = self.holder_evidence(node_volume, reported, is_outdated);
                all_evidence.push(Evidence { opened, ..evidence });
            }
        }

        // They all read the task's files, so they share its delay.
        let given = &desired.versions;
        all_evidence
            .into_iter()
            .map(|evidence| Evidence { given, delay: delay.clone(), ..evidence }.assess(&desired))
            .collect()
    }

    /// Returns each holder of a volume by node and name, in its most serious state for any file.
    pub fn volume_holders(
        &self,
        volume: &Service,
        now_secs: u64,
    ) -> BTreeMap<(NodeId, String), Holder> {
        let name = volume.spec.name.as_str();
        let mut reports = Vec::new();
        for (node, usage) in self.volume_uses(name) {
            reports.extend(usage.holders.iter().map(|reported| (node, usage, reported)));
        }
        if reports.is_empty() {
            return BTreeMap::new();
        }

        // A program may still have a file open that the volume no longer has.
        let opened = reports.iter().flat_map(|(.., reported)| &reported.opened);
        let mut objects: BTreeSet<_> = opened.map(|held| held.object).collect();
        objects.extend(volume.spec.task.grants.iter().map(|grant| grant.object));
        let groups = objects.into_iter().filter_map(|id| {
            let object = self.any_value(id)?;
            self.holders_among(object, [volume.id], reports.iter().copied()).remove(name)
        });

        let certified = self
            .task_certificates(volume)
            .flat_map(|certificate| self.certificate_holders(&certificate, now_secs));

        // Start with every reported holder, and let each file make its state worse.
        let mut worst = BTreeMap::new();
        for (node, usage) in self.volume_uses(name) {
            let holders = self.assess_names(volume, node, usage);
            worst.extend(holders.map(|holder| ((node, holder.name.clone()), holder)));
        }

        // A pending holder outranks one that is not. Otherwise the more serious state wins.
        for holder in groups.flat_map(|group| group.holders).chain(certified) {
            if let Some(existing) = worst.get_mut(&(holder.node, holder.name.clone()))
                && existing.kind == holder.kind
                && (existing.is_pending(), existing.state) < (holder.is_pending(), holder.state)
            {
                *existing = holder;
            }
        }

        worst
    }

    /// Assesses a volume's holders on one node for changes that no single secret's versions show,
    /// such as a folder that has gained or lost a secret.
    fn assess_names(
        &self,
        volume: &Service,
        node: NodeId,
        usage: &VolumeUse,
    ) -> impl Iterator<Item = Holder> {
        // The volume's own ID stands for its certificates.
        let object_ids = |versions: &[HeldVersion]| -> BTreeSet<_> {
            versions.iter().map(|held| held.object).filter(|id| *id != volume.id.object()).collect()
        };
        let shown = object_ids(&usage.shown);

        // The node reports its copy and its holders separately, so the latter may lag.
        let mut copies = self.tasks.live(volume.id).filter(|task| task.node == node);
        let is_report_late = !volume.spec.live_folders().is_empty()
            && !shown.is_empty()
            && copies.any(|task| object_ids(&task.held) != shown);

        let node_volume =
            NodeVolume { node, usage, are_restarts_paused: self.are_restarts_paused(usage) };
        usage.holders.iter().map(move |reported| {
            let awaits_restart = reported.awaits_restart && reported.failure.is_none();
            let restarts_on_rotation = reported.on_rotation == OnRotation::Restart;
            let is_outdated =
                awaits_restart || (restarts_on_rotation && reported.has_old_variables);
            let mut evidence = self.holder_evidence(node_volume, reported, is_outdated);
            if is_report_late {
                evidence.delay.get_or_insert(Cause::Delivering);
            }
            // The evidence has no versions, so there are none to compare it with.
            let mut holder = evidence.assess(&Desired::default());

            // A program keeps its variables until it is restarted.
            let is_stale = reported.has_old_variables && !reported.is_delivery_only;
            if is_stale && holder.state == HolderState::Delivered {
                holder.state = HolderState::Stale;
                // Only an outdated holder has a restart or signal pending that explains this.
                let pending = holder.cause.take_if(|_| is_outdated);
                holder.cause = pending.or(Some(Cause::NotNotified));
            }
            holder
        })
    }

    /// Counts the holders in each state. A program counts once for each object and certificate.
    pub fn count_holders(&self, now_secs: u64) -> BTreeMap<HolderState, u64> {
        let objects: BTreeSet<_> = self.granted.iter().map(|(object, _)| *object).collect();
        let objects = objects.into_iter().filter_map(|id| self.any_value(id));
        let groups = objects.flat_map(|object| self.holders(object).into_values());
        let certificates = self.services.iter().flat_map(|service| self.task_certificates(service));
        let certified =
            certificates.flat_map(|certificate| self.certificate_holders(&certificate, now_secs));
        let mut counts = BTreeMap::<_, u64>::new();
        for holder in groups.flat_map(|group| group.holders).chain(certified) {
            let count = counts.entry(holder.state).or_default();
            *count = count.saturating_add(holder.is_counted().into());
        }
        counts
    }

    fn task_evidence<'a>(&self, task: &'a Task, service: &str, object: ObjectId) -> Evidence<'a> {
        let spec = self.task_spec(task);
        let is_volume = self.volume_of(task).is_some();
        let is_unobserved = self.is_on_engine(task)
            || spec.is_some_and(|spec| spec.delivery == Delivery::Memory)
            || self.volume_report(task.node).is_some_and(|report| report.tasks_unaudited);
        Evidence {
            kind: if is_volume { HolderKind::Volume } else { HolderKind::Task },
            name: task.name(service),
            node: task.node,
            given: HeldVersion::of_object(&task.held, object),
            opened: HeldVersion::of_object(&task.opened, object),
            failure: None,
            delay: None,
            action: None,
            has_copies: false,
            is_notified: spec.is_some_and(|spec| matches!(spec.follow, Follow::Live(Some(_)))),
            is_observed: is_volume || !is_unobserved,
            is_delivery_only: false,
        }
    }

    /// Describes a container or unit, without any versions. `is_outdated` means that it was last
    /// started or signaled with versions other than the desired ones.
    fn holder_evidence(
        &self,
        node_volume: NodeVolume<'_>,
        reported: &ReportedHolder,
        is_outdated: bool,
    ) -> Evidence<'static> {
        let NodeVolume { node, usage, are_restarts_paused } = node_volume;
        let is_ready = self.is_ready(node);
        let failure = match &reported.failure {
            None => None,
            // A failure that the node reported before it went down may be over.
            Some(_) if !is_ready => None,
            // Blame the newest versions only if the holder has tried them.
            Some(failure) if !is_outdated && self.has_tried_newest(usage, reported) => {
                Some(Cause::Failed(failure.reason.clone()))
            }
            Some(_) if !reported.dependency.is_empty() => {
                Some(Cause::AwaitsDependency(reported.dependency.clone()))
            }
            Some(failure) if failure.is_down => Some(Cause::Stopped(failure.reason.clone())),
            Some(_) => Some(Cause::Recovering),
        };

        let mut action =
            if is_outdated { pending_action(reported, are_restarts_paused) } else { None };
        if reported.proof == Proof::Pending {
            action.get_or_insert(Cause::Settling);
        }

        Evidence {
            kind: reported.kind,
            name: reported.name.clone(),
            node,
            given: &[],
            opened: &[],
            failure,
            delay: (!is_ready).then_some(Cause::NodeDown),
            action,
            has_copies: reported.has_copies,
            is_notified: reported.on_rotation == OnRotation::Signal,
            is_observed: !reported.is_unobserved,
            is_delivery_only: reported.is_delivery_only,
        }
    }

    /// Finds the tasks that failed after a rotation or were stopped by an update, and have not been
    /// replaced yet.
    fn unreplaced_tasks(&self, service: &Service, object: &Secret) -> Vec<Evidence<'_>> {
        let spec = &service.spec;
        // Numbers start at 1, so this object has only ever had its first version.
        let was_never_rotated = object.current() == 1 && object.next == 2;
        if spec.is_volume() || was_never_rotated {
            return Vec::new();
        }

        // Keep the newest task of each slot. The slots of a global service are its nodes.
        let mut tasks: Vec<_> = self.tasks.of_service(service.id).collect();
        tasks.sort_by_key(|task| task.created_index);
        let slot = |task: &Task| (task.slot, spec.is_global().then_some(task.node));
        let newest: BTreeMap<_, _> = tasks.into_iter().map(|task| (slot(task), task)).collect();

        let will_restart = spec.restart.retries_forever();
        let is_updating = service.update.as_ref().is_some_and(Update::is_in_progress);
        // Ignore the slots that were scaled away.
        let retained = newest
            .into_values()
            .filter(|task| task.desired < TaskState::Remove && task.slot <= spec.replicas);

        let mut unreplaced = Vec::new();
        for task in retained {
            let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            let evidence = self.task_evidence(task, spec.name.as_str(), object.id);
            if task.status.state == TaskState::Shutdown && is_updating {
                unreplaced.push(Evidence { delay: Some(Cause::AwaitsRestart), ..evidence });
            } else if has_failed && task.status.at >= object.meta.updated_at {
                // The task's own error is left out, because it can quote a health check's output.
                let reason = format!("it failed; see: coffer service ps {}", spec.name);
                unreplaced.push(Evidence { failure: Some(Cause::Failed(reason)), ..evidence });
            } else if has_failed && will_restart {
                unreplaced.push(Evidence { failure: Some(Cause::Recovering), ..evidence });
            }
        }
        unreplaced
    }

    pub(super) fn gets_live_updates(&self, task: &Task) -> bool {
        task.desired == TaskState::Running
            && !self.is_on_engine(task)
            && self.task_spec(task).is_some_and(|spec| matches!(spec.follow, Follow::Live(_)))
    }

    /// Returns why a task that is recorded with the desired versions cannot be relied on yet.
    fn doubt_about(&self, task: &Task, service: &str, given: &[HeldVersion]) -> Option<Cause> {
        if !self.is_ready(task.node) {
            return Some(Cause::NodeDown);
        }
        if task.desired == TaskState::Running && task.status.state < TaskState::Running {
            return Some(Cause::Starting);
        }
        let usage = self.volume_report(task.node)?.volume(service)?;
        given.iter().any(|held| usage.predates(*held)).then_some(Cause::Unconfirmed)
    }

    /// Explains why a task does not have the desired versions. `service` is `None` if the task's
    /// service has been removed.
    fn task_delay(&self, service: Option<&Service>, task: &Task, object: &Secret) -> Cause {
        if !self.is_ready(task.node) {
            return Cause::NodeDown;
        }
        if self.is_frozen(task.service) {
            return Cause::FrozenByCase;
        }
        let is_failed_copy = self.volume_of(task).is_some() && !task.status.error.is_empty();
        if is_failed_copy || self.is_displaced(task) {
            return Cause::VolumeFrozen;
        }
        let Some(service) = service.filter(|_| task.desired == TaskState::Running) else {
            return Cause::Stopping;
        };

        // A task with an older spec has to be replaced, even if it gets live updates.
        let is_live = self.gets_live_updates(task) && task.spec_index == service.spec_index;
        let is_paused =
            service.update.as_ref().is_some_and(|update| update.progress == Progress::Paused);
        if task.status.state < TaskState::Running {
            Cause::Starting
        } else if task.held.contains(&HeldVersion::new(object.id, HeldVersion::LOST)) {
            Cause::Lost
        } else if is_live && task.seen >= object.meta.version_index && !service.spec.is_volume() {
            // The node has seen the change, and still reports other versions.
            Cause::LoadFailed
        } else if is_live {
            Cause::Delivering
        } else if service.spec.is_job() {
            Cause::JobRunning
        } else if is_paused {
            Cause::UpdatePaused
        } else {
            Cause::AwaitsRestart
        }
    }
}

/// Returns the restart or signal that an outdated holder waits for, or what prevents it.
fn pending_action(holder: &ReportedHolder, is_paused: bool) -> Option<Cause> {
    let ReportedHolder { missing_value, missing_volume, dependency, .. } = holder;
    Some(match holder.on_rotation {
        OnRotation::Restart if !missing_value.is_empty() => {
            Cause::LacksValue(missing_value.clone())
        }
        OnRotation::Restart if !missing_volume.is_empty() => {
            Cause::LacksVolume(missing_volume.clone())
        }
        OnRotation::Restart if is_paused => Cause::RestartsPaused,
        OnRotation::Restart if !dependency.is_empty() => {
            Cause::AwaitsDependency(dependency.clone())
        }
        OnRotation::Restart => Cause::AwaitsRestart,
        OnRotation::Signal => Cause::Settling,
        OnRotation::Nothing => return None,
    })
}

/// Returns whether a task was started for new versions, by an update that may still fail.
fn is_monitored(service: &Service, task: &Task) -> bool {
    service.spec.task.follow == Follow::Restart
        && service.update.as_ref().is_some_and(|update| {
            update.cause == UpdateCause::Values
                && update.is_in_progress()
                && task.created_index > update.since
        })
}

/// Returns the grants that deliver an object as a file, starting with the main one.
fn grants_of(service: Option<&Service>, object: ObjectId) -> Vec<&Grant> {
    let grants = service.into_iter().flat_map(|service| &service.spec.task.grants);
    let mut grants: Vec<_> =
        grants.filter(|grant| grant.object == object && grant.is_file()).collect();
    grants.sort_by_key(|grant| (!grant.follows_current(), grant.is_standby()));
    grants
}
