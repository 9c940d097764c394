//! Combines what a subject could have obtained with what its case has recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_pki::workload::Serial;

use super::reach::{Reach, Route};
use super::{CreationKind, NextStep};
use crate::access::{Kind, Permissions, Verb};
use crate::exposure::{
    Case, CaseAction, Item, ItemKind, ItemState, Reason, Signature, Span, Subject,
};
use crate::limits::{CASE_BATCH_MAX, CASE_PATIENCE_SECS, ITEM_FINGERPRINTS_MAX, ITEM_VERSIONS_MAX};
use crate::secret::rotation::{RotationChange, RoundStep};
use crate::state::{Holder, State};
use crate::time::Timestamp;
use crate::words::quoted;

/// Everything that a subject had or left behind, whoever may see it.
pub struct Report {
    pub subject: Subject,
    pub title: String,
    pub since: Timestamp,
    pub case: Option<Case>,
    /// Ordered by kind and name.
    pub entries: Vec<Entry>,
}

/// An item, with the details that are not stored.
pub struct Entry {
    pub item: Item,
    /// The command that moves it forward. Empty once it is closed.
    pub remedy: String,
    /// What `remedy` does. Only set for a secret, and for a key that awaits confirmation.
    pub next_step: Option<NextStep>,
    pub creation_kind: Option<CreationKind>,
    /// The holders of its versions, each with the name of its service or volume.
    pub holders: Vec<(String, Holder)>,
    /// The certificates that it stands for.
    pub serials: Vec<Serial>,
    /// The last moment at which the subject could reach a key or config. An earlier confirmation
    /// does not count.
    pub(super) exposed_until: Timestamp,
}

/// How an update of a case records its duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicates {
    /// Only if the case closes.
    Deferred,
    /// In exactly one log entry, which may be empty. The rest wait for the next.
    OneEntry,
    /// All of them, for a caller who may see them.
    All,
}

impl Duplicates {
    /// Returns the choice for an update that a person causes.
    pub fn for_caller(permissions: &Permissions) -> Self {
        if permissions.may(Verb::Read, Kind::Secret, "*") { Self::All } else { Self::OneEntry }
    }
}

impl Entry {
    pub(super) fn new(item: Item, remedy: impl Into<String>) -> Self {
        Self {
            item,
            remedy: remedy.into(),
            next_step: None,
            creation_kind: None,
            holders: Vec::new(),
            serials: Vec::new(),
            exposed_until: Timestamp::default(),
        }
    }

    pub(super) fn for_cluster(
        key: &str,
        kind: ItemKind,
        reason: &Arc<Reason>,
        remedy: &str,
    ) -> Self {
        Self::new(Item::new(key, kind, "*".into(), Arc::clone(reason)), remedy)
    }
}

impl State {
    /// Returns the report on a subject. Without `since`, it continues the subject's newest case.
    pub fn exposure_report(
        &self,
        subject: &Subject,
        since: Option<Timestamp>,
        now: Timestamp,
    ) -> Report {
        // A report on a different period does not continue the case.
        let case = self
            .exposure
            .case_of(subject)
            .filter(|case| since.is_none_or(|since| since == case.since));
        let open_case = case.filter(|case| case.closed_at.is_none());
        let since = case.map(|case| case.since).or(since).unwrap_or_default();
        let title = case.map_or_else(|| self.subject_title(subject), |case| case.title.clone());

        let mut entries = self.find_entries(subject, since, case, now);
        if open_case.is_some() && self.has_access(subject, now) {
            let reason = Reason::plain("its access was restored while the case was open");
            let remedy = format!("coffer exposure open {}", quoted(&title));
            entries.push(Entry::for_cluster("cluster:access", ItemKind::Access, &reason, &remedy));
        }

        // Combine the entries with what the case has recorded, and keep the recorded items that
        // were not found again.
        let mut unmatched: BTreeMap<_, _> = case.iter().flat_map(|case| &case.items).collect();
        for entry in &mut entries {
            if let Some(stored) = unmatched.remove(&entry.item.key) {
                merge_item(stored, entry);
            }
            normalize(&mut entry.item);
        }
        entries.extend(unmatched.into_values().map(|item| self.vanished(item, now)));

        // Remedies refer to an open case by its number, and otherwise to the subject.
        let reference =
            open_case.map_or_else(|| quoted(&title), |case| format!("case:{}", case.number));
        for entry in &mut entries {
            self.update_entry(entry, &reference, now);
            if entry.item.state.is_closed() {
                entry.remedy.clear();
                entry.next_step = None;
            }
        }
        Report { subject: subject.clone(), title, since, case: case.cloned(), entries }.sorted()
    }

