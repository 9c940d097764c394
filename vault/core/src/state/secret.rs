//! Creates, rotates, activates, rolls back, destroys and removes secrets and configs. Each command
//! is atomic. Functions named after secrets also handle configs, depending on `class`.

pub(super) mod canaries;
pub(super) mod expiry;
pub(super) mod granted_files;
pub(super) mod held;
pub(super) mod holders;
pub(super) mod problems;
pub(super) mod rotation;
pub(super) mod standby;
pub(super) mod transfer;
pub(super) mod trash;
pub(super) mod verdict;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::consul_kv::check_key_settings;
use super::secret::canaries::require_untried;
use super::secret::expiry::ExpiryIndex;
use super::secret::granted_files::refuse_object_template;
use super::{ActionResult, Stamp, State, no_version, not_found, version_needed};
use crate::consul_kv::{self, is_key};
use crate::id::ObjectId;
use crate::keys::seal::{Epoch, Kind, Sealed};
use crate::limits::VERSION_LABELS_MAX;
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::secret::canary::CanaryResult;
use crate::secret::expiry::ExpiryChange;
use crate::secret::prefix_totals::PrefixTotals;
use crate::secret::{Class, Secret, Version, VersionLabel, VersionRef};
use crate::service::Grant;
use crate::state::command::{
    DestroyVersion, NewObject, NewVersion, ObjectKind, Outcome, Refusal, Resealed, SealedAt,
    UpdateObject,
};
use crate::state::event::EventAction;
use crate::state::table::Table;

/// The table of either secrets or configs, with a running total of their memory usage.
#[derive(Clone, Debug)]
pub struct SecretTable {
    class: Class,
    table: Table<Secret>,
    /// The secrets that have a rotation schedule.
    scheduled: imbl::OrdSet<ObjectId>,
    memory_bytes: u64,
    pub(super) by_prefix: PrefixTotals,
    /// The number of values sealed under each epoch.
    by_epoch: imbl::OrdMap<u32, u64>,
    /// The objects that have a canary in progress.
    canaries: imbl::OrdSet<ObjectId>,
    pub(super) expiring: ExpiryIndex,
}

impl SecretTable {
    pub(super) fn new(class: Class) -> Self {
        Self {
            class,
            table: Table::default(),
            scheduled: imbl::OrdSet::new(),
            memory_bytes: 0,
            by_prefix: PrefixTotals::default(),
            by_epoch: imbl::OrdMap::new(),
            canaries: imbl::OrdSet::new(),
            expiring: ExpiryIndex::default(),
        }
    }

    pub(super) fn table(&self) -> &Table<Secret> {
        &self.table
    }

    pub(super) fn canaries(&self) -> impl Iterator<Item = &Arc<Secret>> {
        self.canaries.iter().filter_map(|id| self.table.get(*id))
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(super) fn count_sealed_before(&self, epoch: Epoch) -> u64 {
        self.by_epoch.range(..epoch.0).map(|(_, count)| *count).fold(0, u64::saturating_add)
    }

    /// Adds or replaces an object, and updates the indexes and totals.
    pub(super) fn insert(&mut self, object: Secret) {
        self.memory_bytes = self.memory_bytes.saturating_add(object.memory_bytes());
        self.by_prefix.add(&object);
        for version in &object.versions {
            let count = self.by_epoch.entry(version.sealed.epoch.0).or_default();
            *count = count.saturating_add(1);
        }

        if object.rotation().is_some() {
            self.scheduled.insert(object.id);
        } else {
            self.scheduled.remove(&object.id);
        }
        if object.canary > 0 {
            self.canaries.insert(object.id);
        } else {
            self.canaries.remove(&object.id);
        }

        // The old and new records may have the same entry in `expiring`. `subtract_from_totals`
        // removes the old one's, so it must run before the new one's is added.
        let object = Arc::new(object);
        if let Some(previous) = self.table.insert(object.id, Arc::clone(&object)) {
            self.subtract_from_totals(&previous);
        }
        self.expiring.insert(&object);
    }

    fn remove(&mut self, id: ObjectId) {
        self.scheduled.remove(&id);
        self.canaries.remove(&id);
        if let Some(before) = self.table.remove(id) {
            self.subtract_from_totals(&before);
        }
    }

    /// Subtracts a removed or replaced object from the totals.
    fn subtract_from_totals(&mut self, before: &Secret) {
        self.expiring.remove(before);
        self.memory_bytes = self.memory_bytes.saturating_sub(before.memory_bytes());
        self.by_prefix.subtract(before);
        for version in &before.versions {
            let epoch = version.sealed.epoch.0;
            let remaining = self.by_epoch.get(&epoch).map_or(0, |count| count.saturating_sub(1));
            if remaining == 0 {
                self.by_epoch.remove(&epoch)
            } else {
                self.by_epoch.insert(epoch, remaining)
            };
        }
    }

    pub(super) fn get(&self, id: ObjectId) -> Result<&Arc<Secret>, Refusal> {
        self.table.get(id).ok_or_else(|| not_found(self.class, id))
    }

    fn kind(&self) -> ObjectKind {
        self.class.into()
    }
}

/// Rejects a request that names an object twice, since it is unclear which entry should win.
fn reject_duplicate_ids(
    values: &SecretTable,
    ids: impl Iterator<Item = ObjectId>,
) -> Result<(), Refusal> {
    let mut seen = BTreeSet::new();
    for id in ids {
        if !seen.insert(id) {
            let name = values.get(id)?.name.clone();
            return Err(Refusal::NamedTwice { kind: values.kind(), name });
        }
    }
    Ok(())
}

impl State {
    /// Returns the secrets that have a rotation schedule.
    pub fn scheduled_secrets(&self) -> impl Iterator<Item = &Arc<Secret>> {
        self.secrets.scheduled.iter().filter_map(|id| self.secrets.table.get(*id))
    }

