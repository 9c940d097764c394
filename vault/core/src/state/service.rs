//! Creates, updates, rolls back and removes services, and tracks their rolling updates.

pub(super) mod copies;
pub(super) mod expansion;
pub(super) mod folders;
pub(super) mod stopping;
pub(super) mod tasks;
mod turns;
pub(super) mod volumes;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::access::required_permissions::on_certificates;
use super::secret::granted_files::require_servable;
use super::{ActionResult, Stamp, State, invalid, no_version, not_found};
use crate::access::{Approver, Verb, add_authors};
use crate::id::{ObjectId, ServiceId, TaskId};
use crate::limits::FORMER_SPECS_MAX;
use crate::name::Named;
use crate::secret::{Class, Secret, VersionRef};
use crate::service::task::{Task, TaskState};
use crate::service::{
    Cause, Follow, Grant, Progress, REGISTRY_AUTH_OF, Service, ServiceSpec, TaskSpec, Update,
};
use crate::state::command::{ObjectKind, Outcome, Refusal, UpdateService, UpdateTransition};
use crate::state::event::{EventAction, diff_service};
use crate::time::Timestamp;
use expansion::Expansion;

impl State {
    pub(super) fn create_service(
        &mut self,
        stamp: &mut Stamp,
        id: ServiceId,
        spec: ServiceSpec,
    ) -> ActionResult {
        if self.services.get(id.object()).is_some() {
            return Err(Refusal::OutOfSequence);
        }
        let service = Service::first(id, stamp.meta(), spec);
        if let Some(existing) = self.services.by_name(&service.folded()) {
            let name = service.spec.name.to_string();
            return Err(Refusal::NameTaken { kind: existing.spec.kind(), name });
        }
        self.require_certifiable(&service.spec)?;
        self.refuse_dedicated(&service.spec, None)?;
        let Expansion { spec, is_incomplete, .. } =
            self.resolve_folders(stamp, None, service.spec)?;
        let spec = self.resolve_grants(spec)?;
        self.deregister_name(stamp, spec.name.as_str());
        self.put_service(stamp, EventAction::Create, Service { spec, is_incomplete, ..service });
        Ok(Outcome::Created(vec![id.object()]))
    }

    /// Replaces the spec of a service or volume. A service keeps its old spec for a rollback.
    pub(super) fn update_service(
        &mut self,
        stamp: &mut Stamp,
        update: UpdateService,
    ) -> ActionResult {
        let UpdateService { id, expected, spec } = update;
        let service = self.service_at_version(id, expected)?;
        if spec.name != service.spec.name {
            return Err(Refusal::NoRename { name: service.spec.name.to_string() });
        }
        self.require_frozen_grants(id, &spec)?;
        self.refuse_dedicated(&spec, Some(&service.spec))?;

        if service.spec.is_volume() {
            return self.update_volume(stamp, service, *spec);
        }

        let previous_spec = Arc::new(service.spec.clone());
        let mut service = self.with_new_spec(stamp, service, *spec, Cause::Spec, String::new())?;
        // Repeating an update must not overwrite the rollback target.
        if service.spec != *previous_spec {
            service.previous = Some(previous_spec);
            service.changed_by.clone_from(&stamp.author);
        }

        service.meta = stamp.updated(service.meta);
        self.put_service(stamp, EventAction::Update, service);
        Ok(Outcome::Done)
    }

    /// Refuses a new placement that names a dedicated manager, or that matches nothing else.
    fn refuse_dedicated(
        &self,
        spec: &ServiceSpec,
        before: Option<&ServiceSpec>,
    ) -> Result<(), Refusal> {
        let before = before.map(|before| &before.placement);
        if before == Some(&spec.placement) {
            return Ok(());
        }

        let added = spec.placement.nodes.iter();
        let added = added.filter(|id| before.is_none_or(|before| !before.nodes.contains(id)));
        let named = added.filter_map(|id| self.node(*id)).find(|node| node.machine.is_dedicated);

        let problem = match named {
            Some(node) => format!("{} is a dedicated manager", node.hostname),
            None if self.matches_only_dedicated(spec) => {
                format!("only dedicated managers match {}", spec.name)
            }
            None => return Ok(()),
        };
        Err(invalid(format!(
            "{problem}, and those run no tasks and serve no volumes. Choose a worker with --constraint, or add one: coffer cluster join-token worker"
        )))
    }

    /// Returns whether a placement matches some nodes, but none that accepts any work.
    pub(super) fn matches_only_dedicated(&self, spec: &ServiceSpec) -> bool {
        let mut matching = self.nodes().filter(|node| spec.placement.admits(node)).peekable();
        matching.peek().is_some() && matching.all(|node| node.machine.is_dedicated)
    }

