//! `Managers.Report`, which shares a manager's local status with the other managers.

use coffer_core::health::StateDigest;
use coffer_core::health::local_warnings;
use coffer_manager::Manager;
use coffer_proto::v1;

use crate::api::operator::api_port::local_listener;
use crate::api::operator::status::warning;
use crate::metrics::cluster_health::ClusterHealth;

/// Returns what this manager tells the others about its health and its view of Raft.
pub(super) fn report(manager: &Manager) -> v1::ReportResponse {
    let ClusterHealth { view, raft_status, facts, .. } = ClusterHealth::from_local_state(manager);

    // Only the leader reports the members' progress. It includes itself, so that all managers show
    // the same table.
    let members = if raft_status.is_leader { raft_status.members.as_slice() } else { &[] };
    let followers = members.iter().map(|member| v1::FollowerState {
        node_id: member.node_id.clone(),
        matched: member.matched,
        silent_ms: member.silent_millis,
        stuck_ms: member.stuck_millis,
    });

    let warnings = local_warnings(&facts).into_iter().map(warning);
    let mut digests = Vec::new();
    for StateDigest { index, version, digest } in manager.consensus().digests().latest() {
        digests.push(v1::StateDigest { index, version, digest });
    }

    v1::ReportResponse {
        has_conflict: facts.conflict_index.is_some(),
        digests,
        election_timeout_ms: raft_status.election_timeout.millis(),
        term: raft_status.term,
        leader_id: raft_status.leader_member().map_or_default(|member| member.node_id.clone()),
        last_index: raft_status.last_index,
        followers: followers.collect(),
        warnings: warnings.collect(),
        lock_version: manager.disk_lock().applied_version(),
        has_audit_sink: manager.audit().has_working_sink(),
        has_unlock_command: facts.unlock.has_command,
        // Read this after the version, so that it does not describe an earlier key.
        has_unlock_problem: manager.disk_lock().enrollment.problem().is_some(),
        api: Some(local_listener(manager, &view.state)),
    }
}
