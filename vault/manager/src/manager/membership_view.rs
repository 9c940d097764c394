//! A combined view of Raft's membership and the managers' records, and the quorum check before a
//! demotion.

use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::{HEALTH_READ_TIMEOUT, MANAGER_SILENT_MS};
use coffer_core::node::KeyPin;
use coffer_core::node::membership::{Blocker, Member, MembershipView, has_majority};
use coffer_core::state::State;
use coffer_core::state::command::Refusal;
use coffer_raft::RaftStatus;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::Manager;
use super::reports::with_leaders_report;
use crate::client;

/// The delay before retrying an unresponsive manager.
const RETRY: Duration = Duration::from_millis(100);

/// Combines Raft's membership with the managers that are recorded in the state.
pub fn membership_view(raft_status: &RaftStatus, state: &State) -> MembershipView {
    let members = raft_status.members.iter().map(|member| Member {
        raft_id: member.raft_id,
        addr: member.addr.clone(),
        keys: member.keys.clone(),
        is_voter: member.is_voter,
        is_responsive: Some(member.raft_id) == raft_status.leader
            || raft_status.is_responsive(member),
        matched: member.matched,
    });

    // While the membership is changing, these are the voters that will remain afterward.
    let voters = raft_status.members.iter().filter(|member| member.is_voter);
    let next_voters = voters.filter(|voter| !voter.is_losing_vote).map(|voter| voter.raft_id);

    MembershipView {
        // Raft IDs start at 1, so 0 matches no member.
        leader: raft_status.leader.unwrap_or_default(),
        last_index: raft_status.last_index,
        membership_index: raft_status.membership_index,
        next_voters: raft_status.is_changing.then(|| next_voters.collect()),
        members: members.collect(),
        records: state.recorded_managers(),
    }
}

impl Manager {
    /// Returns the node ID of the Raft member that owns a peer key, unless `state` shows that the
    /// member was removed.
    pub fn member_by_key(&self, key: KeyPin, state: &State) -> Option<NodeId> {
        let (id, raft_id) = self.dialer.peer_by_key(key)?;
        (!state.has_removed(id, raft_id)).then_some(id)
    }

    /// Returns the reason why a node does not have its desired role yet, or `None` if it already
    /// has that role.
    pub async fn role_blocker(&self, id: NodeId) -> Option<Blocker> {
        let find_blocker = |raft_status: &RaftStatus| {
            let membership_view = membership_view(raft_status, &self.consensus.view().state);
            membership_view
                .role_blocker(membership_view.records.iter().find(|record| record.id == id)?)
        };
        // Any manager can tell whether there is an obstacle, but only the leader knows what it is.
        find_blocker(&self.consensus.raft_status())?;
        let reports = self.reports.get(self).await;
        find_blocker(&with_leaders_report(self.consensus.raft_status(), &reports))
    }

    /// Returns how long ago a new manager that is still catching up last received data.
    pub async fn copy_idle_time(&self, id: NodeId) -> Option<Duration> {
        let reports = self.reports.get(self).await;
        let status = with_leaders_report(self.consensus.raft_status(), &reports);
        let learner = status.member_by_node_id(id.as_str()).filter(|member| !member.is_voter)?;
        learner.stuck_millis.map(Duration::from_millis)
    }

    /// Returns whether a linearizable read succeeds, which requires a leader that can currently
    /// reach a majority.
    pub async fn can_read(&self) -> bool {
        matches!(timeout(HEALTH_READ_TIMEOUT, self.consensus.catch_up()).await, Ok(Ok(_)))
    }

    /// Checks that a voter can be demoted. Fails unless a majority of the remaining voters is
    /// currently responding.
    pub async fn require_quorum_without(&self, id: NodeId) -> Result<(), Refusal> {
        let mut voters = self.voters();
        if !voters.contains(&id) {
            return Ok(());
        }
        let state = self.consensus.view().state;
        let is_staying =
            |id: &NodeId| state.node(*id).is_some_and(|node| node.raft_peer.demotion.is_none());
        voters.retain(|voter| *voter != id && is_staying(voter));
        if voters.is_empty() {
            return Err(Refusal::LastManager);
        }
        let is_enough = |count| has_majority(count, voters.len());
        let reachable = self.reachable_managers(&voters, is_enough).await;
        if is_enough(reachable.len()) { Ok(()) } else { Err(Refusal::QuorumLoss) }
    }

    /// Returns the voters of the newest membership.
    pub fn voters(&self) -> Vec<NodeId> {
        let members = self.consensus.raft_status().members;
        let voters = members.iter().filter(|member| member.is_voter);
        voters.filter_map(|member| NodeId::parse(&member.node_id).ok()).collect()
    }

    /// Contacts these managers and returns those that responded. Stops as soon as `is_enough`
    /// returns true for the number of responses, or after `MANAGER_SILENT_MS`.
    pub async fn reachable_managers(
        &self,
        managers: &[NodeId],
        is_enough: impl Fn(usize) -> bool,
    ) -> Vec<NodeId> {
        let mut calls: FuturesUnordered<_> =
            managers.iter().map(|id| self.wait_until_reachable(*id)).collect();
        let mut reachable = Vec::new();
        let collecting = async {
            while !is_enough(reachable.len())
                && let Some(id) = calls.next().await
            {
                reachable.push(id);
            }
        };
        let limit_ms = self.consensus.election_timeout().scale_ms(MANAGER_SILENT_MS);
        timeout(Duration::from_millis(limit_ms), collecting).await.ok();
        reachable
    }

    async fn wait_until_reachable(&self, id: NodeId) -> NodeId {
        let hello = || client::peers::hello(&self.dialer, id.as_str());
        while id != self.node_id() && !hello().await.is_ok_and(|peer| !peer.has_conflict) {
            sleep(RETRY).await;
        }
        id
    }
}
