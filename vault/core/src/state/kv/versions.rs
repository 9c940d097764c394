//! Deletes, undeletes and destroys versions, and decides which versions can be read.
//!
//! A version that a grant follows is never deleted: deleting it is rejected, its expiry is
//! suspended, and a deleted version cannot be granted or activated. The code that delivers values
//! to tasks therefore does not need to know about deletion.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::id::ObjectId;
use crate::kv::{Key, Mark};
use crate::secret::lifecycle::VersionStatus;
use crate::secret::{Class, Secret, Version, VersionLabel};
use crate::state::command::{Outcome, Refusal};
use crate::state::{ActionResult, Stamp, State, version_needed};
use crate::time::Timestamp;

impl State {
    /// Returns an object's retained and destroyed versions, ordered by number.
    pub fn version_statuses(&self, object: &Secret) -> Vec<VersionStatus> {
        let lifecycle = object.lifecycle();
        let followed = LazyCell::new(|| self.referenced_versions([object]));
        let retained =
            object.versions.iter().map(|version| (version.number, version.created_at, false));
        let destroyed =
            lifecycle.destroyed.iter().map(|(number, created_at)| (*number, *created_at, true));
        let status = |(number, created_at, is_destroyed)| {
            let deleted_at =
                lifecycle.deleted.get(&number).filter(|_| !followed.contains(&(object.id, number)));
            VersionStatus { number, created_at, deleted_at: deleted_at.copied(), is_destroyed }
        };
        let mut statuses: Vec<_> = retained.chain(destroyed).map(status).collect();
        statuses.sort_unstable_by_key(|status| status.number);
        statuses
    }

    /// Returns the status of one retained or destroyed version.
    pub fn version_status(&self, object: &Secret, number: u32) -> Option<VersionStatus> {
        self.version_statuses(object).into_iter().find(|status| status.number == number)
    }

    /// Returns whether a version has not been deleted.
    pub fn is_readable(&self, object: &Secret, version: &Version, now: Timestamp) -> bool {
        self.refuse_deleted(object, version.number, now).is_ok()
    }

    /// Rejects reading, granting or activating a deleted version.
    pub fn refuse_deleted(
        &self,
        object: &Secret,
        number: u32,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        self.refuse_any_deleted([(object, number)], now)
    }

    /// Like `refuse_deleted`, but scans each service only once for all of the versions.
    pub(in crate::state) fn refuse_any_deleted<'a>(
        &self,
        versions: impl IntoIterator<Item = (&'a Secret, u32)>,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        // The deletion was stamped by another manager's clock, which may be ahead of `now`.
        let now = now.max(self.clock);
        let is_due = |(object, number): &(&Secret, u32)| {
            object.lifecycle().deleted.get(number).is_some_and(|deleted_at| *deleted_at <= now)
        };
        let due: Vec<_> = versions.into_iter().filter(is_due).collect();
        let followed = self.referenced_versions(due.iter().map(|(object, _)| *object));
        let deleted =
            due.into_iter().find(|(object, number)| !followed.contains(&(object.id, *number)));
        let Some((object, number)) = deleted else { return Ok(()) };
        let name = &object.name;
        let reason =
            format!("deleted. To restore it: coffer secret undelete --version {number} '{name}'");
        Err(version_needed(Class::Secret, object, number, &reason))
    }

