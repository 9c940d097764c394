//! The leader's office: who holds it, and giving it up. A leader whose disk hangs cannot acknowledge
//! anything, and others can.

use std::time::Duration;

use coffer_storage::watch::DiskState;
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, ServerState};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::machine::Machine;
use super::members::{self, MemberStatus};
use super::network::Heard;
use super::types::Types;

/// After a hand-over that nobody took.
const AGAIN: Duration = Duration::from_millis(500);
/// Milliseconds since its last answer within which a manager is asked to take the office: some heartbeats.
const ANSWERED_LATELY_MS: u64 = 400;
/// How long a leader waits for another one to take the office.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// Tells whether this manager leads, from now on, and notes when that began.
pub(super) fn follow_office(raft: &Raft<Types, Machine>, begun: Heard) -> watch::Receiver<bool> {
    let (sender, leads) = watch::channel(false);
    let mut metrics = raft.server_metrics();
    tokio::spawn(async move {
        loop {
            let is_leader = metrics.borrow_watched().state == ServerState::Leader;
            if is_leader && !*sender.borrow() {
                begun.now();
            }
            sender.send_if_modified(|leads| std::mem::replace(leads, is_leader) != is_leader);
            if metrics.changed().await.is_err() {
                return;
            }
        }
    });
    leads
}

/// Runs until the disk is watched no more.
pub(super) async fn yield_office(raft: Raft<Types, Machine>, mut disk: watch::Receiver<DiskState>) {
    loop {
        if disk.wait_for(|state| matches!(state, DiskState::Hangs { .. })).await.is_err() {
            return;
        }
        while matches!(*disk.borrow(), DiskState::Hangs { .. }) && leads(&raft) {
            if !hand_over(&raft, &[]).await {
                // Nobody in reach takes it by being asked: without heartbeats they elect somebody.
                raft.runtime_config().heartbeat(false);
                sleep(AGAIN).await;
            }
        }
        if disk.wait_for(|state| !matches!(state, DiskState::Hangs { .. })).await.is_err() {
            return;
        }
        raft.runtime_config().heartbeat(true);
    }
}

/// Has another voter take the office over. Returns whether somebody else leads then. Managers
/// with the Raft IDs in `leaving` are chosen last.
pub(super) async fn hand_over(raft: &Raft<Types, Machine>, leaving: &[u64]) -> bool {
    let standing = members::standing(raft);
    if !standing.is_leader {
        return true;
    }
    let own = *raft.node_id();
    let others = standing.members.iter().filter(|one| one.is_voter && one.raft_id != own);
    // One that answers, and of these the one that is furthest: it takes the office soonest.
    let rank = |one: &&MemberStatus| {
        let answers = one.silent_millis.is_some_and(|silent| silent < ANSWERED_LATELY_MS);
        (answers, !leaving.contains(&one.raft_id), one.matched)
    };
    let Some(next) = others.max_by_key(rank) else { return false };
    if raft.trigger().transfer_leader(next.raft_id).await.is_err() {
        return false;
    }
    let handed = async {
        let mut metrics = raft.server_metrics();
        while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == own) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    timeout(HAND_OVER_PATIENCE, handed).await.is_ok()
}

fn leads(raft: &Raft<Types, Machine>) -> bool {
    raft.server_metrics().borrow_watched().state == ServerState::Leader
}