    /// Lists what a subject could have obtained since a time, and what it has left behind.
    fn find_entries(
        &self,
        subject: &Subject,
        since: Timestamp,
        case: Option<&Case>,
        now: Timestamp,
    ) -> Vec<Entry> {
        // Variables lead to more workloads, so follow them before adding the workloads' grants.
        let mut reach = self.reach_without_grants(subject, since);
        let reviews = self.follow_variables(subject, &mut reach, case);
        reach.add_grants(&self.exposure.links);

        let secrets = self.exposed_secrets(&reach, case).into_iter();
        let mut entries: Vec<_> = secrets.map(|item| Entry::new(item, "")).collect();
        entries.extend(self.exposed_certificates(subject, &reach, case, now));
        entries.extend(self.exposed_keys(subject, &reach, now));
        entries.extend(self.gap_entry(&reach));
        entries.extend(self.suspect_configs(&reach).chain(reviews));
        for leftover in self.leftovers_of(subject, &reach, now) {
            let reason = Reason::plain(leftover.description);
            let item = Item::new(&leftover.key, ItemKind::Creation, leftover.scope.into(), reason);
            let state = if leftover.is_frozen { ItemState::Frozen } else { ItemState::Active };
            let entry = Entry::new(Item { state, ..item }, leftover.remedy);
            entries.push(Entry { creation_kind: CreationKind::of(&leftover.creation), ..entry });
        }
        entries
    }

    /// Returns the report on a case. That of a closed case no longer changes.
    pub fn case_report(&self, case: &Case, now: Timestamp) -> Report {
        if case.closed_at.is_none() {
            return self.exposure_report(&case.subject, None, now);
        }
        let entries = case.items.values().map(|item| Entry::new(Item::clone(item), "")).collect();
        let Case { subject, title, since, .. } = case.clone();
        Report { subject, title, since, case: Some(case.clone()), entries }.sorted()
    }

    /// Returns the changes that bring an open case up to date with its report.
    ///
    /// An attacker can test a guess at an exposed value by writing it to a secret, which makes a
    /// duplicate, and then counting log entries. `duplicates` therefore fixes the number of entries
    /// that are used for duplicates, whether or not there are any.
    pub fn case_steps(
        &self,
        report: &Report,
        duplicates: Duplicates,
        now: Timestamp,
    ) -> Vec<CaseAction> {
        let Some(case) = report.case.as_ref().filter(|case| case.closed_at.is_none()) else {
            return Vec::new();
        };

        // A team could otherwise test a guess by watching whether its case closes.
        let mut items: Vec<_> = report.entries.iter().map(|entry| &entry.item).collect();
        if case.is_by_team {
            items.retain(|item| item.kind != ItemKind::Duplicate);
        }
        let is_finished = items.iter().all(|item| item.state.is_closed());

        let mut steps = if is_finished || case.is_by_team {
            // Defer nothing: a case that closes gets no further update, and a team's case has no
            // duplicates left in `items`.
            self.record_steps(case, &items, Duplicates::All)
        } else {
            self.record_steps(case, &items, duplicates)
        };

        let due = items.iter().filter(|item| self.round_change(item, now).is_some());
        steps.extend(due.map(|item| CaseAction::StartRound(case.number, item.key.to_string())));
        if is_finished {
            steps.push(CaseAction::Close(case.number));
        }
        steps
    }

