//! Changes the Raft membership, one step at a time, until it matches the managers' node records,
//! and records which managers are down. Runs on the leader. `coffer_core::node::membership` decides
//! which steps to take.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::MANAGER_SILENT_MS;
use coffer_core::node::election::ElectionReason;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::membership::{MembershipStep, MembershipView, RecordedManager};
use coffer_core::node::raft_peer::RaftPeerChange;
use coffer_core::node::{Node, NodeStatus};
use coffer_core::state::State;
use coffer_core::state::command::{Action, NodeAction};
use coffer_raft::{MemberChange, MemberChangeError, RaftStatus, View};
use tokio::time::Instant;

use super::{Controller, Next};
use crate::manager::membership_view::membership_view;
use crate::manager::{CallError, Manager};

/// The pause between checks while nothing is pending.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause while a change is pending, or after a failure.
const CHECK_SOON: Duration = Duration::from_millis(50);
/// How long a new learner may take to respond for the first time before it counts as down.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Change(#[from] MemberChangeError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the new manager {name} is unreachable at {addr}")]
    Unreachable { name: String, addr: String },
}

/// The controller that handles promotions, demotions, and changes to members' keys and addresses.
#[derive(Default)]
pub struct RaftMembership {
    /// When each learner was first seen.
    learners: BTreeMap<u64, Instant>,
}

impl Controller for RaftMembership {
    const NAME: &'static str = "raft-membership";
    const RETRY: Duration = Duration::from_millis(100);
    type Watched = u64;
    type Error = StepError;

    fn watched(&self, state: &State) -> u64 {
        state.workload_index()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _is_leader: bool,
    ) -> Result<Next, StepError> {
        let raft_status = manager.consensus().raft_status();
        if !raft_status.is_leader || view.state.cluster().is_none() {
            return Ok(Next::Within(CHECK_EVERY));
        }
        self.report(manager, &view.state, &raft_status).await;
        let members = membership_view(&raft_status, &view.state);
        if !members.steps().is_empty() && advance_membership(manager).await? {
            return Ok(Next::Now);
        }
        let is_pending = |record: &RecordedManager| {
            members.role_blocker(record).is_some() || record.raft_peer.next_key.is_some()
        };
        let is_busy = members.records.iter().any(is_pending);
        Ok(Next::Within(if is_busy { CHECK_SOON } else { CHECK_EVERY }))
    }
}

/// Tries the pending membership changes until one succeeds. Returns whether a change was made.
async fn advance_membership(manager: &Manager) -> Result<bool, StepError> {
    let consensus = manager.consensus();
    // Read the state before the Raft status, so that the membership is at least as recent as the
    // node records.
    let view = manager.read().await?;
    let raft_status = consensus.raft_status();
    if !raft_status.is_leader || !raft_status.is_membership_committed {
        return Ok(false);
    }
    let take =
        |membership_view, step| async move { apply_step(manager, &membership_view, step).await };
    try_steps(membership_view(&raft_status, &view.state), || consensus.heartbeat_round(), take)
        .await
}

