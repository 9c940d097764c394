//! Each manager publishes the heads of its audit once a minute, if they moved. At a start it does so at once if its files are not
//! what it published last: they were changed while it was down.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::audit::Log;
use coffer_core::state::State;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::Manager;
use crate::manager::audit::{PublishError, published};

/// Records younger than this can be cut off unnoticed.
const EVERY: Duration = Duration::from_mins(1);

#[derive(Default)]
pub struct AuditHeads {
    has_started: bool,
}

impl Controller for AuditHeads {
    const NAME: &'static str = "audit-heads";
    const RETRY: Duration = Duration::from_secs(2);
    type Watched = ();
    type Error = PublishError;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        _view: &View,
        _leads: bool,
    ) -> Result<Next, PublishError> {
        let is_due = if self.has_started {
            manager.consensus().standing().leader.is_some()
        } else {
            // Waiting for the first leader is no failure.
            let Ok(view) = manager.consensus().read().await else {
                return Ok(Next::After(Self::RETRY));
            };
            has_losses(manager, view).await?
        };
        if is_due {
            manager.publish_audit().await?;
        }
        self.has_started = true;
        Ok(Next::After(EVERY))
    }
}

async fn has_losses(manager: &Manager, view: View) -> Result<bool, PublishError> {
    let Some(known) = published(&view.state, manager.node_id()) else { return Ok(false) };
    let Some(reports) = manager.audit_reports(Some(&known)).await? else { return Ok(false) };
    let losses = |log: Log| {
        log.of(&reports).losses(
            log,
            (log.of(&known.chains), known.at),
            (known.keep_secs, manager.now()),
        )
    };
    Ok(Log::ALL.into_iter().any(|log| !losses(log).is_empty()))
}
