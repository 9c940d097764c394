//! Finds the exposed versions of secrets, and decides how far each has been replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::NextStep;
use super::reach::{MERGED, Reach, UNSURE};
use crate::access::Kind;
use crate::exposure::{
    Case, DUPLICATE_SUFFIX, Fingerprint, GAP_SUFFIX, Item, ItemKind, ItemState, Reason, Sighting,
    Span,
};
use crate::id::ObjectId;
use crate::name::SecretName;
use crate::secret::rotation::RoundStep;
use crate::secret::{Class, Meta, Secret, Version};
use crate::state::{Holder, State};

const DESTROYED: &str = "the version was destroyed";

/// The place where the subject could have obtained a fingerprint's value.
#[derive(Clone)]
struct Source {
    name: Arc<str>,
    reason: Arc<Reason>,
}

/// The exposed fingerprints in order, each with the index of its source.
#[derive(Default)]
struct Leaked {
    fingerprints: Vec<(Fingerprint, usize)>,
    sources: Vec<Source>,
}

/// The items of one secret.
#[derive(Default)]
struct SecretItems {
    exposed: Option<Item>,
    duplicate: Option<Item>,
    gap: Option<Item>,
}

impl Leaked {
    fn add(&mut self, fingerprints: &[Fingerprint], name: &Arc<str>, reason: &Arc<Reason>) {
        let index = self.sources.len();
        self.fingerprints.extend(fingerprints.iter().map(|fingerprint| (*fingerprint, index)));
        self.sources.push(Source { name: Arc::clone(name), reason: Arc::clone(reason) });
    }

    /// Prepares for `source`, which prefers one that does not depend on a restore's gap.
    fn sort(&mut self) {
        let is_gap =
            |index| self.sources.get(index).is_some_and(|source: &Source| source.reason.is_gap);
        self.fingerprints.sort_unstable_by(|a, b| {
            a.0.cmp(&b.0).then_with(|| (is_gap(a.1), a.1).cmp(&(is_gap(b.1), b.1)))
        });
    }

    fn source(&self, fingerprint: Fingerprint) -> Option<&Source> {
        let position = self.fingerprints.partition_point(|(other, _)| *other < fingerprint);
        let (_, index) =
            self.fingerprints.get(position).filter(|(other, _)| *other == fingerprint)?;
        self.sources.get(*index)
    }
}

impl SecretItems {
    /// Adds a version to the secret's item for duplicates, for a restore's gap, or for ordinary
    /// exposure, depending on `kind` and `reason`. Creates the item if necessary.
    fn add(
        &mut self,
        secret: &Secret,
        kind: ItemKind,
        reason: Arc<Reason>,
        number: u32,
        fingerprints: &[Fingerprint],
    ) {
        let (slot, suffix) = if kind == ItemKind::Duplicate {
            (&mut self.duplicate, DUPLICATE_SUFFIX)
        } else if reason.is_gap {
            (&mut self.gap, GAP_SUFFIX)
        } else {
            (&mut self.exposed, "")
        };
        let item = slot.get_or_insert_with(|| {
            let key = [secret.id.as_str(), suffix].concat();
            Item::new(&key, kind, secret.name.shared(), Arc::clone(&reason))
        });

        let has_doubt = item.reason.is_unsure || reason.is_unsure;
        // An item shows one reason. Prefer the current version's, and any other to a restore's gap.
        if !reason.is_gap && (item.reason.is_gap || number == secret.current()) {
            item.reason = reason;
        }
        // The reason that is shown must not hide a doubt about another version.
        if has_doubt && !item.reason.is_unsure {
            let shown = Arc::make_mut(&mut item.reason);
            shown.text = format!("{} ({UNSURE} for some of these versions)", shown.text);
            shown.is_unsure = true;
        }

        item.versions.push(number);
        item.fingerprints.extend(fingerprints);
    }

