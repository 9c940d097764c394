//! The permissions that each command requires. Adding a secret or service action is a compile error
//! until the action is listed here. Any other new action requires `write` on the cluster until it
//! is given a weaker requirement.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::access::{FOREVER, Kind, RequiredPermission, Verb};
use crate::id::{ObjectId, ServiceId};
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::secret::Class;
use crate::service::{Attachment, Grant, Service, ServiceSpec, TaskSpec};
use crate::state::command::{
    Action, ClusterAction, KeysAction, NodeAction, SecretAction, ServiceAction,
};
use crate::state::service::folders::on_folders;
use crate::state::{State, Transfer};
use crate::time::Timestamp;

const TO_WRITE_TEMPLATE: &str = "change this template: a template can read everything that its services can, so this needs 'read' on each of those services and 'use' on all of their secrets and configs";

impl State {
    /// Returns the permissions that an action requires, starting with the permission on the object
    /// that it changes. No permission is required on a missing object, because the action fails
    /// anyway. Root-equivalent actions also require `write` on the cluster; see
    /// `describe_root_only_action`.
    pub fn required_permissions(&self, action: &Action, now: Timestamp) -> Vec<RequiredPermission> {
        match action {
            Action::Secret(action) => self.permissions_for_secret_action(action),
            Action::Service(action) => self.permissions_for_service_action(action),
            Action::Node(NodeAction::Update(_) | NodeAction::Confirm(..))
            | Action::Keys(KeysAction::WantEpochAfter(_)) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Node)]
            }
            Action::Node(NodeAction::Remove(..)) => {
                vec![RequiredPermission::on_all(Verb::Remove, Kind::Node)]
            }
            Action::Cluster(
                ClusterAction::RotateToken(..)
                | ClusterAction::CreateToken(_)
                | ClusterAction::RevokeToken(_),
            ) => RequiredPermission::to_add_workers().into(),
            // A load balancer can report any address, for as long as it is listed.
            Action::Cluster(ClusterAction::Configure(change)) if change.api.adds_balancers() => {
                vec![RequiredPermission {
                    until: FOREVER,
                    ..RequiredPermission::on_all(Verb::Write, Kind::Cluster)
                }]
            }
            Action::Cert(action) => self.required_permissions_for_cert(action),
            Action::Case(action) => self.permissions_for_case(action, now),
            Action::Acme(action) => self.permissions_for_acme_action(action),
            Action::Access(change) => self.policy.required_permissions(change, now),
            // Everything else requires `write` on the cluster.
            Action::Node(_) | Action::Keys(_) | Action::Cluster(_) | Action::Audit(_) => {
                on_cluster()
            }
        }
    }

    /// Returns the permissions that an action on secrets or configs requires.
    fn permissions_for_secret_action(&self, action: &SecretAction) -> Vec<RequiredPermission> {
        match action {
            SecretAction::Create(class, objects) => objects
                .iter()
                .map(|object| RequiredPermission::new(Verb::Write, *class, object.name.shared()))
                .collect(),
            SecretAction::Update(class, update) => self.needs_to_update(*class, update.id),
            SecretAction::Consul(action) => vec![action.permission()],
            SecretAction::Kv(action) => self.required_permissions_for_kv(action),
            SecretAction::Rotate(class, versions) => {
                self.needs_to_switch(*class, versions.iter().map(|version| version.id))
            }
            SecretAction::Activate(class, targets, _) => {
                self.needs_to_switch(*class, targets.iter().map(|(id, _)| *id))
            }
            SecretAction::Rollback(class, ids, _) => {
                self.needs_to_switch(*class, ids.iter().copied())
            }
            SecretAction::Read(versions) => versions
                .iter()
                .filter_map(|(id, _)| self.need_on_value(Verb::Read, Class::Secret, *id))
                .collect(),
            SecretAction::Remove(class, id) => {
                Vec::from_iter(self.need_on_value(Verb::Remove, *class, *id))
            }
            SecretAction::Purge(id) => {
                Vec::from_iter(self.need_on_value(Verb::Remove, Class::Secret, *id))
            }
            SecretAction::Trash(change) => self.needs_of_trash(change),
            SecretAction::Rename(id, name) => self.needs_to_transfer(Transfer::Move, *id, name),
            SecretAction::Copy((id, _), copy) => {
                self.needs_to_transfer(Transfer::Copy, *id, &copy.name)
            }
            SecretAction::DestroyVersion(class, version) => {
                let object_permission = self.need_on_value(Verb::Remove, *class, version.id);
                object_permission.into_iter().chain(self.need_for_api_secret(version.id)).collect()
            }
            SecretAction::Rotation(action) => self.needs_of_rotation(action),
            SecretAction::Batch(batch) => batch
                .steps
                .iter()
                .flat_map(|step| self.required_permissions(step, self.clock))
                .collect(),
            // Only the leader decides how a canary ends.
            SecretAction::EndCanary(_) => on_cluster(),
        }
    }

    /// Returns the permissions required to change an object's settings or labels.
    pub(in crate::state) fn needs_to_update(
        &self,
        class: Class,
        id: ObjectId,
    ) -> Vec<RequiredPermission> {
        let object_permission = self.need_on_value(Verb::Write, class, id);
        object_permission.into_iter().chain(self.need_for_api_secret(id)).collect()
    }

    /// Returns the permissions that an action on a service or volume requires.
    fn permissions_for_service_action(&self, action: &ServiceAction) -> Vec<RequiredPermission> {
        match action {
            ServiceAction::Create(_, spec) => {
                let name = spec.name.as_str();
                let mut needs = vec![RequiredPermission::new(Verb::Write, Kind::Service, name)];
                // The service's creator can read whatever the service is given.
                needs.extend(on_folders(spec).chain(on_grants(Verb::Use, &spec.task.grants)));
                needs.extend(on_certificates(spec).chain(on_networks(&[], &spec.task)));
                needs
            }
            ServiceAction::Update(update) => {
                self.permissions_to_change_service(update.id, |_| Some(&update.spec))
            }
            ServiceAction::Rollback(id, _) => {
                self.permissions_to_change_service(*id, |service| service.previous.as_deref())
            }
            ServiceAction::Remove(id) | ServiceAction::Evict(id, _) => Vec::from_iter(
                self.services.get(id.object()).map(|service| on_service(Verb::Remove, service)),
            ),
            ServiceAction::SkipFailing(id) | ServiceAction::LeaveStopped(id, _) => Vec::from_iter(
                self.services.get(id.object()).map(|service| on_service(Verb::Write, service)),
            ),
            ServiceAction::Registration(action) => self.needs_of_registration(action),
            // The cluster proposes these itself.
            ServiceAction::ChangeTasks(_)
            | ServiceAction::ReportTasks(..)
            | ServiceAction::ReportHolders(_) => on_cluster(),
        }
    }

    pub(in crate::state) fn need_on_value(
        &self,
        verb: Verb,
        class: Class,
        id: ObjectId,
    ) -> Option<RequiredPermission> {
        let name = self.of_class(class).get(id)?.name.shared();
        Some(RequiredPermission { id: Some(id), ..RequiredPermission::new(verb, class, name) })
    }

    /// Returns the permissions required to change the values of these objects. Changing a template
    /// needs extra permissions: a template can read a task's environment and secrets, and can leak
    /// them by failing conditionally. It therefore requires the same permissions as changing the
    /// command of every service that uses the template.
    pub(in crate::state) fn needs_to_switch(
        &self,
        class: Class,
        ids: impl Iterator<Item = ObjectId>,
    ) -> Vec<RequiredPermission> {
        let objects: Vec<_> = ids.filter_map(|id| self.of_class(class).get(id)).collect();
        let mut needs: Vec<_> = objects
            .iter()
            .filter_map(|object| self.need_on_value(Verb::Write, class, object.id))
            .chain(objects.iter().filter_map(|object| self.need_for_api_secret(object.id)))
            .collect();

        let templates: BTreeSet<_> =
            objects.iter().filter(|object| object.is_template).map(|object| object.id).collect();
        for service in self.services.iter().take_while(|_| !templates.is_empty()) {
            let mut specs = self.specs_in_use(service);
            specs.retain(|spec| spec.grants.iter().any(|grant| templates.contains(&grant.object)));
            for spec in specs {
                let required = on_grants(Verb::Use, &spec.grants)
                    .chain(on_folders(&service.spec))
                    .chain([on_service(Verb::Read, service)]);
                needs.extend(required.map(|need| need.with_action(TO_WRITE_TEMPLATE)));
            }
        }
        needs
    }

    /// Returns the permissions required to change a service. A caller who controls what a service
    /// runs can read the secrets and configs granted to it. `use` is required even on those that
    /// the change removes, because running tasks still hold them and a rollback restores them.
    ///
    /// `next_spec` returns the spec that the service would get, if there is one.
    fn permissions_to_change_service<'a>(
        &'a self,
        id: ServiceId,
        next_spec: impl Fn(&'a Service) -> Option<&'a ServiceSpec>,
    ) -> Vec<RequiredPermission> {
        let Some(service) = self.services.get(id.object()) else { return Vec::new() };
        let mut needs = vec![on_service(Verb::Write, service)];
        let Some(next) = next_spec(service) else { return needs };
        // Scaling or restarting a service gives the caller no control over what it runs.
        if !next.is_volume() && is_scaled_or_restarted(&service.spec, next) {
            return needs;
        }

        let old_grants = &service.spec.task.grants;
        let new_grants = &next.task.grants;
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::UseCheckedOnlyForNewGrants) {
            let added: Vec<_> =
                new_grants.iter().filter(|grant| !old_grants.contains(grant)).cloned().collect();
            return needs.into_iter().chain(on_grants(Verb::Use, &added)).collect();
        }

        needs.extend(on_folders(next).chain(on_grants(Verb::Use, new_grants)));
        // The caller may not be allowed to know which secrets a volume already holds. Setting the
        // ID keeps their names out of a refusal.
        needs.extend(on_grants(Verb::Use, old_grants).zip(old_grants).map(|(need, grant)| {
            RequiredPermission { id: service.spec.is_volume().then_some(grant.object), ..need }
        }));
        needs.extend(on_certificates(next).chain(on_certificates(&service.spec)));

        // Other containers can reach this one by its hostname, so changing the hostname
        // requires the same permissions as joining its networks again.
        let has_new_hostname =
            next.task.hostname.is_some() && next.task.hostname != service.spec.task.hostname;
        let exempt_networks = if has_new_hostname { &[] } else { service.spec.task.networks() };
        needs.extend(on_networks(exempt_networks, &next.task));
        needs
    }
}

