//! Applies changes to Consul's keys, and lists them.

use std::sync::Arc;

use super::event::EventAction;
use super::{ActionResult, Stamp, State};
use crate::access::{AccessRefusal, Kind, Permissions, Verb};
use crate::consul_kv::{
    ENTRY_BYTES, KeyAction, KeyPrefix, KeyPut, LISTING_BYTES_MAX, SCANNED_KEYS_MAX, is_key, key_of,
};
use crate::kv::invalid;
use crate::labels::Labels;
use crate::limits::BATCH_MAX;
use crate::name::{Folded, SecretName};
use crate::secret::fields::Form;
use crate::secret::lifecycle::Lifecycle;
use crate::secret::{Class, Secret, VersionLabel, VersionLimit, object_bytes, version_bytes};
use crate::state::command::{NewVersion, Outcome, Refusal};

/// Rejects the settings of a config that a key cannot have.
pub(super) fn check_key_settings(
    class: Class,
    name: &SecretName,
    is_template: bool,
    limit: VersionLimit,
) -> Result<(), AccessRefusal> {
    if !is_key(class, name) || !is_template && limit <= VersionLimit::ONE {
        return Ok(());
    }
    Err(invalid(format!(
        "config '{name}' is a Consul key, so it keeps one version and cannot be a template: use a name outside consul/"
    )))
}

impl State {
    /// Returns the log index of the last deletion of any key.
    pub fn key_deletion_index(&self) -> u64 {
        self.key_deletion_index
    }

    /// Returns the index of the visible keys whose configs' names start with `path`.
    pub fn prefix_index(&self, permissions: &Permissions, path: &Folded) -> u64 {
        let visible = permissions.list_under(Kind::Config, self.configs(), path, None);
        let indexes = visible.take(SCANNED_KEYS_MAX).map(|config| config.meta.version_index);
        indexes.fold(self.key_deletion_index.max(1), u64::max)
    }

