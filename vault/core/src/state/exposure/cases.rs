//! Authorizes and applies changes to cases, and keeps exposed versions from returning.

use std::sync::Arc;

use imbl::OrdMap;

use crate::access::{Kind, Permissions, RefusalKind, RequiredPermission, Verb};
use crate::audit::attribution::Note;
use crate::exposure::{Case, CaseAction, Item, ItemKind, ItemState, Signature, Subject};
use crate::id::ObjectId;
use crate::kv::KvAction;
use crate::limits::{CASE_EXTRA_ITEMS_MAX, CASES_MAX, TEAM_CASE_ITEMS_MAX, TEAM_CASES_MAX};
use crate::secret::fields::Form;
use crate::secret::rotation::{Rotation, RotationAction, RotationChange, RoundStep};
use crate::secret::{Class, Secret, VersionRef};
use crate::state::command::{Action, Outcome, Refusal, SecretAction};
use crate::state::{ActionResult, Stamp, State, invalid};
use crate::time::Timestamp;
use crate::words::truncated_list;

/// One round replaces the current version, and the next disables it.
const ROUNDS_TO_DISABLE: u32 = 2;

impl Stamp {
    fn audit_decision(&mut self, decision: &str, note: &str) {
        let separator = if note.is_empty() { "" } else { ": " };
        self.audit(Note::new(&[decision, separator, note].concat()).as_str().to_owned());
    }

    fn sign(&self, note: String) -> Arc<Signature> {
        let by = self.caller.as_ref().map_or("root", |caller| caller.name.as_str()).to_owned();
        Arc::new(Signature { by, at: self.at, note })
    }
}

