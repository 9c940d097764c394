//! Collects status reports from the other managers. Only the leader knows which members are
//! unresponsive or lagging, and only each manager knows the state of its own disk. Reports are
//! fetched on demand, so that `coffer status` and the metrics are the same on every manager. If
//! there is no leader, a manager that does not return a report counts as missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coffer_core::limits::{HEALTH_READ_TIMEOUT, PEER_REPORT_TIMEOUT, REPORT_CACHE_TTL};
use coffer_raft::RaftStatus;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Manager;
use crate::client::peers::{self, Report};

/// The polling interval while waiting for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of requesting a manager's report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one per manager, and most are reports")]
pub enum PeerReport {
    Report(Report),
    /// The peer responds to a probe but does not accept this manager as a member.
    Refusal {
        has_other_history: bool,
    },
    Silence,
}

/// The results from all peers, by node ID.
pub type PeerReports = BTreeMap<String, PeerReport>;

/// A short-lived cache of the other managers' reports.
#[derive(Default)]
pub struct Reports {
    /// The latest responses, with their time and the Raft term in which they were requested.
    newest: tokio::sync::Mutex<Option<(Instant, u64, Arc<PeerReports>)>>,
    /// Whether the last wait for a leader timed out.
    is_leaderless: AtomicBool,
}

impl Reports {
    /// Returns the other managers' reports, which are at most a second old.
    pub async fn get(&self, manager: &Manager) -> Arc<PeerReports> {
        self.get_with_max_age(manager, REPORT_CACHE_TTL).await
    }

    /// Returns the other managers' reports, and first requests new ones if they have reached
    /// `max_age`.
    pub async fn get_with_max_age(&self, manager: &Manager, max_age: Duration) -> Arc<PeerReports> {
        // Concurrent callers wait here and share the same responses.
        let mut newest = self.newest.lock().await;
        let term = manager.consensus().raft_status().term;
        if let Some((fetched_at, cached_term, reports)) = &*newest
            && fetched_at.elapsed() < max_age
            && *cached_term == term
        {
            return Arc::clone(reports);
        }
        let reports = Arc::new(fetch_all(manager).await);
        *newest = Some((Instant::now(), term, Arc::clone(&reports)));
        reports
    }

    /// Waits until there is a leader, with a timeout that is longer than a normal election. A new
    /// manager also waits to receive the cluster state, because it has nothing to report before
    /// then.
    pub async fn wait_for_leader(&self, manager: &Manager) {
        let has_leader = || {
            let consensus = manager.consensus();
            consensus.raft_status().leader.is_some() && consensus.view().state.cluster().is_some()
        };
        if has_leader() {
            self.is_leaderless.store(false, Ordering::Relaxed);
            return;
        }
        if self.is_leaderless.load(Ordering::Relaxed) {
            return;
        }
        let elected = async {
            while !has_leader() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let elected = timeout(HEALTH_READ_TIMEOUT, elected).await.is_ok();
        self.is_leaderless.store(!elected, Ordering::Relaxed);
    }
}

/// Returns the leader's report, if the leader is another manager and has answered.
pub fn leaders_report<'a>(
    raft_status: &RaftStatus,
    reports: &'a PeerReports,
) -> Option<&'a Report> {
    let leader = &raft_status.leader_member()?.node_id;
    match reports.get(leader)? {
        // Check for followers instead of `leader_id`, because a leader that has lost its majority
        // reports no leader but still lists its followers.
        PeerReport::Report(report) if !report.followers.is_empty() => Some(report),
        PeerReport::Report(_) | PeerReport::Refusal { .. } | PeerReport::Silence => None,
    }
}

/// Adds the information that only the leader has to a Raft status: each member's replication
/// progress, and when it last responded.
pub fn with_leaders_report(mut raft_status: RaftStatus, reports: &PeerReports) -> RaftStatus {
    let Some(leader) = leaders_report(&raft_status, reports) else { return raft_status };
    raft_status.last_index = raft_status.last_index.max(leader.last_index);
    for member in &mut raft_status.members {
        if let Some(follower) = leader.followers.get(&member.node_id) {
            (member.matched, member.silent_millis) = (follower.matched, follower.silent_ms);
            member.stuck_millis = follower.stuck_ms;
        }
    }
    raft_status
}

/// Requests reports from all peers concurrently.
pub(super) async fn fetch_all(manager: &Manager) -> PeerReports {
    let limit = manager.consensus().election_timeout().scale(PEER_REPORT_TIMEOUT);
    let limit = limit.min(HEALTH_READ_TIMEOUT);
    let calls = manager.peers().into_iter().map(|peer| async move {
        let report = timeout(limit, fetch_report(manager, peer.id.as_str())).await;
        (peer.id.to_string(), report.unwrap_or(PeerReport::Silence))
    });
    join_all(calls).await.into_iter().collect()
}

async fn fetch_report(manager: &Manager, node_id: &str) -> PeerReport {
    if let Ok(report) = peers::report(manager.dialer(), node_id).await {
        return PeerReport::Report(report);
    }
    // Probe the peer to find out whether it is down or is rejecting this manager. It may have
    // removed this manager, forced a new cluster, or been restored from an old copy.
    let replies =
        manager.probe_all(manager.dialer().address_of(node_id), PEER_REPORT_TIMEOUT).await;
    replies.first().map_or(PeerReport::Silence, |reply| PeerReport::Refusal {
        has_other_history: reply.has_other_history,
    })
}
