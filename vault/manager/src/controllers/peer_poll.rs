//! Reads the other managers' clocks and their fitness to lead. On the leader, it then hands over to
//! a fitter manager, or has the managers compare their states if that is due.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::hold::TimeChange;
use coffer_core::limits::{
    CLOCK_POLL_INTERVAL, CLOCK_WARN_NS, COMPARE_INTERVAL_NS, DIAL_MS_MAX, HANDOVER_INTERVAL,
};
use coffer_core::node::handover::Fitness;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_raft::{MemberStatus, View};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{Controller, Next, consensus_stopped};
use crate::client;
use crate::manager::{CallError, Manager};

/// The interval between polls while a clock or this manager's disk is in doubt.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);

/// The controller that polls the other managers.
#[derive(Default)]
pub struct PeerPoll {
    polled_at: Option<Instant>,
    handed_over_at: Option<Instant>,
}

impl Controller for PeerPoll {
    const NAME: &'static str = "peer-poll";
    const RETRY: Duration = URGENT_INTERVAL;
    type Watched = ();
    type Error = CallError;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        _view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let mut peers = manager.consensus().raft_status().members;
        peers.retain(|member| member.raft_id != manager.membership().raft_id);
        let is_due = self.polled_at.is_none_or(|time| time.elapsed() >= CLOCK_POLL_INTERVAL);
        if peers.is_empty() || !is_due && !is_urgent(manager, &peers) {
            return Ok(Next::After(URGENT_INTERVAL));
        }
        self.polled_at = Some(Instant::now());
        let mut leadership = manager.consensus().watch_is_leader();
        let responses = tokio::select! {
            // Do not delay shutdown by waiting for responses.
            () = consensus_stopped(&mut leadership) => return Ok(Next::Change),
            responses = join_all(peers.iter().map(|peer| poll(manager, peer))) => responses,
        };
        let hand_over = || manager.consensus().hand_over_to_fitter(manager.fitness());
        if is_leader && !self.hand_over_if_allowed(hand_over).await {
            compare_states_if_due(manager, &responses).await?;
        }
        Ok(Next::After(URGENT_INTERVAL))
    }
}

impl PeerPoll {
    /// Calls `hand_over`, unless the last handover was too recent. Both return whether they tried
    /// to hand leadership to a fitter manager.
    async fn hand_over_if_allowed<F>(&mut self, hand_over: impl FnOnce() -> F) -> bool
    where
        F: Future<Output = bool>,
    {
        let has_tried = self.handed_over_at.is_none_or(|time| time.elapsed() >= HANDOVER_INTERVAL)
            && hand_over().await;
        if has_tried {
            self.handed_over_at = Some(Instant::now());
        }
        has_tried
    }
}

fn is_urgent(manager: &Manager, peers: &[MemberStatus]) -> bool {
    let stamps = manager.consensus().stamps();
    let mut offsets = peers.iter().filter_map(|peer| stamps.offset_of(peer.raft_id));
    offsets.any(|offset| offset.at_least_ns() >= CLOCK_WARN_NS)
        || stamps.times().median.is_none()
        || manager.fitness() < Fitness::BEST
}

/// Records a peer's clock and fitness. Returns its applied index if it has no digest to compare.
async fn poll(manager: &Manager, peer: &MemberStatus) -> Option<u64> {
    let hello = async || {
        let call = client::peers::hello(manager.dialer(), &peer.node_id);
        timeout(Duration::from_millis(DIAL_MS_MAX), call).await.ok()?.ok()
    };
    // Discard the first sample, whose round trip may include connection setup.
    let is_reachable = hello().await.is_some();
    let start = Instant::now();
    let response = if is_reachable { hello().await } else { None };
    let fitness = response.as_ref().map(|response| Fitness {
        has_responsive_disk: response.has_responsive_disk,
        has_free_space: response.has_free_space,
        has_agreed_clock: response.has_agreed_clock,
    });
    manager.consensus().set_fitness(peer.raft_id, fitness);
    let response = response?;
    let time = Timestamp::from_nanos(response.clock);
    manager.consensus().stamps().record_peer(peer.raft_id, time, start.elapsed());
    manager.metrics().clients.record_peer_keys(&response.served_keys);
    (!response.has_compared && !response.has_conflict).then_some(response.applied)
}

/// Has the managers compare their states regularly, and when one has joined or restarted.
async fn compare_states_if_due(
    manager: &Manager,
    uncompared_indexes: &[Option<u64>],
) -> Result<(), CallError> {
    let times = manager.times();
    let is_due = manager.consensus().digests().last_request().is_none_or(|(index, time)| {
        times.stamp.distance(time) >= COMPARE_INTERVAL_NS
            || uncompared_indexes.iter().flatten().any(|applied| *applied >= index)
    });
    let has_majority = !manager.consensus().raft_status().has_lost_quorum();
    if let Some(lead_ns) = times.lead_ns().filter(|_| is_due && has_majority) {
        manager.act(TimeChange::Tick { lead_ns, compares_states: true }.into()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn leader_hands_over_at_most_every_ten_minutes() {
        let mut controller = PeerPoll::default();
        // Finding no fitter manager does not start the interval.
        assert!(!controller.hand_over_if_allowed(|| ready(false)).await);
        assert!(controller.hand_over_if_allowed(|| ready(true)).await);
        assert!(!controller.hand_over_if_allowed(|| ready(true)).await);
        for (minutes, is_allowed) in [(9, false), (10, true)] {
            controller.handed_over_at = Instant::now().checked_sub(Duration::from_mins(minutes));
            assert_eq!(controller.hand_over_if_allowed(|| ready(true)).await, is_allowed);
        }
    }

    #[tokio::test]
    async fn states_are_compared_at_least_hourly() {
        const MINUTE_NS: u64 = 60_000_000_000;
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let consensus = manager.consensus();
        compare_states_if_due(&manager, &[]).await.unwrap();
        let (first_index, first_time) = consensus.digests().last_request().unwrap();
        for (minutes, is_due) in [(1, false), (59, true)] {
            consensus.stamps().observe(manager.times().era, first_time.plus(minutes * MINUTE_NS));
            compare_states_if_due(&manager, &[]).await.unwrap();
            let (index, _) = consensus.digests().last_request().unwrap();
            assert_eq!(index > first_index, is_due, "after {minutes} minutes");
        }
    }
}
