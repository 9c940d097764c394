//! Tracks and transfers leadership. A leader whose disk hangs cannot acknowledge writes, so it
//! steps down in favor of a manager that can.

use std::time::Duration;

use coffer_core::node::election::ElectionReason;
use coffer_core::node::handover::{Candidate, successor};
use coffer_storage::watch::DiskState;
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, ServerState};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::followers::Followers;
use super::leader_changes::LeaderChanges;
use super::machine::Machine;
use super::members;
use super::network::{LastEventTime, Peers};
use super::types::Types;

/// The delay after a failed leadership transfer.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Managers that responded within this many milliseconds (a few heartbeats) are preferred as the
/// next leader.
const RECENT_RESPONSE_MS: u64 = 400;
/// How long a leader waits for another manager to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a receiver that tracks whether this manager is the leader. Each time the manager is
/// elected, the time is recorded in `elected_at`.
pub(super) fn watch_leadership(
    raft: &Raft<Types, Machine>,
    elected_at: LastEventTime,
    changes: LeaderChanges,
) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(false);
    let mut metrics = raft.server_metrics();
    tokio::spawn(async move {
        loop {
            let latest = metrics.borrow_watched().clone();
            let is_leader = latest.state == ServerState::Leader;
            if is_leader {
                changes.record_local_leader(latest.vote);
            }

            if is_leader && !*sender.borrow() {
                elected_at.record();
            }
            sender.send_if_modified(|current| std::mem::replace(current, is_leader) != is_leader);
            if metrics.changed().await.is_err() {
                return;
            }
        }
    });
    receiver
}

/// Gives up leadership whenever the disk hangs. Runs until the disk monitor stops.
pub(super) async fn step_down_on_disk_hang(
    raft: Raft<Types, Machine>,
    mut disk: watch::Receiver<DiskState>,
    peers: Peers,
) {
    let is_hung = |state: &DiskState| matches!(state, DiskState::Hangs { .. });
    loop {
        if disk.wait_for(is_hung).await.is_err() {
            return;
        }

        while is_hung(&disk.borrow()) && is_current_leader(&raft) {
            let candidates = candidates(&raft, &peers.followers, &[]);
            let next = successor(&candidates);
            let fitness = next.and_then(|next| next.fitness);
            if fitness.is_some_and(|fitness| !fitness.has_responsive_disk) {
                // The best successor's disk is unresponsive too, so keep leading for now.
                sleep(RETRY_DELAY).await;
            } else if !hand_over(&raft, &peers, next, ElectionReason::HungDisk).await {
                // No reachable manager accepted the transfer. Stop the heartbeats to force an
                // election.
                raft.runtime_config().heartbeat(false);
                sleep(RETRY_DELAY).await;
            }
        }

        // Heartbeats stay off until the disk recovers, even if this manager no longer leads.
        if disk.wait_for(|state| !is_hung(state)).await.is_err() {
            return;
        }
        raft.runtime_config().heartbeat(true);
    }
}

/// Describes the other voters as possible successors. `demoted` lists those that are being demoted.
pub(super) fn candidates(
    raft: &Raft<Types, Machine>,
    followers: &Followers,
    demoted: &[u64],
) -> Vec<Candidate> {
    let status = members::raft_status(raft);
    let recent_ms = status.election_timeout.scale_ms(RECENT_RESPONSE_MS);
    let others = status.members.iter().filter(|member| member.raft_id != *raft.node_id());
    let candidates = others.filter(|member| member.is_voter).map(|voter| Candidate {
        raft_id: voter.raft_id,
        is_responsive: voter.silent_millis.is_some_and(|millis| millis < recent_ms),
        is_being_demoted: demoted.contains(&voter.raft_id),
        fitness: followers.fitness(voter.raft_id),
        lag: voter.matched.map_or(u64::MAX, |matched| status.last_index.saturating_sub(matched)),
    });
    candidates.collect()
}

/// Transfers leadership to `next`, and returns whether another manager is now the leader.
pub(super) async fn hand_over(
    raft: &Raft<Types, Machine>,
    peers: &Peers,
    next: Option<&Candidate>,
    reason: ElectionReason,
) -> bool {
    if !is_current_leader(raft) {
        return true;
    }
    let Some(next) = next else { return false };

    let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
    peers.leader_changes.record_handover(term, reason);
    if raft.trigger().transfer_leader(next.raft_id).await.is_err() {
        return false;
    }

    let local_id = *raft.node_id();
    let transferred = async {
        let mut metrics = raft.server_metrics();
        while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == local_id) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    timeout(peers.election_timeout.scale(TRANSFER_TIMEOUT), transferred).await.is_ok()
}

/// Runs a call to `leader`. Returns `None` as soon as another one has been elected, because a leader
/// that has lost power would keep the call waiting until its timeout.
pub(super) async fn unless_replaced<T>(
    raft: &Raft<Types, Machine>,
    leader: u64,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut metrics = raft.server_metrics();
    // The metrics can still name the predecessor of `leader`.
    let known = [Some(leader), metrics.borrow_watched().current_leader, None];
    let replaced = metrics.wait_until(|latest| !known.contains(&latest.current_leader));

    tokio::select! {
        biased;
        output = call => Some(output),
        _ = replaced => None,
    }
}

fn is_current_leader(raft: &Raft<Types, Machine>) -> bool {
    raft.server_metrics().borrow_watched().state == ServerState::Leader
}
