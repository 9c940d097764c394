//! Advances the rounds of scheduled rotations. Runs on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::secret::Secret;
use coffer_core::secret::rotation::{RotationAction, RoundStep};
use coffer_core::state::command::{Action, SecretAction};
use coffer_core::state::{DueStep, State};
use coffer_core::time::Timestamp;
use coffer_os::error_chain::chain;
use coffer_os::throttle::Throttle;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// The interval between checks. Deadlines, permissions and reports of held versions do not wake
/// controllers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of steps per author in one pass, so that no author delays the others for
/// long.
const STEPS_PER_AUTHOR_MAX: usize = 8;

/// The controller for rotation schedules.
pub struct SecretRotation;

impl Controller for SecretRotation {
    const NAME: &'static str = "secret-rotation";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = Option<(u64, u64)>;
    type Error = CallError;

    fn watched(&self, state: &State) -> Self::Watched {
        state.scheduled_secrets().next().map(|_| (state.workload_index(), state.delivery_index()))
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        if !is_leader || view.state.scheduled_secrets().next().is_none() {
            return Ok(Next::Change);
        }

        let now = manager.now();
        // Find the due steps on a blocking thread. `pause` limits the CPU time that this takes.
        let scan = view.run_blocking(move |state| {
            let throttle = Throttle::begin();
            (due_steps(state, now), throttle.end())
        });
        let (due, pause) = scan.await;

        for (secret, step) in &due {
            let action = action_for(manager, &view.state, secret, step);
            match manager.act(to_action(action)).await {
                // Record the failure in the schedule, where the secret's owner can see it.
                Err(CallError::NoRoom(error)) => {
                    let failure = RotationAction::FailToCreate(secret.id, error.to_string());
                    manager.act(to_action(failure)).await?
                }
                result => result?,
            };
        }

        pause.wait().await;
        Ok(if due.is_empty() { Next::Within(POLL_INTERVAL) } else { Next::Now })
    }
}

fn to_action(action: RotationAction) -> Action {
    Action::Secret(SecretAction::Rotation(Box::new(action)))
}

/// Returns the steps for one pass. Rounds in progress come before new ones, and older before newer.
fn due_steps(state: &State, now: Timestamp) -> Vec<(Arc<Secret>, DueStep)> {
    let mut by_author = BTreeMap::<_, Vec<_>>::new();
    for secret in state.scheduled_secrets() {
        if let Some((rotation, step)) = secret.rotation().zip(state.due_step(secret, now)) {
            by_author.entry(&rotation.author).or_default().push((Arc::clone(secret), step));
        }
    }
    let due = by_author.into_values().flat_map(|mut steps| {
        steps.sort_by_key(|(secret, _)| {
            secret.rotation().map(|rotation| (rotation.step == RoundStep::Idle, rotation.next_at))
        });
        steps.into_iter().take(STEPS_PER_AUTHOR_MAX)
    });
    due.collect()
}

fn action_for(manager: &Manager, state: &State, secret: &Secret, step: &DueStep) -> RotationAction {
    let Some(rotation) = secret.rotation().filter(|_| *step == DueStep::Create) else {
        return RotationAction::Advance(secret.id);
    };
    match manager.generate_version(state, secret, &rotation.schedule) {
        Ok(action) => action,
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(secret = %secret.id, error, "cannot generate a value for a rotation");
            let reason = "cannot generate a value: see the leader's log".to_owned();
            RotationAction::FailToCreate(secret.id, reason)
        }
    }
}
