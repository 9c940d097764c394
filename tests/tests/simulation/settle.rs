//! Checks that the cluster reaches a stable state once every machine is running. Each node must
//! reach its desired role, and every rotation must finish. The operator intervenes only where the
//! documentation requires it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::node::{Node, NodeStatus, Role};
use coffer_core::state::State;
use coffer_daemon::node::Daemon;
use coffer_pki::leaf;
use coffer_raft::RaftStatus;

use crate::commands::{Shell, label};
use crate::faults;
use crate::run::World;
use crate::stage::{lock, now_ms, pick, stage};
use crate::task::Outcome;

/// How long the cluster may take to stabilize, in milliseconds. A root rotation waits 30 s for an
/// unresponsive node.
const SETTLED_WITHIN_MS: u64 = 90_000;
/// The time allowed for a node to discover its new role before the test intervenes, in
/// milliseconds.
const HELP_AFTER_MS: u64 = 4_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for a single repair by the simulated operator.
const REPAIR_WITHIN: Duration = Duration::from_secs(10);

/// Starts every machine, and checks that the cluster stabilizes.
pub fn check(world: &mut World<'_>) {
    stage().record_event(|| "settling".to_owned());
    for node in stage().nodes() {
        stage().machines[node].stays_down.store(false, Ordering::Relaxed);
        faults::start(world, node);
    }

    let start_ms = now_ms();
    loop {
        world.advance(POLL_INTERVAL);
        let mut pending = pending_changes();
        pending.extend((!world.operator.is_idle()).then(|| "a command is running".to_owned()));
        if pending.is_empty() {
            return;
        }

        if now_ms() > start_ms + SETTLED_WITHIN_MS {
            return stage().record_violation(format!("unsettled: {}", pending.join("; ")));
        }

        if world.operator.leaving_manager().is_none() {
            world.run_to_completion(REPAIR_WITHIN, repair(now_ms() > start_ms + HELP_AFTER_MS));
        }
    }
}

/// Returns the current leader's machine, state and Raft status, if there is a leader.
fn leader() -> Option<(usize, State, RaftStatus)> {
    let leaders = stage().managers().into_iter().filter_map(|node| {
        let manager = stage().manager(node)?;
        let view = manager.consensus().view();
        let raft = manager.consensus().raft_status();
        let is_current = raft.leader.is_some() && *manager.consensus().watch_is_leader().borrow();
        is_current.then(|| (node, State::clone(&view.state), raft))
    });
    leaders.max_by_key(|(_, _, raft)| raft.term)
}

/// Returns a description of each change that has not finished yet.
fn pending_changes() -> Vec<String> {
    let Some((_, state, raft)) = leader() else { return vec!["no leader".to_owned()] };
    let mut pending = Vec::new();
    for record in state.nodes() {
        let daemon = stage().machine_of(record.id).and_then(|node| stage().daemon(node));
        if !daemon.is_some_and(|daemon| has_role(&daemon, record, &raft)) {
            pending.push(format!("{} is not a working {:?}", label(record.id), record.role));
        } else if state.should_renew(record) || record.raft_peer.is_changing_key() {
            pending.push(format!("{} has not renewed its keys", label(record.id)));
        }
    }

    let is_removed =
        |node: &usize| lock(&stage().machines[*node].id).is_some_and(|id| state.node(id).is_none());
    pending.extend(stage().nodes().filter(is_removed).map(|node| format!("{node} has not left")));
    let is_starting = |node: &usize| stage().daemon(*node).is_none_or(|daemon| daemon.is_locked());
    pending.extend(stage().nodes().filter(is_starting).map(|node| format!("{node} is starting")));

    let checks = [
        (raft.is_changing, "the voters are changing"),
        (raft.members.len() != state.managers().count(), "Raft's members differ from the managers"),
        (state.oldest_epoch() != state.requested_epoch(), "the data key is rotating"),
        (
            state.cluster().is_none_or(|cluster| cluster.roots.change.is_some()),
            "the root is rotating",
        ),
    ];
    pending.extend(
        checks
            .iter()
            .filter(|(is_pending, _)| *is_pending)
            .map(|(_, description)| (*description).to_owned()),
    );
    pending
}

