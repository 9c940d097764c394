//! The times that a manager works with, and root's changes to the cluster's time.

use coffer_core::cluster::hold::TimeChange;
use coffer_core::cluster::stamp::Times;
use coffer_core::limits::CLOCK_WRONG_NS;
use coffer_core::node::handover::Fitness;
use coffer_core::time::Timestamp;
use coffer_pki::validity::CLOCK_EARLIEST_SECS;
use coffer_storage::watch::DiskState;

use super::{CallError, Changed, Manager, RequestContext};

/// How far the clocks may be from the time that an operator confirmed.
const CONFIRMED_WITHIN_NS: u64 = 3_600_000_000_000;

/// An error from inspecting or changing the cluster's time.
#[derive(Debug, thiserror::Error)]
pub enum TimeError {
    #[error(
        "this manager has not read the clocks of a majority of the managers: see coffer status"
    )]
    ClocksUnknown,
    #[error("the cluster's time is not ahead of the managers' clocks, so nothing was changed")]
    NotAhead,
    #[error("the managers' clocks show {}, which cannot be right: correct them instead", .0.to_second())]
    Implausible(Timestamp),
    #[error("the managers' clocks have changed in the meantime: run the command again")]
    Changed,
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Manager {
    pub fn times(&self) -> Times {
        self.consensus.stamps().times()
    }

    /// Returns the cluster's time, which Coffer's own expiries use.
    pub fn now(&self) -> Timestamp {
        self.times().now
    }

    /// Returns the time for dates that outsiders write or check, as in certificates and JWTs. It is
    /// this machine's clock, or the median of the voters' clocks if they outvote it.
    pub fn wall_time(&self) -> Timestamp {
        self.times().wall
    }

    /// Returns how well this manager could lead.
    pub fn fitness(&self) -> Fitness {
        Fitness {
            has_responsive_disk: matches!(self.consensus.disk().state(), DiskState::Responsive),
            has_free_space: self.space.free_if_low().is_none(),
            has_agreed_clock: !self.times().is_outvoted,
        }
    }

    /// Sets the cluster's time back to the median clock, which the caller has seen as `confirmed`.
    pub async fn set_time_back(
        &self,
        context: RequestContext,
        confirmed: Timestamp,
    ) -> Result<Changed, TimeError> {
        self.catch_up().await?;
        let times = self.times();
        let median = times.median.ok_or(TimeError::ClocksUnknown)?;
        if times.lead_ns() <= Some(CLOCK_WRONG_NS) {
            Err(TimeError::NotAhead)
        } else if median.secs() < CLOCK_EARLIEST_SECS {
            Err(TimeError::Implausible(median))
        } else if median.distance(confirmed) > CONFIRMED_WITHIN_NS {
            Err(TimeError::Changed)
        } else {
            Ok(self.act_for(context, TimeChange::SetBack(median).into()).await?)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coffer_core::limits::HOLD_NS;

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn handshakes_use_the_median_as_soon_as_the_clock_is_outvoted() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let stamps = manager.consensus().stamps();
        let local = manager.wall_time();
        let median = local.plus(400 * HOLD_NS);
        stamps.set_voters(1, vec![2]);
        stamps.record_peer(2, median, Duration::ZERO);
        assert!(manager.tls().corrected_time(local.secs()) >= median.secs());
        stamps.record_peer(2, local, Duration::ZERO);
        assert_eq!(manager.tls().corrected_time(local.secs()), local.secs());
    }

    #[tokio::test]
    async fn setting_back_refuses_changed_or_implausible_clocks() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let stamps = manager.consensus().stamps();
        let set_back =
            |confirmed| Box::pin(manager.set_time_back(RequestContext::default(), confirmed));
        let now = manager.wall_time();
        stamps.observe(0, now.plus(400 * HOLD_NS));
        for confirmed in [now.minus(2 * CONFIRMED_WITHIN_NS), now.plus(2 * CONFIRMED_WITHIN_NS)] {
            let error = set_back(confirmed).await.err();
            assert!(matches!(error, Some(TimeError::Changed)), "{error:?}");
        }

        // Make an imaginary peer the only voter, so that its clock is the median.
        stamps.set_voters(1, vec![2]);
        let too_early = Timestamp::from_secs(CLOCK_EARLIEST_SECS - 3_600);
        stamps.record_peer(2, too_early, Duration::ZERO);
        let error = set_back(too_early).await.err();
        assert!(matches!(error, Some(TimeError::Implausible(_))), "{error:?}");

        stamps.record_peer(2, now, Duration::ZERO);
        set_back(now).await.unwrap();
        assert_eq!(manager.read().await.unwrap().state.time_history().era, 1);
    }
}
