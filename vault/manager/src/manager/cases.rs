//! Opens cases, and turns a person's decisions about their items into commands.

use std::time::Duration;

use coffer_core::access::{Permissions, RefusalKind};
use coffer_core::exposure::{CaseAction, Item, ItemKind, ItemState, Subject, matches_item};
use coffer_core::limits::CASE_BATCH_MAX;
use coffer_core::state::command::Action;
use coffer_core::state::{Duplicates, Entry, Report, ReportValidity, State, VARIABLES_PREFIX};
use coffer_core::workload::CertAction;
use coffer_pki::workload::Reason;
use tokio::time::Instant;

use super::{CallError, Manager, RequestContext};

/// A decision about some of a case's items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Confirm,
    Accept,
    Reopen,
    Adopt,
    /// Runs the rounds of scheduled secrets, and revokes certificates.
    Rotate,
    /// Like `Rotate`, but the rounds go on without holders that are late.
    Force,
}

/// The result of a decision.
#[derive(Debug, Default)]
pub struct Decided {
    /// The names of the items that were changed.
    pub changed: Vec<String>,
    /// Why others were not.
    pub problems: Vec<String>,
}

/// The commands that carry out a decision about some items.
struct ItemChange<'a> {
    items: Vec<&'a Item>,
    actions: Vec<Action>,
}

impl Decision {
    /// Returns the names of the items that the decision would be about.
    pub fn preview(
        self,
        state: &State,
        permissions: &Permissions,
        report: &Report,
        patterns: &[String],
    ) -> Result<Decided, CallError> {
        let entries = select(state, permissions, report, self, patterns)?;
        let changed = entries.iter().map(|entry| entry.item.name().to_owned()).collect();
        Ok(Decided { changed, problems: Vec::new() })
    }

    /// Returns whether a pattern selects an item. A wildcard passes over the kinds of items that
    /// the decision cannot apply to.
    fn selects(self, state: &State, pattern: &str, item: &Item) -> bool {
        item.name() == pattern
            || (matches_item(pattern, item.name()) && self.applies_to(state, item))
    }

    /// Returns whether the decision makes sense for this kind of item.
    fn applies_to(self, state: &State, item: &Item) -> bool {
        match self {
            Self::Confirm => {
                item.is_secret() || [ItemKind::Key, ItemKind::Config].contains(&item.kind)
            }
            Self::Accept => item.kind >= ItemKind::Key,
            Self::Reopen => true,
            Self::Adopt => item.kind == ItemKind::Creation,
            Self::Rotate | Self::Force => {
                let secret = item.secret().and_then(|id| state.secrets().get(id));
                item.kind == ItemKind::Certificates
                    || secret.is_some_and(|secret| secret.rotation().is_some())
            }
        }
    }
}

impl Manager {
    /// Brings a subject's open case up to date. Returns how long it took to read the state, and
    /// for how long there is no need to do so again.
    pub async fn advance_case(
        &self,
        subject: &Subject,
        duplicates: Duplicates,
    ) -> Result<(Duration, ReportValidity), CallError> {
        let view = self.read().await?;
        let subject = subject.clone();
        let now = self.now();
        let started = Instant::now();
        let (steps, validity) = view
            .run_blocking(move |state| {
                let report = state.exposure_report(&subject, None, now);
                let steps = state.case_steps(&report, duplicates, now);
                (steps, state.report_validity(&subject, now))
            })
            .await;
        let elapsed = started.elapsed();

        for step in steps {
            self.act(Action::Case(step)).await?;
        }
        Ok((elapsed, validity))
    }

    /// Applies a decision to the open items that match one of the patterns. `report` must come from
    /// `state`.
    pub async fn decide_items(
        &self,
        context: &RequestContext,
        state: &State,
        report: &Report,
        decision: Decision,
        patterns: &[String],
        note: &str,
    ) -> Result<Decided, CallError> {
        let permissions = self.permissions(state, context);
        let case_number = match &report.case {
            Some(case) if case.closed_at.is_none() || decision == Decision::Reopen => case.number,
            _ => return Err(invalid("this subject has no open case. See: coffer exposure ls")),
        };
        let entries = select(state, &permissions, report, decision, patterns)?;

        // Record what the report has found, because a decision can only refer to recorded items.
        let duplicates = Duplicates::for_caller(&permissions);
        for step in state.case_steps(report, duplicates, self.now()) {
            self.act(Action::Case(step)).await?;
        }

        let mut decided = Decided::default();
        let changes = match decision {
            Decision::Confirm | Decision::Accept => {
                plan_settlement(state, case_number, &entries, decision, note, &mut decided.problems)
            }
            Decision::Reopen | Decision::Adopt | Decision::Rotate | Decision::Force => {
                entries.iter().map(|entry| plan_change(case_number, entry, decision)).collect()
            }
        };

        // A refusal affects only its own items.
        for ItemChange { items, actions } in changes {
            match self.act_in_order(context, actions).await {
                Ok(()) => decided.changed.extend(items.iter().map(|item| item.name().to_owned())),
                Err(CallError::Refused(refusal)) => decided.problems.push(refusal.to_string()),
                Err(error) => return Err(error),
            }
        }

        if !decided.changed.is_empty() {
            self.advance_case(&report.subject, duplicates).await?;
        }
        Ok(decided)
    }

