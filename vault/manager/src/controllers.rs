//! The control loops that keep the cluster in its desired state. Each controller has its own file,
//! and this module contains the driver that they share. The driver waits for the watched state to
//! change, runs a step, records the result and retries after a failure.

pub mod abandoned_runs;
pub mod audit_heads;
pub mod backup_schedule;
pub mod cases;
pub mod certificate_renewal;
pub mod data_key_rotation;
pub mod feature_level;
pub mod instance_checks;
pub mod join_token_rotation;
pub mod manager_address;
pub mod peer_key_rotation;
pub mod peer_poll;
pub mod peer_watch;
pub mod raft_membership;
pub mod root_rotation;
pub mod scheduler;
pub mod secret_rollout;
pub mod secret_rotation;
pub mod stored_certificates;
pub mod timekeeper;
pub mod trash_expiry;
pub mod workload_ca;

use std::sync::Arc;
use std::time::Duration;

use coffer_core::state::State;
use coffer_os::error_chain::chain;
use coffer_raft::View;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::manager::Manager;

/// The condition for running a controller again after a successful step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Run again immediately, because the step may have created more work.
    Now,
    /// Run again when the watched state or the leadership changes.
    Change,
    /// Run again on a change, as with `Change`, or after this delay if nothing changes.
    Within(Duration),
    /// Run again after this delay, regardless of changes.
    After(Duration),
}

/// A control loop.
pub trait Controller: Send + Sync + 'static {
    /// The controller's display name.
    const NAME: &'static str;
    /// The delay after a failed step.
    const RETRY: Duration;
    /// The part of the state whose changes wake the controller.
    type Watched: PartialEq + Send;
    type Error: std::error::Error + Send;

    fn watched(&self, state: &State) -> Self::Watched;

    /// Examines a view of the cluster state and does any pending work. Most controllers do nothing
    /// unless this manager is the leader.
    fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> impl Future<Output = Result<Next, Self::Error>> + Send;

    /// Logs a failed step.
    fn log_failure(error: &str) {
        tracing::debug!(controller = Self::NAME, error, "controller step failed; retrying");
    }
}

/// Runs a controller until consensus stops.
pub async fn run<C: Controller>(mut controller: C, manager: Arc<Manager>) {
    let mut views = manager.consensus().views();
    let mut leadership = manager.consensus().watch_is_leader();

    loop {
        let view = views.borrow_and_update().clone();
        let is_leader = *leadership.borrow_and_update();
        let result = controller.step(&manager, &view, is_leader).await;
        let watched = controller.watched(&view.state);
        // Holding the view while waiting would keep its whole state in memory.
        drop(view);

        let next = match result {
            Ok(next) => {
                manager.controllers().record_success(C::NAME, delay_until_next(next));
                next
            }
            // Consensus has stopped, so this is a shutdown rather than a failure.
            Err(_) if views.has_changed().is_err() => return,
            Err(error) => {
                let error = chain(&error);
                C::log_failure(&error);
                manager.controllers().record_failure(C::NAME, error, C::RETRY);
                Next::After(C::RETRY)
            }
        };

        let max_wait = match next {
            Next::Now => continue,
            Next::After(pause) => {
                if timeout(pause, consensus_stopped(&mut leadership)).await.is_ok() {
                    return;
                }
                continue;
            }
            Next::Change => None,
            Next::Within(pause) => Some(pause),
        };

        // Wait for the watched state or the leadership to change, or for the controller's deadline.
        // Both channels close when consensus stops.
        tokio::select! {
            changed = views.wait_for(|view| controller.watched(&view.state) != watched) => {
                if changed.is_err() { return }
            }
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(max_wait.unwrap_or(Duration::MAX)), if max_wait.is_some() => {}
        }
    }
}

fn delay_until_next(next: Next) -> Option<Duration> {
    match next {
        Next::Now | Next::Change => None,
        Next::Within(pause) | Next::After(pause) => Some(pause),
    }
}

/// Waits until consensus stops.
pub async fn consensus_stopped(leadership: &mut watch::Receiver<bool>) {
    while leadership.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests;