fn has_role(daemon: &Daemon, record: &Node, leader: &RaftStatus) -> bool {
    let member = leader.member_by_node_id(record.id.as_str());
    let is_working = match record.role {
        Role::Manager => daemon.manager().is_ok_and(|manager| {
            let raft_id = manager.membership().raft_id;
            let addr = stage().machine_of(record.id).map(|node| stage().addr(node).to_string());
            member.is_some_and(|member| member.is_voter && member.raft_id == raft_id)
                && manager.consensus().raft_status().leader == leader.leader
                && addr.as_ref() == Some(&record.addr)
        }),
        Role::Worker => {
            member.is_none()
                && daemon.worker().is_some_and(|worker| worker.session_status().through.is_some())
        }
    };
    is_working && record.role == record.desired_role() && record.status == NodeStatus::Ready
}

/// Fixes one problem that the cluster cannot resolve without an operator.
async fn repair(is_late: bool) -> Outcome {
    let (leader_node, state, raft) = leader().ok_or("no leader")?;
    for node in stage().nodes() {
        let Some((id, daemon)) = lock(&stage().machines[node].id).zip(stage().daemon(node)) else {
            continue;
        };
        let is_voter = raft.member_by_node_id(id.as_str()).is_some_and(|member| member.is_voter);
        let must_leave = match state.node(id) {
            None => raft.applied_index == raft.last_index,
            Some(_) => is_late && !is_voter && is_stranded(&daemon, &state, &raft),
        };
        if must_leave {
            return Shell::uninterrupted(node).leave(true).await;
        }
        if is_late && state.node(id).is_some_and(|record| needs_reenrollment(&daemon, record)) {
            return Shell::uninterrupted(leader_node).reenroll(id).await;
        }
    }

    let live_managers =
        || state.managers().filter(|record| stage().machine_of(record.id).is_some());
    if live_managers().all(|record| record.desired_role() == Role::Worker) {
        // Every remaining manager is being demoted and their replacements are gone, so cancel one
        // of the demotions.
        let leader_id = stage().manager(leader_node).ok_or("no leader")?.node_id();
        return Shell::uninterrupted(leader_node).set_role(leader_id, Role::Manager).await;
    }

    // Remove a node whose machine has left, was wiped, or gave up joining.
    let orphans = state.nodes().filter(|record| stage().machine_of(record.id).is_none());
    let Some(orphan) = pick(&orphans.collect::<Vec<_>>()) else { return Ok(()) };
    if orphan.role == Role::Manager {
        Shell::uninterrupted(leader_node).set_role(orphan.id, Role::Worker).await?;
    }
    Shell::uninterrupted(leader_node).remove(orphan.id).await
}

/// Returns whether a former manager has no session and still holds a manager's certificate. If the
/// root CA has been rotated in the meantime, the managers require `node reenroll`.
fn needs_reenrollment(daemon: &Daemon, record: &Node) -> bool {
    let is_waiting = daemon.worker().is_some_and(|worker| {
        let was_manager = worker.claim().is_ok_and(|claim| claim.role == leaf::Role::Manager);
        was_manager && worker.session_status().through.is_none()
    });
    is_waiting && record.trust.rejoin_deadline_secs == 0
}

/// Returns whether a non-voter has no way, by design, to discover the current managers.
fn is_stranded(daemon: &Daemon, state: &State, leader: &RaftStatus) -> bool {
    let find_voter = |id: &str, addr: &str| {
        leader.member_by_node_id(id).filter(|member| member.is_voter && member.addr == addr)
    };
    if let Some(worker) = daemon.worker() {
        // Every manager that the worker knew has moved or was replaced.
        return worker
            .addresses()
            .managers
            .iter()
            .all(|peer| find_voter(&peer.node_id, &peer.addr).is_none());
    }

    let Ok(manager) = daemon.manager() else { return false };
    let membership = manager.membership();
    if !state.has_removed(membership.node, membership.raft_id) {
        // A new manager is stranded if all the managers that it knew were replaced while it was
        // offline. One that it has only heard of from a peer cannot vouch for new keys.
        let mut peers = manager.peers();
        peers.retain(|peer| manager.dialer().known_member(peer.id).is_some());
        return peers.iter().all(|peer| state.has_removed(peer.id, peer.raft_id));
    }

    // A manager that missed its demotion erases its state only if at least two peers, forming a
    // majority, confirm the demotion. A peer that was demoted and promoted again does not count,
    // because it is a new member with an unrelated peer key.
    let members = manager.consensus().raft_status().members;
    let others = members.iter().filter(|peer| peer.is_voter && peer.raft_id != membership.raft_id);
    let witnesses = others.clone().filter(|peer| {
        find_voter(&peer.node_id, &peer.addr).is_some_and(|member| member.raft_id == peer.raft_id)
    });
    let witnesses = witnesses.count();
    witnesses < 2 || 2 * witnesses <= others.count()
}
