//! Turns changes to several secrets into one command.

use std::collections::BTreeMap;

use coffer_core::access::{Permissions, RefusalKind};
use coffer_core::id::ObjectId;
use coffer_core::limits::REQUEST_BYTES_MAX;
use coffer_core::name::SecretName;
use coffer_core::number::saturate;
use coffer_core::secret::trash::{TrashChange, TrashStep};
use coffer_core::secret::{Class, VersionRef};
use coffer_core::state::command::{Action, Batch, Refusal, SecretAction};
use coffer_core::state::{FolderNotices, State, Transfer};
use coffer_os::simulation::blocking_or_never;

use super::{NewSecret, NextVersion, Readers, check_template};
use crate::manager::{AccessError, CallError, Manager, RequestContext, SEAL_ATTEMPTS};

/// The maximum size of the values and labels that one batch copies.
const COPY_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;

/// The changes of a batch, as `SecretBatch` in the API describes them.
#[derive(Default)]
pub struct SecretChanges {
    pub created: Vec<NewSecret>,
    pub rotated: Vec<NextVersion>,
    pub removed: BTreeMap<String, u64>,
    pub restored: BTreeMap<String, u32>,
    pub seen_index: Option<u64>,
    pub transfers: Vec<(Transfer, String, SecretName)>,
    pub is_dry_run: bool,
}

impl Manager {
    /// Applies all changes or none. Returns the log index, and the effect on subscribers.
    pub async fn change_secrets(
        &self,
        context: RequestContext,
        changes: &SecretChanges,
    ) -> Result<(u64, FolderNotices), AccessError> {
        // Values are sealed for their version numbers, so start again if a concurrent write takes
        // one of those numbers.
        for _ in 0..SEAL_ATTEMPTS {
            let before = self.read().await?.state;
            // A client's retry gets the outcome of its first attempt.
            if let Some(outcome) = context.request.and_then(|id| before.requests().outcome(id)) {
                let retried = super::Changed::from_outcome(before.index(), outcome.clone())?;
                return Ok((retried.index, FolderNotices::default()));
            }

            let permissions = self.permissions(&before, &context);
            let mut batch = self.plan_writes(&before, &context, changes)?;
            batch.steps.extend(self.plan_transfers(&before, &permissions, changes)?);
            let action = Action::Secret(SecretAction::Batch(Box::new(batch)));
            let objects = action.objects();

            // An undo is forced, so that no template can block it. Forcing would also skip the
            // check for exposed values, so run that check first, with the caller's own context.
            let is_undo = !changes.restored.is_empty();
            if is_undo {
                self.check_permission(&context, &action).await?;
                self.protect_from_exposed(&context, &permissions, &action)?;
            }
            let context = context.clone().forced_if(context.is_forced || is_undo);

            let (index, after) = if changes.is_dry_run {
                (before.index(), self.dry_run(&before, &context, &permissions, action).await?)
            } else {
                match self.act_for(context.clone(), action).await {
                    Err(CallError::Refused(refusal)) if refusal.needs_reseal() => continue,
                    result => (result?.index, self.consensus.with_state(State::clone)),
                }
            };

            let describe = move || describe_change(&permissions, &before, &after, &objects);
            return Ok((index, blocking_or_never(describe).await));
        }

        Err(Refusal::NumberTaken.into())
    }

    /// Returns the state that an action would produce, or the reason why it would be refused.
    async fn dry_run(
        &self,
        before: &State,
        context: &RequestContext,
        permissions: &Permissions,
        action: Action,
    ) -> Result<State, Refusal> {
        // A dry run takes as much CPU time as the change itself.
        let slot = self.take_queue_slot(context, permissions, &action).await;
        let protected = self.protect_placeholders(context, &action);
        let after = self.simulate(before, context, action).await;
        slot.finish();

        let after = after?;
        protected.map(|()| after)
    }

