//! `Managers.Report`, which shares a manager's local status with the other managers.

use coffer_core::health::StateDigest;
use coffer_core::health::own_warnings;
use coffer_manager::Manager;
use coffer_proto::v1;

use crate::api::operator::api_port::own_listener;
use crate::metrics::cluster_health::ClusterHealth;

/// Returns this manager's report.
pub(super) fn report(manager: &Manager) -> v1::ReportResponse {
    let ClusterHealth { view, standing, facts, .. } = ClusterHealth::of(manager);
    // Only the leader reports the members' progress. It includes itself, so that all managers show
    // the same table.
    let followers = standing.members.iter().filter(|_| standing.is_leader);
    let followers = followers.map(|one| v1::FollowerState {
        node_id: one.node_id.clone(),
        matched: one.matched,
        silent_ms: one.silent_millis,
        stuck_ms: one.stuck_millis,
    });
    let warnings = own_warnings(&facts).into_iter().map(crate::api::operator::status::warning);
    let digests = manager.consensus().digests().latest().into_iter();
    let digests = digests.map(|StateDigest { index, version, digest }| v1::StateDigest {
        index,
        version,
        digest,
    });
    v1::ReportResponse {
        has_conflict: facts.conflict_index.is_some(),
        digests: digests.collect(),
        term: standing.term,
        leader_id: standing.leader_member().map_or_else(String::new, |one| one.node_id.clone()),
        last_index: standing.last_index,
        followers: followers.collect(),
        warnings: warnings.collect(),
        lock_version: manager.locking().followed_version(),
        has_unlock_command: facts.unlock.has_command,
        // Read this after the version, so that it does not describe an earlier key.
        has_unlock_trouble: manager.locking().enrollment.trouble().is_some(),
        api: Some(own_listener(manager, &view.state)),
    }
}
