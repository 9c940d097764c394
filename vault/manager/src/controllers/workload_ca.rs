//! Renews the workload signing CA, advances root rotations, and cleans up the records of expired
//! certificates. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::workload::{CertAction, Phase};
use coffer_os::clock;
use coffer_raft::View;
use tokio::time::Instant;

use super::{Controller, Next};
use crate::manager::workload::CLOCK_ERROR_MAX;
use crate::manager::{CaChange, CertError, Manager};

const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a rotation is making progress by itself.
const ROTATION_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct WorkloadCa {
    /// The time of the last step, on the wall clock and on the monotonic clock.
    last: Option<(u64, Instant)>,
}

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
        leads: bool,
    ) -> Result<Next, CertError> {
        let (workload, now_secs) = (view.state.workload(), clock::now().secs());
        let Some(authority) = workload.authority.as_ref().filter(|_| leads) else {
            return Ok(Next::Change);
        };
        // A wrong clock would drop live records and roots. After a jump, wait until this clock has
        // been compared with the others.
        let last = self.last.replace((now_secs, Instant::now()));
        let expected_secs = last.map_or(now_secs, |(secs, at)| secs + at.elapsed().as_secs());
        if expected_secs.abs_diff(now_secs) > CLOCK_ERROR_MAX.as_secs() {
            return Ok(Next::After(IDLE_INTERVAL));
        }
        manager.require_agreed_clock()?;
        let action = if workload.records.needs_sweep(now_secs) {
            Some(CertAction::Sweep(now_secs))
        } else if authority.is_signer_due(now_secs)
            && workload.keys.contains_key(&authority.root().id)
        {
            manager.ca_action(&view.state, &CaChange::Signer)?
        } else if authority.phase == Phase::Stable {
            None
        } else {
            let blockers =
                view.on_other_thread(move |state| state.rotation_blockers(now_secs)).await;
            if blockers.iter().any(|one| !one.needs_operator) {
                return Ok(Next::Within(ROTATION_INTERVAL));
            }
            blockers.is_empty().then_some(CertAction::Advance(authority.version))
        };
        let Some(action) = action else { return Ok(Next::Within(IDLE_INTERVAL)) };
        manager.act(Action::Cert(action)).await?;
        Ok(Next::Now)
    }
}
