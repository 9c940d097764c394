//! Keeps the grants of volumes and services in line with the folders that they follow. This happens
//! in the log entry that changes a folder, so a change to several secrets switches the files once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::expansion::{Expansion, FolderProblem, Omission, delivered_forms};
use crate::access::{FOREVER, Kind, Permissions, RequiredPermission, Verb};
use crate::environment::{Environment, Folder, STAGE, SUBSCRIBERS_MAX};
use crate::id::{ObjectId, ServiceId};
use crate::name::Folded;
use crate::secret::fields::Form;
use crate::service::{Cause, Follow, Grant, Service, ServiceSpec, TaskSpec};
use crate::state::command::{Action, ObjectKind, Refusal, SecretAction, ServiceAction};
use crate::state::event::{Event, EventAction};
use crate::state::{Stamp, State, invalid};
use crate::words::{quoted, truncated_list};

const NOTICES_MAX: usize = 100;
/// The number of subscribers whose problems a write reports. `status` has the others.
const EXAMINED_SUBSCRIBERS_MAX: usize = 8;
const NAMES_SHOWN: usize = 5;

/// The effect of a write on the volumes and services that follow its folders.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FolderNotices {
    pub subscribers: Vec<String>,
    pub warnings: Vec<String>,
    /// The subscribers that are volumes, and that the caller may see.
    pub volumes: Vec<ServiceId>,
}

/// Returns the permissions required to follow a spec's folders. Following lasts, so the permission
/// must too.
pub(in crate::state) fn on_folders(spec: &ServiceSpec) -> impl Iterator<Item = RequiredPermission> {
    spec.task.environment.folders.iter().map(|folder| RequiredPermission {
        until: FOREVER,
        ..RequiredPermission::new(Verb::Use, Kind::Secret, format!("{folder}*"))
    })
}

impl ServiceSpec {
    /// Returns the folders whose changes apply at once. A job or a pinned service reads its folders
    /// only when it is created or updated.
    pub(in crate::state) fn live_folders(&self) -> &[Folder] {
        let is_live = !self.is_job() && self.task.follow != Follow::Pinned;
        if is_live { &self.task.environment.folders } else { &[] }
    }

    /// Returns whether removing a secret only takes it from a followed folder.
    pub(in crate::state) fn only_follows(&self, secret: ObjectId) -> bool {
        !self.live_folders().is_empty()
            && self.task.grants.iter().all(|grant| grant.object != secret || grant.is_followed())
    }
}

