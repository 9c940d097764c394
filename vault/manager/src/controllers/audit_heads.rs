//! Publishes the heads of this manager's audit chains once a minute, if they have changed. At
//! startup, the heads are published immediately if the audit files do not match the last published
//! heads, because that means the files were modified while the manager was down.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::audit::Log;
use coffer_core::state::State;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::Manager;
use crate::manager::audit::{PublishError, published_heads};

/// The interval for publishing the heads. Records written since the last publication could be
/// removed without detection.
const PUBLISH_INTERVAL: Duration = Duration::from_mins(1);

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
        _is_leader: bool,
    ) -> Result<Next, PublishError> {
        let is_due = if self.has_started {
            manager.consensus().raft_status().leader.is_some()
        } else {
            // Waiting for the first leader is not a failure.
            let Ok(view) = manager.consensus().read().await else {
                return Ok(Next::After(Self::RETRY));
            };
            has_losses(manager, view).await?
        };
        if is_due {
            manager.publish_audit().await?;
        }
        self.has_started = true;
        Ok(Next::After(PUBLISH_INTERVAL))
    }
}

async fn has_losses(manager: &Manager, view: View) -> Result<bool, PublishError> {
    let Some(heads) = published_heads(&view.state, manager.node_id()) else { return Ok(false) };
    let Some(reports) = manager.audit_reports(Some(&heads)).await? else { return Ok(false) };
    let losses = |log: Log| {
        log.select(&reports).losses(
            log,
            log.select(&heads.chains),
            heads.at,
            heads.keep_secs,
            manager.now(),
        )
    };
    Ok(Log::ALL.into_iter().any(|log| !losses(log).is_empty()))
}
