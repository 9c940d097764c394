//! Probes the other managers when this manager starts, while it has no leader, and while it is
//! being demoted. From the replies, it learns about address changes and removals that it missed,
//! including its own removal, and whether the others have continued with a different history. The
//! leader also probes unresponsive learners, which may have missed a change to its address or key.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use coffer_core::limits::{PROBE_TIMEOUT, START_PROBE_MAX};
use coffer_core::node::peer_set::{
    Exclusion, ProbeReply, is_history_abandoned, is_removal_certain,
};
use coffer_core::node::raft_peer::Demotion;
use tokio::time::{Instant, sleep, timeout};

use crate::manager::Manager;

/// The pause between checks, and between probes while this manager's removal is imminent.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The pause between probes while there is no leader.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// Probes peers until consensus stops or this manager's removal is confirmed. Returns `true` if the
/// manager was removed.
pub async fn wait_until_removed(manager: &Manager) -> bool {
    let mut leadership = manager.consensus().watch_is_leader();
    tokio::select! {
        () = Box::pin(start_raft_then_probe(manager)) => true,
        never = Box::pin(probe_silent_learners(manager)) => match never {},
        _ = leadership.wait_for(|_| false) => false,
    }
}

async fn probe_silent_learners(manager: &Manager) -> Infallible {
    loop {
        sleep(PROBE_EVERY).await;
        let raft_status = manager.consensus().raft_status();
        let learners =
            raft_status.members.iter().filter(|member| raft_status.is_leader && !member.is_voter);
        let silent = learners.filter(|member| !raft_status.is_responsive(member));
        let addresses = silent.filter_map(|member| manager.dialer().address_of(&member.node_id));
        manager.probe_all(addresses.collect::<Vec<_>>(), PROBE_TIMEOUT).await;
    }
}

/// Starts Raft, and then probes the peers whenever necessary, until this manager is removed.
async fn start_raft_then_probe(manager: &Manager) {
    if !manager.dialer().is_raft_started() {
        start_raft(manager).await;
    }

    let mut next_probe_at = Instant::now();
    let mut logged_problem = None;
    loop {
        let has_leader = manager.consensus().raft_status().leader.is_some();
        if has_leader {
            logged_problem = None;
            manager.probes().forget_old_disk();
        }

        // A removed manager no longer hears from the leader, so it has to ask its peers.
        let is_being_demoted = demotion(manager) == Some(Demotion::Started);
        let is_probe_due = !has_leader && Instant::now() >= next_probe_at;
        if is_being_demoted || is_probe_due {
            let replies = manager.probe_peers().await;
            if is_removed(manager, &replies) {
                return;
            }

            if !has_leader {
                check_for_conflict(manager, &replies).await;
            }
            next_probe_at = Instant::now() + PROBE_EVERY;

            // Warn once for each problem, not after every probe.
            let problem = if has_leader { None } else { problem(manager, &replies) };
            if problem != logged_problem
                && let Some(text) = &problem
            {
                tracing::warn!("{text}");
            }
            logged_problem = problem;
        }

        sleep(CHECK_EVERY).await;
    }
}

async fn start_raft(manager: &Manager) {
    // Probe the peers before starting Raft, because this manager still accepts the key of any
    // manager that was removed while it was offline. The wait is limited, so that a majority can
    // start serving even if some peers never respond.
    timeout(START_PROBE_MAX, Box::pin(wait_for_all_peers(manager))).await.ok();
    manager.dialer().start_raft();
}

async fn wait_for_all_peers(manager: &Manager) {
    let mut peers = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    loop {
        let unprobed = &manager.peer_addresses() - &addresses;
        for reply in manager.probe_all(unprobed, PROBE_TIMEOUT).await {
            peers.extend(reply.peer);
            addresses.insert(reply.addr);
        }
        // Also wait for peers that were reported as removed. Otherwise, a malicious peer could end
        // the wait early by reporting that all the others were removed.
        if manager.peers().iter().all(|peer| peers.contains(&peer.raft_id)) {
            return;
        }
        sleep(CHECK_EVERY).await;
    }
}

fn demotion(manager: &Manager) -> Option<Demotion> {
    let local_id = manager.node_id();
    manager.consensus().with_state(|state| state.node(local_id)?.raft_peer.demotion)
}

fn is_removed(manager: &Manager, replies: &[ProbeReply]) -> bool {
    // The others dropped this manager before it warned about its lost writes, so no operator has
    // chosen to erase them.
    if manager.consensus().is_unlisted() {
        return false;
    }
    let local_id = manager.membership().raft_id;
    let members = manager.consensus().raft_status().members;
    let keeps_vote = members
        .iter()
        .any(|member| member.raft_id == local_id && member.is_voter && !member.is_losing_vote);
    let other_voters =
        members.iter().filter(|member| member.raft_id != local_id && member.is_voter).count();
    is_removal_certain(
        &manager.filter_trusted_replies(replies.to_vec()),
        !keeps_vote || demotion(manager).is_some(),
        other_voters,
    )
}

/// Stops serving if the peers have gone on with a different history from this manager's.
async fn check_for_conflict(manager: &Manager, replies: &[ProbeReply]) {
    if is_abandoned(manager, replies) {
        let is_listed =
            replies.iter().any(|reply| reply.has_other_history && reply.reports_membership);
        manager.consensus().record_conflict(is_listed).await;
    }
}

fn is_abandoned(manager: &Manager, replies: &[ProbeReply]) -> bool {
    let members = manager.consensus().raft_status().members;
    let voters = members.iter().filter(|member| member.is_voter).map(|member| member.raft_id);
    is_history_abandoned(&manager.filter_trusted_replies(replies.to_vec()), &voters.collect())
}

/// Describes why this manager has no leader, if the probes explain it.
fn problem(manager: &Manager, replies: &[ProbeReply]) -> Option<String> {
    match manager.exclusion() {
        Some(Exclusion::Superseded(addr)) => Some(format!(
            "this cluster was recovered without this manager, according to {addr}: see coffer status"
        )),
        Some(Exclusion::Removed(addr)) => Some(format!(
            "this manager was removed from the cluster, according to {addr}: see coffer status"
        )),
        Some(Exclusion::OldDisk(addr)) => Some(format!(
            "this manager's disk is an old copy and it has to rejoin, according to {addr}: see coffer status"
        )),
        None if replies.is_empty() && !manager.peers().is_empty() => Some(unreachable_warning(
            manager.consensus().raft_status().is_voter(manager.membership().raft_id),
        )),
        None => None,
    }
}

/// Builds the warning that no peer is reachable. The advice to leave the cluster is only given to a
/// non-voter, because a voter may be needed to restore a majority.
fn unreachable_warning(is_voter: bool) -> String {
    let mut text = "no other manager is reachable. Start them. If their addresses have changed, restart this manager with --manager-addr IP:PORT, using one of the new addresses".to_owned();
    if !is_voter {
        text.push_str(". If all of them were replaced and the cluster is healthy without this node, run 'coffer cluster leave --force' here and join again");
    }
    text
}
