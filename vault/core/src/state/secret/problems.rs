//! Finds the delivery problems that `coffer status` reports, and the gaps in what nodes can see.

use std::collections::BTreeSet;
use std::iter::repeat;

use crate::id::{NodeId, ObjectId};
use crate::limits::LAG_WARN_SECS;
use crate::name::SecretName;
use crate::node::{NodeStatus, Role};
use crate::secret::canary::{CanaryResult, Failure};
use crate::secret::{Class, Secret};
use crate::service::holder::HolderState;
use crate::service::task::{HeldVersion, TaskState};
use crate::service::volume::{CopyState, HolderKind, ReportedHolder, VolumeUse};
use crate::service::{Delivery, Service};
use crate::state::{State, VolumeCopy};
use crate::time::Timestamp;

/// The problems with nodes and secret rotations that `coffer status` warns about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryProblems {
    pub down_workers: Vec<String>,
    /// The secrets and configs for which some task, container or unit still has an outdated
    /// version.
    pub lagging: Vec<(Class, String)>,
    pub failed_canaries: Vec<(Class, String)>,
    pub untested_canaries: Vec<(Class, String)>,
    /// The secrets and configs that have a stale holder.
    pub stale: Vec<(Class, String)>,
    /// The secrets and configs that have a failing task.
    pub failing_tasks: Vec<(Class, String)>,
    /// The rounds that wait for a holder, but are not late yet.
    pub waiting_rounds: Vec<(SecretName, Failure)>,
    pub failing_holders: Vec<HolderProblem>,
    /// The containers and units with a label or setting that was ignored.
    pub mistyped_holders: Vec<HolderProblem>,
    /// The containers that are not restarted, because they could not start again.
    pub unrestartable_holders: Vec<HolderProblem>,
    /// The containers with a placeholder that their volume cannot fill in.
    pub holders_without_values: Vec<HolderProblem>,
    /// The containers that set a variable themselves, and get another value from their volume.
    pub overridden_holders: Vec<HolderProblem>,
    /// The nodes that cannot query Docker or systemd, each with the reason.
    pub blind_nodes: Vec<(String, String)>,
    /// The volumes whose rolling restart stopped because of a failure.
    pub failed_restarts: Vec<String>,
    /// The services with tasks that are taking a long time to stop. A removed service is listed by
    /// its ID.
    pub slow_to_stop: Vec<String>,
    pub unplaced_volumes: Vec<String>,
    pub failed_volumes: Vec<String>,
    /// What a node reports about each failed volume, by the volume's name.
    pub volume_errors: Vec<(String, String)>,
    pub retained_volumes: Vec<String>,
    /// The volumes and the services that do not have everything in their folders.
    pub incomplete_volumes: Vec<String>,
    pub incomplete_services: Vec<String>,
    /// The volumes for variables that a container mounts without getting them.
    pub unused_variables: Vec<String>,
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

/// A container or unit that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderProblem {
    pub volume: String,
    /// For example, "container web on host-1".
    pub description: String,
    /// Its name, if it is failing and stopped.
    pub stopped_name: Option<String>,
}

impl Service {
    /// Returns whether this service is supposed to have the given version, either because one of
    /// its grants resolves to it or because a canary is testing it.
    pub fn expects(&self, object: &Secret, held: &HeldVersion) -> bool {
        let version = held.version;
        let mut grants = self.spec.task.grants.iter().filter(|grant| grant.delivers(held));
        grants.any(|grant| {
            object.resolve(&grant.version).is_some_and(|resolved| resolved.number == version)
                || grant.follows_current() && object.canary_version() == Some(version)
                || held.is_standby && object.canary > 0 && object.current() == version
        })
    }
}

/// Returns whether a holder has the current version or, as `standby`, the standby version.
pub(in crate::state) fn is_latest(object: &Secret, held: &HeldVersion) -> bool {
    held.version == if held.is_standby { object.standby() } else { object.current() }
}

