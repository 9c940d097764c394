//! Completes or rolls back canaries. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::secret::canary::Decision;
use coffer_core::secret::canary_timers::{CanaryTimers, decide};
use coffer_core::state::State;
use coffer_core::state::command::{Action, SecretAction};
use coffer_os::throttle::Throttle;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// The interval between checks while a canary is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The controller that monitors canary tasks.
#[derive(Default)]
pub struct SecretRollout {
    watched: CanaryTimers,
}

impl Controller for SecretRollout {
    const NAME: &'static str = "secret-rollout";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = u64;
    type Error = CallError;

    fn watched(&self, state: &State) -> u64 {
        state.delivery_index()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let state = &view.state;
        let classes = [Class::Secret, Class::Config];
        let has_canary = classes.into_iter().any(|class| state.canaries(class).next().is_some());
        let now = manager.now();
        if has_canary && is_leader {
            let mut timers = std::mem::take(&mut self.watched);
            let task = view.run_blocking(move |state| {
                let throttle = Throttle::begin();
                (decide(state, now, &mut timers), timers, throttle.end())
            });
            let (decisions, timers, pause) = task.await;
            self.watched = timers;
            for decision in decisions {
                apply_decision(manager, decision).await?;
            }
            pause.wait().await;
        }
        Ok(if has_canary { Next::Within(POLL_INTERVAL) } else { Next::Change })
    }
}

async fn apply_decision(manager: &Manager, decision: Decision) -> Result<(), CallError> {
    let class = decision.class;
    let failure = decision.failure.clone();
    manager.act(Action::Secret(SecretAction::EndCanary(Box::new(decision)))).await?;
    match failure {
        None => tracing::info!(%class, "the canary ended without a failure"),
        Some(failure) => tracing::warn!(%class, failure.service, "the canary failed: rolled back"),
    }
    Ok(())
}
