//! Decides which managers this manager talks to, and what to conclude from their probe replies.
//!
//! Raft's membership is the authority. Nothing here waits for a leader or for any peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::KeyPin;
use crate::node::manager_list::ListedManager;
use crate::node::membership::has_majority;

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
    /// The members from both the newest membership in the log and the last committed membership.
    logged: MemberList,
    /// The log index of the last committed membership. Another leader may have replaced a later one.
    committed_index: u64,
    /// The member list that this manager received when it joined. It is used until the log contains
    /// a membership that is at least as recent.
    joined: MemberList,
    /// The memberships that peers sent to this manager while it was a learner, keyed by the
    /// sender's Raft ID.
    offers: BTreeMap<u64, MemberList>,
    /// The known members, plus any members and keys that trusted peers added through `record_offer`.
    members: Vec<ListedManager>,
    /// For each peer, the Raft IDs whose removal it reported.
    removals: BTreeMap<u64, BTreeSet<u64>>,
}

impl PeerSet {
    /// Updates the peers from the memberships in the log.
    pub fn set_logged(&mut self, mut newest: MemberList, committed: MemberList) {
        self.committed_index = committed.index;
        let only_committed: Vec<_> = committed
            .members
            .into_iter()
            .filter(|old| newest.members.iter().all(|new| new.raft_id != old.raft_id))
            .collect();
        newest.members.extend(only_committed);
        self.logged = newest;
        self.merge_offers();
    }

    /// Sets the membership from the join response.
    pub fn set_joined(&mut self, list: MemberList) {
        self.joined = list;
        self.merge_offers();
    }

    /// Records the membership that a peer sent, so that a learner can follow a leader that it does
    /// not know yet. Voters do not need this, because they always know each other. The sender may
    /// be a removed manager, so its list can only add members and keys, and counts only while the
    /// sender is a known member that no peer reports as removed.
    pub fn record_offer(&mut self, author: u64, list: MemberList) {
        self.offers.insert(author, list);
        self.merge_offers();
    }

    /// Records which managers a peer reports as removed, replacing that peer's earlier report.
    pub fn report_removals(&mut self, peer: u64, removed: BTreeSet<u64>) {
        self.removals.insert(peer, removed);
        self.merge_offers();
    }

    /// Returns all members, including this manager and peers that are reported as removed.
    pub fn members(&self) -> &[ListedManager] {
        &self.members
    }

    /// Returns the membership from the log or the join response, without anything added through
    /// `record_offer`. Only reports from these members are trusted.
    pub fn known(&self) -> &MemberList {
        let is_ahead = self.logged.members.is_empty() || self.joined.index > self.logged.index;
        if is_ahead { &self.joined } else { &self.logged }
    }

    fn is_known(&self, raft_id: u64) -> bool {
        self.known().members.iter().any(|member| member.raft_id == raft_id)
    }

    fn merge_offers(&mut self) {
        let mut members = self.known().members.clone();
        let index = self.committed_index.max(self.joined.index);
        let offers = self
            .offers
            .iter()
            .filter(|(author, offer)| offer.index > index && self.is_credible(**author));
        for offered in offers.flat_map(|(_, offer)| &offer.members) {
            match members.iter_mut().find(|member| member.raft_id == offered.raft_id) {
                Some(member) => member.keys.extend(&offered.keys),
                None => members.push(offered.clone()),
            }
        }
        self.members = members;
    }

    /// Returns the member that may use this key.
    pub fn member_for_key(&self, key: KeyPin) -> Option<&ListedManager> {
        let member = self.members().iter().find(|member| member.keys.contains(&key))?;
        (!self.is_reported_removed(member.raft_id)).then_some(member)
    }

    /// Returns whether a member is rejected because a peer reports its removal. If two members
    /// report each other's removal, both are rejected. A vote would be unsafe, because removed
    /// managers may lie and may outnumber the honest ones that respond.
    pub fn is_reported_removed(&self, raft_id: u64) -> bool {
        self.accusers(raft_id).next().is_some()
    }

    /// Returns whether to trust a peer's reports about this manager.
    pub fn is_credible(&self, raft_id: u64) -> bool {
        self.is_known(raft_id) && !self.is_reported_removed(raft_id)
    }

