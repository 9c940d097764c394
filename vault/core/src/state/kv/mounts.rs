//! The records of mounts, and how their settings combine with those of a secret.

use crate::access::RefusalKind;
use crate::consul_kv::is_key;
use crate::id::ObjectId;
use crate::kv::{Folder, MOUNTS_MAX, Mount, MountChange, MountName, REFRESH_SECS_DEFAULT, invalid};
use crate::limits::BATCH_MAX;
use crate::name::Folded;
use crate::secret::lifecycle::WriteRules;
use crate::secret::{Class, Secret, VersionLimit};
use crate::state::command::{Outcome, Refusal};
use crate::state::{ActionResult, Stamp, State};

impl State {
    /// Returns the mounts that have a record.
    pub fn mounts(&self) -> &imbl::OrdMap<MountName, Mount> {
        &self.mounts
    }

    /// Returns whether a mount is built in, or has a record or secrets.
    pub fn mount_exists(&self, name: &MountName) -> bool {
        self.is_mount_taken(name) || MountName::built_in().contains(name)
    }

    fn is_mount_taken(&self, name: &MountName) -> bool {
        let Folder::Paths(prefix) = name.folder() else { return true };
        self.mounts.contains_key(name) || self.ids_under(&prefix).next().is_some()
    }

    fn ids_under(&self, prefix: &str) -> impl Iterator<Item = ObjectId> {
        let entries = self.secrets().named_from(&Folded::of(prefix), None);
        entries
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .map(|(_, secret)| secret.id)
    }

    pub(super) fn mount_of(&self, class: Class, object: &Secret) -> Option<&Mount> {
        self.mounts.get(MountName::of(&object.name)).filter(|_| class.is_secret())
    }

    /// Returns how many versions of an object are kept. As in Vault, this is the larger of its own
    /// limit and its mount's.
    pub fn version_limit(&self, class: Class, object: &Secret) -> VersionLimit {
        if is_key(class, &object.name) {
            return VersionLimit::ONE;
        }
        let mount_limit = self.mount_of(class, object).map_or_default(|mount| mount.limit);
        let limit = object.limit.max(mount_limit);
        if limit.setting() == 0 && object.name.is_path() {
            VersionLimit::PATH_DEFAULT
        } else {
            limit
        }
    }

    /// Returns the rules for an object's new versions, including those of its mount.
    pub fn write_rules(&self, class: Class, object: &Secret) -> WriteRules {
        let mount_rules = self.mount_of(class, object).map_or_default(|mount| mount.rules);
        object.lifecycle().rules.and(mount_rules)
    }

    /// Rejects a rotation without a condition if the object requires check-and-set.
    pub fn check_unconditional_write(&self, class: Class, object: &Secret) -> Result<(), Refusal> {
        if !self.write_rules(class, object).cas_required {
            return Ok(());
        }
        let text = format!(
            "secret '{}' requires check-and-set: pass --if-version with the Version.Index from 'coffer secret inspect'",
            object.name
        );
        Err(invalid(text).into())
    }

    /// Returns how often polling clients should read a secret.
    pub fn refresh_secs(&self, secret: &Secret) -> u32 {
        let configured = self.mount_of(Class::Secret, secret).map(|mount| mount.refresh_secs);
        configured.filter(|secs| *secs > 0).unwrap_or(REFRESH_SECS_DEFAULT)
    }

    pub(super) fn configure_mount(
        &mut self,
        stamp: &mut Stamp,
        change: MountChange,
    ) -> ActionResult {
        let MountChange { name, is_new, description, rules, refresh_secs } = change;
        stamp.audit(format!("mount {}/", name.as_str()));
        if is_new && self.is_mount_taken(&name) {
            return Err(invalid(format!("path is already in use at {}/", name.as_str())).into());
        }
        if !self.mounts.contains_key(&name) && self.mounts.len() >= MOUNTS_MAX {
            let text = format!("at most {MOUNTS_MAX} mounts can have settings: remove some first");
            return Err(RefusalKind::Full.with_message(text).into());
        }
        let old = self.mounts.get(&name).cloned().unwrap_or_default();
        let mount = Mount {
            description: description.map_or(old.description, Into::into),
            limit: rules.limit.unwrap_or(old.limit),
            rules: rules.apply_to(old.rules)?,
            refresh_secs: refresh_secs.unwrap_or(old.refresh_secs),
        };
        self.mounts.insert(name, mount);
        Ok(Outcome::Done)
    }

    /// Returns the secrets that unmounting would remove.
    pub fn plan_unmount(&self, name: &MountName) -> Result<Vec<ObjectId>, Refusal> {
        let Folder::Paths(prefix) = name.folder() else {
            return Err(invalid("cannot unmount \"coffer/\", which holds the plain names").into());
        };
        let ids: Vec<_> = self.ids_under(&prefix).take(BATCH_MAX.saturating_add(1)).collect();
        if ids.len() > BATCH_MAX {
            let text = format!(
                "cannot unmount {prefix} while it has more than {BATCH_MAX} secrets: remove some first"
            );
            return Err(invalid(text).into());
        }
        Ok(ids)
    }

    pub(super) fn unmount(
        &mut self,
        stamp: &mut Stamp,
        name: &MountName,
        ids: &[ObjectId],
    ) -> ActionResult {
        stamp.audit(format!("mount {}/", name.as_str()));
        if self.plan_unmount(name)? != ids {
            return Err(Refusal::NumberTaken);
        }
        // Work on a copy, so that nothing is removed if one secret is in use.
        let mut next = self.clone();
        for id in ids {
            next.remove_secret(stamp, Class::Secret, *id).inspect_err(|_| stamp.events.clear())?;
        }
        next.mounts.remove(name);
        *self = next;
        Ok(Outcome::Done)
    }
}