    pub(super) fn values_mut(&mut self, class: Class) -> &mut SecretTable {
        match class {
            Class::Secret => &mut self.secrets,
            Class::Config => &mut self.configs,
        }
    }

    /// Rejects values sealed under an older epoch, whose key is about to be destroyed.
    pub(super) fn refuse_old_keys<'a>(
        &self,
        values: impl IntoIterator<Item = &'a Sealed>,
    ) -> Result<(), Refusal> {
        values.into_iter().all(|sealed| sealed.epoch >= self.epoch).ok_or(Refusal::OldKey)
    }

    pub(super) fn create_secrets(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        objects: Vec<NewObject>,
    ) -> ActionResult {
        // Validate everything before making any change, so that the command is atomic.
        self.refuse_old_keys(objects.iter().map(|object| &object.sealed))?;
        self.require_creatable(class, &objects)?;

        let ids = objects.iter().map(|object| object.id).collect();
        stamp.audit_expiry(objects.iter().map(|object| object.expiry));
        for new in objects {
            let NewObject { id, name, labels, limit, is_template, expiry, sealed, form } = new;
            stamp.record_event(class.into(), EventAction::Create, id, name.shared());
            let mut object = Secret::first(id, stamp.meta(), name, sealed, form);
            self.schedule_deletion(class, &mut object, 1);
            object.change_expiry(1, expiry);
            self.prepare_key_write(stamp, class, &mut object);
            self.put_object(class, Secret { labels, limit, is_template, ..object });
        }
        Ok(Outcome::Created(ids))
    }

    /// Rejects new objects that are invalid, or that conflict with existing ones or with each
    /// other.
    fn require_creatable(&self, class: Class, objects: &[NewObject]) -> Result<(), Refusal> {
        let table = self.of_class(class);
        let mut names = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for object in objects {
            // IDs are random, but a duplicate would overwrite another object.
            if table.get(object.id).is_some() || !ids.insert(object.id) {
                return Err(Refusal::OutOfSequence);
            }
            refuse_object_template(object.is_template, &object.form)?;
            check_key_settings(class, &object.name, object.is_template, object.limit)?;
            consul_kv::refuse_secret(class, &object.name)?;

            let folded = object.name.folded();
            let is_taken = table.by_name(&folded).is_some();
            #[cfg(any(test, feature = "planted"))]
            let is_taken = is_taken && !planted::on(Bug::DuplicateNameCheckSkipped);
            if is_taken || !names.insert(folded) {
                let name = object.name.to_string();
                return Err(Refusal::NameTaken { kind: class.into(), name });
            }
        }
        Ok(())
    }