    /// Adds a version if its value, or one of its fields, is known to have leaked.
    fn add_if_leaked(&mut self, secret: &Secret, version: &Version, leaked: &Leaked) {
        if self.exposed.as_ref().is_some_and(|item| item.versions.contains(&version.number)) {
            return;
        }

        // Unrelated secrets can share a portable fingerprint. Such a match goes into a separate
        // item, because what a team sees must not depend on the values of other teams.
        let fingerprints = version.form.fingerprints();
        let (portable, related): (Vec<_>, Vec<_>) = fingerprints
            .iter()
            .filter_map(|&part| Some((part, self.source_of(secret, part, leaked)?)))
            .partition(|(part, _)| part.is_portable());

        // Prefer a source that is more than a restore's gap, and then a match of the whole value.
        let best_match =
            related.iter().min_by_key(|(part, source)| (source.reason.is_gap, !part.is_whole()));
        if let Some((best, source)) = best_match {
            let matched: Vec<_> = related.iter().map(|(part, _)| *part).collect();
            // If the whole value leaked, so did each of its fields.
            let parts = if best.is_whole() { fingerprints } else { &matched };
            let reason = explain(secret, version, *best, source);
            self.add(secret, ItemKind::Secret, reason, version.number, parts);
        } else if let Some((first, source)) = portable.first() {
            let matched: Vec<_> = portable.iter().map(|(part, _)| *part).collect();
            let reason = explain(secret, version, *first, source);
            self.add(secret, ItemKind::Duplicate, reason, version.number, &matched);
        }
    }

    /// Returns where a fingerprint of this secret leaked, if it did.
    fn source_of(&self, secret: &Secret, part: Fingerprint, leaked: &Leaked) -> Option<Source> {
        if let Some(source) = leaked.source(part) {
            return Some(source.clone());
        }

        // A copy's later versions do not have the fingerprints of its source, so also compare them
        // with the versions of this secret that are already known to be exposed.
        let item = self.exposed.as_ref().filter(|item| item.fingerprints.contains(&part))?;
        Some(Source { name: secret.name.shared(), reason: Arc::clone(&item.reason) })
    }
}

impl State {
    /// Returns an item for each secret that has a value within the subject's reach, or a value that
    /// the case has recorded.
    pub(super) fn exposed_secrets(&self, reach: &Reach, case: Option<&Case>) -> Vec<Item> {
        // First find the versions that the subject could reach, and collect their fingerprints.
        let mut leaked = Leaked::default();
        let mut secrets = Vec::new();
        for secret in self.secrets().iter() {
            secrets.push((secret.as_ref(), self.reached_versions(secret, reach, &mut leaked)));
        }
        // A deleted secret is listed only if it has a value that leaked.
        for deleted in self.trash.oldest_first() {
            secrets.push((&deleted.secret, SecretItems::default()));
        }

        self.add_past_sightings(reach, &mut leaked);

        // Values that the case has recorded stay exposed, unless they depended on a gap that no
        // longer counts.
        let recorded = case.iter().flat_map(|case| case.items.values());
        for item in recorded.filter(|item| reach.has_gap() || !item.reason.is_gap) {
            leaked.add(&item.fingerprints, &item.scope, &item.reason);
        }

        // Then add every other version that has one of those fingerprints.
        leaked.sort();
        secrets
            .into_iter()
            .flat_map(|(secret, items)| follow_values(secret, items, &leaked))
            .collect()
    }

    /// Adds the values that were within reach under an earlier name, or in another secret.
    fn add_past_sightings(&self, reach: &Reach, leaked: &mut Leaked) {
        for (fingerprint, sightings) in &self.exposure.sightings.past {
            let covered = sightings
                .iter()
                .filter_map(|sighting| Some((sighting, reach.covers(sighting, MERGED)?)));
            if let Some((sighting, reason)) = covered.min_by_key(|(_, reason)| reason.is_gap) {
                let name = match sighting.secret {
                    Some(_) => Arc::clone(&sighting.name),
                    // A merged sighting has only the common prefix of its names.
                    None => format!("{}*", sighting.name).into(),
                };
                leaked.add(&[*fingerprint], &name, &reason);
            }
        }
    }