    /// Plans the removals, restores, creations and new versions of a batch, in that order.
    fn plan_writes(
        &self,
        state: &State,
        context: &RequestContext,
        changes: &SecretChanges,
    ) -> Result<Batch, CallError> {
        let class = Class::Secret;
        let permissions = self.permissions(state, context);
        // The version index that each of these secrets must have when the batch is applied.
        let mut expected = BTreeMap::new();
        let mut steps = Vec::new();

        for (reference, index) in &changes.removed {
            let id = permissions.find_secret(state, class, reference)?.id;
            // An index of 0 makes the removal unconditional.
            if *index != 0 {
                expected.insert(id, *index);
            }
            steps.push(SecretAction::Remove(class, id));
        }

        for (name, number) in &changes.restored {
            // If the secret has changed since `seen_index`, the minimum differs from its version
            // index, so the batch is refused. Otherwise, it must stay as it is now.
            if let Some(seen_index) = changes.seen_index
                && let Ok(secret) = permissions.find_secret(state, class, name)
            {
                expected.insert(secret.id, secret.meta.version_index.min(seen_index));
            }
            steps.push(plan_restore(state, &permissions, name, *number)?);
        }

        for draft in &changes.created {
            check_template(draft.is_template, &draft.value)?;
        }
        steps.push(SecretAction::Create(class, self.seal_first(class, &changes.created)?));

        let versions =
            self.seal_next(state, context, class, &changes.rotated, Readers::All, None)?;
        expected.extend(versions.iter().filter_map(|new| Some((new.id, new.expected?))));
        steps.push(SecretAction::Rotate(class, versions));

        Ok(Batch { expected, steps: steps.into_iter().map(Action::Secret).collect() })
    }

    /// Plans the moves and copies of a batch.
    fn plan_transfers(
        &self,
        state: &State,
        permissions: &Permissions,
        changes: &SecretChanges,
    ) -> Result<Vec<Action>, AccessError> {
        let mut steps = Vec::new();
        let mut bytes = 0;
        for (transfer, reference, new_name) in &changes.transfers {
            let source = permissions.find_source(state, *transfer, reference, new_name)?;
            let step = match transfer {
                Transfer::Move => SecretAction::Rename(source.id, new_name.clone()),
                Transfer::Copy => self.plan_copy(state, source, new_name.clone())?,
            };

            // A copy carries its value in the command, although the request did not.
            if let SecretAction::Copy(_, copy) = &step {
                bytes += copy.sealed.text.len() + saturate::<usize>(copy.labels.memory_bytes());
            }
            if bytes > COPY_BYTES_MAX {
                let text = format!(
                    "these secrets total more than {COPY_BYTES_MAX} bytes: copy fewer at a time"
                );
                return Err(super::transfer::invalid(text));
            }
            steps.push(Action::Secret(step));
        }
        Ok(steps)
    }
}

fn describe_change(
    permissions: &Permissions,
    before: &State,
    after: &State,
    objects: &[ObjectId],
) -> FolderNotices {
    // The source of a copy does not change.
    let pairs = objects.iter().map(|id| [before.any_value(*id), after.any_value(*id)]);
    let changed = pairs.filter(|[old, new]| old.map(|old| old.meta) != new.map(|new| new.meta));
    let names = changed.flatten().flatten().map(|secret| secret.name.as_str()).collect();
    let mut notices = permissions.folder_notices(after, &names);
    notices.warnings.splice(..0, permissions.folder_losses(before, after, &names));
    notices
}

fn plan_restore(
    state: &State,
    permissions: &Permissions,
    name: &str,
    number: u32,
) -> Result<SecretAction, Refusal> {
    let class = Class::Secret;
    let Ok(secret) = permissions.find_secret(state, class, name) else {
        let ids = permissions.find_deleted(state, name, 1)?;
        let mut trashed = ids.iter().filter_map(|id| state.trash().get(*id));
        if trashed.any(|deleted| deleted.secret.current() != number) {
            let text =
                format!("{name} was removed with another version than {number}: undelete it first");
            return Err(RefusalKind::Invalid.with_message(text).into());
        }

        let change = TrashChange { ids, seen: state.index(), step: TrashStep::Undelete };
        return Ok(SecretAction::Trash(change));
    };

    Ok(if number == secret.current() || state.rollback_targets(secret).contains(&number) {
        SecretAction::Rollback(class, vec![secret.id], vec![number])
    } else {
        SecretAction::Activate(class, vec![(secret.id, VersionRef::Number(number))], 0)
    })
}