    /// Swaps the current and previous specs.
    pub(super) fn rollback_service(
        &mut self,
        stamp: &mut Stamp,
        id: ServiceId,
        expected: Option<u64>,
    ) -> ActionResult {
        let service = self.service_at_version(id, expected)?;
        let name = service.spec.name.to_string();
        let previous_spec = service.previous.clone().ok_or(Refusal::NoPreviousSpec { name })?;
        self.require_frozen_grants(id, &previous_spec)?;

        let previous = Some(Arc::new(service.spec.clone()));
        let spec = ServiceSpec::clone(&previous_spec);
        let message = "manually requested rollback".to_owned();
        let changed = self.with_new_spec(stamp, service, spec, Cause::Rollback, message)?;

        let meta = stamp.updated(changed.meta);
        let service = Service { meta, previous, changed_by: stamp.author.clone(), ..changed };
        self.put_service(stamp, EventAction::Update, service);
        Ok(Outcome::Done)
    }

    /// Runs a job again. It keeps its version index, so that an operator's update does not fail.
    pub(super) fn rerun_job(&mut self, stamp: &mut Stamp, id: ServiceId) -> Result<(), Refusal> {
        let job = self.service_at_version(id, None)?;
        let spec = job.spec.clone();
        let job = self.with_new_spec(stamp, job, spec, Cause::Spec, String::new())?;
        self.put_service(stamp, EventAction::Update, job);
        Ok(())
    }

    pub(super) fn service_at_version(
        &self,
        id: ServiceId,
        expected: Option<u64>,
    ) -> Result<Service, Refusal> {
        let service = self.services.get(id.object());
        let service = service.ok_or_else(|| not_found(ObjectKind::Service, id.object()))?;
        if expected.is_some_and(|expected| expected != service.meta.version_index) {
            return Err(Refusal::OutOfSequence);
        }
        Ok(Service::clone(service))
    }

    /// Returns the service with a new spec. Tasks that already run an identical spec are kept, but
    /// a job always runs again.
    fn with_new_spec(
        &self,
        stamp: &Stamp,
        service: Service,
        spec: ServiceSpec,
        cause: Cause,
        message: String,
    ) -> Result<Service, Refusal> {
        // A service can still be scaled after its profile was narrowed.
        if spec.task.certificates != service.spec.task.certificates {
            self.require_certifiable(&spec)?;
        }
        let Expansion { spec, is_incomplete, .. } =
            self.resolve_folders(stamp, Some(&service), spec)?;
        let spec = self.resolve_grants(spec)?;
        let service = Service { is_incomplete, ..service };
        Ok(self.with_resolved_spec(stamp, service, spec, cause, message))
    }

    /// Like `with_new_spec`, for a spec whose folders and grants are resolved. If a rolling update
    /// starts, it gets `cause` and `message`.
    fn with_resolved_spec(
        &self,
        stamp: &Stamp,
        service: Service,
        spec: ServiceSpec,
        cause: Cause,
        message: String,
    ) -> Service {
        let current_index = service.spec_index;
        let mut specs = service.earlier_specs.clone();
        specs.insert(current_index, Arc::clone(&service.spec.task));

        // A task spec is identified by a log index. Reuse that of an equal spec, so that its tasks
        // are kept. A job always gets a new one, so that it runs again.
        let spec_index = match specs.iter().rfind(|(_, task)| **task == spec.task) {
            Some((index, _)) if !spec.is_job() => *index,
            Some(_) | None => stamp.index,
        };

        // Keep the spec that is being replaced, and those that live tasks run. At the limit, drop
        // the oldest.
        let in_use: BTreeSet<_> = self.tasks.live(service.id).map(|task| task.spec_index).collect();
        specs.retain(|index, _| {
            *index != spec_index && (*index == current_index || in_use.contains(index))
        });
        while specs.len() > FORMER_SPECS_MAX {
            specs.pop_first();
        }

        // A rollback is reported as an update of its own, even if the task spec stays the same.
        let starts_update = spec_index != current_index || cause == Cause::Rollback;
        let has_outdated_tasks = in_use.iter().any(|index| *index != spec_index);
        let update = match service.update {
            // A job has runs, and no rolling updates.
            _ if spec.is_job() => None,
            // An update is still in progress, and the task spec has not changed.
            Some(update) if !starts_update && update.is_in_progress() => Some(update),
            _ if starts_update || has_outdated_tasks => {
                Some(Update::started(stamp.index, stamp.at, cause, message))
            }
            // No task needs replacing, so the status of the last finished update still applies.
            update => update.filter(|update| update.progress == Progress::Done),
        };

        Service { spec, spec_index, earlier_specs: specs, update, ..service }
    }

