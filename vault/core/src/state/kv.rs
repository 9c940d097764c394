//! Applies the key-value actions on individual secrets.

mod folders;
mod import;
mod mounts;
mod versions;

use super::event::EventAction;
use super::{ActionResult, Stamp, State};
use crate::access::{Kind, RequiredPermission, Verb};
use crate::consul_kv;
use crate::kv::{Key, KvAction, Put, RulesChange, invalid};
use crate::labels::Labels;
use crate::secret::{Class, Secret, VersionLimit, object_bytes, version_bytes};
use crate::state::command::growth::label_growth;
use crate::state::command::{NewVersion, Outcome, Refusal};

impl State {
    pub(super) fn apply_kv_action(&mut self, stamp: &mut Stamp, action: KvAction) -> ActionResult {
        match action {
            KvAction::Put(put) => self.put_version(stamp, *put),
            KvAction::Mark(key, mark, numbers) => self.mark_versions(stamp, &key, mark, numbers),
            KvAction::Configure(key, rules, labels) => {
                self.configure_secret(stamp, &key, rules, labels)
            }
            KvAction::Remove(key) => {
                self.secret_at(stamp, &key)?;
                self.remove_secret(stamp, Class::Secret, key.id)
            }
            KvAction::ConfigureMount(change) => self.configure_mount(stamp, change),
            KvAction::Unmount(name, ids) => self.unmount(stamp, &name, &ids),
        }
    }

    /// Returns the permissions that an action requires. They are the same as for the equivalent
    /// `SecretAction`, but the first one identifies the secret by name, so that a denial is never
    /// reported as "not found".
    pub(super) fn required_permissions_for_kv(&self, action: &KvAction) -> Vec<RequiredPermission> {
        let (verb, key) = match action {
            KvAction::Put(put) => (Verb::Write, &put.key),
            KvAction::Configure(key, ..) => (Verb::Write, key),
            KvAction::Mark(key, ..) | KvAction::Remove(key) => (Verb::Remove, key),
            KvAction::ConfigureMount(change) => return vec![change.name.permission(Verb::Write)],
            KvAction::Unmount(name, _) => return vec![name.permission(Verb::Remove)],
        };
        let by_name = |verb| RequiredPermission::new(verb, Kind::Secret, key.name.shared());
        let mut required = vec![by_name(verb)];

        if let KvAction::Put(put) = action {
            required.extend(self.needs_to_switch(Class::Secret, [key.id].into_iter()));
            // Importing a version as deleted or destroyed amounts to removing it.
            if put.origin.is_some_and(|origin| origin.is_destroyed || origin.deleted_at.is_some()) {
                required.push(by_name(Verb::Remove));
            }
        } else {
            required.extend(self.need_for_api_secret(key.id));
        }

        // The permission by name replaces the one by ID.
        required.retain(|permission| permission.id != Some(key.id));
        required
    }

    /// Returns the memory that an action adds.
    pub(super) fn growth_of_kv(&self, action: &KvAction) -> u64 {
        let (key, bytes) = match action {
            KvAction::Put(put) => (&put.key, version_bytes(&put.sealed, &put.form)),
            KvAction::Configure(key, _, labels) => {
                let old = self.secrets().get(key.id).map(|secret| &secret.labels);
                (key, label_growth(old, labels.as_ref()))
            }
            KvAction::Mark(..)
            | KvAction::Remove(_)
            | KvAction::ConfigureMount(_)
            | KvAction::Unmount(..) => return 0,
        };
        let record = object_bytes(&key.name, &Labels::default());
        if key.seen.is_some() { bytes } else { bytes.saturating_add(record) }
    }

    /// Returns a copy of the secret that an action was prepared for, or a new secret without
    /// versions.
    fn secret_at(&self, stamp: &Stamp, key: &Key) -> Result<Secret, Refusal> {
        match (self.secrets().by_name(&key.name.folded()), key.seen) {
            (Some(secret), Some(seen_index))
                if (secret.id, secret.meta.version_index) == (key.id, seen_index) =>
            {
                Ok(Secret::clone(secret))
            }
            (None, None) if self.secrets().get(key.id).is_none() => {
                consul_kv::refuse_secret(Class::Secret, &key.name)?;
                Ok(Secret::empty(key.id, stamp.meta(), key.name.clone()))
            }
            _ => Err(Refusal::NumberTaken),
        }
    }

    fn store(&mut self, stamp: &mut Stamp, key: &Key, secret: Secret) {
        if key.seen.is_some() {
            return self.store_objects(stamp, Class::Secret, vec![secret]);
        }
        stamp.record_event(Class::Secret.into(), EventAction::Create, key.id, key.name.shared());
        self.put_object(Class::Secret, secret);
    }

    /// Writes a version through Vault's KV API, and creates the secret if it does not exist.
    fn put_version(&mut self, stamp: &mut Stamp, put: Put) -> ActionResult {
        let Put { key, number, sealed, form, cas, origin } = put;
        self.refuse_old_keys([&sealed])?;
        let before = self.secret_at(stamp, &key)?;

        // An import keeps its version number, so it may skip some.
        if origin.is_some() {
            import::require_unused(&before, number)?;
        } else if number != before.next {
            return Err(Refusal::NumberTaken);
        }
        self.require_replaceable(&before, cas)?;

        let version = NewVersion::activated(key.id, number, sealed, form);
        let mut secret = self.with_version(stamp, Class::Secret, &before, version)?;

        if let Some(origin) = origin {
            self.apply_origin(&mut secret, origin)?;
        }
        // Vault's clients expect a limit of one to leave no old value behind.
        if self.version_limit(Class::Secret, &secret) == VersionLimit::ONE {
            self.drop_previous(Class::Secret, &mut secret);
        }

        self.store(stamp, &key, secret);
        Ok(Outcome::Rotated(vec![(key.id, number)]))
    }

    /// Checks the conditions for a write. Clients match on the text of the check-and-set errors.
    fn require_replaceable(&self, secret: &Secret, cas: Option<i64>) -> Result<(), Refusal> {
        let refusal = match cas {
            Some(number) if number != i64::from(secret.current()) => {
                invalid("check-and-set parameter did not match the current version")
            }
            None if self.write_rules(Class::Secret, secret).cas_required => {
                invalid("check-and-set parameter required for this call")
            }
            _ if secret.canary > 0 => invalid(format!(
                "secret '{0}' has a canary in progress. Wait for it, or abort it: coffer secret rollback '{0}'",
                secret.name
            )),
            _ => return Ok(()),
        };
        Err(refusal.into())
    }

    fn configure_secret(
        &mut self,
        stamp: &mut Stamp,
        key: &Key,
        change: RulesChange,
        labels: Option<Labels>,
    ) -> ActionResult {
        let mut secret = self.secret_at(stamp, key)?;
        let rules = change.apply_to(secret.lifecycle().rules)?;
        secret.change_lifecycle(|lifecycle| lifecycle.rules = rules);
        // As in Vault, a lower limit takes effect with the next write.
        secret.limit = change.limit.unwrap_or(secret.limit);
        secret.labels = labels.unwrap_or(secret.labels);
        self.store(stamp, key, secret);
        Ok(Outcome::Done)
    }
}
