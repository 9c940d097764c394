//! Deleted secrets, which stay sealed until they are undeleted, purged or expire.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::Secret;
use super::prefix_totals::PrefixTotals;
use crate::access::{IdentityName, Names};
use crate::id::ObjectId;
use crate::keys::seal::Epoch;
use crate::name::Folded;
use crate::time::Timestamp;

/// The maximum number of secrets that one command undeletes or purges, so that it is applied
/// quickly and fits in one audit record.
pub const TRASH_BATCH_MAX: usize = 256;

/// A change to deleted secrets. It applies to all of the listed secrets or to none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashChange {
    pub ids: Vec<ObjectId>,
    /// The log index at which the secrets were selected. The change is rejected if one of them was
    /// undeleted and removed again since then.
    pub seen: u64,
    pub step: TrashStep,
}

/// The effect of a [`TrashChange`]. Every step except `Undelete` destroys the secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrashStep {
    Undelete,
    Purge,
    Expire,
    /// Frees memory for a write by this identity, or by root.
    MakeRoom(Option<IdentityName>),
}

/// A deleted secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedSecret {
    /// The secret, whose last change is its deletion.
    pub secret: Secret,
}

impl DeletedSecret {
    pub fn deleted_at(&self) -> Timestamp {
        self.secret.meta.updated_at
    }

    /// Returns the log index of the deletion.
    pub fn index(&self) -> u64 {
        self.secret.meta.version_index
    }

    fn position(&self) -> TrashPosition {
        (self.secret.name.folded(), self.index())
    }
}

/// A deleted secret's name and the log index of its deletion, which together are unique.
pub type TrashPosition = (Folded, u64);

/// All deleted secrets. Several of them may have the same name.
#[derive(Clone, Debug, Default)]
pub struct Trash {
    by_id: OrdMap<ObjectId, Arc<DeletedSecret>>,
    by_name: OrdMap<TrashPosition, ObjectId>,
    by_age: OrdSet<(u64, ObjectId)>,
    /// The number of values sealed under each epoch.
    by_epoch: OrdMap<Epoch, u64>,
    memory_bytes: u64,
    pub(crate) by_prefix: PrefixTotals,
}

impl Trash {
    pub fn get(&self, id: ObjectId) -> Option<&DeletedSecret> {
        self.by_id.get(&id).map(AsRef::as_ref)
    }

    /// Returns all deleted secrets in the order of their deletion.
    pub fn oldest_first(&self) -> impl Iterator<Item = &DeletedSecret> {
        self.by_age.iter().filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the deleted secrets with this name, most recently deleted first.
    pub fn named(&self, name: Folded) -> impl Iterator<Item = &DeletedSecret> {
        let entries = self.by_name.range((name.clone(), 0)..=(name, u64::MAX));
        entries.rev().filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the deleted secrets that match a pattern and sort after `after`, in order.
    pub fn matching(
        &self,
        names: Names,
        after: Option<TrashPosition>,
    ) -> impl Iterator<Item = &DeletedSecret> {
        let first = (Folded::of(names.prefix()), 0);
        let start = after.filter(|after| *after >= first).map_or(Included(first), Excluded);
        let entries = self.by_name.range((start, Unbounded));
        entries
            .take_while(move |((name, _), _)| names.covers(name.as_str()))
            .filter_map(|(_, id)| self.get(*id))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn sealed_before(&self, epoch: Epoch) -> u64 {
        self.by_epoch.range(..epoch).map(|(_, count)| *count).fold(0, u64::saturating_add)
    }

    /// Adds a deleted secret, replacing the one with the same ID.
    pub(crate) fn insert(&mut self, deleted: DeletedSecret) {
        let id = deleted.secret.id;
        self.remove(id);
        self.memory_bytes = self.memory_bytes.saturating_add(deleted.secret.memory_bytes());
        self.by_prefix.add(&deleted.secret);
        for version in &deleted.secret.versions {
            let count = self.by_epoch.entry(version.sealed.epoch).or_default();
            *count = count.saturating_add(1);
        }
        self.by_name.insert(deleted.position(), id);
        self.by_age.insert((deleted.index(), id));
        self.by_id.insert(id, Arc::new(deleted));
    }

    pub(crate) fn remove(&mut self, id: ObjectId) -> Option<Arc<DeletedSecret>> {
        let deleted = self.by_id.remove(&id)?;
        self.by_name.remove(&deleted.position());
        self.by_age.remove(&(deleted.index(), id));
        self.memory_bytes = self.memory_bytes.saturating_sub(deleted.secret.memory_bytes());
        self.by_prefix.subtract(&deleted.secret);
        for epoch in deleted.secret.versions.iter().map(|version| version.sealed.epoch) {
            if let Some(count @ 2..) = self.by_epoch.remove(&epoch) {
                self.by_epoch.insert(epoch, count.saturating_sub(1));
            }
        }
        Some(deleted)
    }
}
