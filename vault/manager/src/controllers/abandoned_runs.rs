//! Removes the services that `coffer run` leaves behind when it is killed or cut off. Runs on the
//! leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::ServiceId;
use coffer_core::state::State;
use coffer_core::state::command::{Action, ServiceAction};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// A service is removed if it is idle at two steps in a row. That leaves time for the scheduler to
/// place its task, and for the client to remove it.
const INTERVAL: Duration = Duration::from_secs(7);

#[derive(Default)]
pub struct AbandonedRuns {
    idle: BTreeSet<ServiceId>,
}

impl Controller for AbandonedRuns {
    const NAME: &'static str = "abandoned-runs";
    const RETRY: Duration = INTERVAL;
    type Watched = ();
    type Error = CallError;

    fn watched(&self, _: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let previous = std::mem::take(&mut self.idle);
        if !is_leader {
            return Ok(Next::Change);
        }

        self.idle = view.state.idle_runs().collect();
        for service in self.idle.intersection(&previous) {
            manager.act(Action::Service(ServiceAction::Remove(*service))).await?;
        }
        Ok(Next::After(INTERVAL))
    }
}
