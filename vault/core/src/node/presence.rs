//! The leader's record of worker liveness: each worker's session and last heartbeat. Times are
//! durations since an arbitrary origin.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::{NodeId, ObjectId};
use crate::limits::{
    RECONNECTING_MAX, SESSIONS_OPENED_MAX, SESSIONS_WINDOW, WORKER_BEAT, WORKER_BEAT_SPREAD,
    WORKER_BEATS_MISSED_AT_FIRST, WORKER_BEATS_MISSED_MAX,
};
use crate::node::NodeStatus;

/// The error for a node that opens sessions too quickly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {id} exceeded rate limit count of registrations")]
pub struct TooManySessions {
    id: NodeId,
}

/// A node's current session and last heartbeat.
#[derive(Debug)]
struct SessionActivity {
    session: ObjectId,
    at: Duration,
    /// The number of sessions opened in the window that starts at `since`.
    opened: u32,
    since: Duration,
}

/// Worker liveness, as tracked by one leader since its election.
#[derive(Debug)]
pub struct Presence {
    leads_since: Duration,
    /// When a node last opened its first session, in the wave that followed the election.
    last_arrival: Duration,
    /// When this leader last kept a new connection waiting.
    last_overload: Option<Duration>,
    sessions: BTreeMap<NodeId, SessionActivity>,
    /// When each manager was last seen in Raft's membership.
    members: BTreeMap<NodeId, Duration>,
}

impl Presence {
    /// Creates an empty tracker for a new leader.
    pub fn new(leads_since: Duration) -> Self {
        Self {
            leads_since,
            last_arrival: leads_since,
            last_overload: None,
            sessions: BTreeMap::new(),
            members: BTreeMap::new(),
        }
    }

    /// Records a node's new session, which invalidates its previous one.
    pub fn begin_session(
        &mut self,
        id: NodeId,
        session: ObjectId,
        now: Duration,
    ) -> Result<(), TooManySessions> {
        let before = self.sessions.get(&id);
        let recent = before.filter(|activity| now.saturating_sub(activity.since) < SESSIONS_WINDOW);
        let (opened, since) = recent.map_or((0, now), |activity| (activity.opened, activity.since));
        if opened >= SESSIONS_OPENED_MAX {
            return Err(TooManySessions { id });
        }
        if before.is_none() && self.is_reconnecting(now) {
            self.last_arrival = now;
        }
        self.sessions.insert(
            id,
            SessionActivity { session, at: now, opened: opened.saturating_add(1), since },
        );
        Ok(())
    }

    /// Records a heartbeat. Returns false if this is not the node's current session.
    pub fn record_heartbeat(&mut self, id: NodeId, session: ObjectId, now: Duration) -> bool {
        let activity = self.sessions.get_mut(&id).filter(|activity| activity.session == session);
        activity.is_some_and(|activity| {
            activity.at = now;
            true
        })
    }

    /// Records that a node is a Raft member, which means that it has no worker session. If the node
    /// is later demoted, it gets the usual time to open a session before it counts as down.
    pub fn record_member(&mut self, id: NodeId, now: Duration) {
        self.sessions.remove(&id);
        self.members.insert(id, now);
    }

    /// Records that this leader is too busy to answer new connections promptly.
    pub fn record_overload(&mut self, now: Duration) {
        self.last_overload = Some(now);
    }

    /// Forgets the nodes for which `is_kept` returns false.
    pub fn retain(&mut self, is_kept: impl Fn(NodeId) -> bool) {
        self.sessions.retain(|id, _| is_kept(*id));
        self.members.retain(|id, _| is_kept(*id));
    }