    /// Checks that a spec's secrets and configs exist, and resolves pinned grants to version
    /// numbers.
    fn resolve_grants(&self, mut spec: ServiceSpec) -> Result<ServiceSpec, Refusal> {
        let names = self.missing_objects(&spec, Class::Secret);
        if !names.is_empty() {
            return Err(Refusal::GrantedSecretsMissing { names });
        }
        let names = self.missing_objects(&spec, Class::Config);
        if !names.is_empty() {
            return Err(Refusal::GrantedConfigsMissing { names });
        }

        // Find each grant's version, in the order of the grants, and check that it can be served.
        let mut versions = Vec::new();
        for grant in &spec.task.grants {
            let object = self.granted_object(grant).expect("no granted object is missing");
            let version = object.resolve(&grant.version);
            let version = version.ok_or_else(|| no_version(grant.class, object, &grant.version))?;
            require_servable(grant, object)?;
            versions.push((object.as_ref(), version.number));
        }
        self.refuse_any_deleted(versions.iter().copied(), self.clock)?;

        if spec.task.follow == Follow::Pinned {
            let grants = Arc::make_mut(&mut spec.task).grants.iter_mut().zip(versions);
            // Registry credentials are never pinned, because an old version may no longer work.
            for (grant, (_, number)) in grants.filter(|(grant, _)| grant.is_file()) {
                grant.version = VersionRef::Number(number);
            }
        }
        Ok(spec)
    }

    /// Returns the names of the granted secrets or configs that do not exist.
    fn missing_objects(&self, spec: &ServiceSpec, class: Class) -> Vec<String> {
        let grants = spec.task.grants.iter().filter(|grant| grant.class == class);
        let missing = grants.filter(|grant| self.granted_object(grant).is_none());
        missing.map(|grant| grant.name.to_string()).collect()
    }

    /// Returns the object that a grant refers to, if its name still matches.
    pub(super) fn granted_object(&self, grant: &Grant) -> Option<&Arc<Secret>> {
        self.of_class(grant.class).get(grant.object).filter(|object| object.name == grant.name)
    }

    /// Stores a new or changed service, and updates everything that is derived from it.
    pub(super) fn put_service(&mut self, stamp: &mut Stamp, action: EventAction, service: Service) {
        let mut service =
            Service { team: self.policy.team_of(service.spec.name.as_str()).cloned(), ..service };
        if let Some(caller) = &stamp.caller {
            add_authors(&mut service.authors, caller.names());
        }
        // Consume the approval, so that it does not extend to other services that the same log
        // entry changes.
        if std::mem::take(&mut stamp.approves_folders) {
            service.approver.clone_from(&stamp.author);
        }

        let id = service.id;
        let before = self.services.get(id.object()).cloned();
        let changes = before.as_ref().and_then(|before| diff_service(before, &service));
        if let Some(before) = before {
            self.unindex_grants(&before);

            // The service catalog depends on the name, the labels and each task's port. A task
            // whose spec is dropped has no known port.
            let drops_spec =
                before.earlier_specs.keys().any(|index| service.task_spec(*index).is_none());
            let is_relabeled =
                before.spec.name != service.spec.name || before.spec.labels != service.spec.labels;
            if drops_spec || is_relabeled {
                self.touch_catalog(stamp, &before);
                self.touch_catalog(stamp, &service);
            }
        }

        self.index_grants(&service);
        let name = service.spec.name.as_str();
        stamp.record_event(service.spec.kind(), action, id.object(), name).changes = changes;

        self.track_service(id, |state| state.services.insert(id.object(), Arc::new(service)));
        self.drop_unused_certificates(id);
        self.workload_index = stamp.index;
    }

    pub(super) fn index_grants(&mut self, service: &Service) {
        self.granted
            .extend(service.spec.task.grants.iter().map(|grant| (grant.object, service.id)));
        self.followed
            .extend(service.spec.live_folders().iter().map(|folder| (folder.clone(), service.id)));
    }

    fn unindex_grants(&mut self, service: &Service) {
        for folder in service.spec.live_folders() {
            self.followed.remove(&(folder.clone(), service.id));
        }
        for grant in &service.spec.task.grants {
            self.granted.remove(&(grant.object, service.id));
        }
    }