    /// Lists the keys under `path` on which the caller has the permission `verb`, each with its
    /// config. Unless `separator` is empty, keys are cut after its first occurrence past `path`,
    /// and keys that become equal are listed once.
    ///
    /// Fails if the listing is too large. Values count toward its size only if `verb` is `Read`.
    pub fn list_keys<'a>(
        &'a self,
        permissions: &Permissions,
        verb: Verb,
        path: &'a Folded,
        separator: &str,
    ) -> Result<Vec<(&'a str, &'a Secret)>, AccessRefusal> {
        let mut keys = Vec::<(&str, &Secret)>::new();
        let mut bytes = 0_usize;
        let visible = permissions.list_under(Kind::Config, self.configs(), path, None);

        for (scanned, config) in visible.enumerate() {
            let name = config.name.as_str();
            let key = truncated_key(config, path, separator);

            // The names are sorted, so those that are cut to the same key are adjacent.
            let is_listed = keys.last().is_some_and(|(last, _)| *last == key);
            if !is_listed && permissions.may(verb, Kind::Config, name) {
                let value_bytes = match config.current_version() {
                    Some(version) if verb == Verb::Read => version.sealed.value_len(),
                    Some(_) | None => 0,
                };
                let entry_bytes = ENTRY_BYTES.saturating_add(key.len()).saturating_add(value_bytes);
                bytes = bytes.saturating_add(entry_bytes);
                keys.push((key, config));
            }

            if scanned >= SCANNED_KEYS_MAX || bytes > LISTING_BYTES_MAX {
                return Err(invalid(format!(
                    "a listing is limited to {LISTING_BYTES_MAX} bytes and {SCANNED_KEYS_MAX} \
                     keys: use a longer prefix"
                )));
            }
        }

        Ok(keys)
    }

    pub(super) fn keys_under(&self, prefix: &KeyPrefix) -> impl Iterator<Item = &Arc<Secret>> {
        let start = prefix.path();
        let entries = self.configs().named_from(&start, None);
        entries.take_while(move |(name, _)| name.starts_with(&start)).map(|(_, config)| config)
    }

    /// Returns the memory that an action adds. A replaced value is freed unless it is in use.
    pub(super) fn growth_of_keys(&self, action: &KeyAction) -> u64 {
        let KeyAction::Put(put) = action else { return 0 };
        let bytes = version_bytes(&put.sealed, &Form::default());
        let Some(config) = self.configs().get(put.id) else {
            let record = object_bytes(&put.name, &Labels::default());
            return bytes.saturating_add(record).saturating_add(Lifecycle::MEMORY_BYTES);
        };
        let freed =
            config.current_version().filter(|_| config.tags.len() == 1 && !self.is_watched(config));
        bytes.saturating_sub(
            freed.map_or(0, |version| version_bytes(&version.sealed, &version.form)),
        )
    }

    pub(super) fn apply_key_action(
        &mut self,
        stamp: &mut Stamp,
        action: KeyAction,
    ) -> ActionResult {
        match action {
            KeyAction::Put(put) => self.put_key(stamp, *put).map(|()| Outcome::Done),
            KeyAction::Delete(name, cas) => {
                let Some(config) = self.configs().by_name(&name.folded()) else {
                    return Ok(Outcome::Done);
                };
                require_index(cas, config.meta.version_index)?;
                self.remove_secret(stamp, Class::Config, config.id)
            }
            KeyAction::DeleteTree(prefix) => self.delete_keys(stamp, &prefix),
        }
    }

    /// Creates a Consul key, or gives it a new value and flags.
    fn put_key(&mut self, stamp: &mut Stamp, put: KeyPut) -> Result<(), Refusal> {
        let KeyPut { name, id, number, sealed, flags, cas, same_as } = put;
        let existing = self.configs().by_name(&name.folded());
        let form = Form::default();

        // As in Consul, the index 0 stands for a key that does not exist.
        require_index(cas, existing.map_or(0, |config| config.meta.version_index))?;
        self.refuse_old_keys([&sealed])?;

        let existing = match existing {
            // The number may skip ahead, but must not have been used.
            Some(config) if config.id == id && number >= config.next => config,
            // The key is new.
            None if number == 1 && self.configs().get(id).is_none() => {
                stamp.record_event(Class::Config.into(), EventAction::Create, id, name.shared());
                let mut config = Secret::first(id, stamp.meta(), name, sealed, form);
                config.change_lifecycle(|lifecycle| lifecycle.key.flags = flags);
                self.prepare_key_write(stamp, Class::Config, &mut config);
                self.configs.insert(config);
                return Ok(());
            }
            // The value was sealed for an ID and a version number that no longer apply, so the
            // manager must seal it again.
            Some(_) | None => return Err(Refusal::NumberTaken),
        };

        require_replaceable(existing, number)?;
        // Writing the same value and flags again changes nothing.
        if same_as == Some(existing.current()) && existing.lifecycle().key.flags == flags {
            return Ok(());
        }

        let version = NewVersion::activated(id, number, sealed, form);
        let mut config = self.with_version(stamp, Class::Config, existing, version)?;
        config.change_lifecycle(|lifecycle| lifecycle.key.flags = flags);
        self.store_objects(stamp, Class::Config, vec![config]);
        Ok(())
    }

    fn delete_keys(&mut self, stamp: &mut Stamp, prefix: &KeyPrefix) -> ActionResult {
        let matching = self.keys_under(prefix).take(BATCH_MAX.saturating_add(1));
        let mut ids: Vec<_> = matching.map(|config| config.id).collect();
        if ids.len() > BATCH_MAX {
            let text = format!("cannot delete more than {BATCH_MAX} keys: use a longer prefix");
            return Err(invalid(text).into());
        }
        // Start with the granted keys, so that a refusal comes before anything is deleted.
        ids.sort_by_cached_key(|id| self.services_granted(*id).next().is_none());
        for id in ids {
            self.remove_secret(stamp, Class::Config, id)?;
        }
        Ok(Outcome::Done)
    }

    /// Sets the creation index and drops the replaced version if an object that is about to be
    /// stored is a key. Every API's writes pass through here.
    pub(super) fn prepare_key_write(&self, stamp: &Stamp, class: Class, object: &mut Secret) {
        if !is_key(class, &object.name) {
            return;
        }
        if object.lifecycle().key.created_index == 0 {
            object.change_lifecycle(|lifecycle| lifecycle.key.created_index = stamp.index);
        }
        self.drop_previous(class, object);
    }

    /// Drops the previous version, unless a grant refers to it or a task still holds it.
    pub(super) fn drop_previous(&self, class: Class, object: &mut Secret) {
        let previous = object.tags.get(&VersionLabel::previous());
        if previous.is_some_and(|number| !self.pins(object).contains(&number)) {
            object.tags.remove(&VersionLabel::previous());
            self.drop_old(class, object);
        }
    }
}

fn require_index(cas: Option<u64>, index: u64) -> Result<(), Refusal> {
    if cas.is_some_and(|cas| cas != index) { Err(Refusal::OutOfSequence) } else { Ok(()) }
}

fn require_replaceable(config: &Secret, number: u32) -> Result<(), AccessRefusal> {
    let name = &config.name;
    // Changing a template needs more permissions than a write of a key checks.
    check_key_settings(Class::Config, name, config.is_template, VersionLimit::ONE)?;
    if config.canary > 0 {
        return Err(invalid(format!(
            "config '{name}' has a canary in progress. Wait for it, or abort it: coffer config rollback '{name}'"
        )));
    }
    if number == u32::MAX {
        return Err(invalid(format!(
            "config '{name}' has used all of its version numbers: delete it and create it again"
        )));
    }
    Ok(())
}

/// Returns a config's key up to and including the first `separator` past `path`. The whole key is
/// returned if it has none, or if `separator` is empty.
fn truncated_key<'a>(config: &'a Secret, path: &Folded, separator: &str) -> &'a str {
    let key = key_of(config);
    let rest = config.name.as_str().strip_prefix(path.as_str());
    match rest.and_then(|rest| rest.split_once(separator)) {
        Some((_, suffix)) if !separator.is_empty() => key.strip_suffix(suffix).unwrap_or_default(),
        Some(_) | None => key,
    }
}