    /// Returns the items for a secret's versions that the subject could reach, and adds their
    /// fingerprints to `leaked`.
    fn reached_versions(&self, secret: &Secret, reach: &Reach, leaked: &mut Leaked) -> SecretItems {
        let mut items = SecretItems::default();
        for version in secret.versions.iter().filter(|version| version.sealed.value_len() > 0) {
            let sighting = Sighting::of(secret, version);
            let Some(reason) = reach.covers(&sighting, MERGED) else { continue };
            let parts = version.form.fingerprints();
            leaked.add(parts, &sighting.name, &reason);
            items.add(secret, ItemKind::Secret, reason, *sighting.versions.end(), parts);
        }
        for sighting in self.lingering_versions(secret) {
            let Some(reason) = reach.covers(&sighting, DESTROYED) else { continue };
            items.add(secret, ItemKind::Secret, reason, *sighting.versions.end(), &[]);
        }
        items
    }

    /// Returns the destroyed versions that are still held, or that no round has disabled.
    /// Destroying a version does not revoke it.
    fn lingering_versions<'a>(&'a self, secret: &'a Secret) -> impl Iterator<Item = Sighting> {
        let destroyed = &secret.lifecycle().destroyed;
        let mut numbers = BTreeSet::new();
        // Skip the lookups for a secret that has only ever had one version. Numbers start at 1.
        let has_had_several_versions = secret.next > 2;
        if has_had_several_versions {
            numbers.extend(self.held_counts(secret.id).map(|holder| holder.version));
            numbers.extend(self.consumed_versions(secret.id).map(|held| held.version));
        }

        let rotation = secret.rotation();
        for &number in destroyed.keys() {
            if !rotation.is_some_and(|rotation| rotation.has_disabled(number)) {
                numbers.insert(number);
            }
        }
        // Keep only the versions that once existed, and no longer do.
        numbers.retain(|number| {
            (1..secret.next).contains(number) && secret.version(*number).is_none()
        });