    /// Removes a service or volume. The scheduler then stops its tasks.
    pub(super) fn remove_service(&mut self, stamp: &mut Stamp, id: ServiceId) -> ActionResult {
        let removed = self.track_service(id, |state| state.services.remove(id.object()));
        let service = removed.ok_or_else(|| not_found(ObjectKind::Service, id.object()))?;

        self.exposure.frozen.remove(&id);
        self.restore.record_removals(&service, None);
        // The records of its certificates outlive the service.
        self.workload_mut().records.keep_authors(service.certificate_holder(), &service.authors);
        self.unindex_grants(&service);
        self.touch_catalog(stamp, &service);
        self.drop_unused_certificates(id);

        let name = service.spec.name.as_str();
        stamp.record_event(service.spec.kind(), EventAction::Remove, id.object(), name);
        self.workload_index = stamp.index;

        // Remove the registry credentials that a client supplied with the service. If another
        // service now uses them, the removal is refused, and they stay.
        let registry_grants = service.spec.task.grants.iter().filter(|grant| !grant.is_file());
        for grant in registry_grants {
            let object = self.granted_object(grant);
            let owner = object.and_then(|object| object.labels.as_map().get(REGISTRY_AUTH_OF));
            if owner.is_some_and(|owner| *owner == name) {
                self.remove_secret(stamp, grant.class, grant.object).ok();
            }
        }

        Ok(Outcome::Done)
    }

    /// Returns the services whose current spec refers to this secret or config.
    pub(super) fn services_granted(&self, secret: ObjectId) -> impl Iterator<Item = &Arc<Service>> {
        let first = (secret, ServiceId::from(ObjectId::MIN));
        let granted = self.granted.range(first..).take_while(move |(id, _)| *id == secret);
        granted.filter_map(|(_, service)| self.services.get(service.object()))
    }

