//! Purges deleted secrets when their retention period ends. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::secret::trash::{TRASH_BATCH_MAX, TrashChange, TrashStep};
use coffer_core::state::State;
use coffer_core::state::command::{Action, SecretAction};
use coffer_core::time::Timestamp;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// The pause after a purge, so that secrets that expire close together share an audit record. It is
/// also the longest wait for an expiry, because the clock may be set forward.
const INTERVAL: Duration = Duration::from_secs(10);

pub struct TrashExpiry;

impl Controller for TrashExpiry {
    const NAME: &'static str = "trash-expiry";
    const RETRY: Duration = Duration::from_secs(5);
    /// The next expiry.
    type Watched = Option<Timestamp>;
    type Error = CallError;

    fn watched(&self, state: &State) -> Option<Timestamp> {
        state.trash().oldest_first().next().map(|oldest| state.expiry_of(oldest))
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let Some(next_expiry) = self.watched(&view.state).filter(|_| is_leader) else {
            return Ok(Next::Change);
        };
        let now = manager.now();
        let ids = view.state.expired_secrets(now);
        if ids.is_empty() {
            let remaining = Duration::from_nanos(next_expiry.since(view.state.trusted_time(now)));
            return Ok(Next::Within(remaining.clamp(Duration::from_millis(100), INTERVAL)));
        }
        let has_more = ids.len() == TRASH_BATCH_MAX;
        let change = TrashChange { ids, seen: view.state.index(), step: TrashStep::Expire };
        manager.act(Action::Secret(SecretAction::Trash(change))).await?;
        Ok(if has_more { Next::Now } else { Next::After(INTERVAL) })
    }
}
