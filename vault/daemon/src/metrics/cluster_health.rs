//! Collects the cluster's health for both `coffer status` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::access::Permissions;
use coffer_core::cluster::clocks::ClockOffset;
use coffer_core::health::capacity::full_limits;
use coffer_core::health::unlock::UnlockFacts;
use coffer_core::health::{HealthFacts, ManagerFacts, TimeFacts, Warning};
use coffer_core::id::NodeId;
use coffer_core::node::{Node, NodeStatus};
use coffer_core::schedule::service_problems;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_manager::admission::certificate_lifetime_secs;
use coffer_manager::client::peers::Report;
use coffer_manager::membership_view::membership_view;
use coffer_manager::reports::{PeerReport, PeerReports, leaders_report, with_leaders_report};
use coffer_os::disk_space::RESERVE_BYTES;
use coffer_pki::identity::Claim;
use coffer_pki::pem::pem_to_der;
use coffer_raft::{MemberStatus, RaftStatus, View};
use coffer_storage::watch::DiskState;

/// The health of one manager.
pub(crate) struct ManagerHealth {
    pub node_id: String,
    pub addr: String,
    pub is_leader: bool,
    pub has_audit_sink: Option<bool>,
    pub facts: ManagerFacts,
}

/// The health of the whole cluster. It is available even without a majority.
pub(crate) struct ClusterHealth {
    pub view: View,
    pub raft_status: RaftStatus,
    pub managers: Vec<ManagerHealth>,
    pub facts: HealthFacts,
}

impl ClusterHealth {
    /// Collects the health from all reachable managers.
    pub(crate) async fn collect(manager: &Manager) -> Self {
        manager.reports().wait_for_leader(manager).await;
        // If there is still no leader, skip the read, because we have already waited for an
        // election.
        let knows_leader = manager.consensus().raft_status().leader.is_some();
        let has_read = knows_leader && manager.can_read().await;
        let reports = manager.reports().get(manager).await;
        let mut health = Self::from_reports(manager, &reports, Some(has_read));

        // Add the facts that require a scan of the state.
        let state = &health.view.state;
        let facts = &mut health.facts;
        facts.certificates = state.certificate_problems(facts.now_secs);
        facts.full_limits = full_limits(state);
        facts.rotations = state.rotation_failures();
        facts.exposure = state.exposure_facts(&Permissions::root(), facts.time.now);
        facts.expiry = state.expiry_problems(facts.time.now);

        // Task status is not updated while there is no leader.
        if facts.has_leader {
            facts.services = service_problems(state, facts.time.now);
            facts.delivery = state.delivery_problems(facts.time.now);

            let incomplete = &mut facts.delivery.incomplete_volumes;
            incomplete.extend(manager.volumes_without_fields(state));
            incomplete.sort_unstable();
            incomplete.dedup();
        }
        health
    }

    /// Returns the health from local information only, without scanning the tasks.
    pub(crate) fn from_local_state(manager: &Manager) -> Self {
        Self::from_reports(manager, &PeerReports::new(), None)
    }

    /// Combines local information with the managers' reports. `has_read` is the outcome of a
    /// linearizable read, if one was just attempted.
    fn from_reports(manager: &Manager, reports: &PeerReports, has_read: Option<bool>) -> Self {
        let view = manager.consensus().view();
        let local_status = local_raft_status(manager);

        // Only the leader knows how far the others have replicated, so prefer its report.
        let leader_report = leaders_report(&local_status, reports);
        let knows_replication = local_status.is_leader || leader_report.is_some();
        let has_leader = has_leader(&local_status, leader_report, has_read);
        let mut raft_status = with_leaders_report(local_status, reports);
        if !has_leader {
            raft_status.leader = None;
        }

        let managers: Vec<_> = raft_status
            .members
            .iter()
            .map(|member| manager_health(manager, &view, &raft_status, member, reports))
            .collect();
        let mut facts = HealthFacts {
            has_leader,
            has_failed_read: has_read == Some(false),
            last_index: raft_status.last_index,
            unlock: unlock_facts(manager, &managers, reports),
            peer_warnings: reported_warnings(reports),
            ..local_facts(manager, &view)
        };

        // Certificate expiry times are unknown until the first state has been replicated here.
        if view.state.cluster().is_some() {
            facts.managers = managers.iter().map(|peer| peer.facts.clone()).collect();
        }

        // Without a leader, report who is unreachable. With one, report its view of the members.
        if !has_leader {
            let missing = managers.iter().filter(|peer| peer.facts.has_missed_call);
            facts.missing = missing.map(|peer| peer.facts.hostname.clone()).collect();
        } else if knows_replication {
            facts.membership_view = membership_view(&raft_status, &view.state);
        }

        Self { view, raft_status, managers, facts }
    }
}