    /// Returns the steps that store a case's changed items, and as many new ones as fit.
    fn record_steps(
        &self,
        case: &Case,
        items: &[&Item],
        duplicates: Duplicates,
    ) -> Vec<CaseAction> {
        let items = items.iter().copied();
        let changed = items.clone().filter(|item| {
            case.items.get(&item.key).is_some_and(|stored| stored.as_ref() != *item)
        });
        // An item that is not stored yet has the index 0.
        let capacity = self.item_limit(case).saturating_sub(case.items.len());
        let new = items.filter(|item| item.index == 0).take(capacity);

        let mut recorded: Vec<_> = changed.chain(new).cloned().collect();
        let mut deferred = Vec::new();
        if duplicates != Duplicates::All {
            deferred.extend(recorded.extract_if(.., |item| item.kind == ItemKind::Duplicate));
        }

        let mut batches: Vec<_> = recorded.chunks(CASE_BATCH_MAX).map(Vec::from).collect();
        if duplicates == Duplicates::OneEntry {
            deferred.truncate(CASE_BATCH_MAX);
            batches.push(deferred);
        }
        batches.into_iter().map(|batch| CaseAction::Record(case.number, batch)).collect()
    }

    /// Returns whether a round that the case has asked for is running, or about to start.
    pub fn is_rotating(&self, item: &Item) -> bool {
        let rotation = || self.secrets().get(item.secret()?)?.rotation();
        let is_running = item.rounds_left.is_some()
            && rotation().is_some_and(|rotation| rotation.step != RoundStep::Idle);
        is_running && !item.state.is_closed() || self.needs_round(item)
    }

    /// Returns the round that the case must start or force for an item.
    pub(super) fn round_change(&self, item: &Item, now: Timestamp) -> Option<RotationChange> {
        if self.needs_round(item) {
            return Some(RotationChange::Start);
        }
        let id = item.secret().filter(|_| item.is_forced && !item.state.is_closed())?;
        let secret = self.secrets().get(id)?;
        let is_late = now.since(secret.rotation()?.step_at) >= CASE_PATIENCE_SECS * 1_000_000_000;
        let is_forced = secret.rotation()?.is_forced;
        (is_late && !is_forced && self.round_waits_for(secret).is_some())
            .then_some(RotationChange::Force)
    }

    fn needs_round(&self, item: &Item) -> bool {
        let rotation = || self.secrets().get(item.secret()?)?.rotation();
        item.rounds_left > Some(0)
            && !item.state.is_closed()
            && rotation().is_some_and(|rotation| {
                rotation.step == RoundStep::Idle && rotation.paused_index.is_none()
            })
    }

    /// Returns the entry for a stored item that was not found again. Destroying a version does not
    /// revoke it, so secrets stay open.
    fn vanished(&self, item: &Item, now: Timestamp) -> Entry {
        let item = item.clone();
        let acceptance = self.exposure.gap.as_ref().and_then(|gap| gap.acceptance.clone());
        let (state, closed) = match item.kind {
            _ if item.state.is_closed() => return Entry::new(item, ""),
            _ if item.reason.is_gap && acceptance.is_some() => (ItemState::Accepted, acceptance),
            ItemKind::Creation
            | ItemKind::Access
            | ItemKind::Key
            | ItemKind::Config
            | ItemKind::Gap => (ItemState::Removed, Some(Signature::of_coffer(now, ""))),
            ItemKind::Certificates => (
                ItemState::Disabled,
                Some(Signature::of_coffer(now, "all of them are revoked or have expired")),
            ),
            ItemKind::Secret | ItemKind::Duplicate => return Entry::new(item, ""),
        };
        Entry::new(Item { state, closed, ..item }, "")
    }

    /// Brings an entry's state, holders and remedy up to date. `reference` is how the remedy's
    /// command names the case or subject.
    fn update_entry(&self, entry: &mut Entry, reference: &str, now: Timestamp) {
        let item = &mut entry.item;
        if item.kind == ItemKind::Key && item.state == ItemState::Replaced {
            entry.remedy = NextStep::Confirm.command(reference, &item.key);
            entry.next_step = Some(NextStep::Confirm);
        }

        let Some(id) = item.secret() else { return };
        let secret = self.secrets().get(id);
        if let Some(secret) = secret {
            item.scope = secret.name.shared();
        }

        // Forcing ends with the case's rounds, so that a later scheduled round waits for its
        // holders again.
        item.is_forced &= self.is_rotating(item);
        entry.holders = self.exposed_holders(id, item);
        let state = self.assess(id, item, &entry.holders);

        // A closed item reopens if its value is current again, unless a person has accepted that.
        let reopens = state == ItemState::Exposed && item.state != ItemState::Accepted;
        if item.state.is_closed() && !reopens {
            return;
        }

        item.state = state;
        item.closed = None;
        // Without a person, only a rotation job can close a secret's item.
        if state.is_closed()
            && let Some(rotation) = secret.and_then(|secret| secret.rotation())
        {
            let note = "the rotation job has replaced it on the server";
            item.closed = Some(Signature::of_coffer(rotation.last_at.unwrap_or(now), note));
        }

        let step = self.next_step(item);
        entry.remedy = step.command(reference, &quoted(&item.scope));
        entry.next_step = Some(step);
    }

