//! Raft membership: its status, and changes to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{LEADER_SILENT_MS, RESPONSIVE_MS};
use coffer_core::node::KeyPin;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::number::saturate;
use coffer_os::clock::Stamps;
use coffer_tls::Dialer;
use openraft::async_runtime::{Instant, WatchReceiver};
use openraft::errors::{ChangeMembershipError, ClientWriteError, Fatal, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, Raft, ServerState};
use tokio::time::sleep;

use super::config::election_timeout;
use super::machine::Machine;
use super::network::LastEventTime;
use super::types::{
    Member, Membership, Payload, ServerMetrics, StoredMembership, Types, member_list,
};

/// The polling interval while waiting for heartbeat responses.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// The Raft status as seen by this manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    /// The leader's Raft ID, if known.
    pub leader: Option<u64>,
    pub is_leader: bool,
    /// The index of the last entry in this manager's log.
    pub last_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    /// On the leader, the milliseconds since a majority last responded. Zero if there are no other
    /// voters.
    pub millis_since_quorum: Option<u64>,
    /// Whether the set of voters is in the middle of a change.
    pub is_changing: bool,
    /// The log index of the newest membership, which `members` describes.
    pub membership_index: u64,
    pub is_membership_committed: bool,
    pub members: Vec<MemberStatus>,
    pub election_timeout: ElectionTimeout,
}

/// One manager in Raft's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub raft_id: u64,
    pub node_id: String,
    pub addr: String,
    pub keys: Vec<KeyPin>,
    pub is_voter: bool,
    /// Whether the change in progress removes this member from the voters.
    pub is_losing_vote: bool,
    /// Whether the change in progress adds this member to the voters.
    pub is_gaining_vote: bool,
    /// The index of the last entry that this member is known to have on disk. Only set on the
    /// leader.
    pub matched: Option<u64>,
    /// On the leader, the milliseconds since this member last responded, or since the election if
    /// it never has.
    pub silent_millis: Option<u64>,
    /// On the leader, the milliseconds since a member that is behind last received something new.
    pub stuck_millis: Option<u64>,
}

/// A change to the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Replaces the set of voters. Any voter that is not in the new set is removed from the
    /// membership.
    SetVoters(BTreeSet<u64>),
    /// Updates a member's address and keys, or adds it as a learner.
    SetMember(ListedManager),
    RemoveLearner(u64),
}

/// An error from changing the membership.
#[derive(Debug, thiserror::Error)]
pub enum MemberChangeError {
    #[error("this manager is not the leader")]
    NotLeader,
    #[error("another membership change is in progress")]
    Busy,
    #[error("no other manager took over as the leader")]
    NoSuccessor,
    #[error("cannot change the Raft membership: {0}")]
    Failed(String),
}

impl RaftStatus {
    /// Returns whether this manager is a leader that has not heard from a majority recently.
    pub fn has_lost_quorum(&self) -> bool {
        let limit = self.election_timeout.scale_ms(LEADER_SILENT_MS);
        self.is_leader && self.millis_since_quorum.is_some_and(|millis| millis >= limit)
    }

    /// Returns whether a member has responded to the leader recently.
    pub fn is_responsive(&self, member: &MemberStatus) -> bool {
        let limit = self.election_timeout.scale_ms(RESPONSIVE_MS);
        member.silent_millis.is_some_and(|millis| millis < limit)
    }

    /// Returns the leader's entry in the membership.
    pub fn leader_member(&self) -> Option<&MemberStatus> {
        self.member_by_raft_id(self.leader?)
    }