    /// Destroys a config, or moves a secret to the trash, unless it is in use.
    pub(super) fn remove_secret(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        id: ObjectId,
    ) -> ActionResult {
        let object = Arc::clone(self.values(class).get(id)?);

        // A service that only follows the object's folder simply loses the file.
        let users = self.services_granted(id).filter(|service| !service.spec.only_follows(id));
        let mut services: Vec<_> = users.map(|service| service.spec.listed_name()).collect();
        services.sort();
        if !services.is_empty() {
            let name = object.name.clone();
            return Err(Refusal::InUse { kind: class.into(), name, services });
        }
        self.refuse_api_secret(&object)?;

        stamp.record_event(class.into(), EventAction::Remove, id, object.name.shared());
        if class.is_secret() {
            self.keep_deleted(stamp, &object);
        }

        self.values_mut(class).remove(id);
        if is_key(class, &object.name) {
            self.key_deletion_index = stamp.index;
        }

        self.canary_outcomes.remove(&id);
        self.canary_authors.remove(&id);

        // Tasks that are stopping may still hold it, and their nodes must delete the files.
        if self.held_counts(id).next().is_some() {
            self.delivery_index = stamp.index;
        }

        Ok(Outcome::Done)
    }

    /// Adds a version to each object. Nothing is stored unless all of them are accepted.
    pub(super) fn rotate_secrets(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        versions: Vec<NewVersion>,
    ) -> ActionResult {
        self.refuse_old_keys(versions.iter().map(|version| &version.sealed))?;
        let values = self.values(class);
        reject_duplicate_ids(values, versions.iter().map(|version| version.id))?;

        stamp.audit_expiry(versions.iter().map(|version| ExpiryChange::of_date(version.expires)));
        let rotated = versions.iter().map(|version| (version.id, version.number)).collect();

        let mut changed = Vec::new();
        for version in versions {
            let object = values.get(version.id)?;
            // `expected` makes the write a check-and-set.
            if version.expected.is_some_and(|index| index != object.meta.version_index) {
                return Err(Refusal::OutOfSequence);
            }
            // The value was sealed for its number, so the manager must seal it again.
            if version.number != object.next {
                return Err(Refusal::NumberTaken);
            }
            if version.expected.is_none() {
                self.check_unconditional_write(class, object)?;
            }
            changed.push(self.with_version(stamp, class, object, version)?);
        }

        self.require_canary_service(&changed)?;
        self.store_objects(stamp, class, changed);
        Ok(Outcome::Rotated(rotated))
    }

    /// Returns a copy of the object with the new version added as current or pending, and without
    /// the old versions that it no longer keeps. The caller stores the copy.
    pub(super) fn with_version(
        &self,
        stamp: &Stamp,
        class: Class,
        before: &Secret,
        version: NewVersion,
    ) -> Result<Secret, Refusal> {
        let NewVersion { number, sealed, form, activate, canary, label, expires, .. } = version;
        before.refuse_during_round()?;
        refuse_object_template(before.is_template, &form)?;

        let expires = expires.or_else(|| before.inherited_date(&form));
        let mut object = before.clone();
        object.versions.push(Version::new(number, stamp.at, sealed, form));
        object.next = number.saturating_add(1);
        self.schedule_deletion(class, &mut object, number);
        object.change_expiry(number, ExpiryChange::of_date(expires));

        if activate {
            self.make_current(&mut object, number);
        } else {
            object.tags.insert(VersionLabel::pending(), number);
            object.set_canary(canary, None);
        }
        if let Some(label) = label {
            object.tags.insert(label, number);
        }

        if object.tags.len() > VERSION_LABELS_MAX {
            return Err(Refusal::TooManyLabels { kind: class.into(), name: object.name });
        }

        self.protect_grants(class, before, &object)?;
        self.protect_standby(before, &object)?;
        // Record the moves first. They show which old versions may still be on their way to a task.
        object.record_moves(before, stamp.index);
        self.drop_old(class, &mut object);
        Ok(object)
    }

    /// Returns the numbers of the object's versions that service grants refer to, either directly
    /// or through a version label.
    pub(super) fn pins(&self, object: &Secret) -> BTreeSet<u32> {
        let grants = self.grants_of(object.id);
        grants.filter_map(|grant| Some(object.resolve(&grant.version)?.number)).collect()
    }

    pub(super) fn grants_of(&self, id: ObjectId) -> impl Iterator<Item = &Grant> {
        let grants = self.services_granted(id).flat_map(|service| &service.spec.task.grants);
        grants.filter(move |grant| grant.object == id)
    }

    /// Returns whether a service or volume follows an object's `standby` label.
    pub fn is_standby_granted(&self, id: ObjectId) -> bool {
        self.grants_of(id).any(Grant::is_standby)
    }

