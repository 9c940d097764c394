//! Undeletes and purges secrets.

use coffer_core::secret::trash::{TRASH_BATCH_MAX, TrashChange, TrashStep};
use coffer_core::state::command::{Action, SecretAction};

use crate::manager::{CallError, Changed, Manager, RequestContext};

impl Manager {
    /// Atomically restores deleted secrets. A name selects the one that was deleted last.
    pub async fn undelete_secrets(
        &self,
        context: RequestContext,
        references: &[String],
    ) -> Result<Changed, CallError> {
        let state = self.read().await?.state;
        let permissions = self.permissions(&state, &context);
        let mut ids = Vec::new();
        for reference in references {
            ids.extend(permissions.find_deleted(&state, reference, 1)?);
        }
        let change = TrashChange { ids, seen: state.index(), step: TrashStep::Undelete };
        drop(state);
        self.act_for(context, Action::Secret(SecretAction::Trash(change))).await
    }

    /// Destroys the live secret with this name or ID or, if there is none, all matching deleted
    /// secrets. Also returns how many deleted secrets still have that name.
    pub async fn purge_secret(
        &self,
        context: RequestContext,
        reference: &str,
    ) -> Result<(Changed, usize), CallError> {
        let state = self.read().await?.state;
        let permissions = self.permissions(&state, &context);
        let deleted = permissions.find_deleted(&state, reference, usize::MAX).unwrap_or_default();
        let live = permissions.find_to_purge(&state, reference)?;
        let seen = state.index();
        drop(state);
        if let Some(id) = live {
            let changed = self.act_for(context, Action::Secret(SecretAction::Purge(id))).await?;
            return Ok((changed, deleted.len()));
        }
        let mut changed = Changed::default();
        for ids in deleted.chunks(TRASH_BATCH_MAX) {
            let change = TrashChange { ids: ids.to_vec(), seen, step: TrashStep::Purge };
            let action = Action::Secret(SecretAction::Trash(change));
            changed = self.act_for(context.clone(), action).await?;
        }
        Ok((changed, 0))
    }
}
