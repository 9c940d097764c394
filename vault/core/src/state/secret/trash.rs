//! Moves removed secrets to the trash, undeletes and purges them, and selects the ones to purge
//! when they expire or memory runs short.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::replace_if_older;
use crate::access::{Binding, Kind, Names, Permissions, RefusalKind, RequiredPermission, Verb};
use crate::audit::ClusterAction;
use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::name::Folded;
use crate::secret::trash::{DeletedSecret, TRASH_BATCH_MAX, Trash, TrashChange, TrashStep};
use crate::secret::{Class, Secret};
use crate::state::command::growth::CapacityError;
use crate::state::command::{Action, ObjectKind, Outcome, Refusal, SecretAction};
use crate::state::event::EventAction;
use crate::state::{ActionResult, Stamp, State, invalid, not_found};
use crate::time::Timestamp;

/// A purge frees an extra 1% of the exceeded limit, up to this amount, so that the following writes
/// do not each need a purge of their own.
const HEADROOM_BYTES_MAX: u64 = 1 << 20;

impl Permissions {
    /// Finds the deleted secret with this full ID, or else the most recently deleted ones with this
    /// name, newest first. Only secrets that the caller may see are considered.
    pub fn find_deleted(
        &self,
        state: &State,
        reference: &str,
        limit: usize,
    ) -> Result<Vec<ObjectId>, Refusal> {
        let is_visible = |deleted: &&DeletedSecret| {
            self.may(Verb::See, Kind::Secret, deleted.secret.name.as_str())
        };
        let by_id = ObjectId::parse(reference).ok().and_then(|id| state.trash.get(id));
        if let Some(deleted) = by_id.filter(is_visible) {
            return Ok(vec![deleted.secret.id]);
        }
        let matching = state.trash.named(Folded::of(reference)).take_while(is_visible).take(limit);
        let ids: Vec<_> = matching.map(|deleted| deleted.secret.id).collect();
        if ids.is_empty() {
            let text =
                format!("deleted secret {reference} not found; see: coffer secret ls --deleted");
            return Err(RefusalKind::NotFound.with_message(text).into());
        }
        Ok(ids)
    }

    /// Finds the secret that `rm --purge` destroys. Returns `None` if only deleted secrets match.
    pub fn find_to_purge(
        &self,
        state: &State,
        reference: &str,
    ) -> Result<Option<ObjectId>, Refusal> {
        // Do not accept ID prefixes: a deleted secret's name could match another secret's ID by
        // accident.
        let id = ObjectId::parse(reference).ok();
        let by_name = || state.secrets().by_name(&Folded::of(reference));
        let live = match id {
            Some(id) if state.trash.get(id).is_some() => None,
            _ => id.and_then(|id| state.secrets().get(id)).or_else(by_name),
        };
        let live = live.filter(|secret| self.may(Verb::See, Kind::Secret, secret.name.as_str()));
        if live.is_none() && self.find_deleted(state, reference, 1).is_err() {
            let text = format!("secret {reference} not found: --purge needs a name or a full ID");
            return Err(RefusalKind::NotFound.with_message(text).into());
        }
        Ok(live.map(|secret| secret.id))
    }
}

impl Action {
    /// Returns whether the action destroys secrets that have already been removed.
    pub fn purges_deleted(&self) -> bool {
        matches!(self, Self::Secret(SecretAction::Trash(change)) if change.step != TrashStep::Undelete)
    }
}

impl State {
    pub fn trash(&self) -> &Trash {
        &self.trash
    }

    /// Returns every object of a class that has sealed values, including deleted secrets.
    pub fn objects_including_deleted(&self, class: Class) -> impl Iterator<Item = &Secret> {
        let deleted = self.trash.oldest_first().take_while(move |_| class.is_secret());
        self.of_class(class).iter().map(AsRef::as_ref).chain(deleted.map(|deleted| &deleted.secret))
    }

    /// Returns the time at which a deleted secret expires under the current setting.
    pub fn expiry_of(&self, deleted: &DeletedSecret) -> Timestamp {
        deleted.deleted_at().plus_secs(self.trash_retention_secs())
    }