    /// Makes the versions current or, unless `canary_tasks` is 0, starts a canary with that many
    /// tasks for each service.
    pub(super) fn activate_versions(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        targets: Vec<(ObjectId, VersionRef)>,
        canary_tasks: u8,
    ) -> ActionResult {
        let values = self.values(class);
        reject_duplicate_ids(values, targets.iter().map(|(id, _)| *id))?;

        let mut changed = Vec::new();
        for (id, reference) in targets {
            let before = values.get(id)?;
            before.refuse_during_round()?;
            let version = before.resolve(&reference);
            let number = version.ok_or_else(|| no_version(class, before, &reference))?.number;
            self.refuse_deleted(before, number, stamp.at)?;

            let mut object = Secret::clone(before);
            if canary_tasks == 0 {
                self.make_current(&mut object, number);
            } else {
                require_untried(class, &object, number)?;
                object.start_canary(canary_tasks, stamp.at);
            }

            self.protect_grants(class, before, &object)?;
            self.protect_standby(before, &object)?;
            changed.push(object);
        }

        self.require_canary_service(&changed)?;
        self.store_objects(stamp, class, changed);
        Ok(Outcome::Done)
    }

    /// Aborts each object's canary, or returns it to an earlier version. `target_versions` has the
    /// version for each ID, or is empty if the caller named none.
    pub(super) fn rollback_secrets(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        ids: Vec<ObjectId>,
        target_versions: &[u32],
    ) -> ActionResult {
        let values = self.values(class);
        reject_duplicate_ids(values, ids.iter().copied())?;

        let mut changed = Vec::new();
        let mut steps = Vec::new();
        for (position, id) in ids.into_iter().enumerate() {
            let before = values.get(id)?;
            before.refuse_during_round()?;
            let step = self.plan_rollback(class, before, target_versions.get(position).copied())?;
            // Aborting a canary keeps the current version, so it works even if that is deleted.
            if !step.was_canary {
                self.refuse_deleted(before, step.to, stamp.at)?;
            }

            let mut object = Secret::clone(before);
            object.mark_rolled_back(step.to);
            self.make_current(&mut object, step.to);
            self.protect_grants(class, before, &object)?;
            #[cfg(any(test, feature = "planted"))]
            if planted::on(Bug::VersionNumberReused) {
                object.next = step.to.saturating_add(1);
            }
            changed.push(object);
            steps.push(step);
        }

        self.store_objects(stamp, class, changed);
        Ok(Outcome::RolledBack(steps))
    }

    /// Destroys a version that no grant or canary needs. One that is still held needs force.
    pub(super) fn destroy_version(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        request: DestroyVersion,
    ) -> ActionResult {
        let DestroyVersion { id, number, is_forced } = request;
        let before = self.values(class).get(id)?;
        if before.version(number).is_none() {
            return Err(no_version(class, before, &VersionRef::Number(number)));
        }
        if let Some(reason) = self.reason_to_keep(before, number) {
            return Err(version_needed(class, before, number, reason));
        }
        if !is_forced {
            self.refuse_held(class, before, number)?;
        }

        let mut object = Secret::clone(before);
        self.unlabel_deleted(&mut object);
        object.destroy(number);

        // Grants of `standby` fall back to another version, which must be fit to deliver.
        if before.standby() == number && self.is_standby_granted(id) {
            self.refuse_deleted(before, object.standby(), stamp.at)?;
            self.protect_grants(class, before, &object)?;
        }

        self.store_objects(stamp, class, vec![object]);
        Ok(Outcome::Done)
    }

