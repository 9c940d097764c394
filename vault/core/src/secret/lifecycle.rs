//! The deleted and destroyed versions of an object, and the rules for writing new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::expiry::Expiry;
use super::rotation::Rotation;
use super::{Secret, VersionLimit};
use crate::consul_kv::KeyAttributes;
use crate::number::saturate;
use crate::time::Timestamp;

/// Rules for new versions, which are set on a secret or on its mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteRules {
    /// Whether a write must name the version that it replaces.
    pub cas_required: bool,
    /// How long after its creation a version is deleted, or 0 for never.
    pub delete_after_secs: u64,
}

impl WriteRules {
    /// Combines two sets of rules, taking the stricter of each.
    pub(crate) fn and(self, other: Self) -> Self {
        let lifetimes = [self.delete_after_secs, other.delete_after_secs].into_iter();
        Self {
            cas_required: self.cas_required || other.cas_required,
            delete_after_secs: lifetimes.filter(|secs| *secs > 0).min().unwrap_or(0),
        }
    }
}

/// An object's schedule, write rules, and deleted and destroyed versions. Most objects have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    pub rotation: Option<Arc<Rotation>>,
    pub rules: WriteRules,
    pub expiry: Expiry,
    /// Set for the configs that are Consul's keys.
    pub key: KeyAttributes,
    /// When the running canary started, if its version was already pending by then.
    pub canary_started_at: Option<Timestamp>,
    /// When each version was or will be deleted. A deleted version keeps its value.
    pub deleted: BTreeMap<u32, Timestamp>,
    /// When each destroyed version was created.
    pub destroyed: BTreeMap<u32, Timestamp>,
    /// The versions that were rolled back, which later rollbacks skip.
    pub rolled_back: BTreeSet<u32>,
}

static EMPTY: Lifecycle = Lifecycle {
    rotation: None,
    rules: WriteRules { cas_required: false, delete_after_secs: 0 },
    expiry: Expiry::NONE,
    key: KeyAttributes { created_index: 0, flags: 0 },
    canary_started_at: None,
    deleted: BTreeMap::new(),
    destroyed: BTreeMap::new(),
    rolled_back: BTreeSet::new(),
};

impl Lifecycle {
    pub(crate) const MEMORY_BYTES: u64 = 200;

    pub(super) fn memory_bytes(&self) -> u64 {
        let entries = self.deleted.len().saturating_add(self.destroyed.len());
        let fixed =
            if self.rotation.is_some() { Rotation::MEMORY_BYTES } else { Self::MEMORY_BYTES };
        let fixed = self.expiry.memory_bytes().saturating_add(fixed);
        saturate::<u64>(entries).saturating_mul(24).saturating_add(fixed)
    }
}

/// A version as callers see it, which may no longer have a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionStatus {
    pub number: u32,
    pub created_at: Timestamp,
    /// When the version was or will be deleted.
    pub deleted_at: Option<Timestamp>,
    pub is_destroyed: bool,
}

impl VersionStatus {
    /// Returns whether the version is neither deleted nor destroyed.
    pub fn is_readable(&self, now: Timestamp) -> bool {
        !self.is_destroyed && self.deleted_at.is_none_or(|deleted_at| now < deleted_at)
    }
}

impl Secret {
    pub fn lifecycle(&self) -> &Lifecycle {
        self.versions.lifecycle().unwrap_or(&EMPTY)
    }

    pub(crate) fn change_lifecycle<T>(&mut self, change: impl FnOnce(&mut Lifecycle) -> T) {
        let mut lifecycle = self.lifecycle().clone();
        change(&mut lifecycle);
        self.versions.set_lifecycle(lifecycle);
    }

    /// Forgets the destroyed versions that are not among the newest `limit`, and the deletion
    /// times and expiry dates of versions that are gone.
    pub(crate) fn prune_lifecycle(&mut self, limit: VersionLimit) {
        if self.versions.lifecycle().is_none() {
            return;
        }
        let first = self.next.saturating_sub(limit.versions());
        let current = self.current();
        let retained: Vec<_> = self.versions.iter().map(|version| version.number).collect();
        self.change_lifecycle(|Lifecycle { deleted, destroyed, expiry, rolled_back, .. }| {
            rolled_back.retain(|number| retained.contains(number));
            expiry.dates.retain(|number, _| retained.contains(number));
            destroyed.retain(|number, _| *number >= first || *number == current);
            deleted.retain(|number, _| retained.contains(number) || destroyed.contains_key(number));
        });
    }
}