/// Returns this manager's Raft status, in which it is never silent or behind its own log.
fn local_raft_status(manager: &Manager) -> RaftStatus {
    let mut status = manager.consensus().raft_status();
    let local_id = manager.node_id().to_string();
    for member in status.members.iter_mut().filter(|member| member.node_id == local_id) {
        member.matched = Some(status.last_index);
        member.silent_millis = Some(0);
    }
    status
}

/// Returns the facts that need neither the other managers nor a scan of the tasks.
fn local_facts(manager: &Manager, view: &View) -> HealthFacts {
    let state = &view.state;
    let cluster = state.cluster();
    let times = manager.times();
    let (_, last_forged_node) = manager.metrics().forged.seen();

    HealthFacts {
        now_secs: times.wall.secs(),
        time: TimeFacts { now: times.now, median: times.median, hold: state.time_history().hold },
        conflict_index: manager.consensus().conflict_index(),
        hostname: state.node(manager.node_id()).map_or_default(|node| node.hostname.clone()),
        exclusion: manager.exclusion(),
        dispute: manager.dialer().dispute(),
        root_expiry_secs: manager.root_expiry_secs(),
        disk_free: manager.space().free(),
        disk_reserve: RESERVE_BYTES,
        disk_hangs: matches!(manager.consensus().disk().state(), DiskState::Hangs { .. }),
        memory_used: state.total_memory_bytes(),
        memory_budget: manager.memory_budget(),
        is_rotating: state.oldest_epoch() != state.requested_epoch(),
        has_autolock: cluster.is_some_and(|cluster| cluster.unlock_key.is_some()),
        is_unlock_key_pending: cluster.is_some_and(|cluster| cluster.pending_unlock_key.is_some()),
        // A cluster that has not been replicated here yet counts as brand new.
        founded_secs: cluster.map_or(u64::MAX, |cluster| cluster.meta.created_at.secs()),
        forged: last_forged_node,
        is_root_key_exposed: state.pending_actions().root_rotation.is_some()
            && cluster.is_some_and(|cluster| cluster.root_key.is_some()),
        is_api_root_key_exposed: cluster
            .and_then(|cluster| cluster.api_root.as_ref())
            .is_some_and(|root| root.is_exposed),
        api: manager.metrics().clients.facts(),
        audit_findings: cluster.map_or_default(|cluster| cluster.audit.findings.clone()),
        audit_sinks: manager.audit().sinks(),
        backups: cluster.map_or_default(|cluster| cluster.backups.clone()),
        webhook: state.webhook().map_or_default(|webhook| webhook.status.clone()),
        silent_engines: silent_engines(state),
        stored_certificates: manager.metrics().stored_certificates.list_undated(state),
        slowed_callers: manager.audit().slowed_callers(),
        ..HealthFacts::default()
    }
}

/// Returns whether there is a leader with a majority. A leader that has lost its majority still
/// sends heartbeats, so after a failed read, a follower trusts only the leader's own `report`.
fn has_leader(raft_status: &RaftStatus, report: Option<&Report>, has_read: Option<bool>) -> bool {
    let Some(leader) = raft_status.leader_member() else {
        return raft_status.leader.is_some() && has_read != Some(false);
    };
    match has_read {
        Some(false) if !raft_status.is_leader => {
            report.is_some_and(|report| report.leader_id == leader.node_id)
        }
        // A leader reports itself as the leader only while a majority responds to it.
        _ => true,
    }
}

/// Returns the names of ready nodes whose Docker Engine is unresponsive. Nodes that are down are
/// skipped, because their last report may be stale.
fn silent_engines(state: &State) -> Vec<String> {
    let is_silent = |node: &&Arc<Node>| {
        node.status == NodeStatus::Ready && node.machine.engine_silent_since.is_some()
    };
    let silent = || state.nodes().filter(is_silent);
    let mut name_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in silent() {
        *name_counts.entry(&node.hostname).or_default() += 1;
    }
    let name = |node: &Arc<Node>| match name_counts.get(node.hostname.as_str()) {
        Some(2..) => format!("{} ({})", node.id, node.hostname),
        _ => node.hostname.clone(),
    };
    silent().map(name).collect()
}

