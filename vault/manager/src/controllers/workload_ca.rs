//! Renews the workload signing CA, advances root rotations, and cleans up the records of expired
//! certificates. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::workload::{CertAction, Phase};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CaChange, CertError, Manager};

const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a rotation is making progress by itself.
const ROTATION_INTERVAL: Duration = Duration::from_secs(1);

pub struct WorkloadCa;

impl Controller for WorkloadCa {
    const NAME: &'static str = "workload-ca";
    const RETRY: Duration = Duration::from_secs(5);
    type Watched = u64;
    type Error = CertError;

    fn watched(&self, state: &State) -> u64 {
        state.workload().revision
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CertError> {
        let workload = view.state.workload();
        let times = manager.times();
        let now_secs = times.wall.secs();
        let expired_by = times.wall.min(times.stamp);
        let Some(authority) = workload.authority.as_ref().filter(|_| is_leader) else {
            return Ok(Next::Change);
        };
        let is_on_hold = view.state.time_history().hold.is_some();
        let action = if workload.records.needs_sweep(expired_by.secs(), is_on_hold) {
            Some(CertAction::Sweep(expired_by.secs()))
        } else if authority.is_signer_due(now_secs)
            && workload.keys.contains_key(&authority.root().id)
        {
            manager.ca_action(&view.state, &CaChange::Signer)?
        } else if authority.phase == Phase::Stable {
            None
        } else {
            // During a hold, a certificate that seems to have expired still keeps its root.
            let trusted_secs = view.state.trusted_time(expired_by).secs();
            let blockers =
                view.run_blocking(move |state| state.rotation_blockers(trusted_secs)).await;
            if blockers.iter().any(|blocker| !blocker.needs_operator) {
                return Ok(Next::Within(ROTATION_INTERVAL));
            }
            blockers.is_empty().then_some(CertAction::Advance(authority.version))
        };
        let Some(action) = action else { return Ok(Next::Within(IDLE_INTERVAL)) };
        manager.act(Action::Cert(action)).await?;
        Ok(Next::Now)
    }
}
