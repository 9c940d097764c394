//! Runs the scheduler on the leader. It waits for a change, computes a plan and proposes it.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::schedule::{DrainTimers, Plan, depends_on_values, plan};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ServiceAction};
use coffer_core::time::Timestamp;
use coffer_os::throttle::{Cooldown, Throttle};
use coffer_os::{clock, entropy};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// The controller that places tasks and replaces those that exit.
#[derive(Default)]
pub struct Scheduler {
    /// Whether a change to a secret or config can, on its own, require task changes.
    watches_values: bool,
    drains: DrainTimers,
}

impl Controller for Scheduler {
    const NAME: &'static str = "scheduler";
    // Avoids a tight loop while the cluster has no leader.
    const RETRY: Duration = Duration::from_millis(200);
    type Watched = (u64, u64);
    type Error = CallError;

    fn watched(&self, state: &State) -> (u64, u64) {
        (state.workload_index(), if self.watches_values { state.delivery_index() } else { 0 })
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        if !is_leader {
            self.drains = DrainTimers::default();
            return Ok(Next::Change);
        }
        let now = manager.now();
        // If the cluster's time has jumped, the tasks' ages are misleading until the log records
        // that gap.
        if view.state.is_before_gap(now) {
            return Ok(Next::After(Self::RETRY));
        }

        // Planning is throttled: `pause` is how long to rest after this pass.
        let drains = self.drains.clone();
        let Pass { plan, drains, watches_values, pause } =
            view.run_blocking(move |state| run_pass(state, now, drains)).await;
        self.drains = drains;

        if !plan.changes.is_empty() {
            manager.act(Action::Service(ServiceAction::ChangeTasks(plan.changes))).await?;
            // Pause before the next plan, or tasks that keep failing would keep a CPU core busy.
            pause.wait().await;
            return Ok(Next::Now);
        }

        self.watches_values = watches_values;
        pause.wait().await;
        Ok(plan.wake_at.map_or(Next::Change, |wake_at| Next::Within(clock::between(now, wake_at))))
    }
}

/// The result of one pass over all services.
struct Pass {
    plan: Plan,
    drains: DrainTimers,
    watches_values: bool,
    pause: Cooldown,
}

fn run_pass(state: &State, now: Timestamp, mut drains: DrainTimers) -> Pass {
    let throttle = Throttle::begin();
    let mut plan = plan(state, now, &mut || TaskId::from_entropy(entropy::random()));
    drains.extend_plan(state, now, &mut plan);
    Pass { plan, drains, watches_values: depends_on_values(state), pause: throttle.end() }
}