    /// Rejects a caller's change that brings back an exposed value, unless it is forced.
    pub(super) fn protect_from_exposed(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
        action: &Action,
    ) -> Result<(), CallError> {
        if context.actor.is_none() || context.is_forced {
            return Ok(());
        }
        Ok(self.consensus.with_state(|state| state.refuse_exposed(permissions, action))?)
    }

    async fn act_in_order(
        &self,
        context: &RequestContext,
        actions: Vec<Action>,
    ) -> Result<(), CallError> {
        for action in actions {
            self.act_for(context.clone(), action).await?;
        }
        Ok(())
    }
}

/// Returns the items that a decision is about. Every pattern but `*` must match at least one.
fn select<'a>(
    state: &State,
    permissions: &Permissions,
    report: &'a Report,
    decision: Decision,
    patterns: &[String],
) -> Result<Vec<&'a Entry>, CallError> {
    if matches!(decision, Decision::Rotate | Decision::Force) {
        require_safe_rotation(report)?;
    }

    let is_reopening = decision == Decision::Reopen;
    let mut selected = Vec::new();
    for entry @ Entry { item, .. } in &report.entries {
        let is_candidate =
            if is_reopening { item.state.is_settled() } else { !item.state.is_closed() };
        if is_candidate
            && patterns.iter().any(|pattern| decision.selects(state, pattern, item))
            && permissions.may_see_item(&report.subject, item)
        {
            selected.push(entry);
        }
    }

    for pattern in patterns.iter().filter(|pattern| *pattern != "*") {
        if !selected.iter().any(|entry| decision.selects(state, pattern, &entry.item)) {
            let status = if is_reopening { "confirmed or accepted" } else { "open" };
            return Err(invalid(format!(
                "no {status} item matches {pattern:?}, so nothing was changed. Use its full name \
                 from the report, such as prod/shop/DB or volume:shop"
            )));
        }
    }
    Ok(selected)
}

/// Rejects a rotation while the subject could still get the new values.
fn require_safe_rotation(report: &Report) -> Result<(), CallError> {
    let mut open =
        report.entries.iter().map(|entry| &entry.item).filter(|item| !item.state.is_closed());
    if open.clone().any(allows_login) {
        return Err(invalid(
            "the subject may still have a login or token, and would get the new values. An admin must first remove or adopt those that the case lists as active",
        ));
    }
    if open.any(|item| item.key.starts_with(VARIABLES_PREFIX)) {
        return Err(invalid(
            "a variable from the subject could pass the new values on. First review and confirm each 'variables:' item of the case",
        ));
    }
    Ok(())
}

fn allows_login(item: &Item) -> bool {
    let is_credential =
        ["login:", "token:", "invitation:"].iter().any(|kind| item.key.starts_with(kind));
    item.kind == ItemKind::Access || is_credential && item.state == ItemState::Active
}

/// Plans to confirm or accept items in batches. The items that cannot be are added to `problems`.
fn plan_settlement<'a>(
    state: &State,
    case: u64,
    entries: &[&'a Entry],
    decision: Decision,
    note: &str,
    problems: &mut Vec<String>,
) -> Vec<ItemChange<'a>> {
    let is_accepted = decision == Decision::Accept;
    let mut items = Vec::new();
    for entry in entries {
        match state.require_settleable(&entry.item, is_accepted) {
            Ok(()) => items.push(&entry.item),
            Err(refusal) => problems.push(refusal.to_string()),
        }
    }

    let changes = items.chunks(CASE_BATCH_MAX).map(|batch| {
        let keys = batch.iter().map(|item| item.key.to_string()).collect();
        let settle = CaseAction::Settle { case, keys, is_accepted, note: note.to_owned() };
        ItemChange { items: batch.to_vec(), actions: vec![Action::Case(settle)] }
    });
    changes.collect()
}

/// Plans to reopen, adopt or rotate an item.
fn plan_change(case: u64, entry: &Entry, decision: Decision) -> ItemChange<'_> {
    let key = entry.item.key.to_string();
    let is_forced = decision == Decision::Force;
    let actions = match decision {
        Decision::Reopen => vec![Action::Case(CaseAction::Reopen(case, key))],
        Decision::Adopt => vec![Action::Case(CaseAction::Adopt(case, key))],
        // Services and volumes replace a revoked certificate and its key at once.
        _ if entry.item.kind == ItemKind::Certificates => {
            let revoke = |serial| Action::Cert(CertAction::Revoke(serial, Reason::KeyCompromise));
            entry.serials.iter().copied().map(revoke).collect()
        }
        _ => vec![Action::Case(CaseAction::Rotate { case, key, is_forced })],
    };
    ItemChange { items: vec![&entry.item], actions }
}

fn invalid(text: impl Into<String>) -> CallError {
    CallError::Refused(RefusalKind::Invalid.with_message(text).into())
}
