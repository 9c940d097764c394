//! The loops that keep the cluster as it should be: one file for each, and here the one driver of all. It waits for what a
//! controller watches, has it take a step, notes what came of that, and tries again after a failure.

pub mod audit_heads;
pub mod backup_schedule;
pub mod certificate_renewal;
pub mod clock_skew;
pub mod data_key_rotation;
pub mod feature_level;
pub mod join_token_rotation;
pub mod manager_address;
pub mod peer_key_rotation;
pub mod peer_watch;
pub mod raft_membership;
pub mod root_rotation;
pub mod scheduler;
pub mod secret_drivers;
pub mod secret_rollout;
pub mod stored_certificates;

use std::sync::Arc;
use std::time::Duration;

use coffer_core::state::State;
use coffer_os::error_chain::chain;
use coffer_raft::View;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::manager::Manager;

/// When a controller looks again after a step that went well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// At once: what it did changed what there is to do.
    Now,
    /// When something changes that it watches, or who leads.
    Change,
    /// Then, and after so long at the latest.
    Within(Duration),
    /// After so long, whatever changes.
    After(Duration),
}

/// One loop.
pub trait Controller: Send + Sync + 'static {
    /// As people are shown it.
    const NAME: &'static str;
    /// The pause after a step that failed.
    const RETRY: Duration;
    /// What of the state tells that there may be something to do.
    type Watched: PartialEq + Send;
    type Error: std::error::Error + Send;

    fn watched(&self, state: &State) -> Self::Watched;

    /// Looks at a view, and does what is to be done. Most act only where this manager leads.
    fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        leads: bool,
    ) -> impl Future<Output = Result<Next, Self::Error>> + Send;

    /// Puts a failure into the log.
    fn tell(error: &str) {
        tracing::debug!(controller = Self::NAME, error, "a controller tries again");
    }
}

/// Runs a controller until consensus ends.
pub async fn run<C: Controller>(mut controller: C, manager: Arc<Manager>) {
    let (mut views, mut leads) = (manager.consensus().views(), manager.consensus().leads());
    loop {
        let view = views.borrow_and_update().clone();
        let is_leader = *leads.borrow_and_update();
        let stepped = controller.step(&manager, &view, is_leader).await;
        let seen = controller.watched(&view.state);
        // A view that is held while waiting would keep all that it shows in memory.
        drop(view);
        let next = match stepped {
            Ok(next) => {
                manager.controllers().succeeded(C::NAME, pause_of(next));
                next
            }
            // That is no failure.
            Err(_) if views.has_changed().is_err() => return,
            Err(error) => {
                let error = chain(&error);
                C::tell(&error);
                manager.controllers().failed(C::NAME, error, C::RETRY);
                Next::After(C::RETRY)
            }
        };
        if next == Next::Now {
            continue;
        }
        let pause = pause_of(next);
        if let Next::After(pause) = next {
            if timeout(pause, end_of(&mut leads)).await.is_ok() {
                return;
            }
            continue;
        }
        tokio::select! {
            changed = views.wait_for(|view| controller.watched(&view.state) != seen) => {
                if changed.is_err() { return }
            }
            changed = leads.changed() => if changed.is_err() { return },
            () = sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => {}
        }
    }
}

fn pause_of(next: Next) -> Option<Duration> {
    match next {
        Next::Now | Next::Change => None,
        Next::Within(pause) | Next::After(pause) => Some(pause),
    }
}

/// Waits until consensus ends.
async fn end_of(leads: &mut watch::Receiver<bool>) {
    while leads.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests;