/// Tries the possible membership changes in order until one succeeds. Returns `false` if there was
/// none to try, and the last error if all failed. The two callbacks let tests replace Raft.
async fn try_steps<Round, Applied>(
    mut membership_view: MembershipView,
    heartbeat_round: impl Fn() -> Round,
    apply: impl Fn(MembershipView, MembershipStep) -> Applied,
) -> Result<bool, StepError>
where
    Round: Future<Output = BTreeSet<u64>>,
    Applied: Future<Output = Result<(), StepError>>,
{
    let mut result = Ok(false);
    for step in membership_view.steps() {
        if changes_voters(&step) {
            // Send heartbeats immediately before the step, with no waiting in between. Reading the
            // state or trying an earlier step can take seconds, and a voter that has failed since
            // then could leave the new voter set without a majority.
            let responsive = heartbeat_round().await;
            for member in &mut membership_view.members {
                member.is_responsive = responsive.contains(&member.raft_id);
            }
            // Skip the step if the fresh responses no longer call for it.
            if !membership_view.steps().contains(&step) {
                continue;
            }
        }

        result = apply(membership_view.clone(), step).await.map(|()| true);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Returns whether a step depends on which managers are responding right now.
fn changes_voters(step: &MembershipStep) -> bool {
    matches!(
        step,
        MembershipStep::SetVoters(_)
            | MembershipStep::HandOver
            | MembershipStep::ChangeRaftPeer(_, _, RaftPeerChange::StartDemotion)
    )
}

/// Carries out one step, by changing either Raft's membership or a manager's record.
async fn apply_step(
    manager: &Manager,
    membership_view: &MembershipView,
    step: MembershipStep,
) -> Result<(), StepError> {
    let change = match step {
        MembershipStep::SetVoters(voters) => {
            tracing::info!(?voters, "changing the voters");
            MemberChange::SetVoters(voters)
        }
        MembershipStep::AddLearner(record) => {
            // Add the node only after it has responded with its peer key, which shows that its
            // files are in place and that it will not ask to be admitted again. Until then, it
            // could restart with a different key and an empty disk.
            let addr = manager.dialer().verified_address(record.raft_id);
            let addr = addr.unwrap_or_else(|| record.addr.clone());
            if manager.key_at(&addr).await != record.raft_peer.peer_key {
                return Err(StepError::Unreachable { name: record.name, addr });
            }
            tracing::info!(node = %record.id, addr, "adding a non-voting manager");
            MemberChange::SetMember(to_listed(record))
        }
        MembershipStep::UpdateMember(record) => MemberChange::SetMember(to_listed(record)),
        MembershipStep::RemoveLearner(raft_id) => MemberChange::RemoveLearner(raft_id),
        MembershipStep::HandOver => {
            let has_successor = manager.consensus().hand_over(ElectionReason::Demotion).await;
            return if has_successor { Ok(()) } else { Err(MemberChangeError::NoSuccessor.into()) };
        }
        MembershipStep::ChangeRaftPeer(id, raft_id, change) => {
            let members = &membership_view.members;
            let is_silent =
                members.iter().any(|member| member.raft_id == raft_id && !member.is_responsive);
            if change == RaftPeerChange::StartDemotion && is_silent {
                // Mark the unresponsive manager as down now. It gets no more heartbeats once the
                // demotion starts, and `node rm` needs to know that it is down.
                manager.act(Action::Node(NodeAction::Report(vec![(id, NodeStatus::Down)]))).await?;
            }
            manager.act(Action::Node(NodeAction::ChangeRaftPeer(id, raft_id, change))).await?;
            return Ok(());
        }
    };
    Ok(manager.consensus().change_members(membership_view.membership_index, change).await?)
}

fn to_listed(record: RecordedManager) -> ListedManager {
    let keys = record.raft_peer.keys();
    ListedManager { id: record.id, raft_id: record.raft_id, addr: record.addr, keys }
}

impl RaftMembership {
    /// Records which Raft members are reachable. For all other nodes, their sessions provide this
    /// information.
    async fn report(&mut self, manager: &Manager, state: &State, raft_status: &RaftStatus) {
        let learners = raft_status.members.iter().filter(|member| !member.is_voter);
        let first_seen = |id| self.learners.get(&id).copied().unwrap_or_else(Instant::now);
        self.learners =
            learners.map(|member| (member.raft_id, first_seen(member.raft_id))).collect();
        let changed = state.managers().filter_map(|node| {
            let status = self.status(node, manager, raft_status)?;
            (status != node.status).then_some((node.id, status))
        });
        let changed: Vec<_> = changed.collect();
        // A leader that was suspended or partitioned sees every member as unresponsive. It must not
        // report that, because the report would be forwarded to its successor.
        if !changed.is_empty()
            && !raft_status.has_lost_quorum()
            && let Err(error) = manager.act(Action::Node(NodeAction::Report(changed))).await
        {
            tracing::debug!(%error, "cannot record which managers are down");
        }
    }

    fn status(
        &self,
        node: &Node,
        manager: &Manager,
        raft_status: &RaftStatus,
    ) -> Option<NodeStatus> {
        let member = raft_status.member_by_node_id(node.id.as_str())?;
        let first_seen = self.learners.get(&member.raft_id);
        if member.matched.is_none()
            && first_seen.is_some_and(|time| time.elapsed() < FIRST_RESPONSE_TIMEOUT)
        {
            return None;
        }
        let silent_ms = member.silent_millis.unwrap_or_default();
        let silent_ms_max = raft_status.election_timeout.scale_ms(MANAGER_SILENT_MS);
        if node.id != manager.node_id() && silent_ms >= silent_ms_max {
            return Some(NodeStatus::Down);
        }
        // Report a member as ready only once it has responded to this leader. Skip a manager that
        // is being demoted, because it reports itself as down when it leaves.
        (member.matched.is_some() && node.raft_peer.demotion.is_none()).then_some(NodeStatus::Ready)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::ready;

    use coffer_core::id::NodeId;
    use coffer_core::node::KeyPin;
    use coffer_core::node::membership::Member;
    use coffer_core::node::raft_peer::{Demotion, RaftPeer};

    use super::*;

    /// Returns a view of responsive voters, numbered from 1. The first is the leader.
    fn voters(count: u8, demoted: &[u8]) -> MembershipView {
        let record = |n: u8| RecordedManager {
            raft_id: n.into(),
            id: NodeId::from_entropy([n; 17]),
            name: format!("m{n}"),
            addr: format!("a{n}"),
            raft_peer: RaftPeer {
                demotion: demoted.contains(&n).then_some(Demotion::Started),
                ..RaftPeer::with_key(KeyPin([n; 32]))
            },
        };
        let records: Vec<_> = (1..=count).map(record).collect();
        let member = |record: &RecordedManager| Member {
            raft_id: record.raft_id,
            addr: record.addr.clone(),
            keys: record.raft_peer.keys(),
            is_voter: true,
            is_responsive: true,
            matched: Some(0),
        };
        let members = records.iter().map(member).collect();
        MembershipView { leader: 1, members, records, ..MembershipView::default() }
    }

    /// Returns the steps that are attempted when every attempt fails. The voter `victim` is down
    /// from the start if `is_dead` is set, and otherwise goes down during the first attempt.
    async fn attempts(
        membership_view: MembershipView,
        victim: u64,
        is_dead: bool,
    ) -> Vec<MembershipStep> {
        let ids: BTreeSet<_> =
            membership_view.members.iter().map(|member| member.raft_id).collect();
        let is_dead = Cell::new(is_dead);
        let steps = RefCell::new(Vec::new());
        let is_alive = |id: &u64| *id != victim || !is_dead.get();
        let round = || ready(ids.iter().copied().filter(is_alive).collect());
        let take = |_, step| {
            is_dead.set(true);
            steps.borrow_mut().push(step);
            ready(Err(MemberChangeError::NoSuccessor.into()))
        };
        try_steps(membership_view, round, take).await.ok();
        steps.into_inner()
    }

    #[tokio::test]
    async fn demotion_waits_if_another_voter_is_already_down() {
        let removal = MembershipStep::SetVoters([1, 2].into());
        assert_eq!(attempts(voters(3, &[3]), 2, false).await, [removal]);
        assert_eq!(attempts(voters(3, &[3]), 2, true).await, []);
    }

    #[tokio::test]
    async fn demotion_stops_if_another_voter_fails_midway() {
        let first = MembershipStep::SetVoters([1, 3].into());
        assert_eq!(attempts(voters(3, &[2, 3]), 2, false).await, [first]);
    }
}