impl Permissions {
    /// Returns the subscribers of these names' folders, each after its description for the caller.
    pub fn subscribers<'a>(
        &self,
        state: &'a State,
        names: impl IntoIterator<Item = &'a str>,
    ) -> impl Iterator<Item = (String, &'a Service)> {
        let ids: BTreeSet<_> =
            names.into_iter().flat_map(|name| state.subscribers_of(name)).collect();
        ids.into_iter().filter_map(|id| {
            let service = state.services.get(id.object())?.as_ref();
            let kind = service.spec.kind();
            let description = if self.may(Verb::See, Kind::Service, service.spec.name.as_str()) {
                format!("{kind} {}", service.spec.name)
            } else {
                format!("a {kind} that is hidden from you")
            };
            Some((description, service))
        })
    }

    /// Describes who follows the folders of these names, and which of the names they do not get.
    pub fn folder_notices(&self, state: &State, names: &BTreeSet<&str>) -> FolderNotices {
        let mut notices = FolderNotices::default();
        for (description, service) in self.subscribers(state, names.iter().copied()) {
            // Finding a subscriber's problems reads its folders again, so examine only the first
            // few.
            if notices.subscribers.len() < EXAMINED_SUBSCRIBERS_MAX {
                let problems = state.folder_problems(service);
                let relevant = problems.iter().filter(|problem| problem.affects(names));
                let texts = relevant.map(|problem| self.describe_problem(service, problem));
                notices.warnings.extend(texts.map(|text| format!("{description}: {text}")));
                notices.warnings.extend(self.describe_unused(state, service, names));
            }

            notices.subscribers.push(description);
            if service.spec.is_volume()
                && self.may(Verb::See, Kind::Service, service.spec.name.as_str())
            {
                notices.volumes.push(service.id);
            }
        }

        notices.warnings.truncate(NOTICES_MAX);
        notices.subscribers.sort();
        notices
    }

    /// Warns about new names in a Compose app's folder, which reach no container by themselves.
    fn describe_unused(
        &self,
        state: &State,
        volume: &Service,
        names: &BTreeSet<&str>,
    ) -> Option<String> {
        // Only a volume with a tag fills in placeholders.
        volume.spec.task.environment.tag.as_ref()?;
        let folder = volume.spec.live_folders().first()?;
        let secrets = names
            .iter()
            .filter(|name| folder.relative(name).is_some())
            .filter_map(|name| state.secrets().by_name(&Folded::of(name)));

        let unused: Vec<_> = secrets
            .filter(|secret| secret.next == 2 && !state.is_named_by_placeholder(volume, secret.id))
            .map(|secret| secret.name.to_string())
            .collect();
        (!unused.is_empty() && self.may(Verb::See, Kind::Service, volume.spec.name.as_str())).then(|| {
            format!(
                "no container uses {} yet. To give a Compose app a new variable, add it to its env file, and run 'coffer import compose' again",
                truncated_list(&unused, NAMES_SHOWN)
            )
        })
    }

    /// Warns about the subscribers that lose a file or variable when these names change.
    pub fn folder_losses(
        &self,
        before: &State,
        after: &State,
        names: &BTreeSet<&str>,
    ) -> Vec<String> {
        let subscribers = self.subscribers(after, names.iter().copied());
        let warnings = subscribers.filter_map(|(subscriber, service)| {
            let kept: BTreeSet<_> =
                service.spec.task.grants.iter().map(Grant::followed_name).collect();
            let previous = before.services.get(service.id.object())?.spec.task.grants.iter();
            let lost: Vec<_> = previous
                .filter(|grant| names.contains(grant.name.as_str()))
                .map(Grant::followed_name)
                .filter(|name| !kept.contains(name))
                .map(str::to_owned)
                .collect();
            let list = truncated_list(&lost, NAMES_SHOWN);
            (!lost.is_empty())
                .then(|| format!("the programs that use {subscriber} will lose {list}"))
        });
        warnings.take(NOTICES_MAX).collect()
    }

    /// Describes a problem, without any name that the caller may not see.
    fn describe_problem(&self, service: &Service, problem: &FolderProblem) -> String {
        match problem {
            _ if self.may_see_contents(service) => problem.to_string(),
            FolderProblem::LeftOut(name, Omission::Ambiguous(variable, _)) => {
                format!("{name} is left out: another secret also sets {variable}")
            }
            FolderProblem::Unapproved(_) => "it gets no new names".to_owned(),
            FolderProblem::LeftOut(..)
            | FolderProblem::HeldBack(..)
            | FolderProblem::Empty(_)
            | FolderProblem::Frozen
            | FolderProblem::Outgrown => problem.to_string(),
        }
    }

    /// Lists the ways in which a volume or service differs from its folders.
    pub fn folder_warnings(&self, state: &State, service: &Service) -> Vec<String> {
        let problems = self.may_see_contents(service).then(|| state.folder_problems(service));
        problems.iter().flatten().take(NOTICES_MAX).map(ToString::to_string).collect()
    }
}

impl State {
    pub fn has_subscribers(&self) -> bool {
        !self.followed.is_empty()
    }

    /// Returns the volumes and services that follow a folder above this name.
    pub fn subscribers_of(&self, name: &str) -> impl Iterator<Item = ServiceId> {
        Folder::parents_of(name).take_while(|_| self.has_subscribers()).flat_map(|folder| {
            let entries = self.followed.range((folder.clone(), ServiceId::from(ObjectId::MIN))..);
            entries.map_while(move |(followed, id)| (*followed == folder).then_some(*id))
        })
    }

    fn is_named_by_placeholder(&self, volume: &Service, secret: ObjectId) -> bool {
        let uses = self.volume_uses(volume.spec.name.as_str());
        let mut holders = uses.flat_map(|(_, usage)| &usage.holders);
        volume.spec.task.environment.tag.is_some()
            && holders.any(|holder| !holder.given(secret).is_empty())
    }

    /// Refuses to remove or rename a secret without which a container could not start again.
    pub fn protect_placeholders(&self, action: &Action) -> Result<(), Refusal> {
        if let Action::Secret(SecretAction::Batch(batch)) = action {
            return batch.steps.iter().try_for_each(|step| self.protect_placeholders(step));
        }
        let Action::Secret(SecretAction::Remove(_, id) | SecretAction::Rename(id, _)) = action
        else {
            return Ok(());
        };

        let is_used = self.readers_of(*id).any(|volume| self.is_named_by_placeholder(volume, *id));
        let Some(secret) = self.secrets().get(*id).filter(|_| is_used) else { return Ok(()) };
        let name = quoted(&secret.name);
        Err(invalid(format!(
            "a container uses {name}, and could not start again without it. Remove its line from the app's env file and run 'docker compose up -d' first, or run: coffer secret rm --force {name}"
        )))
    }