    /// Returns the versions that services, a canary or the API port depend on.
    fn referenced_versions<'a>(
        &self,
        objects: impl IntoIterator<Item = &'a Secret>,
    ) -> BTreeSet<(ObjectId, u32)> {
        let objects: BTreeMap<_, _> =
            objects.into_iter().map(|object| (object.id, object)).collect();
        let mut visited = BTreeSet::new();
        let services = objects.keys().flat_map(|id| self.services_granted(*id));
        let grants = services
            .filter(|service| visited.insert(service.id))
            .flat_map(|service| &service.spec.task.grants);
        let granted = grants.filter_map(|grant| {
            Some((grant.object, objects.get(&grant.object)?.resolve(&grant.version)?.number))
        });
        let others = objects.values().flat_map(|object| {
            let served = self.need_for_api_secret(object.id).map(|_| object.current());
            served.into_iter().chain(object.canary_version()).map(|number| (object.id, number))
        });
        granted.chain(others).collect()
    }

    /// Makes a version current. A deleted version does not become `previous`, because a grant may
    /// follow that label.
    pub(in crate::state) fn make_current(&self, object: &mut Secret, number: u32) {
        self.unlabel_deleted(object);
        if self.refuse_deleted(object, object.current(), self.clock).is_err() {
            object.tags.remove(&VersionLabel::current());
        }
        object.activate(number);
    }

    /// Removes `previous` from a deleted version, so that a grant of `standby` cannot fall back to
    /// it.
    pub(in crate::state) fn unlabel_deleted(&self, object: &mut Secret) {
        let Some(previous) = object.tags.get(&VersionLabel::previous()) else { return };
        if self.refuse_deleted(object, previous, self.clock).is_err()
            && self.is_standby_granted(object.id)
        {
            object.tags.remove(&VersionLabel::previous());
        }
    }

    /// Sets the time at which a new version is deleted, if the object's rules limit its lifetime.
    pub(in crate::state) fn schedule_deletion(
        &self,
        class: Class,
        object: &mut Secret,
        number: u32,
    ) {
        let secs = self.write_rules(class, object).delete_after_secs;
        if secs > 0 {
            let deleted_at = self.clock.plus_secs(secs);
            object.change_lifecycle(|lifecycle| lifecycle.deleted.insert(number, deleted_at));
        }
    }

    /// Deletes, undeletes or destroys versions. Numbers that match no version are ignored.
    pub(super) fn mark_versions(
        &mut self,
        stamp: &mut Stamp,
        key: &Key,
        mark: Mark,
        requested: Vec<u32>,
    ) -> ActionResult {
        let mut secret = self.secret_at(stamp, key)?;
        let numbers: BTreeSet<_> =
            requested.into_iter().filter(|number| secret.version(*number).is_some()).collect();

        let listed: Vec<_> = numbers.iter().map(|number| format!("v{number}")).collect();
        stamp.audit(format!("{mark:?} {}", listed.join(" ")).to_lowercase());

        if mark != Mark::Undelete {
            self.require_unreferenced(&secret, &numbers)?;
        }
        for number in numbers {
            match mark {
                // A version that is already deleted keeps its earlier date.
                Mark::Delete => secret.change_lifecycle(|lifecycle| {
                    let deleted_at = lifecycle.deleted.entry(number).or_insert(stamp.at);
                    *deleted_at = stamp.at.min(*deleted_at);
                }),
                Mark::Undelete => {
                    secret.change_lifecycle(|lifecycle| lifecycle.deleted.remove(&number));
                    // Its lifetime starts again.
                    self.schedule_deletion(Class::Secret, &mut secret, number);
                }
                Mark::Destroy => {
                    self.refuse_held(Class::Secret, &secret, number)?;
                    secret.destroy(number);
                }
            }
        }
        self.store(stamp, key, secret);
        Ok(Outcome::Done)
    }

    /// Rejects deleting or destroying versions that a service, a canary or the API port depends on.
    pub(super) fn require_unreferenced(
        &self,
        secret: &Secret,
        numbers: &BTreeSet<u32>,
    ) -> Result<(), Refusal> {
        let dependents = self.services_granted(secret.id).filter(|service| {
            let grants = self.specs_in_use(service).into_iter().flat_map(|spec| &spec.grants);
            let grants = grants.filter(|grant| grant.object == secret.id);
            let mut versions = grants.filter_map(|grant| secret.resolve(&grant.version));
            versions.any(|version| numbers.contains(&version.number))
        });
        let mut services: Vec<_> = dependents.map(|service| service.spec.listed_name()).collect();
        services.sort();
        if !services.is_empty() {
            let name = secret.name.clone();
            return Err(Refusal::InUse { kind: Class::Secret.into(), name, services });
        }

        if let Some(number) = secret.canary_version().filter(|number| numbers.contains(number)) {
            let reason = "being tested by a canary: roll back to abort the canary first";
            return Err(version_needed(Class::Secret, secret, number, reason));
        }

        if numbers.contains(&secret.current()) { self.refuse_api_secret(secret) } else { Ok(()) }
    }
}
