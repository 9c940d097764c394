//! Rotates the join tokens after a manager leaves. The rotation waits for a new data key, so that
//! the former manager cannot decrypt the new tokens. Runs on the leader. The other pending actions
//! are handled by `super::data_key_rotation`.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::node::Role;
use coffer_core::state::State;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{AdmitError, Manager, RequestContext};

/// The controller that rotates the join tokens known to a former manager.
pub struct JoinTokenRotation;

impl Controller for JoinTokenRotation {
    const NAME: &'static str = "join-token-rotation";
    const RETRY: Duration = Duration::from_millis(200);
    type Watched = PendingActions;
    type Error = AdmitError;

    fn watched(&self, state: &State) -> PendingActions {
        state.pending_actions()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, AdmitError> {
        if is_leader && view.state.pending_actions().is_token_due() {
            change_tokens(manager).await?;
            tracing::info!("a manager was removed or demoted: the join tokens were rotated");
        }
        Ok(Next::Change)
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "the join tokens could not be rotated yet");
    }
}

/// Rotates both tokens. The manager token goes last, because rotating it completes the pending
/// action.
async fn change_tokens(manager: &Manager) -> Result<(), AdmitError> {
    for role in [Role::Worker, Role::Manager] {
        manager.rotate_token(RequestContext::default(), role).await?;
    }
    Ok(())
}