    /// Returns the memory of the grants that a new name adds.
    pub(in crate::state) fn subscriber_bytes(&self, name: &str) -> u64 {
        let grant = name.len().saturating_mul(3).saturating_add(size_of::<Grant>());
        self.subscribers_of(name).count().saturating_mul(grant).try_into().unwrap_or(u64::MAX)
    }

    /// Returns whether `folder_problems` has something to report, without reading the folders.
    pub(in crate::state) fn has_folder_problems(&self, service: &Service) -> bool {
        service.is_incomplete
            || !self.is_approved(service, &service.spec)
            || self.empty_folders(&service.spec).next().is_some()
    }

    pub fn folder_problems(&self, service: &Service) -> Vec<FolderProblem> {
        let spec = &service.spec;
        if spec.task.environment.folders.is_empty() {
            return Vec::new();
        }
        let expansion = service.is_incomplete.then(|| self.expand(spec, &spec.task.grants, true));
        // The approver may have regained the right after names were missed.
        let has_missed_names = !spec.live_folders().is_empty()
            && expansion.as_ref().is_some_and(|expansion| expansion.spec != *spec);
        let mut problems = Vec::new();
        if has_missed_names || !self.is_approved(service, spec) {
            let approver = service.approver.as_ref().map(ToString::to_string);
            let frozen = self.is_frozen(service.id).then_some(FolderProblem::Frozen);
            problems.extend(frozen.or_else(|| approver.map(FolderProblem::Unapproved)));
        }
        problems.extend(expansion.into_iter().flat_map(|expansion| expansion.problems));
        problems.extend(self.empty_folders(spec).cloned().map(FolderProblem::Empty));
        problems
    }

    fn empty_folders<'a>(&'a self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a Folder> {
        spec.live_folders().iter().filter(|folder| self.secrets_in(folder).next().is_none())
    }

    /// Returns whether a workload may get secrets from a spec's folders that it does not have yet.
    fn is_approved(&self, service: &Service, spec: &ServiceSpec) -> bool {
        if self.is_frozen(service.id) {
            return false;
        }

        let permissions =
            self.policy.permissions_of_approver(service.approver.as_ref(), self.clock);
        permissions.is_root()
            || on_folders(spec).all(|need| permissions.binding_for(&need).is_some())
    }

    /// Returns whether an action sets a spec that has folders, and the caller may follow them.
    pub(in crate::state) fn approves_folders(
        &self,
        permissions: &Permissions,
        action: &Action,
    ) -> bool {
        let spec = if let Action::Service(ServiceAction::Rollback(id, _)) = action {
            self.services.get(id.object()).and_then(|service| service.previous.as_deref())
        } else {
            action.new_spec()
        };

        spec.is_some_and(|spec| {
            !spec.task.environment.folders.is_empty()
                && on_folders(spec).all(|need| permissions.require(&need).is_ok())
        })
    }

    /// Gives a requested spec the grants of its folders. `existing` is the service or volume that
    /// is being updated, or `None` for a new one.
    pub(super) fn resolve_folders(
        &self,
        stamp: &Stamp,
        existing: Option<&Service>,
        spec: ServiceSpec,
    ) -> Result<Expansion, Refusal> {
        let task = &spec.task;
        let has_followed = task.grants.iter().any(Grant::is_followed);
        if task.environment == Environment::default() && !has_followed {
            return Ok(Expansion { spec, problems: Vec::new(), is_incomplete: false });
        }

        self.check_new_folders(existing, &spec)?;

        // Scaling or restarting a pinned service keeps its versions. A restart changes only
        // `forced`, so leave that out of the comparison.
        if task.follow == Follow::Pinned
            && let Some(Service { spec: stored, is_incomplete, .. }) = existing
            && *stored.task == (TaskSpec { forced: stored.task.forced, ..TaskSpec::clone(task) })
        {
            return Ok(Expansion { spec, problems: Vec::new(), is_incomplete: *is_incomplete });
        }

        // New secrets need the approval of this caller, or that of an earlier one who still has the
        // permission.
        let may_add = match existing {
            Some(service) if stamp.approves_folders => !self.is_frozen(service.id),
            Some(service) => self.is_approved(service, &spec),
            None => stamp.approves_folders,
        };
        let stored_task = existing.map(|service| &service.spec.task);
        let expansion = self.expand(&spec, stored_task.map_or(&[], |task| &task.grants), may_add);

        // Folders that have merely grown too large must not block an unrelated update.
        let is_changed = stored_task.is_none_or(|stored| stored.environment != task.environment);
        if is_changed && expansion.problems.contains(&FolderProblem::Outgrown) {
            let text = format!("{} {}: {}", spec.kind(), spec.name, FolderProblem::Outgrown);
            return Err(invalid(text));
        }

        let spec = expansion.spec.checked().map_err(|error| invalid(error.to_string()))?;
        Ok(Expansion { spec, ..expansion })
    }