    /// Returns the new status of each worker whose recorded status is out of date.
    pub fn changes(
        &self,
        workers: impl Iterator<Item = (NodeId, NodeStatus)>,
        now: Duration,
    ) -> Vec<(NodeId, NodeStatus)> {
        let changed = workers.filter_map(|(id, status)| match status {
            NodeStatus::Ready => {
                let is_down = self.is_silent(id, now) && !self.may_be_turned_away(id, now);
                is_down.then_some((id, NodeStatus::Down))
            }
            NodeStatus::Down | NodeStatus::Unknown => {
                let session = self.sessions.get(&id)?;
                (!is_overdue(session.at, now)).then_some((id, NodeStatus::Ready))
            }
        });
        changed.collect()
    }

    /// Returns whether a node was heard from within `limit`. The election counts as hearing it.
    pub fn was_heard_within(&self, id: NodeId, limit: Duration, now: Duration) -> bool {
        let last = self.sessions.get(&id).map_or(self.leads_since, |session| session.at);
        now.saturating_sub(last) < limit
    }

    /// Returns whether a node has missed too many heartbeats. A node that has not yet connected to
    /// this leader gets more time, and so does one that lost its session in the crowd.
    fn is_silent(&self, id: NodeId, now: Duration) -> bool {
        let last_seen = self.sessions.get(&id).map(|activity| &activity.at);
        let Some(last_seen) = last_seen.or_else(|| self.members.get(&id)) else {
            return !self.is_reconnecting(now);
        };
        is_overdue(*last_seen, now) && !self.are_arriving(now)
    }

    /// Returns whether a node's silence may be this leader's fault. Replacing the node's tasks
    /// would only add to the load.
    fn may_be_turned_away(&self, id: NodeId, now: Duration) -> bool {
        self.last_overload.is_some_and(|time| !is_overdue(time, now))
            && self.was_heard_within(id, RECONNECTING_MAX, now)
    }

    /// Returns whether workers may still be waiting for their turn to connect.
    fn is_reconnecting(&self, now: Duration) -> bool {
        now.saturating_sub(self.leads_since) <= beats(WORKER_BEATS_MISSED_AT_FIRST)
            || self.are_arriving(now)
    }

    /// Returns whether the wave of workers that followed the election is still coming in. Thousands
    /// of handshakes can take a small leader longer than any fixed allowance.
    fn are_arriving(&self, now: Duration) -> bool {
        !is_overdue(self.last_arrival, now)
            && now.saturating_sub(self.leads_since) <= RECONNECTING_MAX
    }
}

/// Returns whether a worker that was last heard at this time has missed too many heartbeats.
fn is_overdue(last_heard: Duration, now: Duration) -> bool {
    now.saturating_sub(last_heard) > beats(WORKER_BEATS_MISSED_MAX)
}