impl State {
    /// Returns the secret or config with this ID.
    pub fn any_value(&self, id: ObjectId) -> Option<&Secret> {
        self.secrets().get(id).or_else(|| self.configs().get(id)).map(AsRef::as_ref)
    }

    /// Returns the holders on the nodes where one of them holds a version of an object.
    pub fn reported_holders(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = (NodeId, &VolumeUse, &ReportedHolder)> {
        self.volume_reports.holding(object).flat_map(|(node, report)| {
            let uses = report.volumes.iter();
            uses.flat_map(move |usage| {
                usage.holders.iter().map(move |holder| (node, usage, holder))
            })
        })
    }

    /// Returns the versions of an object that containers and units hold.
    pub(in crate::state) fn consumed_versions(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = &HeldVersion> {
        let held = self.reported_holders(object).flat_map(|(.., holder)| holder.versions());
        held.filter(move |held| held.object == object)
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
        let kind = service.spec.kind();
        let mut blind_spots = BTreeSet::new();
        for node in self.nodes_running(service) {
            if let Some(reason) = self.reason_for_unaudited_opens(service, node) {
                blind_spots.insert(format!("opens by {kind} {name} are not recorded: {reason}"));
            }
        }

        for grant in &service.spec.task.grants {
            let is_direct = grant.object == object;
            if is_direct && grant.variable.is_some() && !service.spec.is_volume() {
                let delivery = "receives the value in an environment variable";
                blind_spots.insert(format!("{name} {delivery}, so reads are not recorded"));
            }

            // Any template counts, whether or not it refers to the object.
            if !is_direct && self.any_value(grant.object).is_some_and(|other| other.is_template) {
                let template = &grant.name;
                blind_spots.insert(format!("{name} may read it through the template {template}"));
            }
        }
        blind_spots
    }

    fn reason_for_unaudited_opens(&self, service: &Service, node: NodeId) -> Option<String> {
        let host = self.node_name(node);
        let report = self.volume_report(node);
        if service.spec.is_volume() {
            report?.volumes_unaudited.then(|| format!("{host} cannot use fanotify"))
        } else if service.spec.task.delivery == Delivery::Memory {
            Some("it uses --isolation memory".to_owned())
        } else if self.node(node)?.engine.is_some() {
            Some(format!("{host} is a Docker Engine"))
        } else {
            report?.tasks_unaudited.then(|| format!("{host} does not use FUSE"))
        }
    }

    /// Collects the node and rotation problems that `coffer status` warns about.
    pub fn delivery_problems(&self, now: Timestamp) -> DeliveryProblems {
        let workers = self.nodes().filter(|node| node.role == Role::Worker);
        let down = workers.filter(|node| node.status == NodeStatus::Down);
        let mut problems = DeliveryProblems {
            down_workers: down.map(|node| node.hostname.clone()).collect(),
            slow_to_stop: self.slow_to_stop(now),
            ..DeliveryProblems::default()
        };

        self.add_folder_problems(&mut problems);
        self.add_volume_problems(&mut problems);
        self.add_restore_problems(&mut problems);
        self.add_holder_problems(&mut problems, now);
        self.add_reported_problems(&mut problems);
        self.add_canary_problems(&mut problems);

        // A round that is late has a failure, and its own warning.
        problems.waiting_rounds = self
            .scheduled_secrets()
            .filter(|secret| secret.rotation().is_some_and(|rotation| rotation.failure.is_none()))
            .filter_map(|secret| Some((secret.name.clone(), self.round_waits_for(secret)?)))
            .collect();
        problems
    }

    /// Adds the objects whose last canary failed, or proved nothing.
    fn add_canary_problems(&self, problems: &mut DeliveryProblems) {
        for (class, object) in self.values_of(self.canary_outcomes.keys().copied().collect()) {
            // A schedule activates a version even if its canary proved nothing. Warn until a
            // program has opened it.
            let is_untested = self.canary_outcome(object.id).is_some_and(|outcome| {
                outcome.result == CanaryResult::Untested && outcome.version == object.current()
            });
            if is_untested
                && object.rotation().is_some()
                && !self.is_opened(object, object.current())
            {
                problems.untested_canaries.push((class, object.name.to_string()));
            }

            if let Some(outcome) = self.reverted_canary(object)
                && matches!(outcome.result, CanaryResult::Failed(_))
                && object.version(outcome.version).is_some()
            {
                problems.failed_canaries.push((class, object.name.to_string()));
            }
        }
    }

    /// Adds the objects whose holders lag, are stale or are failing.
    fn add_holder_problems(&self, problems: &mut DeliveryProblems, now: Timestamp) {
        // Listing holders is expensive, so examine only the objects that have an old version in use
        // or a failed task.
        let outdated = self.objects_with_outdated_holders();
        let mut suspects = outdated.clone();
        for task in self.tasks.iter() {
            let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            if has_failed && let Some(spec) = self.task_spec(task) {
                suspects.extend(spec.grants.iter().map(|grant| grant.object));
            }
        }

        for (class, object) in self.values_of(suspects) {
            let groups = self.holders(object);
            let holders: Vec<_> = groups.values().flat_map(|group| &group.holders).collect();

            // A holder lags if it needs an outdated version, and either waits for an operator or
            // has been pending for too long.
            let is_late = now.secs().saturating_sub(object.meta.updated_at.secs()) >= LAG_WARN_SECS;
            let is_lagging = outdated.contains(&object.id)
                && holders.iter().any(|holder| {
                    let is_stuck = holder.needs_operator() || (is_late && holder.is_pending());
                    is_stuck && holder.needed.iter().any(|held| !is_latest(object, held))
                });

            if is_lagging {
                problems.lagging.push((class, object.name.to_string()));
            } else if holders.iter().any(|holder| holder.state == HolderState::Stale) {
                problems.stale.push((class, object.name.to_string()));
            }

            let mut tasks = holders.iter().filter(|holder| holder.kind == HolderKind::Task);
            if tasks.any(|task| task.state == HolderState::Failing) {
                problems.failing_tasks.push((class, object.name.to_string()));
            }
        }
    }

    /// Returns the secrets and configs of which a task, container or unit has an outdated version.
    fn objects_with_outdated_holders(&self) -> BTreeSet<ObjectId> {
        let in_volumes = self.volume_reports().flat_map(|(_, report)| report.held());
        let in_tasks = self.tasks.iter().flat_map(|task| task.held.iter().chain(&task.opened));
        let outdated = in_tasks.chain(in_volumes).filter(|held| {
            self.any_value(held.object).is_some_and(|object| !is_latest(object, held))
        });
        outdated.map(|held| held.object).collect()
    }

    /// Adds what the nodes that are up say about their containers and units.
    fn add_reported_problems(&self, problems: &mut DeliveryProblems) {
        let mut waiting = BTreeSet::new();
        for (node, report) in self.volume_reports().filter(|(node, _)| self.is_ready(*node)) {
            if !report.blind_spot.is_empty() {
                problems.blind_nodes.push((self.node_name(node), report.blind_spot.clone()));
            }

            let uses = report.volumes.iter();
            for (volume, holder) in uses.flat_map(|usage| repeat(&usage.volume).zip(&usage.holders))
            {
                self.add_problems_of(holder, node, volume, problems);
                let is_waiting = holder.awaits_restart && holder.failure.is_none();
                waiting.extend(is_waiting.then_some(volume));
            }
        }

        waiting.retain(|volume| self.restart_failure(volume).is_some());
        problems.failed_restarts = waiting.into_iter().cloned().collect();
    }

    /// Adds what a node reports about one container or unit. Empty texts mean that there is no
    /// problem.
    fn add_problems_of(
        &self,
        holder: &ReportedHolder,
        node: NodeId,
        volume: &str,
        problems: &mut DeliveryProblems,
    ) {
        let ReportedHolder { kind, name, failure, .. } = holder;
        let is_down = failure.as_ref().is_some_and(|failure| failure.is_down);
        let problem = |remark: String| HolderProblem {
            volume: volume.to_owned(),
            description: format!("{kind} {name} on {}{remark}", self.node_name(node)),
            stopped_name: is_down.then(|| name.clone()),
        };

        if failure.is_some() {
            problems.failing_holders.push(problem(String::new()));
        }

        for (list, label, text) in [
            (&mut problems.mistyped_holders, "", &holder.mistake),
            (&mut problems.holders_without_values, "", &holder.missing_value),
            (&mut problems.overridden_holders, "", &holder.overridden),
            (&mut problems.unrestartable_holders, "volume ", &holder.missing_volume),
        ] {
            if !text.is_empty() {
                list.push(problem(format!(" ({label}{text})")));
            }
        }
    }

    /// Adds the volumes and services that do not have everything in the folders that they follow.
    fn add_folder_problems(&self, problems: &mut DeliveryProblems) {
        let subscribers =
            self.services.iter().filter(|service| !service.spec.live_folders().is_empty());
        for service in subscribers.filter(|service| self.has_folder_problems(service)) {
            let list = if service.spec.is_volume() {
                &mut problems.incomplete_volumes
            } else {
                &mut problems.incomplete_services
            };
            list.push(service.spec.name.to_string());
        }
    }

    /// Adds the problems with the variables, placement and copies of volumes, and with the driver.
    fn add_volume_problems(&self, problems: &mut DeliveryProblems) {
        let uses = self.volume_reports().flat_map(|(_, report)| &report.volumes);
        let unused = uses.filter(|usage| usage.holders.iter().any(|holder| holder.lacks_variables));
        let unused: BTreeSet<_> = unused.map(|usage| usage.volume.clone()).collect();
        problems.unused_variables = unused.into_iter().collect();

        for volume in self.volumes() {
            let name = &volume.spec.name;
            // A dormant worker may return, so it counts as a place for the volume.
            let mut nodes = self.nodes().map(AsRef::as_ref).chain(self.restore.dormant_workers());
            if !nodes.any(|node| volume.spec.admits(node)) {
                problems.unplaced_volumes.push(name.to_string());
            }

            let copies = self.copies(volume);
            if copies.iter().any(|copy| copy.state == CopyState::Retained) {
                problems.retained_volumes.push(name.to_string());
            }
            let failed = copies.iter().find(|copy| copy.state == CopyState::Failed);
            if let Some(VolumeCopy { node, task: Some(task), .. }) = failed {
                let error = format!("{} reports: {}", self.node_name(*node), task.status.error);
                problems.failed_volumes.push(name.to_string());
                problems.volume_errors.push((name.to_string(), error));
            }
        }

        let driverless = self.volume_reports().filter(|(_, report)| report.needs_driver);
        problems.driverless_nodes = driverless.map(|(node, _)| self.node_name(node)).collect();
    }

    fn add_restore_problems(&self, problems: &mut DeliveryProblems) {
        problems.dormant_workers =
            self.restore.dormant_workers().map(|node| node.hostname.clone()).collect();
        problems.is_restore_confirmed = self.restore.is_confirmed;
        let disputed = self.restore.nodes.values().filter(|record| record.claims > 1);
        problems.claimed_twice = disputed.map(|record| record.node.id.to_string()).collect();
        problems.newer_files = self.newer_files().collect();
    }

    fn values_of(&self, ids: BTreeSet<ObjectId>) -> impl Iterator<Item = (Class, &Secret)> {
        ids.into_iter().filter_map(|id| {
            let lookup = |class| Some((class, self.of_class(class).get(id)?.as_ref()));
            lookup(Class::Secret).or_else(|| lookup(Class::Config))
        })
    }
}