    /// Looks up a member by Raft ID.
    pub fn member_by_raft_id(&self, raft_id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.raft_id == raft_id)
    }

    /// Returns whether this manager is the only voter, in which case no other log can be newer.
    pub fn is_only_voter(&self, raft_id: u64) -> bool {
        let mut voters = self.members.iter().filter(|member| member.is_voter);
        voters.next().is_some_and(|member| member.raft_id == raft_id) && voters.next().is_none()
    }

    /// Returns whether this manager is a voter in the newest membership.
    pub fn is_voter(&self, raft_id: u64) -> bool {
        self.member_by_raft_id(raft_id).is_some_and(|member| member.is_voter)
    }

    /// Returns whether a manager's promotion is committed. Until then another leader can undo it,
    /// and the others can change their keys without waiting for this manager.
    pub fn is_confirmed_voter(&self, raft_id: u64) -> bool {
        self.member_by_raft_id(raft_id)
            .is_some_and(|member| member.is_voter && !member.is_gaining_vote)
    }

    /// Looks up a member by node ID.
    pub fn member_by_node_id(&self, node_id: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node_id == node_id)
    }
}

/// Waits until Raft's metrics reflect the membership in the log and snapshot. Until then, they list
/// no members.
pub(super) async fn wait_for_membership_metrics(
    raft: &Raft<Types, Machine>,
) -> Result<(), Fatal<Types>> {
    let member_count = raft
        .with_raft_state(|state| state.membership_state.effective().membership().nodes().count())
        .await?;
    let mut metrics = raft.server_metrics();
    while metrics.borrow_watched().membership_config.membership().nodes().count() < member_count {
        if metrics.changed().await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Tells the dialer its peers and `stamps` the voters, and keeps both in sync with the log.
pub(super) fn publish_peers(raft: &Raft<Types, Machine>, dialer: Arc<Dialer>, stamps: Arc<Stamps>) {
    let mut metrics = raft.server_metrics();
    let publish = move |metrics: ServerMetrics| {
        stamps.set_voters(metrics.id, metrics.membership_config.voter_ids().collect());
        let newest = member_list(&metrics.membership_config);
        let committed = member_list(&metrics.committed_membership_config);
        dialer.update(|peers| peers.set_logged(newest, committed));
    };
    publish(metrics.borrow_watched().clone());
    tokio::spawn(async move {
        while metrics.changed().await.is_ok() {
            let latest = metrics.borrow_watched().clone();
            publish(latest);
        }
    });
}

/// Sends a round of heartbeats, and returns the members that respond, including the leader.
pub(super) async fn heartbeat_round(raft: &Raft<Types, Machine>) -> BTreeSet<u64> {
    let start = tokio::time::Instant::now();
    let limit = election_timeout(raft.config()).scale_ms(RESPONSIVE_MS);
    let expected = responded_within(raft, limit);
    // If Raft has stopped, there will simply be no responses.
    raft.trigger().heartbeat().await.ok();

    loop {
        sleep(CHECK_EVERY).await;
        let elapsed = saturate::<u64>(start.elapsed().as_millis());
        let responders = responded_within(raft, elapsed);
        if responders.is_superset(&expected) || elapsed >= limit {
            return responders;
        }
    }
}

/// Returns this manager, and the members that it has heard from in the last `millis`.
fn responded_within(raft: &Raft<Types, Machine>, millis: u64) -> BTreeSet<u64> {
    let mut members = raft_status(raft).members;
    members.retain(|member| member.silent_millis.is_some_and(|silence| silence <= millis));
    members.iter().map(|member| member.raft_id).chain([*raft.node_id()]).collect()
}

/// Returns the leader for a new manager whose log does not list it yet. Until the log catches up,
/// the members are known only from the join response.
pub(super) fn leader_while_joining(
    raft: &Raft<Types, Machine>,
    dialer: &Dialer,
) -> Option<(u64, Member)> {
    let metrics = raft.server_metrics().borrow_watched().clone();
    let is_joining = metrics.membership_config.membership().get_node(raft.node_id()).is_none();
    let leader = metrics.current_leader.filter(|id| is_joining && id != raft.node_id())?;
    let listed = dialer.members().into_iter().find(|member| member.raft_id == leader)?;
    Some((leader, listed.into()))
}

/// Waits until this manager is a voter, for at most `idle_limit` after the last `progress`.
pub(super) fn wait_until_voter(
    raft: &Raft<Types, Machine>,
    progress: LastEventTime,
    idle_limit: Duration,
) -> impl Future<Output = bool> + use<> {
    let local_id = *raft.node_id();
    let mut metrics = raft.server_metrics();
    let is_voter = move |metrics: &ServerMetrics| {
        let sets = metrics.committed_membership_config.membership().get_joint_config();
        matches!(sets.as_slice(), [voters] if voters.contains(&local_id))
    };
    async move {
        matches!(progress.idle_timeout(idle_limit, metrics.wait_until(is_voter)).await, Ok(Ok(_)))
    }
}

/// Checks for lost quorum without building the full status, because this runs for every command.
pub(super) fn has_lost_quorum(raft: &Raft<Types, Machine>) -> bool {
    let acked = raft.data_metrics().borrow_watched().last_quorum_acked;
    // Only a leader receives acknowledgments, so this is always false on a follower.
    let limit = Duration::from_millis(election_timeout(raft.config()).scale_ms(LEADER_SILENT_MS));
    let is_stale = acked.is_some_and(|acked| acked.elapsed() >= limit);
    is_stale && !is_only_voter(raft, &raft.server_metrics().borrow_watched().membership_config)
}

/// Returns whether this manager is the only voter. In that case Raft sends no requests and does not
/// record its own acknowledgment.
fn is_only_voter(raft: &Raft<Types, Machine>, members: &StoredMembership) -> bool {
    members.membership().voter_ids().eq([*raft.node_id()])
}

/// Converts Raft's metrics. `Consensus::raft_status` adds what Raft itself does not track.
pub(super) fn raft_status(raft: &Raft<Types, Machine>) -> RaftStatus {
    // Clone immediately, because the borrow blocks Raft's core.
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    // During a change there are two sets of voters: the old one and the new one.
    let voter_sets = membership.get_joint_config();
    let old_voters = voter_sets.first().cloned().unwrap_or_default();
    let new_voters = voter_sets.last().cloned().unwrap_or_default();

    // Only a leader has these two metrics.
    let heartbeats = metrics.heartbeat.clone().unwrap_or_default();
    let last_ack = |id: &u64| heartbeats.get(id).copied().flatten();
    let matched = metrics.replication.clone().unwrap_or_default();

    let members = membership.nodes().map(|(id, member)| MemberStatus {
        raft_id: *id,
        node_id: member.node_id.clone(),
        addr: member.addr.clone(),
        keys: member.keys.clone(),
        is_voter: voters.contains(id),
        is_losing_vote: voters.contains(id) && !new_voters.contains(id),
        is_gaining_vote: voters.contains(id) && !old_voters.contains(id),
        matched: matched.get(id).copied().flatten().map(|log_id| log_id.index()),
        // Raft does not track this, so `Consensus::raft_status` fills it in.
        stuck_millis: None,
        silent_millis: last_ack(id).map(|at| saturate::<u64>(at.elapsed().as_millis())),
    });

    RaftStatus {
        term: metrics.current_term,
        leader: metrics.current_leader,
        is_leader: metrics.state == ServerState::Leader,
        last_index: metrics.last_log_index.unwrap_or(0),
        applied_index: metrics.last_applied.map_or(0, |id| id.index()),
        snapshot_index: metrics.snapshot.map_or(0, |id| id.index()),
        // A sole voter is its own majority, however long ago Raft last recorded that.
        millis_since_quorum: metrics.last_quorum_acked.map(|acked_at| {
            let millis = saturate::<u64>(acked_at.elapsed().as_millis());
            if is_only_voter(raft, &metrics.membership_config) { 0 } else { millis }
        }),
        is_changing: voter_sets.len() > 1,
        membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index()),
        is_membership_committed: metrics.membership_config.log_id()
            == metrics.committed_membership_config.log_id(),
        members: members.collect(),
        election_timeout: election_timeout(raft.config()),
    }
}

/// Changes the membership, provided that the current membership is still the one at log index
/// `expected_index`. Fails with `Busy` otherwise.
pub(super) async fn change(
    raft: &Raft<Types, Machine>,
    expected_index: u64,
    change: MemberChange,
) -> Result<(), MemberChangeError> {
    let current = Arc::clone(&raft.metrics().borrow_watched().membership_config);
    let mut last_membership_log_id = *current.log_id();
    if last_membership_log_id.map(|id| id.index()) != Some(expected_index) {
        return Err(MemberChangeError::Busy);
    }

    // A change of voters takes two entries: the joint membership, and then the final one. The
    // preconditions ensure that no other membership change comes before either of them.
    if let MemberChange::SetVoters(voters) = &change
        && let Some(joint) = joint_membership(current.membership(), voters)?
    {
        let preconditions = [Precondition::LastMembershipLogId { last_membership_log_id }];
        let result = raft.append_membership(joint, Payload::Blank, preconditions).await;
        last_membership_log_id = Some(result.map_err(change_error)?.log_id);
    }

    let raft_change = match change {
        MemberChange::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        MemberChange::SetMember(member) => {
            ChangeMembers::SetNodes(BTreeMap::from([(member.raft_id, Member::from(member))]))
        }
        MemberChange::RemoveLearner(raft_id) => ChangeMembers::RemoveNodes([raft_id].into()),
    };
    let preconditions = [Precondition::LastMembershipLogId { last_membership_log_id }];
    let keeps_removed_voters = false;
    let result = raft.change_membership_if(raft_change, keeps_removed_voters, preconditions).await;
    result.map(drop).map_err(change_error)
}

/// Returns the joint membership that leads to `voters`, or `None` if a change is in progress.
///
/// Raft would add or remove a single voter in one step, which a new leader could still undo. With
/// a joint membership first, a log that lists only the new voters proves that the change is final.
fn joint_membership(
    current: &Membership,
    voters: &BTreeSet<u64>,
) -> Result<Option<Membership>, MemberChangeError> {
    let [before] = current.get_joint_config().as_slice() else { return Ok(None) };
    let members: BTreeMap<_, _> =
        current.nodes().map(|(id, member)| (*id, member.clone())).collect();
    let joint = Membership::new(vec![before.clone(), voters.clone()], members);
    joint.map(Some).map_err(|error| MemberChangeError::Failed(error.to_string()))
}

fn change_error(error: RaftError<Types, ClientWriteError<Types>>) -> MemberChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => MemberChangeError::NotLeader,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        )) => MemberChangeError::Busy,
        other => MemberChangeError::Failed(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_one_voter_needs_a_joint_membership() {
        let before = BTreeSet::from([1, 2]);
        let next = BTreeSet::from([1, 2, 3]);
        let current = Membership::new_with_defaults(vec![before.clone()], [3]);
        let joint = joint_membership(&current, &next).unwrap().unwrap();
        assert_eq!(joint_membership(&joint, &next).unwrap(), None);
        assert_eq!(*joint.get_joint_config(), [before, next]);
    }

    #[test]
    fn sole_voter_check_ignores_learners() {
        let member = |raft_id, is_voter| MemberStatus {
            raft_id,
            node_id: String::new(),
            addr: String::new(),
            keys: Vec::new(),
            is_voter,
            is_losing_vote: false,
            is_gaining_vote: false,
            matched: None,
            silent_millis: None,
            stuck_millis: None,
        };
        for (members, expected) in [
            (vec![], false),
            (vec![member(1, true)], true),
            (vec![member(1, true), member(2, false)], true),
            (vec![member(1, true), member(2, true)], false),
            (vec![member(1, false), member(2, true)], false),
        ] {
            let raft_status = RaftStatus { members, ..RaftStatus::default() };
            assert_eq!(raft_status.is_only_voter(1), expected, "{:?}", raft_status.members);
        }
    }
}
