//! Chooses the next step to bring Raft's membership in line with the managers' records.
//!
//! Each step is safe on its own, so leadership may be lost between any two. The steps preserve one
//! invariant: every voter has flushed the peer key that every other voter uses. A majority of the
//! voters can therefore always connect to each other, however long some of them were offline.

use std::collections::BTreeSet;

use crate::id::NodeId;
use crate::limits::CAUGHT_UP_ENTRIES;
use crate::node::KeyPin;
use crate::node::raft_peer::{Demotion, RaftPeer, RaftPeerChange};
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};

/// A manager's desired state, taken from its node record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedManager {
    pub raft_id: u64,
    pub id: NodeId,
    /// The name shown to operators.
    pub name: String,
    pub addr: String,
    pub raft_peer: RaftPeer,
}

/// A manager's actual state in Raft's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub raft_id: u64,
    pub addr: String,
    pub keys: Vec<KeyPin>,
    pub is_voter: bool,
    /// Whether the member responded to the latest heartbeats.
    pub is_responsive: bool,
    /// The index of the last log entry that the member is known to have flushed.
    pub matched: Option<u64>,
}

/// The leader's view of the managers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipView {
    pub leader: u64,
    pub last_index: u64,
    /// The log index of the latest membership change.
    pub membership_index: u64,
    /// During joint consensus, the voter set that will remain.
    pub next_voters: Option<BTreeSet<u64>>,
    pub members: Vec<Member>,
    pub records: Vec<RecordedManager>,
}

/// A step that brings the membership closer to the node records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Replaces the set of voters. Voters that are not in the new set leave the membership.
    SetVoters(BTreeSet<u64>),
    /// Transfers leadership, because the leader is being demoted.
    HandOver,
    /// Adds a manager as a non-voting learner.
    AddLearner(RecordedManager),
    /// Updates a Raft member's address and peer keys to match the manager's record.
    UpdateMember(RecordedManager),
    RemoveLearner(u64),
    ChangeRaftPeer(NodeId, u64, RaftPeerChange),
}

/// The reason that a role change or peer key change has not finished.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    #[error("the node has not started as a manager yet; run coffer status on that node")]
    NotAdmitted,
    #[error(
        "the leader cannot reach the node at {0}; check cofferd and its --advertise-addr there"
    )]
    Unreachable(String),
    #[error("the node is catching up and is {0} log entries behind")]
    Behind(u64),
    #[error("waiting for {}, which must be started, unlocked or demoted", .0.join(", "))]
    Voters(Vec<String>),
    #[error("no other manager is a voter yet")]
    OnlyVoter,
    #[error("the managers are committing the change")]
    Committing,
}

impl MembershipView {
    /// Returns the steps that are possible now, the most urgent first. If one fails, the next may
    /// be tried.
    pub fn steps(&self) -> Vec<MembershipStep> {
        if let Some(voters) = &self.next_voters {
            return vec![MembershipStep::SetVoters(voters.clone())];
        }
        let (leaving, staying): (Vec<_>, Vec<_>) =
            self.records.iter().partition(|record| record.raft_peer.demotion.is_some());
        // Promotions come first, so that a new manager becomes a voter before the one it replaces
        // is removed.
        let promotions = staying.iter().filter_map(|record| self.promotion_step(record));
        let demotions = leaving.iter().filter_map(|record| self.demotion_step(record));
        let upkeep = self.records.iter().filter_map(|record| self.maintenance_step(record));
        let mut steps: Vec<_> = promotions.chain(demotions).chain(upkeep).collect();
        // Adding a learner waits for a connection, so do it last to avoid delaying the other steps.
        steps.sort_by_key(|step| matches!(step, MembershipStep::AddLearner(_)));
        steps
    }

    /// Returns why a manager does not have its desired role yet, or `None` if it does.
    pub fn role_blocker(&self, record: &RecordedManager) -> Option<Blocker> {
        let is_settled = self.next_voters.is_none() && record.raft_peer.demotion.is_none();
        let blocker = match (self.member(record.raft_id), record.raft_peer.demotion) {
            (Some(member), _) if member.is_voter && is_settled => return None,
            (Some(member), Some(_)) if member.is_voter => self.removal_blocker(member),
            (Some(member), None) if !member.is_voter => self.vote_blocker(member),
            (None, None) if record.raft_peer.peer_key.is_none() => Some(Blocker::NotAdmitted),
            (None, None) => Some(Blocker::Unreachable(record.addr.clone())),
            (Some(_) | None, _) => None,
        };
        blocker.or(Some(Blocker::Committing))
    }

    /// Returns the unresponsive voters that keep a manager from using its next peer key.
    pub fn key_blocker(&self, record: &RecordedManager) -> Option<Blocker> {
        let is_waiting = record.raft_peer.next_key.is_some() && !record.raft_peer.is_next_key_known;
        let blocking =
            self.voters().filter(|voter| !voter.is_responsive && !self.is_current(voter));
        self.blocked_by(blocking).filter(|_| is_waiting)
    }

    /// Returns whether a manager is down and would still accept a peer that has since been removed.
    pub fn has_missed_removal(&self, record: &RecordedManager) -> bool {
        let is_down = self.member(record.raft_id).is_some_and(|member| !member.is_responsive);
        is_down && record.raft_peer.unseen_removal.is_some()
    }

    fn promotion_step(&self, record: &RecordedManager) -> Option<MembershipStep> {
        let Some(member) = self.member(record.raft_id) else {
            return record.raft_peer.peer_key.map(|_| MembershipStep::AddLearner(record.clone()));
        };
        let is_ready = !member.is_voter && self.vote_blocker(member).is_none();
        let voters = self.voters().chain([member]).map(|voter| voter.raft_id);
        is_ready.then(|| MembershipStep::SetVoters(voters.collect()))
    }