    /// Returns the addresses of two members that each report the other's removal. One of them is
    /// lying.
    pub fn dispute(&self) -> Option<[String; 2]> {
        let members = &self.known().members;
        let accuses = |accuser: &ListedManager, accused: &ListedManager| {
            accuser.raft_id != accused.raft_id
                && self.accusers(accused.raft_id).any(|id| id == accuser.raft_id)
        };
        let mut pairs = members
            .iter()
            .flat_map(|accuser| members.iter().map(move |accused| (accuser, accused)));
        let (accuser, accused) = pairs
            .find(|(accuser, accused)| accuses(accuser, accused) && accuses(accused, accuser))?;
        Some([accuser.addr.clone(), accused.addr.clone()])
    }

    fn accusers(&self, raft_id: u64) -> impl Iterator<Item = u64> {
        let reports = self.removals.iter().filter(move |(_, removed)| removed.contains(&raft_id));
        reports.map(|(peer, _)| *peer).filter(|peer| self.is_known(*peer))
    }
}

/// A reply to a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that a peer reports")]
pub struct ProbeReply {
    pub addr: String,
    /// The Raft ID of the peer, if it authenticated with a known key or a successor of one.
    pub peer: Option<u64>,
    /// Whether the peer's cluster was recovered without this manager.
    pub has_later_epoch: bool,
    /// Whether the peer and this manager have committed different entries.
    pub has_other_history: bool,
    pub has_leader: bool,
    /// Whether the peer's membership includes this manager.
    pub reports_membership: bool,
    /// Whether the peer has applied the removal of this manager.
    pub reports_removal: bool,
    /// Whether the peer reports that this node's record was deleted too. In that case, the node
    /// cannot continue as a worker.
    pub reports_deletion: bool,
    /// Whether this manager lacks a key that it must once have stored: its own or the leader's.
    pub shows_old_disk: bool,
}

impl ProbeReply {
    /// Discards all claims if the reply came from an unknown key, since anyone could be listening
    /// at a manager's address.
    #[must_use]
    pub fn trusted_part(self) -> Self {
        if self.peer.is_some() { self } else { Self { addr: self.addr, ..Self::default() } }
    }
}

/// A report that the cluster has continued without this manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// The manager at this address belongs to a newer, forcibly recovered cluster.
    Superseded(String),
    /// The manager at this address reports that this manager was removed.
    Removed(String),
    /// The manager at this address knows newer peer keys, so this disk is an old copy.
    OldDisk(String),
}

/// Returns the most serious report of this manager's exclusion, if any. A newer cluster outranks a
/// removal.
pub fn exclusion(replies: &[ProbeReply]) -> Option<Exclusion> {
    let reports = replies.iter().filter(|reply| reply.has_later_epoch || reply.reports_removal);
    let Some(reply) = reports.max_by_key(|reply| reply.has_later_epoch) else {
        let reply = replies.iter().find(|reply| reply.shows_old_disk)?;
        return Some(Exclusion::OldDisk(reply.addr.clone()));
    };
    let addr = reply.addr.clone();
    Some(if reply.has_later_epoch { Exclusion::Superseded(addr) } else { Exclusion::Removed(addr) })
}

/// Returns whether a manager's history has been abandoned: so many of its `voters` follow a leader
/// with another history that the rest cannot elect one. A single restored manager that leads itself
/// therefore stops no majority.
pub fn is_history_abandoned(replies: &[ProbeReply], voters: &BTreeSet<u64>) -> bool {
    let diverged = replies.iter().filter(|reply| reply.has_other_history && reply.has_leader);
    let diverged: BTreeSet<_> = diverged.filter_map(|reply| reply.peer).collect();
    let remaining = voters.difference(&diverged).count();
    remaining < voters.len() && !has_majority(remaining, voters.len())
}

/// Returns whether a manager may erase its copy of the store and continue as a worker. One peer's
/// report is not enough, because that peer may itself have been removed. Either the manager's own
/// log must confirm the report, or at least two peers that form a majority of `other_voters` must
/// agree.
pub fn is_removal_certain(
    replies: &[ProbeReply],
    has_own_evidence: bool,
    other_voters: usize,
) -> bool {
    // Ignore replies that also report this node as deleted. A deleted node cannot continue as a
    // worker, so it keeps its data and tells the operator that it was removed.
    let reports = replies.iter().filter(|reply| reply.reports_removal && !reply.reports_deletion);
    let witnesses = reports.filter_map(|reply| reply.peer).collect::<BTreeSet<_>>().len();
    witnesses >= 1 && has_own_evidence || witnesses >= 2 && has_majority(witnesses, other_voters)
}

#[cfg(test)]
mod tests;