    /// Rejects a folder that a spec adds if it is empty, or is followed too often already.
    fn check_new_folders(
        &self,
        existing: Option<&Service>,
        spec: &ServiceSpec,
    ) -> Result<(), Refusal> {
        let previous = existing.map_or(&[][..], |service| &service.spec.task.environment.folders);
        for folder in &spec.task.environment.folders {
            if !previous.contains(folder) && self.secrets_in(folder).next().is_none() {
                return Err(invalid(format!(
                    "the folder {folder} has no secrets: check its spelling with 'coffer secret ls', or fill it first"
                )));
            }
        }

        let existing_id = existing.map(|service| service.id);
        let followed = existing.map_or(&[][..], |service| service.spec.live_folders());
        for folder in spec.live_folders().iter().filter(|folder| !followed.contains(folder)) {
            let others = self.followed.iter().filter(|(_, id)| Some(*id) != existing_id);
            if others.filter(|(other, _)| other.overlaps(folder)).count() >= SUBSCRIBERS_MAX {
                return Err(invalid(format!(
                    "{SUBSCRIBERS_MAX} volumes and services already follow {folder}, which is the limit: grant its secrets by name"
                )));
            }
        }
        Ok(())
    }

    /// Updates the subscribers of the secrets that this log entry has changed.
    pub(in crate::state) fn follow_folders(&mut self, stamp: &mut Stamp) {
        let mut changes = BTreeMap::<_, Vec<_>>::new();
        for event in stamp.events.iter().filter(|event| event.kind == ObjectKind::Secret) {
            for id in self.subscribers_of(&event.name) {
                changes.entry(id).or_default().push(event);
            }
        }
        let affected = changes.into_iter().filter_map(|(id, events)| {
            let service = self.services.get(id.object())?;
            (!self.keeps_grants(service, &events)).then(|| Arc::clone(service))
        });
        let affected: Vec<_> = affected.collect();

        // The writer does not become an author of the subscribers.
        let caller = stamp.caller.take();
        for service in affected {
            self.refresh_grants(stamp, &service);
        }
        stamp.caller = caller;
    }

    /// Gives a volume or service the grants that its folders now call for.
    fn refresh_grants(&mut self, stamp: &mut Stamp, before: &Service) {
        let may_add = self.is_approved(before, &before.spec);
        let Expansion { spec, is_incomplete, .. } =
            self.expand(&before.spec, &before.spec.task.grants, may_add);

        // Without a change to the grants, there is no event and no task to replace.
        if spec == before.spec {
            if is_incomplete != before.is_incomplete {
                let service = Service { is_incomplete, ..before.clone() };
                self.services.insert(service.id.object(), Arc::new(service));
            }
            return;
        }

        let meta = stamp.updated(before.meta);
        let service = Service { meta, is_incomplete, ..before.clone() };
        self.restore.record_removals(&service, Some(&spec));

        // A volume changes in place, while a service needs a rolling update.
        let changed = if spec.is_volume() {
            Service { spec, ..service }
        } else {
            let message = "a folder changed".to_owned();
            self.with_resolved_spec(stamp, service, spec, Cause::Values, message)
        };
        self.put_service(stamp, EventAction::Update, changed);
    }

    /// Returns whether these events are only rotations that leave a subscriber's grants as they
    /// are.
    fn keeps_grants(&self, subscriber: &Service, events: &[&Event]) -> bool {
        let is_plain_rotation = |event: &&Event| {
            let secret = self.secrets().get(event.id);
            event.action == EventAction::Update
                && secret.is_some_and(|secret| {
                    secret.current_version().is_some() && delivered_forms(secret).all(Form::is_text)
                })
        };
        if subscriber.is_incomplete || !events.iter().all(is_plain_rotation) {
            return false;
        }
        let task = &subscriber.spec.task;
        let mut ungranted: BTreeSet<_> = events.iter().map(|event| event.id).collect();
        for grant in task.grants.iter().filter(|grant| grant.followed_name() != STAGE) {
            ungranted.remove(&grant.object);
        }
        ungranted.is_empty() && self.fits(task)
    }
}