    fn demotion_step(&self, record: &RecordedManager) -> Option<MembershipStep> {
        let change = |change| MembershipStep::ChangeRaftPeer(record.id, record.raft_id, change);
        let member = self.member(record.raft_id);
        if member.is_some_and(|member| member.is_voter && self.removal_blocker(member).is_some()) {
            return None;
        }
        Some(match member {
            _ if record.raft_id == self.leader => MembershipStep::HandOver,
            _ if record.raft_peer.demotion == Some(Demotion::Requested) => {
                change(RaftPeerChange::StartDemotion)
            }
            Some(member) if member.is_voter => {
                MembershipStep::SetVoters(self.others(member).map(|voter| voter.raft_id).collect())
            }
            Some(_) => MembershipStep::RemoveLearner(record.raft_id),
            None => change(RaftPeerChange::FinishDemotion),
        })
    }

    fn maintenance_step(&self, record: &RecordedManager) -> Option<MembershipStep> {
        let change = |change| MembershipStep::ChangeRaftPeer(record.id, record.raft_id, change);
        let member = self.member(record.raft_id)?;
        let raft_peer = &record.raft_peer;
        if member.addr != record.addr || member.keys != raft_peer.keys() {
            return Some(MembershipStep::UpdateMember(record.clone()));
        }
        let next = raft_peer.next_key.filter(|_| !raft_peer.is_next_key_known);
        #[cfg(any(test, feature = "planted"))]
        if let Some(key) = next.filter(|_| planted::on(Bug::PeerKeyUsedTooEarly)) {
            return Some(change(RaftPeerChange::ConfirmKey(key)));
        }
        if let Some(key) = next.filter(|_| self.voters().all(|voter| self.is_current(voter))) {
            return Some(change(RaftPeerChange::ConfirmKey(key)));
        }
        let removal_index = raft_peer.unseen_removal.filter(|index| member.matched >= Some(*index));
        removal_index.map(|index| change(RaftPeerChange::SeeRemoval(index)))
    }

    fn vote_blocker(&self, learner: &Member) -> Option<Blocker> {
        if !learner.is_responsive {
            return Some(Blocker::Unreachable(learner.addr.clone()));
        }
        if !self.is_current(learner) || !self.can_ack_promptly(learner) {
            let lag = self.last_index.saturating_sub(learner.matched.unwrap_or(0));
            return Some(Blocker::Behind(lag));
        }
        if !self.voters().all(|voter| self.is_current(voter)) {
            let blocking =
                self.voters().filter(|voter| !voter.is_responsive && !self.is_current(voter));
            return self.blocked_by(blocking).or(Some(Blocker::Committing));
        }
        self.quorum_blocker(&self.voters().chain([learner]).collect::<Vec<_>>())
    }

    fn removal_blocker(&self, voter: &Member) -> Option<Blocker> {
        let others: Vec<_> = self.others(voter).collect();
        let is_staying = |member: &&Member| {
            self.record(member.raft_id).is_some_and(|record| record.raft_peer.demotion.is_none())
        };
        // The leader needs a successor that is not being demoted. Otherwise, two demoted managers
        // would pass leadership back and forth.
        let has_successor =
            others.iter().any(|member| is_staying(member) && self.can_ack_promptly(member));
        if voter.raft_id == self.leader && !has_successor {
            return self
                .blocked_by(others.into_iter().filter(is_staying))
                .or(Some(Blocker::OnlyVoter));
        }
        self.quorum_blocker(&others)
    }

    /// Returns the reason that these voters could not commit an entry right now, or `None` if they
    /// could.
    fn quorum_blocker(&self, voters: &[&Member]) -> Option<Blocker> {
        let (useful, missing): (Vec<&Member>, Vec<_>) =
            voters.iter().partition(|voter| self.can_ack_promptly(voter));
        self.blocked_by(missing.into_iter()).filter(|_| !has_majority(useful.len(), voters.len()))
    }

    fn blocked_by<'a>(&self, members: impl Iterator<Item = &'a Member>) -> Option<Blocker> {
        let name = |member: &Member| {
            self.record(member.raft_id).map_or(&member.addr, |record| &record.name).clone()
        };
        let names: Vec<_> = members.map(name).collect();
        (!names.is_empty()).then_some(Blocker::Voters(names))
    }

    /// Returns whether a member has flushed the latest membership change to disk.
    fn is_current(&self, member: &Member) -> bool {
        member.matched >= Some(self.membership_index)
    }

    /// Returns whether a member can acknowledge a new entry promptly.
    fn can_ack_promptly(&self, member: &Member) -> bool {
        let min_index = self.last_index.saturating_sub(CAUGHT_UP_ENTRIES);
        member.is_responsive && member.matched >= Some(min_index)
    }

    fn member(&self, raft_id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.raft_id == raft_id)
    }

    fn record(&self, raft_id: u64) -> Option<&RecordedManager> {
        self.records.iter().find(|record| record.raft_id == raft_id)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn others(&self, voter: &Member) -> impl Iterator<Item = &Member> {
        self.voters().filter(|member| member.raft_id != voter.raft_id)
    }
}

/// Returns whether `count` is a majority of `voters`.
pub fn has_majority(count: usize, voters: usize) -> bool {
    count > voters.checked_div(2).unwrap_or(0)
}

#[cfg(test)]
mod tests;
