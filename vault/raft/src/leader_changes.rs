//! Logs and counts each change of leader once.
//!
//! Only the new leader knows why it campaigned, so it sends the reason with its heartbeats and
//! entries. Every manager therefore reports the same reason, even one that missed the election.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::node::election::ElectionReason;
use coffer_tls::Dialer;
use parking_lot::Mutex;

use super::types::Vote;

/// The changes of leader that this manager has seen since it started. Clones share them.
#[derive(Clone)]
pub(crate) struct LeaderChanges {
    history: Arc<Mutex<History>>,
    dialer: Arc<Dialer>,
}

#[derive(Default)]
struct History {
    /// The vote of the newest known leader. At first, this is the vote on disk.
    vote: Option<Vote>,
    /// Why that leader was elected, or `None` until there has been a leader since the start.
    reason: Option<ElectionReason>,
    /// The term in which a leader last tried to step down, and its reason.
    handover: Option<(u64, ElectionReason)>,
    counts: BTreeMap<ElectionReason, u64>,
}

impl LeaderChanges {
    /// Starts from the vote on disk, so that a restart does not report the same leader again.
    pub(crate) fn new(dialer: Arc<Dialer>, vote: Option<Vote>) -> Self {
        Self { history: Arc::new(Mutex::new(History { vote, ..History::default() })), dialer }
    }

    /// Remembers why the leader of `term` steps down.
    pub(crate) fn record_handover(&self, term: u64, reason: ElectionReason) {
        self.history.lock().handover = Some((term, reason));
    }

    /// Returns why the leader of `term` steps down, if it does.
    pub(crate) fn handover_reason(&self, term: u64) -> Option<ElectionReason> {
        let (handover_term, reason) = self.history.lock().handover?;
        (handover_term == term).then_some(reason)
    }

    /// Records that this manager leads with `vote`, and returns why it was elected.
    pub(crate) fn record_local_leader(&self, vote: Vote) -> ElectionReason {
        let handover = self.handover_reason(vote.leader_id.term.saturating_sub(1));
        let has_had_leader = self.history.lock().reason.is_some();
        let fallback =
            if has_had_leader { ElectionReason::Timeout } else { ElectionReason::Startup };

        // Raft reports the vote on disk, which can still be that of the candidate.
        let vote = Vote { committed: true, ..vote };
        self.record(vote, handover.unwrap_or(fallback))
    }

    /// Records a leader, unless it is already known or has been replaced. Returns the reason that
    /// was recorded for the newest leader.
    pub(crate) fn record(&self, vote: Vote, reason: ElectionReason) -> ElectionReason {
        let mut history = self.history.lock();
        if history.vote >= Some(vote) {
            return *history.reason.get_or_insert(reason);
        }

        history.vote = Some(vote);
        history.reason = Some(reason);
        *history.counts.entry(reason).or_default() += 1;
        drop(history);

        let members = self.dialer.members();
        let leader = members.iter().find(|member| member.raft_id == vote.leader_id.node_id);
        tracing::info!(
            leader = leader.map(|member| member.id.as_str()),
            addr = leader.map(|member| member.addr.as_str()),
            term = vote.leader_id.term,
            reason = reason.label(),
            "the leader changed: {}",
            reason.explanation()
        );
        reason
    }

    pub(crate) fn count(&self, reason: ElectionReason) -> u64 {
        self.history.lock().counts.get(&reason).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use ElectionReason::{Shutdown, Startup, Timeout};

    use super::*;

    fn starting_from(vote: Option<Vote>) -> LeaderChanges {
        LeaderChanges::new(Arc::new(Dialer::disconnected()), vote)
    }

    #[test]
    fn each_newer_leader_counts_once() {
        let changes = starting_from(Some(Vote::new_committed(3, 1)));

        for (term, leader, expected) in
            [(3, 1, 0), (2, 2, 0), (4, 2, 1), (4, 2, 1), (3, 1, 1), (5, 2, 2)]
        {
            changes.record(Vote::new_committed(term, leader), Timeout);
            assert_eq!(changes.count(Timeout), expected, "leader {leader} in term {term}");
        }
    }

    #[test]
    fn leader_counts_once_while_its_vote_is_flushed() {
        let changes = starting_from(None);

        assert_eq!(changes.record_local_leader(Vote::new(1, 1)), Startup);
        assert_eq!(changes.record_local_leader(Vote::new_committed(1, 1)), Startup);
        assert_eq!((changes.count(Startup), changes.count(Timeout)), (1, 0));
    }

    #[test]
    fn handover_explains_only_the_next_term() {
        let changes = starting_from(None);
        assert_eq!(changes.record_local_leader(Vote::new_committed(1, 1)), Startup);
        assert_eq!(changes.record_local_leader(Vote::new_committed(1, 1)), Startup);

        changes.record_handover(2, Shutdown);
        assert_eq!(changes.record_local_leader(Vote::new_committed(3, 1)), Shutdown);
        assert_eq!(changes.record_local_leader(Vote::new_committed(4, 1)), Timeout);
    }
}
