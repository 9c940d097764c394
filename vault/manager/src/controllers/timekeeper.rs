//! Keeps the cluster's time in the log current, and passes the time on to the parts of this manager
//! that cannot ask for it: TLS and the audit log.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::hold::TimeChange;
use coffer_core::cluster::stamp::Times;
use coffer_core::limits::{CLOCK_WRONG_NS, STAMP_AHEAD_NS};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The controller that writes ticks on the leader.
#[derive(Default)]
pub struct Timekeeper {
    has_resumed: bool,
    /// The wall time at the last successful step.
    last_wall: Timestamp,
    /// Whether the local clock was outvoted, and whether there was a hold, when last logged.
    was_outvoted: bool,
    was_on_hold: bool,
}

impl Controller for Timekeeper {
    const NAME: &'static str = "timekeeper";
    const RETRY: Duration = CHECK_INTERVAL;
    type Watched = ();
    type Error = CallError;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let times = manager.times();
        let state = &view.state;
        let has_leader = manager.consensus().raft_status().leader.is_some();
        if !has_leader || state.cluster().is_none() {
            return Ok(Next::Within(CHECK_INTERVAL));
        }
        // How far the cluster's time is ahead of the median clock is unknown until the managers'
        // clocks have been compared.
        let Some(lead_ns) = times.lead_ns() else { return Ok(Next::Within(CHECK_INTERVAL)) };

        if is_leader && self.is_tick_due(state, &times, lead_ns) {
            manager.act(TimeChange::Tick { lead_ns, compares_states: false }.into()).await?;
        }
        self.last_wall = times.wall;

        if !self.has_resumed {
            // Wait for the leader's first timestamp after the outage. A failure here only means
            // that the leader is being replaced.
            if manager.consensus().catch_up().await.is_err() {
                return Ok(Next::After(CHECK_INTERVAL));
            }
            manager.consensus().stamps().resume();
            self.has_resumed = true;
            return Ok(Next::Now);
        }

        manager.audit().set_trusted_time(state.trusted_time(state.clock()));
        self.log_changes(state, &times);
        Ok(Next::Within(CHECK_INTERVAL))
    }
}

impl Timekeeper {
    fn is_tick_due(&self, state: &State, times: &Times, lead_ns: u64) -> bool {
        let idle_ns = times.stamp.since(state.clock());
        // A tick also replaces the certificates that a clock issued before it was set back.
        state.time_history().needs_tick(idle_ns, lead_ns)
            || self.last_wall.since(times.wall) > CLOCK_WRONG_NS
            // A lone manager would take an outage that is not in the log for a jump of its clock.
            || !self.has_resumed && idle_ns > STAMP_AHEAD_NS
    }

    fn log_changes(&mut self, state: &State, times: &Times) {
        match (std::mem::replace(&mut self.was_outvoted, times.is_outvoted), times.is_outvoted) {
            (false, true) => tracing::warn!(
                local = clock::now().to_second(),
                others = times.wall.to_second(),
                "this manager's clock is wrong, so it uses the other managers' time"
            ),
            (true, false) => tracing::info!("this manager's clock agrees with the others again"),
            (false, false) | (true, true) => {}
        }
        let hold = state.time_history().hold;
        match (std::mem::replace(&mut self.was_on_hold, hold.is_some()), hold) {
            (false, Some(hold)) => tracing::warn!(
                since = hold.since.to_second(),
                "the cluster was off or its time jumped, so deletions by age are on hold: see coffer status"
            ),
            (true, None) => tracing::info!("the hold on deletions by age has ended"),
            (false, None) | (true, Some(_)) => {}
        }
    }
}