    /// Returns a service's current task spec, and the earlier ones that its live tasks still use.
    pub(super) fn specs_in_use<'a>(&self, service: &'a Service) -> Vec<&'a Arc<TaskSpec>> {
        let live = self.tasks.live(service.id).map(|task| task.spec_index);
        let indexes: BTreeSet<_> = live.chain([service.spec_index]).collect();
        indexes.into_iter().filter_map(|index| service.task_spec(index)).collect()
    }

    /// Returns a task's spec, or `None` if its service was removed or has been updated many times
    /// since.
    pub fn task_spec(&self, task: &Task) -> Option<&Arc<TaskSpec>> {
        self.services.get(task.service.object())?.task_spec(task.spec_index)
    }

    /// Returns the services of `coffer run` that have no task to run.
    pub fn idle_runs(&self) -> impl Iterator<Item = ServiceId> {
        let runs = self.services.iter().filter(|service| service.spec.task.client_digest.is_some());
        runs.map(|service| service.id).filter(|id| {
            let mut tasks = self.tasks().of_service(*id);
            tasks.all(|task| task.desired != TaskState::Running || task.status.state.has_ended())
        })
    }

    /// Starts or ends a rolling update. `since` is the log index at which the update that the
    /// scheduler saw began, or 0 if there was none. A decision about a different update is ignored.
    pub(super) fn advance_update(
        &mut self,
        stamp: &mut Stamp,
        id: ServiceId,
        since: u64,
        transition: UpdateTransition,
    ) {
        // The service may have been removed since the scheduler decided.
        let Ok(service) = self.service_at_version(id, None) else { return };
        if service.update.as_ref().map_or(0, |update| update.since) != since {
            return;
        }

        // Keep the version index except on a rollback, so that replacing tasks does not make an
        // operator's update fail.
        let updated = match (transition, service.update.clone()) {
            (UpdateTransition::Begin, _) => {
                let message = "secrets, configs or eligible nodes changed".to_owned();
                let update = Some(Update::started(stamp.index, stamp.at, Cause::Values, message));
                Service { update, ..service }
            }
            // The other transitions end an update, and there is none.
            (_, None) => return,
            (UpdateTransition::Finish, Some(update)) => {
                let message = format!("{} completed", update.kind_name());
                let update = Some(end_update(update, stamp, Progress::Done, message));
                Service { update, ..service }
            }
            (UpdateTransition::Pause(task), Some(update)) => {
                pause_update(stamp, service, update, task, "")
            }
            (UpdateTransition::RollBack(task), Some(update)) => {
                self.auto_rollback(stamp, service, update, task)
            }
        };

        self.put_service(stamp, EventAction::Update, updated);
    }

    /// Returns the identity that last changed a service, if that identity is not allowed to use a
    /// secret or config that a rollback would grant again.
    fn unauthorized_author(
        &self,
        service: &Service,
        previous_spec: &ServiceSpec,
        now: Timestamp,
    ) -> Option<Approver> {
        let author = service.changed_by.clone()?;
        let permissions = self.policy.permissions_of_approver(Some(&author), now);
        // A grant of one field or of a pinned version is not the same access as that to the secret.
        let current = &service.spec.task;
        let is_kept = |grant: &Grant| {
            current.follow == previous_spec.task.follow && current.grants.contains(grant)
        };
        let mut regained = previous_spec.task.grants.iter().filter(|grant| !is_kept(grant));
        let lacks_value =
            regained.any(|grant| !permissions.may(Verb::Use, grant.class, grant.name.as_str()));
        let lacks_profile = previous_spec.task.certificates != service.spec.task.certificates
            && on_certificates(previous_spec).any(|need| permissions.require(&need).is_err());
        (lacks_value || lacks_profile).then_some(author)
    }

    /// Returns why an automatic rollback to `previous` would be unsafe, if it would.
    fn rollback_blocker(
        &self,
        service: &Service,
        previous: &ServiceSpec,
        now: Timestamp,
    ) -> Option<String> {
        if only_removes_secrets(&previous.task, &service.spec.task) {
            let reason = "that would restore access to a secret that was removed from the service";
            return Some(reason.to_owned());
        }

        let grants = &service.spec.task.grants;
        let mut regained = previous.task.grants.iter().filter(|grant| !grants.contains(grant));
        let case =
            regained.find_map(|grant| self.case_exposing(grant.object, self.version_of(grant)?));
        if let Some(case) = case {
            return Some(format!("that would deliver an exposed version (case {case})"));
        }

        let author = self.unauthorized_author(service, previous, now)?;
        Some(format!(
            "{author} changed it and may not use its previous secrets or configs. Roll it back manually"
        ))
    }

    /// Rolls a failed update back to the previous spec. A rollback is never itself rolled back. If
    /// the previous spec can no longer be used, the update is paused instead.
    fn auto_rollback(
        &self,
        stamp: &Stamp,
        service: Service,
        update: Update,
        task: TaskId,
    ) -> Service {
        let Some(previous_spec) = service.previous.clone() else {
            return pause_update(stamp, service, update, task, "");
        };

        if let Some(reason) = self.rollback_blocker(&service, &previous_spec, stamp.at) {
            let reason = format!("; it is not rolled back, since {reason}");
            return pause_update(stamp, service, update, task, &reason);
        }

        let spec = ServiceSpec::clone(&previous_spec);
        let message = failure_message(update.kind_name(), "rolled back", task);
        match self.with_new_spec(stamp, service.clone(), spec, Cause::Rollback, message) {
            // Bump the version index, so that a client that read the failed spec cannot
            // accidentally restore it with its next update.
            Ok(changed) => Service { meta: stamp.updated(changed.meta), previous: None, ..changed },
            Err(refusal) => {
                let reason = format!("; it cannot be rolled back: {refusal}");
                pause_update(stamp, service, update, task, &reason)
            }
        }
    }
}

/// Returns whether an update removed secrets or fields and added none. A task must not be able to
/// regain them simply by failing and triggering a rollback.
fn only_removes_secrets(before: &TaskSpec, after: &TaskSpec) -> bool {
    let secrets = |spec: &TaskSpec| -> BTreeSet<_> {
        let secrets = spec.grants.iter().filter(|grant| grant.class.is_secret());
        let certificates = spec.certificates.iter().map(|certificate| (certificate.digest(), None));
        secrets.map(|grant| (grant.object, grant.field.clone())).chain(certificates).collect()
    };
    let covers = |wide: &TaskSpec, narrow: &TaskSpec| {
        let wide = secrets(wide);
        secrets(narrow).difference(&wide).all(|(id, _)| wide.contains(&(*id, None)))
    };
    covers(before, after) && !covers(after, before)
}

fn pause_update(
    stamp: &Stamp,
    service: Service,
    update: Update,
    task: TaskId,
    reason: &str,
) -> Service {
    let message = failure_message(update.kind_name(), "paused", task) + reason;
    let update = Some(end_update(update, stamp, Progress::Paused, message));
    Service { update, ..service }
}

/// Formats a failure message in Swarm's wording.
fn failure_message(operation: &str, outcome: &str, task: TaskId) -> String {
    format!("{operation} {outcome} due to failure or early termination of task {task}")
}

fn end_update(update: Update, stamp: &Stamp, progress: Progress, message: String) -> Update {
    Update { progress, ended_at: Some(stamp.at), message, ..update }
}