    /// Returns why a version cannot be destroyed even by force, if it cannot.
    fn reason_to_keep(&self, object: &Secret, number: u32) -> Option<&'static str> {
        let grants = self.grants_of(object.id).filter(|grant| !grant.is_standby());
        let mut granted = grants.filter_map(|grant| object.resolve(&grant.version));
        if object.current() == number {
            Some("the current version: activate another version first")
        } else if object.canary_version() == Some(number) {
            Some("being tested by a canary: roll back to abort the canary first")
        } else if granted.any(|version| version.number == number) {
            Some("granted to a service by number or label")
        } else {
            None
        }
    }

    pub(super) fn update_secret(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        update: UpdateObject,
    ) -> ActionResult {
        let mut object = Secret::clone(self.values(class).get(update.id)?);
        if update.expected.is_some_and(|index| index != object.meta.version_index) {
            return Err(Refusal::OutOfSequence);
        }
        if update.expiry.date.is_some() && object.current_version().is_none() {
            return Err(no_version(class, &object, &VersionRef::Label(VersionLabel::current())));
        }
        object.change_expiry(object.current(), update.expiry);
        stamp.audit_expiry([update.expiry]);
        if let Some(labels) = update.labels {
            object.labels = labels;
        }
        if let Some(limit) = update.limit {
            check_key_settings(class, &object.name, false, limit)?;
            object.limit = limit;
            self.drop_old(class, &mut object);
        }
        self.store_objects(stamp, class, vec![object]);
        Ok(Outcome::Done)
    }

    /// Stores changed objects, replacing their old records.
    pub(super) fn store_objects(&mut self, stamp: &mut Stamp, class: Class, changed: Vec<Secret>) {
        self.store_with_canary_result(stamp, class, changed, &CanaryResult::Aborted);
    }

    /// Stores changed objects. If a change ends a canary without activating the canary's version,
    /// `canary` is recorded as the result.
    pub(super) fn store_with_canary_result(
        &mut self,
        stamp: &mut Stamp,
        class: Class,
        changed: Vec<Secret>,
        canary: &CanaryResult,
    ) {
        for mut object in changed {
            if self.is_watched(&object) {
                self.delivery_index = stamp.index;
            }

            let mut changes = None;
            if let Some(before) = self.of_class(class).get(object.id).cloned() {
                object.record_moves(&before, stamp.index);
                changes = self.note_canary_end(stamp, &before, &object, canary);
            }
            self.prepare_key_write(stamp, class, &mut object);

            object.meta = stamp.updated(object.meta);
            let name = object.name.shared();
            stamp.record_event(class.into(), EventAction::Update, object.id, name).changes =
                changes;

            self.put_object(class, object);
        }
    }

    /// Returns whether nodes or controllers must react to a change of this object. Waking them for
    /// any other change would recompute every node's assignments for nothing.
    pub(super) fn is_watched(&self, object: &Secret) -> bool {
        let id = object.id;
        object.canary > 0
            || self.services_granted(id).next().is_some()
            || self.held_counts(id).next().is_some()
            || object.rotation().is_some()
            || self.need_for_api_secret(id).is_some()
    }

    /// Stores re-encrypted values, skipping any that are not sealed under the current data key. A
    /// former leader may send values sealed under a key that it generated and that no other manager
    /// has.
    pub(super) fn reseal_all(&mut self, resealed: Vec<Resealed>) {
        let current_epoch = self.epoch;
        for value in resealed.into_iter().filter(|value| value.sealed.epoch == current_epoch) {
            self.reseal(value);
        }
    }

    /// Stores a re-encrypted value. Skips it if the value has since been changed or removed, or
    /// already uses a key at least as new.
    fn reseal(&mut self, Resealed { location, sealed }: Resealed) {
        match location {
            // Look up the key by generation. The root CA may have been rotated in the meantime, and
            // the new root's key must not be overwritten.
            SealedAt::Root(generation) => {
                let Ok(cluster) = self.cluster_mut() else { return };
                replace_if_older(cluster.root_key_mut(generation), sealed);
            }
            // Without a generation, this could be the key of either root, so skip it.
            SealedAt::Own(Kind::RootKey) => {}
            SealedAt::Own(kind) => {
                let Ok(cluster) = self.cluster_mut() else { return };
                replace_if_older(cluster.sealed_mut(kind), sealed);
            }
            SealedAt::Workload(id) => {
                let key = self.workload_mut().keys.get_mut(&id);
                replace_if_older(key.map(|key| &mut key.sealed), sealed);
            }
            SealedAt::Version(class, id, number) => {
                let Some(stored) = self.of_class(class).get(id) else {
                    // The secret may be in the trash.
                    return self.reseal_deleted(id, number, sealed);
                };
                let mut object = Secret::clone(stored);
                let version = object.versions.iter_mut().find(|version| version.number == number);
                if replace_if_older(version.map(|version| &mut version.sealed), sealed) {
                    self.values_mut(class).insert(object);
                }
            }
        }
    }
}

/// Replaces a stored value if it is sealed under an older data key, and returns whether it did.
fn replace_if_older(stored: Option<&mut Sealed>, new: Sealed) -> bool {
    let Some(stored) = stored.filter(|stored| stored.epoch < new.epoch) else { return false };
    *stored = new;
    true
}