impl RequiredPermission {
    /// Returns the permissions required to add workers. A worker receives the secrets of any task
    /// scheduled on it, so a worker join token effectively gives access to all secrets.
    pub fn to_add_workers() -> [Self; 2] {
        [Self::on_all(Verb::Write, Kind::Node), Self::on_all(Verb::Read, Kind::Secret)]
    }
}

/// Returns the most powerful permission, `write` on the cluster. The cluster's internal actions
/// also map to this right, although users never request them.
fn on_cluster() -> Vec<RequiredPermission> {
    vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)]
}

fn on_service(verb: Verb, service: &Service) -> RequiredPermission {
    RequiredPermission {
        id: Some(service.id.object()),
        is_volume: service.spec.is_volume(),
        ..RequiredPermission::new(verb, Kind::Service, service.spec.name.as_str())
    }
}

/// Returns the permission required on each granted secret or config. It is safe to use the name
/// stored in the grant, because a grant is rejected if that name differs from the object's.
fn on_grants(verb: Verb, grants: &[Grant]) -> impl Iterator<Item = RequiredPermission> {
    grants.iter().map(move |grant| RequiredPermission::new(verb, grant.class, grant.name.shared()))
}

/// Returns the permissions required for a service's certificates.
pub(in crate::state) fn on_certificates(
    spec: &ServiceSpec,
) -> impl Iterator<Item = RequiredPermission> {
    let grants = spec.task.certificates.iter();
    grants
        .flat_map(|grant| RequiredPermission::to_certify(&grant.profile, Some(spec.name.as_str())))
}

/// Returns the permissions required to attach a service to networks. A container on a network can
/// claim any hostname there and receive passwords meant for that host, so network names are
/// authorized like service names. Keeping an existing attachment requires no permission.
fn on_networks(
    existing: &[Attachment],
    task: &TaskSpec,
) -> impl Iterator<Item = RequiredPermission> {
    let purpose = "join this network, or change aliases or the hostname on it: that needs 'write' on services with the network's name";
    let new = task.networks().iter().filter(|attachment| !existing.contains(attachment));
    new.map(move |attachment| {
        RequiredPermission::new(Verb::Write, Kind::Service, attachment.network.as_str())
            .with_action(purpose)
    })
}

/// Returns whether an update only scales the service or forces a restart.
fn is_scaled_or_restarted(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let task = TaskSpec { forced: before.task.forced, ..TaskSpec::clone(&after.task) };
    *before == ServiceSpec { replicas: before.replicas, task: Arc::new(task), ..after.clone() }
}