/// Returns the longest time that a number of heartbeats can take.
fn beats(count: u32) -> Duration {
    WORKER_BEAT.saturating_add(WORKER_BEAT_SPREAD).saturating_mul(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn session(n: u8) -> ObjectId {
        ObjectId::from_entropy([n; 17])
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn worker_is_down_after_three_missed_heartbeats_and_recovers() {
        use NodeStatus::{Down, Ready, Unknown};
        let mut presence = Presence::new(secs(0));
        presence.begin_session(id(1), session(1), secs(10)).unwrap();
        let changes = |presence: &Presence, status, now| {
            presence.changes([(id(1), status)].into_iter(), secs(now))
        };
        assert_eq!(changes(&presence, Unknown, 10), [(id(1), Ready)]);
        assert_eq!(changes(&presence, Ready, 26), []);
        assert_eq!(changes(&presence, Ready, 27), [(id(1), Down)]);
        assert_eq!(changes(&presence, Down, 27), []);
        assert!(presence.record_heartbeat(id(1), session(1), secs(40)));
        assert_eq!(changes(&presence, Down, 41), [(id(1), Ready)]);
        // Three heartbeat intervals, each with maximum jitter.
        let last = secs(40) + Duration::from_millis(16_500);
        for (now, expected) in
            [(last, vec![]), (last + Duration::from_nanos(1), vec![(id(1), Down)])]
        {
            assert_eq!(presence.changes([(id(1), Ready)].into_iter(), now), expected, "{now:?}");
        }
    }

    #[test]
    fn new_leader_doubles_the_timeout_for_unseen_workers() {
        let presence = Presence::new(secs(100));
        let changes = |now| presence.changes([(id(1), NodeStatus::Ready)].into_iter(), secs(now));
        assert_eq!(changes(133), []);
        assert_eq!(changes(134), [(id(1), NodeStatus::Down)]);
        let while_down = presence.changes([(id(1), NodeStatus::Down)].into_iter(), secs(101));
        assert_eq!(while_down, [], "a node is not ready until it is heard from");
    }

    #[test]
    fn unseen_worker_is_not_down_while_others_keep_reconnecting() {
        // One worker arrives every ten seconds.
        for (arrivals, waited_secs) in [(4, 56), (17, 180)] {
            let mut presence = Presence::new(secs(0));
            for number in 1..=arrivals {
                presence
                    .begin_session(id(number), session(1), secs(10 * u64::from(number)))
                    .unwrap();
            }
            let changes =
                |now| presence.changes([(id(0), NodeStatus::Ready)].into_iter(), secs(now));
            assert_eq!(changes(waited_secs), []);
            assert_eq!(changes(waited_secs + 1), [(id(0), NodeStatus::Down)]);
        }
    }

    #[test]
    fn silent_worker_keeps_its_status_while_others_keep_reconnecting() {
        use NodeStatus::{Down, Ready};
        let mut presence = Presence::new(secs(0));
        presence.begin_session(id(0), session(1), secs(1)).unwrap();
        presence.begin_session(id(1), session(1), secs(30)).unwrap();
        let changes = |status, now| presence.changes([(id(0), status)].into_iter(), secs(now));

        assert_eq!(changes(Ready, 46), []);
        assert_eq!(changes(Down, 46), []);
        assert_eq!(changes(Ready, 47), [(id(0), Down)]);
    }

    #[test]
    fn overloaded_leader_waits_longer_for_a_silent_worker_but_not_forever() {
        // The worker is last heard at 100 s, long after the election.
        for (overloaded_at, waited_secs) in [(90, 116), (130, 146), (275, 279)] {
            let mut presence = Presence::new(secs(0));
            presence.begin_session(id(1), session(1), secs(100)).unwrap();
            presence.record_overload(secs(overloaded_at));

            let changes =
                |now| presence.changes([(id(1), NodeStatus::Ready)].into_iter(), secs(now));
            assert_eq!(changes(waited_secs), []);
            assert_eq!(changes(waited_secs + 1), [(id(1), NodeStatus::Down)]);
        }
    }

    #[test]
    fn only_the_latest_session_of_a_node_counts() {
        let mut presence = Presence::new(secs(0));
        presence.begin_session(id(1), session(1), secs(0)).unwrap();
        presence.begin_session(id(1), session(2), secs(1)).unwrap();
        assert!(!presence.record_heartbeat(id(1), session(1), secs(2)));
        assert!(!presence.record_heartbeat(id(2), session(2), secs(2)));
        assert!(presence.record_heartbeat(id(1), session(2), secs(2)));
        presence.retain(|node| node != id(1));
        assert!(!presence.record_heartbeat(id(1), session(2), secs(3)), "it was removed");
    }

    #[test]
    fn new_sessions_are_rate_limited_per_node() {
        let mut presence = Presence::new(secs(0));
        for (now, is_allowed) in [(0, true), (1, true), (7, true), (7, false), (8, true), (9, true)]
        {
            let result = presence.begin_session(id(1), session(1), secs(now));
            assert_eq!(result.is_ok(), is_allowed, "at {now}");
        }
        assert!(
            presence.begin_session(id(2), session(1), secs(7)).is_ok(),
            "each node has its own limit"
        );
    }
}
