//! Renames and copies secrets.

use std::sync::Arc;

use crate::access::{Kind, Permissions, RequiredPermission, Verb};
use crate::consul_kv;
use crate::id::ObjectId;
use crate::name::SecretName;
use crate::number::saturate;
use crate::secret::{Class, Secret};
use crate::service::{Service, TaskSpec};
use crate::state::command::{NewObject, ObjectKind, Outcome, Refusal};
use crate::state::event::EventAction;
use crate::state::{ActionResult, Stamp, State};

/// A way to put a secret's value under another name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    Move,
    Copy,
}

impl Permissions {
    /// Finds the source of a move or copy, and checks that the caller could carry it out now.
    pub fn find_source<'a>(
        &self,
        state: &'a State,
        transfer: Transfer,
        reference: &str,
        target: &SecretName,
    ) -> Result<&'a Arc<Secret>, Refusal> {
        let source = self.find_secret(state, Class::Secret, reference)?;
        let needs = state.needs_to_transfer(transfer, source.id, target);
        needs.iter().try_for_each(|need| self.require(need))?;
        state.require_transferable(transfer, source, target)?;
        if transfer == Transfer::Copy {
            state.refuse_deleted(source, source.current(), state.clock)?;
        }
        Ok(source)
    }
}

impl State {
    /// Returns the permissions required for a move or copy. The caller may be able to read and
    /// grant the target, and therefore needs both of those permissions on the source.
    pub(in crate::state) fn needs_to_transfer(
        &self,
        transfer: Transfer,
        source: ObjectId,
        target: &SecretName,
    ) -> Vec<RequiredPermission> {
        let on_source = |verb| self.need_on_value(verb, Class::Secret, source);
        let mut needs: Vec<_> = [Verb::Read, Verb::Use].into_iter().filter_map(on_source).collect();
        if transfer == Transfer::Move {
            needs.extend(on_source(Verb::Remove));
            needs.extend(self.need_for_api_secret(source));
        }
        needs.push(RequiredPermission::new(Verb::Write, Kind::Secret, target.shared()));
        needs
    }

    fn require_transferable(
        &self,
        transfer: Transfer,
        source: &Secret,
        target: &SecretName,
    ) -> Result<(), Refusal> {
        consul_kv::refuse_secret(Class::Secret, target)?;
        let is_move = transfer == Transfer::Move;
        let only_changes_case =
            is_move && source.name != *target && source.name.folded() == target.folded();
        if self.secrets().by_name(&target.folded()).is_some() && !only_changes_case {
            return Err(Refusal::NameTaken { kind: ObjectKind::Secret, name: target.to_string() });
        }
        Ok(())
    }

    /// Returns the memory charged for a rename: a longer name in the secret and in every grant, and
    /// the whole secret if it moves into another team's quota.
    pub(in crate::state) fn rename_bytes(&self, id: ObjectId, name: &SecretName) -> u64 {
        let Some(secret) = self.secrets().get(id) else { return 0 };
        let old = secret.name.as_str();
        let new = name.as_str();
        let specs = self.services.iter().flat_map(|service| all_specs(service));
        let grants = specs.flat_map(|spec| &spec.grants).filter(|grant| grant.object == id);
        let copies = grants.count().saturating_add(1);
        let name_bytes = new.len().saturating_sub(old.len()).saturating_mul(copies);
        let moved_bytes = if self.policy.team_of(old) == self.policy.team_of(new) {
            0
        } else {
            secret.memory_bytes()
        };
        moved_bytes.saturating_add(saturate::<u64>(name_bytes))
    }

    pub(in crate::state) fn rename_secret(
        &mut self,
        stamp: &mut Stamp,
        id: ObjectId,
        name: SecretName,
    ) -> ActionResult {
        let mut secret = Secret::clone(self.secrets.get(id)?);
        self.require_transferable(Transfer::Move, &secret, &name)?;
        self.refuse_client_secret(&secret)?;
        // A watcher may be allowed to see only one of the names. The removal also lets audit
        // queries find the secret by its old name.
        stamp.record_event(ObjectKind::Secret, EventAction::Remove, id, secret.name.shared());
        stamp.record_event(ObjectKind::Secret, EventAction::Create, id, name.shared());
        stamp.audit(format!("renamed to {name}"));
        self.rename_grants(id, &name);
        // `updated_at` is kept, because the scheduler takes it as the time of the last new value.
        (secret.name, secret.meta.version_index) = (name, stamp.index);
        self.put_object(Class::Secret, secret);
        self.delivery_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Renames a secret in every spec, because a grant is authorized by the name that it stores.
    /// The specs keep their indexes, so no task is replaced.
    fn rename_grants(&mut self, id: ObjectId, name: &SecretName) {
        let has_grant = |spec: &TaskSpec| spec.grants.iter().any(|grant| grant.object == id);
        let affected = self.services.iter().filter(|service| all_specs(service).any(has_grant));
        let affected: Vec<_> = affected.map(|service| Service::clone(service)).collect();
        for mut service in affected {
            let previous = service.previous.as_mut().map(|spec| &mut Arc::make_mut(spec).task);
            let specs =
                service.earlier_specs.values_mut().chain([&mut service.spec.task]).chain(previous);
            for spec in specs.filter(|spec| has_grant(spec)) {
                let grants =
                    Arc::make_mut(spec).grants.iter_mut().filter(|grant| grant.object == id);
                grants.for_each(|grant| grant.name = name.clone());
            }
            let id = service.id;
            self.track_service(id, |state| state.services.insert(id.object(), Arc::new(service)));
        }
    }

    pub(in crate::state) fn copy_secret(
        &mut self,
        stamp: &mut Stamp,
        source: (ObjectId, u32),
        copy: NewObject,
    ) -> ActionResult {
        // No permissions are checked on a missing source, so it must still exist.
        self.require_readable(&[source], stamp.at)?;
        self.create_secrets(stamp, Class::Secret, vec![copy])
    }
}

/// Returns a service's current task spec, the earlier ones, and the one that a rollback restores.
fn all_specs(service: &Service) -> impl Iterator<Item = &TaskSpec> {
    let previous = service.previous.iter().map(|spec| &spec.task);
    service.task_specs().chain(previous).map(AsRef::as_ref)
}
