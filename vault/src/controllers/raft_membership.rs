//! On the leader: moves Raft's membership toward the managers' records, one step at a time, and
//! records which managers are down. `vault_core::roster` decides the steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vault_core::command::Action;
use vault_core::limits::MANAGER_SILENT_MS;
use vault_core::manager_list::ListedManager;
use vault_core::node::{Node, NodeStatus};
use vault_core::roster::{MembershipStep, Recorded, Roster};
use vault_core::seat::SeatChange;
use vault_core::state::State;

use super::{Controller, Next};
use crate::manager::roster::roster;
use crate::manager::{CallError, Manager};
use crate::raft::{MemberChange, MemberChangeError, Standing, View};

/// The pause between checks while nothing is pending.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause while a change is pending, or after a failure.
const CHECK_SOON: Duration = Duration::from_millis(50);
/// How long a new learner may take to answer for the first time before it counts as down.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Change(#[from] MemberChangeError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the new manager {name} does not answer at {addr}")]
    Unreachable { name: String, addr: String },
}

/// The controller of promotions, demotions and the members' keys and addresses.
#[derive(Default)]
pub(crate) struct RaftMembership {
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
        _leads: bool,
    ) -> Result<Next, StepError> {
        let standing = manager.consensus().standing();
        if !standing.is_leader || view.state.cluster().is_none() {
            return Ok(Next::Within(CHECK_EVERY));
        }
        self.report(manager, &view.state, &standing).await;
        let known = roster(&standing, &view.state);
        if !known.steps().is_empty() && take_a_step(manager).await? {
            return Ok(Next::Now);
        }
        let is_pending =
            |one: &Recorded| known.role_obstacle(one).is_some() || one.seat.next_key.is_some();
        let is_busy = known.records.iter().any(is_pending);
        Ok(Next::Within(if is_busy { CHECK_SOON } else { CHECK_EVERY }))
    }
}

/// Takes the first step that succeeds, and returns whether there was one.
async fn take_a_step(manager: &Manager) -> Result<bool, StepError> {
    let consensus = manager.consensus();
    // In this order: the membership must be at least as new as the records.
    let view = manager.read().await?;
    let standing = consensus.standing();
    if !standing.is_leader || !standing.is_membership_committed {
        return Ok(false);
    }
    let mut roster = roster(&standing, &view.state);
    let mut result = Ok(false);
    for step in roster.steps() {
        if changes_voters(&step) {
            // Nothing may wait between this round and the step. The read above can take seconds,
            // and a voter that has died since would leave the new set without a majority.
            let responsive = consensus.heartbeat_round().await;
            for member in &mut roster.members {
                member.is_responsive = responsive.contains(&member.raft_id);
            }
            if !roster.steps().contains(&step) {
                continue;
            }
        }
        result = take(manager, &roster, step).await.map(|()| true);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Whether a step needs to know which managers answer right now.
fn changes_voters(step: &MembershipStep) -> bool {
    matches!(
        step,
        MembershipStep::SetVoters(_)
            | MembershipStep::HandOver
            | MembershipStep::ChangeSeat(_, _, SeatChange::StartDemotion)
    )
}

async fn take(manager: &Manager, roster: &Roster, step: MembershipStep) -> Result<(), StepError> {
    let listed = |one: Recorded| ListedManager {
        id: one.id,
        raft_id: one.raft_id,
        addr: one.addr,
        keys: one.seat.keys(),
    };
    let change = match step {
        MembershipStep::SetVoters(voters) => {
            tracing::info!(?voters, "changing the voters");
            MemberChange::SetVoters(voters)
        }
        MembershipStep::AddLearner(one) => {
            // Once a node has answered with its key, its files are in place and it will not ask to
            // be admitted again. Before that, it may come back with another key and an empty disk.
            let addr = manager.dialer().verified_address(one.raft_id);
            let addr = addr.unwrap_or_else(|| one.addr.clone());
            if manager.key_at(&addr).await != one.seat.peer_key {
                return Err(StepError::Unreachable { name: one.name, addr });
            }
            tracing::info!(node = %one.id, addr, "adding a manager without a vote");
            MemberChange::SetMember(listed(one))
        }
        MembershipStep::UpdateMember(one) => MemberChange::SetMember(listed(one)),
        MembershipStep::RemoveLearner(raft_id) => MemberChange::RemoveLearner(raft_id),
        MembershipStep::HandOver => {
            let is_done = manager.consensus().hand_over().await;
            return if is_done { Ok(()) } else { Err(MemberChangeError::NoSuccessor.into()) };
        }
        MembershipStep::ChangeSeat(id, raft_id, change) => {
            let mut members = roster.members.iter();
            let is_silent = members.any(|one| one.raft_id == raft_id && !one.is_responsive);
            if change == SeatChange::StartDemotion && is_silent {
                // It gets no heartbeats after this, and `node rm` needs to know that it is down.
                manager.act(Action::ReportNodes(vec![(id, NodeStatus::Down)])).await?;
            }
            manager.act(Action::ChangeSeat(id, raft_id, change)).await?;
            return Ok(());
        }
    };
    Ok(manager.consensus().change_members(roster.membership_index, change).await?)
}

impl RaftMembership {
    /// Records which members answer. Sessions tell the same of all other nodes.
    async fn report(&mut self, manager: &Manager, state: &State, standing: &Standing) {
        let learners = standing.members.iter().filter(|member| !member.is_voter);
        let since = |id| self.learners.get(&id).copied().unwrap_or_else(Instant::now);
        self.learners = learners.map(|member| (member.raft_id, since(member.raft_id))).collect();
        let changed = state.managers().filter_map(|node| {
            let status = self.status(node, manager, standing)?;
            (status != node.status).then_some((node.id, status))
        });
        let changed: Vec<_> = changed.collect();
        if !changed.is_empty()
            && let Err(error) = manager.act(Action::ReportNodes(changed)).await
        {
            tracing::debug!(%error, "cannot record which managers are down");
        }
    }

    fn status(&self, node: &Node, manager: &Manager, standing: &Standing) -> Option<NodeStatus> {
        let member = standing.of_node(node.id.as_str())?;
        let since = self.learners.get(&member.raft_id);
        if member.matched.is_none() && since.is_some_and(|at| at.elapsed() < FIRST_ANSWER_MAX) {
            return None;
        }
        let silent = member.silent_millis.unwrap_or_default();
        if node.id != manager.node_id() && silent >= MANAGER_SILENT_MS {
            return Some(NodeStatus::Down);
        }
        // A new leader has heard from no one yet. A manager that is leaving reports itself down.
        (member.matched.is_some() && node.seat.demotion.is_none()).then_some(NodeStatus::Ready)
    }
}