    fn trash_retention_secs(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.settings.deleted_kept_secs())
    }

    /// Returns the next batch of deleted secrets that have expired.
    pub fn expired_secrets(&self, now: Timestamp) -> Vec<ObjectId> {
        let now = self.trusted_time(now);
        let expired =
            self.trash.oldest_first().take_while(|deleted| self.expiry_of(deleted) <= now);
        expired.take(TRASH_BATCH_MAX).map(|deleted| deleted.secret.id).collect()
    }

    /// Selects the deleted secrets to purge so that a rejected write to `name` fits: the oldest of
    /// the same team. Names that belong to no team count as one team. Nothing is selected if
    /// purging all of them would not be enough.
    pub fn plan_purge(&self, name: &str, error: CapacityError) -> Vec<ObjectId> {
        let (used, limit) = match error {
            CapacityError::Memory { used, budget } => (used, budget),
            CapacityError::MemoryShare { used, share } => (used, share),
            CapacityError::Tasks { .. } | CapacityError::TaskShare { .. } => return Vec::new(),
        };
        let needed = used.saturating_sub(limit);
        let target = needed.saturating_add((limit / 100).min(HEADROOM_BYTES_MAX));
        let mut ids = Vec::new();
        let mut freed = 0_u64;
        for deleted in self.deleted_of_team(name) {
            let after = freed.saturating_add(deleted.secret.memory_bytes());
            if freed >= needed && after > target {
                break;
            }
            ids.push(deleted.secret.id);
            freed = after;
        }
        if freed >= needed { ids } else { Vec::new() }
    }

    /// Returns the deleted secrets of the team that a name belongs to, oldest first.
    fn deleted_of_team(&self, name: &str) -> Box<dyn Iterator<Item = &DeletedSecret> + '_> {
        let bindings = || self.policy.bindings().filter(|binding| !binding.names.is_all());
        let Some(team) = self.policy.team_of(name) else {
            return Box::new(self.trash.oldest_first().filter(is_outside(bindings())));
        };
        // A subtree without an admin can contain other teams.
        let is_delegated = self.policy.team_with_lead(team.as_str()).is_some();
        let nested = bindings().filter(|binding| {
            let is_narrower = binding.names != *team && team.covers(binding.names.as_str());
            team.is_path()
                && !is_delegated
                && is_narrower
                && binding.role.allows(Verb::Write, Kind::Config)
        });
        let mut secrets: Vec<_> =
            self.trash.matching(team.clone(), None).filter(is_outside(nested)).collect();
        secrets.sort_by_key(|deleted| deleted.index());
        Box::new(secrets.into_iter())
    }

    pub(in crate::state) fn needs_of_trash(&self, change: &TrashChange) -> Vec<RequiredPermission> {
        let verb = match change.step {
            TrashStep::Undelete => Verb::Write,
            TrashStep::Purge => Verb::Remove,
            TrashStep::Expire | TrashStep::MakeRoom(_) => {
                return vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)];
            }
        };
        let required_permission = |id: &ObjectId| {
            let name = self.trash.get(*id)?.secret.name.shared();
            Some(RequiredPermission {
                id: Some(*id),
                ..RequiredPermission::new(verb, Kind::Secret, name)
            })
        };
        change.ids.iter().filter_map(required_permission).collect()
    }

    /// Keeps a secret that is being removed. A running canary is aborted.
    pub(in crate::state) fn keep_deleted(&mut self, stamp: &Stamp, secret: &Secret) {
        for version in &secret.versions {
            self.exposure.sightings.record(secret, version, stamp.at);
        }
        if self.trash_retention_secs() > 0 {
            let meta = stamp.updated(secret.meta);
            let secret = Secret { meta, canary: 0, ..secret.clone() };
            self.trash.insert(DeletedSecret { secret });
        } else {
            self.exposure.sightings.release_all(secret);
        }
    }

    pub(in crate::state) fn purge_secret(
        &mut self,
        stamp: &mut Stamp,
        id: ObjectId,
    ) -> ActionResult {
        self.remove_secret(stamp, Class::Secret, id)?;
        if let Some(deleted) = self.trash.remove(id) {
            self.exposure.sightings.release_all(&deleted.secret);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn change_trash(
        &mut self,
        stamp: &mut Stamp,
        change: TrashChange,
    ) -> ActionResult {
        let TrashChange { ids, seen, step } = change;
        for id in &ids {
            let deleted = self.trash.get(*id).ok_or_else(|| not_found(Class::Secret, *id))?;
            // The retention period may have been extended since the secrets were selected.
            let is_early =
                step == TrashStep::Expire && self.expiry_of(deleted) > self.trusted_time(stamp.at);
            if is_early || deleted.index() > seen || self.secrets().get(*id).is_some() {
                return Err(Refusal::OutOfSequence);
            }
        }
        stamp.audit_kind = Some(ClusterAction::Purge);
        stamp.audited = match step {
            TrashStep::Undelete => return self.undelete(stamp, &ids),
            TrashStep::Purge => None,
            TrashStep::Expire => Some((String::new(), "purged after the retention period".into())),
            TrashStep::MakeRoom(writer) => {
                let writer = writer.map_or_default(|name| name.to_string());
                Some((writer, "purged early to free memory".into()))
            }
        };
        for deleted in ids.into_iter().filter_map(|id| self.trash.remove(id)) {
            self.exposure.sightings.release_all(&deleted.secret);
            let Secret { id, name, .. } = &deleted.secret;
            stamp.record_event(ObjectKind::Secret, EventAction::Remove, *id, name.shared());
        }
        Ok(Outcome::Done)
    }

    /// Restores secrets from the trash. Every name is checked first, so that all of them return or
    /// none.
    fn undelete(&mut self, stamp: &mut Stamp, ids: &[ObjectId]) -> ActionResult {
        let kind = ObjectKind::Secret;
        let mut names = BTreeSet::new();
        for name in ids.iter().filter_map(|id| Some(&self.trash.get(*id)?.secret.name)) {
            if self.secrets().by_name(&name.folded()).is_some() {
                return Err(invalid(format!(
                    "cannot undelete {name}: a secret with that name already exists. \
                     Rename it first with 'coffer secret mv'"
                )));
            }
            if !names.insert(name.folded()) {
                return Err(Refusal::NamedTwice { kind, name: name.clone() });
            }
        }

        for id in ids {
            let Some(deleted) = self.trash.remove(*id) else { continue };
            let DeletedSecret { mut secret } = Arc::unwrap_or_clone(deleted);
            stamp.record_event(kind, EventAction::Create, secret.id, secret.name.shared());
            secret.meta = stamp.updated(secret.meta);
            secret.pause_rotation(stamp.index);

            // `update` counts the versions as those of a new secret. They were already counted in
            // the trash, so release that count.
            self.exposure.sightings.update(None, &mut secret, stamp.at);
            self.exposure.sightings.release_all(&secret);
            self.reopen_cases(&secret);
            self.secrets.insert(secret);
        }

        self.delivery_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Stores a re-encrypted version of a deleted secret, unless it already uses the same data key
    /// or a newer one.
    pub(in crate::state) fn reseal_deleted(&mut self, id: ObjectId, number: u32, sealed: Sealed) {
        let Some(mut deleted) = self.trash.get(id).cloned() else { return };
        let version = deleted.secret.versions.iter_mut().find(|version| version.number == number);
        if replace_if_older(version.map(|version| &mut version.sealed), sealed) {
            self.trash.insert(deleted);
        }
    }
}

/// Returns a filter for the deleted secrets that none of these bindings covers.
fn is_outside<'a>(bindings: impl Iterator<Item = &'a Binding>) -> impl Fn(&&DeletedSecret) -> bool {
    let teams = Names::widest(bindings.map(|binding| binding.names.clone())).into_iter();
    let teams: BTreeMap<_, _> = teams.map(|team| (Folded::of(team.prefix()), team)).collect();
    move |deleted| {
        let nearest = teams.range(..=deleted.secret.name.folded()).next_back();
        nearest.is_none_or(|(_, team)| !team.covers(deleted.secret.name.as_str()))
    }
}