    /// Returns the granted configs that the subject may have changed. A script or an address in one
    /// could pass the new values on, even after its version was destroyed.
    fn suspect_configs(&self, reach: &Reach) -> impl Iterator<Item = Entry> {
        let granted: BTreeSet<_> = self.granted.iter().map(|(id, _)| *id).collect();
        granted.into_iter().filter_map(|id| {
            let config = self.configs().get(id)?;
            let name = &config.name;
            let changes = Span::new(config.meta.created_at, config.meta.updated_at);
            let Route { span, reason } = reach.could_write(name.as_str(), changes)?;
            let item =
                Item::new(&format!("config:{name}"), ItemKind::Config, name.shared(), reason);
            let remedy = format!("coffer config inspect --pretty {}", quoted(name));
            let entry = Entry::new(Item { state: ItemState::Active, ..item }, remedy);
            Some(Entry { exposed_until: span.until, ..entry })
        })
    }

    fn gap_entry(&self, reach: &Reach) -> Option<Entry> {
        let gap = self.exposure.gap.as_ref().filter(|_| reach.has_gap())?;
        let reason = Arc::new(Reason { text: gap.describe(), is_gap: true, ..Reason::default() });
        let remedy = "coffer exposure accept-gap --reason TEXT";
        Some(Entry::for_cluster("cluster:restore", ItemKind::Gap, &reason, remedy))
    }
}

impl Report {
    fn sorted(mut self) -> Self {
        // The cluster's keys stay in the order in which to replace them.
        self.entries.sort_by_cached_key(|Entry { item, .. }| {
            (item.kind, (item.kind != ItemKind::Key).then(|| item.name().to_owned()))
        });
        self
    }
}

/// Adds what a case has stored to an item that was just found.
fn merge_item(stored: &Item, entry: &mut Entry) {
    let item = &mut entry.item;
    let has_new_version = item.versions.iter().any(|number| !stored.versions.contains(number));
    // A new version may only repeat a value that the case has already recorded.
    let has_new_value = has_new_version
        && item.fingerprints.iter().any(|part| stored.fingerprints.binary_search(part).is_err());

    // A decision covers only what had been exposed when it was made.
    let stays_closed = match stored.state {
        ItemState::Confirmed => {
            !has_new_value && stored.closed.iter().all(|closed| closed.at >= entry.exposed_until)
        }
        ItemState::Accepted => !has_new_value && item.kind != ItemKind::Gap,
        ItemState::Disabled => item.is_secret() && !has_new_version,
        ItemState::Exposed
        | ItemState::Active
        | ItemState::Frozen
        | ItemState::Held
        | ItemState::Replaced
        | ItemState::Removed
        | ItemState::Adopted => false,
    };

    if stays_closed {
        item.state = stored.state;
        item.closed.clone_from(&stored.closed);
    }
    // Keep the first explanation, unless it was only a restore's gap.
    if item.is_secret() && !has_new_value && !stored.reason.is_gap {
        item.reason = Arc::clone(&stored.reason);
    }

    // The stored versions are sorted, so this carries over the newest ones.
    item.versions.extend(stored.versions.iter().rev().take(ITEM_VERSIONS_MAX));
    item.fingerprints.extend(&stored.fingerprints);
    item.rounds_left = stored.rounds_left;
    item.is_forced = stored.is_forced;
    item.index = stored.index;
}

/// Sorts an item's versions and fingerprints, which are searched by bisection, and limits the
/// latter.
fn normalize(item: &mut Item) {
    item.versions.sort_unstable();
    item.versions.dedup();
    item.fingerprints.sort_unstable();
    item.fingerprints.dedup();
    item.fingerprints.truncate(ITEM_FINGERPRINTS_MAX);
}