        numbers.into_iter().flat_map(move |number| {
            // It is no longer known when the version was current, so assume the whole period.
            let created_at = destroyed.get(&number).copied().unwrap_or_default();
            let span = Span { is_merged: true, ..Span::since(created_at.min(self.clock)) };
            self.names_ever_used(secret).map(move |name| Sighting {
                secret: Some(secret.id),
                name,
                versions: number..=number,
                span,
                current: Some(span),
            })
        })
    }

    /// Returns the names that a secret had before it was renamed, and then its present name.
    fn names_ever_used<'a>(&'a self, secret: &'a Secret) -> impl Iterator<Item = Arc<str>> {
        let parts = secret.versions.iter().flat_map(|version| version.form.fingerprints());
        let past = parts.filter_map(|part| self.exposure.sightings.past.get(part)).flatten();
        let own = past.filter(|sighting| sighting.secret == Some(secret.id));
        own.map(|sighting| Arc::clone(&sighting.name)).chain([secret.name.shared()])
    }

    /// Returns the state of the item for the secret `id`, ignoring any decision that a person has
    /// recorded. `holders` are those of the item's versions.
    pub(super) fn assess(
        &self,
        id: ObjectId,
        item: &Item,
        holders: &[(String, Holder)],
    ) -> ItemState {
        let secret = self.secrets().get(id);
        let is_held = holders.iter().any(|(_, holder)| !holder.needed.is_empty());
        let is_disabled = secret.and_then(|secret| secret.rotation()).is_some_and(|rotation| {
            item.versions.iter().all(|number| rotation.has_disabled(*number))
        });

        // A frozen service keeps its versions, whatever its grants resolve to.
        let is_granted = secret.is_some_and(|secret| {
            let services = self.services_granted(id).filter(|service| !self.is_frozen(service.id));
            let grants = services.flat_map(|service| &service.spec.task.grants);
            let granted = grants.filter(|grant| grant.object == id);
            granted
                .filter_map(|grant| secret.resolve(&grant.version))
                .any(|version| item.versions.binary_search(&version.number).is_ok())
        });

        if self.is_current(item) {
            ItemState::Exposed
        } else if is_disabled {
            ItemState::Disabled
        } else if is_held || is_granted {
            ItemState::Held
        } else {
            ItemState::Replaced
        }
    }

    /// Returns the holders of an item's versions, each paired with the name of its service or
    /// volume.
    pub(super) fn exposed_holders(&self, id: ObjectId, item: &Item) -> Vec<(String, Holder)> {
        // Most secrets have no holders, and listing holders is expensive.
        if self.held_counts(id).next().is_none() && self.consumed_versions(id).next().is_none() {
            return Vec::new();
        }

        // A secret that was removed may still be held.
        let groups = if let Some(secret) = self.secrets().get(id) {
            self.holders(secret)
        } else {
            // Look its holders up with an empty stand-in.
            let Ok(name) = SecretName::parse_stored(&item.scope) else { return Vec::new() };
            let meta = Meta { version_index: 0, created_at: self.clock, updated_at: self.clock };
            self.holders(&Secret::empty(id, meta, name))
        };

        let mut exposed = Vec::new();
        for (name, group) in groups {
            let holders = group.holders.into_iter().filter(|holder| {
                self.nodes.contains(&holder.node)
                    && holder.held.iter().any(|number| item.versions.binary_search(number).is_ok())
            });
            exposed.extend(holders.map(|holder| (name.clone(), holder)));
        }
        exposed
    }

    /// Returns whether one of an item's versions is current.
    pub(super) fn is_current(&self, item: &Item) -> bool {
        let current = item.secret().and_then(|id| self.secrets().get(id)?.current_version());
        current.is_some_and(|version| item.versions.contains(&version.number))
    }

    /// Returns the step that moves a secret's item forward.
    pub(super) fn next_step(&self, item: &Item) -> NextStep {
        let secret = item.secret().and_then(|id| self.of_class(Class::Secret).get(id));
        let is_exposed = item.state == ItemState::Exposed;
        // `rounds_left` is `None` until rounds are requested, and 0 once all of them have started.
        let has_used_all_rounds = item.rounds_left == Some(0);

        if let Some(secret) = secret
            && let Some(rotation) = secret.rotation()
        {
            if self.round_waits_for(secret).is_some() {
                return NextStep::ForceRound;
            }
            if rotation.step != RoundStep::Idle || rotation.failure.is_some() {
                return NextStep::InspectRound;
            }

            // Rounds replace only the password, so other fields need a person.
            let is_object =
                secret.current_version().is_some_and(|current| current.form.is_object());
            if has_used_all_rounds && is_exposed && is_object {
                return NextStep::EditFields;
            }

            let job_can_disable = !has_used_all_rounds && rotation.schedule.job.is_some();
            if is_exposed || job_can_disable {
                return NextStep::StartRound;
            }
        }

        if is_exposed {
            NextStep::StoreValue
        } else if item.state == ItemState::Held && secret.is_some() {
            NextStep::RestartHolders
        } else {
            NextStep::Confirm
        }
    }
}

/// Adds the versions that have a leaked value to a secret's items, and returns all of the items.
fn follow_values(secret: &Secret, mut items: SecretItems, leaked: &Leaked) -> Vec<Item> {
    for version in &secret.versions {
        items.add_if_leaked(secret, version, leaked);
    }

    // A version that is known to be exposed is not listed again for the gap.
    let SecretItems { exposed, duplicate, mut gap } = items;
    if let Some(gap) = &mut gap
        && let Some(exposed) = &exposed
    {
        gap.versions.retain(|number| !exposed.versions.contains(number));
    }
    [exposed, duplicate, gap.filter(|gap| !gap.versions.is_empty())].into_iter().flatten().collect()
}

fn explain(secret: &Secret, version: &Version, found: Fingerprint, source: &Source) -> Arc<Reason> {
    let Source { name, reason } = source;
    if **name == *secret.name.as_str() {
        return Arc::clone(reason);
    }
    let part = if found.is_whole() || !version.form.is_object() { "its value" } else { "a field" };
    let mut reason = Reason::clone(reason);
    reason.text = format!("{part} was also in {name}, which was exposed: {}", reason.text);
    reason.mentions.push((Kind::Secret, name.to_string()));
    Arc::new(reason)
}