impl State {
    pub(in crate::state) fn permissions_for_case(
        &self,
        action: &CaseAction,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        let on_item = |number: &u64, key: &str| {
            let Some((case, item)) = self.find_item(*number, key) else { return Vec::new() };
            case.subject.permissions_over(Verb::Write, item).collect()
        };
        match action {
            CaseAction::Open { subject: Subject::Version(id, _), .. } => {
                Vec::from_iter(self.need_on_value(Verb::Write, Class::Secret, *id))
            }
            CaseAction::Open { subject: Subject::Node(_), .. } => {
                vec![RequiredPermission::on_all(Verb::Remove, Kind::Node)]
            }
            CaseAction::Open { .. } | CaseAction::Remove(_) | CaseAction::AcceptGap(_) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Access)]
            }
            CaseAction::Settle { case, keys, .. } => {
                keys.iter().flat_map(|key| on_item(case, key)).collect()
            }
            CaseAction::Adopt(case, key) => {
                [on_item(case, key), self.permissions_to_adopt(*case, key, now)].concat()
            }
            CaseAction::Reopen(number, key) => {
                // Whether a case closes again shows whether a guess has made a duplicate.
                let case = self.exposure.cases.get(number);
                let is_over = case.is_some_and(|case| case.closed_at.is_some() && !case.is_by_team);
                let on_case =
                    is_over.then(|| RequiredPermission::on_all(Verb::Write, Kind::Access));
                on_item(number, key).into_iter().chain(on_case).collect()
            }
            CaseAction::Rotate { case, key, .. } => {
                let id = self.open_item(*case, key).ok().and_then(|(_, item)| item.secret());
                let start = id.map(|id| RotationAction::Change(id, RotationChange::Start));
                let for_round = start.iter().flat_map(|start| self.needs_of_rotation(start));
                on_item(case, key).into_iter().chain(for_round).collect()
            }
            CaseAction::Record(..) | CaseAction::StartRound(..) | CaseAction::Close(_) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)]
            }
        }
    }

    pub(in crate::state) fn apply_case_action(
        &mut self,
        stamp: &mut Stamp,
        action: CaseAction,
    ) -> ActionResult {
        match action {
            CaseAction::Open { subject, since, note } => {
                self.open_case(stamp, subject, since, note)?;
            }
            CaseAction::Record(number, items) => {
                let Ok(case) = self.unclosed_case(number).cloned() else {
                    return Ok(Outcome::Done);
                };
                // Skip the items that have changed since the manager computed these.
                let index_of = |key: &str| case.items.get(key).map_or(0, |stored| stored.index);
                for item in items.into_iter().filter(|item| index_of(&item.key) == item.index) {
                    self.put_item(number, item);
                }
            }
            CaseAction::Settle { case, keys, is_accepted, note } => {
                self.settle(stamp, case, &keys, is_accepted, note)?;
            }
            CaseAction::Adopt(number, key) => {
                let (case, item) = self.open_item(number, &key)?;
                let closed = Some(stamp.sign(String::new()));
                let item = Item { state: ItemState::Adopted, closed, ..item.clone() };
                self.adopt(stamp, &case.clone(), &key)?;
                self.put_item(number, item);
                stamp.audit(format!("case {number}: adopted {key}"));
            }
            CaseAction::Rotate { case, key, is_forced } => {
                self.request_rounds(stamp, case, &key, is_forced)?;
            }
            CaseAction::Reopen(number, key) => self.reopen_item(stamp, number, &key)?,
            CaseAction::StartRound(number, key) => self.advance_rounds(stamp, number, &key)?,
            CaseAction::Close(number) => {
                if let Some(case) = self.exposure.cases.get_mut(&number)
                    && case.closed_at.is_none()
                    && case.items.values().all(|item| item.state.is_closed())
                {
                    case.closed_at = Some(stamp.at);
                    stamp.audit(format!("case {number} closed"));
                    self.thaw_services(number);
                }
            }
            CaseAction::Remove(number) => {
                let case = self.exposure.cases.remove(&number).ok_or_else(|| no_case(number))?;
                if case.closed_at.is_none() {
                    self.thaw(&case);
                }
                stamp.audit(format!("case {number} removed"));
            }
            CaseAction::AcceptGap(note) => {
                let gap = self.exposure.gap.as_mut().filter(|gap| gap.acceptance.is_none());
                let gap = gap.ok_or_else(|| invalid("no restore has left a gap to accept"))?;
                stamp.audit_decision(&format!("accepted the gap {}", gap.span), &note);
                Arc::make_mut(gap).acceptance = Some(stamp.sign(note));
            }
        }
        Ok(Outcome::Done)
    }

    /// Opens a case. If the subject already has an open one, this cuts the subject's access again,
    /// and extends that case back to `since` if that is earlier.
    fn open_case(
        &mut self,
        stamp: &mut Stamp,
        subject: Subject,
        since: Timestamp,
        note: String,
    ) -> Result<(), Refusal> {
        let existing = self.exposure.open_cases().find(|case| case.subject == subject).cloned();
        let is_team_caller = stamp.caller.as_ref().is_some_and(|caller| !caller.is_cluster_admin);
        let mut case = existing.unwrap_or_else(|| Case {
            number: self.exposure.last_case.saturating_add(1),
            title: self.subject_title(&subject),
            is_by_team: is_team_caller && matches!(subject, Subject::Version(..)),
            subject,
            since,
            opened: stamp.sign(note.clone()),
            index: stamp.index,
            closed_at: None,
            items: OrdMap::new(),
        });

        // Opening a case again can only widen it. An admin who does so takes it over from a team.
        case.since = case.since.min(since);
        case.is_by_team &= is_team_caller;
        if self.has_access(&case.subject, stamp.at) {
            // The subject still has access, so this log entry is the one that cuts it.
            case.index = stamp.index;
        }

        // The number of cases is limited. Choose one to evict before cutting the access, so that
        // nothing changes if there is no room.
        let evicted = self.case_to_evict(&case)?;
        self.cut_access(stamp, &case.subject)?;
        self.freeze(stamp, &case);
        if let Some(number) = evicted {
            self.exposure.cases.remove(&number);
        }

        // Not every reader of the audit log may see a secret's name.
        let about = if let Subject::Version(..) = case.subject { "a version" } else { &case.title };
        stamp.audit_decision(&format!("case {} opened for {about}", case.number), &note);
        self.exposure.last_case = self.exposure.last_case.max(case.number);
        self.exposure.cases.insert(case.number, case);
        // Wake the controllers.
        self.workload_index = stamp.index;
        Ok(())
    }

    /// Returns the closed case that must give way to a new one. Teams displace only their own.
    fn case_to_evict(&self, new: &Case) -> Result<Option<u64>, Refusal> {
        let max = if new.is_by_team { TEAM_CASES_MAX } else { CASES_MAX };
        let peers = || {
            self.exposure.cases.values().filter(|case| {
                case.number != new.number
                    && case.is_by_team == new.is_by_team
                    && (!new.is_by_team || case.opened.by == new.opened.by)
            })
        };
        if peers().count() < max {
            return Ok(None);
        }
        let text =
            format!("at most {max} cases can be open: finish one first. See: coffer exposure ls");
        let oldest = peers().find(|case| case.closed_at.is_some());
        Ok(Some(oldest.ok_or_else(|| RefusalKind::Full.with_message(text))?.number))
    }

    pub(super) fn item_limit(&self, case: &Case) -> usize {
        if case.is_by_team {
            return TEAM_CASE_ITEMS_MAX;
        }
        self.objects_including_deleted(Class::Secret).count().saturating_add(CASE_EXTRA_ITEMS_MAX)
    }

    fn settle(
        &mut self,
        stamp: &mut Stamp,
        number: u64,
        keys: &[String],
        is_accepted: bool,
        note: String,
    ) -> Result<(), Refusal> {
        let state = if is_accepted { ItemState::Accepted } else { ItemState::Confirmed };
        let closed = Some(stamp.sign(note.clone()));
        let mut settled = Vec::new();
        for key in keys {
            let (_, item) = self.open_item(number, key)?;
            self.require_settleable(item, is_accepted)?;
            settled.push(Item { state, closed: closed.clone(), ..item.clone() });
        }
        // The record has the IDs of the secrets, whose names not every reader may see.
        let names: Vec<_> = settled.iter().map(|item| item.key.to_string()).collect();
        let decision = format!("case {number}: {state} {}", truncated_list(&names, 2));
        stamp.audit_decision(&decision, &note);
        for item in settled {
            self.put_item(number, item);
        }
        Ok(())
    }

    /// Checks that a person can close an item: by accepting its risk if `is_accepted` is set, and
    /// otherwise by confirming that it has been dealt with.
    pub fn require_settleable(&self, item: &Item, is_accepted: bool) -> Result<(), Refusal> {
        let problem = match item.kind {
            ItemKind::Access => "closes when you cut the access again with 'coffer exposure open'",
            ItemKind::Gap => "is accepted for all cases with 'coffer exposure accept-gap'",
            ItemKind::Creation => "must be removed, or kept with 'coffer exposure adopt'",
            ItemKind::Key if !is_accepted && item.state == ItemState::Exposed => {
                "is still exposed. Close the items above it in the report, and then run the \
                 command that the report shows for it"
            }
            ItemKind::Certificates if !is_accepted => {
                "closes when they are revoked with 'coffer exposure rotate'"
            }
            ItemKind::Secret | ItemKind::Duplicate if !is_accepted && self.is_current(item) => {
                "still has an exposed value. Rotate it first, or keep it with \
                 'coffer exposure accept'"
            }
            ItemKind::Certificates
            | ItemKind::Key
            | ItemKind::Config
            | ItemKind::Secret
            | ItemKind::Duplicate => {
                return Ok(());
            }
        };
        Err(invalid(format!("{} {problem}", item.name())))
    }

    /// Asks for the rounds of a secret's schedule that replace and disable an item's exposed
    /// versions. The leader then starts them one at a time.
    fn request_rounds(
        &mut self,
        stamp: &mut Stamp,
        number: u64,
        key: &str,
        is_forced: bool,
    ) -> Result<(), Refusal> {
        let (case, item) = self.open_item(number, key)?;
        let name = item.name();
        let no_schedule = || invalid(format!("{name} has no rotation schedule"));
        let id = item.secret().ok_or_else(no_schedule)?;
        let rotation = self.secrets().get(id).and_then(|secret| secret.rotation());
        let rotation = rotation.ok_or_else(no_schedule)?;
        require_usable_schedule(case, item, rotation)?;

        // Repeating the request while its rounds are running does not add more.
        let rounds_left =
            if self.is_rotating(item) { item.rounds_left } else { Some(ROUNDS_TO_DISABLE) };
        let item = Item { rounds_left, is_forced, ..item.clone() };
        if !matches!(rotation.step, RoundStep::Idle | RoundStep::Canary { .. }) {
            // Retry a round that has failed.
            self.act_on_rotation(stamp, RotationAction::Change(id, RotationChange::Start))?;
        }
        self.put_item(number, item);

        let manner = if is_forced { " with --force" } else { "" };
        stamp.audit(format!("case {number}: rounds requested{manner}"));
        Ok(())
    }

    /// Starts or forces an item's round, if that is still due.
    fn advance_rounds(&mut self, stamp: &mut Stamp, number: u64, key: &str) -> Result<(), Refusal> {
        let Ok((_, item)) = self.open_item(number, key) else { return Ok(()) };
        let Some((id, change)) = item.secret().zip(self.round_change(item, stamp.at)) else {
            return Ok(());
        };
        let is_start = change == RotationChange::Start;
        let rounds_left = item.rounds_left.map(|rounds| rounds.saturating_sub(1));
        let item = Item { rounds_left, ..item.clone() };
        self.act_on_rotation(stamp, RotationAction::Change(id, change))?;
        if is_start {
            self.put_item(number, item);
            stamp.audit(format!("rotation requested by case {number}"));
        }
        Ok(())
    }

    /// Rejects a decision by a caller who may be the subject under another name.
    pub(in crate::state) fn require_independent(
        &self,
        permissions: &Permissions,
        action: &CaseAction,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let (CaseAction::Settle { case, .. }
        | CaseAction::Adopt(case, _)
        | CaseAction::Rotate { case, .. }
        | CaseAction::Remove(case)) = action
        else {
            return Ok(());
        };
        let Some(case) = self.exposure.cases.get(case) else { return Ok(()) };

        let needs = self.permissions_for_case(action, now);
        let mut names = self.names_of(&case.subject).into_iter();
        let Some(subject) =
            names.find(|name| !self.policy.is_independent_of(name, permissions, &needs))
        else {
            return Ok(());
        };

        let text = match permissions.identity() {
            Some(_) => format!(
                "your access came from {subject}, so you cannot decide on this case. Ask root or another admin to adopt your login and bindings first"
            ),
            None => "deciding on a person's case needs root or a login: coffer login".to_owned(),
        };
        Err(RefusalKind::Denied.with_message(text).into())
    }

    fn unclosed_case(&self, number: u64) -> Result<&Case, Refusal> {
        let case = self.exposure.cases.get(&number);
        case.filter(|case| case.closed_at.is_none()).ok_or_else(|| no_case(number))
    }

    fn open_item(&self, number: u64, key: &str) -> Result<(&Case, &Item), Refusal> {
        let case = self.unclosed_case(number)?;
        let item = case.items.get(key).filter(|item| !item.state.is_closed());
        let missing =
            || invalid(format!("this item is not open. See: coffer exposure case:{number}"));
        Ok((case, item.ok_or_else(missing)?))
    }

    fn find_item(&self, number: u64, key: &str) -> Option<(&Case, &Item)> {
        let case = self.exposure.cases.get(&number)?;
        Some((case, case.items.get(key)?))
    }

    fn reopen_item(&mut self, stamp: &mut Stamp, number: u64, key: &str) -> Result<(), Refusal> {
        let found = self.find_item(number, key).filter(|(_, item)| item.state.is_settled());
        let (case, item) =
            found.ok_or_else(|| invalid("this item was neither confirmed nor accepted"))?;
        if self.exposure.case_of(&case.subject).is_some_and(|newest| newest.number != number) {
            return Err(invalid("this subject has a newer case. See: coffer exposure ls"));
        }
        let item = Item { state: ItemState::Exposed, closed: None, ..item.clone() };
        self.exposure.cases.insert(number, Case { closed_at: None, ..case.clone() });
        self.put_item(number, item);
        self.workload_index = stamp.index;
        stamp.audit(format!("case {number}: reopened {key}"));
        Ok(())
    }

    fn put_item(&mut self, number: u64, item: Item) {
        if let Some(case) = self.exposure.cases.get_mut(&number) {
            case.items.insert(Arc::clone(&item.key), Arc::new(Item { index: self.index, ..item }));
        }
    }

    /// Reopens the closed cases that have replaced a secret's current value, unless their subject
    /// is trusted again.
    pub(in crate::state) fn reopen_cases(&mut self, secret: &Secret) {
        let Some(current) = secret.current_version() else { return };
        let reopened = self.case_items(secret.id).filter(|(case, item)| {
            let mut parts = current.form.fingerprints().iter();
            let newest = self.exposure.case_of(&case.subject);
            case.closed_at.is_some()
                && item.state != ItemState::Accepted
                && (item.versions.contains(&current.number)
                    || parts.any(|part| item.returns_with(*part)))
                && newest.is_some_and(|newest| newest.number == case.number)
                && !self.has_access(&case.subject, self.clock)
        });
        for case in reopened.map(|(case, _)| case.clone()).collect::<Vec<_>>() {
            self.exposure.cases.insert(case.number, Case { closed_at: None, ..case });
            self.workload_index = self.index;
        }
    }

    /// Returns the number of a case that lists a version, unless a person has accepted it there.
    pub(in crate::state) fn case_exposing(&self, id: ObjectId, version: u32) -> Option<u64> {
        self.case_with(&Permissions::default(), id, |item| item.versions.contains(&version))
    }

    fn case_with(
        &self,
        permissions: &Permissions,
        id: ObjectId,
        matches: impl Fn(&Item) -> bool,
    ) -> Option<u64> {
        let mut items = self.case_items(id).filter(|(_, item)| {
            item.state != ItemState::Accepted
                && (item.kind == ItemKind::Secret || permissions.may(Verb::Read, Kind::Secret, "*"))
        });
        items.find(|(_, item)| matches(item)).map(|(case, _)| case.number)
    }

    /// Rejects an action that would bring back a value that a case lists as exposed.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other actions activate nothing")]
    pub fn refuse_exposed(
        &self,
        permissions: &Permissions,
        action: &Action,
    ) -> Result<(), Refusal> {
        let Action::Secret(action) = action else { return Ok(()) };
        if self.exposure.cases.is_empty() {
            return Ok(());
        }

        // A target that cannot be resolved is skipped, because the action itself will fail.
        match action {
            SecretAction::Batch(batch) => {
                batch.steps.iter().try_for_each(|step| self.refuse_exposed(permissions, step))
            }
            SecretAction::Activate(_, targets, _) => {
                targets.iter().try_for_each(|(id, to)| self.refuse_activation(permissions, *id, to))
            }
            SecretAction::Rollback(class, ids, to) => {
                let mut steps = ids.iter().enumerate().filter_map(|(position, id)| {
                    let secret = self.secrets().get(*id)?;
                    self.plan_rollback(*class, secret, to.get(position).copied()).ok()
                });
                steps.try_for_each(|step| {
                    self.refuse_activation(permissions, step.id, &VersionRef::Number(step.to))
                })
            }
            // A new version has no number to look up, but may repeat part of an exposed value.
            SecretAction::Rotate(_, versions) => versions
                .iter()
                .try_for_each(|new| self.refuse_value(permissions, new.id, None, &new.form)),
            SecretAction::Kv(KvAction::Put(put)) => {
                self.refuse_value(permissions, put.key.id, None, &put.form)
            }
            _ => Ok(()),
        }
    }

    /// Rejects making an exposed version current again.
    fn refuse_activation(
        &self,
        permissions: &Permissions,
        id: ObjectId,
        target: &VersionRef,
    ) -> Result<(), Refusal> {
        let Some(secret) = self.secrets().get(id) else { return Ok(()) };
        match secret.resolve(target) {
            Some(version) if version.number != secret.current() => {
                self.refuse_value(permissions, id, Some(version.number), &version.form)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Rejects an exposed version or, without a number, a new one that brings an exposed part back.
    fn refuse_value(
        &self,
        permissions: &Permissions,
        id: ObjectId,
        number: Option<u32>,
        form: &Form,
    ) -> Result<(), Refusal> {
        let Some(secret) = self.secrets().get(id) else { return Ok(()) };
        let current =
            secret.current_version().map_or(&[][..], |version| version.form.fingerprints());
        let is_listed = |item: &Item| {
            let mut added = form.fingerprints().iter().filter(|part| !current.contains(part));
            number.is_some_and(|number| item.versions.contains(&number))
                || added.any(|part| item.returns_with(*part))
        };
        let Some(case) = self.case_with(permissions, id, is_listed) else { return Ok(()) };
        let value =
            number.map_or_else(|| "this value".to_owned(), |number| format!("version {number}"));
        Err(invalid(format!(
            "{value} of {} was exposed (case {case}), so nothing was changed. Use a new value, or pass --force to 'coffer secret rotate', 'activate' or 'rollback'",
            secret.name
        )))
    }
}

fn no_case(number: u64) -> Refusal {
    RefusalKind::NotFound.with_message(format!("case {number} is closed, or does not exist")).into()
}

/// Rejects rounds for an item if its schedule is paused, or cannot be trusted yet.
fn require_usable_schedule(case: &Case, item: &Item, rotation: &Rotation) -> Result<(), Refusal> {
    let name = item.name();
    let number = case.number;

    // A schedule or a job that the subject has changed could leak the new value.
    let mut dependencies = vec![format!("schedule:{name}")];
    dependencies.extend(rotation.schedule.job.iter().map(|job| format!("service:{job}")));
    for dependency in dependencies {
        if case.items.get(dependency.as_str()).is_some_and(|item| !item.state.is_closed()) {
            return Err(invalid(format!(
                "the rounds of {name} depend on {dependency}, which the subject changed. Review it, and then run: coffer exposure adopt case:{number} {dependency}"
            )));
        }
    }
    if rotation.paused_index.is_some() {
        return Err(invalid(format!("the schedule of {name} is paused. See: coffer status")));
    }
    Ok(())
}