fn unlock_facts(
    manager: &Manager,
    managers: &[ManagerHealth],
    reports: &PeerReports,
) -> UnlockFacts {
    let has_command = |peer: &ManagerHealth| match reports.get(&peer.node_id)? {
        PeerReport::Report(report) => Some(report.has_unlock_command),
        PeerReport::Refusal { .. } | PeerReport::Silence => None,
    };
    let without_command = managers.iter().filter(|peer| has_command(peer) == Some(false));
    let enrollment = &manager.disk_lock().enrollment;
    UnlockFacts {
        has_command: enrollment.has_command(),
        problem: enrollment.problem(),
        has_peer_with_command: managers.iter().any(|peer| has_command(peer) == Some(true)),
        peers_without_command: without_command.map(|peer| peer.facts.hostname.clone()).collect(),
    }
}

fn reported_warnings(reports: &PeerReports) -> Vec<Warning> {
    let reports = reports.values().filter_map(|report| match report {
        PeerReport::Report(report) => Some(&report.warnings),
        PeerReport::Refusal { .. } | PeerReport::Silence => None,
    });
    reports.flatten().cloned().collect()
}

/// Describes one member of Raft, from this manager's state and that member's own report.
fn manager_health(
    manager: &Manager,
    view: &View,
    raft_status: &RaftStatus,
    member: &MemberStatus,
    reports: &PeerReports,
) -> ManagerHealth {
    let consensus = manager.consensus();
    let id = NodeId::parse(&member.node_id).ok();
    let record = id.and_then(|id| view.state.node(id));
    let reply = reports.get(&member.node_id);
    let mut facts = ManagerFacts {
        node: id,
        hostname: record.map_or_default(|node| node.hostname.clone()),
        // The cluster cannot rely on a new voter until the existing voters have committed the
        // change.
        is_voter: member.is_voter && !member.is_gaining_vote,
        matched: member.matched,
        silent_ms: member.silent_millis,
        stuck_ms: member.stuck_millis,
        has_other_history: reply == Some(&PeerReport::Refusal { has_other_history: true }),
        has_missed_call: reply == Some(&PeerReport::Silence),
        // These two are 0 until the node's record and the cluster's have been replicated here.
        certificate_expiry_secs: record.map_or(0, |node| node.certificate_expiry_secs),
        certificate_lifetime_secs: view.state.cluster().map_or(0, |cluster| {
            certificate_lifetime_secs(cluster).min(issued_lifetime_secs(record))
        }),
        clock: consensus.stamps().offset_of(member.raft_id),
        // The remaining fields are filled in below, if the manager has reported them.
        has_conflict: false,
        digests: Vec::new(),
        election_timeout: None,
    };

    // Only the member itself knows the rest: read it locally, or take it from the member's report.
    let mut has_audit_sink = None;
    if member.node_id == manager.node_id().to_string() {
        facts.clock = Some(ClockOffset::default());
        facts.has_conflict = consensus.conflict_index().is_some();
        facts.digests = consensus.digests().latest();
        facts.election_timeout = Some(raft_status.election_timeout);
        has_audit_sink = Some(manager.audit().has_working_sink());
    } else if let Some(PeerReport::Report(report)) = reply {
        facts.has_conflict = report.has_conflict;
        facts.digests.clone_from(&report.digests);
        facts.election_timeout = report.election_timeout;
        has_audit_sink = Some(report.has_audit_sink);
    }

    ManagerHealth {
        node_id: member.node_id.clone(),
        addr: member.addr.clone(),
        is_leader: Some(member.raft_id) == raft_status.leader,
        has_audit_sink,
        facts,
    }
}

/// Returns the lifetime of a node's certificate, so that one issued before `--cert-expiry` was
/// raised is not reported as overdue.
fn issued_lifetime_secs(node: Option<&Arc<Node>>) -> u64 {
    let der = node.and_then(|node| pem_to_der(&node.certificate).ok()?.into_iter().next());
    let claim = der.and_then(|der| Claim::from_der(&der).ok());
    claim.map_or(u64::MAX, |claim| claim.not_after_secs.saturating_sub(claim.issued_secs()))
}
