//! Decides which managers this manager talks to, and what to conclude from their probe replies.
//!
//! Raft's membership is the authority. Nothing here waits for a leader or for any peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::manager_list::ListedManager;
use crate::node::KeyPin;
use crate::roster::has_majority;

/// The members of one Raft membership, with their peer keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    /// The log index of the membership.
    pub index: u64,
    pub members: Vec<ListedManager>,
}

/// The peers of one manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSet {
    /// The newest membership in the log, together with the last committed one.
    logged: MemberList,
    /// A membership that a new manager was given. It applies until the log catches up with it.
    offered: MemberList,
    /// For each peer, the Raft IDs whose removal it reported.
    removals: BTreeMap<u64, BTreeSet<u64>>,
}

impl PeerSet {
    /// Follows the memberships in the log.
    pub fn set_logged(&mut self, mut newest: MemberList, committed: Vec<ListedManager>) {
        let only_committed: Vec<_> = committed
            .into_iter()
            .filter(|old| newest.members.iter().all(|new| new.raft_id != old.raft_id))
            .collect();
        newest.members.extend(only_committed);
        self.logged = newest;
    }

    /// Accepts a membership from a join response or a peer, unless a later one was offered before.
    /// Only a manager without a vote needs this: voters always know each other.
    pub fn offer(&mut self, list: MemberList) {
        if self.offered.members.is_empty() || list.index > self.offered.index {
            self.offered = list;
        }
    }

    /// Records the removals that a peer has applied, in place of its earlier report.
    pub fn report_removals(&mut self, peer: u64, removed: BTreeSet<u64>) {
        self.removals.insert(peer, removed);
    }

    /// Returns all members, including this manager and shunned peers.
    pub fn members(&self) -> &[ListedManager] {
        let is_ahead = self.logged.members.is_empty() || self.offered.index > self.logged.index;
        if is_ahead { &self.offered.members } else { &self.logged.members }
    }

    /// Returns the member that may use this key.
    pub fn accepted(&self, key: KeyPin) -> Option<&ListedManager> {
        let member = self.members().iter().find(|member| member.keys.contains(&key))?;
        (!self.is_shunned(member.raft_id)).then_some(member)
    }

    /// Whether a member is refused because a peer has applied its removal. A removed manager may
    /// lie about the others, so a report is ignored if its author is accused more often than its
    /// subject.
    pub fn is_shunned(&self, raft_id: u64) -> bool {
        let count = self.accusers(raft_id).count();
        self.accusers(raft_id).any(|accuser| self.accusers(accuser).count() <= count)
    }

    fn accusers(&self, raft_id: u64) -> impl Iterator<Item = u64> {
        let reports = self.removals.iter().filter(move |(_, removed)| removed.contains(&raft_id));
        let is_member = |peer: &u64| self.members().iter().any(|one| one.raft_id == *peer);
        reports.map(|(peer, _)| *peer).filter(is_member)
    }
}

/// A reply to a probe, from a manager of this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeReply {
    pub addr: String,
    /// The Raft ID of the peer, if it proved a known key or a successor of one.
    pub peer: Option<u64>,
    /// Whether its cluster was recovered without this manager.
    pub has_later_epoch: bool,
    pub has_leader: bool,
    /// Whether it has applied the removal of this manager.
    pub reports_removal: bool,
}

/// A report that the cluster continues without this manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// The manager at this address belongs to a cluster that was forced or restored since.
    Superseded(String),
    /// The manager at this address reports that this manager was removed.
    Removed(String),
}

/// Returns the most serious report among these replies, preferring authenticated ones.
pub fn exclusion(replies: &[ProbeReply]) -> Option<Exclusion> {
    let reports = replies.iter().filter(|reply| reply.has_later_epoch || reply.reports_removal);
    let reply = reports.max_by_key(|reply| (reply.peer.is_some(), reply.has_later_epoch))?;
    let addr = reply.addr.clone();
    Some(if reply.has_later_epoch { Exclusion::Superseded(addr) } else { Exclusion::Removed(addr) })
}

/// Whether a manager may erase its copy of the store and continue as a worker. One peer's word is
/// not enough, because that peer may be a removed manager itself. It takes either evidence in the
/// manager's own log, or a majority of the `other_voters` and at least two of them.
pub fn is_removal_certain(
    replies: &[ProbeReply],
    has_own_evidence: bool,
    other_voters: usize,
) -> bool {
    let reports = replies.iter().filter(|reply| reply.reports_removal);
    let witnesses = reports.filter_map(|reply| reply.peer).collect::<BTreeSet<_>>().len();
    witnesses >= 1 && has_own_evidence || witnesses >= 2 && has_majority(witnesses, other_voters)
}

#[cfg(test)]
mod tests;
